//! Compares a configuration file with the state.

mod prune;

use std::collections::{BTreeMap, BTreeSet};

use tresor_proto::v1::{self, config_request::Request};
use tresor_vocabulary::ids::{ItemId, PolicyId, VaultId};

use super::export;
use super::file::{self, Entry, Settings, differences, located, read};
use crate::error::{RequestError, found};
use crate::lead::presence::Presence;
use crate::lead::sites::members;
use crate::state::State;
use crate::state::access::AccessChange;
use crate::state::channels::ChannelSpec;
use crate::state::command::{Command, StoreChange, StoreSpec, VaultOrigin, VaultSpec};
use crate::state::limits::LimitSubject;
use crate::state::reply::{Refusal, Reply};
use crate::state::trial::Trial;
use crate::{convert, drills, field_mask, fields, limits, machine, plan_file, policy, resolve, sites, stores};

type Planned<T = ()> = Result<T, RequestError>;

/// The work on channels that needs the cluster key.
pub trait Channels {
    /// The channel as the API lists it, with its URL and its secret.
    fn open(&self, state: &State, name: &str) -> Option<(v1::ChannelRow, [String; 2])>;
    fn read(&self, state: &State, request: &v1::AddChannelRequest) -> Planned<ChannelSpec>;
    /// Whether the caller may learn that a secret differs.
    fn compares_secrets(&self) -> bool;
}

pub struct Planner<'s> {
    trial: Trial,
    presence: &'s Presence,
    zone: &'s str,
    /// The policies of items that have points. The trial knows no points.
    with_points: BTreeMap<ItemId, PolicyId>,
    seen: BTreeSet<(&'static str, String)>,
    result: v1::ConfigChanges,
}

/// The text under `key` in each entry that has one.
fn names<'f>(entries: &'f [Entry], key: &'f str) -> impl Iterator<Item = &'f str> {
    entries
        .iter()
        .filter_map(move |entry| entry.get_ref().get(key)?.as_str())
}

impl<'s> Planner<'s> {
    /// Copies what it needs, so that the state is free again while a large file is checked.
    pub fn new(state: &State, presence: &'s Presence, zone: &'s str) -> Self {
        let items = state
            .items()
            .iter()
            .filter(|(id, _)| state.points_of(**id).next().is_some());
        let with_points = items.filter_map(|(id, item)| Some((*id, item.spec.policy?))).collect();
        Self {
            trial: Trial::of(state),
            presence,
            zone,
            with_points,
            seen: BTreeSet::new(),
            result: Default::default(),
        }
    }

    pub fn plan(mut self, request: &v1::PreviewConfigRequest, channels: &dyn Channels) -> Planned<v1::ConfigChanges> {
        let text = &request.toml.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        let file = file::parse(text)?;
        if request.prune && file.vault.is_empty() && file.policy.is_empty() && file.item.is_empty() {
            return Err(RequestError::invalid(
                "toml",
                "has no vault, policy or item, so pruning would end all backups",
            ));
        }
        let each = |this: &mut Self, entries: &[Entry], plan: &dyn Fn(&mut Self, toml::Table) -> Planned| {
            entries
                .iter()
                .try_for_each(|entry| plan(this, entry.get_ref().clone()).map_err(|error| located(text, entry, &error)))
        };
        each(&mut self, &file.vault, &|this, entry| this.vault(&read(entry)?))?;
        each(&mut self, &file.policy, &|this, entry| this.policy(read(entry)?))?;
        if request.prune {
            // A renamed VM leaves its old item first, and then gets its points again.
            self.prune_items(&file)?;
        }
        let mut once = BTreeSet::new();
        let twice = BTreeSet::from_iter(names(&file.item, "name").filter(|name| !once.insert(*name)));
        each(&mut self, &file.item, &|this, entry| this.item(entry, &twice))?;
        each(&mut self, &file.rule, &|this, entry| this.rule(read(entry)?))?;
        each(&mut self, &file.limit, &Self::limit)?;
        each(&mut self, &file.channel, &|this, entry| {
            this.channel(read(entry)?, &request.secrets, channels)
        })?;
        each(&mut self, &file.plan, &|this, entry| this.recovery_plan(read(entry)?))?;
        if request.prune {
            self.prune_others()?;
        }
        Ok(self.result)
    }

    fn state(&self) -> &State {
        self.trial.state()
    }

    fn apply(&mut self, command: Command) -> Planned<Reply> {
        self.trial.apply(command).map_err(|refusal| match refusal {
            Refusal::Invalid { field, rule } => RequestError::invalid(field, rule),
            other => RequestError::invalid("", other.to_string()),
        })
    }

    /// Refuses a second entry for one thing.
    fn once(&mut self, kind: &'static str, name: &str) -> Planned {
        match self.seen.insert((kind, name.to_owned())) {
            true => Ok(()),
            false => Err(RequestError::invalid("", format!("{kind} {name} appears twice"))),
        }
    }

    /// An id for the trial alone. It need not be random, because no real id has its form.
    fn new_id(&self) -> [u8; 16] {
        (self.seen.len() as u128).to_be_bytes()
    }

    fn push(&mut self, action: &str, kind: &str, name: &str, differences: Vec<String>, requests: Vec<Request>) {
        let requests = requests
            .into_iter()
            .map(|request| v1::ConfigRequest { request: Some(request) })
            .collect();
        self.result.changes.push(v1::ConfigChange {
            action: action.into(),
            kind: kind.into(),
            name: name.into(),
            differences,
            requests,
        });
    }

    /// Records the requests, unless the entry is as it was.
    fn compare(&mut self, kind: &str, name: &str, [before, after]: [Option<Settings>; 2], requests: Vec<Request>) {
        if before != after {
            let differences = differences(before.as_ref(), &after.unwrap_or_default());
            self.push(
                if before.is_some() { "change" } else { "add" },
                kind,
                name,
                differences,
                requests,
            );
        }
    }

    fn vault(&mut self, entry: &file::Vault) -> Planned {
        self.once("vault", &entry.name)?;
        let (name, url) = (entry.name.clone(), fields::store_url("store", &entry.store)?);
        let (known, mut requests) = (self.state().vault_named(&name), Vec::new());
        let (id, before) = (
            known.unwrap_or(VaultId(self.new_id())),
            known.and_then(|id| export::vault(self.state(), id)),
        );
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
        for replica in &entry.replicas {
            requests.extend(self.replica(id, &name, replica)?);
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

    fn replica(&mut self, id: VaultId, vault: &str, entry: &file::Replica) -> Planned<Option<Request>> {
        let (url, role) = (fields::store_url("replicas.store", &entry.store)?, entry.role.clone());
        let follows = match &*role {
            "" => None,
            role => Some(fields::one_of("replicas.role", role, &["direct", "follows"])? == "follows"),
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

    fn policy(&mut self, entry: v1::PolicySpec) -> Planned {
        self.once("policy", &entry.name)?;
        let (name, message) = (entry.name.clone(), Some(field_mask::explicit(entry)));
        let mut spec = policy::read(message.as_ref(), self.zone)?;
        let known = self.state().policy_named(&name);
        let row = known.and_then(|id| self.state().policies().get(&id));
        row.iter()
            .for_each(|row| policy::keep_schedule(&mut spec, message.as_ref(), &row.spec));
        let (policy, version) = (known.unwrap_or(PolicyId(self.new_id())), row.map(|row| row.version));
        let (together, drills) = (
            policy::together(message.as_ref())?.flatten(),
            drills::schedule(message.as_ref())?.flatten(),
        );
        let before = export::policy(self.state(), policy);
        self.apply(Command::SetPolicy {
            policy,
            version,
            spec,
            together,
            drills,
        })?;
        let request = match version {
            Some(version) => Request::UpdatePolicy(v1::UpdatePolicyRequest {
                name: name.clone(),
                version,
                spec: message,
                ..Default::default()
            }),
            None => Request::CreatePolicy(v1::CreatePolicyRequest {
                spec: message,
                ..Default::default()
            }),
        };
        self.compare(
            "policy",
            &name,
            [before, export::policy(self.state(), policy)],
            vec![request],
        );
        Ok(())
    }

    fn protected(&self, name: &str, vault: VaultId) -> Option<ItemId> {
        let is_it = |id: &ItemId| {
            self.state()
                .items()
                .get(id)
                .is_some_and(|row| row.protected && row.spec.vault == vault)
        };
        self.state().items_named(name).find(is_it)
    }

    /// `twice` has the names that the file protects in several vaults.
    fn item(&mut self, mut entry: toml::Table, twice: &BTreeSet<&str>) -> Planned {
        let wanted = entry
            .remove("drills")
            .map(|drills| drills.try_into::<file::ItemDrills>())
            .transpose();
        let wanted = wanted
            .map_err(|error| RequestError::invalid("drills", error.message()))?
            .unwrap_or_default();
        let mut message: v1::ItemSpec = read(entry)?;
        let id = resolve::usual_vault(self.state(), &message.vault)?;
        let (name, vault) = (message.name.clone(), convert::vault_name(self.state(), id));
        let title = format!("{name} in vault {vault}");
        self.once("item", &title)?;
        let known = self.protected(&name, id);
        let before = known.and_then(|item| export::item(self.state(), item));
        if let Some(item) = known.filter(|item| self.state().machines().contains(item)) {
            found(
                message.machine.as_ref(),
                "machine",
                "in this entry, but the item is a VM",
            )?;
            // These paths match the VM's disks with its older points.
            if message.disks.is_empty() {
                message.disks = convert::item_spec_message(
                    self.state(),
                    item,
                    &found(self.state().items().get(&item), "item", item)?.spec,
                )
                .disks;
            }
        }
        message.vault.clone_from(&vault);
        let spec = convert::item_spec(self.state(), &message, id)?;
        let machine = message
            .machine
            .as_ref()
            .map(|of| machine::spec(self.state(), self.presence, of))
            .transpose()?;
        let (item, also) = (known.unwrap_or(ItemId(self.new_id())), twice.contains(&*name));
        let version = self.state().items().get(&item).map_or(0, |row| row.version);
        let command = match (known, machine) {
            (None, None) => Command::Protect { item, spec, also },
            (None, Some(machine)) => Command::ProtectMachine {
                item,
                spec,
                machine,
                also,
            },
            (Some(_), None) => Command::UpdateItem { item, version, spec },
            (Some(_), Some(machine)) => Command::SetMachine {
                item,
                version,
                spec,
                machine,
            },
        };
        let item = if let Reply::Item(former) = self.apply(command)? {
            former
        } else {
            item
        };
        let (spec, mut after, mut requests) = (Some(message), export::item(self.state(), item), Vec::new());
        if known.is_none() {
            requests.push(Request::ProtectItem(v1::ProtectItemRequest {
                spec,
                also,
                no_policy: true,
                ..Default::default()
            }));
        } else if after != before {
            requests.push(Request::UpdateItem(v1::UpdateItemRequest {
                name: item.to_string(),
                version,
                spec,
                ..Default::default()
            }));
        }
        let checks = Some(v1::DrillChecks {
            checks: wanted.checks,
            timeout: wanted.timeout,
        });
        let (parsed, exempt) = (drills::checks(checks.as_ref())?, wanted.exempt);
        if self
            .state()
            .item_drills(item)
            .map(|row| (row.checks.clone(), row.is_exempt))
            .unwrap_or_default()
            != (parsed.clone(), exempt)
        {
            self.apply(Command::SetItemDrills {
                item,
                checks: parsed,
                is_exempt: exempt,
            })?;
            requests.push(Request::SetItemDrills(v1::SetItemDrillsRequest {
                name,
                vault,
                checks,
                exempt,
                ..Default::default()
            }));
            after = export::item(self.state(), item);
        }
        self.compare("item", &title, [before, after], requests);
        Ok(())
    }

    /// Older rules take precedence, so a rule is added again if it must follow a newer one.
    fn rule(&mut self, entry: v1::Rule) -> Planned {
        let name = entry.name.clone();
        let order = self.state().rules_in_order();
        let mut later = order.iter().skip_while(|(known, _)| *known != name).skip(1);
        let is_early = later.any(|(known, _)| self.seen.contains(&("rule", (*known).to_owned())));
        self.once("rule", &name)?;
        let spec = machine::rule_spec(self.state(), &entry, resolve::usual_vault(self.state(), &entry.vault)?)?;
        if !is_early
            && self
                .state()
                .rules_in_order()
                .iter()
                .any(|(known, row)| *known == name && row.spec == spec)
        {
            return Ok(());
        }
        let (before, mut requests) = (export::rule(self.state(), &name), Vec::new());
        if before.is_some() {
            self.apply(Command::RemoveRule { name: name.clone() })?;
            requests.push(Request::RemoveRule(v1::RemoveRuleRequest {
                name: name.clone(),
                ..Default::default()
            }));
        }
        self.apply(Command::AddRule {
            name: name.clone(),
            spec,
        })?;
        requests.push(Request::AddRule(v1::AddRuleRequest {
            rule: Some(entry),
            ..Default::default()
        }));
        match export::rule(self.state(), &name) {
            after if after == before => self.push(
                "change",
                "rule",
                &name,
                vec!["it follows the rules above it".into()],
                requests,
            ),
            after => self.compare("rule", &name, [before, after], requests),
        }
        Ok(())
    }

    fn limit_name(&self, subject: &LimitSubject, windows: &[String]) -> String {
        let name = match subject {
            LimitSubject::Worker(id) => format!("worker {}", convert::worker_name(self.state(), *id)),
            other => other.to_string(),
        };
        Vec::from_iter([name].into_iter().chain(windows.iter().cloned())).join(", ")
    }

    fn limit(&mut self, mut entry: toml::Table) -> Planned {
        let [store, worker, host] = ["store", "worker", "host"].map(|key| {
            entry
                .remove(key)
                .and_then(|value| value.try_into().ok())
                .unwrap_or_default()
        });
        let (named, message) = (
            Some(v1::LimitSubject {
                store,
                worker,
                host,
                job: 0,
            }),
            Some(read(entry)?),
        );
        let (subject, rule) = (
            limits::subject(self.state(), named.as_ref())?,
            limits::read_rule(message.as_ref(), self.zone)?,
        );
        let name = self.limit_name(&subject, &rule.windows);
        self.once("limit", &name)?;
        let before = export::limit_rules(self.state()).find(|(of, old)| **of == subject && old.windows == rule.windows);
        let entries =
            [before.map(|(_, old)| old), Some(&rule)].map(|rule| Some(export::limit(self.state(), &subject, rule?)));
        self.apply(Command::SetLimit { subject, rule })?;
        self.compare(
            "limit",
            &name,
            entries,
            vec![Request::SetLimit(v1::SetLimitRequest {
                subject: named,
                rule: message,
                ..Default::default()
            })],
        );
        Ok(())
    }

    fn channel(
        &mut self,
        entry: file::Channel,
        secrets: &BTreeMap<String, String>,
        channels: &dyn Channels,
    ) -> Planned {
        let file::Channel {
            name,
            kind,
            url_file,
            secret_file,
            smtp,
            to,
            from,
            on,
            vaults,
            digest,
            zone,
            console,
        } = entry;
        self.once("channel", &name)?;
        let (before, mut missing) = (channels.open(self.state(), &name), None);
        // Without its files, an existing channel can still be compared.
        let [url, secret] = [("url_file", &url_file, 0), ("secret_file", &secret_file, 1)].map(|(field, file, at)| {
            match secrets.get(file) {
                _ if file.is_empty() => String::new(),
                Some(text) => text.trim().to_owned(),
                None => {
                    missing = Some(RequestError::invalid(
                        field,
                        format!("there is no file {file}, and the channel is new or has changed"),
                    ));
                    before.as_ref().map(|(_, known)| known[at].clone()).unwrap_or_default()
                }
            }
        });
        let request = v1::AddChannelRequest {
            name: name.clone(),
            kind,
            url,
            secret,
            smtp,
            to,
            from,
            on,
            vaults,
            digest,
            zone,
            console,
            ..Default::default()
        };
        let spec = channels
            .read(self.state(), &request)
            .map_err(|error| missing.clone().filter(|_| before.is_none()).unwrap_or(error))?;
        let mut requests = Vec::new();
        if before.is_some() {
            self.apply(Command::RemoveChannel { name: name.clone() })?;
            requests.push(Request::RemoveChannel(v1::RemoveChannelRequest {
                name: name.clone(),
                ..Default::default()
            }));
        }
        self.apply(Command::AddChannel(spec))?;
        let (row, secrets) = found(channels.open(self.state(), &name), "channel", &name)?;
        let mut lines = differences(
            before.as_ref().map(|(row, _)| export::channel(row)).as_ref(),
            &export::channel(&row),
        );
        let is_replaced = before
            .as_ref()
            .is_some_and(|(_, known)| *known != secrets && channels.compares_secrets());
        lines.extend(is_replaced.then(|| String::from("its URL or secret differs")));
        match missing {
            Some(missing) if !lines.is_empty() || before.is_none() && !secret_file.is_empty() => return Err(missing),
            _ if lines.is_empty() => return Ok(()),
            _ => requests.push(Request::AddChannel(v1::AddChannelRequest {
                url: url_file,
                secret: secret_file,
                ..request
            })),
        }
        self.push(
            if before.is_some() { "change" } else { "add" },
            "channel",
            &name,
            lines,
            requests,
        );
        Ok(())
    }

    fn recovery_plan(&mut self, entry: file::Plan) -> Planned {
        let (vault, plan) = plan_file::parse(self.state(), &entry.text, self.zone)?;
        self.once("plan", &plan.name)?;
        self.once("the plan of vault", &convert::vault_name(self.state(), vault))?;
        let changes = sites::changes(self.state(), vault, &plan, &members(self.state(), vault, &plan));
        if !changes.is_empty() {
            let action = if self.state().recovery_plan(vault).is_some() {
                "change"
            } else {
                "add"
            };
            let request = Request::ApplyRecoveryPlan(v1::ApplyRecoveryPlanRequest {
                toml: entry.text,
                ..Default::default()
            });
            self.push(action, "plan", &plan.name, changes, vec![request]);
        }
        Ok(())
    }
}
