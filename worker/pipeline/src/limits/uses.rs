//! Counts the local users of shared limits. Each heartbeat reports them, so that everything that may transfer data gets a share.
//!
//! Coordinators know only this worker's jobs. They do not know its helper ranges, slot rebuilds, or attempts that outlive their lease.
//! So this module counts every user of a throttle. A [`Pace`](tresor_storage::throttle::ThrottleChain) keeps its [`Use`] as long as a transfer needs it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;
use tresor_worker_host::blocking::lock;

use super::prefixes;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LimitedResource {
    /// A store, by the URL of the vault.
    Store(String),
    Disks,
}

impl LimitedResource {
    /// Whether the limit with this scope (`store URL` or `host NAME`) applies here.
    fn is_of(&self, limit: &str) -> bool {
        match (self, limit.split_once(' ')) {
            (Self::Store(url), Some(("store", limited))) => prefixes(url).any(|prefix| prefix == limited),
            (Self::Disks, Some(("host", _))) => true,
            _ => false,
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Uses {
    counts: Mutex<BTreeMap<LimitedResource, u32>>,
    /// Signals that a use began or ended.
    pub(super) changed: Notify,
}

/// Counts as one user until it is dropped.
#[derive(Debug)]
pub(super) struct Use {
    uses: Arc<Uses>,
    place: LimitedResource,
}

impl Uses {
    pub(super) fn begin(self: &Arc<Self>, place: LimitedResource) -> Arc<Use> {
        *lock(&self.counts).entry(place.clone()).or_insert(0) += 1;
        self.changed.notify_one();
        Arc::new(Use {
            uses: Arc::clone(self),
            place,
        })
    }

    pub(super) fn under(&self, limit: &str) -> u32 {
        let counts = lock(&self.counts);
        let bound = counts.iter().filter(|(place, _)| place.is_of(limit));
        bound.map(|(_, count)| *count).sum()
    }
}

impl Drop for Use {
    fn drop(&mut self) {
        let mut counts = lock(&self.uses.counts);
        if let Some(count) = counts.get_mut(&self.place) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.place);
            }
        }
        drop(counts);
        self.uses.changed.notify_one();
    }
}
