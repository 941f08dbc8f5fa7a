//! Key slots of a cluster's vaults. A worker drafts and writes each revision, because coordinators never access a store.
//!
//! Every call to a key manager comes before the log entry. So a program that fails, hangs or lies changes no key.

use bytes::Bytes;
use tresor_coordinator_leader::capabilities::{self, Capabilities};
use tresor_coordinator_state::command::{Command, CommandKind as Kind, VaultOrigin, VaultSpec, Work};
use tresor_coordinator_state::entry::{Actor, IdempotencyKey, Time};
use tresor_coordinator_state::key_slots::{CHECK, KeyChange, SlotSecret};
use tresor_coordinator_state::reply::Refusal;
use tresor_coordinator_state::site::{Pairing, SiteObservation};
use tresor_coordinator_state::work::KeysJob;
use tresor_coordinator_state::{State, Subject};
use tresor_coordinator_view::{fields, keys, resolve};
use tresor_proto::v1;
use tresor_vocabulary::ids::{VaultId, hex, random_bytes};
use tresor_vocabulary::key_file;
use tresor_vocabulary::key_manager::{ManagedKey, STANDBY_SLOT, Secret, secret_id};
use tresor_vocabulary::values::{AuditAction, KeyGrant, SlotAction, SlotKind};

use super::lending::{secret, vault_id};
use super::vaults::read_key_file;
use crate::rpc::caller::Caller;
use crate::rpc::context::{Services, made_before};
use crate::rpc::refused::{Answer, Refused};

/// How many wrapped secrets of a store are tried.
const CANDIDATES_MAX: usize = 4;

pub(super) fn vault_of(managed: Option<&v1::ManagedSlots>) -> Answer<VaultId> {
    vault_id("managed.vault", managed.map_or(&[], |managed| &managed.vault))
}

impl Services {
    /// Refuses a caller's job that would only wait for a key.
    pub(super) fn check_keys(&self, state: &State, vault: VaultId, work: &Work) -> Answer<()> {
        if work.reach().needs_key() && *work != Work::Delete {
            self.check_unlocked(state, vault)?;
        }
        if let Some(copy) = work.backup_copy() {
            self.check_unlocked(state, copy.source_vault)?;
        }
        let warning = keys::single_key(state, vault).filter(|_| !work.items().is_empty());
        warning.map_or(Ok(()), |warning| Err(Refused::held(warning.why, warning.cure)))
    }

    pub(super) fn check_unlocked(&self, state: &State, vault: VaultId) -> Answer<()> {
        let presence = self.known();
        match keys::failures(state, &presence, vault).first() {
            Some(warning) if presence.lacks_key(state, vault) => Err(Refused::Key(warning.to_string())),
            _ => Ok(()),
        }
    }

    fn check_upgraded(&self, state: &State) -> Answer<()> {
        let older = capabilities::unready(state, &self.known(), Capabilities::ALL, self.clock.monotonic_ms());
        match older.is_empty() || !state.vault_keys().is_empty() {
            true => Ok(()),
            false => Err(Refused::held(
                format!(
                    "these hosts run an older version, or have not reported yet: {}",
                    older.join(", ")
                ),
                "upgrade them first",
            )),
        }
    }

    /// Has a key manager wrap a new secret, or unwrap one of `existing`. The leader then lends it.
    async fn managed_secret(
        &self,
        vault: VaultId,
        manager: &str,
        existing: Option<&[Bytes]>,
    ) -> Answer<(SlotSecret, Secret)> {
        manager
            .parse::<ManagedKey>()
            .map_err(|rule| Refused::invalid("key_manager", rule))?;
        let at_ms = self.clock.monotonic_ms();
        let mut found = Err(String::from("the vault has no slot of a key manager"));
        if existing.is_none() {
            let secret = Secret::new(random_bytes());
            found = self
                .loans
                .run(manager, move |programs, key| {
                    Ok((programs.wrap(key, vault, &secret)?, secret))
                })
                .await;
        }
        for wrapped in existing.unwrap_or_default().iter().take(CANDIDATES_MAX) {
            if found.is_err() {
                found = self
                    .loans
                    .unwrap(vault, manager, wrapped)
                    .await
                    .map(|secret| (wrapped.to_vec(), secret));
            }
        }
        let (wrapped, secret) = found.map_err(Refused::Key)?;
        let id = secret_id(vault, &secret);
        self.note_unwrap((vault, id, self.handle.me()), at_ms, Ok(Some(secret.clone())));
        Ok((
            SlotSecret {
                id,
                manager: manager.to_owned(),
                wrapped,
                pending_since: None,
            },
            secret,
        ))
    }

    fn platform_secret(&self, vault: VaultId, secret: &Secret) -> Answer<SlotSecret> {
        Ok(SlotSecret {
            id: secret_id(vault, secret),
            manager: String::new(),
            wrapped: self.wrapped_key(vault, secret)?,
            pending_since: None,
        })
    }

    /// The platform's key of a vault, if it has one. Each change names it, so that the job's result says whether it still has a slot.
    fn logged_secret(&self, state: &State, vault: VaultId) -> Answer<Option<SlotSecret>> {
        let row = state
            .vaults()
            .get(&vault)
            .filter(|row| row.has_key() && !state.is_standby(vault));
        row.map(|row| self.platform_secret(vault, &secret(&self.logged_key(vault, &row.spec.key)?)?))
            .transpose()
    }

    pub(super) async fn add_managed(
        &self,
        caller: &Caller,
        key: &[u8],
        spec: VaultSpec,
        is_standby: bool,
        managed: &v1::ManagedSlots,
    ) -> Answer<Subject> {
        self.look(|state| self.check_upgraded(state)).await?;
        let (vault, _turn) = (spec.vault, self.loans.turn(spec.vault).await);
        let existing = (spec.origin == VaultOrigin::TakeOver).then_some(managed.wrapped.as_slice());
        let (secret, _) = self.managed_secret(vault, &managed.key_manager, existing).await?;
        let change = KeyChange::AddVault {
            spec: Box::new(spec),
            is_standby,
            secret,
        };
        let made = self
            .change(caller, Kind::Keys, key, |_| Ok(Command::Keys { vault, change }))
            .await;
        self.publish_loans();
        made
    }

    async fn vault_for_keys(&self, name: &str) -> Answer<VaultId> {
        self.look(|state| {
            self.check_upgraded(state)?;
            Ok(resolve::vault(state, name)?)
        })
        .await
    }

    pub(crate) async fn check_key_access(
        &self,
        caller: &Caller,
        message: v1::CheckKeyAccessRequest,
    ) -> Answer<v1::Vault> {
        let vault = self.look(|state| Ok(resolve::vault(state, &message.vault)?)).await?;
        let _turn = self.loans.turn(vault).await;
        self.check_access(vault, true).await;
        self.get_vault(caller, v1::GetVaultRequest { name: message.vault })
            .await
    }

    pub(crate) async fn list_key_managers(
        &self,
        _: &Caller,
        _: v1::ListKeyManagersRequest,
    ) -> Answer<v1::ListKeyManagersResponse> {
        let names = self.loans.installed().await;
        Ok(v1::ListKeyManagersResponse { names })
    }

    pub(crate) async fn confirm_single_key(
        &self,
        caller: &Caller,
        message: v1::ConfirmSingleKeyRequest,
    ) -> Answer<v1::Empty> {
        let (vault, change) = (self.vault_for_keys(&message.vault).await?, KeyChange::AllowSingle);
        self.change(caller, Kind::Keys, &message.idempotency_key, |_| {
            Ok(Command::Keys { vault, change })
        })
        .await?;
        Ok(v1::Empty {})
    }

    pub(crate) async fn import_key(&self, caller: &Caller, message: v1::ImportKeyRequest) -> Answer<v1::Empty> {
        let vault = self.vault_for_keys(&message.vault).await?;
        let _turn = self.loans.turn(vault).await;
        let new = match &message.managed {
            Some(managed) => {
                self.managed_secret(vault, &managed.key_manager, Some(&managed.wrapped))
                    .await?
                    .0
            }
            None => match read_key_file(&message.key_file)? {
                (of, secret) if of == vault => self.platform_secret(vault, &secret)?,
                _ => return Err(Refused::invalid("key_file", "belongs to another vault")),
            },
        };
        let build = |state: &State| {
            let change = KeyChange::Import(self.logged_secret(state, vault)?.into_iter().chain([new]).collect());
            Ok(Command::Keys { vault, change })
        };
        self.change(caller, Kind::Keys, &message.idempotency_key, build).await?;
        self.publish_loans();
        Ok(v1::Empty {})
    }

    pub(crate) async fn change_key_slot(&self, caller: &Caller, message: v1::ChangeKeySlotRequest) -> Answer<v1::Job> {
        let (key, mut change) = (
            fields::key(&message.idempotency_key)?,
            message.change.unwrap_or_default(),
        );
        let action = change
            .action()
            .ok_or_else(|| fields::not_one_of("change.action", &change.action, &SlotAction::WORDS))?;
        fields::line("change.slot", change.slot.clone(), 200)?;
        let opener = (!message.key.is_empty()).then(|| secret(&message.key)).transpose()?;
        let vault = self.vault_for_keys(&message.vault).await?;
        let _turn = self.loans.turn(vault).await;
        let (made, open) = self.handle.read(|state| {
            (
                made_before(state, Kind::Keys, &key),
                state.open_key_job(vault).map(|(id, job)| (id, job.revision == CHECK)),
            )
        });
        match (made, open) {
            (Some(made), _) => return self.job_of(made, "keys"),
            (_, Some((job, false))) => return Err(Refusal::exists("job", job).into()),
            _ => {}
        }
        // ◆ After a removal, only the other secrets open the vault. So the key managers must give them now.
        self.check_access(vault, action == SlotAction::Remove).await;
        if action == SlotAction::Check {
            return self.job_of(self.list_slots(caller.actor.clone(), key, vault, opener).await?, "keys");
        }
        let (mut new, mut managed) = (None, None);
        if action == SlotAction::Remove {
            self.handle
                .read(|state| self.check_removal(state, vault, &change.slot))?;
        } else if change.secret.is_empty() && action != SlotAction::Upgrade {
            let (own, secret) = self.new_secret(vault, &change, message.key_manager).await?;
            managed = (!own.manager.is_empty()).then(|| v1::ManagedSecret {
                key_manager: own.manager.clone(),
                wrapped: own.wrapped.clone().into(),
            });
            (change.kind, change.grant, change.secret) = ("file".into(), KeyGrant::Full.into(), secret.to_vec().into());
            new = Some(SlotSecret {
                pending_since: Some(self.handle.read(|state| self.now(state))),
                ..own
            });
        }
        let work = v1::KeysWork {
            name: hex(&key),
            change: Some(change),
            managed,
            ..Default::default()
        };
        self.job_of(
            self.queue_key_job((caller.actor.clone(), key), vault, work, new, opener)
                .await?,
            "keys",
        )
    }

    /// Queues a job that adds a key slot for the standby site, under the vault's key manager if it has one.
    ///
    /// This cluster does not keep the secret, so no change of its own keys affects the standby.
    /// The slot opens no more than the export of the cluster's secret, which needs no approval. So the coordinator queues the job.
    pub(super) async fn add_standby_slot(
        &self,
        caller: &Caller,
        vault: VaultId,
        name: &str,
        deadline: Option<Time>,
    ) -> Answer<v1::VaultKeyFile> {
        self.look(|state| self.check_upgraded(state)).await?;
        let _turn = self.loans.turn(vault).await;
        self.check_access(vault, false).await;
        let (slot, manager) = self.handle.read(|state| {
            let keys = state.vault_keys().get(&vault).filter(|keys| keys.is_listed);
            let keys = keys.ok_or_else(|| {
                Refused::held(
                    "the cluster has not read the vault's key slots",
                    "`tresor vault key list` reads them",
                )
            })?;
            let further = (2..=keys.listing.slots.len() + 1).map(|number| format!("{STANDBY_SLOT}-{number}"));
            let mut names = std::iter::once(STANDBY_SLOT.to_owned()).chain(further);
            let slot = names.find(|name| keys.listing.slots.iter().all(|slot| slot.name != *name));
            let manager = state.managed_keys(vault).and_then(|keys| keys.managed().next());
            Ok::<_, Refused>((
                slot.expect("there are more names than slots"),
                manager.map(|secret| secret.manager.clone()),
            ))
        })?;
        let (secret, managed) = match manager {
            Some(key_manager) => {
                let (kept, secret) = self.managed_secret(vault, &key_manager, None).await?;
                (
                    secret,
                    Some(v1::ManagedSecret {
                        key_manager,
                        wrapped: kept.wrapped.into(),
                    }),
                )
            }
            None => (Secret::new(random_bytes()), None),
        };
        // The deadline enters the log before the slot exists, so that no crash leaves the slot without it.
        let pairing = SiteObservation::Pairing(slot.clone(), deadline.map(Pairing::ConfirmBy));
        self.observe_site(vault, pairing).await?;
        // The key leaves only after the audit trail has the entry.
        let note = Command::audit_note(AuditAction::ExportKey, format!("vault {name}, key slot {slot}"));
        self.handle.change(caller.actor.clone(), None, note).await?;
        let wrapped = managed.as_ref().map(|managed| v1::ManagedSlots {
            key_manager: managed.key_manager.clone(),
            vault: vault.0.to_vec().into(),
            wrapped: vec![managed.wrapped.clone()],
        });
        let text = match managed {
            Some(_) => String::new(),
            None => key_file::write(vault, &secret).to_string(),
        };
        let change = v1::SlotChange {
            action: SlotAction::Add.into(),
            slot: slot.clone(),
            kind: SlotKind::File.into(),
            grant: KeyGrant::Full.into(),
            secret: secret.to_vec().into(),
            ..Default::default()
        };
        let key: IdempotencyKey = random_bytes();
        let work = v1::KeysWork {
            name: hex(&key),
            change: Some(change),
            managed,
            ..Default::default()
        };
        let job = self
            .queue_key_job((Actor::Member(self.handle.me()), key), vault, work, None, None)
            .await?;
        Ok(v1::VaultKeyFile {
            text,
            slot,
            managed: wrapped,
            job: Some(self.job_of(job, "keys")?),
            confirm_by: deadline.map(|at| at.to_string()).unwrap_or_default(),
        })
    }

    fn check_removal(&self, state: &State, vault: VaultId, slot: &str) -> Answer<()> {
        let Some(keys) = state.vault_keys().get(&vault) else {
            return Ok(());
        };
        let checks = &self.known().key_checks;
        let (goes, stay): (Vec<_>, Vec<_>) = keys
            .current()
            .partition(|secret| keys.listing.slot_of(secret).is_some_and(|of| of.name == slot));
        let errors = stay
            .iter()
            .map(|secret| checks.get(&(vault, secret.id, self.handle.me()))?.error.clone());
        match errors.collect::<Option<Vec<_>>>().unwrap_or_default().first() {
            Some(error) if !goes.is_empty() => Err(Refused::Key(format!(
                "the vault needs key slot {slot}, because {error}"
            ))),
            _ => Ok(()),
        }
    }

    /// Makes a secret that the cluster holds.
    async fn new_secret(
        &self,
        vault: VaultId,
        change: &v1::SlotChange,
        manager: String,
    ) -> Answer<(SlotSecret, Secret)> {
        let keys = self
            .handle
            .read(|state| state.vault_keys().get(&vault).cloned())
            .unwrap_or_default();
        let old = keys.current().find(|secret| {
            keys.listing
                .slot_of(secret)
                .is_some_and(|slot| slot.name == change.slot)
        });
        match (manager.as_str(), old) {
            ("", Some(old)) if old.manager.is_empty() => {
                let secret = self
                    .key
                    .rotated_vault_key(vault, keys.listing.revision.saturating_add(1));
                Ok((self.platform_secret(vault, &secret)?, secret))
            }
            ("", Some(old)) => self.managed_secret(vault, &old.manager, None).await,
            ("", None) => Err(Refused::held(
                format!("the secret of key slot {:?} is not held here", change.slot),
                "add another slot, then remove this one",
            )),
            (manager, _) => self.managed_secret(vault, manager, None).await,
        }
    }

    /// Queues a job that reads the slots. The caller has the vault's turn.
    pub(crate) async fn list_slots(
        &self,
        actor: Actor,
        key: IdempotencyKey,
        vault: VaultId,
        opener: Option<Secret>,
    ) -> Answer<Subject> {
        let change = Some(v1::SlotChange {
            action: SlotAction::Check.into(),
            ..Default::default()
        });
        let work = v1::KeysWork {
            name: CHECK.into(),
            change,
            ..Default::default()
        };
        self.queue_key_job((actor, key), vault, work, None, opener).await
    }

    pub(super) async fn queue_key_job(
        &self,
        (actor, key): (Actor, IdempotencyKey),
        vault: VaultId,
        work: v1::KeysWork,
        new: Option<SlotSecret>,
        opener: Option<Secret>,
    ) -> Answer<Subject> {
        let (logged, opener) = self.handle.read(|state| {
            // After a killed change, only its pending secret may open the vault.
            let pending = self
                .own_keys(state, vault)
                .pop()
                .filter(|_| self.known().lacks_key(state, vault));
            let opener = opener.or_else(|| secret(&pending?).ok());
            if opener.is_none() {
                self.check_unlocked(state, vault)?;
            }
            Ok::<_, Refused>((self.logged_secret(state, vault)?, opener))
        })?;
        let what = work.change.iter().map(|change| {
            if change.action() == Some(SlotAction::Upgrade) {
                return String::from("upgrade to format 2");
            }
            format!(
                "{} {}key slot {}{}",
                change.action,
                if change.compromised { "compromised " } else { "" },
                change.slot,
                if change.action() == Some(SlotAction::Add) {
                    format!(" ({}, {})", change.kind, change.grant)
                } else {
                    String::new()
                }
            )
        });
        let job = KeysJob {
            revision: work.name.clone(),
            what: what.collect(),
            key: Vec::new(),
        };
        // A worker may ask for the job as soon as the log has it.
        self.loans.keep_change(vault, work, opener);
        self.publish_loans();
        let change = KeyChange::Job(job, logged.into_iter().chain(new).collect());
        self.handle
            .change(actor, Some(key), Command::Keys { vault, change })
            .await?;
        let made = self.handle.read(|state| made_before(state, Kind::Keys, &key));
        made.ok_or(Refused::Bug("an answer that was just given is not remembered"))
    }
}
