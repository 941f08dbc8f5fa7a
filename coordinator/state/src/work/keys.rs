//! Writes the next revision of a vault's keys.
//!
//! The log never has the revision itself, because a removed secret and an old revision together give the keys.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::Refusal;
use tresor_coordinator_base::texts::{check_blob, check_line};
use tresor_proto::v1::{self, lease::Work as Message};
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::values;
use tresor_vocabulary::values::AuditAction;

use super::{
    AttemptEnding, Completed, Grant, JobKind, JobProfile, JobSpec, JobSubjectNames, LeaseError, Mode, StoreRequirement,
};
use crate::State;
use crate::audit::vault_name;
use crate::command::Outcome;
use crate::key_slots::CHECK;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct KeysJob {
    /// The revision's name in the store, or that of a change in the leader's memory, or [`CHECK`].
    pub revision: String,
    /// Describes the change for display.
    pub what: String,
    /// The vault's next `VaultSpec::key`: the key of the home's new key file, wrapped by the cluster key. Empty: unchanged.
    pub key: Vec<u8>,
}

impl JobKind for KeysJob {
    fn profile(&self) -> JobProfile<'_> {
        JobProfile {
            word: values::JobKind::Keys.word(),
            log_version: 4,
            mode: Mode::Background,
            host: None,
            reach: StoreRequirement::Main,
            point: None,
            writes_packs: false,
            notice: None,
        }
    }

    fn admit(&self, _: &State, _: &JobSpec) -> Result<(), Refusal> {
        check_line("name", &self.revision)?;
        check_line("what", &self.what)?;
        check_blob("key", &self.key)
    }

    fn audit_entry(&self, state: &State, vault: VaultId) -> (AuditAction, String) {
        (
            AuditAction::ChangeKeys,
            format!("{}: {}", vault_name(state, vault), self.what),
        )
    }

    fn describe(&self, _: &State, names: &JobSubjectNames) -> String {
        match self.revision.as_str() {
            CHECK => format!("reads the key slots of vault {}", names.vault),
            _ => format!("changes the keys of vault {}: {}", names.vault, self.what),
        }
    }

    fn lease(&self, grant: &Grant<'_>) -> Result<Message, LeaseError> {
        Ok(Message::Keys(v1::KeysWork {
            name: self.revision.clone(),
            allows_single: grant
                .state
                .vault_keys
                .get(&grant.vault_id)
                .is_some_and(|keys| keys.allows_single),
            ..Default::default()
        }))
    }

    fn complete(&self, state: &mut State, done: &Completed<'_>) -> Result<AttemptEnding, Refusal> {
        let (counts, listing) = match done.outcome {
            Outcome::Slots(listing) => (Default::default(), Some(listing)),
            _ => (done.counts()?, None),
        };
        let revision = state.vault_keys.get(&done.vault).map(|keys| keys.listing.revision);
        // A check may find the revision of a job that died before it reached the other stores.
        if self.revision != CHECK || listing.is_some_and(|now| ![Some(0), Some(now.revision)].contains(&revision)) {
            state.check_keys_placed((done.vault, done.session), done.placed)?;
            state.owe_keys(done.vault, done.placed);
        }
        state.note_slots(done.vault, done.session, listing);
        if !self.key.is_empty() {
            state
                .vaults
                .change(&done.vault, |vault| vault.spec.key.clone_from(&self.key));
            // This makes workers fetch the new key.
            state.clock.vaults = state.clock.applied;
        }
        Ok(AttemptEnding::Done(counts))
    }
}
