//! What the log knows of cycles that free the space of what no point needs. `cycles` changes it.
//!
//! `storage/src/sweep` describes lists and papers.

use serde::{Deserialize, Serialize};
use tresor_proto::damage::Damage;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{PointId, SessionId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};

use super::command::VaultClaim;
use super::entry::{Actor, Time};
use super::rows::FailedAt;

/// The form of entries that knows cycles.
pub const SWEEP_FORM: u16 = 6;
/// Jobs that share the marks, or the moves, of a cycle.
pub const SWEEP_PARTS_MAX: u32 = 1024;
/// Cycles in a row that are remembered though their lists never counted. By itself, one begins a day.
const UNCOUNTED_MAX: usize = 1024;
/// Cycles of which it is remembered when they began.
const BEGUN_MAX: usize = 256;

/// Why a cycle begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum SweepKind {
    /// By itself.
    #[default]
    Daily,
    /// Somebody asked for it.
    Now,
    /// Somebody wants to know what it would do. It changes nothing.
    Dry,
    /// It follows another one at once, and lets go what that one struck.
    Again,
}

/// How a cycle goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SweepSpec {
    /// Why it begins.
    pub kind: SweepKind,
    /// Jobs that share the marks. 0: one job does everything up to the list.
    pub marks: u32,
    /// Jobs that share the moves, if others share the marks.
    pub moves: u32,
    /// Packs may go whose strike counted up to this entry: people had their time to stop the deletion.
    pub ripe: u64,
    /// Packs of this session and later ones are too young to be struck. 0: none is.
    pub young: u64,
    /// Bytes that the moves may copy.
    pub moves_max: u64,
    /// The store is full: what may go is deleted first, and nothing is moved.
    pub is_urgent: bool,
    /// The marks of the cycle before serve again.
    pub reuses_marks: bool,
}

/// A part of a cycle: one job does it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SweepPart {
    /// All up to the list.
    Alone,
    /// Reads the names of packs and manifests.
    Names,
    /// Marks what the points of some items need.
    Mark {
        /// Which of the jobs, from 0.
        number: u32,
    },
    /// Moves what is still needed of packs that go.
    Move {
        /// Which of the jobs, from 0.
        number: u32,
    },
    /// Puts the list.
    List,
    /// Deletes.
    Delete,
}

impl SweepPart {
    /// Its word in messages.
    pub fn word(self) -> &'static str {
        match self {
            Self::Alone => "alone",
            Self::Names => "names",
            Self::Mark { .. } => "mark",
            Self::Move { .. } => "move",
            Self::List => "list",
            Self::Delete => "delete",
        }
    }

    /// Which of the jobs that share a step, from 0.
    pub fn number(self) -> u32 {
        match self {
            Self::Mark { number } | Self::Move { number } => number,
            _ => 0,
        }
    }

    /// Whether its session puts packs.
    pub fn writes_packs(self) -> bool {
        matches!(self, Self::Alone | Self::Move { .. })
    }
}

/// A list of packs, by its name in the store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListName {
    /// The cluster or home, by the number in its claim.
    pub cluster: u64,
    /// The entry of its log that began the cycle.
    pub begin: u64,
    /// The session that put it.
    pub session: SessionId,
}

/// Packs that were struck together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Struck {
    /// The entry by which the strike counted. 0: this list strikes them, and does not count yet.
    pub at: u64,
    /// How many packs.
    pub packs: u64,
    /// Their length in the store.
    pub bytes: u64,
}

/// What a list says, in numbers.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ListSaid {
    /// Bytes of all packs but the gone ones.
    pub stored: u64,
    /// How many of them points need.
    pub needed: u64,
    /// Struck packs, the oldest strike first.
    pub struck: Vec<Struck>,
    /// Bytes of packs that go.
    pub gone: u64,
    /// Bytes that were copied out of packs that go.
    pub moved: u64,
    /// The oldest entry whose forgotten points have data of their own that stay for now. 0: there are none.
    pub forgotten: u64,
    /// The marks are in the store, for a later cycle.
    pub has_marks: bool,
}

/// What was deleted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Freed {
    /// Packs.
    pub packs: u64,
    /// Their length in the store.
    pub bytes: u64,
    /// Manifests of points that were given up.
    pub points: u64,
    /// Known damage that lay in these packs, in spans as the worker was told.
    pub damage: Damage,
}

/// What a part of a cycle did.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Swept {
    /// What it took.
    pub counts: Counts,
    /// Of [`SweepPart::Alone`] and [`SweepPart::List`].
    pub list: Option<ListSaid>,
    /// Of [`SweepPart::Delete`].
    pub freed: Option<Freed>,
}

/// A vault was taken over in which a cycle had put a list.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Adoption {
    /// The claim.
    pub claim: VaultClaim,
    /// Where the newest catalogue tells of damage.
    pub damage: Damage,
    /// The list that it names.
    pub list: ListName,
}

/// A list of packs, as the log knows it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ListRow {
    /// Its name.
    pub name: ListName,
    /// The entry that reported it or took it over: newer lists have higher numbers.
    pub number: u64,
    /// The entry by which it counted. 0: it does not yet.
    pub counted: u64,
    /// When that was.
    pub at: Time,
    /// What it says. Nothing is known of one that was taken over.
    pub said: ListSaid,
}

/// Marks that may serve a later cycle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptMarks {
    /// The cycle that made them.
    pub begin: u64,
    /// The parts that put papers, and their sessions.
    pub parts: Vec<(SweepPart, SessionId)>,
}

/// A cycle that runs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Cycle {
    /// Its number: the entry that began it.
    pub begin: u64,
    /// When that was.
    pub begun: Time,
    /// How it goes.
    pub spec: SweepSpec,
    /// Sessions that put packs and were open at Begin.
    pub open: Vec<SessionId>,
    /// Marks of an earlier cycle, which it uses.
    pub marks: Option<KeptMarks>,
    /// Parts that are done, and the sessions that did them: these name their papers.
    pub done: Vec<(SweepPart, SessionId)>,
    /// Its list, until it counts.
    pub listed: Option<ListRow>,
    /// Its list counts, and what goes is deleted.
    pub has_counted: bool,
    /// ◆ Points or damage were found that its marks did not see. Its list never counts.
    pub is_void: bool,
    /// A point came since Begin, so its marks serve no later cycle.
    pub is_behind: bool,
    /// The job that failed last.
    pub failed: Option<FailedAt>,
}

impl Cycle {
    /// The first part that is due, also if cycles are paused.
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

    /// What later cycles may use of its marks.
    ///
    /// ◆ A point that came since Begin is not in them. After a move they lead to packs that go.
    pub(super) fn kept_marks(&self, said: &ListSaid) -> Option<KeptMarks> {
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

/// How a cycle ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CycleEnd {
    /// When.
    pub at: Time,
    /// The cycle.
    pub begin: u64,
    /// Why it failed; empty: it did not.
    pub why: String,
}

/// Of a vault: its list, its cycle, and what people said. There is none before the first cycle.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Sweep {
    /// The list that counts.
    pub list: Option<ListRow>,
    /// The cycle that runs.
    pub cycle: Option<Cycle>,
    /// When strikes counted of which there are still packs, by the entry that counted them. The oldest first.
    pub strikes: Vec<(u64, Time)>,
    /// Marks that may serve once more.
    pub marks: Option<KeptMarks>,
    /// The newest cycle that has ended after its list counted. ◆ If the store has a list of a later cycle that does not run and is not one of `uncounted`, the log
    /// is an older copy of itself.
    pub known: u64,
    /// Cycles that have ended since, and whose lists never counted. The store may have lists of theirs.
    pub uncounted: Vec<u64>,
    /// Nothing is struck or deleted until somebody says so.
    pub is_paused: bool,
    /// Packs that are younger stay, milliseconds.
    pub min_age: i64,
    /// When earlier cycles began, by their numbers and the oldest first. They tell how old packs are whose jobs nobody remembers.
    pub begun: Vec<(u64, Time)>,
    /// How the newest cycle ended.
    pub ended: Option<CycleEnd>,
    /// Cycles in a row that ended with a failure.
    pub failures: u32,
    /// What the newest dry run said, and when.
    pub tried: Option<(Time, ListSaid)>,
    /// All bytes that cycles freed.
    pub bytes_freed: u64,
    /// When the newest cycle ended that was no dry run.
    pub ran: Option<Time>,
    /// The entry that ended the newest pause. Jobs that are older were cancelled by the pause, and by nobody else.
    pub resumed: u64,
}

impl Sweep {
    /// Parts that jobs can do now, also those that a job does already.
    pub fn due(&self) -> Vec<SweepPart> {
        let cycle = self.cycle.as_ref();
        let cycle = cycle.filter(|cycle| !self.is_paused || cycle.spec.kind == SweepKind::Dry);
        cycle.map(Cycle::due).unwrap_or_default()
    }

    /// The newest strike that counted up to that time; 0: none did.
    pub fn struck_up_to(&self, time: Time) -> u64 {
        let strikes = self.strikes.iter().filter(|(_, at)| *at <= time);
        strikes.map(|(entry, _)| *entry).max().unwrap_or(0)
    }

    /// The newest list. Indexes may use it before it counts, as it only hides more packs.
    pub fn newest_list(&self) -> Option<&ListRow> {
        let listed = self.cycle.as_ref().and_then(|cycle| cycle.listed.as_ref());
        listed.or(self.list.as_ref())
    }

    /// Notes when a cycle begins. Of old ones, fewer and fewer are remembered.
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

    /// The newest cycle, whether it runs or not. 0: there was none.
    pub(super) fn newest_cycle(&self) -> u64 {
        let ended = self.uncounted.last().copied().unwrap_or(self.known);
        self.cycle.as_ref().map_or(ended, |cycle| cycle.begin)
    }

    /// The cluster's clock goes back: nothing here is later than it.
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

    /// Its cycle is over.
    pub(super) fn end(&mut self, at: Time, why: &str, has_failed: bool) {
        let Some(cycle) = self.cycle.take() else {
            return;
        };
        if cycle.has_counted {
            self.known = cycle.begin;
            self.uncounted.clear();
        } else if cycle.spec.kind != SweepKind::Dry {
            // ◆ An older copy of the log begins cycles, too, and they fail. Lists that it does not know stay unknown to it.
            self.uncounted.push(cycle.begin);
            let surplus = self.uncounted.len().saturating_sub(UNCOUNTED_MAX);
            self.uncounted.drain(..surplus);
        }
        if has_failed {
            // One of their papers may be what cannot be read.
            self.marks = None;
        }
        if cycle.spec.kind != SweepKind::Dry {
            self.failures = if has_failed { self.failures + 1 } else { 0 };
            self.ran = Some(at);
        }
        self.ended = Some(CycleEnd {
            at,
            begin: cycle.begin,
            why: why.to_owned(),
        });
    }
}

/// A request to delete the data of removed points soon, as long as there are data of theirs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Forgotten {
    /// The vault.
    pub vault: VaultId,
    /// The points.
    pub points: Vec<PointId>,
    /// What they were, for the audit trail.
    pub what: String,
    /// Who asked.
    pub by: Actor,
    /// When.
    pub at: Time,
}
