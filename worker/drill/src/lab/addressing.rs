//! Tracks the IPv4 addresses of a lab's guests, and chooses the lab's own. Pure.
//!
//! Guests keep their production addresses, so the lab needs an address in each of their subnets. It takes the first free one, which is
//! usually the gateway. A guest's addresses come from its point, its agent, its ARP packets, or a check.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

/// A guest decides what it announces, so each card's list is bounded.
const ADDRESSES_MAX: usize = 16;
/// DHCP leases for cards without a known address come from the shared address space of RFC 6598.
const SPARE: Ipv4Addr = Ipv4Addr::new(100, 64, 0, 0);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Address {
    pub(super) ip: Ipv4Addr,
    /// A prefix outside `1..=30` counts as unknown.
    pub(super) prefix: u32,
}

impl Address {
    fn is_usable(self) -> bool {
        (1..224).contains(&self.ip.octets()[0]) && !self.ip.is_loopback()
    }

    fn has_prefix(self) -> bool {
        (1..=30).contains(&self.prefix)
    }

    /// The lab's address beside this one. Without a prefix, the smallest possible subnet is the best guess, because the real one contains it.
    fn neighbour(self, taken: &BTreeSet<Ipv4Addr>) -> Option<Self> {
        (1..=if self.has_prefix() { self.prefix } else { 30 })
            .rev()
            .find_map(|prefix| {
                let (ip, rest) = (self.ip.to_bits(), u32::MAX >> prefix);
                let hosts = Some((ip & !rest) + 1..ip | rest).filter(|hosts| hosts.contains(&ip))?;
                hosts
                    .map(|ip| Self { ip: ip.into(), prefix })
                    .take(taken.len() + 1)
                    .find(|own| !taken.contains(&own.ip))
            })
    }

    pub(super) fn parse(text: &str) -> Option<Self> {
        let (ip, prefix) = text.split_once('/')?;
        Some(Self {
            ip: ip.parse().ok()?,
            prefix: prefix.parse().ok()?,
        })
        .filter(|address| address.has_prefix())
    }
}

#[derive(Debug)]
pub(super) struct Card {
    pub(super) mac: String,
    pub(super) bridge: u32,
    /// What DHCP gives it.
    lease: Address,
    /// The addresses that it had at the backup.
    pub(super) old: Vec<Address>,
    /// The addresses that it has shown in the lab.
    seen: Vec<Address>,
    /// The gateways that the VM's plan names.
    pub(super) gateways: Vec<Address>,
}

impl Card {
    /// `number` is unique in the lab.
    pub(super) fn new(mac: String, (bridge, number): (u32, u32), mut old: Vec<Address>) -> Self {
        old.retain(|address| address.is_usable());
        old.truncate(ADDRESSES_MAX);
        let spare = Address {
            ip: (SPARE.to_bits() + (bridge << 12) + number % 4000 + 10).into(),
            prefix: 20,
        };
        let lease = old
            .iter()
            .copied()
            .find(|old| old.has_prefix() && !old.ip.is_link_local())
            .unwrap_or(spare);
        Self {
            mac,
            bridge,
            lease,
            old,
            seen: Vec::new(),
            gateways: Vec::new(),
        }
    }

    /// Records an address of the guest. Returns whether it is new.
    pub(super) fn learn(&mut self, address: Address) -> bool {
        let known = self.all().find(|known| known.ip == address.ip && !address.has_prefix());
        let address = known.unwrap_or(address);
        let is_new = address.is_usable() && !self.seen.contains(&address) && self.seen.len() < ADDRESSES_MAX;
        if is_new {
            self.seen.retain(|known| known.ip != address.ip);
            self.seen.push(address);
        }
        is_new
    }

    pub(super) fn has_address(&self) -> bool {
        !self.seen.is_empty() || !self.old.is_empty()
    }

    fn all(&self) -> impl Iterator<Item = Address> {
        self.seen.iter().chain(&self.old).copied().chain([self.lease])
    }

    /// The addresses at which the guest may answer, the likeliest first.
    pub(super) fn candidates(&self) -> Vec<Ipv4Addr> {
        let mut known = BTreeSet::new();
        // The spare lease is only a guess for a card without other addresses.
        let addresses = self.all().take((self.seen.len() + self.old.len()).max(1));
        addresses
            .map(|address| address.ip)
            .filter(|ip| known.insert(*ip))
            .collect()
    }

    /// The card's options for dnsmasq.
    pub(super) fn dhcp_options(&self) -> [String; 2] {
        let mask = Ipv4Addr::from_bits(!(u32::MAX >> self.lease.prefix));
        [
            format!("--dhcp-range={},static,{mask}", self.lease.ip & mask),
            format!("--dhcp-host={},{}", self.mac, self.lease.ip),
        ]
    }
}

/// The lab's own addresses and its routes to the guests, as arguments of `ip address` and `ip route`.
pub(super) fn plan(cards: &[&Card]) -> (BTreeSet<String>, BTreeSet<String>) {
    let guests = || {
        cards
            .iter()
            .flat_map(|card| card.all().map(|address| (card.bridge, address)))
    };
    let taken: BTreeSet<_> = guests().map(|(_, address)| address.ip).collect();
    let entries = guests().filter_map(|(bridge, guest)| {
        let mut gateways = cards.iter().flat_map(|card| card.gateways.iter().copied());
        let gateway = gateways.find(|own| {
            !taken.contains(&own.ip) && (own.ip.to_bits() ^ guest.ip.to_bits()).leading_zeros() >= own.prefix
        });
        let Address { ip, prefix } = gateway.or_else(|| guest.neighbour(&taken))?;
        Some((
            format!("{ip}/{prefix} dev br{bridge}"),
            format!("{} dev br{bridge} src {ip}", guest.ip),
        ))
    });
    entries.unzip()
}

/// The sender's address in an ARP packet (RFC 826).
pub(super) fn arp_sender(frame: &[u8]) -> Option<Address> {
    let ip: [u8; 4] = *frame.get(28..)?.first_chunk()?;
    (frame[12..20] == [8, 6, 0, 1, 8, 0, 6, 4]).then(|| Address {
        ip: ip.into(),
        prefix: 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(last: u8, prefix: u32) -> Address {
        Address {
            ip: Ipv4Addr::new(10, 1, 0, last),
            prefix,
        }
    }

    #[test]
    fn the_lab_is_the_gateway_unless_a_guest_is() {
        let web = Card::new(String::from("mac"), (0, 0), vec![address(5, 24)]);
        assert_eq!(
            web.dhcp_options(),
            ["--dhcp-range=10.1.0.0,static,255.255.255.0", "--dhcp-host=mac,10.1.0.5"]
        );
        assert!(plan(&[&web]).0.iter().eq(["10.1.0.1/24 dev br0"]));
        let router = Card::new(String::new(), (0, 1), vec![address(1, 24)]);
        assert!(plan(&[&web, &router]).0.iter().eq(["10.1.0.2/24 dev br0"]));
    }

    #[test]
    fn without_a_prefix_the_lab_is_a_host_of_every_possible_subnet() {
        for (last, prefix) in (0..=255).flat_map(|last| (22..=30).map(move |prefix| (last, prefix))) {
            let (guest, rest) = (address(last, 0), u32::MAX >> prefix);
            let hosts = (guest.ip.to_bits() & !rest) + 1..guest.ip.to_bits() | rest;
            let own = guest.neighbour(&[guest.ip].into());
            let fits = own.is_some_and(|own| own.ip != guest.ip && hosts.contains(&own.ip.to_bits()));
            assert!(fits || !hosts.contains(&guest.ip.to_bits()), "{last}/{prefix}");
        }
    }

    #[test]
    fn a_card_learns_a_bounded_number_of_addresses_from_arp() {
        let mut card = Card::new(String::new(), (0, 0), Vec::new());
        let mut announce = |ip: [u8; 4]| {
            let frame = [&[0; 12][..], &[8, 6, 0, 1, 8, 0, 6, 4], &[0; 8], &ip].concat();
            arp_sender(&frame).is_some_and(|address| card.learn(address))
        };
        assert!(!announce([0; 4]) && !announce([127, 0, 0, 1]));
        assert!(announce([10, 1, 0, 5]) && !announce([10, 1, 0, 5]));
        assert_eq!(
            (0..100).filter(|last| announce([10, 2, 0, *last])).count(),
            ADDRESSES_MAX - 1
        );
        assert_eq!(card.candidates()[0], address(5, 0).ip);
    }

    #[test]
    fn the_lab_takes_the_gateway_of_a_plan() {
        let mut card = Card::new(String::new(), (0, 1), Vec::from_iter(Address::parse("10.1.0.5/24")));
        card.gateways = ["10.2.0.1/24", "10.1.0.254/24"]
            .into_iter()
            .filter_map(Address::parse)
            .collect();
        assert_eq!(Vec::from_iter(plan(&[&card]).0), ["10.1.0.254/24 dev br0"]);
    }
}
