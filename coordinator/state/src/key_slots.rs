//! Changes the secrets that the cluster holds for a vault. [`VaultKeys`] is the row.

use serde::{Deserialize, Serialize};
pub use tresor_coordinator_base::key_slots::*;
use tresor_vocabulary::ids::{JobId, SessionId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};

use super::audit::vault_name;
use super::command::{JobSpec, VaultOrigin, VaultSpec, Work};
use super::entry::Actor;
use super::reply::{Refusal, Reply};
use super::texts::{check_blob, check_count};
use super::work::KeysJob;
use super::{State, Table};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum KeyChange {
    /// Like `AddVault` or `AddStandby`, with a key manager's secret.
    AddVault {
        spec: Box<VaultSpec>,
        is_standby: bool,
        secret: SlotSecret,
    },
    /// Queues a key job, and keeps the secrets that it may find in the slots.
    Job(KeysJob, Vec<SlotSecret>),
    /// Adds secrets of existing slots.
    Import(Vec<SlotSecret>),
    AllowSingle,
    Lock(bool),
}

impl KeyChange {
    pub(super) fn audit(&self, state: &State, vault: VaultId) -> (&'static str, String) {
        let name = vault_name(state, vault);
        match self {
            Self::AddVault {
                spec,
                is_standby,
                secret,
            } => (
                if *is_standby { "add standby" } else { "add vault" },
                format!("{} at {} with key manager {}", spec.name, spec.url, secret.manager),
            ),
            Self::Job(job, _) if job.revision == CHECK => ("check keys", name),
            Self::Job(job, _) => ("change keys", format!("{name}: {}", job.what)),
            Self::Import(_) => ("import key", name),
            Self::AllowSingle => ("confirm single key", name),
            Self::Lock(true) => ("lock vault", name),
            Self::Lock(false) => ("unlock vault", name),
        }
    }
}

impl State {
    pub fn vault_keys(&self) -> &Table<VaultId, VaultKeys> {
        &self.vault_keys
    }

    /// The keys of a vault that this cluster opens only through key managers.
    pub fn managed_keys(&self, vault: VaultId) -> Option<&VaultKeys> {
        let keys = self
            .vault_keys
            .get(&vault)
            .filter(|keys| keys.managed().next().is_some())?;
        (!self.vaults.get(&vault)?.has_key()).then_some(keys)
    }

    /// ◆ Whether backups wait for a second full slot. Otherwise one deleted key would destroy them all.
    pub fn lacks_second_key(&self, vault: VaultId) -> bool {
        let keys = self.managed_keys(vault).filter(|_| holds(Rule::SecondSlot));
        keys.is_some_and(|keys| !keys.allows_single && !keys.is_adopted && !keys.listing.has_second_key())
    }

    /// Whether a job starts although its worker has no free permit. The removal of a leaked key must not wait for a backup.
    pub fn skips_permit(&self, spec: &JobSpec) -> bool {
        matches!(spec.work, Work::Keys(_)) && self.vault_keys.contains(&spec.vault)
    }

    pub fn open_key_job(&self, vault: VaultId) -> Option<(JobId, &KeysJob)> {
        self.open_jobs().find_map(
            |id| match &self.jobs.get(&id).filter(|job| job.spec.vault == vault)?.spec.work {
                Work::Keys(job) => Some((id, job)),
                _ => None,
            },
        )
    }

    pub(super) fn change_keys(&mut self, actor: &Actor, vault: VaultId, change: &KeyChange) -> Result<Reply, Refusal> {
        let (index, mut reply) = (self.clock.applied, Reply::Done);
        let mut keys = self.vault_keys.get(&vault).cloned().unwrap_or_default();
        if !matches!(change, KeyChange::AddVault { .. }) {
            self.readable_vault(vault)?;
        }
        match change {
            KeyChange::AddVault {
                spec,
                is_standby,
                secret,
            } => {
                check_blob("secret", &secret.wrapped)?;
                let spec = VaultSpec {
                    vault,
                    ..VaultSpec::clone(spec)
                };
                reply = match is_standby {
                    true => self.add_standby(index, &spec)?,
                    false => self.add_vault(index, actor, &spec)?,
                };
                keys.is_adopted = spec.origin == VaultOrigin::TakeOver;
                keys.add(secret);
            }
            KeyChange::Job(_, secrets) | KeyChange::Import(secrets) => {
                if self.is_standby(vault) {
                    // No job reads a standby's slots, so nothing else would drop the old secrets.
                    keys.secrets.clear();
                    keys.is_adopted = true;
                }
                for secret in secrets {
                    check_blob("secret", &secret.wrapped)?;
                    keys.add(secret);
                }
                check_count("secrets", keys.secrets.len(), SECRETS_MAX)?;
                // Two changes would write the same revision. A check only reads, and gives way.
                let open = self.open_key_job(vault).map(|(id, job)| (id, job.revision == CHECK));
                if let Some((job, false)) = open {
                    return Err(Refusal::exists("job", job));
                }
                if let KeyChange::Job(job, _) = change {
                    let spec = JobSpec::at_once(vault, Work::Keys(job.clone()), self.clock.now);
                    reply = self.enqueue(
                        index,
                        actor,
                        &JobSpec {
                            priority: i32::MAX,
                            ..spec
                        },
                    )?;
                } else {
                    self.set_platform_key(vault, &keys);
                }
                open.into_iter().for_each(|(check, _)| self.abort(check));
                if !matches!(change, KeyChange::Job(job, _) if job.revision == CHECK) {
                    (keys.is_listed, keys.changed) = (false, index);
                }
            }
            KeyChange::AllowSingle => keys.allows_single = true,
            KeyChange::Lock(is_locked) => keys.is_locked = *is_locked,
        }
        self.put_keys(vault, keys);
        Ok(reply)
    }

    /// Takes the result of a key job. A job that has written a command's revision reports no slots.
    pub(super) fn note_slots(&mut self, vault: VaultId, session: SessionId, listing: Option<&SlotListing>) {
        let Some(mut keys) = self.vault_keys.get(&vault).cloned() else {
            return;
        };
        // ◆ A listing from before another change would drop that change's secret.
        match listing.filter(|_| keys.changed < session.0) {
            Some(listing) => {
                let mut stores = self.stores.get(&vault).into_iter().flat_map(|row| row.stores.keys());
                let has_lagging_store = stores.any(|number| self.old_keys_since(vault, *number).is_some());
                keys.settle(listing, has_lagging_store, self.clock.now);
                self.set_platform_key(vault, &keys);
            }
            None => keys.is_listed = false,
        }
        keys.changed = self.clock.applied;
        self.put_keys(vault, keys);
    }

    /// Gives a salvaged state secrets that it may lack, the newest last. The first key job drops those without a slot.
    pub fn salvage_secrets(&mut self, vault: VaultId, secrets: &[SlotSecret]) {
        let adopted = || VaultKeys {
            is_adopted: true,
            ..VaultKeys::default()
        };
        let mut keys = self.vault_keys.get(&vault).cloned().unwrap_or_else(adopted);
        secrets.iter().for_each(|secret| keys.add(secret));
        keys.is_listed = false;
        self.set_platform_key(vault, &keys);
        self.vault_keys.insert(vault, keys);
    }

    fn set_platform_key(&mut self, vault: VaultId, keys: &VaultKeys) {
        let own = keys.current().find(|secret| secret.manager.is_empty());
        self.vaults.change(&vault, |row| {
            row.spec.key = own.map(|secret| secret.wrapped.clone()).unwrap_or_default();
        });
    }

    fn put_keys(&mut self, vault: VaultId, keys: VaultKeys) {
        self.vault_keys.insert(vault, keys);
        // This makes workers fetch the keys again.
        self.clock.vaults = self.clock.applied;
        self.catalogue_falls_behind(vault);
    }
}
