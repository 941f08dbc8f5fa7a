//! Last step: deletes the packs that the pack list calls gone. A worker may stop at any point, and another one repeats the whole step.
//!
//! ◆ This order protects live data, whichever cluster holds the vault:
//! 1. Write an object in `moved/` for each pack with moved pieces. The pack is deleted only after this object was read back.
//! 2. Write the catalogue that names the list, then check the claims. A cluster that takes the vault over either finds this list or fences us here.
//! 3. Delete the manifests of discarded (`given_up`) points, so that nobody finds a point without its data.
//! 4. Read the moved pieces at their new locations. Delete the packs, then the objects that only served them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use async_trait::async_trait;
use futures::{StreamExt as _, stream};
use tresor_proto::damage::Damage;
use tresor_storage::ids::{ListId, PackId, Writer};
use tresor_storage::index::checkpoint::prune;
use tresor_storage::index::slot::GROUPS;
use tresor_storage::sweep::{List, PackStatus, VaultListing, read_names};
use tresor_storage::vault::{Vault, names};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::PointId;
use tresor_worker_lease::port::LoggedPoint;
use tresor_worker_lease::port::sweep::{DeletionTotals, ItemShare, SweepJobResult, SweepWork};
use tresor_worker_pipeline::backup::writer_of;
use tresor_worker_pipeline::control::catalogue::is_damage;
use tresor_worker_pipeline::control::lists::read_unless_missing;
use tresor_worker_pipeline::control::stores::is_there;
use tresor_worker_pipeline::control::{ControlError, manifests};
use tresor_worker_pipeline::damage::by_pack;
use tresor_worker_pipeline::error::WorkerError;

use super::deleting::{
    BATCH, DeletionTarget, IN_FLIGHT, RedirectContext, delete_all, gone, lead_on, objects, outdated, segments,
};
use super::proof::{DeletionProof, prove};
use super::{LOOKS, PreviousList, SweepEngine, SweepError};

/// The main store, in which garbage collection deletes.
pub(super) struct MainStoreTarget<'a> {
    engine: &'a SweepEngine,
    here: Arc<Vault>,
}

#[async_trait]
impl DeletionTarget for MainStoreTarget<'_> {
    fn here(&self) -> &Vault {
        &self.here
    }

    async fn check_claim(&self) -> Result<(), ControlError> {
        self.engine.check_claim().await
    }
}

impl<'a> MainStoreTarget<'a> {
    /// ◆ In replicas, the copy jobs delete once the moved data have arrived.
    pub(super) fn of(engine: &'a SweepEngine) -> Self {
        let here = Vault::in_main(&engine.vault);
        Self { engine, here }
    }

    pub(super) async fn prove(
        &self,
        list: Option<&List>,
        released: &BTreeMap<PackId, u32>,
    ) -> Result<DeletionProof, WorkerError> {
        let released = released.keys().copied().collect();
        Box::pin(prove(&self.here, None, list, &self.engine.damage, released)).await
    }
}

/// ◆ The result has no totals if the step could not apply the run's own list. Totals would complete the purges of that list.
pub(super) async fn run(engine: &SweepEngine, work: &SweepWork) -> Result<SweepJobResult, WorkerError> {
    let id = engine.list.map(|list| list.id);
    let id = id.ok_or_else(|| SweepError::Lacks(String::from("its list of packs")))?;
    // If the list is damaged, the previous list decides what is deleted. The next run also starts from that one, and deletes the rest.
    let Some(list) = read_unless_missing(&engine.vault, id).await? else {
        if is_there(engine.vault.backend.as_ref(), &names::list(id)).await? {
            delete_damaged_list(engine, id).await?;
        }
        return Ok(SweepJobResult::default());
    };
    if list.id != id {
        delete_damaged_list(engine, id).await?;
    }
    let main = MainStoreTarget::of(engine);
    let names = read_names(&main.here).await?;
    let gone = gone(&list, &names);

    let leading = RedirectContext {
        papers: &engine.vault,
        writer: writer_of(engine.session),
    };
    let unneeded = match lead_on(&main.here, &leading, &list, (&names, &gone)).await {
        // A retry would meet the same loss for ever. The list is as useless as a damaged one, and the next run moves the data again.
        Err(error) if is_loss(&error) && !is_applied_in_replica(engine, &list, &names).await? => {
            tracing::warn!(
                error = chain(&error),
                "the redirects of a pack list are lost, so this run frees nothing"
            );
            delete_damaged_list(engine, list.id).await?;
            return Ok(SweepJobResult::default());
        }
        written => written?,
    };
    engine.port.put_catalogue(id).await?;
    let points = give_up(&main, &list).await?;
    let deleted = main.prove(Some(&list), &gone).await?.delete(&main).await?;
    let kept = BTreeSet::from_iter(gone.keys().copied().filter(|pack| !deleted.contains(pack)));

    let mut rest = segments(&list, &names, &kept);
    rest.extend(unneeded.intersection(&names.moved).map(|pack| names::moved(*pack)));
    let marks = work.papers.iter().map(|paper| engine.other(paper)).collect();
    rest.extend(outdated(&main, &list, marks).await?);
    delete_all(&main, &rest).await?;

    let freed = gone.iter().filter(|(pack, _)| !kept.contains(*pack));
    let (packs, bytes) = freed.fold((0, 0), |(packs, bytes), (_, length)| {
        (packs + 1, bytes + u64::from(*length))
    });
    let is_harmless = |pack| list.standing(pack) == PackStatus::Gone && !kept.contains(&pack);
    let damage: Damage = by_pack(&engine.damage)
        .filter(|(pack, _)| is_harmless(*pack))
        .map(|(_, span)| span)
        .collect();
    Ok(SweepJobResult {
        freed: (list.id == id).then_some(DeletionTotals {
            packs,
            bytes,
            points,
            damage,
        }),
        ..SweepJobResult::default()
    })
}

fn is_loss(error: &WorkerError) -> bool {
    matches!(error.kind(), Kind::Missing | Kind::Corrupt)
}

/// Whether a replica has the list, or a redirect of one of its gone packs that the main store lacks.
///
/// ◆ That list must stay. The next run would move the data elsewhere, and later free the packs to which the replica's redirects lead.
async fn is_applied_in_replica(engine: &SweepEngine, list: &List, main: &VaultListing) -> Result<bool, WorkerError> {
    let Some(copies) = engine.vault.copies() else {
        return Ok(false);
    };
    let is_ahead = |pack: &PackId| list.standing(*pack) == PackStatus::Gone && !main.moved.contains(pack);
    for member in copies
        .members()
        .iter()
        .filter(|member| member.number != copies.main().number)
    {
        let there = engine.vault.in_store(Arc::clone(&member.backend));
        if is_there(there.backend.as_ref(), &names::list(list.id)).await?
            || read_names(&there).await?.moved.iter().any(is_ahead)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// ◆ Deletes a list that could not be read. If a later read succeeded, its packs would count as gone without any redirect to their moved pieces.
pub(super) async fn delete_damaged_list(engine: &SweepEngine, id: ListId) -> Result<(), WorkerError> {
    engine.check_claim().await?;
    let kept = objects(engine.vault.backend.as_ref(), &[names::list(id)]).await?;
    match kept.is_empty() {
        true => Ok(()),
        false => Err(SweepError::Undeletable.into()),
    }
}

/// Frees space in a full store: deletes the remaining gone packs of the previous list, and old slot checkpoints.
///
/// The previous run has ended, so all objects in `moved/` exist, and the catalogue names its list.
pub(super) async fn make_room(engine: &SweepEngine, before: Option<&PreviousList>) -> Result<(), WorkerError> {
    let main = MainStoreTarget::of(engine);
    if let Some(before) = before {
        let names = read_names(&main.here).await?;
        let gone = gone(&before.list, &names);
        main.prove(Some(&before.list), &gone).await?.delete(&main).await?;
    }
    engine.check_claim().await?;
    for group in 0..GROUPS {
        prune(&main.here, group, engine.claim.cluster).await?;
    }
    Ok(())
}

/// Deletes the manifests of discarded points, and reports that to the log. Returns how many.
///
/// ◆ A cluster that takes the vault over uses this list. The list hides a point only if the marks missed it and its session had ended at Begin.
/// All other points therefore keep their manifests until a later list has released their data.
/// The marks decide, not the time of the removal. A point forgotten between Begin and Mark may lose its data in this run.
async fn give_up(main: &MainStoreTarget<'_>, list: &List) -> Result<u64, WorkerError> {
    let (engine, here) = (main.engine, &main.here);
    let mut count = 0;
    for number in 0..LOOKS {
        let share = ItemShare { number, parts: LOOKS };
        let points = engine.port.points(share).await?.into_iter();
        let given_up = points.filter(|logged| logged.given_up.is_some() && !list.points.contains(&logged.point));
        let given_up: Vec<LoggedPoint> = given_up.collect();
        let reads = given_up.into_iter().map(|logged| read_writer(here, logged));
        let mut reads = Box::pin(stream::iter(reads).buffered(IN_FLIGHT));
        let mut over: Vec<(PointId, String)> = Vec::new();
        while let Some(read) = reads.next().await {
            let (point, name, writer) = read?;
            if writer.is_none_or(|writer| !list.counts(point, writer)) {
                over.push((point, name));
            }
        }
        for some in over.chunks(BATCH) {
            let names: Vec<String> = some.iter().map(|(_, name)| name.clone()).collect();
            engine.check_claim().await?;
            let kept = objects(here.backend.as_ref(), &names).await?;
            let deleted = some.iter().filter(|(_, name)| !kept.contains(name));
            let deleted: Vec<PointId> = deleted.map(|(point, _)| *point).collect();
            if !deleted.is_empty() {
                engine.port.dropped(&deleted).await?;
            }
            count += deleted.len() as u64;
        }
    }
    Ok(count)
}

/// Reads a point's writer from its manifest. None: the manifest is missing or unreadable, so nobody can find the point.
async fn read_writer(vault: &Vault, logged: LoggedPoint) -> Result<(PointId, String, Option<Writer>), WorkerError> {
    let name = names::point(logged.item, logged.point);
    match manifests::read(vault, &name).await {
        Ok((manifest, _)) => Ok((logged.point, name, Some(manifest.writer))),
        Err(error) if is_damage(&error) => Ok((logged.point, name, None)),
        Err(error) => Err(error.into()),
    }
}
