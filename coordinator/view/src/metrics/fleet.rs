//! Counts all items, points and queued jobs by state. There may be millions, so the leader scans in steps and caches the result.
//!
//! Each step reads a bounded number of rows and then releases the state lock. A scrape exports the latest complete count and its age,
//! so its cost does not grow with items or points.

use std::collections::BTreeMap;
use std::ops::Bound;

use tresor_coordinator_leader::drills::{Proof, proof};
use tresor_coordinator_leader::placement;
use tresor_coordinator_leader::plans::Plans;
use tresor_coordinator_state::State;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::JobState;
use tresor_proto::v1;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::ids::{ItemId, JobId, PolicyId};
use tresor_vocabulary::values::ConditionReason;

use super::page::{LeftOut, Page, fact, float, seconds};
use crate::compliance::{ComplianceEvaluator, ItemState, count};
use crate::{convert, verdict};

/// Items per step.
const ITEMS: usize = 1000;
/// Points per step, a few milliseconds of work. A step always finishes its last item.
const POINTS: usize = 10_000;
/// Open jobs per step.
const JOBS: usize = 10_000;
/// Maximum policies with their own series, ten each.
const POLICIES_MAX: usize = 300;
/// Maximum items with their own series, if enabled. Each has fourteen, and Prometheus needs some kilobytes of memory per series.
pub const ITEM_SERIES_MAX: usize = 10_000;

/// Maximum items that are named as not safe, with or without per-item series.
const UNSAFE_MAX: usize = 500;

/// How long an item may lack a point before it is counted, in milliseconds: a day, and the time of a nightly backup.
const NEVER_MS: i64 = 26 * 3600 * 1000;

/// Item counts by state, in the order of [`ItemState::ALL`].
type ByState = [u64; ItemState::ALL.len()];

fn label(state: ItemState) -> &'static str {
    match state {
        ItemState::NoSchedule => "no_schedule",
        ItemState::NeedsDrill => "needs_drill",
        ItemState::AtRisk => "at_risk",
        state => state.word(),
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct PolicyStats {
    items: ByState,
    /// The oldest time among the newest points of the protected items.
    oldest: Option<Time>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct ItemSeries {
    name: String,
    vault: String,
    state: ItemState,
    newest: Option<Time>,
    failures: u32,
    pass: Option<DrillPass>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct DrillPass {
    time: Time,
    point_time: Time,
    recovery_ms: i64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct QueueStats {
    count: u64,
    /// The start of the longest wait among jobs that could have begun.
    since: Option<Time>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fleet {
    /// When the scan began, by the cluster's clock.
    pub at: Time,
    items: ByState,
    late: u64,
    failing: u64,
    /// Protected items by the word of their [`Proof`].
    proofs: BTreeMap<&'static str, u64>,
    /// Protected items by the reasons of their conditions.
    conditions: BTreeMap<ConditionReason, u64>,
    recovery_ms_max: i64,
    /// The cluster's verdict: safe, not safe or damaged.
    verdict: String,
    without_point: u64,
    harmed: u64,
    points: [u64; Consistency::ALL.len()],
    hidden: u64,
    held: u64,
    points_harmed: u64,
    policies: BTreeMap<PolicyId, PolicyStats>,
    policies_left_out: usize,
    names: BTreeMap<PolicyId, String>,
    waiting: BTreeMap<&'static str, QueueStats>,
    of_items: Vec<ItemSeries>,
    /// The labels of items that are not safe, and the times of their newest points.
    not_safe: Vec<([String; 5], Option<Time>)>,
    items_left_out: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ScanCursor {
    Items(Option<ItemId>),
    Jobs(Option<JobId>),
    End,
}

#[derive(Debug)]
pub struct FleetScan<'p> {
    plans: &'p Plans,
    board: ComplianceEvaluator<'p>,
    place: ScanCursor,
    shows_items: bool,
    fleet: Fleet,
}

impl<'p> FleetScan<'p> {
    /// Starts a scan at `now`. `shows_items` enables per-item series.
    pub fn begin(state: &State, plans: &'p Plans, now: Time, shows_items: bool) -> Self {
        let all = state.policies_by_name();
        let names: BTreeMap<PolicyId, String> =
            all.take(POLICIES_MAX).map(|(name, id)| (id, name.to_owned())).collect();
        let fleet = Fleet {
            at: now,
            policies: names.keys().map(|id| (*id, PolicyStats::default())).collect(),
            policies_left_out: state.policies().len() - names.len(),
            names,
            ..Fleet::default()
        };
        Self {
            plans,
            board: ComplianceEvaluator::new(state, plans, now),
            place: ScanCursor::Items(None),
            shows_items,
            fleet,
        }
    }

    /// Runs one bounded step, and returns the count once it is complete. Each row is counted as it is when the scan reaches it.
    pub fn step(&mut self, state: &State) -> Option<Fleet> {
        self.place = match self.place {
            ScanCursor::Items(after) => self.items(state, after),
            ScanCursor::Jobs(after) => self.jobs(state, after),
            ScanCursor::End => ScanCursor::End,
        };
        if self.place != ScanCursor::End {
            return None;
        }
        let mut counts = v1::ItemCounts::default();
        for (of, items) in ItemState::ALL.into_iter().zip(self.fleet.items) {
            count(&mut counts, of, items);
        }
        self.fleet.verdict = verdict::of_cluster(state, &counts).state;
        Some(std::mem::take(&mut self.fleet))
    }

    fn items(&mut self, state: &State, after: Option<ItemId>) -> ScanCursor {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let mut last = after;
        let (mut items, mut points) = (0, 0);
        for (id, item) in state.items().range((from, Bound::Unbounded)) {
            if items >= ITEMS || points >= POINTS {
                return ScanCursor::Items(last);
            }
            items += 1;
            last = Some(*id);
            points += self.points(state, *id);
            let standing = self.board.item(state, *id, item);
            let fleet = &mut self.fleet;
            fleet.items[standing.state as usize] += 1;
            fleet.late += u64::from(standing.late_since.is_some());
            fleet.failing += u64::from(standing.failing);
            for condition in standing.conditions.iter() {
                *fleet.conditions.entry(condition.reason).or_default() += 1;
            }
            let since = item.last_success.map_or(item.since, |last| last.max(item.since));
            let is_long = fleet.at.since(since) >= NEVER_MS;
            fleet.without_point += u64::from(standing.shown_state() == ItemState::Never && is_long);
            let newest = standing.newest.and_then(|(point, _)| state.points().get(&point));
            fleet.harmed += u64::from(newest.is_some_and(|point| point.harmed));
            let newest = standing.newest.map(|(_, time)| time);
            if let Some(policy) = item.spec.policy.and_then(|id| fleet.policies.get_mut(&id)) {
                policy.items[standing.state as usize] += 1;
                if item.protected
                    && let Some(newest) = newest
                {
                    policy.oldest = Some(policy.oldest.map_or(newest, |oldest| oldest.min(newest)));
                }
            }
            let passed = state.item_drills(*id).and_then(|row| row.passed.as_deref());
            let pass = passed.map(|record| DrillPass {
                time: record.time,
                point_time: record.point_time,
                recovery_ms: record.report.recovery_ms.cast_signed(),
            });
            if item.protected {
                *fleet
                    .proofs
                    .entry(proof(state, *id, item, fleet.at).word())
                    .or_default() += 1;
                fleet.recovery_ms_max = fleet.recovery_ms_max.max(pass.map_or(0, |pass| pass.recovery_ms));
            }
            if standing.state.is_unsafe() && fleet.not_safe.len() < UNSAFE_MAX {
                let policy = item.spec.policy.and_then(|id| state.policies().get(&id));
                let (vault, policy) = (
                    convert::vault_name(state, item.spec.vault),
                    policy.map(|row| row.spec.name.clone()),
                );
                let labels = [
                    item.spec.name.clone(),
                    vault,
                    label(standing.state).into(),
                    policy.unwrap_or_default(),
                    item.spec.host.clone(),
                ];
                // Unprotected namesakes of other clusters would repeat a series.
                if fleet.not_safe.iter().all(|(known, _)| *known != labels) {
                    fleet.not_safe.push((labels, newest));
                }
            }
            if !self.shows_items || (!item.protected && newest.is_none()) {
                continue;
            }
            if fleet.of_items.len() >= ITEM_SERIES_MAX {
                fleet.items_left_out += 1;
                continue;
            }
            fleet.of_items.push(ItemSeries {
                name: item.spec.name.clone(),
                vault: convert::vault_name(state, item.spec.vault),
                state: standing.state,
                newest,
                failures: item.failures,
                pass,
            });
        }
        ScanCursor::Jobs(None)
    }

    /// Adds an item's points to the totals, and returns their number.
    fn points(&mut self, state: &State, item: ItemId) -> usize {
        let mut count = 0;
        for id in state.points_of(item) {
            count += 1;
            let Some(point) = state.points().get(&id) else {
                continue;
            };
            let fleet = &mut self.fleet;
            if point.hidden.is_some() {
                fleet.hidden += 1;
            } else {
                fleet.points[point.consistency as usize] += 1;
            }
            fleet.held += u64::from(point.held.is_some());
            fleet.points_harmed += u64::from(point.harmed);
        }
        count
    }

    fn jobs(&mut self, state: &State, after: Option<JobId>) -> ScanCursor {
        let mut last = after;
        for (looked, id) in state.open_jobs_after(after).enumerate() {
            if looked >= JOBS {
                return ScanCursor::Jobs(last);
            }
            last = Some(id);
            let Some(job) = state.jobs().get(&id) else {
                continue;
            };
            if !matches!(job.state, JobState::Queued { .. }) {
                continue;
            }
            let waiting = self.fleet.waiting.entry(job.spec.work.profile().word).or_default();
            waiting.count += 1;
            if let Some(kept) = placement::kept_waiting_since(state, self.plans, job, self.fleet.at) {
                waiting.since = Some(waiting.since.map_or(kept, |since| since.min(kept)));
            }
        }
        ScanCursor::End
    }
}

impl Fleet {
    pub fn show(&self, page: &Page, now: Time) {
        page.gauge(
            "tresor_coordinator_fleet_age_seconds",
            "Age of the numbers about all items, points and waiting jobs.",
            seconds(now.since(self.at).max(0)),
        );
        page.gauges(
            "tresor_coordinator_items_by_state",
            "Items by state: ok; damaged (the newest point is); late; failing (the newest job failed); never (it has no point yet); needs_drill (no drill has passed in time); at_risk (another condition is false or unknown); no_schedule; unprotected. An item counts once, for the first true state in the order damaged, failing, never, late, needs_drill, at_risk, no_schedule.",
            ["state"],
            ItemState::ALL.map(|state| ([label(state)], float(self.items[state as usize]))),
        );
        let conditions = ConditionReason::ALL.map(|reason| {
            let labels = [reason.kind().word(), reason.state().word(), reason.word()];
            (
                labels.map(|word| word.replace(' ', "_")),
                float(self.conditions.get(&reason).copied().unwrap_or(0)),
            )
        });
        page.gauges("tresor_coordinator_item_conditions", "Protected items by the reason of each of their conditions. An item is safe only if all of them have the state true.", ["condition", "state", "reason"], conditions.iter().map(|(labels, items)| (labels.each_ref().map(String::as_str), *items)));
        page.gauges(
            "tresor_coordinator_verdict",
            "1 for the verdict that `tresor status` and the console show: safe, not safe or damaged.",
            ["state"],
            [verdict::SAFE, verdict::NOT_SAFE, verdict::DAMAGED].map(|state| ([state], fact(self.verdict == state))),
        );
        page.gauge(
            "tresor_coordinator_items_failing",
            "Items whose newest job failed, including damaged ones.",
            float(self.failing),
        );
        page.gauge(
            "tresor_coordinator_items_late",
            "Late items, including failing ones and those without a point.",
            float(self.late),
        );
        page.gauge(
            "tresor_coordinator_items_without_point",
            "Items that have had no point for 26 hours since they were protected, or since their last successful backup if all points were removed.",
            float(self.without_point),
        );
        page.gauge(
            "tresor_coordinator_items_harmed",
            "Items with a damaged newest point.",
            float(self.harmed),
        );
        page.gauges(
            "tresor_coordinator_points_by_consistency",
            "Visible points, by consistency.",
            ["consistency"],
            Consistency::ALL
                .into_iter()
                .zip(self.points)
                .map(|(consistency, count)| ([consistency.word()], float(count))),
        );
        page.gauges(
            "tresor_coordinator_points_by_mark",
            "Points that are hidden, held, or damaged. A point may count several times.",
            ["mark"],
            [
                ("hidden", self.hidden),
                ("held", self.held),
                ("harmed", self.points_harmed),
            ]
            .map(|(mark, count)| ([mark], float(count))),
        );
        page.gauges(
            "tresor_coordinator_jobs_waiting",
            "Waiting jobs, by kind.",
            ["kind"],
            self.waiting.iter().map(|(kind, of)| ([*kind], float(of.count))),
        );
        let longest = self.waiting.values().filter_map(|of| of.since).min();
        page.gauge(
            "tresor_coordinator_jobs_longest_wait_seconds",
            "The longest time that a job has waited although it could have begun.",
            longest.map_or(0.0, |since| seconds(now.since(since).max(0))),
        );
        self.show_policies(page);
        self.show_items(page);
        self.show_drills(page);
    }

    fn show_drills(&self, page: &Page) {
        page.gauges(
            "tresor_coordinator_items_by_drill",
            "Protected items by their drills: failed, overdue, unproven (none has passed yet), passed or exempt.",
            ["state"],
            Proof::WORDS.map(|word| ([word], float(self.proofs.get(word).copied().unwrap_or(0)))),
        );
        page.gauge(
            "tresor_coordinator_drill_longest_recovery_seconds",
            "The longest time to recover among the last passed drills of protected items.",
            seconds(self.recovery_ms_max),
        );
        let of_passes = |name, help, value: fn(DrillPass) -> i64| {
            let series = self.of_items.iter().map(|item| {
                (
                    [item.name.as_str(), item.vault.as_str()],
                    seconds(item.pass.map_or(0, value)),
                )
            });
            page.gauges(name, help, ["item", "vault"], series);
        };
        of_passes(
            "tresor_item_drill_pass_timestamp_seconds",
            "When an item last passed a drill, or 0 without a pass; only with --item-metrics.",
            |pass| pass.time.0,
        );
        of_passes(
            "tresor_item_drill_point_timestamp_seconds",
            "The time of the point that last passed a drill, or 0 without a pass; only with --item-metrics.",
            |pass| pass.point_time.0,
        );
        of_passes(
            "tresor_item_drill_recovery_seconds",
            "The time to recover in an item's last passed drill, or 0 without a pass; only with --item-metrics.",
            |pass| pass.recovery_ms,
        );
    }

    fn show_policies(&self, page: &Page) {
        page.leave_out(LeftOut::Policies, self.policies_left_out);
        let of = || {
            let all = self.policies.iter();
            all.filter_map(|(id, of)| Some((self.names.get(id)?.as_str(), of)))
        };
        page.gauges(
            "tresor_coordinator_policy_items",
            "Items of a policy, by state as in tresor_coordinator_items_by_state.",
            ["policy", "state"],
            of().flat_map(|(name, of)| {
                let by_state = ItemState::ALL.into_iter();
                by_state.map(move |state| ([name, label(state)], float(of.items[state as usize])))
            }),
        );
        page.gauges(
            "tresor_coordinator_policy_point_timestamp_seconds",
            "Among the protected items of a policy, the one whose newest point is the oldest: when the disks of that point were read.",
            ["policy"],
            of().filter_map(|(name, of)| Some(([name], seconds(of.oldest?.0)))),
        );
    }

    fn show_items(&self, page: &Page) {
        page.gauges(
            "tresor_coordinator_not_safe_item_timestamp_seconds",
            "For at most 500 items that are not safe: the time of the newest point, or 0 without one.",
            ["item", "vault", "state", "policy", "host"],
            self.not_safe.iter().map(|(labels, newest)| {
                (
                    labels.each_ref().map(String::as_str),
                    seconds(newest.map_or(0, |time| time.0)),
                )
            }),
        );
        page.leave_out(LeftOut::Items, self.items_left_out);
        let all = || self.of_items.iter();
        page.gauges(
            "tresor_item_state",
            "1 for the item's state, 0 for the others; only with --item-metrics.",
            ["item", "vault", "state"],
            all().flat_map(|item| {
                let of = move |state: ItemState| {
                    let labels = [item.name.as_str(), item.vault.as_str(), label(state)];
                    (labels, fact(item.state == state))
                };
                ItemState::ALL.into_iter().map(of)
            }),
        );
        page.gauges(
            "tresor_item_point_timestamp_seconds",
            "When the disks of an item's newest visible point were read; only with --item-metrics.",
            ["item", "vault"],
            all().filter_map(|item| Some(([item.name.as_str(), item.vault.as_str()], seconds(item.newest?.0)))),
        );
        page.gauges(
            "tresor_item_failures",
            "How many jobs of an item have failed in a row; only with --item-metrics.",
            ["item", "vault"],
            all().map(|item| ([item.name.as_str(), item.vault.as_str()], f64::from(item.failures))),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tresor_coordinator_state::command::{Command, JobSpec, PolicySpec, Work};
    use tresor_coordinator_state::testing::{MAIN, Story, at};
    use tresor_coordinator_state::work::BackupJob;

    const HOUR: i64 = 3_600_000;
    const GOLD: PolicyId = PolicyId([1; 16]);

    fn story() -> Story {
        let mut story = Story::new();
        story.does(Command::CreatePolicy {
            policy: GOLD,
            spec: PolicySpec {
                name: String::from("gold"),
                schedule: String::from("daily 02:00"),
                zone: String::from("UTC"),
                late_after: 26 * HOUR,
                ..PolicySpec::default()
            },
        });
        story
    }

    fn count(story: &Story, shows_items: bool) -> (Fleet, usize) {
        let mut plans = Plans::default();
        plans.refresh(&story.state);
        let mut counting = FleetScan::begin(&story.state, &plans, story.now, shows_items);
        let mut steps = 0;
        loop {
            steps += 1;
            if let Some(fleet) = counting.step(&story.state) {
                return (fleet, steps);
            }
        }
    }

    fn text(fleet: &Fleet, now: Time) -> String {
        let page = Page::default();
        fleet.show(&page, now);
        page.text()
    }

    #[test]
    fn items_are_counted_as_status_sees_them() {
        let mut story = story();
        let web = story.protect("web", Some(GOLD));
        let db = story.protect("db", None);
        story.protect("new", Some(GOLD));
        story.backs_up(web);
        story.backs_up(db);
        let shown = text(&count(&story, false).0, story.now);
        for line in [
            r#"tresor_coordinator_items_by_state{state="ok"} 1"#,
            r#"tresor_coordinator_items_by_state{state="never"} 1"#,
            r#"tresor_coordinator_items_by_state{state="no_schedule"} 1"#,
            r#"tresor_coordinator_items_by_state{state="late"} 0"#,
            r#"tresor_coordinator_policy_items{policy="gold",state="ok"} 1"#,
            r#"tresor_coordinator_points_by_consistency{consistency="crash"} 2"#,
            r#"item="new",policy="gold",state="never",vault="main"} 0"#,
        ] {
            assert!(shown.contains(line), "{line}\nis not in\n{shown}");
        }
        assert!(!shown.contains("tresor_item_"), "{shown}");
        story.advance(40 * HOUR);
        story.fails(web);
        let shown = text(&count(&story, true).0, story.now);
        for line in [
            r#"tresor_coordinator_items_by_state{state="failing"} 1"#,
            "tresor_coordinator_items_late 2",
            r#"tresor_item_state{item="web",state="failing",vault="main"} 1"#,
            r#"tresor_item_state{item="web",state="ok",vault="main"} 0"#,
            r#"tresor_item_failures{item="web",vault="main"} 1"#,
        ] {
            assert!(shown.contains(line), "{line}\nis not in\n{shown}");
        }
    }

    #[test]
    fn an_item_without_a_point_is_counted_apart_after_a_day_however_many_new_ones_there_are() {
        let mut story = story();
        let without = |story: &Story| {
            let shown = text(&count(story, false).0, story.now);
            let line = shown
                .lines()
                .find_map(|line| line.strip_prefix("tresor_coordinator_items_without_point "));
            line.map(str::to_owned).expect("it is always shown")
        };
        // A new machine every hour, backed up three hours later.
        let mut young = Vec::new();
        for hour in 0..30 {
            young.push(story.protect(&format!("vm-{hour}"), Some(GOLD)));
            if hour >= 3 {
                story.backs_up(young[hour - 3]);
            }
            story.advance(HOUR);
        }
        assert_eq!(without(&story), "0");
        let forgotten = story.protect("forgotten", Some(GOLD));
        story.protect("by-hand", None);
        story.advance(25 * HOUR);
        for item in young {
            story.backs_up(item);
        }
        assert_eq!(without(&story), "0");
        story.advance(HOUR);
        assert_eq!(without(&story), "1", "one without a schedule is told as that");
        let point = story.backs_up(forgotten);
        story.does(Command::HidePoints {
            points: vec![point],
            by_retention: false,
        });
        assert_eq!(without(&story), "0", "somebody removed its points just now");
    }

    #[test]
    fn a_job_whose_backup_window_is_closed_keeps_nobody_waiting() {
        let mut story = story();
        let night = PolicyId([2; 16]);
        story.does(Command::CreatePolicy {
            policy: night,
            spec: PolicySpec {
                name: String::from("night"),
                schedule: String::from("daily 02:00"),
                zone: String::from("UTC"),
                windows: vec![String::from("mon-fri 20:00-06:00")],
                ..PolicySpec::default()
            },
        });
        let web = story.protect("web", Some(night));
        story.now = at("2026-11-21T05:50:00Z");
        let backup = |story: &Story, occurrence| {
            Command::Enqueue(JobSpec {
                vault: MAIN,
                work: Work::Backup(BackupJob {
                    item: web,
                    keep_until: None,
                }),
                priority: 0,
                not_before: story.now,
                occurrence,
            })
        };
        let scheduled = backup(&story, Some(at("2026-11-21T02:00:00Z")));
        story.does(scheduled);
        // Saturday morning, Sunday, Monday evening.
        for (now, seconds) in [
            ("2026-11-21T05:55:00Z", 300),
            ("2026-11-21T06:00:00Z", 0),
            ("2026-11-22T23:00:00Z", 0),
            ("2026-11-23T20:10:00Z", 600),
        ] {
            story.now = at(now);
            let shown = text(&count(&story, false).0, story.now);
            let line = format!("tresor_coordinator_jobs_longest_wait_seconds {seconds}\n");
            assert!(shown.contains(&line), "{now}: {line}\nis not in\n{shown}");
            assert!(
                shown.contains(r#"tresor_coordinator_jobs_waiting{kind="backup"} 1"#),
                "{shown}"
            );
        }
    }

    #[test]
    fn a_step_looks_at_a_bounded_number_of_items_and_all_steps_at_all() {
        let mut story = story();
        for n in 0..2 * ITEMS + 10 {
            story.protect(&format!("vm-{n}"), Some(GOLD));
        }
        let (fleet, steps) = count(&story, false);
        assert_eq!(fleet.items.iter().sum::<u64>(), 2 * ITEMS as u64 + 10);
        // Three for the items, one for the jobs.
        assert_eq!(steps, 4);
    }

    #[test]
    fn items_beyond_the_bound_have_no_series_and_are_counted() {
        let fleet = Fleet {
            items_left_out: 7,
            ..Fleet::default()
        };
        let shown = text(&fleet, Time(0));
        assert!(
            shown.contains(r#"tresor_coordinator_series_left_out{what="items"} 7"#),
            "{shown}"
        );
    }

    #[test]
    fn a_scheduled_drill_that_has_not_passed_is_not_safe() {
        let mut story = Story::new();
        let spec = PolicySpec {
            name: String::from("gold"),
            zone: String::from("UTC"),
            ..PolicySpec::default()
        };
        let drills = Some(tresor_coordinator_state::testing::drill_schedule(24 * HOUR));
        story.does(Command::SetPolicy {
            policy: GOLD,
            version: None,
            spec,
            together: None,
            drills,
        });
        let item = story.protect("web", Some(GOLD));
        story.backs_up(item);
        for (hours, proof, verdict) in [(29, "unproven", "not safe"), (30, "overdue", "not safe")] {
            let plans = Plans::default();
            let mut scan = FleetScan::begin(&story.state, &plans, story.now.plus(hours * HOUR), false);
            let fleet = (0..3).find_map(|_| scan.step(&story.state)).unwrap_or_default();
            assert_eq!((fleet.proofs, fleet.verdict.as_str()), ([(proof, 1)].into(), verdict));
        }
    }
}
