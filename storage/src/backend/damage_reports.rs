//! Collects the corruption that an attempt's readers meet, in one store or in several. The attempt reports it to the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tresor_vocabulary::failure::Kind;

use super::PackDamage;
use crate::error::Result;

/// Clones share their findings.
#[derive(Debug, Clone, Default)]
pub(crate) struct DamageReports(Arc<Mutex<Found>>);

#[derive(Debug, Default, Clone)]
struct Found {
    packs: BTreeSet<PackDamage>,
    /// One corrupt manifest for each store. The verify that follows finds the others.
    manifests: BTreeMap<u16, String>,
}

impl DamageReports {
    /// Runs a read that verifies its bytes, and records `site` if they are corrupt twice. One wrong answer is no damage.
    pub(crate) async fn read<T, R>(&self, site: PackDamage, read: impl Fn() -> R) -> Result<T>
    where
        R: Future<Output = Result<T>>,
    {
        let mut has_failed = self.found().packs.contains(&site);
        loop {
            let error = match read().await {
                Err(error) if error.kind() == Kind::Corrupt => error,
                read => return read,
            };
            if has_failed {
                self.found().packs.insert(site);
                return Err(error);
            }
            has_failed = true;
        }
    }

    pub(crate) fn add_all(&self, other: &Self) {
        let Found { packs, manifests } = other.found().clone();
        let mut found = self.found();
        found.packs.extend(packs);
        found.manifests.extend(manifests);
    }

    pub(crate) fn add_manifest(&self, store: u16, name: &str) {
        self.found().manifests.insert(store, name.to_owned());
    }

    pub(crate) fn manifests(&self) -> BTreeMap<u16, String> {
        self.found().manifests.clone()
    }

    pub(crate) fn all(&self) -> Vec<PackDamage> {
        self.found().packs.iter().copied().collect()
    }

    fn found(&self) -> MutexGuard<'_, Found> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
