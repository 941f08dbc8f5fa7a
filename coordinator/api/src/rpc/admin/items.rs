//! Protects, updates, shows and lists items.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use tresor_coordinator_leader::placement::unreached;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_leader::rules::machines_of_files;
use tresor_coordinator_state::command::{Command, CommandKind as Kind};
use tresor_coordinator_state::rows::Worker;
use tresor_coordinator_state::{State, Subject};
use tresor_coordinator_view::compliance::{ComplianceEvaluator, ItemState};
use tresor_coordinator_view::error::{found, shown};
use tresor_coordinator_view::machine::machine_at;
use tresor_coordinator_view::status::has_labels;
use tresor_coordinator_view::{backup_copies, convert, exclusions, field_mask, fields, resolve};
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, VaultId, WorkerId};

use super::machines::{ProtectMachineArgs, changed_machine};
use super::search::is_search;
use crate::rpc::caller::Caller;
use crate::rpc::context::{Services, changed, kind_before};
use crate::rpc::host_probe::DISKS_PATIENCE;
use crate::rpc::page::Page;
use crate::rpc::refused::{Answer, Refused};

/// The policy for items that are protected without one, if a policy of this name exists.
pub const DEFAULT_POLICY: &str = "default";

/// The page cursor for items.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct ItemCursor {
    name: String,
    item: ItemId,
}

pub(super) fn vault_for(state: &State, name: &str) -> Answer<VaultId> {
    Ok(resolve::usual_vault(state, name)?)
}

impl Services {
    pub(crate) async fn accept_item(&self, caller: &Caller, message: v1::AcceptItemRequest) -> Answer<v1::Item> {
        let build = |state: &State| {
            let item = resolve::item(state, &message.name, &message.vault)?;
            let suspect = state.suspect(item).ok_or_else(|| {
                Refused::held(
                    "the item has no suspect change",
                    "`tresor status` names the items that have one",
                )
            })?;
            Ok(Command::AcceptItem {
                item,
                clean: suspect.clean,
            })
        };
        self.item_of(
            self.change(caller, Kind::AcceptItem, &message.idempotency_key, build)
                .await?,
        )
    }

    /// Protects an item. Without a policy it gets `default`, if that exists; otherwise the response says that it has no schedule.
    pub(crate) async fn protect_item(&self, caller: &Caller, message: v1::ProtectItemRequest) -> Answer<v1::Item> {
        let key = fields::key(&message.idempotency_key)?;
        let mut spec = message.spec.ok_or_else(|| Refused::invalid("spec", "is missing"))?;
        if let Some(machine) = spec.machine.take() {
            let asked = ProtectMachineArgs {
                spec,
                machine,
                also: message.also,
                no_policy: message.no_policy,
            };
            return self.protect_machine(caller, key, asked).await;
        }
        self.look_at_disks(&spec).await?;
        let item = ItemId::random();
        self.change_item(caller, Kind::Protect, &key, |state| {
            give_policy(state, &mut spec, message.no_policy);
            let vault = vault_for(state, &spec.vault)?;
            Ok(Command::Protect {
                item,
                spec: convert::item_spec(state, &spec, vault)?,
                also: message.also,
            })
        })
        .await
    }

    /// Has a worker probe a new item's disks. Rejects a file that has an image header but no matching name, as the first backup would.
    /// If no worker can probe the disks, the first backup makes this check.
    pub(super) async fn look_at_disks(&self, spec: &v1::ItemSpec) -> Answer<()> {
        let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
        let asked = self.look(|state| Ok(to_be_looked_at(state, &presence, spec, now_ms)));
        let Some((workers, disks)) = asked.await? else {
            return Ok(());
        };
        let disks = v1::Look {
            disks,
            ..Default::default()
        };
        match self.looks.ask(&workers, disks, DISKS_PATIENCE).await {
            Some(found) if !found.message.is_empty() => Err(Refused::Disks {
                why: shown(&found.message),
                hint: shown(&found.hint),
            }),
            _ => Ok(()),
        }
    }

    /// Changes an item, and tells an unlimited caller what that has done to its owner and its protections.
    pub(super) async fn change_item(
        &self,
        caller: &Caller,
        kind: Kind,
        key: &[u8],
        build: impl FnOnce(&State) -> Answer<Command>,
    ) -> Answer<v1::Item> {
        let mut warnings = Vec::new();
        let compared = |state: &State| {
            let command = build(state)?;
            if !caller.scope.is_limited() {
                warnings = tresor_coordinator_view::owner_change::warnings(state, &command, self.now(state));
            }
            Ok(command)
        };
        let mut item = self.item_of(self.change(caller, kind, key, compared).await?)?;
        item.warnings.extend(warnings);
        let distrust = |state: &State| tresor_coordinator_view::trust::host_warning(state, item.spec.as_ref()?);
        let distrust = self.handle.read(distrust);
        item.warnings.extend(distrust);
        Ok(item)
    }

    pub(super) fn item_of(&self, about: Subject) -> Answer<v1::Item> {
        let id = changed!(Item, about)?;
        Ok(found(self.item_now(id), "item", id)?)
    }

    fn item_now(&self, id: ItemId) -> Option<v1::Item> {
        let presence = self.presence();
        self.with_plans(|state, plans| {
            let board = ComplianceEvaluator::on_node(state, plans, &presence, self.now(state));
            let row = state.items().get(&id)?;
            let exclusion = exclusions::of_item(state, &presence, id);
            Some(v1::Item {
                excluded_disks: exclusion.targets,
                warnings: exclusion.warnings,
                conditions: convert::conditions_of(state, &board, id, row),
                copies: backup_copies::of_item(state, plans, id, self.now(state)),
                key_access: tresor_coordinator_view::keys::item_access(state, &presence, id).unwrap_or_default(),
                changes_since: state
                    .changes_since(id)
                    .map(|point| point.to_string())
                    .unwrap_or_default(),
                machine_at: machine_at(state, &presence, id),
                ..convert::item(state, &board, id, row)
            })
        })
    }

    pub(crate) async fn get_item(&self, _: &Caller, message: v1::GetItemRequest) -> Answer<v1::Item> {
        let id = self
            .look(|state| Ok(resolve::item(state, &message.name, &message.vault)?))
            .await?;
        Ok(found(self.item_now(id), "item", &message.name)?)
    }

    /// Lists items by name, optionally filtered by state.
    pub(crate) async fn list_items(
        &self,
        caller: &Caller,
        message: v1::ListItemsRequest,
    ) -> Answer<v1::ListItemsResponse> {
        if is_search(&message) || caller.scope.is_limited() {
            return self.search_items(caller, message).await;
        }
        let filters = (&message.vault, &message.labels, &message.state);
        let page = Page::<ItemCursor>::read("items", &filters, message.page_size, &message.page_token)?;
        let wanted = match message.state.as_str() {
            "" => None,
            text => Some(ItemState::read(text).ok_or_else(|| {
                let states = ItemState::WORDS;
                Refused::invalid("state", format!("is one of {}", states.join(", ")))
            })?),
        };
        self.handle.barrier().await?;
        let (plans, presence) = (self.plans(), self.presence());
        self.handle.read(|state| {
            let of = resolve::named(&message.vault, |name| resolve::vault(state, name))?;
            let board = ComplianceEvaluator::on_node(state, &plans, &presence, self.now(state));
            let (items, next_page_token) = page.fill(rows_after(state, page.after.as_ref()), |_, id| {
                let row = state.items().get(&id)?;
                // A copy item shows only in the list of its own vault.
                let in_vault = of.map_or_else(|| state.source_of(id).is_none(), |of| row.spec.vault == of);
                if !in_vault || !has_labels(&row.spec.labels, &message.labels) {
                    return None;
                }
                if wanted.is_some_and(|wanted| !board.item(state, id, row).is(wanted)) {
                    return None;
                }
                Some(v1::Item {
                    machine_at: machine_at(state, &presence, id),
                    ..convert::item(state, &board, id, row)
                })
            });
            Ok(v1::ListItemsResponse {
                items,
                next_page_token,
                ..v1::ListItemsResponse::default()
            })
        })
    }

    /// Replaces an item's whole spec, or the fields of the mask. An empty vault name means its current vault.
    pub(crate) async fn update_item(&self, caller: &Caller, message: v1::UpdateItemRequest) -> Answer<v1::Item> {
        let key = fields::key(&message.idempotency_key)?;
        let mut spec = message.spec.ok_or_else(|| Refused::invalid("spec", "is missing"))?;
        let mut version = message.version;
        // The policy of an unprotected item that still has points can be changed, too.
        let find = |state: &State| {
            resolve::protected_item(state, &message.name, &message.vault)
                .or_else(|_| resolve::item(state, &message.name, &message.vault))
        };
        let presence = self.presence();
        let (kind, machine) = self
            .look(|state| {
                if let Some(before) = kind_before(state, &[Kind::UpdateItem, Kind::SetMachine], &key) {
                    return Ok((before, None));
                }
                if !message.update_mask.is_empty() {
                    let item = find(state)?;
                    let row = found(state.items().get(&item), "item", item)?;
                    spec = field_mask::item(
                        convert::item_spec_message(state, item, &row.spec),
                        &spec,
                        &message.update_mask,
                    )?;
                    // The other fields are those of this version, so a change in between must not be undone.
                    version = if version == 0 { row.version } else { version };
                }
                let machine = changed_machine(state, &presence, find(state)?, spec.machine.as_ref())?;
                Ok(match machine {
                    Some(_) => (Kind::SetMachine, machine),
                    None => (Kind::UpdateItem, None),
                })
            })
            .await?;
        self.change_item(caller, kind, &key, |state| {
            let item = find(state)?;
            let row = found(state.items().get(&item), "item", item)?;
            let vault = resolve::named(&spec.vault, |name| resolve::vault(state, name))?;
            let vault = vault.unwrap_or(row.spec.vault);
            let asked = spec.machine.as_ref();
            let spec = convert::item_spec(state, &spec, vault)?;
            let command = match machine {
                Some(machine) => Command::SetMachine {
                    item,
                    version,
                    spec,
                    machine,
                },
                None => Command::UpdateItem { item, version, spec },
            };
            Ok(exclusions::extend(state, &presence, command, asked)?)
        })
        .await
    }

    /// Unprotects an item and keeps its points. An item without points is removed at once.
    pub(crate) async fn unprotect_item(&self, caller: &Caller, message: v1::UnprotectItemRequest) -> Answer<v1::Item> {
        let presence = self.presence();
        // ◆ The log does not know which VM owns an item's files, and drops the item with its last point. No rule may protect that VM afterwards.
        let declined: Vec<Command> = self
            .look(|state| {
                let item = resolve::protected_item(state, &message.name, &message.vault).ok();
                let machines = item.map(|item| (item, machines_of_files(state, &presence, item)));
                let declined = machines.into_iter().flat_map(|(item, machines)| {
                    let decline = move |machine| Command::DeclineMachine { machine, item };
                    machines.into_iter().map(decline)
                });
                // A cluster without rules keeps its log version, so that it can still be downgraded.
                let is_known = |command: &Command| command.form() <= state.marks().form;
                Ok(declined.filter(is_known).collect())
            })
            .await?;
        for decline in declined {
            self.handle.change_if_due(caller.actor.clone(), decline).await?;
        }
        let mut before = None;
        let made = self
            .change(caller, Kind::Unprotect, &message.idempotency_key, |state| {
                // A retired item would resume by itself.
                let item = resolve::protected_item(state, &message.name, &message.vault).or_else(|error| {
                    let item = resolve::item(state, &message.name, &message.vault).ok();
                    item.filter(|item| state.retired(*item).is_some()).ok_or(error)
                })?;
                before = state.items().get(&item).cloned();
                Ok(Command::Unprotect { item })
            })
            .await?;
        let id = changed!(Item, made)?;
        if let Some(item) = self.item_now(id) {
            return Ok(item);
        }
        self.with_plans(|state, plans| {
            let board = ComplianceEvaluator::new(state, plans, self.now(state));
            Ok(match &before {
                Some(before) => convert::gone_item(state, &board, id, before),
                // This is a retry after the item was removed, so only its id and names are known.
                None => v1::Item {
                    id: id.to_string(),
                    spec: Some(v1::ItemSpec {
                        name: message.name.clone(),
                        vault: message.vault.clone(),
                        ..v1::ItemSpec::default()
                    }),
                    state: ItemState::Unprotected.into(),
                    ..v1::Item::default()
                },
            })
        })
    }
}

/// Assigns the policy `default`, if it exists and the request neither names nor declines a policy.
pub(super) fn give_policy(state: &State, spec: &mut v1::ItemSpec, no_policy: bool) {
    if spec.policy.is_empty() && !no_policy && state.policy_named(DEFAULT_POLICY).is_some() {
        spec.policy = String::from(DEFAULT_POLICY);
    }
}

/// A new item's disks without an explicit format, and the workers that reach them. An invalid item gives `None`, and is left for the log to reject.
fn to_be_looked_at(
    state: &State,
    presence: &Presence,
    spec: &v1::ItemSpec,
    now_ms: u64,
) -> Option<(BTreeSet<WorkerId>, Vec<v1::Disk>)> {
    let vault = vault_for(state, &spec.vault).ok()?;
    let item = convert::item_spec(state, spec, vault).ok()?;
    let mut namesakes = state
        .items_by_name_from(&item.name, ItemId([0; 16]))
        .take_while(|(name, _)| *name == item.name)
        .filter_map(|(_, id)| state.items().get(&id));
    if namesakes.any(|known| known.spec.vault == vault) {
        // The disks of an existing item keep their format.
        return None;
    }
    let disks: Vec<v1::Disk> = item
        .disks
        .iter()
        .filter(|disk| disk.format.is_empty())
        .map(|disk| v1::Disk {
            name: disk.name.clone(),
            path: disk.path.clone(),
            format: String::new(),
        })
        .collect();
    let reaches = |id: WorkerId, worker: &Worker| {
        !worker.removed && presence.is_present(state, id, now_ms) && unreached(state, worker, &item).is_none()
    };
    let workers = state.workers().iter().filter(|(id, worker)| reaches(**id, worker));
    let workers = workers.map(|(id, _)| *id).collect();
    (!disks.is_empty()).then_some((workers, disks))
}

fn rows_after<'s>(
    state: &'s State,
    after: Option<&ItemCursor>,
) -> impl Iterator<Item = (ItemCursor, ItemId)> + use<'s> {
    let (name, first) = after.map_or(("", ItemId([0; 16])), |after| (&after.name, after.item));
    let after = after.cloned();
    state
        .items_by_name_from(name, first)
        .filter(move |(name, id)| {
            after
                .as_ref()
                .is_none_or(|after| (after.name.as_str(), after.item) != (*name, *id))
        })
        .map(|(name, id)| {
            let key = ItemCursor {
                name: name.to_owned(),
                item: id,
            };
            (key, id)
        })
}
