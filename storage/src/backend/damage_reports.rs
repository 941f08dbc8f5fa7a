//! Collects the corruption that an attempt's readers meet in packs, in one store or in several. The attempt reports it to the log.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tresor_vocabulary::failure::Kind;

use super::PackDamage;
use crate::error::Result;

/// Clones share their findings.
#[derive(Debug, Clone, Default)]
pub(crate) struct DamageReports(Arc<Mutex<BTreeSet<PackDamage>>>);

impl DamageReports {
    /// Runs a read that verifies its bytes, and records `site` if they are corrupt twice. One wrong answer is no damage.
    pub(crate) async fn read<T, R>(&self, site: PackDamage, read: impl Fn() -> R) -> Result<T>
    where
        R: Future<Output = Result<T>>,
    {
        let mut has_failed = self.found().contains(&site);
        loop {
            let error = match read().await {
                Err(error) if error.kind() == Kind::Corrupt => error,
                read => return read,
            };
            if has_failed {
                self.found().insert(site);
                return Err(error);
            }
            has_failed = true;
        }
    }

    pub(crate) fn add_all(&self, other: &Self) {
        let sites = other.all();
        self.found().extend(sites);
    }

    pub(crate) fn all(&self) -> Vec<PackDamage> {
        self.found().iter().copied().collect()
    }

    fn found(&self) -> MutexGuard<'_, BTreeSet<PackDamage>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
