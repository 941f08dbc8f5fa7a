//! Deletes a vault's data. A second attempt deletes the header and the claims, once the log knows that all else is gone.

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_proto::v1::{self, lease::Work as Message};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{JobId, VaultId};
use tresor_vocabulary::values;
use tresor_vocabulary::values::AuditAction;

use super::{
    AttemptEnding, Completed, Grant, JobKind, JobProfile, JobSpec, JobSubjectNames, LeaseError, Mode, StoreRequirement,
};
use crate::State;
use crate::audit::{AuditDescription, vault_name};
use crate::rows::VaultState;

pub(super) struct DeleteJob;

impl JobKind for DeleteJob {
    fn profile(&self) -> JobProfile<'_> {
        JobProfile {
            word: values::JobKind::Delete.word(),
            log_version: 4,
            mode: Mode::Maintenance,
            host: None,
            reach: StoreRequirement::Main,
            point: None,
            writes_packs: false,
            notice: None,
        }
    }

    fn admit(&self, state: &State, spec: &JobSpec) -> Result<(), Refusal> {
        state.check_accounted(spec.vault)?;
        let open = state.open_deletion(spec.vault);
        open.map_or(Ok(()), |job| Err(Refusal::exists("job", job)))
    }

    fn audit_entry(&self, state: &State, vault: VaultId) -> (AuditAction, String) {
        (AuditAction::DeleteData, vault_name(state, vault))
    }

    fn describe(&self, _: &State, names: &JobSubjectNames) -> String {
        format!("deletes the data of vault {}", names.vault)
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        let is_empty = matches!(grant.vault.state, VaultState::Deleting { is_empty: true, .. });
        Ok(Message::Delete(v1::DeleteWork { is_empty }))
    }

    fn complete(&self, state: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        let counts = done.counts()?;
        if state.goes_on_deleting(done.vault) {
            return Ok(AttemptEnding::Again(counts));
        }
        state.note_deletion(done.job, counts);
        Ok(AttemptEnding::Done(counts))
    }
}

impl State {
    /// Records the deletion and its requester in the audit trail.
    fn note_deletion(&mut self, id: JobId, last: Counts) {
        if let Some(job) = self.jobs.get(&id) {
            let name = self.vaults.get(&job.spec.vault).map_or("?", |vault| &vault.spec.name);
            let mut counts = job.counts;
            counts += last;
            let mut what = format!("vault {name}: {} objects", counts.requests.delete);
            if !self
                .stores_with(job.spec.vault, |lifecycle| lifecycle.has_versions)
                .is_empty()
            {
                what.push_str("; their old versions stay in the bucket");
            }
            let by = job.by.clone();
            self.remember(
                AuditDescription::new(AuditAction::DataDeleted, &what),
                &by,
                &Reply::Done,
            );
        }
    }
}
