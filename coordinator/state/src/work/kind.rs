//! What the coordinator must know of each kind of job.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::Refusal;
use tresor_proto::v1;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{Epoch, JobId, PointId, SessionId, VaultId};
use tresor_vocabulary::values::AuditAction;

use super::{JobSpec, Work};
use crate::State;
use crate::command::{ObjectPlacement, Outcome, StoreSpec, StoreTask};
use crate::entry::Time;
use crate::rows::{Point, Session, Vault};

/// A kind of job. No method has a default, so that a new kind must decide each rule.
pub trait JobKind {
    fn profile(&self) -> JobProfile<'_>;

    /// Checks a new or retried job.
    fn admit(&self, state: &State, spec: &JobSpec) -> Result<(), Refusal>;

    /// The action and object for the audit trail. The chain's hash covers both, so a text changes only with a new log version.
    fn audit_entry(&self, state: &State, vault: VaultId) -> (AuditAction, String);

    #[doc(hidden)]
    #[deprecated(note = "use `audit_entry`")]
    fn audit(&self, state: &State, vault: VaultId) -> (&'static str, String) {
        let (action, object) = self.audit_entry(state, vault);
        (action.word(), object)
    }

    /// Continues the sentence "Job 7 …".
    fn describe(&self, state: &State, names: &JobSubjectNames) -> String;

    /// Builds the worker's message. The API adds secrets, which the state does not have.
    fn lease(&self, grant: &Grant<'_>) -> Result<v1::lease::Work, LeaseError>;

    /// Applies the result of an attempt whose lease is valid. Every refusal must come before the first change.
    fn complete(&self, state: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal>;
}

/// The facts that the log, placement and notifications need about a job.
#[derive(Debug, Clone, Copy)]
pub struct JobProfile<'a> {
    /// The kind in the API, in filters and in metrics.
    pub word: &'static str,
    /// The first log version that knows this job.
    pub log_version: u16,
    pub mode: Mode,
    /// The name of the only worker that may run the job.
    pub host: Option<&'a str>,
    pub reach: StoreRequirement,
    /// ◆ The one point that the job reads. Its session pins that point.
    pub point: Option<PointId>,
    /// ◆ Whether the job writes packs. Garbage collection waits for such sessions before it deletes a condemned pack.
    pub writes_packs: bool,
    /// The notification that a failure sends. Items and vaults have notifications of their own.
    pub notice: Option<Notice>,
}

/// How a job shares a worker with other jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The job needs a permit.
    Background,
    /// The job needs a permit, and goes before all background jobs.
    Awaited,
    /// The job needs no permit, and its process may outlive the worker. It ends only when it is done or a person cancels it.
    ///
    /// ◆ Its point stays while the job is open, also between attempts, because the process keeps reading without a worker or coordinator.
    Detached,
    /// As `Detached`. In standalone mode the command does the work, and the job only pins the point.
    Export,
    /// The job starts only on a free permit, and never keeps a backup or a restore from that permit.
    Maintenance,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Notice {
    RestoreFailed,
    VerifyFailed,
    DrillFailed,
}

/// Which stores of a replicated vault a job needs. The order of the variants is part of the log's format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum StoreRequirement {
    /// One of the stores that backups write to. Only backups use this.
    Written,
    Main,
    /// Any store, because the job only reads.
    Any,
    /// This store, for this task.
    One(u16, StoreTask),
    /// This store's versions. ◆ Locks are extended without the key, too.
    Versions(u16),
}

impl StoreRequirement {
    /// Whether the job must unlock the vault. Comparing checksums needs no key.
    pub fn needs_key(self) -> bool {
        match self {
            Self::One(_, StoreTask::Verify(level)) => level.needs_keys(),
            Self::Versions(_) => false,
            _ => true,
        }
    }
}

/// The display names of a job's subjects.
#[derive(Debug)]
pub struct JobSubjectNames {
    pub vault_id: VaultId,
    pub vault: String,
    /// The items that the job backs up, or the item of its point.
    pub item: String,
    /// Shortens a text that a caller supplied.
    pub shorten: fn(&str) -> String,
}

/// A running attempt, for which a lease message is built.
#[derive(Debug)]
pub struct Grant<'a> {
    pub state: &'a State,
    pub vault_id: VaultId,
    pub vault: &'a Vault,
    pub session_id: SessionId,
    pub session: &'a Session,
}

/// Why the message of a granted lease cannot be built.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LeaseError {
    #[error("the lease has ended")]
    Ended,
    /// A row is missing, which the log's rules exclude.
    #[error("{0} of the lease is not there")]
    Missing(&'static str),
}

pub(super) fn pinned(state: &State, id: PointId) -> Result<&Point, LeaseError> {
    state.points.get(&id).ok_or(LeaseError::Missing("the pinned point"))
}

/// A worker's report of a successful attempt.
#[derive(Debug)]
pub struct Completed<'a> {
    /// The index of the entry that carries the report.
    pub index: u64,
    pub job: JobId,
    pub epoch: Epoch,
    pub session: SessionId,
    pub vault: VaultId,
    pub work: &'a Work,
    pub started: Time,
    pub outcome: &'a Outcome,
    /// Where the attempt wrote, in a replicated vault.
    pub placed: Option<&'a ObjectPlacement>,
    /// The stores that have all packs of the attempt.
    pub whole_in: Vec<u16>,
    /// The other stores that the catalogue of a claimed vault names.
    pub inherited: &'a [StoreSpec],
}

impl Completed<'_> {
    pub(super) fn mismatch() -> Refusal {
        Refusal::invalid("outcome", "is not what this job makes")
    }

    /// The counts of a plain `Outcome::Done`.
    pub(super) fn counts(&self) -> Result<Counts, Refusal> {
        match self.outcome {
            Outcome::Done { counts } => Ok(*counts),
            _ => Err(Self::mismatch()),
        }
    }

    /// Adds the attempt's packs and points to the replication backlog.
    pub(super) fn owe(&self, state: &mut State, points: Vec<PointId>, counts: Counts) {
        state.owe(
            (self.vault, self.session),
            points,
            (self.placed, self.whole_in.clone()),
            counts,
        );
    }
}

/// What follows a successful attempt.
#[derive(Debug)]
pub enum AttemptEnding {
    Done(Counts),
    /// The job is done, and made this one point.
    Point(Counts, PointId),
    /// The job needs another attempt.
    Again(Counts),
    /// The `JobKind` has closed the session and updated the job itself.
    Settled,
}
