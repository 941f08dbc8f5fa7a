//! Daily backup results, as far back as the log keeps their jobs.

use std::collections::BTreeMap;

use jiff::civil::Date;
use jiff::tz::TimeZone;
use tresor_coordinator_state::State;
use tresor_coordinator_state::access::Scope;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::rows::JobState;
use tresor_proto::v1;
use tresor_vocabulary::ids::ItemId;
use tresor_vocabulary::zone::first_instant;

/// Days for which backups are counted.
const NIGHTS: usize = 30;
/// Days that are shown per item.
const DAYS: usize = 14;
/// Cache lifetime, milliseconds. A rebuild visits up to a hundred thousand jobs.
const GOOD_MS: i64 = 30_000;

#[derive(Debug, Default)]
pub struct History {
    made: Time,
    /// Each day and when it began, the oldest first. The last one is today.
    days: Vec<(Date, Time)>,
    nights: Vec<v1::Night>,
    /// The size of the disks in an item's newest backup.
    sizes: BTreeMap<ItemId, u64>,
    /// A bitmap of the days on which a backup of the item failed.
    failed: BTreeMap<ItemId, u32>,
}

impl History {
    /// Days begin at midnight in `zone`.
    pub(super) fn of(state: &State, scope: &Scope, zone: &TimeZone, now: Time) -> Self {
        let today = now.timestamp().to_zoned(zone.clone()).date();
        let days = std::iter::successors(Some(today), |day| day.yesterday().ok());
        let days = days.take(NIGHTS).filter_map(|day| {
            let began = first_instant(zone, day.at(0, 0, 0, 0))?;
            Some((day, Time::from(began)))
        });
        let mut days: Vec<(Date, Time)> = days.collect();
        days.reverse();
        let mut history = Self {
            made: now,
            days,
            ..Self::default()
        };
        history.count(state, scope);
        history
    }

    /// Whether the cached history is still fresh.
    pub(super) fn is_good(&self, now: Time) -> bool {
        (self.made..self.made.plus(GOOD_MS)).contains(&now)
    }

    fn count(&mut self, state: &State, scope: &Scope) {
        let mut counts = vec![(0, 0); self.days.len()];
        let first = self.days.first().map_or(self.made, |(_, began)| *began);
        for (ended, id) in state.ended_since(first) {
            let (Some(day), Some(job)) = (self.day_of(ended), state.jobs().get(&id)) else {
                continue;
            };
            if !job.spec.work.is_backup() {
                continue;
            }
            let mut items = job.spec.work.all_items();
            let is_alone = items.len() == 1;
            items.retain(|item| crate::scope::has_item(state, scope, *item));
            let count = items.len() as u64;
            match job.state {
                JobState::Done { .. } => {
                    counts[day].0 += count;
                    if let ([only], 1.., true) = (items.as_slice(), job.counts.bytes_logical, is_alone) {
                        self.sizes.insert(*only, job.counts.bytes_logical);
                    }
                }
                JobState::Failed => {
                    counts[day].1 += count;
                    for item in items {
                        *self.failed.entry(item).or_default() |= 1 << day;
                    }
                }
                _ => {}
            }
        }
        // Skip days whose jobs were partly dropped, and days before the first backup.
        let remembered = state.ended_forgotten_before();
        let nights = self.days.iter().zip(counts);
        let nights = nights.skip_while(|((_, began), count)| match remembered {
            Some(remembered) => *began < remembered,
            None => *count == (0, 0),
        });
        let nights = nights.map(|((day, _), (done, failed))| v1::Night {
            day: day.to_string(),
            done,
            failed,
        });
        self.nights = nights.collect();
    }

    fn day_of(&self, time: Time) -> Option<usize> {
        let after = self.days.partition_point(|(_, began)| *began <= time);
        after.checked_sub(1)
    }

    pub(super) fn nights(&self) -> &[v1::Night] {
        &self.nights
    }

    pub fn size_of(&self, item: ItemId) -> Option<u64> {
        self.sizes.get(&item).copied()
    }

    /// One character per day, today last: `1` if the item has a point, `0` if a backup failed or was late, otherwise `.`.
    pub fn days_of(&self, state: &State, id: ItemId, late_since: Option<Time>) -> String {
        let mut has = vec![false; self.days.len()];
        let points = state.points_of(id).filter_map(|point| state.points().get(&point));
        // The newest come first.
        let days = points.map(|point| (self.day_of(point.time), point.hidden.is_none()));
        for (day, is_visible) in days.map_while(|(day, is_visible)| Some((day?, is_visible))) {
            has[day] |= is_visible;
        }
        let newest = state.items().get(&id).and_then(|item| item.last_failure.as_ref());
        let newest = newest.and_then(|failed| self.day_of(failed.time));
        let late_since = late_since.map(|since| self.day_of(since).unwrap_or(0));
        let failed = self.failed.get(&id).copied().unwrap_or_default();
        let shown = has.iter().enumerate().map(|(day, has)| {
            let is_bad =
                failed & (1 << day) != 0 || newest == Some(day) || late_since.is_some_and(|since| since <= day);
            match (has, is_bad) {
                (true, _) => '1',
                (false, true) => '0',
                (false, false) => '.',
            }
        });
        shown.skip(self.days.len().saturating_sub(DAYS)).collect()
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use tresor_coordinator_state::testing::Story;

    const DAY: i64 = 24 * 3_600_000;

    #[test]
    fn days_say_what_became_of_backups() {
        let mut story = Story::new();
        let item = story.protect("web", None);
        story.backs_up(item);
        story.advance(2 * DAY);
        story.fails(item);
        story.advance(DAY);
        story.backs_up(item);
        let history = History::of(&story.state, &Default::default(), &TimeZone::UTC, story.now);
        let nights: Vec<(&str, u64, u64)> = history
            .nights()
            .iter()
            .map(|night| (night.day.as_str(), night.done, night.failed))
            .collect();
        assert_eq!(
            nights,
            [
                ("2026-11-20", 1, 0),
                ("2026-11-21", 0, 0),
                ("2026-11-22", 0, 1),
                ("2026-11-23", 1, 0)
            ]
        );
        assert_eq!(history.days_of(&story.state, item, None), "..........1.01");
        let late = Some(story.now.plus(-2 * DAY));
        assert_eq!(history.days_of(&story.state, item, late), "..........1001");
        assert!(history.is_good(story.now) && !history.is_good(story.now.plus(GOOD_MS)));
    }

    #[test]
    fn a_day_is_one_of_the_time_zone() {
        let zone = tresor_vocabulary::zone::find("Pacific/Auckland").unwrap();
        let story = Story::new();
        let history = History::of(&story.state, &Default::default(), &zone, story.now);
        // It is noon in UTC.
        assert_eq!(history.days.last().unwrap().0.to_string(), "2026-11-21");
        assert_eq!(history.days.len(), NIGHTS);
    }
}
