//! Lets other workers copy packs and index segments. The copy job alone publishes and deletes, after their batches have ended.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tresor_storage::batches::{Divider, Task, TaskResult};
use tresor_storage::copy::divided::BatchCopier;
use tresor_storage::copy::{CopyOutcome, Sources};
use tresor_storage::ids::PackId;
use tresor_storage::vault::claim::{ListedClaim, check_standing};
use tresor_storage::vault::{Vault, names};
use tresor_worker_pipeline::control::{ControlError, fenced};
use tresor_worker_pipeline::error::WorkerError;

use super::{Copier, PACKS};

/// A divided step is this many times as large for each worker. All workers wait at its end, so that must be rare.
const STEPS_PER_WORKER: usize = 8;

/// Runs a batch of another worker's copy job.
///
/// ◆ The target must show our claim before and after. Otherwise an unmounted disk on this host would take packs that the store then lacks.
#[doc(hidden)]
pub fn run_batch(
    vault: &Vault,
    store: u16,
    claim: ListedClaim,
    task: Task,
) -> BoxFuture<'_, Result<TaskResult, WorkerError>> {
    let batch = async move {
        let members = vault.copies().map(|copies| copies.members()).unwrap_or_default();
        let target = members.iter().find(|member| member.number == store);
        let target = target.ok_or_else(|| ControlError::NotLeased(format!("the vault has no store {store}")))?;
        let others = members.iter().filter(|member| member.number != store);
        let others = Vec::from_iter(others.map(|member| Arc::clone(&member.backend)));
        let copier = BatchCopier {
            from: Sources {
                vault: vault.id,
                stores: &others,
            },
            to: target.backend.as_ref(),
            on_upload: &|_| (),
        };
        check_standing(copier.to, vault.id, claim).await.map_err(fenced)?;
        let result = copier.run(task).await?;
        check_standing(copier.to, vault.id, claim).await.map_err(fenced)?;
        Ok(result)
    };
    batch.boxed()
}

impl Copier<'_> {
    /// Decides how many workers share the next steps, which have about so many packs.
    pub(super) async fn plan_workers(&mut self, packs: usize) {
        if let Some(divider) = self.engine.port.divider() {
            self.workers = divider.workers_for(packs).await;
        }
    }

    /// How many times a step is as large as that of a single worker.
    pub(super) fn step_factor(&self) -> usize {
        if self.workers > 1 {
            STEPS_PER_WORKER * self.workers
        } else {
            1
        }
    }

    fn divider_for(&self, objects: usize) -> Option<Divider> {
        let divider = self.engine.port.divider().filter(|_| self.workers > 1);
        divider.filter(|divider| objects >= divider.packs_min.min(PACKS))
    }

    /// Copies packs in batches, if the job is divided. `packs` keeps those that the job must still copy or judge itself.
    pub(super) async fn copy_in_batches(
        &self,
        packs: &mut Vec<PackId>,
    ) -> Result<Vec<(PackId, CopyOutcome)>, WorkerError> {
        let Some(divider) = self.divider_for(packs.len()) else {
            return Ok(Vec::new());
        };
        // Several rows may rely on one pack.
        packs.sort_unstable();
        packs.dedup();
        let copier = BatchCopier {
            from: self.sources(),
            to: self.target(),
            on_upload: &|bytes| self.count_upload(bytes),
        };
        let copied = copier.packs(&divider, packs).boxed().await?;
        let mut is_left = vec![true; packs.len()];
        for at in copied.iter().filter_map(|(pack, _)| packs.binary_search(pack).ok()) {
            is_left[at] = false;
        }
        let left = packs.iter().zip(is_left).filter(|(_, is_left)| *is_left);
        *packs = left.map(|(pack, _)| *pack).collect();
        Ok(copied)
    }

    /// If an index segment is missing everywhere, the index is rebuilt from pack footers.
    pub(super) async fn copy_segments(&self, segments: &[PackId]) -> Result<(), WorkerError> {
        let Some(divider) = self.divider_for(segments.len()) else {
            let names = segments.iter().copied().map(names::index_segment);
            return self.copy_objects(names.collect()).await.map(drop);
        };
        let copier = BatchCopier {
            from: self.sources(),
            to: self.target(),
            on_upload: &|_| (),
        };
        Ok(copier.segments(&divider, segments).boxed().await?)
    }

    pub(super) fn count_upload(&self, bytes: u64) {
        self.steering.progress.add_stored(bytes);
        self.steering.progress.add_done(bytes);
    }
}
