//! Writes a catalogue: a checkpoint of the coordinator's rows about a vault.

use tresor_coordinator_base::reply::Refusal;
use tresor_proto::v1::{self, lease::Work as Message};
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::values;
use tresor_vocabulary::values::AuditAction;

use super::{
    AttemptEnding, Completed, Grant, JobKind, JobProfile, JobSpec, JobSubjectNames, LeaseError, Mode, StoreRequirement,
};
use crate::State;
use crate::audit::vault_name;

pub(super) struct CatalogueJob;

impl JobKind for CatalogueJob {
    fn profile(&self) -> JobProfile<'_> {
        JobProfile {
            word: values::JobKind::Catalogue.word(),
            log_version: 1,
            mode: Mode::Background,
            host: None,
            reach: StoreRequirement::Main,
            point: None,
            writes_packs: false,
            notice: None,
        }
    }

    fn admit(&self, state: &State, spec: &JobSpec) -> Result<(), Refusal> {
        let open = state.open_upkeep(spec.vault, false);
        open.map_or(Ok(()), |job| Err(Refusal::exists("job", job)))
    }

    fn audit_entry(&self, state: &State, vault: VaultId) -> (AuditAction, String) {
        (AuditAction::StartCatalogue, vault_name(state, vault))
    }

    fn describe(&self, _: &State, names: &JobSubjectNames) -> String {
        format!("writes the catalogue of vault {}", names.vault)
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        // The session's number is unique, and greater than that of every earlier catalogue.
        let index = grant.session_id.0;
        Ok(Message::Catalogue(v1::CatalogueWork { index }))
    }

    fn complete(&self, state: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        let counts = done.counts()?;
        let written = Some((state.clock.now, done.session));
        state.vaults.change(&done.vault, |vault| vault.catalogue = written);
        state.change_integrity(done.vault, |row| {
            row.retired.retain(|_, removed| *removed > done.session.0);
        });
        Ok(AttemptEnding::Done(counts))
    }
}
