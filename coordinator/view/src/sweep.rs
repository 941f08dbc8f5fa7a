//! A vault's garbage collection status, as a message. Pure.

use tresor_coordinator_leader::sweeps::TIME_TO_STOP;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{CondemnedBatch, PackListSummary, SweepPart};
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::sweeps::Sweep;
use tresor_proto::v1;
use tresor_vocabulary::ids::{JobId, SessionId, VaultId};
use tresor_vocabulary::values::SweepStep;

use super::convert;
use super::fields::{span_text, time_text};

/// Most removed points that are listed because only a legal hold keeps their data.
const HELD_POINTS_MAX: usize = 20;

/// None before the first run.
pub fn message(state: &State, id: VaultId) -> Option<v1::Sweep> {
    let row = state.sweeps().get(&id)?;
    let cycle = row.cycle.as_ref();
    let list = row.list.as_ref();
    let nothing = PackListSummary::default();
    let said = list.map_or(&nothing, |list| &list.said);
    let ended = row.ended.as_ref();
    let oldest = state.writing_in(id).next().filter(|_| !said.struck.is_empty());
    Some(v1::Sweep {
        step: step(row).to_owned(),
        cycle: cycle.map_or(0, |cycle| cycle.begin),
        begun_at: time_text(cycle.map(|cycle| cycle.begun)),
        paused: row.is_paused,
        min_age: span_text(row.min_age),
        listed_at: time_text(list.map(|list| list.at)),
        stored: said.stored,
        needed: said.needed,
        going: if cycle.is_some_and(|cycle| cycle.has_counted) {
            said.gone
        } else {
            0
        },
        waits: said
            .struck
            .iter()
            .map(|struck| wait(row, oldest, struck, said))
            .collect(),
        freed: state.bytes_gained(id),
        verify_jobs: Vec::new(),
        ended_at: time_text(ended.map(|ended| ended.at)),
        error: ended.map(|ended| ended.why.clone()).unwrap_or_default(),
        tried: row.tried.as_ref().map(|(at, said)| tried(*at, said)),
        job: row
            .due()
            .into_iter()
            .find_map(|part| state.open_part(id, part))
            .map_or(0, |job| job.0),
        held: state.held_back_in(id).len() as u64,
        held_points: state
            .held_back_in(id)
            .take(HELD_POINTS_MAX)
            .filter_map(|point| Some(convert::point(state, point, state.points().get(&point)?)))
            .collect(),
    })
}

fn step(row: &Sweep) -> &'static str {
    match row.cycle.as_ref() {
        None => "",
        Some(cycle) if cycle.listed.is_some() => SweepStep::Count.word(),
        // A run whose marks are incomplete is about to restart.
        Some(cycle) => cycle.first_due().unwrap_or(SweepPart::Names).word(),
    }
}

/// The space that deleting `bytes` of condemned packs frees. All of them together free at most the dead bytes, because live data is moved.
fn net(bytes: u64, said: &PackListSummary) -> u64 {
    let all: u128 = said.struck.iter().map(|struck| u128::from(struck.bytes)).sum();
    let gain = all.min(said.stored.saturating_sub(said.needed).into());
    u64::try_from(u128::from(bytes) * gain / all.max(1)).unwrap_or(bytes)
}

fn wait(
    row: &Sweep,
    oldest: Option<(SessionId, JobId)>,
    struck: &CondemnedBatch,
    said: &PackListSummary,
) -> v1::SweepWait {
    // This job's session began before the condemnation, so it may still refer to these packs.
    let holder = oldest.filter(|(session, _)| *session < SessionId(struck.at));
    let strike = row.strikes.iter().find(|(entry, _)| *entry == struck.at);
    v1::SweepWait {
        bytes: net(struck.bytes, said),
        struck_at: time_text(strike.map(|(_, at)| *at)),
        job: holder.map_or(0, |(_, job)| job.0),
        goes_at: time_text(strike.map(|(_, at)| at.plus(TIME_TO_STOP))),
    }
}

fn tried(at: Time, said: &PackListSummary) -> v1::SweepTried {
    v1::SweepTried {
        at: at.to_string(),
        stored: said.stored,
        needed: said.needed,
        struck: net(said.struck.iter().map(|struck| struck.bytes).sum(), said),
        going: said.gone,
    }
}
