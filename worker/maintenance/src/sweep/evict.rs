//! Deletes unneeded packs without writing anything, for a store that is too full to accept a pack list.
//!
//! Normally a pack list hides packs from backups before their deletion. Here the log does that:
//! 1. Marking finds the packs that no point needs, among sessions that had ended at Begin.
//! 2. ◆ The log records these packs as damaged. Later backups rely on none of them, and the log refuses to commit any earlier backup.
//! 3. ◆ The points are marked again, because one may have been committed between the first two steps. Its packs stay.
//! 4. The manifests of discarded points are deleted, and then the packs. The claims are checked before each batch.
//!
//! The next pack list lacks these packs, and so hides them. When that list is committed, the log drops the damage record.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt as _;
use tresor_proto::damage::Damage;
use tresor_storage::backend::{Backend, BackendError, delete_if_allowed};
use tresor_storage::ids::{ListId, PackId};
use tresor_storage::sweep::{List, Moved, PackStatus, StepResult, VaultListing, read_names, read_papers};
use tresor_storage::vault::{Vault, names};
use tresor_vocabulary::ids::{hex, random_bytes};
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_lease::port::sweep::{ItemShare, SweepStep, SweepWork};
use tresor_worker_pipeline::control::ControlError;
use tresor_worker_pipeline::damage::{is_in, of_packs};
use tresor_worker_pipeline::error::WorkerError;

use super::delete::{MainStoreTarget, delete_damaged_list};
use super::deleting::{DeletionTarget as _, delete_all, gone};
use super::{LOOKS, PreviousList, SweepEngine, SweepError, in_place, mark};

/// Packs of one round, the largest first. The log records 1024 damaged ranges exactly, and would merge any more.
const PACKS_MAX: usize = 500;
/// Retries, and the pause between them, until the store accepts objects again. MinIO updates quota usage in the background.
const ROOM_TRIES: u32 = 45;
const ROOM_PAUSE: Duration = Duration::from_secs(2);

/// The log operations that an eviction needs.
#[async_trait]
pub trait Evictor: Sync {
    /// Returns when no backup can rely on these packs any more.
    async fn fence(&self, packs: &Damage) -> Result<(), ControlError>;

    /// Counts freed bytes.
    async fn freed(&self, bytes: u64);
}

/// Deletes unneeded packs except `spared`, and waits until the store accepts objects again. Returns whether the log has fenced any pack.
/// `fenced` are packs that an earlier attempt fenced before it ended. Fails with [`SweepError::StillFull`] if the store stays full.
pub async fn evict(
    engine: &SweepEngine,
    work: &SweepWork,
    (spared, fenced): (&BTreeSet<PackId>, &Damage),
    log: &dyn Evictor,
) -> Result<bool, WorkerError> {
    let work = &SweepWork {
        urgent: true,
        ..work.clone()
    };
    let before = engine.list_before(work).await?;
    if let Some(own) = engine.list.filter(|_| work.step == SweepStep::Delete)
        && before.as_ref().is_none_or(|read| read.list.id != own.id)
        && holds(Rule::RedirectTarget)
    {
        // ◆ The targets of this list's redirects are unknown, so no later attempt may write those redirects.
        delete_damaged_list(engine, own.id).await?;
    }
    // ◆ First adopt the manifests that the log does not know.
    if super::names::read(engine, work, before.as_ref()).await?.is_none() {
        return Ok(true);
    }
    let main = MainStoreTarget::of(engine);
    let names = read_names(main.here()).await?;
    let targets = match before.as_ref().filter(|_| work.step == SweepStep::Delete) {
        Some(own) if holds(Rule::RedirectTarget) => redirect_targets(&engine.vault, &own.list, &names).await?,
        _ => BTreeSet::new(),
    };
    let candidates = names.packs.iter().filter(|(pack, _)| {
        let is_damaged = is_in(&engine.damage, *pack) && !is_in(fenced, *pack);
        let is_spared = spared.contains(pack) || targets.contains(pack);
        !is_spared && !is_damaged && may_evict(engine, work, before.as_ref(), *pack)
    });
    // In the delete step, the list is this run's own. Its gone packs have no redirects yet, so hints into them still count.
    let before = before.as_ref().filter(|_| work.step != SweepStep::Delete);
    let mut largest = Vec::from_iter(unneeded(engine, work, before, &names, candidates.collect()).await?);
    largest.sort_by_key(|(_, length)| std::cmp::Reverse(*length));
    largest.truncate(PACKS_MAX);
    if largest.is_empty() {
        return Ok(false);
    }
    log.fence(&of_packs(largest.iter().map(|(pack, _)| *pack))).await?;
    let packs = unneeded(engine, work, before, &names, largest.into_iter().collect()).await?;
    let proof = main.prove(before.map(|before| &*before.list), &packs).await?;

    for number in 0..LOOKS {
        let points = engine.port.points(ItemShare { number, parts: LOOKS }).await?;
        let given_up = points.iter().filter(|logged| logged.given_up.is_some());
        let manifests: Vec<String> = given_up.map(|logged| names::point(logged.item, logged.point)).collect();
        delete_all(&main, &manifests).await?;
    }
    let deleted = proof.delete(&main).await?;
    let bytes = deleted.iter().map(|pack| u64::from(packs[pack])).sum();
    log.freed(bytes).await;
    tracing::info!(
        bytes,
        "the store is full, so unneeded packs were deleted without a list"
    );
    match wait_for_room(main.here().backend.as_ref()).await {
        true => Ok(true),
        false => Err(SweepError::StillFull(bytes).into()),
    }
}

/// The packs to which a list's unwritten redirects lead.
///
/// ◆ Marking cannot follow a redirect that is not written yet. Its target may be an old pack with a duplicate chunk, which no hint names.
/// The delete step would then redirect a live chunk into an evicted pack, and the only copy would be deleted.
async fn redirect_targets(vault: &Vault, list: &List, names: &VaultListing) -> Result<BTreeSet<PackId>, WorkerError> {
    let mut targets = BTreeSet::new();
    let has_all_redirects = gone(list, names).keys().all(|pack| names.moved.contains(pack));
    for session in &list.moves {
        let attempt = ListId {
            session: *session,
            ..list.id
        };
        let mut results = read_papers(vault, attempt);
        while let Some(result) = results.try_next().await.transpose() {
            match result {
                Ok(StepResult::Moved(moved)) => {
                    let unwritten = moved.iter().filter(|moved| !names.moved.contains(&moved.pack));
                    targets.extend(unwritten.flat_map(Moved::places).map(|new| new.pack));
                }
                Ok(_) => {}
                Err(error) if (error.is_missing() || error.is_unseen()) && has_all_redirects => break,
                Err(error) => return Err(error.into()),
            }
        }
    }
    Ok(targets)
}

/// Whether a pack may be deleted if no point needs it. Its grace period must have passed, unless the user asked for the space now.
fn may_evict(engine: &SweepEngine, work: &SweepWork, before: Option<&PreviousList>, pack: PackId) -> bool {
    let (cluster, session) = (engine.claim.cluster, pack.writer.session);
    let is_open = session.0 >= work.begin || work.open.contains(&session);
    let is_young = work.young != 0 && session.0 >= work.young;
    let struck = before.and_then(|before| before.list.struck_at(pack, before.counted, cluster));
    let is_gone = before.is_some_and(|before| before.list.standing(pack) == PackStatus::Gone);
    let is_ripe = work.ripe == u64::MAX || is_gone || struck.is_some_and(|at| at <= work.ripe);
    is_ripe && (pack.writer.cluster != cluster || !is_open && !is_young)
}

/// The subset of `packs` that no point needs now.
async fn unneeded(
    engine: &SweepEngine,
    work: &SweepWork,
    before: Option<&PreviousList>,
    names: &VaultListing,
    mut packs: BTreeMap<PackId, u32>,
) -> Result<BTreeMap<PackId, u32>, WorkerError> {
    let marked = mark::all(engine, work, before, names.moved.clone()).await?;
    in_place(|| {
        for needs in marked.needs() {
            // Other layers hold the marks of forgotten points only.
            if let (0, needs) = needs? {
                packs.remove(&needs.pack);
            }
        }
        Ok(packs)
    })
}

/// Returns false if the store still refuses a small object for lack of space. Other errors are left to the next step.
async fn wait_for_room(store: &dyn Backend) -> bool {
    let name = format!("probe/{}", hex(&random_bytes::<16>()));
    for _ in 0..ROOM_TRIES {
        if !matches!(
            store.create(&name, &[Bytes::from_static(b"room")]).await,
            Err(BackendError::Full(..))
        ) {
            let _ = delete_if_allowed(store, &name).await;
            return true;
        }
        tokio::time::sleep(ROOM_PAUSE).await;
    }
    false
}
