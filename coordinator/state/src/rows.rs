//! The rows of the state.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::admission::WorkerCapabilities;
use tresor_coordinator_base::reply::Reply;
use tresor_coordinator_base::texts::shortened;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, PointId, SessionId, VaultId, WorkerId};
use tresor_vocabulary::level::Level;

use super::command::{ItemSpec, JobSpec, PolicySpec, StoreTask, VaultOrigin, VaultSpec, Work};
use super::entry::{Actor, IdempotencyKey, Time};
use super::subject::Subject;
use super::work::StoreJob;

#[doc(hidden)]
pub use crate::released::rows::*;

/// A cluster's permanent identity.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Cluster {
    /// In every certificate.
    pub id: [u8; 16],
    pub name: String,
    /// The CA certificate, DER.
    pub ca_certificate: Vec<u8>,
    /// The CA key, wrapped by the cluster key.
    pub ca_key: Vec<u8>,
    pub created: Time,
}

/// A coordinator.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Member {
    pub name: String,
    /// `host:port`.
    pub address: String,
    pub joined: Time,
    /// Removed permanently: its certificate is refused.
    pub removed: bool,
}

/// A verify of a whole vault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifySummary {
    pub at: Time,
    pub job: JobId,
    pub findings: u64,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JobFailure {
    pub time: Time,
    pub failure: Failure,
    pub job: JobId,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Point {
    pub item: ItemId,
    /// When its disks were read.
    pub time: Time,
    /// The point is kept until then, regardless of retention.
    pub keep_until: Option<Time>,
    /// BLAKE3 of its manifest.
    pub manifest: [u8; 32],
    pub consistency: Consistency,
    pub hidden: Option<Time>,
    /// The reason for the legal hold, if there is one.
    pub held: Option<Box<str>>,
    /// The point is known to be corrupt.
    pub harmed: bool,
}

impl Point {
    /// Whether the point is soft-deleted, and only a legal hold keeps its data.
    pub fn is_held_back(&self) -> bool {
        self.hidden.is_some() && self.held.is_some()
    }
}

/// A point that is given up. Its manifest must be deleted before the data that only it needs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GivenUp {
    pub vault: VaultId,
    pub item: ItemId,
    pub at: Time,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Attempt {
    pub worker: WorkerId,
    /// The worker incarnation that holds the lease.
    pub life: [u8; 16],
    pub epoch: Epoch,
    pub session: SessionId,
    pub started: Time,
    pub ended: Option<Time>,
    pub failure: Option<Failure>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum JobState {
    Queued {
        not_before: Time,
    },
    /// Its newest attempt runs.
    Leased,
    Done {
        point: Option<PointId>,
    },
    /// Failed for good.
    Failed,
    Cancelled,
}

impl JobState {
    pub fn is_final(self) -> bool {
        matches!(self, Self::Done { .. } | Self::Failed | Self::Cancelled)
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Worker {
    pub name: String,
    pub joined: Time,
    /// The incarnation that registered last, if any.
    pub life: Option<[u8; 16]>,
    pub facts: WorkerCapabilities,
    /// Gets no new leases.
    pub drained: bool,
    /// Removed permanently: its certificate is refused.
    pub removed: bool,
    /// The incarnation that last used the slot databases, as the current one reported.
    pub kept_life: Option<[u8; 16]>,
}

/// An open session. An ended one has no row, and its number is never reused, so all its later reports are refused.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Session {
    pub vault: VaultId,
    pub job: JobId,
    pub epoch: Epoch,
    /// The number of the pack list in effect when the session opened; 0: none. Indexes with an older list do not answer the session.
    pub start_epoch: u64,
    /// Points that cannot be given up while the session is open.
    pub pins: Vec<PointId>,
    pub writes: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    pub worker: WorkerId,
    /// The owner's incarnation at the time of the grant.
    pub life: [u8; 16],
    /// The log index that granted it.
    pub owner_epoch: u64,
    /// Always 0, as `LogCounters::sweep_epoch`.
    pub floor_epoch: u64,
    /// The first grant since which this worker has had the slot without a break. Its database was complete after every restart.
    pub since: u64,
    /// A finished session reported that the slot lacks entries. The slot is granted again, and rebuilt.
    pub lacks: bool,
}

/// The result of one verify of a whole vault or store.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifyRecord {
    pub level: Level,
    pub verified: VerifySummary,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub kind: failure::Kind,
    pub message: String,
    /// What the user can do; may be empty.
    pub hint: String,
}

/// The longest stored failure text, bytes. Every job in the history may have one for each of eight attempts.
const FAILURE_TEXT_MAX: usize = 1024;

impl Failure {
    /// Truncates the texts for storage. Long texts are not refused, because the attempt has failed either way.
    pub fn short(&self) -> Self {
        Self {
            kind: self.kind,
            message: shortened(&self.message, FAILURE_TEXT_MAX),
            hint: shortened(&self.hint, FAILURE_TEXT_MAX),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VaultClaim {
    /// The claim's rank.
    pub n: u64,
    /// The cluster id that was drawn with it.
    pub cluster: u64,
    /// BLAKE3 of the vault's header.
    pub header: [u8; 32],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VaultState {
    /// A worker has yet to create or claim it.
    Claiming,
    /// It is claimed for this cluster.
    Ready(VaultClaim),
    /// It is being removed in batches: the leader repeats `Command::RemoveVault` until it is done.
    Removing,
    /// Its data are being deleted, and no new job starts in it. It is removed separately when the job is done.
    Deleting {
        claim: VaultClaim,
        /// Only its claims and its header are left in the store.
        is_empty: bool,
    },
    /// Another site holds the vault, and this cluster only reads it.
    Standby,
}

impl VaultState {
    /// The cluster's claim, if it has one.
    pub fn claim(self) -> Option<VaultClaim> {
        match self {
            Self::Ready(claim) | Self::Deleting { claim, .. } => Some(claim),
            Self::Claiming | Self::Removing | Self::Standby => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Vault {
    pub spec: VaultSpec,
    pub state: VaultState,
    /// The log index of the newest damage report; 0: none.
    pub findings: u64,
    /// The upload time and session of the newest catalogue. It covers at least the state at that session's start.
    pub catalogue: Option<(Time, SessionId)>,
    /// The log index of the newest change that belongs in a catalogue, such as points being added, removed, soft-deleted, held or renamed.
    pub changed: u64,
    /// The newest verify of the whole vault, at any level. `VerifyHistory` has the authoritative results.
    pub verified: Option<VerifySummary>,
    /// The total bytes that finished jobs uploaded.
    pub bytes_stored: u64,
    pub added: Time,
}

impl Vault {
    /// Whether a claim job creates the vault. A vault that was claimed before exists, so the job takes it over.
    pub fn is_made_by_claim(&self) -> bool {
        self.spec.origin == VaultOrigin::Make && !matches!(self.state, VaultState::Ready(_))
    }

    /// Whether the log has the vault's key. Only a home's vault may lack it; then commands supply it.
    pub fn has_key(&self) -> bool {
        !self.spec.key.is_empty()
    }

    /// Whether something has changed since the newest catalogue began. A session's number is the log index that opened
    /// it, and the catalogue contains everything up to that entry. Newer changes may be missing.
    pub fn catalogue_is_behind(&self) -> bool {
        self.changed > self.catalogue.map_or(0, |(_, session)| session.0)
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Policy {
    pub spec: PolicySpec,
    /// The log index of the last change.
    pub version: u64,
    /// Since when the present schedule counts. Earlier times are never caught up, and spans of the schedule start here.
    pub since: Time,
}

/// A protected VM or set of disks.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Item {
    pub spec: ItemSpec,
    /// The log index of the last change.
    pub version: u64,
    /// Whether it is backed up; else only its points are left.
    pub protected: bool,
    /// Since when it is protected under its present policy. Nothing older is caught up, and nothing older than the
    /// policy's schedule: `State::due_since`.
    pub since: Time,
    /// The newest occurrence of its schedule that became a job.
    pub last_occurrence: Option<Time>,
    /// When its last good backup ended.
    pub last_success: Option<Time>,
    /// Jobs that failed in a row.
    pub failures: u32,
    pub last_failure: Option<JobFailure>,
}

impl Item {
    /// An unprotected item without history.
    pub fn new(spec: ItemSpec, version: u64, since: Time) -> Self {
        Self {
            spec,
            version,
            protected: false,
            since,
            last_occurrence: None,
            last_success: None,
            failures: 0,
            last_failure: None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TokenUse {
    /// A person or a program.
    Api {
        role: String,
    },
    Join {
        role: String,
        uses: u32,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Token {
    pub name: String,
    pub used_for: TokenUse,
    /// Hash of the secret.
    pub hash: [u8; 32],
    pub created: Time,
    /// `None`: valid until revoked.
    pub expires: Option<Time>,
    pub revoked: bool,
}

impl Token {
    /// Whether the token is valid: not revoked, expired or used up.
    pub fn is_good(&self, now: Time) -> bool {
        let uses = match &self.used_for {
            TokenUse::Api { .. } => 1,
            TokenUse::Join { uses, .. } => *uses,
        };
        !self.revoked && uses > 0 && self.expires.is_none_or(|expires| now < expires)
    }
}

/// An entry of the audit trail.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AuditRecord {
    pub time: Time,
    pub actor: Actor,
    pub action: String,
    pub object: String,
    /// `done`, or why it was refused.
    pub outcome: String,
    pub previous: [u8; 32],
    pub hash: [u8; 32],
}

/// The clock and counters, which change with nearly every entry.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct LogCounters {
    pub applied: u64,
    /// The cluster's clock.
    pub now: Time,
    /// Entries up to this log version may be written.
    pub form: u16,
    /// The size of an unconfirmed step of the leader's clock, in milliseconds. Nothing expires while it is set.
    /// After a cluster recovery it is larger than any step ([`FOUNDED_AGAIN`](super::FOUNDED_AGAIN)).
    pub expiry_stopped: Option<i64>,
    /// The newest grant of slots.
    pub slot_map: u64,
    /// Always 0. It keeps later fields at their positions in the encoding.
    pub sweep_epoch: u64,
    /// The number of the next audit entry.
    pub audit_next: u64,
    /// The hash of the newest audit entry.
    pub audit_head: [u8; 32],
    /// The number of the next cached reply.
    pub answers_next: u64,
    /// The newest entry that changed the set of vaults, or their claims, stores, keys, pack lists or known damage.
    pub vaults: u64,
    /// The newest entry that removed a worker.
    pub removals: u64,
}

impl LogCounters {
    /// Whether the clock awaits a user's confirmation. A recovered cluster expires nothing either, but trusts its clock.
    pub fn clock_is_doubted(&self) -> bool {
        self.expiry_stopped.is_some_and(|step| step != super::FOUNDED_AGAIN)
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Job {
    pub spec: JobSpec,
    pub by: Actor,
    pub created: Time,
    pub state: JobState,
    /// The newest attempts, oldest first.
    pub attempts: Vec<Attempt>,
    pub attempts_made: u32,
    pub cancel_requested: bool,
    /// A failure that belongs to no attempt.
    pub failure: Option<Failure>,
    pub ended: Option<Time>,
    pub counts: Counts,
    /// The number of verify errors, including those that affect no point.
    pub findings: u64,
}

impl Job {
    pub fn running(&self) -> Option<&Attempt> {
        match self.state {
            JobState::Leased => self.attempts.last(),
            _ => None,
        }
    }

    /// The destination vault and store, if this is a copy job.
    pub fn copies_to(&self) -> Option<(VaultId, u16)> {
        match self.spec.work {
            Work::Store(StoreJob {
                store,
                task: StoreTask::Copy,
            }) => Some((self.spec.vault, store)),
            _ => None,
        }
    }
}

/// The cached reply to a request that may be retried.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CachedReply {
    pub key: IdempotencyKey,
    /// Its kind: [`Command::kind`](super::command::Command::kind).
    pub kind: u8,
    pub at: Time,
    pub reply: Reply,
    pub about: Subject,
}
