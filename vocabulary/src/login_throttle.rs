//! Counts failed sign-ins by client address, for the coordinator and the console. Times are milliseconds of a monotonic clock.

use std::collections::BTreeMap;
use std::net::IpAddr;

/// Entries in each table. An entry has about 50 bytes.
pub const TRACKED_MAX: usize = 4096;

/// An IPv4 address, or the /64 of an IPv6 address, because one client can use that whole prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientNetwork(IpAddr);

impl ClientNetwork {
    /// The network of a client's address.
    pub fn of(address: IpAddr) -> Self {
        match address.to_canonical() {
            IpAddr::V6(v6) => Self(IpAddr::V6((v6.to_bits() & !u128::from(u64::MAX)).into())),
            v4 => Self(v4),
        }
    }
}

/// Sets the time of a key. A full table first loses the entry with the earliest time.
pub fn note<K: Ord + Copy>(table: &mut BTreeMap<K, u64>, key: K, time: u64) {
    if table.len() >= TRACKED_MAX
        && !table.contains_key(&key)
        && let Some((&earliest, _)) = table.iter().min_by_key(|(_, time)| **time)
    {
        table.remove(&earliest);
    }
    table.insert(key, time);
}

/// A leaky bucket per network. `FREE` failures cost nothing, and each failure drains in `WEIGHT_MS`.
#[derive(Debug, Clone, Default)]
pub struct Failures<const FREE: u64, const WEIGHT_MS: u64, const WAIT_MAX_MS: u64> {
    /// When the bucket of each network is empty. A client with many addresses can evict others, but gains no more than those addresses.
    pub drained_at: BTreeMap<ClientNetwork, u64>,
}

impl<const FREE: u64, const WEIGHT_MS: u64, const WAIT_MAX_MS: u64> Failures<FREE, WEIGHT_MS, WAIT_MAX_MS> {
    /// How long a network must wait before its next token is checked.
    pub fn wait(&self, network: ClientNetwork, now: u64) -> Option<u64> {
        let until = self.drained_at.get(&network)?.saturating_sub(FREE * WEIGHT_MS);
        until.checked_sub(now).filter(|wait| *wait > 0)
    }

    /// Counts a failure. No wait gets longer than `WAIT_MAX_MS`.
    pub fn failed(&mut self, network: ClientNetwork, now: u64) {
        let before = self.drained_at.get(&network).map_or(now, |until| now.max(*until));
        let until = (before + WEIGHT_MS).min(now + FREE * WEIGHT_MS + WAIT_MAX_MS);
        note(&mut self.drained_at, network, until);
    }
}
