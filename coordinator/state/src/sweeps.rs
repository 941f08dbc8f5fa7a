//! The log's records of garbage collection runs (`SweepRun`). `sweep_runs` changes them. `storage/src/sweep` describes pack lists and step results.

use serde::{Deserialize, Serialize};
use tresor_proto::damage::Damage;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{PointId, SessionId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};
use tresor_vocabulary::values::SweepStep;

use super::command::VaultClaim;
use super::entry::{Actor, Time};
use super::rows::JobFailure;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum SweepKind {
    #[default]
    Daily,
    /// Requested by an operator.
    Now,
    /// A dry run, which changes nothing.
    Dry,
    /// Directly follows another run, and deletes the packs that it condemned.
    Again,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SweepSpec {
    pub kind: SweepKind,
    /// Jobs that share the mark step. 0: one job does everything up to the pack list.
    pub marks: u32,
    /// Jobs that share the move step, if `marks` is not 0.
    pub moves: u32,
    /// Packs that were condemned up to this entry are deletable: the grace period for stopping the deletion is over.
    pub ripe: u64,
    /// Packs of this and later sessions are too young to be condemned. 0: no age limit.
    pub young: u64,
    /// Most bytes that the move step may copy.
    pub moves_max: u64,
    /// The store is full, so the run deletes first and moves nothing.
    pub is_urgent: bool,
    /// The run reuses the marks of the previous run.
    pub reuses_marks: bool,
}

/// One job's part of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SweepPart {
    /// All steps up to the pack list.
    Alone,
    /// Lists packs and manifests.
    Names,
    /// Marks the live data of some items.
    Mark {
        /// Counts from 0.
        number: u32,
    },
    /// Moves live data out of packs that will be deleted.
    Move {
        /// Counts from 0.
        number: u32,
    },
    /// Uploads the pack list.
    List,
    Delete,
}

impl SweepPart {
    /// The part's name in messages.
    pub fn word(self) -> &'static str {
        let step = match self {
            Self::Alone => SweepStep::Alone,
            Self::Names => SweepStep::Names,
            Self::Mark { .. } => SweepStep::Mark,
            Self::Move { .. } => SweepStep::Move,
            Self::List => SweepStep::List,
            Self::Delete => SweepStep::Delete,
        };
        step.word()
    }

    /// The job's number within its step, from 0.
    pub fn number(self) -> u32 {
        match self {
            Self::Mark { number } | Self::Move { number } => number,
            _ => 0,
        }
    }

    pub fn writes_packs(self) -> bool {
        matches!(self, Self::Alone | Self::Move { .. })
    }
}

/// A pack list's name in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListName {
    /// The cluster or home, by the number in its claim.
    pub cluster: u64,
    /// The entry of that cluster's log that began the run.
    pub begin: u64,
    /// The session that uploaded the list.
    pub session: SessionId,
}

/// Packs that were condemned together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CondemnedBatch {
    /// The entry at which the condemnation took effect. 0: this list condemns them, and is not in effect yet.
    pub at: u64,
    pub packs: u64,
    /// Their stored size.
    pub bytes: u64,
}

/// The totals of a pack list.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PackListSummary {
    /// Bytes of all packs but the gone ones.
    pub stored: u64,
    /// Live bytes among `stored`.
    pub needed: u64,
    /// Condemned packs, the oldest batch first.
    pub struck: Vec<CondemnedBatch>,
    /// Bytes of packs to delete.
    pub gone: u64,
    /// Bytes that were copied out of the packs to delete.
    pub moved: u64,
    /// The oldest purge request, by its entry, whose points still have unshared data in the store. 0: none.
    pub forgotten: u64,
    /// The marks are saved in the store for a later run.
    pub has_marks: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FreedTotals {
    pub packs: u64,
    /// The stored size of the deleted packs.
    pub bytes: u64,
    /// Deleted manifests of purged points.
    pub points: u64,
    /// Known damage in the deleted packs, in the same spans that the worker received.
    pub damage: Damage,
}

/// The result of one part of a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SweepPartResult {
    pub counts: Counts,
    /// Set by [`SweepPart::Alone`] and [`SweepPart::List`].
    pub list: Option<PackListSummary>,
    /// Set by [`SweepPart::Delete`], unless the run's pack list or its moves are lost.
    pub freed: Option<FreedTotals>,
}

/// The log's record of a pack list.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ListRow {
    pub name: ListName,
    /// The entry that reported or adopted the list. Newer lists have higher numbers.
    pub number: u64,
    /// The entry at which the list took effect. 0: not yet.
    pub counted: u64,
    /// The time of that entry.
    pub at: Time,
    /// The list's totals. They are unknown for an adopted list.
    pub said: PackListSummary,
}

/// Marks that a later run may reuse.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptMarks {
    /// The run that made them.
    pub begin: u64,
    /// The parts that wrote step results, and their sessions.
    pub parts: Vec<(SweepPart, SessionId)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SweepRunEnd {
    pub at: Time,
    /// The run's number.
    pub begin: u64,
    /// Why the run failed; empty: it succeeded.
    pub why: String,
}

/// A request to purge removed points soon. The row stays while the store has their data.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PurgeRequest {
    pub vault: VaultId,
    pub points: Vec<PointId>,
    /// Describes the points for the audit trail.
    pub what: String,
    pub by: Actor,
    pub at: Time,
}

/// The first log version with garbage collection.
pub const SWEEP_FORM: u16 = 6;
/// Limit of jobs that share the mark step, or the move step, of a run.
pub const SWEEP_PARTS_MAX: u32 = 1024;
/// Limit of remembered consecutive runs whose pack lists never took effect. One scheduled run begins per day.
const UNCOUNTED_MAX: usize = 1024;
/// Limit of remembered start times of runs.
const BEGUN_MAX: usize = 256;

/// The takeover of a vault that has a pack list.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Adoption {
    pub claim: VaultClaim,
    /// The damage that the newest catalogue records.
    pub damage: Damage,
    /// The pack list that the newest catalogue names.
    pub list: ListName,
}

/// A garbage collection run in progress.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SweepRun {
    /// The entry that began the run, which is also the run's number.
    pub begin: u64,
    pub begun: Time,
    pub spec: SweepSpec,
    /// Pack-writing sessions that were open when the run began.
    pub open: Vec<SessionId>,
    /// Marks that the run reuses from an earlier one.
    pub marks: Option<KeptMarks>,
    /// Finished parts and their sessions, which name their step results.
    pub done: Vec<(SweepPart, SessionId)>,
    /// The run's pack list, until it takes effect.
    pub listed: Option<ListRow>,
    /// The pack list is in effect, and the delete step is due.
    pub has_counted: bool,
    /// ◆ Points or damage turned up that the marks did not see. The run's pack list never takes effect.
    /// If the list is in effect already, a request has expedited the run, and a new run follows.
    pub is_void: bool,
    /// A point was added since the run began, so no later run may reuse its marks.
    pub is_behind: bool,
    pub failed: Option<JobFailure>,
}

impl SweepRun {
    /// The first part that is due, even while garbage collection is paused.
    pub fn first_due(&self) -> Option<SweepPart> {
        self.due().first().copied()
    }

    fn due(&self) -> Vec<SweepPart> {
        if self.has_counted {
            return vec![SweepPart::Delete];
        }
        if self.listed.is_some() || self.is_void {
            return Vec::new();
        }
        if self.spec.marks == 0 {
            return vec![SweepPart::Alone];
        }
        let marks = if self.marks.is_some() { 0 } else { self.spec.marks };
        let steps: [Vec<SweepPart>; 4] = [
            vec![SweepPart::Names],
            (0..marks).map(|number| SweepPart::Mark { number }).collect(),
            (0..self.spec.moves).map(|number| SweepPart::Move { number }).collect(),
            vec![SweepPart::List],
        ];
        let is_done = |part: &SweepPart| self.done.iter().any(|(done, _)| done == part);
        for mut step in steps {
            step.retain(|part| !is_done(part));
            if !step.is_empty() {
                return step;
            }
        }
        Vec::new()
    }

    pub(super) fn note_done(&mut self, part: SweepPart, session: SessionId) {
        self.done.push((part, session));
        self.failed = None;
    }

    /// The marks that later runs may reuse.
    ///
    /// ◆ Marks miss any point that was added since the run began. After a move, they refer to packs that will be deleted.
    pub(super) fn kept_marks(&self, said: &PackListSummary) -> Option<KeptMarks> {
        let is_still = said.moved == 0 || !holds(Rule::Still);
        if self.is_behind || !said.has_marks || !is_still {
            return None;
        }
        let is_marked = |part: &SweepPart| matches!(part, SweepPart::Alone | SweepPart::Mark { .. });
        let made = || KeptMarks {
            begin: self.begin,
            parts: self.done.iter().filter(|(part, _)| is_marked(part)).copied().collect(),
        };
        Some(self.marks.clone().unwrap_or_else(made))
    }
}

/// A vault's garbage collection state and settings. The row does not exist before the first run.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Sweep {
    /// The pack list in effect.
    pub list: Option<ListRow>,
    pub cycle: Option<SweepRun>,
    /// The entry and time of each condemnation that still has packs, the oldest first.
    pub strikes: Vec<(u64, Time)>,
    /// Marks that the next run may reuse.
    pub marks: Option<KeptMarks>,
    /// The newest run that ended with its pack list in effect. ◆ If the store has a list of a later run that is neither active nor in
    /// `uncounted`, the log was rolled back.
    pub known: u64,
    /// Runs that have ended since, and whose lists never took effect. The store may have those lists.
    pub uncounted: Vec<u64>,
    /// Nothing is condemned or deleted until an operator resumes.
    pub is_paused: bool,
    /// Younger packs are kept, milliseconds.
    pub min_age: i64,
    /// The numbers and start times of earlier runs, the oldest first. They give the age of packs whose jobs the log has dropped.
    pub begun: Vec<(u64, Time)>,
    /// How the newest run ended.
    pub ended: Option<SweepRunEnd>,
    /// Consecutive failed runs.
    pub failures: u32,
    /// The time and result of the newest dry run.
    pub tried: Option<(Time, PackListSummary)>,
    /// The total over all runs.
    pub bytes_freed: u64,
    /// When the newest run ended, not counting dry runs.
    pub ran: Option<Time>,
    /// The entry that ended the newest pause. Older jobs were cancelled by the pause, not by an operator.
    pub resumed: u64,
}

impl Sweep {
    /// Parts that can run now, including those that already have a job.
    pub fn due(&self) -> Vec<SweepPart> {
        let cycle = self.cycle.as_ref();
        let cycle = cycle.filter(|cycle| !self.is_paused || cycle.spec.kind == SweepKind::Dry);
        cycle.map(SweepRun::due).unwrap_or_default()
    }

    /// The entry of the newest condemnation that took effect by `time`; 0: none.
    pub fn struck_up_to(&self, time: Time) -> u64 {
        let strikes = self.strikes.iter().filter(|(_, at)| *at <= time);
        strikes.map(|(entry, _)| *entry).max().unwrap_or(0)
    }

    /// The newest pack list. Indexes may use it before it takes effect, because it only hides more packs.
    pub fn newest_list(&self) -> Option<&ListRow> {
        let listed = self.cycle.as_ref().and_then(|cycle| cycle.listed.as_ref());
        listed.or(self.list.as_ref())
    }

    /// Records a run's start time. Older records are thinned out.
    pub(super) fn note_begun(&mut self, begin: u64, now: Time) {
        self.begun.push((begin, now));
        if self.begun.len() > BEGUN_MAX {
            let mut is_kept = false;
            self.begun.retain(|_| {
                is_kept = !is_kept;
                is_kept
            });
        }
    }

    /// The number of the newest run, active or not. 0: none.
    pub(super) fn newest_cycle(&self) -> u64 {
        let ended = self.uncounted.last().copied().unwrap_or(self.known);
        self.cycle.as_ref().map_or(ended, |cycle| cycle.begin)
    }

    /// Clamps all times to `to` when the cluster's clock is set back.
    pub(super) fn turn_back(&mut self, to: Time) {
        let Self {
            list,
            cycle,
            strikes,
            ended,
            tried,
            ran,
            begun,
            ..
        } = self;
        let listed = cycle.as_mut().and_then(|cycle| cycle.listed.as_mut());
        let lists = list.iter_mut().chain(listed).map(|list| &mut list.at);
        let strikes = strikes.iter_mut().chain(begun).map(|(_, at)| at);
        let ended = ended.iter_mut().map(|ended| &mut ended.at);
        let tried = tried.iter_mut().map(|(at, _)| at);
        for at in lists.chain(strikes).chain(ended).chain(tried).chain(ran) {
            *at = (*at).min(to);
        }
        if let Some(cycle) = cycle {
            cycle.begun = cycle.begun.min(to);
            if let Some(failed) = &mut cycle.failed {
                failed.time = failed.time.min(to);
            }
        }
    }

    /// Ends the current run.
    pub(super) fn end(&mut self, at: Time, why: &str, has_failed: bool) {
        let Some(cycle) = self.cycle.take() else {
            return;
        };
        if cycle.has_counted {
            self.known = cycle.begin;
            self.uncounted.clear();
        } else if cycle.spec.kind != SweepKind::Dry {
            // ◆ A rolled-back log also begins runs, which fail. They must not make it accept pack lists that it does not know.
            self.uncounted.push(cycle.begin);
            let surplus = self.uncounted.len().saturating_sub(UNCOUNTED_MAX);
            self.uncounted.drain(..surplus);
        }
        if has_failed {
            // An unreadable step result of these marks may have caused the failure.
            self.marks = None;
        }
        if cycle.spec.kind != SweepKind::Dry {
            self.failures = if has_failed { self.failures + 1 } else { 0 };
            self.ran = Some(at);
        }
        self.ended = Some(SweepRunEnd {
            at,
            begin: cycle.begin,
            why: why.to_owned(),
        });
    }
}
