//! The rows of the state.

use serde::{Deserialize, Serialize};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::VaultId;

use super::command::{Failure, JobSpec, StoreTask, Work};
use super::entry::{Actor, IdempotencyKey, Time};
use super::reply::Reply;
use super::subject::Subject;
use crate::work::StoreJob;

pub use tresor_coordinator_base::rows::{
    Attempt, AuditRecord, Cluster, GivenUp, Item, JobFailure, JobState, Member, Point, Policy, Session, Slot, Token,
    TokenUse, Vault, VaultState, VerifySummary, Worker,
};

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
