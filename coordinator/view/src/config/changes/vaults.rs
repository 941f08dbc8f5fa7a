//! Compares the vaults of a configuration file, with their replicas.

use tresor_coordinator_state::access::AccessChange;
use tresor_coordinator_state::command::{Command, StoreChange, StoreSpec, VaultOrigin, VaultSpec};
use tresor_coordinator_state::rows::VaultState;
use tresor_proto::v1::{self, config_request::Request};
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::values::StoreRole;

use super::{Planned, Planner};
use crate::config::{export, file};
use crate::costs;
use crate::error::RequestError;
use crate::{fields, resolve, stores};

impl Planner<'_> {
    pub(super) fn vault(&mut self, entry: &file::Vault) -> Planned {
        self.once("vault", &entry.name)?;
        let (name, url) = (entry.name.clone(), fields::store_url("store", &entry.store)?);
        let (known, mut requests) = (self.state().vault_named(&name), Vec::new());
        let (id, before) = (
            known.unwrap_or(VaultId(self.new_id())),
            known.and_then(|id| export::vault(self.state(), id)),
        );
        if self
            .state()
            .vaults()
            .get(&id)
            .is_some_and(|row| row.state == VaultState::Claiming)
            && !self.presence.is_of_home()
        {
            let why =
                format!("vault {name} is not made yet; if its job has failed, run `tresor vault remove {name}` first");
            return Err(RequestError::invalid("store", why));
        }
        if let Some(spec) = self.state().vaults().get(&id).map(|row| &row.spec) {
            let manager = export::key_manager(self.state(), id);
            let fixed = [
                ("store", &url, &spec.url),
                ("region", &entry.region, &spec.region),
                ("profile", &entry.profile, &spec.profile),
                ("key_manager", &entry.key_manager, &manager),
            ];
            if let Some((field, _, is)) = fixed
                .into_iter()
                .find(|(_, wanted, is)| !wanted.is_empty() && wanted != is)
            {
                return Err(RequestError::invalid(
                    field,
                    format!("is {is:?} in vault {name}, and a file cannot change that"),
                ));
            }
        } else if self.presence.is_of_home() {
            return Err(RequestError::invalid(
                "name",
                "a home makes its vaults with `tresor vault create`",
            ));
        } else {
            let (region, profile) = (entry.region.clone(), fields::profile(&entry.profile)?);
            let key_manager = tresor_proto::some(entry.key_manager.clone());
            let parse = |text: &String| text.parse::<tresor_vocabulary::key_manager::ManagedKey>().map(drop);
            key_manager
                .iter()
                .try_for_each(parse)
                .map_err(|why| RequestError::invalid("key_manager", why.to_string()))?;
            let managed = key_manager.map(|key_manager| v1::ManagedSlots {
                key_manager,
                ..Default::default()
            });
            let request = v1::CreateVaultRequest {
                name: name.clone(),
                url: url.clone(),
                region: region.clone(),
                profile: profile.clone(),
                managed,
                ..Default::default()
            };
            requests.push(Request::CreateVault(request));
            self.apply(Command::AddVault(VaultSpec {
                vault: id,
                name: name.clone(),
                url,
                region,
                profile,
                origin: VaultOrigin::Make,
                key: vec![0],
            }))?;
        }
        if self.state().quota(id).map_or(0, |(quota, _)| quota) != entry.quota {
            self.apply(Command::Access(AccessChange::Quota(
                id,
                Some(entry.quota).filter(|quota| *quota > 0),
            )))?;
            requests.push(Request::SetQuota(v1::SetQuotaRequest {
                vault: name.clone(),
                bytes: entry.quota,
                ..Default::default()
            }));
        }
        requests.extend(self.storage_class(id, &name, &entry.store, &entry.storage_class)?);
        requests.extend(self.prices(id, &name, &entry.store, [&entry.prices, &entry.maintenance_budget])?);
        for replica in &entry.replicas {
            requests.extend(self.replica(id, &name, replica)?);
            requests.extend(self.storage_class(id, &name, &replica.store, &replica.storage_class)?);
            requests.extend(self.prices(
                id,
                &name,
                &replica.store,
                [&replica.prices, &replica.maintenance_budget],
            )?);
        }
        let listed = entry.replicas.len() + 1;
        if stores::messages(self.state(), id)
            .iter()
            .filter(|store| store.stays())
            .count()
            > listed
        {
            self.result.notes.push(format!(
                "vault {name} has more replicas than the file; only `tresor vault store remove` removes one"
            ));
        }
        let least = entry.write_quorum.max(1);
        if self
            .state()
            .stores()
            .get(&id)
            .map_or(1, |row| u32::from(row.least).max(1))
            != least
        {
            let written = self
                .state()
                .stores()
                .get(&id)
                .map_or(1, |row| row.written(|_, store| !store.follows));
            if least as usize > written {
                return Err(RequestError::invalid(
                    "write_quorum",
                    format!("exceeds the number of synchronous stores, {written}"),
                ));
            }
            self.apply(Command::SetLeast {
                vault: id,
                least: least as u16,
            })?;
            requests.push(Request::SetStore(v1::SetStoreRequest {
                vault: name.clone(),
                least,
                ..Default::default()
            }));
        }
        let mut after = export::vault(self.state(), id).unwrap_or_default();
        after.extend(
            (!entry.key_manager.is_empty())
                .then(|| ("key_manager".into(), toml::Value::from(&*entry.key_manager).to_string())),
        );
        self.compare("vault", &name, [before, Some(after)], requests);
        Ok(())
    }

    fn storage_class(&mut self, id: VaultId, vault: &str, store: &str, class: &str) -> Planned<Option<Request>> {
        let request = v1::SetStorageClassRequest {
            vault: vault.to_owned(),
            store: fields::store_url("store", store)?,
            storage_class: class.to_owned(),
            ..Default::default()
        };
        let command = stores::set_storage_class(self.state(), &request)?;
        let present = self.state().storage_class(id, &request.store);
        if matches!(command, Command::SetStorageClass { class, .. } if class == present) {
            return Ok(None);
        }
        self.apply(command)?;
        Ok(Some(Request::SetStorageClass(request)))
    }

    fn prices(&mut self, id: VaultId, vault: &str, store: &str, settings: [&String; 2]) -> Planned<Option<Request>> {
        let [prices, maintenance_budget] =
            settings.map(|text| if text.is_empty() { costs::OFF } else { text }.to_owned());
        let request = v1::SetPricesRequest {
            vault: vault.to_owned(),
            store: fields::store_url("store", store)?,
            prices,
            maintenance_budget,
            ..Default::default()
        };
        let command = costs::set_prices(self.state(), &request)?;
        let present = self.state().pricing(id, &request.store);
        if matches!(&command, Command::SetPrices { pricing, .. } if pricing.as_deref() == present.as_ref()) {
            return Ok(None);
        }
        self.apply(command)?;
        Ok(Some(Request::SetPrices(request)))
    }

    fn replica(&mut self, id: VaultId, vault: &str, entry: &file::Replica) -> Planned<Option<Request>> {
        let (url, role) = (fields::store_url("replicas.store", &entry.store)?, entry.role.clone());
        let follows = match StoreRole::of(&role) {
            Some(role) => Some(role == StoreRole::Follows),
            None if role.is_empty() => None,
            None => return Err(fields::not_one_of("replicas.role", &role, &StoreRole::WORDS)),
        };
        let Ok(store) = resolve::store(self.state(), id, &url) else {
            let (vault, region) = (vault.to_owned(), entry.region.clone());
            let follows = follows.unwrap_or_else(|| stores::follows(self.state(), id, &url, &region));
            self.apply(Command::AddStore {
                vault: id,
                spec: StoreSpec {
                    url: url.clone(),
                    region: region.clone(),
                    follows,
                    replaces: None,
                },
            })?;
            return Ok(Some(Request::AddStore(v1::AddStoreRequest {
                vault,
                url,
                region,
                role,
                ..Default::default()
            })));
        };
        let present = self.state().stores().get(&id).and_then(|row| row.stores.get(&store));
        if present.is_some_and(|present| !entry.region.is_empty() && present.region != entry.region) {
            return Err(RequestError::invalid(
                "replicas.region",
                format!("a file cannot change the region of {url}"),
            ));
        }
        let Some(follows) = follows.filter(|follows| present.is_some_and(|present| present.follows != *follows)) else {
            return Ok(None);
        };
        self.apply(Command::SetStore {
            vault: id,
            store,
            change: StoreChange::Follows(follows),
        })?;
        Ok(Some(Request::SetStore(v1::SetStoreRequest {
            vault: vault.into(),
            store: url,
            role,
            ..Default::default()
        })))
    }
}
