//! Converts VMs and protection rules from and to messages.

use tresor_coordinator_leader::inventory::ReportedVm;
use tresor_coordinator_leader::managers::tags;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_leader::providers::PROVIDER_KEY;
use tresor_coordinator_leader::rules::{Assignment, ProtectionStatus, protecting, restored_from};
use tresor_coordinator_leader::sources::{SourceProblem, VmCopies};
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{
    Command, Hook, ItemSpec, MachineSpec, MachineTarget, QuiesceMode, RuleSpec, VmLocator,
};
use tresor_coordinator_state::extensions::Extension;
use tresor_coordinator_state::machines::READ_ALL_EVERY;
use tresor_coordinator_state::rules::{Rule, RuleOptions};
use tresor_proto::v1;
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::ids::{ItemId, MachineId, VaultId, WorkerId, is_name};
use tresor_vocabulary::manager::NAME_KEY;
use tresor_vocabulary::provider::{machine_id, split};
use tresor_vocabulary::values::MachineStanding;

use super::error::{RequestError, shown};
use super::fields::{path, span, span_text};
use super::vm_names::VmNames;
use super::{convert, resolve};

/// Default timeout of a hook, milliseconds.
const HOOK_MS: i64 = 30_000;

/// Formats the id that the points of one group backup share; empty: none.
pub(crate) fn group_text(moment: u64) -> String {
    match moment {
        0 => String::new(),
        moment => format!("{moment:016x}"),
    }
}

pub(crate) fn spec_message(spec: &MachineSpec) -> v1::MachineSpec {
    let hook = spec.hook.as_ref();
    let mut located = v1::MachineSpec::default();
    match &spec.at {
        VmLocator::Libvirt(machine) => located.uuid = machine.to_string(),
        VmLocator::Qmp(socket) => located.qmp.clone_from(socket),
        VmLocator::Provider(text) => located.provider.clone_from(text),
        VmLocator::Offered => located.offered = true,
    }
    v1::MachineSpec {
        freeze: spec.hold.word().to_owned(),
        mounts: spec.mounts.clone(),
        hook: hook.map(|hook| hook.name.clone()).unwrap_or_default(),
        hook_limit: hook.map(|hook| span_text(hook.limit_ms.into())).unwrap_or_default(),
        hook_may_fail: hook.is_some_and(|hook| hook.may_fail),
        read_all_every: spec.read_all_every,
        ..located
    }
}

/// Parses a VM's backup settings. The state checks lengths and numbers.
pub fn spec(state: &State, presence: &Presence, message: &v1::MachineSpec) -> Result<MachineSpec, RequestError> {
    parse_spec(state, &VmNames::new(presence), message)
}

fn parse_spec(state: &State, names: &VmNames<'_>, message: &v1::MachineSpec) -> Result<MachineSpec, RequestError> {
    let hold = match message.freeze.as_str() {
        "" => QuiesceMode::Freeze,
        word => {
            let known = QuiesceMode::ALL.into_iter().find(|hold| hold.word() == word);
            known.ok_or_else(|| RequestError::invalid("spec.machine.freeze", "must be agent, suspend or none"))?
        }
    };
    let limit = span("spec.machine.hook_limit", &message.hook_limit)?.unwrap_or(HOOK_MS);
    let hook = (!message.hook.is_empty()).then(|| Hook {
        name: message.hook.clone(),
        may_fail: message.hook_may_fail,
        limit_ms: u32::try_from(limit).unwrap_or(u32::MAX),
    });
    let at = found(state, names, message)?;
    let usual = at.id().map_or(READ_ALL_EVERY, |machine| {
        names.presence.machines().spec(machine).read_all_every
    });
    Ok(MachineSpec {
        at,
        hold,
        mounts: message.mounts.clone(),
        hook,
        read_all_every: match message.read_all_every {
            0 => usual,
            every => every,
        },
    })
}

fn found(state: &State, names: &VmNames<'_>, message: &v1::MachineSpec) -> Result<VmLocator, RequestError> {
    if message.offered {
        return Ok(VmLocator::Offered);
    }
    if !message.provider.is_empty() {
        return provided(state, names, &message.provider);
    }
    if !message.qmp.is_empty() {
        return path("spec.machine.qmp", &message.qmp).map(VmLocator::Qmp);
    }
    if !message.uuid.is_empty() {
        let machine = message.uuid.parse::<MachineId>();
        let machine = machine.map_err(|error| RequestError::invalid("spec.machine.uuid", error.to_string()))?;
        return Ok(names.presence.machines().spec(machine).at);
    }
    if message.name.is_empty() {
        return Err(RequestError::invalid("spec.machine", "must name a VM"));
    }
    let named = names.of_libvirt(&message.name).iter().filter(|(_, worker)| {
        let worker = state.workers().get(worker);
        let is_here = |host: &str| worker.is_some_and(|worker| worker.name == host || worker.facts.host == host);
        message.host.is_empty() || is_here(&message.host)
    });
    let named: Vec<_> = named.collect();
    match named.as_slice() {
        [] => Err(RequestError::missing("machine", &message.name)),
        [(machine, _)] => Ok(VmLocator::Libvirt(*machine)),
        several => {
            let found = several.iter().map(|(machine, worker)| {
                let worker = convert::worker_name(state, *worker);
                format!("VM {machine} on {worker}")
            });
            Err(RequestError::Ambiguous {
                what: "machine",
                name: shown(&message.name),
                found: found.take(8).collect::<Vec<_>>().join(", "),
            })
        }
    }
}

/// Like [`spec`], for the VM of `item`. ◆ A tenant chooses the name of a restored VM, so a name never gives that VM to another owner.
pub fn spec_for(
    state: &State,
    presence: &Presence,
    message: &v1::MachineSpec,
    item: &ItemSpec,
) -> Result<MachineSpec, RequestError> {
    parse_spec_for(state, &VmNames::new(presence), message, item)
}

pub(crate) fn parse_spec_for(
    state: &State,
    names: &VmNames<'_>,
    message: &v1::MachineSpec,
    item: &ItemSpec,
) -> Result<MachineSpec, RequestError> {
    let spec = parse_spec(state, names, message)?;
    let Some(machine) = spec.at.id().filter(|_| message.uuid.is_empty()) else {
        return Ok(spec);
    };
    let spec_of = |id: ItemId| Some(&state.items().get(&id)?.spec);
    let seen = names.presence.machines().place(machine);
    let source = seen
        .and_then(|(_, seen)| restored_from(state, machine, seen))
        .and_then(spec_of);
    let has_other_owner = |other: &ItemSpec| {
        let keeps_labels = other
            .labels
            .iter()
            .all(|(key, value)| item.labels.get(key) == Some(value));
        // No tenant by label sees an item without labels.
        other.vault != item.vault || !(keeps_labels || item.labels.is_empty())
    };
    let is_bound = state
        .items_of_machine(machine)
        .filter_map(spec_of)
        .any(|bound| bound.vault == item.vault && bound.name == item.name);
    match source.filter(|source| has_other_owner(source) && !is_bound) {
        Some(source) => {
            let rule = format!(
                "this VM was restored from item {}, which has another vault or other labels; to protect it anyway, name its UUID {machine}",
                source.name
            );
            Err(RequestError::invalid("spec.machine", rule))
        }
        None => Ok(spec),
    }
}

/// Resolves a listed name to its id. Ids may be joined by commas. Without a listing, any text counts as an id.
fn provided(state: &State, names: &VmNames<'_>, text: &str) -> Result<VmLocator, RequestError> {
    let presence = names.presence;
    let (provider, name) = split(text).map_err(|rule| RequestError::invalid("spec.machine.provider", rule))?;
    let literal = VmLocator::Provider(text.to_owned());
    if presence.is_of_home() || state.items_of_machine(machine_id(text)).next().is_some() {
        return Ok(literal);
    }
    if !presence.providers.0.contains_key(provider) {
        return Err(RequestError::missing("provider", provider));
    }
    let Some(listed) = names.of_provider(provider) else {
        return Ok(literal);
    };
    match listed.by_name.get(name).map(Vec::as_slice).unwrap_or_default() {
        [] if name.split(',').all(|id| listed.ids.contains(id)) => Ok(literal),
        [] => Err(RequestError::missing("machine", text)),
        [spec] => Ok(spec.at.clone()),
        several => Err(RequestError::Ambiguous {
            what: "VM",
            name: shown(name),
            found: several
                .iter()
                .take(8)
                .map(|spec| spec_message(spec).provider)
                .collect::<Vec<_>>()
                .join(", "),
        }),
    }
}

/// The providers of the workers that are online.
pub fn providers(state: &State, presence: &Presence, now_ms: u64) -> Vec<v1::Provider> {
    let is_present = |worker: &WorkerId| presence.is_present(state, *worker, now_ms);
    let messages = presence.providers.0.iter().map(|(name, provider)| {
        let manager = presence.machines().managers.get(name);
        let errors = provider
            .workers
            .iter()
            .chain(
                provider
                    .listed
                    .iter()
                    .map(|(worker, error)| (worker, error))
                    .filter(|_| manager.is_none()),
            )
            .chain(manager.and_then(|listing| Some((listing.lister.as_ref()?, &listing.error))));
        v1::Provider {
            name: name.clone(),
            workers: provider
                .usable()
                .filter(is_present)
                .map(|worker| convert::worker_name(state, worker))
                .collect(),
            machines: presence
                .machines()
                .listings
                .get(name)
                .map(|(_, listing)| listing.len() as u32)
                .or(manager
                    .filter(|listing| listing.is_current())
                    .map(|listing| listing.machines().count() as u32)),
            errors: errors
                .filter(|(worker, error)| !error.is_empty() && is_present(worker))
                .take(8)
                .map(|(worker, error)| format!("{}: {error}", convert::worker_name(state, *worker)))
                .collect(),
        }
    });
    messages.collect()
}

pub fn target(message: v1::MachineTarget) -> MachineTarget {
    MachineTarget {
        name: message.name,
        same_identity: message.same_identity,
        networks: message.networks,
        start: message.start,
    }
}

pub(crate) fn of_item(state: &State, item: ItemId) -> Option<v1::MachineSpec> {
    Some(v1::MachineSpec {
        exclude_disks: DiskPattern::texts(state.excluded_disks(item)),
        ..spec_message(&state.machines().get(&item)?.spec)
    })
}

/// An offered receiver that is a URL prefix, and not a host name.
pub(crate) fn offered_url(offer: &str) -> Option<url::Url> {
    let url = url::Url::parse(offer).ok()?;
    (matches!(url.scheme(), "http" | "https") && url.username().is_empty() && url.query().is_none()).then_some(url)
}

pub(crate) fn rule_options(state: &State, message: &v1::Rule) -> Result<RuleOptions, RequestError> {
    if message
        .offered_receivers
        .iter()
        .any(|offer| offer.contains([' ', ',']) || offer.contains(['/', ':']) && offered_url(offer).is_none())
    {
        return Err(RequestError::invalid(
            "rule.offered_receivers",
            "must each be one host name or URL prefix, such as hooks.example.org or https://hooks.example.org/shop",
        ));
    }
    let offered = message.offered_policies.iter().map(|name| resolve::policy(state, name));
    Ok(RuleOptions {
        labels: message.labels.clone(),
        offered_policies: offered.collect::<Result<_, _>>()?,
        offered_receivers: message
            .offered_receivers
            .iter()
            .map(|offer| offered_url(offer).map_or_else(|| offer.to_ascii_lowercase(), String::from))
            .collect(),
        awaits_tenant: message.policy.is_empty(),
        excluded_disks: crate::exclusions::patterns(&message.exclude_disks)?,
    })
}

/// The command that adds a rule.
#[doc(hidden)]
pub fn add_rule(state: &State, message: &v1::Rule) -> Result<Command, RequestError> {
    let spec = rule_spec(state, message, resolve::usual_vault(state, &message.vault)?)?;
    let options = Some(rule_options(state, message)?).filter(|options| *options != RuleOptions::default());
    Ok(Command::AddRule {
        name: message.name.clone(),
        spec,
    }
    .extended(options.map(Extension::Rule)))
}

pub fn rule_message(state: &State, name: &str, rule: &Rule) -> v1::Rule {
    let policy_name = |id| Some(state.policies().get(id)?.spec.name.clone());
    let mut metadata = rule.spec.metadata.clone();
    let options = state.rule_options(name);
    v1::Rule {
        name: name.to_owned(),
        pattern: rule.spec.pattern.clone(),
        host: rule.spec.host.clone(),
        provider: metadata.remove(PROVIDER_KEY).unwrap_or_default(),
        metadata,
        policy: policy_name(&rule.spec.policy)
            .filter(|_| !options.awaits_tenant)
            .unwrap_or_default(),
        vault: convert::vault_name(state, rule.spec.vault),
        exclude_disks: DiskPattern::texts(&options.excluded_disks),
        offered_policies: options.offered_policies.iter().filter_map(policy_name).collect(),
        labels: options.labels,
        offered_receivers: options.offered_receivers,
    }
}

/// Parses a rule that creates items in `vault`.
pub fn rule_spec(state: &State, message: &v1::Rule, vault: VaultId) -> Result<RuleSpec, RequestError> {
    let mut metadata = message.metadata.clone();
    if !message.provider.is_empty() {
        if !is_name(&message.provider) || !message.host.is_empty() {
            return Err(RequestError::invalid(
                "rule.provider",
                "must be a provider's name, without a host",
            ));
        }
        metadata.insert(PROVIDER_KEY.to_owned(), message.provider.clone());
    }
    Ok(RuleSpec {
        pattern: message.pattern.clone(),
        host: message.host.clone(),
        metadata,
        policy: resolve::policy(
            state,
            message
                .offered_policies
                .first()
                .filter(|_| message.policy.is_empty())
                .unwrap_or(&message.policy),
        )?,
        vault,
    })
}

/// The worker that sees an item's VM now; empty if the item is no VM, or no worker sees it.
pub fn machine_at(state: &State, presence: &Presence, item: ItemId) -> String {
    worker_of(state, presence, item)
        .map(|worker| convert::worker_name(state, worker))
        .unwrap_or_default()
}

/// The worker that has the current disks of an item's VM, or that lists it for a provider.
pub(crate) fn worker_of(state: &State, presence: &Presence, item: ItemId) -> Option<WorkerId> {
    match &state.machines().get(&item)?.spec.at {
        VmLocator::Libvirt(_) => VmCopies::of(state, presence, item).source().ok(),
        other => Some(presence.machines().place(other.id()?)?.0),
    }
}

/// What an operator can do if backups read no copy of an item's VM.
#[doc(hidden)]
pub fn source_cure(presence: &Presence, item: &str, problem: &SourceProblem) -> String {
    match problem {
        SourceProblem::Unconfirmed => {
            String::from("let the workers of all hosts join, then run: tresor cluster confirm-clock")
        }
        _ if presence.is_of_home() => format!(
            "back the VM up on its new host. Only if this host has its current disks, run: tresor item locate {item}"
        ),
        _ => format!(
            "start the VM and the worker on its present host, or name the host with its current disks: tresor item locate {item} --worker WORKER"
        ),
    }
}

/// The VMs that workers see, and protected VMs that none sees, sorted by name.
pub fn machines(state: &State, presence: &Presence, now_ms: u64) -> Vec<v1::Machine> {
    let rules = state.rules_in_order();
    let seen = presence.machines().all().map(|(machine, at, seen)| {
        let source = state
            .protected_machine(machine)
            .map(|item| VmCopies::of(state, presence, item).source());
        let reports = presence.machines().reports_of(machine);
        let of_source = reports.iter().find(|(worker, _)| source == Some(Ok(*worker)));
        let (at, seen) = of_source.copied().unwrap_or((at, seen));
        let others = reports.iter().filter(|(worker, _)| *worker != at);
        let problem = source
            .and_then(Result::err)
            .filter(|problem| *problem != SourceProblem::Unseen);
        let name_of = |item: ItemId| {
            state
                .items()
                .get(&item)
                .map_or_else(|| item.to_string(), |row| row.spec.name.clone())
        };
        let worker = state.workers().get(&at);
        let standing = worker.map(|worker| ProtectionStatus::of(state, machine, seen, worker));
        let (standing, item) = match standing {
            Some(ProtectionStatus::Protected(item)) => (MachineStanding::Protected, Some(item)),
            Some(ProtectionStatus::Unprotected) => (MachineStanding::Unprotected, None),
            Some(ProtectionStatus::New) | None => (MachineStanding::New, None),
        };
        let rule = worker
            .filter(|_| standing == MachineStanding::New)
            .and_then(|worker| protecting(state, &rules, (machine, seen), worker))
            .filter(|(name, _)| !state.rule_options(name).awaits_tenant);
        let plain = v1::Machine {
            worker: convert::worker_name(state, at),
            state: seen.doing.word().to_owned(),
            provider: spec_message(&presence.machines().spec(machine)).provider,
            rule: rule.map(|(name, _)| name.to_owned()).unwrap_or_default(),
            also_on: others.map(|(worker, _)| convert::worker_name(state, *worker)).collect(),
            source_problem: problem.map(|problem| problem.to_string()).unwrap_or_default(),
            restored_from: restored_from(state, machine, seen).map(name_of).unwrap_or_default(),
            ..message(state, machine, Some(seen), standing, item)
        };
        let Some(managed) = presence.machines().managed(machine) else {
            return plain;
        };
        let given = worker
            .filter(|_| standing == MachineStanding::New && managed.absence.is_none())
            .and_then(|worker| Assignment::of((state, presence), &rules, (machine, seen), worker))
            .filter(|given| !given.options.awaits_tenant);
        let mut metadata = plain.metadata.clone();
        metadata.remove(NAME_KEY);
        metadata.extend(managed.seen.metadata.clone());
        let problem = tags::problem(state, &rules, machine, managed);
        let is_unhosted = managed.spec.at.is_qemu() && reports.is_empty();
        v1::Machine {
            name: managed.seen.name.clone(),
            worker: if is_unhosted {
                String::new()
            } else {
                plain.worker.clone()
            },
            rule: given.map(|given| given.rule).unwrap_or_default(),
            tag_problem: problem.map(|problem| problem.to_string()).unwrap_or_default(),
            metadata,
            ..plain
        }
    });
    let mut machines: Vec<v1::Machine> = seen.collect();
    // In standalone mode without a worker, no VM inventory exists.
    let is_told = presence.knows_machines(now_ms) && !(presence.is_of_home() && presence.machines().is_empty());
    let gone = state.machines().iter().filter_map(|(item, row)| {
        let machine = row
            .spec
            .at
            .id()
            .filter(|machine| presence.machines().place(*machine).is_none())?;
        // List a VM only once, even if several vaults have it.
        let is_protected = state.protected_machine(machine) == Some(*item);
        let is_told = row.spec.at.provider().map_or(is_told, |(name, _)| {
            presence.machines().listings.contains_key(name) || presence.machines().managers.contains_key(name)
        });
        (is_told && is_protected).then(|| message(state, machine, None, MachineStanding::Gone, Some(*item)))
    });
    machines.extend(gone);
    machines.sort_by(|a, b| (&a.name, &a.uuid).cmp(&(&b.name, &b.uuid)));
    machines
}

/// How many of those VMs are new.
pub(crate) fn count_new(state: &State, presence: &Presence) -> u64 {
    let is_new = |(machine, at, seen): &(MachineId, WorkerId, &ReportedVm)| {
        let worker = state.workers().get(at);
        worker.is_some_and(|worker| ProtectionStatus::of(state, *machine, seen, worker) == ProtectionStatus::New)
    };
    presence.machines().all().filter(is_new).count() as u64
}

fn message(
    state: &State,
    machine: MachineId,
    seen: Option<&ReportedVm>,
    standing: MachineStanding,
    item: Option<ItemId>,
) -> v1::Machine {
    let row = item.and_then(|item| state.items().get(&item));
    let item = row.map(|row| row.spec.name.clone()).unwrap_or_default();
    v1::Machine {
        uuid: machine.to_string(),
        name: seen.map_or_else(|| item.clone(), |seen| seen.name.clone()),
        bytes: seen.map_or(0, |seen| seen.bytes),
        disks: seen.map_or(0, |seen| seen.disks),
        metadata: seen.map(|seen| seen.metadata.clone()).unwrap_or_default(),
        standing: standing.into(),
        item,
        vault: row
            .map(|row| convert::vault_name(state, row.spec.vault))
            .unwrap_or_default(),
        ..v1::Machine::default()
    }
}
