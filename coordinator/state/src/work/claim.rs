//! Creates a vault, or takes it over for this cluster.

use tresor_coordinator_base::reply::Refusal;
use tresor_proto::v1::{self, lease::Work as Message};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::values;
use tresor_vocabulary::values::AuditAction;

use super::{
    AttemptEnding, Completed, Grant, JobKind, JobProfile, JobSpec, JobSubjectNames, LeaseError, Mode, StoreRequirement,
};
use crate::State;
use crate::audit::vault_name;
use crate::command::{Outcome, VaultClaim};
use crate::rows::VaultState;

pub(super) struct ClaimJob;

impl JobKind for ClaimJob {
    fn profile(&self) -> JobProfile<'_> {
        JobProfile {
            word: values::JobKind::Claim.word(),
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
        let open = state.open_upkeep(spec.vault, true);
        open.map_or(Ok(()), |job| Err(Refusal::exists("job", job)))
    }

    fn audit_entry(&self, state: &State, vault: VaultId) -> (AuditAction, String) {
        (AuditAction::ClaimVault, vault_name(state, vault))
    }

    fn describe(&self, _: &State, names: &JobSubjectNames) -> String {
        format!("creates or takes over vault {}", names.vault)
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        Ok(Message::Claim(v1::ClaimWork {
            make: grant.vault.is_made_by_claim(),
            managed: grant
                .state
                .managed_keys(grant.vault_id)
                .and_then(|keys| keys.managed().next())
                .map(|secret| v1::ManagedSecret {
                    key_manager: secret.manager.clone(),
                    wrapped: secret.wrapped.clone().into(),
                }),
            term: grant
                .state
                .sites
                .get(&grant.vault_id)
                .map_or(0, tresor_coordinator_site::Site::term),
            ..Default::default()
        }))
    }

    fn complete(&self, state: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        let vault = done.vault;
        // ◆ The attempt claimed the store that was main when it started. The current one may lack this claim and the points that were read.
        if state.is_of_former_main(vault, done.session) {
            return Err(Refusal::held("the vault has another main store since"));
        }
        let (claim, damage, list) = match done.outcome {
            Outcome::Claimed(claim) => (*claim, None, None),
            Outcome::TakenOver { claim, damage } => (*claim, Some(damage), None),
            Outcome::Adopted(found) => (found.claim, Some(&found.damage), Some(found.list)),
            _ => return Err(Completed::mismatch()),
        };
        state.set_claim(vault, claim)?;
        state.restore_former_protections(vault);
        if let Some(damage) = damage {
            state.record_damage(vault, crate::damage::Event::Lost(damage));
        }
        state.sweep_under_claim(vault, list);
        state.update_min_age(vault, 0);
        state.find_stores_again(vault, done.inherited);
        Ok(AttemptEnding::Done(Counts::default()))
    }
}

impl State {
    fn set_claim(&mut self, id: VaultId, claim: VaultClaim) -> Result<(), Refusal> {
        let vault = self.vaults.known("vault", &id)?;
        // A second attempt may find the same claim again. A lower claim, or a different one of the same rank, is no longer ours.
        if let VaultState::Ready(before) = vault.state
            && claim != before
            && claim.n <= before.n
        {
            let why = format!("vault {} has claim {} already", vault.spec.name, before.n);
            return Err(Refusal::fenced(why));
        }
        self.vaults.change(&id, |vault| vault.state = VaultState::Ready(claim));
        self.clear_fault(id, None);
        self.clock.vaults = self.clock.applied;
        self.catalogue_falls_behind(id);
        Ok(())
    }
}
