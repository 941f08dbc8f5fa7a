//! Limits network connections that have not shown a certificate yet.
//!
//! Anyone who reaches the port can open idle connections, so these have their own pool and take no client permits. A full pool evicts the oldest
//! connection of the source (IPv4 address or IPv6 network) that has the most. So a source that floods the port evicts only its own connections.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, Mutex};

use tokio_util::sync::CancellationToken;
use tresor_worker_host::blocking::lock;

/// The pool of unauthenticated connections.
pub(super) struct UnauthenticatedPool {
    max: usize,
    taken: Mutex<PoolState>,
}

#[derive(Default)]
struct PoolState {
    next: u64,
    /// The oldest first.
    places: BTreeMap<u64, (IpAddr, CancellationToken)>,
}

/// A connection's entry in the pool, freed on drop.
pub(super) struct PoolEntry {
    of: Arc<UnauthenticatedPool>,
    number: u64,
    lost: CancellationToken,
}

impl UnauthenticatedPool {
    pub(super) fn new(max: usize) -> Self {
        Self {
            max,
            taken: Mutex::default(),
        }
    }

    /// Adds a connection, which may evict another.
    pub(super) fn enter(self: &Arc<Self>, address: IpAddr) -> PoolEntry {
        let lost = CancellationToken::new();
        let mut taken = lock(&self.taken);
        let number = taken.next;
        taken.next += 1;
        taken.places.insert(number, (neighbour(address), lost.clone()));
        if taken.places.len() > self.max {
            let neighbours = taken.places.iter().map(|(number, (from, _))| (*number, *from));
            let loser = loser(&neighbours.collect());
            if let Some((_, gone)) = loser.and_then(|loser| taken.places.remove(&loser)) {
                gone.cancel();
            }
        }
        drop(taken);
        PoolEntry {
            of: Arc::clone(self),
            number,
            lost,
        }
    }
}

impl PoolEntry {
    /// Waits until this connection is evicted.
    pub(super) async fn lost(&self) {
        self.lost.cancelled().await;
    }
}

impl Drop for PoolEntry {
    fn drop(&mut self) {
        lock(&self.of.taken).places.remove(&self.number);
    }
}

/// The source of a connection. IPv6 counts by /64 network, because one host can use any number of addresses there.
fn neighbour(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from(u128::from(address) >> 64 << 64).into(),
        address => address,
    }
}

/// The connection to evict: the oldest of the source that has the most. On a tie, the source with the oldest connection loses.
fn loser(places: &BTreeMap<u64, IpAddr>) -> Option<u64> {
    let mut counts: BTreeMap<IpAddr, usize> = BTreeMap::new();
    for from in places.values() {
        *counts.entry(*from).or_default() += 1;
    }
    let loser = places
        .iter()
        .max_by_key(|&(number, from)| (counts.get(from), Reverse(*number)));
    loser.map(|(number, _)| *number)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;

    fn address(last: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, last])
    }

    #[test]
    fn an_address_that_opens_many_connections_loses_only_its_own() {
        let newcomers = Arc::new(UnauthenticatedPool::new(3));
        let client = newcomers.enter(address(1));
        let silent: Vec<PoolEntry> = (0..10).map(|_| newcomers.enter(address(2))).collect();
        assert!(!client.lost.is_cancelled());
        let stay: Vec<bool> = silent.iter().map(|place| !place.lost.is_cancelled()).collect();
        assert_eq!(stay, [&[false; 8][..], &[true; 2]].concat(), "the oldest go first");
        // The next client comes in, too.
        let next = newcomers.enter(address(3));
        assert!(!next.lost.is_cancelled() && !client.lost.is_cancelled());
        assert!(silent[8].lost.is_cancelled());
    }

    #[test]
    fn a_host_with_many_addresses_is_one_neighbour() {
        let of = |text: &str| neighbour(text.parse().unwrap());
        assert_eq!(of("2001:db8:1:2::1"), of("2001:db8:1:2:ffff::9"));
        assert_ne!(of("2001:db8:1:2::1"), of("2001:db8:1:3::1"));
        // So a socket for both kinds of addresses names those of IPv4.
        assert_eq!(of("::ffff:192.0.2.1"), address(1));
        assert_ne!(of("::ffff:192.0.2.1"), of("::ffff:192.0.2.2"));
    }

    #[test]
    fn a_place_is_free_when_its_connection_has_gone() {
        let newcomers = Arc::new(UnauthenticatedPool::new(2));
        let first = newcomers.enter(address(1));
        for _ in 0..5 {
            drop(newcomers.enter(address(1)));
        }
        assert!(!first.lost.is_cancelled());
        let places = [newcomers.enter(address(2)), newcomers.enter(address(3))];
        assert!(first.lost.is_cancelled(), "of those with one each, the oldest goes");
        assert!(places.iter().all(|place| !place.lost.is_cancelled()));
    }
}
