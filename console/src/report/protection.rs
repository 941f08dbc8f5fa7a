//! The protection report: does every item meet its policy? This file aggregates items, points and jobs, and `layout` builds the page.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde::Serialize;
use tresor_proto::{some, v1};
use tresor_vocabulary::values::{ConditionReason, ItemState, JobKind, JobState};

use super::page::Tone;
use super::window::{Window, read};
use super::{Head, percent};

mod layout;

/// Item states as in `tresor status` and the metrics, worst first, each with its bar's CSS class.
const STATES: [(&str, &str, Tone); 9] = [
    ("damaged", "worst", Tone::Bad),
    ("failing", "bad", Tone::Bad),
    ("never", "four", Tone::Bad),
    ("late", "warn", Tone::Warn),
    ("needs drill", "three", Tone::Bad),
    ("at risk", "one", Tone::Bad),
    ("no schedule", "two", Tone::Warn),
    (UNPROTECTED, "five", Tone::Dim),
    ("ok", "good", Tone::Good),
];
/// An unprotected item keeps its last point, so it stays in the report until that point is removed.
const UNPROTECTED: &str = ItemState::Unprotected.word();
const HOUR: u64 = 3600;
/// Upper bounds of the RPO histogram, in seconds. Daily points can be a little over a day apart, because backups take time.
const RPO_STEPS: [(u64, &str); 7] = [
    (HOUR, "up to 1 h"),
    (4 * HOUR, "up to 4 h"),
    (12 * HOUR, "up to 12 h"),
    (26 * HOUR, "up to 26 h"),
    (50 * HOUR, "up to 50 h"),
    (8 * 24 * HOUR, "up to 8 d"),
    (u64::MAX, "longer"),
];

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
struct Outcomes {
    done: u64,
    failed: u64,
    cancelled: u64,
}

impl Outcomes {
    fn note(&mut self, state: &str) {
        match JobState::of(state) {
            Some(JobState::Done) => self.done += 1,
            Some(JobState::Failed) => self.failed += 1,
            Some(JobState::Cancelled) => self.cancelled += 1,
            Some(JobState::Queued | JobState::Running) | None => {}
        }
    }

    /// The success rate, without cancelled jobs.
    fn success(self) -> Option<f64> {
        percent(self.done, self.done + self.failed)
    }
}

#[derive(Debug, Serialize)]
struct ItemRow {
    item: String,
    item_id: String,
    vault: String,
    policy: Option<String>,
    state: String,
    newest_time: Option<String>,
    newest_age_seconds: Option<u64>,
    consistency: Option<String>,
    /// The newest point is damaged.
    harmed: bool,
    next_due: Option<String>,
    late_since: Option<String>,
    late_by_seconds: Option<u64>,
    last_success: Option<String>,
    /// The newest backup job that has ended.
    last_job: Option<u64>,
    last_outcome: Option<String>,
    last_error: Option<String>,
    /// The patterns of the disks that no backup reads.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    excluded_disks: Vec<String>,
    points: u64,
    jobs: Outcomes,
    success_percent: Option<f64>,
    /// The longest time in the window without a newer point. None for an item that is no longer protected, because it would only grow.
    rpo_seconds: Option<u64>,
    /// The policy's time zone, for display.
    #[serde(skip)]
    zone: String,
}

#[derive(Debug, Serialize)]
struct Totals {
    items: u64,
    protected: u64,
    ok: u64,
    damaged: u64,
    late: u64,
    needs_drill: u64,
    at_risk: u64,
    failing: u64,
    never: u64,
    no_schedule: u64,
    unprotected: u64,
    harmed: u64,
    points: u64,
    jobs: Outcomes,
    success_percent: Option<f64>,
    rpo_worst_seconds: Option<u64>,
}

#[derive(Debug, Serialize)]
struct DayRow {
    day: String,
    #[serde(flatten)]
    jobs: Outcomes,
}

#[derive(Debug, Serialize)]
struct RpoRow {
    /// None for the last, unbounded bucket.
    up_to_seconds: Option<u64>,
    items: u64,
}

/// The protection report. Its serialised form is the `--json` output.
#[derive(Debug, Serialize)]
pub struct Protection {
    #[serde(flatten)]
    head: Head,
    totals: Totals,
    days: Vec<DayRow>,
    /// The RPO histogram of protected items.
    rpo: Vec<RpoRow>,
    /// Protected items with an unknown RPO.
    items_without_rpo: u64,
    /// Vaults that could not be read. The report lacks their items.
    vaults_unread: Vec<String>,
    /// The name and verdict of each unsafe vault.
    vaults_unsafe: Vec<String>,
    /// Worst first, then by name.
    items: Vec<ItemRow>,
}

#[derive(Default)]
struct ItemHistory {
    item: v1::Item,
    points: u64,
    consistency: Option<String>,
    harmed: bool,
    /// Times of the points in the window, in Unix seconds.
    made: Vec<i64>,
    /// The time of the newest point before the window.
    before: Option<i64>,
    jobs: Outcomes,
    last: Option<(Timestamp, u64, String, String)>,
}

/// Aggregates items, then their points and jobs in any order.
pub struct Fold {
    window: Window,
    /// The reference time for ages and lateness.
    now: Timestamp,
    items: BTreeMap<String, ItemHistory>,
    days: Vec<Outcomes>,
    vaults_unread: Vec<String>,
    vaults_unsafe: Vec<String>,
}

impl ItemHistory {
    fn makes(&mut self, at: Timestamp, window: Window) {
        if window.has(at) {
            self.made.push(at.as_second());
        } else if at < window.since {
            self.before = self.before.max(Some(at.as_second()));
        }
    }

    /// The longest time in the window without a newer point. It is measured between two points, if the later one is in
    /// the window, and from the last point to the window's end. Before an item's first point, nothing was promised.
    fn rpo(&mut self, window: Window) -> Option<u64> {
        self.made.sort_unstable();
        let end = [window.until.as_second()];
        let times = self.made.iter().copied().chain(end);
        let mut last = self.before;
        let mut longest = None;
        for time in times {
            if let Some(last) = last {
                longest = longest.max(u64::try_from(time - last).ok());
            }
            last = Some(time);
        }
        longest
    }
}

impl Fold {
    /// Starts a report. Ages and lateness are relative to `now`.
    pub fn new(window: Window, now: Timestamp) -> Self {
        Self {
            days: vec![Outcomes::default(); window.days().len()],
            window,
            now,
            items: BTreeMap::new(),
            vaults_unread: Vec::new(),
            vaults_unsafe: Vec::new(),
        }
    }

    /// Records the cluster's verdict on a vault.
    pub fn vault(&mut self, vault: &v1::Vault) {
        let verdict = vault.verdict.as_ref().filter(|verdict| !verdict.is_safe());
        self.vaults_unsafe
            .extend(verdict.map(|verdict| format!("In vault {}, {}", vault.name, verdict.summary)));
    }

    /// Records a vault that could not be read.
    pub fn unread(&mut self, vault: String) {
        self.vaults_unread.push(vault);
    }

    /// Adds an item. The report ignores points and jobs of other items.
    pub fn item(&mut self, item: v1::Item) {
        let known = ItemHistory {
            item,
            ..ItemHistory::default()
        };
        self.items.insert(known.item.id.clone(), known);
    }

    /// Adds a point. Soft-deleted points count towards the RPO, too.
    pub fn point(&mut self, point: &v1::Point) {
        let window = self.window;
        let Some(known) = self.items.get_mut(&point.item) else {
            return;
        };
        known.points += u64::from(point.hidden_at.is_empty());
        if known.item.newest_point == point.id {
            known.consistency = some(point.consistency.clone());
            known.harmed = point.harmed;
        }
        if let Some(at) = read(&point.time) {
            known.makes(at, window);
        }
    }

    /// Adds a job. Only ended backups count.
    pub fn job(&mut self, job: v1::Job) {
        let window = self.window;
        let Some(ended) = read(&job.ended).filter(|_| job.kind() == Some(JobKind::Backup)) else {
            return;
        };
        let begun = |attempt: Option<&v1::Attempt>| attempt.and_then(|attempt| read(&attempt.started)).unwrap_or(ended);
        let (first, last) = (begun(job.attempts.first()), begun(job.attempts.last()));
        // In a group backup, a VM may have got its point in an earlier attempt, even if the job failed later.
        let machines = job.machines.into_iter().map(|machine| match machine.is_made {
            true => (machine.item_id, first, JobState::Done.into(), String::new()),
            false => (machine.item_id, last, job.state.clone(), job.why.clone()),
        });
        let mut backups: Vec<_> = machines.collect();
        if backups.is_empty() {
            backups.push((job.item_id, last, job.state, job.why));
        }
        for (item, begun, state, why) in backups {
            let Some(known) = self.items.get_mut(&item) else {
                continue;
            };
            // The job's point may be gone, and then only the job shows it.
            if JobState::of(&state) == Some(JobState::Done) {
                known.makes(begun, window);
            }
            if let Some(day) = window.day(ended) {
                known.jobs.note(&state);
                self.days[day].note(&state);
            }
            if ended < window.until && known.last.as_ref().is_none_or(|(last, ..)| *last < ended) {
                known.last = Some((ended, job.id, state, why));
            }
        }
    }

    /// Builds the report.
    pub fn finish(self, head: Head) -> Protection {
        let window = self.window;
        let days = window.days().into_iter().zip(self.days);
        let mut items: Vec<ItemRow> = self
            .items
            .into_values()
            .map(|known| row(known, window, self.now))
            .collect();
        items.sort_by(|a, b| {
            let key = |row: &ItemRow| (rank(&row.state), std::cmp::Reverse(row.late_by_seconds));
            key(a)
                .cmp(&key(b))
                .then_with(|| (&a.item, &a.vault).cmp(&(&b.item, &b.vault)))
        });
        let mut rpo = RPO_STEPS.map(|(up_to, _)| RpoRow {
            up_to_seconds: Some(up_to).filter(|up_to| *up_to < u64::MAX),
            items: 0,
        });
        for seconds in items.iter().filter_map(|item| item.rpo_seconds) {
            let step = RPO_STEPS.iter().position(|(up_to, _)| seconds <= *up_to);
            rpo[step.unwrap_or(RPO_STEPS.len() - 1)].items += 1;
        }
        Protection {
            totals: totals(&items),
            days: days.map(|(day, jobs)| DayRow { day, jobs }).collect(),
            rpo: rpo.into(),
            items_without_rpo: items
                .iter()
                .filter(|item| item.is_protected() && item.rpo_seconds.is_none())
                .count() as u64,
            vaults_unread: self.vaults_unread,
            vaults_unsafe: self.vaults_unsafe,
            items,
            head,
        }
    }
}

impl Protection {
    /// Whether all vaults were read, all protected items meet their policies, and nothing is damaged.
    /// A report without protected items fails, because a filter may be mistyped.
    pub fn is_well(&self) -> bool {
        let totals = &self.totals;
        self.vaults_unread.is_empty()
            && self.vaults_unsafe.is_empty()
            && totals.protected > 0
            && totals.ok == totals.protected
            && totals.harmed == 0
    }
}

impl ItemRow {
    fn is_protected(&self) -> bool {
        ItemState::of(&self.state) != Some(ItemState::Unprotected)
    }
}

fn rank(state: &str) -> usize {
    STATES
        .iter()
        .position(|(name, ..)| *name == state)
        .unwrap_or(STATES.len())
}

fn row(mut known: ItemHistory, window: Window, now: Timestamp) -> ItemRow {
    let rpo_seconds = known
        .rpo(window)
        .filter(|_| known.item.state() != Some(ItemState::Unprotected));
    // This host's clock may be behind, so points in the future count as new.
    let seconds_since = |time: &str| Some(now.duration_since(read(time)?).as_secs().max(0).unsigned_abs());
    let mut item = known.item;
    if item.state() == Some(ItemState::NoSchedule)
        && item
            .conditions
            .iter()
            .any(|condition| ConditionReason::of(&condition.reason) == Some(ConditionReason::NoPoint))
    {
        item.state = ItemState::Never.into();
    }
    let spec = item.spec.unwrap_or_default();
    let (last_job, last_outcome, why) = match known.last {
        Some((_, job, state, why)) => (Some(job), Some(state), why),
        None => (None, None, String::new()),
    };
    ItemRow {
        item: spec.name,
        item_id: item.id,
        vault: spec.vault,
        policy: some(spec.policy),
        newest_age_seconds: seconds_since(&item.newest_time),
        late_by_seconds: seconds_since(&item.late_since),
        state: item.state,
        newest_time: some(item.newest_time),
        consistency: known.consistency,
        harmed: known.harmed,
        next_due: some(item.next_due),
        late_since: some(item.late_since),
        last_success: some(item.last_success),
        last_job,
        last_outcome,
        last_error: some(why),
        excluded_disks: spec.machine.unwrap_or_default().exclude_disks,
        points: known.points,
        jobs: known.jobs,
        success_percent: known.jobs.success(),
        rpo_seconds,
        zone: item.zone,
    }
}

fn totals(items: &[ItemRow]) -> Totals {
    let in_state = |state: &str| items.iter().filter(|item| item.state == state).count() as u64;
    let sum = |of: fn(&Outcomes) -> u64| items.iter().map(|item| of(&item.jobs)).sum();
    let jobs = Outcomes {
        done: sum(|jobs| jobs.done),
        failed: sum(|jobs| jobs.failed),
        cancelled: sum(|jobs| jobs.cancelled),
    };
    let unprotected = in_state(UNPROTECTED);
    Totals {
        items: items.len() as u64,
        protected: items.len() as u64 - unprotected,
        ok: in_state("ok"),
        damaged: in_state("damaged"),
        late: in_state("late"),
        needs_drill: in_state("needs drill"),
        at_risk: in_state(ItemState::AtRisk.word()),
        failing: in_state("failing"),
        never: in_state("never"),
        no_schedule: in_state("no schedule"),
        unprotected,
        harmed: items.iter().filter(|item| item.harmed).count() as u64,
        points: items.iter().map(|item| item.points).sum(),
        jobs,
        success_percent: jobs.success(),
        rpo_worst_seconds: items.iter().filter_map(|item| item.rpo_seconds).max(),
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
