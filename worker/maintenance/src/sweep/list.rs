//! Step 4: writes the pack list, which calls each pack good, condemned or gone. One job may do this and all earlier steps.

use std::collections::BTreeSet;

use futures::TryStreamExt as _;
use tresor_storage::Error;
use tresor_storage::ids::PackId;
use tresor_storage::sweep::{
    List, MarkSet, Moved, PackStatus, PlanInput, PlannedList, StepResult, StepResultWriter, VaultListing,
    plan_list_within, put_list, read_papers,
};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::SessionId;
use tresor_worker_lease::port::sweep::{PackListReport, StepResultRef, SweepJobResult, SweepStep, SweepWork};
use tresor_worker_pipeline::backup::Steering;
use tresor_worker_pipeline::damage::is_in;
use tresor_worker_pipeline::error::WorkerError;

use super::copy::Moves;
use super::{PreviousList, SweepEngine, copy, in_place, mark, names};

/// The results of the earlier steps.
struct ListInputs {
    names: VaultListing,
    marked: MarkSet,
    /// Packs whose live pieces were all moved.
    moved: BTreeSet<PackId>,
    /// Attempts whose step results have the new locations.
    moves: BTreeSet<SessionId>,
}

/// Does all steps in one job. Step results stay in memory, except the moves, which the delete step needs.
pub(super) async fn alone(
    engine: &SweepEngine,
    work: &SweepWork,
    before: Option<&PreviousList>,
    steering: &Steering,
) -> Result<SweepJobResult, WorkerError> {
    let Some(names) = names::read(engine, work, before).await? else {
        return Ok(SweepJobResult::default());
    };
    let marked = match reuses_marks(engine, work) {
        true => mark::read(engine, work).await?,
        false => mark::all(engine, work, before, names.moved.clone()).await?,
    };
    let known = (before, &names.moved);
    let mut papers = StepResultWriter::new(&engine.vault, engine.attempt(work));
    let moving = Box::pin(copy::pieces(engine, work, known, &marked, &mut papers, steering)).await;
    let mut work = work.clone();
    let Moves {
        packs,
        unwritten,
        counts,
    } = match moving {
        // Deleting the packs that need no move frees space for the next run's moves.
        Err(error) if error.kind() == Kind::Full => {
            let error = chain(&error);
            tracing::warn!(
                error,
                "the store has no room for what points need of packs that go, so these stay for now"
            );
            // ◆ An urgent run finishes no step results, so nobody reads the locations of earlier batches.
            work.urgent = true;
            Moves::default()
        }
        moving => moving?,
    };
    let found = ListInputs {
        names,
        marked,
        moved: packs,
        moves: BTreeSet::new(),
    };
    let mut list = make(engine, &work, before, found, papers, unwritten).await?;
    count_moved(&mut list, counts.bytes_stored);
    Ok(SweepJobResult {
        counts,
        list: Some(list),
        freed: None,
    })
}

/// Builds the list from the step results of other jobs.
pub(super) async fn run(
    engine: &SweepEngine,
    work: &SweepWork,
    before: Option<&PreviousList>,
) -> Result<SweepJobResult, WorkerError> {
    let moves = engine.attempts_at(work, |paper| paper.step == SweepStep::Move && paper.begin == work.begin);
    let mut moved = BTreeSet::new();
    for attempt in &moves {
        let mut papers = read_papers(&engine.vault, *attempt);
        while let Some(paper) = papers.try_next().await? {
            if let StepResult::Moved(some) = paper {
                moved.extend(some.into_iter().map(|moved| moved.pack));
            }
        }
    }
    let found = ListInputs {
        names: names::of_papers(engine, work).await?,
        marked: mark::read(engine, work).await?,
        moved,
        moves: moves.into_iter().map(|attempt| attempt.session).collect(),
    };
    let papers = StepResultWriter::new(&engine.vault, engine.attempt(work));
    let mut list = make(engine, work, before, found, papers, Vec::new()).await?;
    let bytes_moved = list.bytes_moved;
    count_moved(&mut list, bytes_moved);
    Ok(SweepJobResult {
        list: Some(list),
        ..SweepJobResult::default()
    })
}

/// Adds the packs that this run wrote after it listed the store. Otherwise a small vault would seem to need nothing.
fn count_moved(said: &mut PackListReport, bytes: u64) {
    said.numbers.stored += bytes;
    said.numbers.needed += bytes;
}

/// Whether an earlier run made the marks.
fn reuses_marks(engine: &SweepEngine, work: &SweepWork) -> bool {
    let is_earlier = |paper: &StepResultRef| paper.begin != work.begin;
    !engine.attempts_at(work, is_earlier).is_empty()
}

/// Builds and writes the list. `moved` is the last batch that this attempt has moved itself, and `papers` have the others.
async fn make(
    engine: &SweepEngine,
    work: &SweepWork,
    before: Option<&PreviousList>,
    mut found: ListInputs,
    mut papers: StepResultWriter<'_>,
    moved: Vec<Moved>,
) -> Result<PackListReport, WorkerError> {
    names::replace_lost_claims(engine, before, &mut found.names).await?;
    let locked = super::locked::packs(engine, work).await?;
    let (planned, bytes_moved) = in_place(|| plan(engine, work, before, &found, &locked))?;
    let (mut list, numbers) = planned.checked(&engine.vault).await?;
    let mut said = PackListReport {
        numbers,
        bytes_moved,
        has_marks: false,
    };
    if work.dry {
        return Ok(said);
    }
    let ListInputs { marked, mut moves, .. } = found;
    let reuses_marks = reuses_marks(engine, work);
    // Old marks do not know which hints now go through `moved/`. In a full store, write as little as possible.
    let unneeded: Vec<Moved> = match reuses_marks || work.urgent {
        true => Vec::new(),
        false => found
            .names
            .moved
            .difference(marked.followed())
            .copied()
            .map(Moved::new)
            .collect(),
    };
    // Marks can be reused only by the second of two back-to-back runs.
    let is_alone = work.step == SweepStep::Alone;
    let has_moved = is_alone && !found.moved.is_empty();
    // Marks have the order of the newest points only for packs that were already condemned. So a run that moves data marks anew.
    let is_move_next = in_place(|| condemns_live_data(&list, &marked))?;
    let puts_marks = is_alone && !reuses_marks && !work.urgent && work.ripe == u64::MAX && !has_moved && !is_move_next;
    said.has_marks = !is_move_next && (reuses_marks || puts_marks || !is_alone);
    list.points = marked.points().clone();

    // ◆ Write all step results before the list, so that every reader of the list finds the moved pieces.
    let tells_moves = has_moved || !unneeded.is_empty();
    if tells_moves || puts_marks {
        copy::put(&mut papers, &moved).await?;
        copy::put(&mut papers, &unneeded).await?;
        if puts_marks {
            mark::put(&mut papers, marked).await?;
        }
        papers.finish().await?;
    }
    if tells_moves {
        moves.insert(engine.session.session);
    }
    list.moves = moves;
    put_list(&engine.vault, &list).await?;
    engine.check_claim().await?;
    Ok(said)
}

fn condemns_live_data(list: &List, marked: &MarkSet) -> Result<bool, Error> {
    for needs in marked.needs() {
        let (layer, needs) = needs?;
        if layer == 0
            && list.standing(needs.pack) == (PackStatus::Struck { at: 0 })
            && !list.explains_absence(needs.pack)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Decides which packs are good, condemned or gone. Also returns the bytes moved: 0 only if nothing was moved.
fn plan(
    engine: &SweepEngine,
    work: &SweepWork,
    before: Option<&PreviousList>,
    found: &ListInputs,
    locked: &BTreeSet<PackId>,
) -> Result<(PlannedList, u64), Error> {
    let is_ours = |pack: PackId| pack.writer.cluster == engine.claim.cluster;
    let is_young = |pack: PackId| work.young != 0 && pack.writer.session.0 >= work.young;
    let is_spared = |pack: PackId| work.spared.contains(&pack.writer.session) && !is_in(&engine.damage, pack);
    let input = PlanInput {
        id: engine.attempt(work),
        names: &found.names,
        before: before.map(|before| (before.list.as_ref(), before.counted)),
        open: &work.open,
        ripe: work.ripe,
        // ◆ A point may have got its lock after the move.
        moved: &|pack| found.moved.contains(&pack) && !locked.contains(&pack),
        moves_max: work.moves_max,
        young: &|pack| locked.contains(&pack) || is_ours(pack) && (is_young(pack) || is_spared(pack)),
        damaged: &|pack| is_in(&engine.damage, pack),
    };
    let mut bytes_moved = u64::from(!found.moved.is_empty());
    let needs = found.marked.needs().inspect(|needs| match needs {
        Ok((0, needs)) if found.moved.contains(&needs.pack) => bytes_moved += needs.bytes(),
        _ => {}
    });
    let planned = plan_list_within(&input, engine.port.repack_limits(), needs)?;
    Ok((planned, bytes_moved))
}
