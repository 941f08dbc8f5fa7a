//! When this worker must stop using the keys that key managers lend. Its own clock decides, so a partition extends no loan.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;
use tresor_vocabulary::ids::VaultId;
use tresor_worker_host::blocking::lock;

#[derive(Debug, Default)]
pub struct KeyLoans(Mutex<BTreeMap<VaultId, Instant>>);

impl KeyLoans {
    /// A loan never shrinks, because a new leader does not know the last unwrap of the old one. `None`: the vault needs no loan.
    pub fn extend(&self, vault: VaultId, left: Option<Duration>, now: Instant) {
        let mut ends = lock(&self.0);
        let before = ends.remove(&vault).unwrap_or(now);
        ends.extend(left.map(|left| (vault, before.max(now + left))));
    }

    /// Takes the loans of all vaults from a heartbeat.
    pub fn renew(&self, loans: &[(VaultId, Duration)], now: Instant) {
        loans
            .iter()
            .for_each(|(vault, left)| self.extend(*vault, Some(*left), now));
        lock(&self.0).retain(|vault, _| loans.iter().any(|(lent, _)| lent == vault));
    }

    /// The rest of a vault's loan, which is zero after its end.
    pub fn left(&self, vault: VaultId, now: Instant) -> Option<Duration> {
        lock(&self.0).get(&vault).map(|end| end.saturating_duration_since(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loan_survives_a_new_leader_and_ends_without_any_coordinator() {
        let (loans, vault, now, hour) = (
            KeyLoans::default(),
            VaultId([1; 16]),
            Instant::now(),
            Duration::from_secs(3600),
        );
        loans.extend(vault, Some(hour), now);
        loans.renew(&[(vault, Duration::ZERO)], now);
        assert_eq!(loans.left(vault, now), Some(hour));
        assert_eq!(loans.left(vault, now + hour), Some(Duration::ZERO));
        loans.renew(&[], now);
        assert_eq!(loans.left(vault, now + hour), None);
    }
}
