//! What a tenant may set up by itself: the backups of the VMs that a rule gives it, and its own channels. Pure.
//!
//! ◆ A tenant chooses only the VM and the policy. Everything else comes from the rule, so it can name no foreign disk and no hook.

use tresor_coordinator_leader::managers::tags::would_shorten;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_leader::providers::PROVIDER_KEY;
use tresor_coordinator_leader::rules::{Assignment, ProtectionStatus, fits};
use tresor_coordinator_state::State;
use tresor_coordinator_state::access::Scope;
use tresor_coordinator_state::command::{ItemSpec, RuleSpec};
use tresor_coordinator_state::rules::RuleOptions;
use tresor_proto::v1;
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::ids::{ItemId, MachineId, PolicyId};
use tresor_vocabulary::manager::OWNER_KEY;

use crate::error::{RequestError, found, shown};
use crate::scope::has_item;
use crate::tenant::Tenant;
use crate::{convert, field_mask, machine, resolve};

type Checked = Result<(), RequestError>;

/// The rules that give VMs to a tenant. A rule that offers policies also offers its own.
pub(crate) fn rules_of<'s>(state: &'s State, scope: &Scope) -> Vec<(&'s RuleSpec, RuleOptions)> {
    let mut rules = Vec::new();
    for (name, rule) in state.rules_in_order() {
        let mut options = state.rule_options(name);
        if !options.offered_policies.is_empty() && !options.offered_policies.contains(&rule.spec.policy) {
            options.offered_policies.push(rule.spec.policy);
        }
        // The rule of a manager's provider labels each item with its owner, whichever that is.
        let provider = rule.spec.metadata.get(PROVIDER_KEY);
        if let Some((provider, owner)) = provider.zip(scope.labels.get(OWNER_KEY))
            && !options.labels.contains_key(OWNER_KEY)
            && rule.spec.metadata.get(OWNER_KEY).is_none_or(|only| only == owner)
            && state.managed_items().any(|(_, row)| row.provider == *provider)
        {
            options.labels.insert(OWNER_KEY.to_owned(), owner.clone());
        }
        if scope.has_items_with(rule.spec.vault, &options.labels) {
            rules.push((&rule.spec, options));
        }
    }
    rules
}

/// A VM of a tenant.
enum OwnVm {
    Protected(ItemId),
    Offered(Box<Assignment>),
}

/// The reported VMs that a tenant's items protect, or that a rule offers to it.
fn own_vms(state: &State, presence: &Presence, scope: &Scope) -> Vec<(MachineId, String, OwnVm)> {
    let rules = state.rules_in_order();
    let own = presence.machines().all().filter_map(|(machine, worker, seen)| {
        let worker = state.workers().get(&worker)?;
        let own = match ProtectionStatus::of(state, machine, seen, worker) {
            ProtectionStatus::Protected(item) => has_item(state, scope, item).then_some(OwnVm::Protected(item))?,
            ProtectionStatus::New | ProtectionStatus::Unprotected => {
                let given = Assignment::of((state, presence), &rules, (machine, seen), worker)?;
                // ◆ The VM would continue its former item, with the points of another tenant.
                let was_foreign = state
                    .items_of_machine(machine)
                    .any(|item| !has_item(state, scope, item));
                let is_offered = scope.has_item(&given.spec) && !given.options.offered_policies.is_empty();
                (is_offered && !was_foreign).then(|| OwnVm::Offered(Box::new(given)))?
            }
        };
        let seen = presence
            .machines()
            .managed(machine)
            .map_or(seen, |managed| &managed.seen);
        Some((machine, seen.name.clone(), own))
    });
    own.collect()
}

/// Leaves only a tenant's own VMs in a list, without the names of other hosts and of rules.
pub fn keep_own_machines(state: &State, presence: &Presence, scope: &Scope, machines: &mut Vec<v1::Machine>) {
    let own = own_vms(state, presence, scope)
        .into_iter()
        .map(|(machine, ..)| machine.to_string());
    let own = std::collections::BTreeSet::from_iter(own);
    machines.retain(|machine| own.contains(&machine.uuid));
    for machine in machines {
        machine.also_on.clear();
        machine.source_problem.clear();
        machine.restored_from.clear();
        machine.rule.clear();
    }
}

/// ◆ The coordinator sends from inside the admins' network. So a tenant's channel reaches only the hosts that a rule offers.
pub fn check_receiver(state: &State, scope: &Scope, host: &str) -> Checked {
    check_receiver_url(state, scope, host, "")
}

/// As [`check_receiver`]. A webhook's `url` may also begin with an offered prefix.
pub fn check_receiver_url(state: &State, scope: &Scope, host: &str, url: &str) -> Checked {
    let offered = Vec::from_iter(
        rules_of(state, scope)
            .into_iter()
            .flat_map(|(_, options)| options.offered_receivers),
    );
    let url = url::Url::parse(url).ok();
    let allows = |offer: &String| match machine::offered_url(offer) {
        Some(prefix) => url.as_ref().is_some_and(|url| {
            url.origin() == prefix.origin() && tresor_proto::connections::covers(prefix.path(), url.path())
        }),
        None => fits(offer, &host.to_ascii_lowercase()),
    };
    if offered.iter().any(allows) {
        return Ok(());
    }
    Err(RequestError::Denied {
        why: format!("your team may not send notifications to {}", shown(host)),
        hint: match offered.is_empty() {
            true => String::from("ask an admin for a rule with --offer-receiver HOST"),
            false => format!("use one of these hosts: {}", offered.join(", ")),
        },
    })
}

fn only_the_policy() -> RequestError {
    RequestError::denied("a limited role may choose only a VM and its policy; an admin sets everything else")
}

impl Tenant<'_> {
    /// Replaces the request's spec by the one that the VM's rule or item has.
    pub(crate) fn protect(&self, request: &mut v1::ProtectItemRequest) -> Checked {
        let asked = request.spec.take().unwrap_or_default();
        let named = asked.machine.clone().ok_or_else(only_the_policy)?;
        self.vault(&asked.vault)?;
        let (id, name, own) = self.own_vm(&named)?;
        let (former, spec, mut message) = match own {
            OwnVm::Protected(item) => {
                let spec = found(self.state.items().get(&item), "item", item)?.spec.clone();
                let message = convert::item_spec_message(self.state, item, &spec);
                (Some(item), spec, message)
            }
            OwnVm::Offered(given) => {
                let machine = self.presence.machines().spec(id);
                let former = self
                    .state
                    .former_item(&given.spec.name, given.spec.vault, Some(&machine));
                let of_rule = || v1::MachineSpec {
                    exclude_disks: DiskPattern::texts(&given.options.excluded_disks),
                    ..machine::spec_message(&machine)
                };
                let message = v1::ItemSpec {
                    name: given.spec.name.clone(),
                    vault: convert::vault_name(self.state, given.spec.vault),
                    labels: given.spec.labels.clone(),
                    machine: Some(
                        former
                            .and_then(|item| machine::of_item(self.state, item))
                            .unwrap_or_else(of_rule),
                    ),
                    ..Default::default()
                };
                (former, given.spec, message)
            }
        };
        if asked.name != name && asked.name != message.name {
            return Err(RequestError::invalid(
                "spec.name",
                format!("must be {}, like its VM", message.name),
            ));
        }
        if !adds_nothing(&asked, &message) || former.is_some_and(|item| !has_item(self.state, self.scope, item)) {
            return Err(only_the_policy());
        }
        self.check_policy_choice(former, &spec, &asked.policy)?;
        message.policy = asked.policy;
        // A refusal would tell that another vault has an item of this name.
        (request.spec, request.also) = (Some(message), true);
        Ok(())
    }

    fn own_vm(&self, named: &v1::MachineSpec) -> Result<(MachineId, String, OwnVm), RequestError> {
        let text = [&named.uuid, &named.provider, &named.name]
            .into_iter()
            .find(|text| !text.is_empty())
            .ok_or_else(only_the_policy)?;
        let mut own = own_vms(self.state, self.presence, self.scope);
        own.retain(|(id, name, _)| {
            name == text || id.to_string() == *text || *id == tresor_vocabulary::provider::machine_id(text)
        });
        if own.len() > 1 {
            return Err(RequestError::invalid(
                "spec.machine",
                "names several of your VMs; give its UUID",
            ));
        }
        found(own.pop(), "machine", text)
    }

    pub(crate) fn change_item(&self, request: &mut v1::UpdateItemRequest) -> Checked {
        let (id, spec) = self.own_item(&mut request.name, &request.vault)?;
        let present = convert::item_spec_message(self.state, id, spec);
        let mut asked = request.spec.take().unwrap_or_default();
        if !request.update_mask.is_empty() {
            asked = field_mask::item(present.clone(), &asked, &request.update_mask)?;
        }
        if asked
            != (v1::ItemSpec {
                policy: asked.policy.clone(),
                ..present
            })
        {
            return Err(only_the_policy());
        }
        self.check_policy_choice(Some(id), spec, &asked.policy)?;
        (request.spec, request.update_mask) = (Some(asked), vec![String::from("policy")]);
        Ok(())
    }

    fn own_item(&self, name: &mut String, vault: &str) -> Result<(ItemId, &ItemSpec), RequestError> {
        self.vault(vault)?;
        let id = resolve::item_within(self.state, self.scope, name, vault)?;
        *name = id.to_string();
        Ok((id, &found(self.state.items().get(&id), "item", id)?.spec))
    }

    /// ◆ A tenant cannot remove points. So it may not choose a policy that keeps fewer of them either.
    fn check_policy_choice(&self, item: Option<ItemId>, spec: &ItemSpec, name: &str) -> Checked {
        let (state, offered) = (self.state, self.offered_policies(spec));
        let Some(chosen) = resolve::policy(state, name)
            .ok()
            .filter(|policy| offered.contains(policy))
        else {
            let names = Vec::from_iter(
                offered
                    .iter()
                    .filter_map(|id| Some(&*state.policies().get(id)?.spec.name)),
            );
            return Err(RequestError::Denied {
                why: String::from("a limited role may choose only a policy that a rule offers"),
                hint: match names.is_empty() {
                    true => String::from("ask an admin for a rule with --offer-policy NAME"),
                    false => format!("give --policy with one of these: {}", names.join(", ")),
                },
            });
        };
        let Some((id, present)) = item.and_then(|id| Some((id, state.items().get(&id)?.spec.policy))) else {
            return Ok(());
        };
        if present.is_some_and(|policy| !offered.contains(&policy)) {
            return Err(RequestError::denied("an admin has chosen the policy of this item"));
        }
        match would_shorten(state, id, chosen) {
            true => Err(RequestError::denied(format!(
                "policy {name} would keep fewer points or backup copies of the item; only an admin may do that"
            ))),
            false => Ok(()),
        }
    }

    fn offered_policies(&self, item: &ItemSpec) -> Vec<PolicyId> {
        let rules = rules_of(self.state, self.scope).into_iter();
        let own = rules.filter(|(rule, options)| {
            rule.vault == item.vault && crate::status::has_labels(&item.labels, &options.labels)
        });
        own.flat_map(|(_, options)| options.offered_policies).collect()
    }

    pub(crate) fn add_channel(&self, request: &mut v1::AddChannelRequest) -> Checked {
        self.qualify_channel(&mut request.name);
        request.vaults.iter().try_for_each(|vault| self.vault(vault))
    }

    pub(crate) fn channel(&self, name: &mut String) -> Checked {
        let typed = name.clone();
        self.qualify_channel(name);
        found(
            (self.state.channel_owner(name) == Some(self.scope)).then_some(()),
            "channel",
            typed,
        )
    }

    /// Appends the tenant's own suffix. So two tenants can choose one name, and neither learns of the other.
    fn qualify_channel(&self, name: &mut String) {
        let scope = postcard::to_extend(self.scope, Vec::new()).expect("a scope is plain data");
        let suffix = format!("-{}", &blake3::hash(&scope).to_hex()[..8]);
        if !name.ends_with(&suffix) {
            name.push_str(&suffix);
        }
    }
}

/// Whether each setting of a request is empty, or equals the given one.
fn adds_nothing(asked: &v1::ItemSpec, given: &v1::ItemSpec) -> bool {
    fn agrees<T: Default + PartialEq>(asked: &T, given: &T) -> bool {
        asked == given || *asked == T::default()
    }
    let (Some(vm), Some(own)) = (&asked.machine, &given.machine) else {
        return false;
    };
    agrees(&asked.vault, &given.vault)
        && agrees(&asked.labels, &given.labels)
        && agrees(&asked.worker_labels, &given.worker_labels)
        && agrees(&asked.disks, &given.disks)
        && agrees(&asked.allow_live, &given.allow_live)
        && agrees(&asked.allow_backing, &given.allow_backing)
        && agrees(&vm.hook, &own.hook)
        && agrees(&vm.freeze, &own.freeze)
        && agrees(&vm.mounts, &own.mounts)
        && agrees(&vm.read_all_every, &own.read_all_every)
        && agrees(&vm.exclude_disks, &own.exclude_disks)
}
