//! A snapshot of all items' states. It visits every item, so all requests within two seconds share one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use jiff::tz::TimeZone;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_state::State;
use tresor_coordinator_state::access::Scope;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::Item;
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, PolicyId, VaultId};

use super::causes::Causes;
use super::history::History;
use super::warnings::{Warning, WarningTopic};
use super::{ClusterView, Items, attention};
use crate::compliance::{ComplianceEvaluator, ItemState, count};
use crate::machine::machine_at;
use crate::scope::Holdings;

/// "Tonight" extends this far before and after now, milliseconds.
const NIGHT_MS: i64 = 12 * 3600 * 1000;

/// An item's sort keys.
#[derive(Debug, Clone, Copy)]
struct Row {
    item: ItemId,
    state: ItemState,
    newest: Option<Time>,
}

#[derive(Debug)]
pub struct Census {
    /// The snapshot's time on the monotonic clock.
    pub made_ms: u64,
    /// The next audit sequence number at that time. Any change by a user advances it, and so invalidates the snapshot.
    pub audited: u64,
    pub history: Arc<History>,
    pub(super) items: Items,
    pub(super) attention: Vec<String>,
    pub(super) causes: Vec<v1::Cause>,
    pub(super) silent: u64,
    pub(super) new_machines: u64,
    pub(super) tonight: v1::Tonight,
    pub(super) scope: Scope,
    pub(super) holdings: Option<Holdings>,
    /// Sorted by name.
    rows: Vec<Row>,
}

impl Census {
    /// Covers the items of `scope`. `before` is an earlier snapshot of that scope, whose history is reused while it is fresh.
    pub fn of(seen: ClusterView<'_>, scope: &Scope, zone: &TimeZone, before: Option<&Self>) -> Self {
        let ClusterView { state, now, .. } = seen;
        let history = before.map(|before| &before.history).filter(|known| known.is_good(now));
        let history = history.map_or_else(|| Arc::new(History::of(state, scope, zone, now)), Arc::clone);
        let board = ComplianceEvaluator::on_node(state, seen.plans, seen.presence, now);
        let hosts = attention::hosts(state);
        let (mut items, mut causes) = (Items::default(), Causes::new(seen, scope, &board));
        let mut rows = Vec::new();
        let mut tonight = v1::Tonight::default();
        for (_, id) in state.items_by_name_from("", ItemId([0; 16])) {
            let Some(item) = state.items().get(&id).filter(|item| scope.has_item(&item.spec)) else {
                continue;
            };
            // The source's conditions cover its backup copies.
            if state
                .source_of(id)
                .is_some_and(|source| crate::scope::has_item(state, scope, source))
            {
                continue;
            }
            let standing = board.item(state, id, item);
            items.note(seen, (&board, &hosts), (id, item), &standing);
            causes.note(id, item, &standing);
            let newest = standing.newest.map(|(_, time)| time);
            tonight.done += u64::from(newest.is_some_and(|time| now.since(time) < NIGHT_MS));
            let is_due = |due: Time| due.since(now) < NIGHT_MS;
            tonight.to_come += u64::from(item.protected && standing.next_due.is_some_and(is_due));
            rows.push(Row {
                item: id,
                state: standing.state,
                newest,
            });
        }
        let silent = causes.silent();
        // The warnings name the vaults, stores and hosts of all tenants.
        let mut warnings = if scope.is_limited() {
            Vec::new()
        } else {
            attention::told(seen, &items)
        };
        warnings.extend(
            causes
                .quotas()
                .map(|cause| Warning::new(WarningTopic::Quota, format!("{}. {}", cause.what, cause.why))),
        );
        Self {
            made_ms: seen.now_ms,
            audited: state.marks().audit_next,
            history,
            scope: scope.clone(),
            holdings: Holdings::of(state, seen.presence, scope),
            causes: causes.told(&warnings),
            attention: (attention::damaged_items(&items)
                .into_iter()
                .filter(|_| scope.is_limited()))
            .chain(attention::sentences(warnings, &items))
            .collect(),
            silent,
            new_machines: match scope.is_limited() {
                true => 0,
                false => crate::machine::count_new(state, seen.presence),
            },
            tonight,
            items,
            rows,
        }
    }

    pub(super) fn counts(&self) -> v1::ItemCounts {
        let mut counts = v1::ItemCounts::default();
        self.rows.iter().for_each(|row| count(&mut counts, row.state, 1));
        counts
    }

    /// Searches items. The order reflects the time of the snapshot.
    pub fn find(&self, state: &State, presence: &Presence, search: &Search<'_>) -> ItemSearchResult {
        let hosts = hosts_meant(state, search.host);
        let words: Vec<String> = search.text.split_whitespace().map(str::to_lowercase).collect();
        let takes_all = !search.narrows();
        let fits = |row: &&Row| {
            takes_all
                || state
                    .items()
                    .get(&row.item)
                    .is_some_and(|item| search.takes((state, presence), (row.item, item), (&hosts, &words)))
        };
        let mut counts = v1::ItemCounts::default();
        let mut found: Vec<&Row> = Vec::new();
        for row in self.rows.iter().filter(fits) {
            count(&mut counts, row.state, 1);
            if search.wanted.has(row.state) {
                found.push(row);
            }
        }
        // The sorts are stable, so ties stay in name order.
        match search.order {
            Order::Name => {}
            Order::State => found.sort_by_key(|row| rank(row.state)),
            Order::Age => found.sort_by_key(|row| row.newest),
            Order::Size => found.sort_by_cached_key(|row| Reverse(self.history.size_of(row.item))),
        }
        ItemSearchResult {
            items: found.into_iter().map(|row| row.item).collect(),
            counts,
        }
    }
}

/// A state's sort rank, the worst first.
pub(super) fn rank(state: ItemState) -> usize {
    let rank = ItemState::WORST_FIRST.iter().position(|known| *known == state);
    rank.expect("the list has every state")
}

/// A search's filter on item states.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ItemStateFilter {
    All,
    NotSafe,
    Only(ItemState),
}

impl ItemStateFilter {
    pub const NOT_SAFE: &str = "not safe";

    pub fn read(text: &str) -> Option<Self> {
        match text {
            "" => Some(Self::All),
            Self::NOT_SAFE | "not-safe" => Some(Self::NotSafe),
            text => ItemState::read(text).map(Self::Only),
        }
    }

    fn has(self, state: ItemState) -> bool {
        match self {
            Self::All => true,
            Self::NotSafe => state.is_unsafe(),
            Self::Only(only) => state == only,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    Name,
    /// Unsafe items come first.
    State,
    /// The item whose newest point is oldest comes first.
    Age,
    /// The largest comes first.
    Size,
}

impl Order {
    pub const NAMES: [&str; 4] = ["name", "state", "age", "size"];

    pub fn read(text: &str) -> Option<Self> {
        match text {
            "" | "name" => Some(Self::Name),
            "state" => Some(Self::State),
            "age" => Some(Self::Age),
            "size" => Some(Self::Size),
            _ => None,
        }
    }
}

/// An item search. Empty fields match everything.
#[derive(Debug, Clone)]
pub struct Search<'m> {
    /// Words that must occur in the item's name, host, labels or policy.
    pub text: &'m str,
    pub host: &'m str,
    pub vault: Option<VaultId>,
    pub policy: Option<PolicyId>,
    pub labels: &'m BTreeMap<String, String>,
    pub wanted: ItemStateFilter,
    pub order: Order,
}

impl Search<'_> {
    /// Whether the search filters on anything but the state.
    fn narrows(&self) -> bool {
        let has_text = !self.text.trim().is_empty() || !self.host.is_empty() || !self.labels.is_empty();
        has_text || self.vault.is_some() || self.policy.is_some()
    }

    fn takes(
        &self,
        (state, presence): (&State, &Presence),
        (id, item): (ItemId, &Item),
        (hosts, words): (&BTreeSet<&str>, &[String]),
    ) -> bool {
        let spec = &item.spec;
        let is_there = self.vault.is_none_or(|vault| spec.vault == vault)
            && (self.policy.is_none() || spec.policy == self.policy)
            && has_labels(&spec.labels, self.labels);
        if !is_there || hosts.is_empty() && words.is_empty() {
            return is_there;
        }
        let at = machine_at(state, presence, id);
        let is_on = hosts.is_empty() || hosts.contains(spec.host.as_str()) || hosts.contains(at.as_str());
        let policy = spec.policy.and_then(|policy| state.policies().get(&policy));
        let policy = policy.map_or("", |policy| &policy.spec.name);
        let texts = [&spec.name, &spec.host, &at, policy];
        let has_word = |word: &String| {
            let mut labels = spec.labels.iter();
            texts.iter().any(|text| has_word(text, word)) || labels.any(|label| is_label(label, word))
        };
        is_on && words.iter().all(has_word)
    }
}

pub struct ItemSearchResult {
    /// In the requested order.
    pub items: Vec<ItemId>,
    /// The counts ignore the state filter.
    pub counts: v1::ItemCounts,
}

/// All aliases of the host that `name` refers to: the names of its workers, and their host names.
fn hosts_meant<'s>(state: &'s State, name: &'s str) -> BTreeSet<&'s str> {
    if name.is_empty() {
        return BTreeSet::new();
    }
    let workers = state.workers().values().filter(|worker| !worker.removed);
    let names = workers.map(|worker| [worker.name.as_str(), worker.facts.host.as_str()]);
    let names = names.filter(|names| names.contains(&name)).flatten();
    names.filter(|name| !name.is_empty()).chain([name]).collect()
}

/// Whether `text` contains `word`, ignoring case. `word` must be in lower case.
pub fn has_word(text: &str, word: &str) -> bool {
    if !text.is_ascii() {
        return text.to_lowercase().contains(word);
    }
    let mut parts = text.as_bytes().windows(word.len().max(1));
    parts.any(|part| part.eq_ignore_ascii_case(word.as_bytes()))
}

/// Whether `word` occurs in a label's key or value, or matches both, as in `tier=gold`.
fn is_label((key, value): (&String, &String), word: &str) -> bool {
    match word.split_once('=') {
        Some((wanted, part)) => key.to_lowercase() == wanted && (part.is_empty() || has_word(value, part)),
        None => has_word(key, word) || has_word(value, word),
    }
}

/// Whether `labels` has all `wanted` labels. An empty wanted value matches any value.
pub fn has_labels(labels: &BTreeMap<String, String>, wanted: &BTreeMap<String, String>) -> bool {
    wanted
        .iter()
        .all(|(key, value)| labels.get(key).is_some_and(|found| value.is_empty() || found == value))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
