//! The settings, parts and results of a garbage collection run.

use serde::{Deserialize, Serialize};
use tresor_proto::damage::Damage;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{PointId, SessionId, VaultId};

use crate::{Actor, Time};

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
        match self {
            Self::Alone => "alone",
            Self::Names => "names",
            Self::Mark { .. } => "mark",
            Self::Move { .. } => "move",
            Self::List => "list",
            Self::Delete => "delete",
        }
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
    /// Set by [`SweepPart::Delete`].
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
