//! Step 1: lists the vault's packs and manifests. Manifests that the log does not know are adopted as points.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use tresor_storage::ids::{ListId, PackId};
use tresor_storage::index::rebuild::PackList;
use tresor_storage::sweep::{KEPT_MAX, StepResult, StepResultWriter, VaultListing, read_names, read_papers};
use tresor_storage::vault::claim::{ListedClaim, list_claims};
use tresor_storage::vault::{Vault, names};
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_lease::port::AdoptedPoint;
use tresor_worker_lease::port::sweep::{ItemShare, StepResultRef, SweepJobResult, SweepStep, SweepWork};
use tresor_worker_pipeline::control::catalogue::read_newest_whole;
use tresor_worker_pipeline::control::stores::is_there;
use tresor_worker_pipeline::error::WorkerError;

use super::adoption::{self, ManifestProbe};
use super::deleting::objects;
use super::{LOOKS, PreviousList, SweepEngine, SweepError};

/// Packs in one step result: 10 MB even if each has another writer.
const PACKS_A_PAPER: usize = 1 << 18;
/// Manifests read at once: they are small, and the store bounds what is in flight.
const READS: usize = 24;
/// Points in one call: a few hundred kilobytes, one log entry.
const BATCH: usize = 500;

pub(super) async fn run(
    engine: &SweepEngine,
    work: &SweepWork,
    before: Option<&PreviousList>,
) -> Result<SweepJobResult, WorkerError> {
    let Some(names) = read(engine, work, before).await? else {
        return Ok(SweepJobResult::default());
    };
    let mut papers = StepResultWriter::new(&engine.vault, engine.attempt(work));
    put(&mut papers, &names).await?;
    papers.finish().await?;
    Ok(SweepJobResult::default())
}

/// Lists the vault, and handles manifests that the log does not know. None: some were adopted, so the run restarts.
pub(super) async fn read(
    engine: &SweepEngine,
    work: &SweepWork,
    before: Option<&PreviousList>,
) -> Result<Option<VaultListing>, WorkerError> {
    let mut names = read_names(&engine.vault).await?;
    // ◆ A replica deletes only what the newest list names, and may not have answered the listing. A purge would then miss its packs.
    if let Some(before) = before.filter(|_| engine.port.has_lagging_replica()) {
        let released = before.list.gone().map(|pack| (pack, 0));
        names.packs = released.chain(names.packs.iter()).collect();
    }
    if !work.dry && holds(Rule::Found) {
        let adopted = take_in(engine, before, &names).await?;
        if adopted > 0 && holds(Rule::Taken) {
            tracing::warn!(
                points = adopted,
                "the vault has points that the cluster did not know; they count from now on, and garbage collection starts again"
            );
            return Ok(None);
        }
    }
    Ok(Some(names))
}

/// Adds a claim of the lowest rank for each former owner whose own claim is lost. Otherwise its packs would stay for ever.
///
/// ◆ A later owner claims a store before it puts a pack there. So the claims are listed after the main store has shown the pack.
pub(super) async fn replace_lost_claims(
    engine: &SweepEngine,
    before: Option<&PreviousList>,
    listing: &mut VaultListing,
) -> Result<(), WorkerError> {
    let mut unknown = BTreeMap::new();
    for (pack, _) in listing.packs.iter() {
        let cluster = pack.writer.cluster;
        let is_known = cluster == engine.claim.cluster
            || listing.claims.iter().any(|claim| claim.cluster == cluster)
            || before.is_some_and(|before| before.list.id.cluster == cluster || before.list.former.contains(&cluster));
        if !is_known {
            unknown.entry(cluster).or_insert(pack);
        }
    }
    let main = Vault::in_main(&engine.vault);
    let main = main.backend.as_ref();
    for (cluster, pack) in unknown {
        if is_there(main, &names::pack(pack)).await?
            && list_claims(main)
                .await?
                .listed
                .iter()
                .all(|claim| claim.cluster != cluster)
        {
            listing.claims.push(ListedClaim { number: 0, cluster });
        }
    }
    Ok(())
}

/// Writes the parts of the listing that later jobs need. Move jobs read only the redirects, so these come first, even if there are none.
async fn put(papers: &mut StepResultWriter<'_>, names: &VaultListing) -> Result<(), WorkerError> {
    let mut moved = names.moved.iter();
    loop {
        papers
            .put(&StepResult::Kept(moved.by_ref().take(KEPT_MAX).copied().collect()))
            .await?;
        if moved.len() == 0 {
            break;
        }
    }
    let mut packs = names.packs.iter();
    loop {
        let some: PackList = packs.by_ref().take(PACKS_A_PAPER).collect();
        if some.is_empty() {
            return Ok(());
        }
        papers.put(&StepResult::Packs(some)).await?;
    }
}

fn attempt(engine: &SweepEngine, work: &SweepWork) -> Result<ListId, SweepError> {
    let is_names = |paper: &StepResultRef| paper.step == SweepStep::Names && paper.begin == work.begin;
    let attempt = engine.attempts_at(work, is_names).pop();
    attempt.ok_or_else(|| SweepError::Lacks(String::from("the names of packs")))
}

/// The packs that have an object in `moved/`. A released worker writes them after the packs.
pub(super) async fn redirected(engine: &SweepEngine, work: &SweepWork) -> Result<BTreeSet<PackId>, WorkerError> {
    let mut moved: Option<BTreeSet<PackId>> = None;
    let mut papers = read_papers(&engine.vault, attempt(engine, work)?);
    while let Some(paper) = papers.try_next().await? {
        match paper {
            StepResult::Kept(some) => moved.get_or_insert_default().extend(some),
            _ if moved.is_some() => break,
            _ => {}
        }
    }
    Ok(moved.unwrap_or_default())
}

/// Reads this run's listing back from its step results, as far as a pack list needs it.
pub(super) async fn of_papers(engine: &SweepEngine, work: &SweepWork) -> Result<VaultListing, WorkerError> {
    let (mut packs, mut moved) = (PackList::default(), BTreeSet::new());
    let mut papers = read_papers(&engine.vault, attempt(engine, work)?);
    while let Some(paper) = papers.try_next().await? {
        match paper {
            StepResult::Packs(some) => packs.append(some),
            StepResult::Kept(some) => moved.extend(some),
            _ => {}
        }
    }
    Ok(VaultListing {
        packs,
        moved,
        claims: list_claims(engine.vault.backend.as_ref()).await?.listed,
        ..VaultListing::default()
    })
}

/// ◆ Adopts manifests that the log does not know, since the log may have been rolled back. Returns how many became points.
///
/// A manifest is too late if its session had ended when the newest list was begun, and that list's marks did not see it.
/// Its data may be gone, so it is deleted. The marks may have seen a point that the log lacks, if its manifest was unreadable at a takeover.
///
/// A session may be about to commit its manifest, so the log skips open sessions. A worker cannot tell: a rolled-back log reuses session numbers.
async fn take_in(
    engine: &SweepEngine,
    before: Option<&PreviousList>,
    names: &VaultListing,
) -> Result<u64, WorkerError> {
    // Query the log after listing the manifests, so that it knows every one committed until then.
    let known = known_points(engine).await?;
    let unknown = names.manifests.iter().filter(|(_, point)| !known.contains(point));
    let unknown: Vec<String> = unknown.map(|(item, point)| names::point(*item, *point)).collect();
    if unknown.is_empty() {
        return Ok(0);
    }
    let (vault, main) = (&engine.vault, Vault::in_main(&engine.vault));
    let catalogue = read_newest_whole(vault).await?.catalogue;
    let reads = unknown.into_iter().map(|name| {
        let catalogue = &catalogue;
        async move { (name.clone(), adoption::read(vault, catalogue, name).await) }
    });
    let mut reads = Box::pin(stream::iter(reads).buffered(READS));
    let (mut found, mut late): (Vec<AdoptedPoint>, Vec<String>) = Default::default();
    let mut elsewhere = None;
    while let Some((name, read)) = reads.next().await {
        let (mut point, writer) = match read? {
            ManifestProbe::Point(point, writer) => (point, writer),
            // ◆ The point's needs are unknown. An error never means that nothing is needed.
            ManifestProbe::Unreadable => return Err(SweepError::Unreadable(name).into()),
            ManifestProbe::Gone => continue,
        };
        let is_late = before.is_some_and(|before| !before.list.counts(point.point, writer));
        if is_late {
            late.push(name);
            continue;
        }
        // ◆ The log would assume that the point is complete in the main store. Copy jobs bring it there first, and then have it adopted.
        if !is_there(main.backend.as_ref(), &name).await? {
            elsewhere = Some(name);
            continue;
        }
        point.session = Some(writer.session).filter(|_| writer.cluster == engine.claim.cluster);
        found.push(*point);
    }
    if late.is_empty() && found.is_empty() && elsewhere.is_none() {
        return Ok(0);
    }
    // Another cluster may hold the vault by now, and then owns these points.
    engine.check_claim().await?;
    if !late.is_empty() {
        tracing::info!(
            count = late.len(),
            "deleting manifests that came after their sessions had ended"
        );
        objects(vault.backend.as_ref(), &late).await?;
    }
    let mut adopted = 0;
    for found in found.chunks(BATCH) {
        adopted += engine.port.adopt(found).await?;
        // ◆ A worker deletes its manifest if the log refuses the point. It then queries the log again, but may have done so before this call.
        let gone = gone(vault, found).await?;
        if !gone.is_empty() {
            engine.port.dropped(&gone).await?;
        }
    }
    match elsewhere {
        // ◆ The marks would miss this point's data.
        Some(name) if adopted == 0 => {
            let error = SweepError::Elsewhere(name.clone());
            doubt_holders(engine, &name, &error.to_string()).await?;
            Err(error.into())
        }
        _ => Ok(adopted),
    }
}

/// Requests a resync of the stores that have an object which the main store lacks. The next run finds it in the main store.
async fn doubt_holders(engine: &SweepEngine, name: &str, why: &str) -> Result<(), WorkerError> {
    let members = engine.vault.copies().map(|copies| copies.members());
    for member in members.unwrap_or_default() {
        // A store that is offline now may answer in the next run.
        if is_there(member.backend.as_ref(), name).await.unwrap_or(false) {
            engine.port.doubt(member.number, why).await?;
        }
    }
    Ok(())
}

/// Points whose manifests were deleted after they were read.
async fn gone(vault: &Vault, found: &[AdoptedPoint]) -> Result<Vec<PointId>, WorkerError> {
    let looks = found.iter().map(|found| async move {
        let is_there = is_there(vault.backend.as_ref(), &names::point(found.item, found.point)).await?;
        Ok::<_, WorkerError>((!is_there).then_some(found.point))
    });
    let looks = stream::iter(looks.collect::<Vec<_>>()).buffered(READS);
    let gone: Vec<Option<PointId>> = looks.try_collect().await?;
    Ok(gone.into_iter().flatten().collect())
}

async fn known_points(engine: &SweepEngine) -> Result<HashSet<PointId>, WorkerError> {
    let mut known = HashSet::new();
    for number in 0..LOOKS {
        let share = ItemShare { number, parts: LOOKS };
        known.extend(engine.port.points(share).await?.into_iter().map(|logged| logged.point));
    }
    Ok(known)
}
