//! Decides whether each item complies with its policy. Pure.
//!
//! Each successful backup makes the next one due, and so does a new policy. An item is **late** if that backup has not succeeded some
//! time after it was due. It is never late before the policy's `late_after` has passed since the last successful backup. So a weekly
//! policy is not late on its second day. A policy for every 15 minutes can be configured to be late only after a day.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use jiff::SignedDuration;
use tresor_coordinator_leader::backup_copies::PolicyCopies;
use tresor_coordinator_leader::plans::Plans;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_schedule::{CalendarInstant, CompiledCalendar, Decision};
use tresor_coordinator_state::State;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::{Item, Policy};
use tresor_proto::v1;
use tresor_vocabulary::ids::{ItemId, PointId, PolicyId, VaultId};
use tresor_vocabulary::values::{ConditionKind, ConditionReason};

use super::policy::span_in_words;
use crate::conditions::{
    Backups, Condition, Conditions, VaultEvidence, backup_copy, copies_into_own_vault, overdue_verifies,
};

/// Grace period for a due backup to start, run and perhaps retry, milliseconds. A smaller `late_after` shortens it.
pub(crate) const LATE_GRACE_MS: i64 = 3600 * 1000;

pub use tresor_vocabulary::values::ItemState;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ItemCompliance {
    pub state: ItemState,
    /// The newest visible point.
    pub newest: Option<(PointId, Time)>,
    /// The next scheduled backup.
    pub next_due: Option<Time>,
    pub late_since: Option<Time>,
    /// The item is protected, but has no schedule.
    pub unscheduled: bool,
    /// The item is protected, and its newest job failed.
    pub failing: bool,
    /// The item is protected, and no drill has passed in time.
    pub needs_drill: bool,
    pub conditions: Conditions,
}

impl ItemCompliance {
    /// The state in the item's own message. Without schedule and point, that has its released word, although the item counts as `never`.
    pub(crate) fn shown_state(&self) -> ItemState {
        match self.state {
            ItemState::Never if self.unscheduled => ItemState::NoSchedule,
            state => state,
        }
    }

    /// The false and unknown conditions that no other state stands for.
    pub fn risks(&self) -> impl Iterator<Item = Condition> {
        self.conditions
            .unmet()
            .filter(|condition| match condition.reason.kind() {
                ConditionKind::Point => matches!(
                    condition.reason,
                    ConditionReason::QuotaReached | ConditionReason::PointSuspect
                ),
                kind => kind != ConditionKind::Drill,
            })
    }

    /// Whether `state` applies, even if another state takes precedence.
    pub fn is(&self, state: ItemState) -> bool {
        let protected = self.state != ItemState::Unprotected;
        match state {
            ItemState::Unprotected => !protected,
            ItemState::Failing => self.failing,
            ItemState::Never => protected && self.newest.is_none(),
            ItemState::Late => self.late_since.is_some(),
            ItemState::NeedsDrill => self.needs_drill,
            ItemState::NoSchedule => self.unscheduled,
            ItemState::AtRisk => self.risks().next().is_some(),
            ItemState::Ok | ItemState::Damaged => self.state == state,
        }
    }
}

pub fn count(counts: &mut v1::ItemCounts, state: ItemState, items: u64) {
    *match state {
        ItemState::Unprotected => &mut counts.unprotected,
        ItemState::Damaged => &mut counts.damaged,
        ItemState::Failing => &mut counts.failing,
        ItemState::Never => &mut counts.never,
        ItemState::Late => &mut counts.late,
        ItemState::NeedsDrill => &mut counts.needs_drill,
        ItemState::AtRisk => &mut counts.at_risk,
        ItemState::NoSchedule => &mut counts.no_schedule,
        ItemState::Ok => &mut counts.ok,
    } += items;
}

/// Evaluates items at one instant. Computes each policy's calendar position once for all its items.
#[derive(Debug)]
pub struct ComplianceEvaluator<'p> {
    plans: &'p Plans,
    standings: BTreeMap<PolicyId, CalendarInstant<'p>>,
    /// Each vault's evidence is collected when its first item needs it.
    vaults: BTreeMap<VaultId, OnceLock<VaultEvidence>>,
    overdue: Vec<(VaultId, u16)>,
    pub(crate) now: Time,
}

impl<'p> ComplianceEvaluator<'p> {
    pub fn new(state: &State, plans: &'p Plans, now: Time) -> Self {
        let ids = state.policies().iter().map(|(id, _)| *id);
        Self {
            plans,
            standings: ids
                .filter_map(|id| Some((id, calendar(plans, id)?.standing(now.timestamp()))))
                .collect(),
            vaults: state.vaults().iter().map(|(id, _)| (*id, OnceLock::new())).collect(),
            overdue: overdue_verifies(state, now),
            now,
        }
    }

    /// As [`Self::new`]. A node that lives for one command runs no scheduled checks, so none of them is overdue there.
    pub fn on_node(state: &State, plans: &'p Plans, presence: &Presence, now: Time) -> Self {
        let mut evaluator = Self::new(state, plans, now);
        evaluator.overdue.retain(|_| !presence.is_of_one_command());
        evaluator
    }

    fn with_evidence<T>(&self, state: &State, vault: VaultId, of: impl FnOnce(&VaultEvidence) -> T) -> T {
        let collect = || VaultEvidence::of(state, vault, &self.overdue, self.now);
        match self.vaults.get(&vault) {
            Some(vault) => of(vault.get_or_init(collect)),
            // The vault was added during a scan.
            None => of(&collect()),
        }
    }

    pub fn item(&self, state: &State, id: ItemId, item: &Item) -> ItemCompliance {
        let newest = state.newest_point(id);
        let newest = newest.and_then(|point| Some((point, state.points().get(&point)?.time)));
        let mut standing = ItemCompliance {
            state: ItemState::Unprotected,
            newest,
            next_due: None,
            late_since: None,
            unscheduled: false,
            failing: false,
            needs_drill: false,
            conditions: Conditions::default(),
        };
        if !item.protected {
            return standing;
        }
        let calendar_of = item.spec.policy.and_then(|policy| self.standings.get(&policy));
        standing.unscheduled = calendar_of.is_none();
        standing.next_due = calendar_of.and_then(|calendar| {
            let last = item.last_occurrence.map(Time::timestamp);
            let since = state.due_since(id).unwrap_or(item.since).timestamp();
            // The jitter is seeded per item, or per consistency group.
            let drawn_for = state.group_of(id, item).map_or(id.0, |policy| policy.0);
            match calendar.decide(&drawn_for, last, since) {
                Decision::Start(due) | Decision::Wait(due) => Some(due.at.into()),
                Decision::Never => None,
            }
        });
        standing.late_since = self.late_at(state, item).filter(|at| *at <= self.now);
        standing.failing = item.failures > 0;
        let backups = Backups {
            newest,
            late_since: standing.late_since,
            copies: PolicyCopies::of(state, self.plans, id)
                .map(|copies| {
                    self.with_evidence(state, copies.vault, |target| {
                        backup_copy(state, &copies, target, self.now)
                    })
                })
                .or_else(|| copies_into_own_vault(state, item)),
        };
        standing.conditions = self.with_evidence(state, item.spec.vault, |vault| {
            Conditions::of(state, vault, (id, item), backups, self.now)
        });
        standing.needs_drill = standing
            .conditions
            .get(ConditionKind::Drill)
            .is_some_and(|drill| !drill.is_true());
        let point = standing.conditions.get(ConditionKind::Point).map(|point| point.reason);
        // ◆ Only an item without any false or unknown condition gets a safe state.
        standing.state = match () {
            () if standing.conditions.unmet().next().is_none() && standing.unscheduled => ItemState::NoSchedule,
            () if standing.conditions.unmet().next().is_none() => ItemState::Ok,
            () if point == Some(ConditionReason::PointDamaged) => ItemState::Damaged,
            () if standing.failing => ItemState::Failing,
            () if newest.is_none() => ItemState::Never,
            () if standing.late_since.is_some() => ItemState::Late,
            () if standing.needs_drill => ItemState::NeedsDrill,
            () => ItemState::AtRisk,
        };
        standing
    }

    /// When the item becomes late without another backup; none: never.
    pub fn late_at(&self, state: &State, item: &Item) -> Option<Time> {
        let id = item.spec.policy?;
        let policy = state.policies().get(&id)?;
        let base = counted_from(item, policy);
        let allowed = policy.spec.late_after;
        let aged = (allowed > 0).then(|| base.plus(allowed));
        let Some(calendar) = calendar(self.plans, id) else {
            return aged;
        };
        // This is the usual case, and it is cheap.
        if let Some(aged) = aged.filter(|aged| *aged > self.now) {
            return Some(aged);
        }
        let grace = match allowed {
            0 => LATE_GRACE_MS,
            allowed => allowed.min(LATE_GRACE_MS),
        };
        let overdue = first_due(calendar, policy, base)?.plus(grace);
        Some(aged.map_or(overdue, |aged| aged.max(overdue)))
    }

    pub fn late_because(&self, state: &State, item: &Item, since: Time) -> String {
        let policy = item.spec.policy.and_then(|id| Some((id, state.policies().get(&id)?)));
        let Some((id, policy)) = policy else {
            return format!("late since {since}");
        };
        let base = counted_from(item, policy);
        let before = match item.last_success {
            Some(last) => format!("the last successful backup ended at {last}"),
            None => format!("no backup has succeeded since it was protected ({})", item.since),
        };
        let due = calendar(self.plans, id).and_then(|calendar| first_due(calendar, policy, base));
        let due = due
            .map(|due| format!(", the next one was due by {due}"))
            .unwrap_or_default();
        let allowed = match policy.spec.late_after {
            0 => String::new(),
            allowed => format!(
                "; policy {} allows {} without a backup",
                policy.spec.name,
                span_in_words(allowed)
            ),
        };
        format!("{before}{due}{allowed}")
    }
}

/// The time from which lateness counts: the last successful backup, or when the current policy began to apply, if that is later.
fn counted_from(item: &Item, policy: &Policy) -> Time {
    let since = item.since.max(policy.since);
    item.last_success.map_or(since, |last| last.max(since))
}

fn calendar(plans: &Plans, policy: PolicyId) -> Option<&CompiledCalendar> {
    plans.get(policy)?.ok()?.calendar.as_ref()
}

/// The latest start of the first backup after `base`, for any jitter.
fn first_due(calendar: &CompiledCalendar, policy: &Policy, base: Time) -> Option<Time> {
    let occurrence = calendar.next_after(base.timestamp())?;
    let latest = occurrence
        .checked_add(SignedDuration::from_millis(policy.spec.jitter))
        .ok()?;
    calendar.next_open(latest).map(Time::from)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use tresor_coordinator_state::command::{Command, PolicySpec};
    use tresor_coordinator_state::testing::{Story, at};

    fn policy(schedule: &str, jitter: i64, late_after: i64) -> PolicySpec {
        PolicySpec {
            name: String::from("gold"),
            schedule: schedule.to_owned(),
            zone: String::from("UTC"),
            jitter,
            late_after,
            ..PolicySpec::default()
        }
    }

    /// Item `web` under a policy since 12:00 on Friday the 20th; when it is late without any backup.
    fn late_at(spec: PolicySpec) -> Option<Time> {
        let mut story = Story::new();
        story.does(Command::CreatePolicy {
            policy: PolicyId([1; 16]),
            spec,
        });
        let item = story.protect("web", Some(PolicyId([1; 16])));
        let mut plans = Plans::default();
        plans.refresh(&story.state);
        // So late that the quick answer is never enough.
        let board = ComplianceEvaluator::new(&story.state, &plans, at("2028-01-01T00:00:00Z"));
        board.late_at(&story.state, story.state.items().get(&item).unwrap())
    }

    const HOUR: i64 = 3_600_000;

    #[test]
    fn an_item_is_late_after_what_its_policy_allows_but_never_before_a_backup_was_due() {
        for (schedule, jitter, allowed, expected) in [
            // 26 hours after 12:00; the backup of 02:00 was due long before.
            ("daily 02:00", HOUR, 26 * HOUR, "2026-11-21T14:00:00Z"),
            // Allowed is less than the schedule's own gap: an hour after it was due with its jitter.
            ("weekly sun 03:00", HOUR, 26 * HOUR, "2026-11-22T05:00:00Z"),
            ("every 15m", 0, 300_000, "2026-11-20T12:20:00Z"),
            // Nothing is said: an hour after it was due.
            ("daily 02:00", 0, 0, "2026-11-21T03:00:00Z"),
        ] {
            assert_eq!(
                late_at(policy(schedule, jitter, allowed)),
                Some(at(expected)),
                "{schedule}"
            );
        }
        assert_eq!(
            late_at(policy("", 0, HOUR)),
            Some(at("2026-11-20T13:00:00Z")),
            "without a schedule the age alone counts"
        );
        assert_eq!(late_at(policy("", 0, 0)), None);
        let mut windowed = policy("daily 02:00", 0, 0);
        windowed.windows = vec![String::from("sat 20:00-22:00")];
        assert_eq!(
            late_at(windowed),
            Some(at("2026-11-21T21:00:00Z")),
            "it waits for the window"
        );
    }

    #[test]
    fn an_item_stands_by_what_went_wrong_first() {
        let mut story = Story::new();
        let gold = PolicyId([1; 16]);
        story.does(Command::CreatePolicy {
            policy: gold,
            spec: policy("daily 02:00", 0, 26 * HOUR),
        });
        let scheduled = story.protect("web", Some(gold));
        let unscheduled = story.protect("db", None);
        let stands = |story: &Story, id: ItemId| {
            let mut plans = Plans::default();
            plans.refresh(&story.state);
            let board = ComplianceEvaluator::new(&story.state, &plans, story.now);
            board.item(&story.state, id, story.state.items().get(&id).unwrap())
        };
        let standing = stands(&story, scheduled);
        assert_eq!(standing.state, ItemState::Never);
        assert_eq!(standing.next_due, Some(at("2026-11-21T02:00:00Z")));
        let manual = stands(&story, unscheduled);
        assert_eq!(
            (manual.state, manual.shown_state()),
            (ItemState::Never, ItemState::NoSchedule)
        );
        assert!(manual.is(ItemState::Never) && manual.is(ItemState::NoSchedule) && !manual.is(ItemState::Ok));

        let point = story.backs_up(scheduled);
        story.backs_up(unscheduled);
        let standing = stands(&story, scheduled);
        assert_eq!(standing.state, ItemState::Ok);
        assert_eq!(standing.newest.unwrap().0, point);
        assert_eq!(stands(&story, unscheduled).state, ItemState::NoSchedule);

        story.advance(40 * HOUR);
        let standing = stands(&story, scheduled);
        assert_eq!(standing.state, ItemState::Late);
        assert_eq!(standing.late_since, Some(at("2026-11-21T14:00:00Z")));
        assert_eq!(stands(&story, unscheduled).state, ItemState::NoSchedule);

        story.fails(scheduled);
        let failing = stands(&story, scheduled);
        assert_eq!(failing.state, ItemState::Failing);
        assert!(failing.is(ItemState::Failing) && failing.is(ItemState::Late) && !failing.is(ItemState::Never));
        story.backs_up(scheduled);
        assert_eq!(stands(&story, scheduled).state, ItemState::Ok);
        story.does(Command::Unprotect { item: scheduled });
        let ended = stands(&story, scheduled);
        assert_eq!(ended.state, ItemState::Unprotected);
        let true_of_it = ItemState::ALL.into_iter().filter(|state| ended.is(*state));
        assert_eq!(true_of_it.count(), 1);
    }

    #[test]
    fn states_are_read_as_they_are_shown() {
        for state in ItemState::ALL {
            assert_eq!(ItemState::read(state.word()), Some(state));
        }
        assert_eq!(ItemState::read("no-schedule"), Some(ItemState::NoSchedule));
        assert_eq!(ItemState::read("fine"), None);
    }
}
