//! Other workers, which run the batches of divided jobs. Some are late, and some are killed.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::FutureExt as _;
use tresor_storage::batches::testing::{HelperFn, LocalFleet};
use tresor_storage::batches::{Divider, Task};
use tresor_storage::verify::{self, Progress, Target};
use tresor_worker::copies;
use tresor_worker::sweep::MoveSizes;

use super::cluster::{Cluster, Lease};

const HELPERS: usize = 3;

impl Cluster {
    /// From now on, jobs divide even the smallest work. Copies and rounds then need a paused clock.
    pub fn divides_work(&self) {
        self.is_divided.store(true, Ordering::Relaxed);
    }

    /// How many results helpers have delivered.
    pub fn helped_batches(&self) -> usize {
        self.fleets.lock().unwrap().iter().map(|fleet| fleet.completed()).sum()
    }

    pub(super) fn move_sizes(&self) -> MoveSizes {
        match self.is_divided.load(Ordering::Relaxed) {
            true => MoveSizes {
                share_packs: 1,
                batch_pieces: 1,
            },
            false => MoveSizes::USUAL,
        }
    }

    pub(super) fn divider(&self, lease: Lease, help: HelperFn) -> Option<Divider> {
        self.is_divided.load(Ordering::Relaxed).then(|| {
            let fleet = LocalFleet::new(HELPERS, Some(lease.epoch.0), help);
            self.fleets.lock().unwrap().push(Arc::clone(&fleet));
            fleet.divider()
        })
    }

    /// The helpers of a copy job. Each knows the vault's stores as they are when it runs.
    pub(super) fn copy_divider(self: &Arc<Self>, lease: Lease, store: u16) -> Option<Divider> {
        let cluster = Arc::downgrade(self);
        let help = move |task| {
            let cluster = cluster.upgrade();
            async move {
                let cluster = cluster?;
                let vault = cluster.vault_for(None, &cluster.vault_now());
                if matches!(task, Task::Copy(_)) {
                    return copies::run_batch(&vault, store, cluster.claim, task).await.ok();
                }
                let there = Arc::new(vault.in_store(cluster.ground.backend(store)));
                verify::run_batch(&Target::opened(there, None), task, &Progress::default())
                    .await
                    .ok()
            }
            .boxed()
        };
        self.divider(lease, Box::new(help))
    }
}
