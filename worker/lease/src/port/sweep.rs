//! Leases for the steps of a garbage collection run. `sweep` executes them.

use std::collections::BTreeSet;

use tresor_proto::damage::Damage;
use tresor_storage::sweep::ListNumbers;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{ItemId, PointId, SessionId};

#[doc(hidden)]
pub use crate::released::port_sweep::*;

/// A step of a garbage collection run. Several jobs may share the mark step and the move step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SweepStep {
    /// All steps through `List`, in one job.
    Alone,
    /// Lists the names of packs and manifests.
    Names,
    /// Marks the data that the points of some items need.
    Mark,
    /// Moves live data out of packs that will be deleted.
    Move,
    /// Writes the pack list.
    List,
    Delete,
}

impl SweepStep {
    const WORDS: [(Self, &'static str); 6] = [
        (Self::Alone, "alone"),
        (Self::Names, "names"),
        (Self::Mark, "mark"),
        (Self::Move, "move"),
        (Self::List, "list"),
        (Self::Delete, "delete"),
    ];

    /// Parses the wire name. Returns `None` for a step from a later version.
    pub fn of(word: &str) -> Option<Self> {
        let known = Self::WORDS.iter().find(|(_, known)| *known == word);
        known.map(|(step, _)| *step)
    }
}

/// Shard `number` of `parts`, counted from 0. Zero parts means everything.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ItemShare {
    pub number: u32,
    pub parts: u32,
}

/// Identifies the result that an attempt stored for later steps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StepResultRef {
    pub step: SweepStep,
    /// The run that wrote the result. It is an earlier run if its marks are reused.
    pub begin: u64,
    /// The attempt's session.
    pub session: SessionId,
}

/// One job of a garbage collection run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SweepWork {
    /// The log index at which the run began.
    pub begin: u64,
    pub step: SweepStep,
    /// This job's shard of the mark or move step.
    pub share: ItemShare,
    /// Writing sessions that were open at `begin`.
    pub open: BTreeSet<SessionId>,
    /// The stored results of other jobs.
    pub papers: Vec<StepResultRef>,
    /// Packs condemned up to this log index may be deleted, because their grace period is over.
    pub ripe: u64,
    /// Packs of this session and later ones are too young to be condemned; 0 means that none is.
    pub young: u64,
    /// Bytes that the moves may copy.
    pub moves_max: u64,
    /// Dry run: the worker reports what the pack list would say, and changes nothing.
    pub dry: bool,
    /// The store is full. The job first deletes the deletable packs, and moves nothing.
    pub urgent: bool,
    /// The main store has packs that the previous list records as gone, and may lack the data moved out of them. They count as condemned.
    pub returned: bool,
    /// Points with a lock of their own. Their packs stay where they are.
    pub locked: Vec<(ItemId, PointId)>,
    /// The sessions of unfinished backups. Their packs stay for the next attempt.
    pub spared: BTreeSet<SessionId>,
}

/// The result of one job of a garbage collection run.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SweepJobResult {
    pub counts: Counts,
    /// Set if the job made a pack list.
    pub list: Option<PackListReport>,
    /// Set by the delete step, unless the run's pack list or its moves are lost.
    pub freed: Option<DeletionTotals>,
}

/// Summary of a pack list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PackListReport {
    pub numbers: ListNumbers,
    /// Bytes copied out of packs that will be deleted.
    pub bytes_moved: u64,
    /// The marks are stored for reuse by a later run.
    pub has_marks: bool,
}

/// Totals of the delete step.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DeletionTotals {
    pub packs: u64,
    /// Stored size of the packs.
    pub bytes: u64,
    /// Deleted manifests of points that were given up.
    pub points: u64,
    /// Known damage in the deleted packs.
    pub damage: Damage,
}
