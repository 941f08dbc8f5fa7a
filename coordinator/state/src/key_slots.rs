//! What the log knows of a vault's key slots, and the secrets that the cluster holds for them.
//!
//! ◆ A new secret enters the log before any revision needs it. An old one leaves only after a job has read a revision without it.
//! Leases carry all of them, so a kill at any step of a rotation locks nobody out.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{check_blob, check_count};
use tresor_vocabulary::ids::{JobId, SessionId, VaultId};
use tresor_vocabulary::key_manager::SecretId;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_vocabulary::values::{AuditAction, KeyGrant, SlotKind};

use super::audit::vault_name;
use super::command::{JobSpec, VaultOrigin, VaultSpec, Work};
use super::entry::{Actor, Time};
use super::work::KeysJob;
use super::{State, Table};

/// The first log version with key slots.
pub const KEYS_FORM: u16 = 15;
/// Most secrets of a vault. Each of a key manager costs four calls an hour.
pub const SECRETS_MAX: usize = 16;
/// How long the secret of a failed change stays, in milliseconds. The write of a lost worker may still arrive.
const PENDING_MS: i64 = 3600 * 1000;
/// The `revision` of a key job that only reads the slots.
pub const CHECK: &str = "check";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VaultKeys {
    /// The newest comes first.
    pub secrets: Vec<SlotSecret>,
    pub listing: SlotListing,
    /// Nothing has changed the slots or secrets since `listing` was read.
    pub is_listed: bool,
    /// The owner has declined a second full slot.
    pub allows_single: bool,
    /// Another cluster or home made the vault. A failover must not end its backups, so they never wait for a second slot.
    pub is_adopted: bool,
    /// The leader has no secret from a key manager, so workers have wiped the keys.
    pub is_locked: bool,
    /// The log index of the last change.
    pub changed: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotSecret {
    pub id: SecretId,
    /// `NAME:KEY` of the key manager that wraps it. Empty: the cluster key does.
    pub manager: String,
    pub wrapped: Vec<u8>,
    /// Set while the main store has no slot for it.
    pub pending_since: Option<Time>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotListing {
    pub revision: u32,
    pub generation: u32,
    pub slots: Vec<ListedSlot>,
    /// Replaced revisions that the store has not deleted.
    pub old_revisions: u32,
    /// The vault has format 2.
    pub is_upgraded: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedSlot {
    pub name: String,
    pub kind: String,
    pub grant: String,
    pub created_at: String,
    pub manager: String,
    pub secret: Option<SecretId>,
}

impl SlotSecret {
    fn is_awaited(&self, now: Time) -> bool {
        self.pending_since.is_some_and(|since| now.since(since) < PENDING_MS)
    }
}

impl SlotListing {
    pub fn slot_of(&self, secret: &SlotSecret) -> Option<&ListedSlot> {
        self.slots.iter().find(|slot| slot.secret == Some(secret.id))
    }

    /// Whether the vault survives the loss of one key. Two slots of one managed key count once.
    pub fn has_second_key(&self) -> bool {
        let full = self
            .slots
            .iter()
            .filter(|slot| KeyGrant::of(&slot.grant) == Some(KeyGrant::Full));
        BTreeSet::from_iter(full.map(|slot| (&slot.manager, slot.manager.is_empty().then_some(&slot.name)))).len() > 1
    }
}

impl VaultKeys {
    /// The secrets of slots that are believed to exist.
    pub fn current(&self) -> impl Iterator<Item = &SlotSecret> {
        self.secrets.iter().filter(|secret| secret.pending_since.is_none())
    }

    pub fn managed(&self) -> impl Iterator<Item = &SlotSecret> {
        self.current().filter(|secret| !secret.manager.is_empty())
    }

    /// Whether a job should read the slots.
    pub fn needs_listing(&self, now: Time) -> bool {
        !self.is_listed
            || self
                .secrets
                .iter()
                .any(|secret| secret.pending_since.is_some() && !secret.is_awaited(now))
    }

    pub fn add(&mut self, secret: &SlotSecret) {
        self.secrets.retain(|known| known.id != secret.id);
        self.secrets.insert(0, secret.clone());
    }

    /// Forgets a recovery kit's secret once a newer secret has a slot. Otherwise revoking a key manager's key would not lock the vault.
    fn drop_replaced_kit(&mut self) {
        let newest = self.current().next().map(|secret| secret.id);
        let is_kit = |secret: &SlotSecret| {
            self.listing
                .slot_of(secret)
                .is_some_and(|slot| SlotKind::of(&slot.kind) == Some(SlotKind::Kit))
        };
        self.secrets
            .retain(|secret| Some(secret.id) == newest || !is_kit(secret));
    }

    /// Takes what a job has read, and drops the secrets that open no slot.
    /// ◆ While another store has an older revision, all secrets stay. Otherwise the loss of the main store would lock the cluster out.
    pub fn settle(&mut self, listing: &SlotListing, has_lagging_store: bool, now: Time) {
        // If no secret fits, the job has used a command's key. The store may have been rolled back, so nothing is dropped.
        if self.secrets.iter().any(|secret| listing.slot_of(secret).is_some()) {
            self.secrets.retain_mut(|secret| {
                let has_slot = listing.slot_of(secret).is_some();
                if has_lagging_store {
                    secret.pending_since = Some(now);
                }
                secret.pending_since.take_if(|_| has_slot);
                has_slot || secret.is_awaited(now)
            });
        }
        (self.listing, self.is_listed) = (listing.clone(), true);
    }
}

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
    pub(super) fn audit(&self, state: &State, vault: VaultId) -> (AuditAction, String) {
        let name = vault_name(state, vault);
        match self {
            Self::AddVault {
                spec,
                is_standby,
                secret,
            } => (
                if *is_standby {
                    AuditAction::AddStandby
                } else {
                    AuditAction::AddVault
                },
                format!("{} at {} with key manager {}", spec.name, spec.url, secret.manager),
            ),
            Self::Job(job, _) if job.revision == CHECK => (AuditAction::CheckKeys, name),
            Self::Job(job, _) => (AuditAction::ChangeKeys, format!("{name}: {}", job.what)),
            Self::Import(_) => (AuditAction::ImportKey, name),
            Self::AllowSingle => (AuditAction::ConfirmSingleKey, name),
            Self::Lock(true) => (AuditAction::LockVault, name),
            Self::Lock(false) => (AuditAction::UnlockVault, name),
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
                if self.tracks_protections() && !has_lagging_store {
                    keys.drop_replaced_kit();
                }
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
