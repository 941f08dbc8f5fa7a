//! Collects the corruption that an attempt's readers meet, in one store or in several. The attempt reports it to the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::rule::{Rule, holds};

use super::PackDamage;
use crate::error::Result;
use crate::ids::PackId;

/// Each denied pack costs up to three requests at the end of the attempt.
const DENIED_MAX: usize = 16;

/// Clones share their findings.
#[derive(Debug, Clone, Default)]
pub(crate) struct DamageReports(Arc<Mutex<Found>>);

#[derive(Debug, Default, Clone)]
struct Found {
    packs: BTreeSet<PackDamage>,
    /// One corrupt manifest for each store. The verify that follows finds the others.
    manifests: BTreeMap<u16, String>,
    /// The first packs that a store has denied. Replication lag and garbage collection explain most of them.
    denied: BTreeSet<(u16, PackId)>,
}

impl Found {
    fn deny(&mut self, packs: impl IntoIterator<Item = (u16, PackId)>) {
        let room = DENIED_MAX.saturating_sub(self.denied.len());
        self.denied.extend(packs.into_iter().take(room));
    }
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
                Err(error) if error.is_missing() => {
                    self.found().deny([(site.store, site.pack)]);
                    return Err(error);
                }
                read => return read,
            };
            if has_failed {
                self.add(site);
                return Err(error);
            }
            has_failed = true;
        }
    }

    pub(crate) fn add(&self, site: PackDamage) {
        self.found().packs.extend(holds(Rule::Report).then_some(site));
    }

    pub(crate) fn add_all(&self, other: &Self) {
        let Found {
            packs,
            manifests,
            denied,
        } = other.found().clone();
        let mut found = self.found();
        found.packs.extend(packs);
        found.manifests.extend(manifests);
        found.deny(denied);
    }

    pub(crate) fn add_manifest(&self, store: u16, name: &str) {
        self.found().manifests.insert(store, name.to_owned());
    }

    pub(crate) fn manifests(&self) -> BTreeMap<u16, String> {
        self.found().manifests.clone()
    }

    pub(crate) fn denied(&self) -> BTreeSet<(u16, PackId)> {
        self.found().denied.clone()
    }

    pub(crate) fn all(&self) -> Vec<PackDamage> {
        self.found().packs.iter().copied().collect()
    }

    fn found(&self) -> MutexGuard<'_, Found> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
