//! Step 2: marks the pieces that points need. Several jobs may split the work by item.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _, stream};
use tokio::sync::mpsc;
use tresor_storage::ErrorContext as _;
use tresor_storage::ids::{ListId, Location, PackId};
use tresor_storage::manifest::Manifest;
use tresor_storage::sweep::{MarkOptions, MarkSet, Marker, PackStatus, RelocationResolver, StepResultWriter};
use tresor_storage::vault::{Vault, names};
use tresor_vocabulary::ids::ItemId;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_host::blocking::blocking;
use tresor_worker_lease::port::LoggedPoint;
use tresor_worker_lease::port::sweep::{ItemShare, StepResultRef, SweepJobResult, SweepStep, SweepWork};
use tresor_worker_pipeline::backup::KnownDamage;
use tresor_worker_pipeline::control::catalogue::is_damage;
use tresor_worker_pipeline::control::manifests;
use tresor_worker_pipeline::error::WorkerError;

use super::{LOOKS, PreviousList, SweepEngine};

/// Memory for marks. The rest spills to disk.
const MEMORY: usize = 64 << 20;
/// The same when the store is full: the worker may spill to that same disk.
const MEMORY_URGENT: usize = 512 << 20;
/// Manifests read at once: they are small, and the store bounds what is in flight.
const READS: usize = 24;

pub(super) async fn run(
    engine: &SweepEngine,
    work: &SweepWork,
    before: Option<&PreviousList>,
) -> Result<SweepJobResult, WorkerError> {
    let moved = super::names::redirected(engine, work).await?;
    let mut marked = walk(engine, work, before, moved, &[work.share]).await?;
    if let Some(shares) = engine.move_shares(work, before) {
        Box::pin(shares.put(&engine.vault, engine.attempt(work), &mut marked)).await?;
    }
    let mut papers = StepResultWriter::new(&engine.vault, engine.attempt(work));
    put(&mut papers, marked).await?;
    papers.finish().await?;
    Ok(SweepJobResult::default())
}

/// Marks what all points need, for a job that does everything. `moved` are the packs that have an object in `moved/`.
pub(super) async fn all(
    engine: &SweepEngine,
    work: &SweepWork,
    before: Option<&PreviousList>,
    moved: BTreeSet<PackId>,
) -> Result<MarkSet, WorkerError> {
    let shares: Vec<ItemShare> = (0..LOOKS).map(|number| ItemShare { number, parts: LOOKS }).collect();
    walk(engine, work, before, moved, &shares).await
}

/// Attempts that wrote marks for this run. Reused marks come from an earlier run.
pub(super) fn attempts(engine: &SweepEngine, work: &SweepWork) -> Vec<ListId> {
    let has_marks = |paper: &StepResultRef| matches!(paper.step, SweepStep::Alone | SweepStep::Mark);
    engine.attempts_at(work, has_marks)
}

/// Reads the marks that other attempts wrote.
pub(super) async fn read(engine: &SweepEngine, work: &SweepWork) -> Result<MarkSet, WorkerError> {
    let (parts, memory) = (attempts(engine, work), memory(work));
    Ok(MarkSet::read(&engine.vault, &parts, &engine.spill, memory).await?)
}

/// Reads the marks that a move job needs. `None`: the first job does all the work.
///
/// A released worker divides the packs otherwise. If two jobs move one pack, all stores use the redirect of the earlier session.
pub(super) async fn read_share(
    engine: &SweepEngine,
    work: &SweepWork,
    before: Option<&PreviousList>,
) -> Result<Option<MarkSet>, WorkerError> {
    let ItemShare { number, parts } = work.share;
    let Some(shares) = engine.move_shares(work, before) else {
        return if number == 0 {
            read(engine, work).await.map(Some)
        } else {
            Ok(None)
        };
    };
    let marks = attempts(engine, work);
    let reading = shares.read(&engine.vault, &marks, (number, parts), (&engine.spill, memory(work)));
    Ok(Some(Box::pin(reading).await?))
}

fn memory(work: &SweepWork) -> usize {
    if work.urgent { MEMORY_URGENT } else { MEMORY }
}

/// Writes marks as step results for other jobs, and returns the marks.
pub(super) async fn put(papers: &mut StepResultWriter<'_>, marked: MarkSet) -> Result<MarkSet, WorkerError> {
    let (to_store, mut from_marks) = mpsc::channel(1);
    let mut producer = Box::pin(async move {
        for paper in marked.papers() {
            // The receiver is gone only after a cancellation.
            if to_store.send(paper).await.is_err() {
                break;
            }
        }
        marked
    });
    loop {
        // Each poll may read a spill file. No thread waits for the store, which would also stop a simulation's clock.
        let finished;
        (finished, producer) = blocking(move || (producer.as_mut().now_or_never(), producer)).await;
        // Drain the channel before returning: data without marks are deleted.
        while let Ok(paper) = from_marks.try_recv() {
            papers.put(&paper?).await?;
        }
        if let Some(marked) = finished {
            return Ok(marked);
        }
    }
}

async fn walk(
    engine: &SweepEngine,
    work: &SweepWork,
    before: Option<&PreviousList>,
    moved: BTreeSet<PackId>,
    shares: &[ItemShare],
) -> Result<MarkSet, WorkerError> {
    let damage = KnownDamage::gather(engine.index.as_ref(), &engine.damage).await;
    // ◆ If a recipe is damaged, its other copy needs a mark. Only a read of the store shows which copies are intact.
    let vault = &match damage.is_empty() {
        true => Vault::through_cache(&engine.vault),
        false => Arc::clone(&engine.vault),
    };
    // ◆ Read redirects from the main store only. A replica may still point to where an earlier run moved the pieces.
    let moves = Arc::new(RelocationResolver::new(Vault::in_main(vault), Some(moved)));
    let options = options(engine, work, before, damage);
    let mut marker = Marker::new(Arc::clone(vault), Arc::clone(&engine.index), moves, options);
    if !work.dry {
        marker.search_copies_in(Arc::clone(&engine.vault));
    }
    let (mut forgotten, mut walked) = (Vec::new(), 0);
    for share in shares {
        let mut items: BTreeMap<ItemId, Vec<LoggedPoint>> = BTreeMap::new();
        for logged in engine.port.points(*share).await? {
            items.entry(logged.item).or_default().push(logged);
        }
        for points in items.into_values() {
            let counting = read_points(engine, vault, points, &mut forgotten).await?;
            marker.item(&counting).await?;
            walked += counting.len();
        }
    }
    // Forgotten points come last, because only pieces that no other point needs are marked for them.
    for (entry, point) in &forgotten {
        marker.forgotten(*entry, point).await?;
    }
    marker.copies_of_forgotten().await?;
    let marked = marker.finish();
    // ◆ Unmarked data are deleted. The marks list their points, so that a point lost on the way is detected.
    assert_eq!(marked.points().len(), walked, "marks lack points that were walked");
    Ok(marked)
}

fn options(engine: &SweepEngine, work: &SweepWork, before: Option<&PreviousList>, damage: KnownDamage) -> MarkOptions {
    let before = before.cloned();
    let (struck, cluster, run) = (before.clone(), engine.claim.cluster, work.clone());
    MarkOptions {
        spill: engine.spill.clone(),
        memory: memory(work),
        moving: Arc::new(move |pack| {
            struck
                .as_ref()
                .is_some_and(|before| before.may_empty(pack, cluster, &run))
        }),
        // ◆ A gone pack may be deleted at any moment. So a hint into it without a redirect in `moved/` must resolve to another copy.
        damaged: Arc::new(move |at: &Location| {
            let is_gone = |before: &PreviousList| before.list.standing(at.pack) == PackStatus::Gone;
            damage.harms(*at) || before.as_ref().is_some_and(is_gone)
        }),
    }
}

/// The manifests of an item's live points, newest first. Points whose data must go soon are added to `forgotten`, with that log index.
///
/// ◆ Fails if a live point's manifest cannot be read: an error never means that nothing is needed.
async fn read_points(
    engine: &SweepEngine,
    vault: &Vault,
    points: Vec<LoggedPoint>,
    forgotten: &mut Vec<(u64, Manifest)>,
) -> Result<Vec<Manifest>, WorkerError> {
    let reads = points.into_iter().map(|logged| async move {
        let LoggedPoint { point, item, .. } = logged;
        match logged.given_up {
            None => {
                let read = manifests::read_logged(vault, item, point, &logged.manifest).await;
                match read.doing(|| format!("mark what point {point} needs")) {
                    // ◆ An offline store may have the only copy of the manifest. Its packs are in other stores too, and would be deleted there.
                    Err(error) if error.is_unseen() && !holds(Rule::Unseen) => Ok(None),
                    read => Ok(Some((None, read?))),
                }
            }
            Some(0) => Ok(None),
            Some(entry) => match manifests::read(vault, &names::point(item, point)).await {
                Ok((manifest, _)) => Ok(Some((Some(entry), manifest))),
                // The manifest is already deleted, or unreadable.
                Err(error) if is_damage(&error) || error.is_unseen() => Ok(None),
                Err(error) => Err(error),
            },
        }
    });
    let mut reads = Box::pin(stream::iter(reads).buffered(READS));
    let mut counting = Vec::new();
    while let Some(read) = reads.next().await {
        match read? {
            Some((None, manifest)) => counting.push(manifest),
            Some((Some(entry), manifest)) => forgotten.push((entry, manifest)),
            None => {}
        }
    }
    let cluster = engine.claim.cluster;
    let age = |manifest: &Manifest| (manifest.writer.cluster == cluster, manifest.writer.session);
    counting.sort_by_key(|manifest| Reverse(age(manifest)));
    Ok(counting)
}
