//! Adds, shows and removes vaults. A worker's job creates or claims a new vault.

use tresor_coordinator_leader::pass;
use tresor_coordinator_security::Purpose;
use tresor_coordinator_state::State;
use tresor_coordinator_state::access::AccessChange;
use tresor_coordinator_state::command::{Command, CommandKind as Kind, VaultOrigin, VaultSpec, Work};
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::rows::{Vault, VaultState};
use tresor_coordinator_view::error::found;
use tresor_coordinator_view::{convert, fields, resolve};
use tresor_proto::v1;
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::key_file;
use zeroize::Zeroizing;

use super::keys;
use super::lending;
use crate::rpc::caller::Caller;
use crate::rpc::context::{Services, changed};
use crate::rpc::page::Page;
use crate::rpc::refused::{Answer, Refused};

/// Maximum length of a region label, in bytes.
const REGION_MAX: usize = 64;

/// Parses a key file into its vault id and key. Errors never quote the file.
pub(super) fn read_key_file(bytes: &[u8]) -> Answer<(VaultId, Zeroizing<[u8; 32]>)> {
    let wrong = |why: &str| Refused::invalid("key_file", why);
    if bytes.len() > key_file::LENGTH_MAX {
        return Err(wrong("is too long for a key file"));
    }
    let text = std::str::from_utf8(bytes).map_err(|_| wrong("this is not a key file"))?;
    key_file::read(text).map_err(wrong)
}

impl Services {
    /// Registers a vault, and returns the job that creates or claims it.
    pub(crate) async fn create_vault(&self, caller: &Caller, message: v1::CreateVaultRequest) -> Answer<v1::Job> {
        let key = fields::key(&message.idempotency_key)?;
        let url = fields::store_url("url", &message.url)?;
        let region = fields::line("region", message.region, REGION_MAX)?;
        let profile = fields::profile(&message.profile)?;
        let (vault, secret, origin) = match (message.take_over, message.key_file.as_ref()) {
            (false, []) if message.managed.is_some() => (VaultId::random(), None, VaultOrigin::Make),
            (true, []) if message.managed.is_some() => {
                (keys::vault_of(message.managed.as_ref())?, None, VaultOrigin::TakeOver)
            }
            _ if message.managed.is_some() => {
                return Err(Refused::invalid("key_file", "must be empty with a key manager"));
            }
            // The key stays with the command that lends it.
            (take_over, []) if !message.lent.is_empty() => {
                let vault = lending::lent_vault(self, &message.lent)?;
                let origin = match take_over {
                    true => VaultOrigin::TakeOver,
                    false => VaultOrigin::Make,
                };
                (vault, None, origin)
            }
            (true, []) => return Err(Refused::invalid("key_file", "is needed to take a vault over")),
            (true, file) => {
                let (vault, secret) = read_key_file(file)?;
                (vault, Some(secret), VaultOrigin::TakeOver)
            }
            (false, []) => {
                let vault = VaultId::random();
                (vault, Some(self.key.vault_key(vault)), VaultOrigin::Make)
            }
            // The caller has saved the key, and the job creates the vault with it. If the caller created the vault, the job checks that it is unused.
            (false, file) => {
                let (vault, secret) = read_key_file(file)?;
                (vault, Some(secret), VaultOrigin::Make)
            }
        };
        if origin == VaultOrigin::TakeOver && !profile.is_empty() {
            return Err(Refused::invalid(
                "profile",
                "comes from the vault that you take over; leave it out",
            ));
        }
        if origin == VaultOrigin::TakeOver {
            self.await_log_version_of_new_cluster().await;
        }
        let wrapped = secret.map(|secret| self.wrapped_key(vault, &secret)).transpose()?;
        let spec = VaultSpec {
            vault,
            name: message.name,
            url,
            region,
            profile,
            origin,
            key: wrapped.unwrap_or_default(),
        };
        if let Some(managed) = &message.managed {
            return self.job_of(self.add_managed(caller, &key, spec, false, managed).await?, "claim");
        }
        let made = self
            .change(caller, Kind::AddVault, &key, |_| Ok(Command::AddVault(spec)))
            .await?;
        self.job_of(made, "claim")
    }

    /// ◆ Only a log with damage tables records the points that a takeover misses.
    ///
    /// A worker that registers before all coordinators have reported their versions raises the log with its next heartbeat.
    async fn await_log_version_of_new_cluster(&self) {
        const POLL_MS: u64 = 200;
        let is_pending = |state: &State| {
            !state.has_damage_tables()
                && state.vaults().is_empty()
                && state.members().len() > 1
                && !state.workers().is_empty()
        };
        let wait_ms = self.known().timing().beat_ms * 3 / 2;
        for _ in 0..wait_ms / POLL_MS {
            if !self.handle.read(is_pending) {
                return;
            }
            tokio::time::sleep(std::time::Duration::from_millis(POLL_MS)).await;
        }
    }

    /// Wraps a vault's key for storage in the log.
    pub(super) fn wrapped_key(&self, vault: VaultId, secret: &[u8; 32]) -> Answer<Vec<u8>> {
        let wrapped = self.key.wrap_for_log(Purpose::VaultKey(vault), secret);
        wrapped.map_err(Refused::secrets(format!("wrap the key of vault {vault}")))
    }

    pub(crate) async fn get_vault(&self, caller: &Caller, message: v1::GetVaultRequest) -> Answer<v1::Vault> {
        // A key job may have unlocked the vault since the last tick.
        self.publish_loans();
        let (presence, holdings) = (self.presence(), self.holdings(caller).await?);
        self.look(|state| {
            let id = resolve::vault(state, &message.name)?;
            let row = found(state.vaults().get(&id), "vault", id)?;
            let whole = convert::vault(state, &presence, id, row);
            Ok(holdings
                .iter()
                .fold(whole, |whole, own| own.vault(&caller.scope, id, whole)))
        })
        .await
    }

    pub(crate) async fn get_vault_growth(&self, _: &Caller, message: v1::GetVaultRequest) -> Answer<v1::VaultGrowth> {
        let zone = tresor_vocabulary::zone::find(&self.cluster_zone()).unwrap_or(jiff::tz::TimeZone::UTC);
        self.look_long(move |services, state| {
            let vault = resolve::vault(state, &message.name)?;
            Ok(tresor_coordinator_view::growth::of(
                state,
                vault,
                &zone,
                services.now(state),
            ))
        })
        .await?
    }

    pub(crate) async fn set_quota(&self, caller: &Caller, message: v1::SetQuotaRequest) -> Answer<v1::Vault> {
        let bytes = Some(message.bytes).filter(|bytes| *bytes > 0);
        let build = |state: &State| {
            Ok(Command::Access(AccessChange::Quota(
                resolve::vault(state, &message.vault)?,
                bytes,
            )))
        };
        self.change(caller, Kind::Access, &message.idempotency_key, build)
            .await?;
        self.get_vault(caller, v1::GetVaultRequest { name: message.vault })
            .await
    }

    pub(crate) async fn set_storage_class(
        &self,
        caller: &Caller,
        message: v1::SetStorageClassRequest,
    ) -> Answer<v1::Vault> {
        let build = |state: &State| Ok(tresor_coordinator_view::stores::set_storage_class(state, &message)?);
        self.change(caller, Kind::SetStorageClass, &message.idempotency_key, build)
            .await?;
        self.get_vault(caller, v1::GetVaultRequest { name: message.vault })
            .await
    }

    pub(crate) async fn set_prices(&self, caller: &Caller, message: v1::SetPricesRequest) -> Answer<v1::Vault> {
        let build = |state: &State| Ok(tresor_coordinator_view::costs::set_prices(state, &message)?);
        self.change(caller, Kind::SetPrices, &message.idempotency_key, build)
            .await?;
        self.get_vault(caller, v1::GetVaultRequest { name: message.vault })
            .await
    }

    pub(crate) async fn list_vaults(
        &self,
        caller: &Caller,
        message: v1::ListVaultsRequest,
    ) -> Answer<v1::ListVaultsResponse> {
        let page = Page::<String>::read("vaults", &(), message.page_size, &message.page_token)?;
        let (presence, holdings) = (self.presence(), self.holdings(caller).await?);
        self.look(|state| {
            let rows = state
                .vaults_by_name()
                .filter(|(_, id)| holdings.as_ref().is_none_or(|own| own.has_vault(*id)));
            let (vaults, next_page_token) = page.fill_named(rows, |id| {
                let whole = convert::vault(state, &presence, id, state.vaults().get(&id)?);
                Some(
                    holdings
                        .iter()
                        .fold(whole, |whole, own| own.vault(&caller.scope, id, whole)),
                )
            });
            Ok(v1::ListVaultsResponse {
                vaults,
                next_page_token,
            })
        })
        .await
    }

    /// Queues a job that writes a new catalogue, if the newest is outdated. That job also checks doubtful point dates. Returns no job if none is due.
    pub(crate) async fn put_catalogue(
        &self,
        _: &Caller,
        message: v1::PutCatalogueRequest,
    ) -> Answer<v1::PutCatalogueResponse> {
        self.handle.barrier().await?;
        let (vault, command) = self.handle.read(|state| {
            let vault = resolve::vault(state, &message.vault)?;
            let lacks_changes = state.vaults().get(&vault).is_some_and(Vault::catalogue_is_behind);
            let is_due = lacks_changes || !state.undated(vault).is_empty();
            let is_begun = state.open_upkeep(vault, false).is_some();
            let command = (is_due && !is_begun).then(|| pass::catalogue(vault, state.now()));
            Ok::<_, Refused>((vault, command))
        })?;
        if let Some(command) = command {
            // The leader may have started one itself.
            self.handle.change_if_due(Actor::Cluster, command).await?;
        }
        let job = self.handle.read(|state| state.open_upkeep(vault, false));
        let job = job.map(|job| self.job_now(job)).transpose()?;
        Ok(v1::PutCatalogueResponse { job })
    }

    /// Permanently deletes a vault's data. Only standalone mode allows this, so that no cluster token can do it.
    pub(crate) async fn delete_vault(&self, caller: &Caller, message: v1::DeleteVaultRequest) -> Answer<v1::Job> {
        let key = fields::key(&message.idempotency_key)?;
        if !self.presence().is_of_home() {
            return Err(Refused::invalid(
                "name",
                "must name a vault of a home: a cluster deletes no data",
            ));
        }
        let begun = self
            .look(|state| Ok(state.open_deletion(resolve::vault(state, &message.name)?)))
            .await?;
        if let Some(job) = begun {
            return self.job_now(job);
        }
        let made = self
            .enqueue(caller, key, None, 0, |state| {
                Ok((resolve::vault(state, &message.name)?, Work::Delete))
            })
            .await?;
        self.job_of(made, "delete")
    }

    /// Removes a vault from the state, in batches if it has many points. Its objects stay in the store.
    pub(crate) async fn remove_vault(&self, caller: &Caller, message: v1::RemoveVaultRequest) -> Answer<v1::Empty> {
        let removing = self.change(caller, Kind::RemoveVault, &message.idempotency_key, |state| {
            let vault = resolve::vault(state, &message.name)?;
            Ok(Command::RemoveVault { vault })
        });
        let vault = changed!(Vault, removing.await?)?;
        let is_going = |state: &State| {
            let row = state.vaults().get(&vault);
            row.is_some_and(|row| row.state == VaultState::Removing)
        };
        while self.handle.read(is_going) {
            // The leader may remove the next batch itself.
            let next = Command::RemoveVault { vault };
            self.handle.change_if_due(Actor::Cluster, next).await?;
        }
        Ok(v1::Empty {})
    }
}
