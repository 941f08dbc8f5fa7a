//! Shows what a policy would do: its next runs, and how many points an item will have.

use std::collections::{BTreeMap, VecDeque};

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

use super::calendar::CompiledCalendar;
use super::retention::{Bucket, Retention, RuleKind};

#[doc(hidden)]
pub use crate::released::preview::*;

/// Most runs that are simulated for [`PointCountEstimate`]: about a tenth of a second. Six runs a day for forty years fit.
const SIMULATED_RUNS_MAX: usize = 100_000;
/// After this many runs, a schedule counts as too dense to simulate.
const DENSITY_RUNS: usize = 1000;
/// How much to simulate after every rule is full. Weekdays and dates combine anew for 28 years, and then repeat except at some centuries.
const SIMULATED_YEARS: i64 = 28;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Run {
    /// The occurrence of this run. If several wait for one opening, they are one run, for the newest.
    pub occurrence: Timestamp,
    pub starts_from: Timestamp,
    /// The last item starts before this. Without jitter, it equals `starts_from`.
    pub starts_until: Timestamp,
}

/// The most points that retention keeps for an item, if every run succeeds.
/// Legal holds and `keep_until` add to it, and so does one point between a run and its pruning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PointCountEstimate {
    pub points_max: u64,
    /// Whether the number was simulated, until 28 years after every rule was full. Otherwise it is an upper bound for any schedule.
    pub is_simulated: bool,
}

/// The runs whose occurrences are after `after`.
pub fn next_runs(calendar: &CompiledCalendar, after: Timestamp) -> impl Iterator<Item = Run> + '_ {
    let mut after = after;
    std::iter::from_fn(move || {
        let first = calendar.next_after(after)?;
        let starts_from = calendar.next_open(first)?;
        // While this run waits for the window to open, later occurrences join it.
        let occurrence = match starts_from > first {
            true => calendar.newest_at(starts_from).unwrap_or(first).max(first),
            false => first,
        };
        after = occurrence;
        let jitter = calendar.jitter_before(occurrence, calendar.next_after(occurrence));
        let latest = occurrence.checked_add(jitter).unwrap_or(occurrence).max(starts_from);
        Some(Run {
            occurrence,
            starts_from,
            starts_until: calendar.next_open(latest)?,
        })
    })
}

/// How many points the rules keep at most, with this calendar.
pub fn holds(calendar: &CompiledCalendar, retention: &Retention, now: Timestamp) -> PointCountEstimate {
    // The newest point is also the newest of its hour, its day and so on, but it counts once.
    let never_more: u64 = retention.rules().map(|(_, count)| u64::from(count)).sum::<u64>()
        - (retention.rules().count() as u64).saturating_sub(1);
    simulated(calendar, retention, now).unwrap_or(PointCountEstimate {
        points_max: never_more,
        is_simulated: false,
    })
}

/// Simulates the calendar. Returns `None` if that would take too many runs.
fn simulated(calendar: &CompiledCalendar, retention: &Retention, now: Timestamp) -> Option<PointCountEstimate> {
    let mut kept = RetentionSimulation::new(retention);
    let mut points_max = 0;
    let beyond = SignedDuration::from_hours(SIMULATED_YEARS * 366 * 24);
    let mut end = None;
    for (number, run) in next_runs(calendar, now).take(SIMULATED_RUNS_MAX).enumerate() {
        let took = run.starts_from.duration_since(now);
        if number == DENSITY_RUNS && took.as_secs() < beyond.as_secs() / (SIMULATED_RUNS_MAX / DENSITY_RUNS) as i64 {
            return None;
        }
        if end.is_some_and(|end| run.starts_from > end) {
            return Some(PointCountEstimate {
                points_max,
                is_simulated: true,
            });
        }
        kept.add(calendar.zone(), run.starts_from);
        points_max = points_max.max(kept.points.len() as u64);
        if end.is_none() && kept.is_full() {
            end = run.starts_from.checked_add(beyond).ok();
        }
    }
    None
}

/// The points that [`plan`](super::plan) would keep. Points are added one by one, the oldest first. A point is the
/// newest of its period until the next one of the same period comes.
struct RetentionSimulation {
    rules: Vec<KeptByRule>,
    /// For each kept point, the number of rules that keep it.
    points: BTreeMap<Timestamp, u32>,
}

struct KeptByRule {
    rule: RuleKind,
    count: usize,
    /// Oldest first.
    newest: VecDeque<(Option<Bucket>, Timestamp)>,
}

impl RetentionSimulation {
    fn new(retention: &Retention) -> Self {
        let rule = |(rule, count)| KeptByRule {
            rule,
            count: usize::try_from(count).unwrap_or(usize::MAX),
            newest: VecDeque::new(),
        };
        Self {
            rules: retention.rules().map(rule).collect(),
            points: BTreeMap::new(),
        }
    }

    fn is_full(&self) -> bool {
        self.rules.iter().all(|rule| rule.newest.len() >= rule.count)
    }

    fn add(&mut self, zone: &TimeZone, time: Timestamp) {
        for rule in &mut self.rules {
            let bucket = rule.rule.bucket(zone, time);
            let replaces = bucket.is_some() && rule.newest.back().is_some_and(|(newest, _)| *newest == bucket);
            let gone = match replaces {
                true => rule.newest.pop_back(),
                false if rule.newest.len() >= rule.count => rule.newest.pop_front(),
                false => None,
            };
            rule.newest.push_back((bucket, time));
            *self.points.entry(time).or_insert(0) += 1;
            if let Some((_, gone)) = gone
                && let Some(rules) = self.points.get_mut(&gone)
            {
                *rules -= 1;
                if *rules == 0 {
                    self.points.remove(&gone);
                }
            }
        }
    }
}

#[cfg(test)]
#[path = "preview_tests.rs"]
mod tests;
