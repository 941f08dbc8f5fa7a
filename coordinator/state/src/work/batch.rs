//! One batch of a divided job. `divisions` has its rules.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::Refusal;
use tresor_proto::v1::{self, batch_work::Of, lease::Work as Message};
use tresor_vocabulary::ids::{JobId, VaultId};
use tresor_vocabulary::values::{self, AuditAction};

use super::{
    AttemptEnding, Completed, Grant, JobKind, JobProfile, JobSpec, JobSubjectNames, LeaseError, Mode, StoreRequirement,
};
use crate::State;
use crate::command::{Outcome, StoreTask};
use crate::observations::OBSERVATIONS_FORM;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BatchJob {
    /// The divided job.
    pub of: JobId,
    /// That job's id for the batch.
    pub id: u64,
    /// The stores that the divided job needs.
    pub reach: StoreRequirement,
    /// Only workers decode it.
    pub task: Vec<u8>,
}

impl JobKind for BatchJob {
    fn profile(&self) -> JobProfile<'_> {
        let kind = match self.reach {
            StoreRequirement::One(_, StoreTask::Copy) => values::JobKind::Copy,
            StoreRequirement::Versions(_) => values::JobKind::Locks,
            _ => values::JobKind::Verify,
        };
        JobProfile {
            word: kind.word(),
            log_version: OBSERVATIONS_FORM,
            mode: Mode::Maintenance,
            host: None,
            reach: self.reach,
            point: None,
            writes_packs: false,
            notice: None,
        }
    }

    fn admit(&self, _: &State, _: &JobSpec) -> Result<(), Refusal> {
        Err(Refusal::invalid("work", "is a batch, which only its job may queue"))
    }

    fn audit_entry(&self, _: &State, _: VaultId) -> (AuditAction, String) {
        (AuditAction::DivideJob, format!("job {}", self.of))
    }

    fn describe(&self, _: &State, _: &JobSubjectNames) -> String {
        format!("runs a batch of job {}", self.of)
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        let divided = grant.state.jobs.get(&self.of).ok_or(LeaseError::Ended)?;
        let of = match divided.spec.work.kind().lease(grant)? {
            Message::Verify(work) => Of::Verify(work),
            Message::Store(work) => Of::Store(work),
            Message::Locks(work) => Of::Locks(work),
            _ => return Err(LeaseError::Missing("the divided job")),
        };
        Ok(Message::Batch(v1::BatchWork {
            job: self.of.0,
            task: self.task.clone().into(),
            of: Some(of),
        }))
    }

    fn complete(&self, state: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        let Outcome::Batch(counts, result) = done.outcome else {
            return Err(Completed::mismatch());
        };
        state.take_batch_result(done.job, self, counts.requests, result)?;
        Ok(AttemptEnding::Done(Default::default()))
    }
}
