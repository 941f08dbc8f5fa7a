//! The result of an attempt: its outcome and counts, or why it failed.
//!
//! New variants come last, as in [`super::command`].

pub use super::rows::{Failure, VaultClaim};
use serde::{Deserialize, Serialize};
use tresor_proto::damage::Damage;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{Epoch, JobId, PointId, SessionId};

use super::backlog::{CopyProgress, ObjectPlacement};
use super::damage::{DAMAGE_FORM, Reading};
use super::entry::Time;
use super::groups::GroupBackupResult;
use super::stores::StoreSpec;
use super::sweeps::{Adoption, SweepPartResult};
use super::tagged::Tagged;

/// The report of a successful attempt.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Completion {
    pub job: JobId,
    pub epoch: Epoch,
    pub session: SessionId,
    pub outcome: Outcome,
}

/// The result of a successful attempt.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// A point whose manifest and all that it needs are durable.
    Backup(CommittedPoint),
    /// A result with only counters.
    Done {
        counts: Counts,
    },
    /// What a verify found.
    Verified {
        counts: Counts,
        /// The corrupt points.
        harmed: Vec<PointId>,
        /// The number of verify errors, including those that affect no point.
        findings: u64,
        /// Whether `harmed` is complete. If so, every other checked point is intact.
        is_all: bool,
    },
    /// The vault was created, or claimed for this cluster.
    Claimed(VaultClaim),
    /// What a verify found, and where.
    Examined(VerifyOutcome),
    /// The vault is claimed for this cluster, and its newest catalogue records damage.
    TakenOver {
        claim: VaultClaim,
        damage: Damage,
    },
    /// Points of items that are VMs.
    Machines(GroupBackupResult),
    /// A part of a garbage collection run is done.
    Swept(SweepPartResult),
    /// The vault is claimed for this cluster, and its newest catalogue names a pack list.
    Adopted(Adoption),
    /// Wraps the outcome of a job that uploaded packs to a vault with several stores.
    Placed {
        outcome: Box<Outcome>,
        placed: ObjectPlacement,
    },
    /// Wraps the outcome of a claim, if the vault's newest catalogue names other stores.
    Inherited {
        outcome: Box<Outcome>,
        stores: Vec<StoreSpec>,
    },
    /// A copy job is done.
    Copied {
        counts: Counts,
        copied: CopyProgress,
    },
    /// The result of a recovery task, and the outcome of its claim.
    Site(Box<tresor_coordinator_site::SiteResult>, Option<Box<Outcome>>),
    /// The key slots after a key job.
    Slots(crate::key_slots::SlotListing),
    Locks(Counts, crate::locks::LockResult),
    /// Wraps the outcome of a backup, with the samples of the ransomware signal.
    Measured(Box<Outcome>, Vec<(PointId, crate::signal::Sample)>),
    /// The result of a batch, which only workers decode.
    Batch(Counts, Vec<u8>),
    /// What a verify found, with the details for the damage table.
    Inspected(VerifyOutcome, Box<Tagged<Reading>>),
}

impl Outcome {
    /// The oldest log version that supports this outcome.
    pub(super) fn form(&self) -> u16 {
        match self {
            Self::Backup(_) | Self::Done { .. } | Self::Verified { .. } | Self::Claimed(_) => 1,
            Self::Examined(_) | Self::TakenOver { .. } => 3,
            Self::Machines(_) => 5,
            Self::Inspected(..) => DAMAGE_FORM,
            Self::Batch(..) => crate::observations::OBSERVATIONS_FORM,
            Self::Swept(_) | Self::Adopted(_) => 6,
            Self::Placed { outcome, .. } if matches!(**outcome, Self::Slots(_)) => outcome.form(),
            Self::Placed { .. } | Self::Inherited { .. } | Self::Copied { .. } => 7,
            Self::Slots(_) => crate::key_slots::KEYS_FORM,
            Self::Locks(..) | Self::Measured(..) => crate::locks::LOCKS_FORM,
            Self::Site(..) => tresor_coordinator_site::SITES_FORM,
        }
    }

    /// Splits into the inner outcome, the placement of its packs, and the vault's other stores.
    pub(super) fn parts(&self) -> (&Self, Option<&ObjectPlacement>, &[StoreSpec]) {
        match self {
            Self::Placed { outcome, placed } => (outcome, Some(placed), &[]),
            Self::Inherited { outcome, stores } => (outcome, None, stores),
            Self::Measured(outcome, _) => outcome.parts(),
            outcome => (outcome, None, &[]),
        }
    }

    pub(super) fn reading(&self) -> Option<&Reading> {
        match self {
            Self::Inspected(_, reading) => Some(reading),
            _ => None,
        }
    }

    /// Converts to log version 1, which does not locate damage.
    #[must_use]
    pub fn in_first_form(self) -> Self {
        match self {
            Self::Examined(found) => Self::Verified {
                counts: found.counts,
                harmed: found.harmed,
                findings: found.findings,
                is_all: found.is_all,
            },
            Self::TakenOver { claim, .. } => Self::Claimed(claim),
            Self::Measured(outcome, _) => *outcome,
            known => known,
        }
    }
}

/// What a verify found.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VerifyOutcome {
    pub counts: Counts,
    /// The corrupt points.
    pub harmed: Vec<PointId>,
    /// The number of verify errors, including those that affect no point.
    pub findings: u64,
    /// Whether `harmed` is complete. If so, every other checked point is intact.
    pub is_all: bool,
    /// The damaged ranges of packs.
    pub damage: Damage,
    /// Whether `damage` is complete for the checked data.
    pub damage_is_all: bool,
}

/// A point that is about to commit.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CommittedPoint {
    pub point: PointId,
    /// When its disks were read.
    pub time: Time,
    /// BLAKE3 of its manifest.
    pub manifest: [u8; 32],
    pub consistency: Consistency,
    /// A bitmap of the index slots whose answers the point relies on; empty if it used only the worker's own index.
    pub slots: Vec<u8>,
    /// The slot map version under which those answers were given.
    pub slot_map: u64,
    /// A bitmap of the slots that missed the session's inserts, and so lack entries that the store has.
    pub slots_missing: Vec<u8>,
    /// The vault's newest damage report that the session has checked.
    pub findings_seen: u64,
    pub counts: Counts,
}
