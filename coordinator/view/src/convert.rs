//! Converts rows into messages, and requests into rows. Pure.

mod jobs;

use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_leader::health::WorkerFault;
use tresor_coordinator_leader::placement;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_state::channels::{Channel, Target};
use tresor_coordinator_state::command::{DiskSpec, GroupQuiesce, ItemSpec};
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::rows::{AuditRecord, Item, Point, Policy, Token, TokenUse, Vault, VaultState, Worker};
use tresor_coordinator_state::{State, UNDO_MS};
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, PointId, PolicyId, TokenId, VaultId, WorkerId};
use tresor_vocabulary::values;
use tresor_vocabulary::values::{ChannelKind, TokenKind, WorkerState};

use super::compliance::ComplianceEvaluator;
use super::error::RequestError;
use super::fields::{disk_path, format, time_text};
use super::policy::{spec_message, words};
use super::{drills, machine, resolve, stores, sweep};
use crate::{backup_copies, conditions};

pub(crate) use jobs::items_text;
pub use jobs::{attempt_message, item_of, job, job_state_text, zone_of_job};

#[doc(hidden)]
pub use crate::released::convert::*;
// A released version had this path.
#[doc(hidden)]
pub use tresor_vocabulary::address::ADDRESSES_MAX;

/// The addresses of all coordinators, ordered by member number.
pub fn coordinators(state: &State) -> Vec<String> {
    let present = state.members().values().filter(|member| !member.removed);
    let addresses = present.map(|member| member.address.clone());
    addresses.take(ADDRESSES_MAX).collect()
}

fn named(name: Option<&String>, id: &impl ToString) -> String {
    name.cloned().unwrap_or_else(|| id.to_string())
}

/// A vault's name, or its id if the vault is gone.
pub fn vault_name(state: &State, id: VaultId) -> String {
    named(state.vaults().get(&id).map(|vault| &vault.spec.name), &id)
}

/// An item's name, or its id if the item is gone.
pub fn item_name(state: &State, id: ItemId) -> String {
    named(state.items().get(&id).map(|item| &item.spec.name), &id)
}

/// The time zone of an item's policy; empty without a policy.
pub(crate) fn zone_of(state: &State, id: Option<ItemId>) -> String {
    let item = id.and_then(|id| state.items().get(&state.source_of(id).unwrap_or(id)));
    let policy = item.and_then(|item| state.policies().get(&item.spec.policy?));
    policy.map(|policy| policy.spec.zone.clone()).unwrap_or_default()
}

/// A worker's name, even after its removal, or its number if it is unknown.
pub fn worker_name(state: &State, id: WorkerId) -> String {
    named(state.workers().get(&id).map(|worker| &worker.name), &id)
}

/// `presence` knows whether a command lends the vault's key.
pub fn vault(state: &State, presence: &Presence, id: VaultId, vault: &Vault) -> v1::Vault {
    let (made, claim) = match vault.state {
        VaultState::Standby => (values::VaultState::Standby, 0),
        VaultState::Claiming => (values::VaultState::BeingMade, 0),
        VaultState::Ready(claim) => (values::VaultState::Ready, claim.n),
        VaultState::Removing => (values::VaultState::BeingRemoved, 0),
        VaultState::Deleting { .. } => (values::VaultState::BeingDeleted, 0),
    };
    let stores_row = state.stores().get(&id).filter(|row| !row.is_alone());
    v1::Vault {
        id: id.to_string(),
        name: vault.spec.name.clone(),
        url: vault.spec.url.clone(),
        region: vault.spec.region.clone(),
        profile: vault.spec.profile.clone(),
        state: made.into(),
        claim,
        items: state.items_in(id),
        points: state.points_in(id).all,
        catalogue_at: time_text(vault.catalogue.map(|(put_at, _)| put_at)),
        bytes_stored: vault.bytes_stored,
        key: String::from(match presence.lent().contains(&id) {
            true => "lent",
            false if vault.has_key() => "kept",
            false => "",
        }),
        quota: state.quota(id).map_or(0, |(quota, _)| quota),
        storage_classes: state.storage_class_names(id),
        quota_used: state.quota(id).map_or(0, |(_, used)| used),
        locks: super::intruder::vault_locks(state, id),
        backlogs: super::backlogs::of_vault(state, presence, id)
            .into_iter()
            .filter(|backlog| backlog.bytes > 0)
            .collect(),
        protection_warnings: super::intruder::protection_warnings(state, (&vault.spec.name, id)),
        has_unwritten_protection: state.has_unwritten_protection(id),
        keys: super::keys::message(state, presence, id),
        sweep: sweep::message(state, id),
        stores: stores::messages(state, id),
        verdict: Some(super::verdict::of_vault(state, id)),
        versioned: state.stores_with(id, |lifecycle| lifecycle.has_versions),
        expiring: state.stores_with(id, |lifecycle| !lifecycle.expiry.is_empty()),
        verified_at: time_text(state.verified_at(id)),
        read_every: super::fields::span_text(if stores_row.is_some() {
            0
        } else {
            state.read_alone_every(id)
        }),
        scrubs: super::integrity::scrubs(state, id),
        costs: super::costs::of_stores(state, id),
        repacking: super::costs::repacking(state, id),
        key_copy_confirmed: state.has_key_copy(),
        unaccounted: super::integrity::unaccounted(state, id)
            .map(|(what, _)| format!("the store {what}"))
            .unwrap_or_default(),
        missing_points: state
            .unaccounted(id)
            .into_iter()
            .flat_map(|row| &row.points)
            .map(|missing| missing.point.to_string())
            .collect(),
        least: stores_row.map_or(0, |row| row.least.into()),
        turning: stores_row
            .into_iter()
            .flat_map(|row| &row.turning)
            .map(|number| (*number).into())
            .collect(),
    }
}

pub fn policy(state: &State, id: PolicyId, policy: &Policy) -> v1::Policy {
    let together = state.together().get(&id).copied();
    let mut words = words(&policy.spec);
    words.extend(together.map(|together| together_words(together).to_owned()));
    let schedule = state.policy_drills(id).map(|row| &row.schedule);
    words.extend(schedule.map(drills::words));
    let copies = state.copy_rule(id);
    words.extend(copies.map(|rule| backup_copies::words(state, rule)));
    v1::Policy {
        id: id.to_string(),
        version: policy.version,
        spec: Some(v1::PolicySpec {
            together: together.map(|together| together.word().to_owned()).unwrap_or_default(),
            drills: schedule.map(drills::schedule_message),
            copies: copies.map(|rule| backup_copies::rule_message(state, rule)),
            ..spec_message(&policy.spec)
        }),
        items: state.items_under(id),
        words,
    }
}

/// Describes a policy's consistency group in plain words.
fn together_words(together: GroupQuiesce) -> &'static str {
    match together {
        GroupQuiesce::Freeze => "Its VMs are backed up as they were at one moment, with frozen file systems.",
        GroupQuiesce::Suspend => "Its VMs are backed up as they were at one moment, and are paused for it.",
    }
}

pub fn item(state: &State, board: &ComplianceEvaluator<'_>, id: ItemId, item: &Item) -> v1::Item {
    let points = state.points_of(id).count() as u64;
    item_standing(state, board, id, item, points)
}

/// An item that was just dropped, because it is unprotected and has no points.
pub fn gone_item(state: &State, board: &ComplianceEvaluator<'_>, id: ItemId, item: &Item) -> v1::Item {
    let item = Item {
        protected: false,
        ..item.clone()
    };
    item_standing(state, board, id, &item, 0)
}

/// All conditions of an item, including those that are true.
pub fn conditions_of(state: &State, board: &ComplianceEvaluator<'_>, id: ItemId, item: &Item) -> Vec<v1::Condition> {
    let all = board.item(state, id, item).conditions;
    all.iter()
        .map(|condition| conditions::message(state, item, condition))
        .collect()
}

fn item_standing(state: &State, board: &ComplianceEvaluator<'_>, id: ItemId, item: &Item, points: u64) -> v1::Item {
    let standing = board.item(state, id, item);
    let machine = state.machines().get(&id);
    v1::Item {
        conditions: standing
            .conditions
            .unmet()
            .map(|condition| conditions::message(state, item, condition))
            .collect(),
        suspect: super::intruder::suspect(state, id).unwrap_or_default(),
        id: id.to_string(),
        version: item.version,
        spec: Some(item_spec_message(state, id, &item.spec)),
        protected: item.protected,
        copy_of: state
            .copy_link(id)
            .map(|link| link.source.to_string())
            .unwrap_or_default(),
        state: standing.shown_state().into(),
        newest_point: standing.newest.map(|(point, _)| point.to_string()).unwrap_or_default(),
        newest_time: time_text(standing.newest.map(|(_, time)| time)),
        next_due: time_text(standing.next_due),
        points,
        failures: item.failures,
        last_failure: item
            .last_failure
            .as_ref()
            .map(|failed| failed.failure.message.clone())
            .unwrap_or_default(),
        late_since: time_text(standing.late_since),
        last_success: time_text(item.last_success),
        zone: zone_of(state, Some(id)),
        // Callers that have the workers' VM inventory fill this in.
        machine_at: String::new(),
        changes_since: String::new(),
        copies: Vec::new(),
        excluded_disks: Vec::new(),
        manager: state.managed(id).map(|row| row.provider.clone()).unwrap_or_default(),
        retired: state.retired(id).map(Into::into).unwrap_or_default(),
        warnings: Vec::new(),
        key_access: String::new(),
        distrusted_since: time_text(machine.and_then(|machine| machine.distrusted)),
        // The item search fills these in on request.
        days: String::new(),
        bytes: None,
        drills: drills::of_item(state, id, item, board.now),
        last_host: state.noted_host(id).unwrap_or_default().to_owned(),
    }
}

pub fn item_spec_message(state: &State, id: ItemId, spec: &ItemSpec) -> v1::ItemSpec {
    let policy = spec.policy.and_then(|policy| state.policies().get(&policy));
    let disk = |disk: &DiskSpec| v1::AdminDisk {
        name: disk.name.clone(),
        path: disk.path.clone(),
        format: disk.format.clone(),
    };
    v1::ItemSpec {
        name: spec.name.clone(),
        vault: vault_name(state, spec.vault),
        policy: policy.map(|policy| policy.spec.name.clone()).unwrap_or_default(),
        host: spec.host.clone(),
        worker_labels: spec.worker_labels.clone(),
        labels: spec.labels.clone(),
        disks: spec.disks.iter().map(disk).collect(),
        allow_live: spec.allow_live,
        allow_backing: spec.allow_backing,
        machine: machine::of_item(state, id),
    }
}

/// Parses the spec of an item in `vault`. The state checks names, labels and numbers.
pub fn item_spec(state: &State, message: &v1::ItemSpec, vault: VaultId) -> Result<ItemSpec, RequestError> {
    let disk = |disk: &v1::AdminDisk| {
        Ok(DiskSpec {
            name: disk.name.clone(),
            path: disk_path("spec.disks.path", &disk.path)?,
            format: format("spec.disks.format", &disk.format)?,
        })
    };
    Ok(ItemSpec {
        name: message.name.clone(),
        vault,
        policy: resolve::named(&message.policy, |name| resolve::policy(state, name))?,
        host: message.host.clone(),
        worker_labels: message.worker_labels.clone(),
        labels: message.labels.clone(),
        disks: message.disks.iter().map(disk).collect::<Result<_, RequestError>>()?,
        allow_live: message.allow_live,
        allow_backing: message.allow_backing,
    })
}

pub fn point(state: &State, id: PointId, point: &Point) -> v1::Point {
    let item = state.items().get(&point.item);
    let note = state.notes().get(&id).cloned().unwrap_or_default();
    v1::Point {
        id: id.to_string(),
        item: point.item.to_string(),
        item_name: item.map(|item| item.spec.name.clone()).unwrap_or_default(),
        vault: item.map(|item| vault_name(state, item.spec.vault)).unwrap_or_default(),
        time: point.time.to_string(),
        consistency: point.consistency.word().to_owned(),
        keep_until: time_text(point.keep_until),
        held: point.held.as_deref().unwrap_or_default().to_owned(),
        hidden_at: time_text(point.hidden),
        undo_until: time_text(point.hidden.map(|hidden| hidden.plus(UNDO_MS))),
        harmed: point.harmed,
        origin: state
            .origin(id)
            .map(|origin| origin.point.to_string())
            .unwrap_or_default(),
        copied_to: backup_copies::vaults_with_copy(state, id, point.item, point.time),
        manifest: point.manifest.to_vec().into(),
        zone: zone_of(state, Some(point.item)),
        reason: note.less.into(),
        group: machine::group_text(note.moment),
        notes: note
            .more
            .lines()
            .chain(
                state
                    .tag(id)
                    .lineage
                    .is_short
                    .then_some("replication made it, and its plan's `keep` expires it"),
            )
            .map(str::to_owned)
            .collect(),
        immutable_until: item
            .into_iter()
            .flat_map(|item| state.immutable_until(item.spec.vault, id))
            .map(|(store, until)| (store.into(), until.to_string()))
            .collect(),
        suspect: super::intruder::suspect_point(state, id).unwrap_or_default(),
        site: item
            .filter(|_| state.tag(id).is_branch)
            .and_then(|item| {
                state
                    .sites()
                    .get(&item.spec.vault)?
                    .site_of_term(state.tag(id).lineage.term)
            })
            .unwrap_or_default()
            .to_owned(),
        whole_in: item
            .map(|item| stores::whole_in(state, item.spec.vault, id))
            .unwrap_or_default(),
    }
}

/// The wire names of job states.
pub const JOB_STATES: [&str; 5] = values::JobState::WORDS;

#[doc(hidden)]
#[deprecated(note = "use `state_of_worker`")]
pub fn worker_state(state: &State, presence: &Presence, id: WorkerId, worker: &Worker, now_ms: u64) -> &'static str {
    state_of_worker(state, presence, id, worker, now_ms).word()
}

pub fn state_of_worker(state: &State, presence: &Presence, id: WorkerId, worker: &Worker, now_ms: u64) -> WorkerState {
    match () {
        () if worker.drained => WorkerState::Drained,
        () if worker.life.is_none() => WorkerState::Joined,
        () if !presence.is_present(state, id, now_ms) => WorkerState::Silent,
        () if presence.health.is_faulty(state, id, now_ms) => WorkerState::Faulty,
        () => WorkerState::Ready,
    }
}

/// The faults of a worker. Those of an offline worker are unknown.
pub fn faults_of_worker(state: &State, presence: &Presence, id: WorkerId, now_ms: u64) -> Vec<WorkerFault> {
    match presence.is_present(state, id, now_ms) {
        true => presence.health.faults(state, id, now_ms),
        false => Vec::new(),
    }
}

/// The number of index slots per worker, counted once for all workers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SlotCounts(BTreeMap<WorkerId, u32>);

impl SlotCounts {
    pub fn new(state: &State) -> Self {
        let mut counts = BTreeMap::new();
        for slot in state.slots().values() {
            *counts.entry(slot.worker).or_insert(0) += 1;
        }
        Self(counts)
    }

    pub fn of(&self, worker: WorkerId) -> u32 {
        self.0.get(&worker).copied().unwrap_or(0)
    }
}

/// Protected items, grouped by host and then by their other requirements on a worker. It is built once for all workers, and each looks up
/// its own host and "any host". A VM counts for the worker that sees it.
#[derive(Debug)]
pub struct ItemsByHost<'s> {
    state: &'s State,
    of: BTreeMap<&'s str, BTreeMap<Needs<'s>, Alike<'s>>>,
    machines: BTreeMap<WorkerId, u64>,
}

/// A vault, and the labels that a worker must have.
type Needs<'s> = (VaultId, &'s BTreeMap<String, String>);
/// A sample item, and the number of items with the same requirements.
type Alike<'s> = (&'s ItemSpec, u64);

impl<'s> ItemsByHost<'s> {
    pub fn new(state: &'s State, presence: &Presence) -> Self {
        let mut of: BTreeMap<_, BTreeMap<_, _>> = BTreeMap::new();
        let mut machines: BTreeMap<WorkerId, u64> = BTreeMap::new();
        for (id, item) in state.items().iter().filter(|(_, item)| item.protected) {
            let spec = &item.spec;
            if placement::machine_of(state, *id).is_some() {
                if let Some(worker) = crate::machine::worker_of(state, presence, *id)
                    && let Some(row) = state.workers().get(&worker)
                    && placement::unreached_store(state, row, spec.vault).is_none()
                {
                    *machines.entry(worker).or_default() += 1;
                }
                continue;
            }
            let here = of.entry(spec.host.as_str()).or_default();
            here.entry((spec.vault, &spec.worker_labels)).or_insert((spec, 0)).1 += 1;
        }
        Self { state, of, machines }
    }

    /// How many items a worker can back up, because it reaches their disks and their vaults' stores.
    pub fn of(&self, id: WorkerId, worker: &Worker) -> u64 {
        if !worker.facts.jobs {
            return 0;
        }
        let hosts = BTreeSet::from(["", worker.name.as_str(), worker.facts.host.as_str()]);
        let here = hosts.iter().filter_map(|host| self.of.get(*host));
        let reached = here
            .flat_map(BTreeMap::values)
            .filter(|(item, _)| placement::unreached(self.state, worker, item).is_none());
        reached.map(|(_, count)| count).sum::<u64>() + self.machines.get(&id).copied().unwrap_or(0)
    }
}

/// A worker that this leader has never heard from counts as offline since the leader's process started.
pub fn worker(
    state: &State,
    presence: &Presence,
    slots: &SlotCounts,
    id: WorkerId,
    worker: &Worker,
    now_ms: u64,
) -> v1::Worker {
    let heard = presence.heard(id);
    let fault = |fault: WorkerFault| v1::WorkerFault {
        kind: fault.kind.into(),
        why: fault.why,
    };
    v1::Worker {
        id: id.0,
        name: worker.name.clone(),
        host: worker.facts.host.clone(),
        version: worker.facts.version.clone(),
        labels: worker.facts.labels.clone(),
        permits: worker.facts.permits,
        running: u32::try_from(state.leases_of(id).count()).unwrap_or(u32::MAX),
        stores: worker.facts.stores.clone(),
        state: state_of_worker(state, presence, id, worker, now_ms).into(),
        silent_ms: heard.map_or(now_ms, |heard| now_ms.saturating_sub(heard.at)),
        clock_ms: heard.map_or(0, |heard| heard.clock_ms),
        slots: slots.of(id),
        serves: worker.facts.serves.clone(),
        region: worker.facts.region.clone(),
        no_jobs: !worker.facts.jobs,
        ephemeral: state.is_ephemeral(id),
        maintenance: u32::try_from(state.running_on(id).maintenance).unwrap_or(u32::MAX),
        trust: Some(crate::trust::message(state, state.trust(id))),
        items: None,
        takers: None,
        faults: faults_of_worker(state, presence, id, now_ms)
            .into_iter()
            .map(fault)
            .collect(),
    }
}

/// The state has no token secrets, so the message has none.
pub fn token(state: &State, id: TokenId, token: &Token) -> v1::Token {
    let access = state.token_access(id);
    let (kind, role, uses_left) = match &token.used_for {
        TokenUse::Api { role } => (TokenKind::Api, role, 0),
        TokenUse::Join { role, uses } => (TokenKind::Join, role, *uses),
    };
    v1::Token {
        id: id.to_string(),
        name: token.name.clone(),
        kind: kind.into(),
        role: role.clone(),
        created: token.created.to_string(),
        expires: time_text(token.expires),
        uses_left,
        revoked: token.revoked,
        scope: Some(super::scope::message(
            state,
            role,
            access.map_or(&Default::default(), |access| &access.scope),
        )),
        signed_in: access.is_some_and(|access| access.person.is_some()),
        trust: (role.parse() == Ok(tresor_proto::tls::Role::Worker))
            .then(|| crate::trust::message(state, state.token_trust(id))),
    }
}

/// A notification channel with its delivery status.
pub fn channel(state: &State, channel: &Channel, has_secret: bool, console: String) -> v1::ChannelRow {
    let spec = &channel.spec;
    let (kind, target, to, from) = match &spec.target {
        Target::Webhook { origin } => (ChannelKind::Webhook, origin, Vec::new(), String::new()),
        Target::Slack { origin } => (ChannelKind::Slack, origin, Vec::new(), String::new()),
        Target::Email { to, from, server } => (ChannelKind::Email, server, to.clone(), from.clone()),
    };
    let vaults = spec.vaults.iter().map(|id| match state.vaults().get(id) {
        Some(vault) => vault.spec.name.clone(),
        None => format!("{id} (removed)"),
    });
    let digest = spec.digest.as_ref();
    let (digest, zone) = digest
        .map(|digest| (digest.schedule.clone(), digest.zone.clone()))
        .unwrap_or_default();
    let waiting = state.outbox().values().filter(|parcel| parcel.channel == spec.name);
    let trouble = channel.trouble.as_ref();
    v1::ChannelRow {
        name: spec.name.clone(),
        kind: kind.into(),
        target: target.clone(),
        to,
        from,
        on: spec.on.iter().map(|cause| cause.text().to_owned()).collect(),
        vaults: vaults.collect(),
        digest,
        zone,
        owner: state
            .channel_owner(&spec.name)
            .map(|scope| crate::scope::message(state, "", scope).limits())
            .unwrap_or_default(),
        has_secret,
        taken: channel.taken,
        refused: channel.refused,
        lost: channel.lost,
        waiting: waiting.count() as u64,
        taken_at: time_text(channel.taken_at),
        failing_since: time_text(trouble.map(|trouble| trouble.since)),
        error: trouble.map(|trouble| trouble.error.clone()).unwrap_or_default(),
        console,
    }
}

/// An audit entry. The actor appears as in the hash chain, followed by its display name.
pub fn audited(state: &State, seq: u64, entry: &AuditRecord) -> v1::AuditEntry {
    let name = match &entry.actor {
        Actor::Token(id) => state.tokens().get(id).map(|token| token.name.as_str()),
        Actor::Worker(id) => state.workers().get(id).map(|worker| worker.name.as_str()),
        Actor::Member(id) => state.members().get(id).map(|member| member.name.as_str()),
        Actor::Cluster | Actor::Local { .. } | Actor::Founder => None,
    };
    v1::AuditEntry {
        seq,
        time: entry.time.to_string(),
        actor: match name {
            Some(name) if !name.is_empty() => format!("{} ({name})", entry.actor),
            _ => entry.actor.to_string(),
        },
        action: entry.action.clone(),
        object: entry.object.clone(),
        outcome: entry.outcome.clone(),
        hash: entry.hash.to_vec().into(),
    }
}
