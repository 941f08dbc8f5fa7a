//! The IPv4 addresses of a guest, as its agent reports them. Points keep them, so that a drill's DHCP server can hand them out again. Pure.

use std::net::Ipv4Addr;

use tresor_proto::v1::LabAddress;

/// The guest decides what its agent says, so the list is bounded.
const ADDRESSES_MAX: usize = 64;

/// Parses lines that have a MAC address and end with `ADDRESS/PREFIX`: those of a point, and of `virsh domifaddr --full`.
pub fn parse(text: &str) -> Vec<LabAddress> {
    let address = |line: &str| {
        let mut words = line.split_whitespace().rev();
        let (ip, prefix) = words.next()?.split_once('/')?;
        Some(LabAddress {
            mac: words.find(|word| is_mac(word))?.to_ascii_lowercase(),
            ip: ip.parse().ok().filter(|ip: &Ipv4Addr| !ip.is_loopback())?.to_bits(),
            prefix: prefix.parse().ok()?,
        })
    };
    text.lines().filter_map(address).take(ADDRESSES_MAX).collect()
}

pub(super) fn text(addresses: &[LabAddress]) -> String {
    let line = |address: &LabAddress| {
        format!(
            "{} {}/{}\n",
            address.mac,
            Ipv4Addr::from_bits(address.ip),
            address.prefix
        )
    };
    addresses.iter().map(line).collect()
}

pub fn is_mac(text: &str) -> bool {
    text.len() == 17
        && text
            .split(':')
            .all(|pair| pair.len() == 2 && pair.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_point_keeps_the_ipv4_addresses_of_the_agents_table() {
        let table = " Name  MAC address  Protocol  Address\n------
 lo    00:00:00:00:00:00  ipv4  127.0.0.1/8
 Ethernet 2  52:54:00:AB:00:01  ipv4  10.1.0.5/24
 Ethernet 2  52:54:00:AB:00:01  ipv6  fe80::1/64
 eth1  52:54:00:ab:00:02  N/A  N/A";
        let kept = text(&parse(table));
        assert_eq!(kept, "52:54:00:ab:00:01 10.1.0.5/24\n");
        assert_eq!(parse(&kept), parse(table));
    }
}
