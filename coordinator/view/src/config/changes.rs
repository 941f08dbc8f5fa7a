//! Compares a configuration file with the state.

mod prune;
mod retention;
mod vaults;

use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_leader::sites::members;
use tresor_coordinator_state::State;
use tresor_coordinator_state::backup_copies::CopyRule;
use tresor_coordinator_state::channels::ChannelSpec;
use tresor_coordinator_state::command::{Command, ItemSpec, PolicySpec};
use tresor_coordinator_state::limits::LimitSubject;
use tresor_coordinator_state::reply::{Refusal, Reply};
use tresor_coordinator_state::trial::Trial;
use tresor_proto::v1::{self, config_request::Request};
use tresor_vocabulary::ids::{ItemId, PolicyId, VaultId};
use tresor_vocabulary::values::ConfigAction;

use self::retention::{ItemWithPoints, items_with_points};
use super::file::{self, Entry, Settings, differences, located};
use super::{export, parse};
use crate::error::{RequestError, found};
use crate::expiry::NewRetention;
use crate::vm_names::VmNames;
use crate::{backup_copies, exclusions};
use crate::{convert, drills, field_mask, limits, machine, plan_file, policy, resolve, sites};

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
    vm_names: VmNames<'s>,
    zone: &'s str,
    with_points: BTreeMap<ItemId, ItemWithPoints>,
    old_policies: BTreeMap<PolicyId, PolicySpec>,
    old_copy_rules: BTreeMap<PolicyId, CopyRule>,
    /// How long the file's recovery plans keep short points; `None` for a pruned plan. The trial keeps the old plans.
    short_keep_ms: BTreeMap<VaultId, Option<i64>>,
    /// The names of protected items, by the host and path of their first disk.
    by_disk: BTreeMap<(String, String), String>,
    /// The two-person rule is on.
    needs_approvals: bool,
    seen: BTreeSet<(&'static str, String)>,
    result: v1::ConfigChanges,
}

fn first_disk(spec: &ItemSpec) -> Option<(String, String)> {
    Some((spec.host.clone(), spec.disks.first()?.path.clone()))
}

impl<'s> Planner<'s> {
    /// Copies what it needs, so that the state is free again while a large file is checked.
    pub fn new(state: &State, presence: &'s Presence, zone: &'s str) -> Self {
        let protected = state.items().values().filter(|item| item.protected);
        let by_disk = protected
            .filter_map(|item| Some((first_disk(&item.spec)?, item.spec.name.clone())))
            .collect();
        Self {
            by_disk,
            trial: Trial::of(state),
            presence,
            vm_names: VmNames::new(presence),
            zone,
            with_points: items_with_points(state),
            old_policies: state
                .policies()
                .iter()
                .map(|(id, row)| (*id, row.spec.clone()))
                .collect(),
            old_copy_rules: state
                .policies()
                .iter()
                .filter_map(|(id, _)| Some((*id, state.copy_rule(*id)?.clone())))
                .collect(),
            short_keep_ms: BTreeMap::new(),
            needs_approvals: state.approvals().is_some(),
            seen: BTreeSet::new(),
            result: Default::default(),
        }
    }

    pub fn plan(self, request: &v1::PreviewConfigRequest, channels: &dyn Channels) -> Planned<v1::ConfigChanges> {
        self.plan_with_retentions(request, channels).map(|(changes, _)| changes)
    }

    /// Also returns the items whose retention changes. The caller counts their points in the real state.
    #[doc(hidden)]
    pub fn plan_with_retentions(
        mut self,
        request: &v1::PreviewConfigRequest,
        channels: &dyn Channels,
    ) -> Planned<(v1::ConfigChanges, Vec<NewRetention>)> {
        let text = &request.toml.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        let file = parse::parse(text)?;
        if request.prune && file.vault.is_empty() && file.policy.is_empty() && file.item.is_empty() {
            return Err(RequestError::invalid(
                "toml",
                "has no vault, policy or item, so pruning would end all backups",
            ));
        }
        let unknown_hosts = self.unknown_hosts_note(&file);
        self.each(text, file.vault, |this, entry| this.vault(&entry))?;
        self.each(text, file.policy, Self::policy)?;
        if request.prune {
            // A renamed VM leaves its old item first, and then gets its points again.
            self.prune_items(&file.item, &file.rule)?;
        }
        let mut once = BTreeSet::new();
        let names = file.item.iter().map(|entry| &entry.value.spec.name);
        let twice = BTreeSet::from_iter(names.filter(|name| !once.insert(*name)).cloned());
        self.each(text, file.item, |this, entry| this.item(entry, &twice))?;
        self.each(text, file.rule, Self::rule)?;
        self.each(text, file.limit, Self::limit)?;
        self.each(text, file.channel, |this, entry| {
            this.channel(entry, &request.secrets, channels)
        })?;
        self.each(text, file.plan, Self::recovery_plan)?;
        self.shorten_retention_last();
        if request.prune {
            self.prune_others()?;
        }
        self.result.notes.extend(unknown_hosts);
        let retentions = self.new_retentions();
        Ok((self.result, retentions))
    }

    fn each<T>(&mut self, text: &str, entries: Vec<Entry<T>>, plan: impl Fn(&mut Self, T) -> Planned) -> Planned {
        for Entry { start, value } in entries {
            plan(self, value).map_err(|error| located(text, start, &error))?;
        }
        Ok(())
    }

    /// An unknown host is no error, because its worker may join later.
    fn unknown_hosts_note(&self, file: &file::File) -> Option<String> {
        let workers = self.state().workers().values().filter(|row| !row.removed);
        let known = BTreeSet::from_iter(workers.flat_map(|row| [row.name.clone(), row.facts.host.clone()]));
        let mut named = BTreeSet::from_iter(file.item.iter().map(|entry| &*entry.value.spec.host));
        named.extend(file.rule.iter().map(|entry| &*entry.value.host));
        named.extend(file.limit.iter().map(|entry| &*entry.value.subject.host));
        named.retain(|host| !host.is_empty() && !known.contains(*host));
        let unknown = Vec::from_iter(named.into_iter().take(8)).join(", ");
        (!unknown.is_empty() && !self.presence.is_of_home())
            .then(|| format!("there is no worker {unknown}; backups there wait until it joins"))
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

    fn push(&mut self, action: ConfigAction, kind: &str, name: &str, differences: Vec<String>, requests: Vec<Request>) {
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
                if before.is_some() {
                    ConfigAction::Change
                } else {
                    ConfigAction::Add
                },
                kind,
                name,
                differences,
                requests,
            );
        }
    }

    fn policy(&mut self, entry: v1::PolicySpec) -> Planned {
        self.once("policy", &entry.name)?;
        let (name, message) = (entry.name.clone(), Some(field_mask::explicit(entry)));
        let mut spec = policy::read(message.as_ref(), &policy::default_zone(self.state(), &name, self.zone))?;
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
        let command = Command::SetPolicy {
            policy,
            version,
            spec,
            together,
            drills,
        };
        self.apply(command.extended(backup_copies::extension(self.state(), policy, message.as_ref())?))?;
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
    fn item(&mut self, entry: file::Item, twice: &BTreeSet<String>) -> Planned {
        let (mut message, wanted) = (entry.spec, entry.drills);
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
        let former = first_disk(&spec).and_then(|disk| self.by_disk.get(&disk));
        if let Some(former) = former.filter(|former| known.is_none() && **former != name) {
            self.result.notes.push(format!(
                "{name} has the disk of {former}, but not its points; `tresor item rename {former} {name}` keeps them"
            ));
        }
        let machine = message
            .machine
            .as_ref()
            .map(|of| machine::parse_spec_for(self.state(), &self.vm_names, of, &spec))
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
        let command = exclusions::extend(self.state(), self.presence, command, message.machine.as_ref())?;
        let (unused, reply) = (item, self.apply(command)?);
        let item = if let Reply::Item(former) = reply { former } else { item };
        let warnings = exclusions::of_item(self.state(), self.presence, item).warnings;
        self.result
            .notes
            .extend(warnings.iter().map(|warning| format!("{name}: {warning}")));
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
        if let Some(change) = self.result.changes.last_mut().filter(|_| item != unused) {
            change.action = String::from(ConfigAction::Change);
            change
                .differences
                .push("it is protected again, and its policy applies to its old points".into());
        }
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
            && self.state().rule_options(&name) == machine::rule_options(self.state(), &entry)?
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
            if self.needs_approvals {
                // Its removal would work at once, and its successor would wait. New VMs would be unprotected meanwhile.
                return Err(RequestError::invalid(
                    "name",
                    "under the two-person rule, give a changed rule a new name",
                ));
            }
            self.apply(Command::RemoveRule { name: name.clone() })?;
            requests.push(Request::RemoveRule(v1::RemoveRuleRequest {
                name: name.clone(),
                ..Default::default()
            }));
        }
        self.apply(machine::add_rule(self.state(), &entry)?)?;
        requests.push(Request::AddRule(v1::AddRuleRequest {
            rule: Some(entry),
            ..Default::default()
        }));
        match export::rule(self.state(), &name) {
            after if after == before => self.push(
                ConfigAction::Change,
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

    fn limit(&mut self, entry: file::Limit) -> Planned {
        let (named, message) = (Some(entry.subject), Some(entry.rule));
        let subject = limits::subject(self.state(), named.as_ref())?;
        let rule = limits::read_rule_of(self.state(), &subject, message.as_ref(), self.zone)?;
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
        // ◆ As a channel of the file, it would tell that tenant about all others.
        if self.state().channel_owner(&name).is_some() {
            return Err(RequestError::invalid("name", "belongs to a tenant's own channel"));
        }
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
        // A changed channel is removed and added, so the request names the zone that its digest keeps.
        let present = before.as_ref().map(|(row, _)| &*row.zone);
        let zone = match zone.trim().is_empty() && !digest.trim().is_empty() {
            true => self.state().default_zone(present, self.zone).to_owned(),
            false => zone,
        };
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
        let mut old = before.as_ref().map(|(row, _)| export::channel(row));
        let mut new = export::channel(&row);
        // An export invents the names of these files, because the cluster keeps only their contents. Show the real names.
        for (key, file) in [("url_file", &url_file), ("secret_file", &secret_file)] {
            for settings in old.iter_mut().chain([&mut new]) {
                if let Some(value) = settings.get_mut(key) {
                    *value = match file.as_str() {
                        "" => String::from("(a file)"),
                        file => toml::Value::from(file).to_string(),
                    };
                }
            }
        }
        let mut lines = differences(old.as_ref(), &new);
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
            if before.is_some() {
                ConfigAction::Change
            } else {
                ConfigAction::Add
            },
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
        self.short_keep_ms.insert(vault, Some(plan.keep));
        let changes = sites::changes(self.state(), vault, &plan, &members(self.state(), vault, &plan));
        if !changes.is_empty() {
            let action = if self.state().recovery_plan(vault).is_some() {
                ConfigAction::Change
            } else {
                ConfigAction::Add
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
