//! The result of an attempt: its outcome and counts, or why it failed.
//!
//! New variants come last, as in [`super::command`].

use serde::{Deserialize, Serialize};
use tresor_proto::damage::Damage;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{Epoch, JobId, PointId, SessionId};

use super::backlog::{Copied, Placed};
use super::entry::Time;
use super::groups::MachinesDone;
use super::stores::StoreSpec;
use super::sweeps::{Adoption, Swept};

/// The end of a good attempt.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Completion {
    /// The job.
    pub job: JobId,
    /// The lease.
    pub epoch: Epoch,
    /// Its session.
    pub session: SessionId,
    /// What was made.
    pub outcome: Outcome,
}

/// What a good attempt leaves.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    /// A point whose manifest and all that it needs are durable.
    Backup(CommittedPoint),
    /// Nothing but numbers.
    Done {
        /// What it took.
        counts: Counts,
    },
    /// What a verify found.
    Verified {
        /// What it took.
        counts: Counts,
        /// Points that are harmed.
        harmed: Vec<PointId>,
        /// Things that are wrong, those that harm no point among them.
        findings: u64,
        /// Whether `harmed` names all that are: then what is not named is not harmed, as far as was looked.
        is_all: bool,
    },
    /// The vault is made, or claimed for this cluster.
    Claimed(VaultClaim),
    /// What a verify found, and where.
    Examined(Examination),
    /// The vault is claimed for this cluster, and its newest catalogue tells of damage.
    TakenOver {
        /// The claim.
        claim: VaultClaim,
        /// Where.
        damage: Damage,
    },
    /// Points of items that are machines.
    Machines(MachinesDone),
    /// A part of a cycle is done.
    Swept(Swept),
    /// The vault is claimed for this cluster, and its newest catalogue names a list of packs.
    Adopted(Adoption),
    /// As the outcome in it, of a vault with several stores.
    Placed {
        /// That of a job which puts packs.
        outcome: Box<Outcome>,
        /// Where they are.
        placed: Placed,
    },
    /// As the outcome in it, of a vault whose newest catalogue names other stores.
    Inherited {
        /// That of a claim.
        outcome: Box<Outcome>,
        /// The other stores.
        stores: Vec<StoreSpec>,
    },
    /// A copy job is done.
    Copied {
        /// What it took.
        counts: Counts,
        /// How far the store is.
        copied: Copied,
    },
}

impl Outcome {
    /// The form of entries that knows it.
    pub(super) fn form(&self) -> u16 {
        match self {
            Self::Backup(_) | Self::Done { .. } | Self::Verified { .. } | Self::Claimed(_) => 1,
            Self::Examined(_) | Self::TakenOver { .. } => 3,
            Self::Machines(_) => 5,
            Self::Swept(_) | Self::Adopted(_) => 6,
            Self::Placed { .. } | Self::Inherited { .. } | Self::Copied { .. } => 7,
        }
    }

    /// The outcome as one of a vault with one store, where the packs are, and which other stores the vault has.
    pub(super) fn parts(&self) -> (&Self, Option<&Placed>, &[StoreSpec]) {
        match self {
            Self::Placed { outcome, placed } => (outcome, Some(placed), &[]),
            Self::Inherited { outcome, stores } => (outcome, None, stores),
            outcome => (outcome, None, &[]),
        }
    }

    /// The same in the first form, which does not say where damage is.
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
            known => known,
        }
    }
}

/// What a verify found.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Examination {
    /// What it took.
    pub counts: Counts,
    /// Points that are harmed.
    pub harmed: Vec<PointId>,
    /// Things that are wrong, those that harm no point among them.
    pub findings: u64,
    /// Whether `harmed` names all that are: then what is not named is not harmed, as far as was looked.
    pub is_all: bool,
    /// Where damage is in packs.
    pub damage: Damage,
    /// Whether `damage` is all there is in what was looked at.
    pub damage_is_all: bool,
}

/// A point about to count.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CommittedPoint {
    /// The point.
    pub point: PointId,
    /// When its disks were read.
    pub time: Time,
    /// BLAKE3 of its manifest.
    pub manifest: [u8; 32],
    /// How consistent.
    pub consistency: Consistency,
    /// Slots of the index whose answers it rests on, a bit each; empty: none but the worker's own.
    pub slots: Vec<u8>,
    /// The version of the slot map that those answers stand on.
    pub slot_map: u64,
    /// Slots that did not take what the session inserted, a bit each: they lack entries that the store has.
    pub slots_missing: Vec<u8>,
    /// The newest findings of the vault that the session has looked at.
    pub findings_seen: u64,
    /// What it took.
    pub counts: Counts,
}

/// A claim on a vault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VaultClaim {
    /// Its rank.
    pub n: u64,
    /// The cluster id that was drawn with it.
    pub cluster: u64,
    /// BLAKE3 of the vault's header.
    pub header: [u8; 32],
}

/// Why an attempt failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// What helps.
    pub kind: failure::Kind,
    /// What failed, for people.
    pub message: String,
    /// What to do, for people; may be empty.
    pub hint: String,
}
