//! A backup of the disks that a platform offers on one host.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::Refusal;
use tresor_proto::v1::{self, lease::Work as Message};
use tresor_vocabulary::ids::{VaultId, is_name};
use tresor_vocabulary::values::AuditAction;

use super::{AttemptEnding, BackupJob, Completed, Grant, JobKind, JobProfile, JobSpec, JobSubjectNames, LeaseError};
use crate::State;
use crate::machines::{PROVIDERS_FORM, VmLocator};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct OfferJob {
    pub backup: BackupJob,
    /// The name of the worker.
    pub host: String,
    /// A name in the worker's directory of offers, never a path.
    pub offer: String,
}

impl JobKind for OfferJob {
    fn profile(&self) -> JobProfile<'_> {
        JobProfile {
            log_version: PROVIDERS_FORM,
            host: Some(&self.host),
            ..self.backup.profile()
        }
    }

    fn admit(&self, state: &State, spec: &JobSpec) -> Result<(), Refusal> {
        if !is_name(&self.offer) {
            return Err(Refusal::invalid(
                "offer",
                "must have 2 to 50 letters, digits and hyphens",
            ));
        }
        if state
            .machines
            .get(&self.backup.item)
            .is_none_or(|row| row.spec.at != VmLocator::Offered)
        {
            return Err(Refusal::invalid(
                "offer",
                "needs an item that is protected with --offered",
            ));
        }
        state
            .worker_named(&self.host)
            .ok_or_else(|| Refusal::missing("worker", &self.host))?;
        self.backup.admit(state, spec)
    }

    fn audit_entry(&self, state: &State, vault: VaultId) -> (AuditAction, String) {
        self.backup.audit_entry(state, vault)
    }

    fn describe(&self, state: &State, names: &JobSubjectNames) -> String {
        format!(
            "{}, from offer {} on {}",
            self.backup.describe(state, names),
            self.offer,
            self.host
        )
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        let mut message = self.backup.lease(grant)?;
        if let Message::Machines(v1::BackupWork {
            machine: Some(machine), ..
        }) = &mut message
        {
            machine.offer = Some(self.offer.clone());
        }
        Ok(message)
    }

    fn complete(&self, state: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        self.backup.complete(state, done)
    }
}
