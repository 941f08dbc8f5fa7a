//! Groups unsafe items by root cause, for on-call staff. An offline host is one cause, however many items it has.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use tresor_coordinator_leader::placement::{Unfit, WaitReason, explain};
use tresor_coordinator_state::State;
use tresor_coordinator_state::access::Scope;
use tresor_coordinator_state::rows::{Item, JobState};
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, JobId, VaultId, WorkerId};
use tresor_vocabulary::values::{CauseKind, ConditionKind, ConditionReason, Cure, WorkerState};
use tresor_vocabulary::{failure, human, shell};

use super::census::{ItemStateFilter, rank};
use super::warnings::{Warning, WarningTopic};
use super::{ClusterView, failing_because, never_because};
use crate::compliance::{ComplianceEvaluator, ItemCompliance, ItemState};
use crate::conditions::Condition;
use crate::error::shown;
use crate::verdict::is_damaged;
use crate::{conditions, convert};

/// Most items that are listed individually. The rest are only counted.
const OWN_MAX: usize = 5;
/// The state of a cause that affects no item yet.
const WARNING: &str = "warning";
/// A quota gets a warning from this percentage on.
const QUOTA_NEAR: u128 = 80;

/// The cause that unsafe items share. The first variant that applies wins.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum CauseKey {
    /// The worker that reaches their disks is offline.
    Silent(WorkerId),
    /// No worker runs where their disks are.
    NoWorker(String),
    /// Their store is full.
    Full(VaultId),
    /// Their vault has reached its quota.
    Quota(VaultId),
    /// They share a false or unknown condition of their vault, or of that store.
    Condition(VaultId, ConditionReason, Option<u16>),
    /// Their jobs wait.
    Waits(VaultId),
    /// Their jobs failed with the same message.
    Failed(VaultId, String),
    /// They are new.
    New,
    /// The item shares its cause with no other.
    Own(ItemId),
}

#[derive(Debug)]
struct Group {
    /// The worst state in the group.
    state: ItemState,
    items: u64,
    first: ItemId,
    /// A job that waits.
    job: Option<JobId>,
}

/// Collects causes, item by item.
pub(super) struct Causes<'s> {
    seen: ClusterView<'s>,
    scope: &'s Scope,
    board: &'s ComplianceEvaluator<'s>,
    /// Workers by their own name and by their host name.
    workers: BTreeMap<&'s str, Vec<WorkerId>>,
    silent: Vec<WorkerId>,
    groups: BTreeMap<CauseKey, Group>,
    /// How many items have a damaged newest point in each vault.
    damaged: BTreeMap<VaultId, u64>,
    /// How many protected items depend on each offline worker, including items that are still safe.
    stranded: BTreeMap<WorkerId, u64>,
    /// The vaults that have protected items of this scope.
    vaults: BTreeSet<VaultId>,
}

impl<'s> Causes<'s> {
    pub(super) fn new(seen: ClusterView<'s>, scope: &'s Scope, board: &'s ComplianceEvaluator<'s>) -> Self {
        let ClusterView { state, presence, .. } = seen;
        let present = state.workers().iter().filter(|(_, worker)| !worker.removed);
        let mut workers: BTreeMap<&str, Vec<WorkerId>> = BTreeMap::new();
        let mut silent = Vec::new();
        for (id, worker) in present {
            for name in [&worker.name, &worker.facts.host] {
                workers.entry(name).or_default().push(*id);
            }
            if convert::state_of_worker(state, presence, *id, worker, seen.now_ms) == WorkerState::Silent {
                silent.push(*id);
            }
        }
        Self {
            seen,
            scope,
            board,
            workers,
            silent,
            groups: BTreeMap::new(),
            damaged: BTreeMap::new(),
            stranded: BTreeMap::new(),
            vaults: BTreeSet::new(),
        }
    }

    /// The number of offline workers.
    pub(super) fn silent(&self) -> u64 {
        self.silent.iter().filter(|id| self.concerns(**id)).count() as u64
    }

    /// A limited caller learns only of the offline workers that have its items.
    fn concerns(&self, worker: WorkerId) -> bool {
        !self.scope.is_limited() || self.stranded.contains_key(&worker)
    }

    pub(super) fn note(&mut self, id: ItemId, item: &Item, standing: &ItemCompliance) {
        if item.protected {
            self.vaults.insert(item.spec.vault);
        }
        if item.protected
            && !self.silent.is_empty()
            && let CauseKey::Silent(worker) = self.why(id, item, standing, None)
        {
            *self.stranded.entry(worker).or_default() += 1;
        }
        if standing.state == ItemState::Damaged {
            *self.damaged.entry(item.spec.vault).or_default() += 1;
            return;
        }
        if !standing.state.is_unsafe() {
            return;
        }
        let job = self.waiting(id);
        let why = match standing.state {
            // Its backups work, so their host and their queue are not the cause.
            ItemState::NeedsDrill => CauseKey::Own(id),
            ItemState::AtRisk => match standing.risks().find(|risk| !self.is_told_apart(risk.reason)) {
                Some(risk) if risk.reason == ConditionReason::QuotaReached => CauseKey::Quota(item.spec.vault),
                Some(risk) if risk.reason.kind() == ConditionKind::Source => CauseKey::Own(id),
                Some(risk) => CauseKey::Condition(item.spec.vault, risk.reason, risk.store),
                None => return,
            },
            _ => self.why(id, item, standing, job),
        };
        let group = self.groups.entry(why).or_insert_with(|| Group {
            state: standing.state,
            items: 0,
            first: id,
            job,
        });
        group.items += 1;
        if rank(standing.state) < rank(group.state) {
            group.state = standing.state;
        }
    }

    /// Whether another cause reports a reason in more detail. A limited caller gets no warnings about stores.
    fn is_told_apart(&self, reason: ConditionReason) -> bool {
        use ConditionReason::{
            PointSuspect, StoreExpires, StoreLost, StoreSuspected, StoreTakenOver, StoreUnreachable,
        };
        let is_danger = matches!(
            reason,
            StoreLost | StoreTakenOver | StoreExpires | StoreUnreachable | StoreSuspected
        );
        reason == PointSuspect || is_danger && !self.scope.is_limited()
    }

    /// The caller's vaults that are near or over their quota.
    pub(super) fn quotas(&self) -> impl Iterator<Item = v1::Cause> {
        self.vaults.iter().filter_map(|id| self.quota(*id))
    }

    fn quota(&self, id: VaultId) -> Option<v1::Cause> {
        let (quota, used) = self.seen.state.quota(id)?;
        let percent = u128::from(used) * 100 / u128::from(quota.max(1));
        let name = convert::vault_name(self.seen.state, id);
        let effect = if used >= quota {
            "No backup can start"
        } else {
            "At 100 %, no backup can start"
        };
        (percent >= QUOTA_NEAR).then(|| v1::Cause {
            kind: CauseKind::Quota.into(),
            state: WARNING.to_owned(),
            what: format!("Vault {name} uses {percent} % of its quota of {}", human::size(quota)),
            why: format!("{effect}. Keep fewer points, or ask an admin to run: tresor vault quota {name} 10TiB"),
            name: name.clone(),
            ..cured_by(Cure::SetQuota, name)
        })
    }

    /// The item's backup job, if it is queued and runnable.
    fn waiting(&self, id: ItemId) -> Option<JobId> {
        let job = self.seen.state.open_backup(id)?;
        let row = self.seen.state.jobs().get(&job)?;
        matches!(row.state, JobState::Queued { not_before } if not_before <= self.seen.now).then_some(job)
    }

    fn why(&self, id: ItemId, item: &Item, standing: &ItemCompliance, job: Option<JobId>) -> CauseKey {
        let ClusterView { state, presence, .. } = self.seen;
        let vault = item.spec.vault;
        let last_host = || state.worker_named(&state.location(id)?.worker);
        let at = crate::machine::worker_of(state, presence, id).or_else(last_host);
        let host = item.spec.host.as_str();
        let there = match (at, host) {
            (Some(worker), _) => vec![worker],
            (None, "") => Vec::new(),
            (None, host) => self.workers.get(host).cloned().unwrap_or_default(),
        };
        if let Some(first) = there
            .first()
            .filter(|_| there.iter().all(|id| self.silent.contains(id)))
        {
            return CauseKey::Silent(*first);
        }
        if there.is_empty() && !host.is_empty() {
            return CauseKey::NoWorker(host.to_owned());
        }
        let failed = item.last_failure.as_ref().filter(|_| standing.failing);
        let failed = failed.map(|failed| &failed.failure);
        let is_full = presence
            .rooms
            .of(vault)
            .is_some_and(|room| room.free == 0 && room.total > 0);
        let is_over_quota = state.quota(vault).is_some_and(|(quota, used)| used >= quota);
        match failed {
            Some(_) if is_over_quota => CauseKey::Quota(vault),
            Some(failed) if failed.kind == failure::Kind::Full || is_full => CauseKey::Full(vault),
            Some(failed) => CauseKey::Failed(vault, shown(&failed.message)),
            None if job.is_some() => CauseKey::Waits(vault),
            None if standing.state == ItemState::Never && standing.late_since.is_none() => CauseKey::New,
            None => CauseKey::Own(id),
        }
    }

    /// All causes, the worst first. Includes the `warnings` that no other cause covers.
    pub(super) fn told(mut self, warnings: &[Warning]) -> Vec<v1::Cause> {
        // A failure of a single item is reported as that item's own cause.
        let alone = self
            .groups
            .extract_if(.., |why, group| matches!(why, CauseKey::Failed(..)) && group.items == 1);
        let alone: Vec<Group> = alone.map(|(_, group)| group).collect();
        self.groups
            .extend(alone.into_iter().map(|group| (CauseKey::Own(group.first), group)));

        let mut groups: Vec<(CauseKey, Group)> = std::mem::take(&mut self.groups).into_iter().collect();
        groups.sort_by_cached_key(|(_, group)| {
            let name = convert::item_name(self.seen.state, group.first);
            (rank(group.state), Reverse(group.items), name)
        });
        let has_waiting = groups.iter().any(|(why, _)| matches!(why, CauseKey::Waits(_)));
        let vaults = self
            .seen
            .state
            .vaults_by_name()
            .filter(|(_, id)| self.scope.owns_vault(*id) || self.damaged.contains_key(id));
        let mut told: Vec<v1::Cause> = vaults.filter_map(|(name, id)| self.damage(name, id)).collect();
        let state = self.seen.state;
        let suspects = state
            .suspects()
            .filter(|(id, _)| crate::scope::has_item(state, self.scope, *id));
        told.extend(suspects.take(OWN_MAX).map(|(id, _)| suspect(state, id)));
        let dangers = warnings.iter().filter(|warning| warning.topic == WarningTopic::Danger);
        told.extend(dangers.map(|warning| v1::Cause {
            state: ItemState::Failing.into(),
            ..of_warning(warning)
        }));

        let (mut others, mut own) = (Vec::new(), 0);
        for (why, group) in &groups {
            own += usize::from(matches!(why, CauseKey::Own(_)));
            match why {
                CauseKey::Own(_) if own > OWN_MAX => others.push(group.state),
                _ => told.push(self.cause(why, group)),
            }
        }
        told.extend(others.first().map(|state| more(*state, others.len() as u64)));
        let has_items = |id: &WorkerId| groups.iter().any(|(why, _)| *why == CauseKey::Silent(*id));
        let idle = self.silent.iter().filter(|id| !has_items(id) && self.concerns(**id));
        told.extend(idle.map(|id| self.silent_worker(*id, WARNING)));
        let is_told = |id: &VaultId| groups.iter().any(|(why, _)| *why == CauseKey::Quota(*id));
        told.extend(
            self.vaults
                .iter()
                .filter(|id| !is_told(id))
                .filter_map(|id| self.quota(*id)),
        );
        let is_news = |about: WarningTopic| match about {
            WarningTopic::Quota | WarningTopic::Host | WarningTopic::Damage | WarningTopic::Danger => false,
            WarningTopic::Wait => !has_waiting,
            _ => true,
        };
        told.extend(warnings.iter().filter(|warning| is_news(warning.topic)).map(of_warning));
        told
    }

    /// All damage in a vault, as one cause.
    fn damage(&self, name: &str, id: VaultId) -> Option<v1::Cause> {
        let state = self.seen.state;
        if !is_damaged(state, id) {
            return None;
        }
        let (items, vault) = (self.damaged.get(&id).copied().unwrap_or(0), shell::word(name));
        // A tenant without the vault does not see its stores.
        let caution = match self.scope.owns_vault(id) {
            true => crate::integrity::caution_before_purge(state, id),
            false => String::new(),
        };
        Some(v1::Cause {
            kind: CauseKind::Damage.into(),
            name: name.to_owned(),
            state: ItemState::Damaged.into(),
            what: match state.points_in(id).harmed {
                _ if !self.scope.owns_vault(id) => format!("A verify found damage in vault {name}"),
                0 => format!("A verify found damage in vault {name}"),
                1 => format!("1 recovery point of vault {name} is damaged"),
                points => format!("{points} recovery points of vault {name} are damaged"),
            },
            why: match items {
                0 => format!(
                    "No protected item has a damaged newest point. Check the store, and run `tresor vault verify {vault} --level all`. \
                     {caution}Give up the points that stay damaged with `tresor point remove POINT --forget`, and verify again."
                ),
                items => format!(
                    "The newest point of {} is damaged. Back up now, and check the store.",
                    items_text(items)
                ),
            },
            items,
            which: (items > 0).then(|| v1::ListItemsRequest {
                vault: name.to_owned(),
                ..with_state(ItemState::Damaged.word())
            }),
            hint: match state.found_wrong(id) {
                Some(verified) => format!("tresor job show {}", verified.job),
                None => format!("tresor point list --vault {vault} --all"),
            },
            ..cured_by(Cure::VerifyData, name)
        })
    }

    fn cause(&self, why: &CauseKey, group: &Group) -> v1::Cause {
        let state = self.seen.state;
        let items = items_text(group.items);
        let vault = |id: &VaultId| convert::vault_name(state, *id);
        let in_vault = |id: &VaultId| v1::ListItemsRequest {
            vault: vault(id),
            state: group.state.into(),
            ..v1::ListItemsRequest::default()
        };
        let cause = match why {
            CauseKey::Silent(worker) => return self.silent_worker(*worker, group.state.word()),
            CauseKey::NoWorker(host) => v1::Cause {
                kind: CauseKind::Host.into(),
                name: host.clone(),
                what: format!("No worker runs on {host}"),
                why: format!("It holds the disks of {items}. Start a worker on it, or change the items."),
                which: Some(on_host(host)),
                hint: String::from("tresor worker list"),
                ..v1::Cause::default()
            },
            CauseKey::Full(id) => v1::Cause {
                kind: CauseKind::Store.into(),
                name: vault(id),
                what: match self.seen.presence.rooms.of(*id) {
                    Some(room) => format!("The store of vault {} has {} left", vault(id), human::size(room.free)),
                    None => format!("The store of vault {} is full", vault(id)),
                },
                why: format!("{items} cannot be backed up. Add space, or keep fewer points."),
                which: Some(in_vault(id)),
                hint: format!("tresor vault show {}", shell::word(&vault(id))),
                ..v1::Cause::default()
            },
            CauseKey::Quota(id) => v1::Cause {
                which: Some(in_vault(id)),
                ..self.quota(*id).unwrap_or_default()
            },
            CauseKey::Condition(id, reason, store) => {
                let condition = Condition {
                    reason: *reason,
                    store: *store,
                    evidence_at: None,
                };
                let first = state.items().get(&group.first);
                let said = first
                    .map(|item| conditions::message(state, item, condition))
                    .unwrap_or_default();
                v1::Cause {
                    kind: String::from(if store.is_some() {
                        CauseKind::Store
                    } else {
                        CauseKind::Vault
                    }),
                    name: vault(id),
                    what: format!(
                        "{items} {} at risk: {}",
                        if group.items == 1 { "is" } else { "are" },
                        said.why
                    ),
                    why: said.cure,
                    which: Some(in_vault(id)),
                    hint: explain_item(state, group.first),
                    ..cure_of(state, *reason, group)
                }
            }
            CauseKey::Waits(id) => self.wait(&vault(id), group, in_vault(id)),
            CauseKey::Failed(id, message) => v1::Cause {
                kind: CauseKind::Vault.into(),
                name: vault(id),
                what: format!("{items} failed for the same reason: {message}"),
                why: hint_of(state, group.first),
                which: Some(in_vault(id)),
                hint: explain_item(state, group.first),
                ..cured_by(Cure::BackUp, "")
            },
            CauseKey::New => v1::Cause {
                kind: CauseKind::Item.into(),
                name: match group.items {
                    1 => convert::item_name(state, group.first),
                    _ => String::new(),
                },
                what: match group.items {
                    1 => format!("{} has no recovery point yet", convert::item_name(state, group.first)),
                    _ => format!("{items} have no recovery point yet"),
                },
                why: self.what(group.first),
                which: Some(with_state(ItemState::Never.word())),
                hint: explain_item(state, group.first),
                ..cured_by(Cure::BackUp, "")
            },
            CauseKey::Own(id) => v1::Cause {
                kind: CauseKind::Item.into(),
                name: convert::item_name(state, *id),
                what: format!("{} is not safe", convert::item_name(state, *id)),
                why: self.what(group.first),
                which: Some(v1::ListItemsRequest {
                    text: convert::item_name(state, *id),
                    ..with_state(group.state.word())
                }),
                hint: explain_item(state, *id),
                ..self.own_cure(group)
            },
        };
        v1::Cause {
            state: group.state.into(),
            items: group.items,
            ..cause
        }
    }

    /// The cure for a group of one item.
    fn own_cure(&self, group: &Group) -> v1::Cause {
        let state = self.seen.state;
        let reason = match group.state {
            ItemState::NeedsDrill => Some(ConditionReason::NoDrill),
            ItemState::AtRisk => state.items().get(&group.first).and_then(|item| {
                let standing = self.board.item(state, group.first, item);
                standing.risks().next().map(|risk| risk.reason)
            }),
            _ => Some(ConditionReason::BackupLate),
        };
        reason.map(|reason| cure_of(state, reason, group)).unwrap_or_default()
    }

    /// Describes why one item is not safe.
    fn what(&self, id: ItemId) -> String {
        let state = self.seen.state;
        let Some(item) = state.items().get(&id) else {
            return String::new();
        };
        let standing = self.board.item(state, id, item);
        match (standing.state, standing.late_since) {
            (ItemState::Failing, _) => failing_because(item),
            (ItemState::AtRisk, _) => super::at_risk_because(state, item, &standing),
            (ItemState::NeedsDrill, _) => crate::drills::unproven_because(state, id, item, self.seen.now),
            (ItemState::Late, Some(since)) => self.board.late_because(state, item, since),
            _ => never_because(state, id, item, &standing),
        }
    }

    fn silent_worker(&self, id: WorkerId, state: &str) -> v1::Cause {
        let (seen, items) = (self.seen, self.stranded.get(&id).copied().unwrap_or(0));
        let name = convert::worker_name(seen.state, id);
        let heard = seen.presence.heard(id);
        let since = heard.map(|heard| seen.now.plus(-seen.now_ms.saturating_sub(heard.at).cast_signed()));
        v1::Cause {
            kind: CauseKind::Host.into(),
            what: match since {
                Some(since) => format!("{name} has not answered since {since}"),
                None => format!("{name} does not answer"),
            },
            why: match items {
                0 => String::from("No item depends on it alone."),
                1 => String::from(
                    "1 item has its disks there, and cannot be backed up. Existing points can be restored elsewhere.",
                ),
                items => format!(
                    "{items} items have their disks there, and cannot be backed up. Existing points can be restored elsewhere."
                ),
            },
            which: (items > 0).then(|| v1::ListItemsRequest {
                state: String::new(),
                ..on_host(&name)
            }),
            name,
            state: state.to_owned(),
            items,
            hint: String::from("tresor worker list"),
            ..v1::Cause::default()
        }
    }

    /// Explains why a vault's jobs wait, using the first one's reason.
    fn wait(&self, vault: &str, group: &Group, which: v1::ListItemsRequest) -> v1::Cause {
        let ClusterView {
            state, presence, plans, ..
        } = self.seen;
        let waiting = group.job.and_then(|job| {
            let waiting = explain(state, presence, plans, job, self.seen.now, self.seen.now_ms)?;
            Some((job, waiting))
        });
        let limit = match &waiting {
            Some((_, WaitReason::NoWorker(workers))) => workers.iter().find_map(|(_, unfit)| match unfit {
                Unfit::Limited { limit, max } => Some(format!("{limit} is limited to {max} jobs at a time")),
                Unfit::Busy => Some(String::from("all workers are busy")),
                _ => None,
            }),
            _ => None,
        };
        let is_limit = limit.is_some() || matches!(waiting, Some((_, WaitReason::VaultBusy)));
        let why = limit.or_else(|| waiting.as_ref().map(|(_, waiting)| waiting.to_string()));
        v1::Cause {
            kind: String::from(if is_limit { CauseKind::Limit } else { CauseKind::Vault }),
            name: vault.to_owned(),
            what: format!("{} wait for their backups in vault {vault}", items_text(group.items)),
            why: why.unwrap_or_default(),
            which: Some(which),
            hint: waiting.map_or_else(String::new, |(job, _)| format!("tresor explain job {job}")),
            ..v1::Cause::default()
        }
    }
}

fn cured_by(cure: Cure, subject: impl Into<String>) -> v1::Cause {
    v1::Cause {
        cure: cure.into(),
        cure_subject: subject.into(),
        ..v1::Cause::default()
    }
}

fn of_warning(warning: &Warning) -> v1::Cause {
    v1::Cause {
        kind: String::from(match warning.topic {
            WarningTopic::Vault | WarningTopic::Damage => CauseKind::Vault,
            WarningTopic::Store | WarningTopic::Danger => CauseKind::Store,
            WarningTopic::Wait => CauseKind::Limit,
            WarningTopic::Quota => CauseKind::Quota,
            WarningTopic::Cluster | WarningTopic::Host => CauseKind::Cluster,
        }),
        state: WARNING.to_owned(),
        what: warning.text.clone(),
        ..warning
            .cure
            .as_ref()
            .map(|(cure, subject)| cured_by(*cure, subject))
            .unwrap_or_default()
    }
}

/// The cure of a condition that the items of a group share. It applies to one item only if the group has no other.
fn cure_of(state: &State, reason: ConditionReason, group: &Group) -> v1::Cause {
    let vault = state.items().get(&group.first).map(|item| item.spec.vault);
    match (reason.cure(), vault) {
        (Some(cure), Some(vault)) if !cure.is_for_item() => cured_by(cure, convert::vault_name(state, vault)),
        (Some(cure), _) if group.items == 1 => cured_by(cure, group.first.to_string()),
        _ => v1::Cause::default(),
    }
}

fn suspect(state: &State, id: ItemId) -> v1::Cause {
    let name = convert::item_name(state, id);
    v1::Cause {
        kind: CauseKind::Item.into(),
        state: ItemState::Failing.into(),
        what: format!("Ransomware may have encrypted {name}"),
        why: crate::intruder::suspect(state, id).unwrap_or_default(),
        items: 1,
        which: Some(v1::ListItemsRequest {
            text: name.clone(),
            ..Default::default()
        }),
        hint: format!("tresor item show {}", shell::word(&name)),
        name,
        ..cured_by(Cure::AcceptItem, id.to_string())
    }
}

fn with_state(state: &str) -> v1::ListItemsRequest {
    v1::ListItemsRequest {
        state: state.to_owned(),
        ..v1::ListItemsRequest::default()
    }
}

fn on_host(host: &str) -> v1::ListItemsRequest {
    v1::ListItemsRequest {
        host: host.to_owned(),
        ..with_state(ItemStateFilter::NOT_SAFE)
    }
}

/// Summarises the items that are not listed individually.
fn more(worst: ItemState, count: u64) -> v1::Cause {
    v1::Cause {
        kind: CauseKind::Item.into(),
        state: worst.into(),
        what: match count {
            1 => String::from("1 more item is not safe, for another reason"),
            _ => format!("{count} more are not safe, each for its own reason"),
        },
        items: count,
        which: Some(with_state(ItemStateFilter::NOT_SAFE)),
        ..v1::Cause::default()
    }
}

fn items_text(count: u64) -> String {
    match count {
        1 => String::from("1 item"),
        count => format!("{count} items"),
    }
}

fn explain_item(state: &State, id: ItemId) -> String {
    format!("tresor explain item {}", shell::word(&convert::item_name(state, id)))
}

/// The hint of an item's newest failure.
fn hint_of(state: &State, id: ItemId) -> String {
    let failed = state.items().get(&id).and_then(|item| item.last_failure.as_ref());
    failed.map(|failed| shown(&failed.failure.hint)).unwrap_or_default()
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
