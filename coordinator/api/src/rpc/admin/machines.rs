//! Protects VMs, manually or by rules, and lists the VMs that workers report.

use serde::{Deserialize, Serialize};
use tresor_coordinator_leader::placement::machine_of;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_leader::sources::Activity;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, CommandKind as Kind, ItemSpec, MachineSpec, VmLocator};
use tresor_coordinator_state::entry::IdempotencyKey;
use tresor_coordinator_view::error::found;
use tresor_coordinator_view::{RequestError, convert, exclusions, fields, machine, resolve, self_service};
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, WorkerId};
use tresor_vocabulary::values::MachineStanding;
use tresor_vocabulary::values::Role;

use super::items::{give_policy, vault_for};
use crate::rpc::caller::Caller;
use crate::rpc::context::{Services, made_before};
use crate::rpc::page::Page;
use crate::rpc::refused::{Answer, Refused};

/// A request to protect a VM.
pub(super) struct ProtectMachineArgs {
    pub(super) spec: v1::ItemSpec,
    pub(super) machine: v1::MachineSpec,
    /// Protect the VM even if it is protected in another vault.
    pub(super) also: bool,
    /// Assign no policy, even if `default` exists.
    pub(super) no_policy: bool,
}

/// The page cursor for VMs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct MachineCursor {
    name: String,
    uuid: String,
}

impl Services {
    /// Protects a VM. A file-based item of the same name becomes this VM, and keeps its points, policy and other unspecified settings.
    pub(super) async fn protect_machine(
        &self,
        caller: &Caller,
        key: IdempotencyKey,
        asked: ProtectMachineArgs,
    ) -> Answer<v1::Item> {
        let ProtectMachineArgs {
            mut spec,
            machine,
            also,
            no_policy,
        } = asked;
        let presence = self.presence();
        let known = self
            .look(|state| {
                if made_before(state, Kind::ProtectMachine, &key).is_some() {
                    return Ok(None);
                }
                match resolve::protected_item(state, &spec.name, &spec.vault) {
                    Ok(item) => {
                        let asked = machine::spec(state, &presence, &machine)?;
                        let known = state.machines().get(&item);
                        // If the item is a different VM, the log rejects the name as taken.
                        Ok(known.is_none_or(|known| known.spec.at == asked.at).then_some(item))
                    }
                    Err(RequestError::Missing { what: "item", .. } | RequestError::Held { .. }) => Ok(None),
                    Err(error) => Err(error.into()),
                }
            })
            .await?;
        let with_exclusions =
            |state: &State, command| Ok(exclusions::extend(state, &presence, command, Some(&machine))?);
        if let Some(item) = known {
            return self
                .change_item(caller, Kind::SetMachine, &key, |state| {
                    let spec = changed(state, item, &spec, &machine::spec(state, &presence, &machine)?.at)?;
                    let machine = machine::spec_for(state, &presence, &machine, &spec)?;
                    with_exclusions(
                        state,
                        Command::SetMachine {
                            item,
                            version: 0,
                            spec,
                            machine,
                        },
                    )
                })
                .await;
        }
        let item = ItemId::random();
        self.change_item(caller, Kind::ProtectMachine, &key, |state| {
            give_policy(state, &mut spec, no_policy);
            let vault = vault_for(state, &spec.vault)?;
            let spec = convert::item_spec(state, &spec, vault)?;
            let machine = machine::spec_for(state, &presence, &machine, &spec)?;
            with_exclusions(
                state,
                Command::ProtectMachine {
                    item,
                    spec,
                    machine,
                    also,
                },
            )
        })
        .await
    }

    /// Takes the operator's word for which host has the current disks of an item's VM.
    pub(crate) async fn locate_item(&self, caller: &Caller, message: v1::LocateItemRequest) -> Answer<v1::Item> {
        let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
        let build = |state: &State| {
            let item = resolve::item(state, &message.name, &message.vault)?;
            let worker = match Vec::from_iter(state.workers_by_name().take(2))[..] {
                _ if !message.worker.is_empty() => resolve::worker(state, &message.worker)?,
                [(_, only)] => only,
                _ => return Err(Refused::invalid("worker", "must name the worker on the VM's host")),
            };
            check_location(state, &presence, item, worker, now_ms)?;
            let worker = convert::worker_name(state, worker);
            Ok(Command::LocateItem { item, worker })
        };
        self.item_of(
            self.change(caller, Kind::LocateItem, &message.idempotency_key, build)
                .await?,
        )
    }

    pub(crate) async fn list_machines(
        &self,
        caller: &Caller,
        message: v1::ListMachinesRequest,
    ) -> Answer<v1::ListMachinesResponse> {
        let page = Page::<MachineCursor>::read("machines", &message.standing, message.page_size, &message.page_token)?;
        if !message.standing.is_empty() {
            fields::one_of("standing", &message.standing, &MachineStanding::WORDS)?;
        }
        let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
        let scope = caller.scope.clone();
        self.look_long(move |_, state| {
            let mut machines = machine::machines(state, &presence, now_ms);
            if scope.is_limited() {
                self_service::keep_own_machines(state, &presence, &scope, &mut machines);
            }
            let rows = machines.into_iter().map(|machine| {
                let key = MachineCursor {
                    name: machine.name.clone(),
                    uuid: machine.uuid.clone(),
                };
                (key, machine)
            });
            let rows = rows.filter(|(key, _)| page.after.as_ref().is_none_or(|after| key > after));
            let (machines, next_page_token) = page.fill(rows, |_, machine| {
                let passes = message.standing.is_empty() || machine.standing == message.standing;
                passes.then_some(machine)
            });
            v1::ListMachinesResponse {
                machines,
                next_page_token,
            }
        })
        .await
    }

    pub(crate) async fn list_providers(
        &self,
        _: &Caller,
        _: v1::ListProvidersRequest,
    ) -> Answer<v1::ListProvidersResponse> {
        let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
        self.look(|state| {
            Ok(v1::ListProvidersResponse {
                providers: machine::providers(state, &presence, now_ms),
            })
        })
        .await
    }

    /// Adds a rule that protects new VMs.
    pub(crate) async fn add_rule(&self, caller: &Caller, message: v1::AddRuleRequest) -> Answer<v1::Rule> {
        let rule = message.rule.ok_or_else(|| Refused::invalid("rule", "is missing"))?;
        // ◆ An offer lets a tenant make the coordinators connect to that host, so it takes the same right as a channel.
        if !rule.offered_receivers.is_empty() && Role::of(&caller.role).is_some_and(|role| role != Role::Admin) {
            return Err(crate::rpc::refused::denied(String::from(
                "only an admin may offer a receiver",
            )));
        }
        self.change(caller, Kind::AddRule, &message.idempotency_key, |state| {
            Ok(machine::add_rule(state, &rule)?)
        })
        .await?;
        self.handle.read(|state| {
            let made = state.rules_in_order().into_iter().find(|(name, _)| *name == rule.name);
            let (name, made) = found(made, "rule", &rule.name)?;
            Ok(machine::rule_message(state, name, made))
        })
    }

    /// Lists rules in order of precedence, without paging: there are at most a thousand.
    pub(crate) async fn list_rules(&self, _: &Caller, _: v1::ListRulesRequest) -> Answer<v1::ListRulesResponse> {
        self.look(|state| {
            let rules = state.rules_in_order().into_iter();
            let rules = rules.map(|(name, rule)| machine::rule_message(state, name, rule));
            Ok(v1::ListRulesResponse { rules: rules.collect() })
        })
        .await
    }

    /// Removes a rule. The VMs that it protected stay protected.
    pub(crate) async fn remove_rule(&self, caller: &Caller, message: v1::RemoveRuleRequest) -> Answer<v1::Empty> {
        let (key, name) = (message.idempotency_key, message.name);
        self.change(caller, Kind::RemoveRule, &key, |_| Ok(Command::RemoveRule { name }))
            .await?;
        Ok(v1::Empty {})
    }
}

/// Refuses a location that the workers' reports contradict.
fn check_location(state: &State, presence: &Presence, item: ItemId, worker: WorkerId, now_ms: u64) -> Answer<()> {
    let machine = machine_of(state, item).ok_or_else(|| Refused::invalid("item", "must be a VM of libvirt"))?;
    // A standalone worker may not have started.
    if presence.is_of_home() {
        return Ok(());
    }
    let reports = presence.machines().reports_of(machine);
    let Some((_, named)) = reports.iter().find(|(other, _)| *other == worker) else {
        let why = format!("worker {} does not see this VM", convert::worker_name(state, worker));
        return Err(Refused::held(why, "`tresor item discover` shows which hosts define it"));
    };
    let running = reports
        .iter()
        .find(|(other, seen)| seen.copy.activity == Activity::Active && presence.is_present(state, *other, now_ms));
    match running {
        Some((other, _)) if named.copy.activity != Activity::Active => Err(Refused::held(
            format!("the VM runs on {}", convert::worker_name(state, *other)),
            "if that is the wrong copy, stop it, and try again in half a minute",
        )),
        _ => Ok(()),
    }
}

/// The spec of an item that is converted to a VM: the old spec with the requested changes.
fn changed(state: &State, item: ItemId, asked: &v1::ItemSpec, at: &VmLocator) -> Answer<ItemSpec> {
    let row = found(state.items().get(&item), "item", item)?;
    let mut spec = row.spec.clone();
    let asked = convert::item_spec(state, asked, spec.vault)?;
    spec.policy = asked.policy.or(spec.policy);
    if !asked.labels.is_empty() {
        spec.labels = asked.labels;
    }
    // The old worker labels selected workers that read the files. They say nothing about where the VM runs.
    spec.worker_labels = asked.worker_labels;
    spec.allow_live |= asked.allow_live;
    if !matches!(at, VmLocator::Qmp(_)) || !asked.host.is_empty() {
        spec.host = asked.host;
    }
    Ok(spec)
}

/// The item's new VM spec. `None` if the request has none, or it is unchanged.
pub(super) fn changed_machine(
    state: &State,
    presence: &Presence,
    item: ItemId,
    asked: Option<&v1::MachineSpec>,
) -> Answer<Option<MachineSpec>> {
    let spec = &found(state.items().get(&item), "item", item)?.spec;
    let patterns = asked
        .map(|asked| exclusions::patterns(&asked.exclude_disks))
        .transpose()?;
    let excludes_others = patterns.is_some_and(|patterns| patterns != state.excluded_disks(item));
    let asked = asked
        .map(|asked| machine::spec_for(state, presence, asked, spec))
        .transpose()?;
    let known = state.machines().get(&item).map(|row| &row.spec);
    Ok(asked.filter(|asked| known != Some(asked) || excludes_others))
}
