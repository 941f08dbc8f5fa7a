//! One part of a garbage collection run.
//!
//! The job pins no point: a point that is purged during a run stays in the store until the next run.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::Refusal;
use tresor_proto::v1::{self, lease::Work as Message};
use tresor_vocabulary::ids::{SessionId, VaultId};
use tresor_vocabulary::values;
use tresor_vocabulary::values::AuditAction;

use super::{
    AttemptEnding, Completed, Grant, JobKind, JobProfile, JobSpec, JobSubjectNames, LeaseError, Mode, StoreRequirement,
};
use crate::State;
use crate::audit::vault_name;
use crate::command::{Outcome, SweepKind, SweepPart};

/// The version that the workers of the first three releases report.
const FIRST_VERSION: &str = "tresor 0.1.0";

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SweepJob {
    /// The index of the entry that began the run.
    pub begin: u64,
    pub part: SweepPart,
}

impl JobKind for SweepJob {
    fn profile(&self) -> JobProfile<'_> {
        JobProfile {
            word: values::JobKind::Sweep.word(),
            log_version: 6,
            mode: Mode::Maintenance,
            host: None,
            reach: StoreRequirement::Main,
            point: None,
            writes_packs: self.part.writes_packs(),
            notice: None,
        }
    }

    fn admit(&self, state: &State, spec: &JobSpec) -> Result<(), Refusal> {
        state.check_part(spec.vault, self.begin, self.part)
    }

    fn audit_entry(&self, state: &State, vault: VaultId) -> (AuditAction, String) {
        let what = format!(
            "{}, {} of cycle {}",
            vault_name(state, vault),
            self.part.word(),
            self.begin
        );
        (AuditAction::FreeSpace, what)
    }

    fn describe(&self, _: &State, names: &JobSubjectNames) -> String {
        format!("{} vault {}", sweep_text(self.part), names.vault)
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        let mut work = sweep(grant.state, grant.vault_id, self.begin, self.part)?;
        if self.part == SweepPart::Delete && would_evict_moved_data(grant) {
            // This step uses the grace period only to evict. With 0, it evicts only packs that the list calls gone.
            work.ripe = 0;
        }
        Ok(Message::Sweep(work))
    }

    fn complete(&self, state: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        let Outcome::Swept(swept) = done.outcome else {
            return Err(Completed::mismatch());
        };
        state.take_part(done.index, done.session, done.vault, (self.begin, self.part), swept)?;
        done.owe(state, Vec::new(), swept.counts);
        Ok(AttemptEnding::Done(swept.counts))
    }
}

/// ◆ In a full store, a worker of the first version also evicts the targets of redirects that it has not written yet.
fn would_evict_moved_data(grant: &Grant<'_>) -> bool {
    let state = grant.state;
    let list = state.sweeps().get(&grant.vault_id).and_then(|row| row.list.as_ref());
    let attempt = state.jobs().get(&grant.session.job).and_then(|job| job.running());
    let worker = attempt.and_then(|attempt| state.workers().get(&attempt.worker));
    list.is_some_and(|list| list.said.moved > 0) && worker.is_none_or(|worker| worker.facts.version == FIRST_VERSION)
}

fn sweep_text(part: SweepPart) -> &'static str {
    match part {
        SweepPart::Alone => "finds what nobody needs any more in",
        SweepPart::Names => "reads the names of all packs of",
        SweepPart::Mark { .. } => "marks what points need in",
        SweepPart::Move { .. } => "moves what is still needed of packs that go from",
        SweepPart::List => "lists the packs that can go from",
        SweepPart::Delete => "deletes what nobody needs any more from",
    }
}

fn sweep(state: &State, vault: VaultId, begin: u64, part: SweepPart) -> Result<v1::SweepWork, LeaseError> {
    let cycle = state.sweeps().get(&vault).and_then(|row| row.cycle.as_ref());
    let cycle = cycle.filter(|cycle| cycle.begin == begin).ok_or(LeaseError::Ended)?;
    let spec = &cycle.spec;
    let made = |begin: u64| {
        move |(part, session): &(SweepPart, SessionId)| v1::PaperOf {
            part: part.word().to_owned(),
            number: part.number(),
            begin,
            session: session.0,
        }
    };
    let earlier = cycle
        .marks
        .iter()
        .flat_map(|marks| marks.parts.iter().map(made(marks.begin)));
    let locked = state.locked_points(vault).into_iter().filter_map(|point| {
        Some(v1::AgentPoint {
            point: point.0.to_vec().into(),
            item: state.points().get(&point)?.item.0.to_vec().into(),
            ..Default::default()
        })
    });
    Ok(v1::SweepWork {
        begin,
        part: part.word().to_owned(),
        number: part.number(),
        parts: match part {
            SweepPart::Mark { .. } => spec.marks,
            SweepPart::Move { .. } => spec.moves,
            _ => 1,
        },
        open: cycle.open.iter().map(|session| session.0).collect(),
        papers: earlier.chain(cycle.done.iter().map(made(begin))).collect(),
        ripe: spec.ripe,
        young: spec.young,
        moves_max: spec.moves_max,
        dry: spec.kind == SweepKind::Dry,
        urgent: spec.is_urgent,
        returned: state.keeps_all(vault),
        locked: locked.collect(),
        spared: Vec::from_iter(state.spared_sessions(vault, spec).iter().map(|session| session.0)),
    })
}
