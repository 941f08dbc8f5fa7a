//! Computes the moments of a schedule in a time zone.
//!
//! When clocks go forward, they skip times (a gap). When they go back, they show times twice (a fold). The same rules count for all schedules:
//!
//! 1. **Times of day** (`daily`, `weekly`, `monthly`, and cron lines with some hours) happen once, at the first moment
//!    when the clock shows them or a later time. So a time in a gap happens at the first moment after it, and several in
//!    one gap happen there together. A time in a fold happens when the clock first shows it.
//! 2. **Hours** (`hourly`, and cron lines with all 24 hours) happen in every hour that passes. In a fold they happen each time, and in a gap not at
//!    all. If clocks move by half an hour, they may show a part of an hour. If its minute was skipped, it happens at the first moment after the gap.
//! 3. **`every`** counts the time that passes, and ignores the clock.
//!
//! Vixie's cron has the first two rules (cron(8), "Daylight Saving Time"), and so has RFC 5545, section 3.3.5. But RFC 5545
//! moves a time in a gap by the gap's length: 02:30 becomes 03:30, after a run at 03:00. Our rule keeps the order of times.
//!
//! A day that does not exist (Pacific/Apia, 30 December 2011) is a gap like any other. Its run is at the first moment of the next day.

use std::collections::BTreeSet;

use croner::CronPattern;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use tresor_vocabulary::zone::first_instant;

use super::cron::CronRule;
use super::recurrence::{MonthDay, Schedule};
use super::words::{BadField, TimeOfDay};

/// How far ahead to look for a day. The 29th of February comes on a given weekday every 28 years, and after 40 years around a century without a leap day.
const SEARCH_YEARS: i16 = 40;
/// The first look-back distance in the search for the newest occurrence. It suffices for the densest schedules.
const LOOK_BACK: SignedDuration = SignedDuration::from_secs(64);
const LOOK_BACK_FACTOR: i32 = 8;
/// The longest look back; see [`SEARCH_YEARS`].
const LOOK_BACK_MAX: SignedDuration = SignedDuration::from_hours(24 * 366 * SEARCH_YEARS as i64);

/// A compiled schedule. It is built once per policy, and a query takes about a microsecond.
#[derive(Debug, Clone)]
pub(crate) struct Occurrences {
    zone: TimeZone,
    rule: Rule,
}

#[derive(Debug, Clone)]
enum Rule {
    Every {
        anchor_ns: i128,
        period_ns: i128,
    },
    Clock {
        days: Days,
        /// Ascending, at least one.
        times: Vec<Time>,
        /// Selects rule 2 (hours) of the module documentation instead of rule 1.
        hours_that_pass: bool,
    },
}

#[derive(Debug, Clone)]
enum Days {
    All,
    /// Indexed by days since Monday.
    OfWeek([bool; 7]),
    OfMonth {
        /// Indexed by day of the month; 0 is not used.
        days: [bool; 32],
        last: bool,
    },
    Cron(Box<CronPattern>),
}

impl Days {
    fn has(&self, date: Date) -> bool {
        match self {
            Self::All => true,
            Self::OfWeek(days) => days[usize::from(date.weekday().to_monday_zero_offset().unsigned_abs())],
            Self::OfMonth { days, last } => {
                let day = usize::from(date.day().unsigned_abs());
                // The last day replaces all days that the month does not have.
                let is_last = date.day() == date.days_in_month();
                days[day] || (is_last && (*last || days[day..].contains(&true)))
            }
            Self::Cron(pattern) => {
                let weekday = u32::from(date.weekday().to_sunday_zero_offset().unsigned_abs());
                has_month(pattern, date)
                    && pattern
                        .day_match(
                            i32::from(date.year()),
                            u32::from(date.month().unsigned_abs()),
                            u32::from(date.day().unsigned_abs()),
                            croner::Weekday::from_days_from_sunday(weekday),
                        )
                        .unwrap_or(false)
            }
        }
    }

    /// The first matching day on or after `date`.
    fn first_from(&self, mut date: Date) -> Option<Date> {
        let end = date.year().saturating_add(SEARCH_YEARS);
        while date.year() <= end {
            date = match self {
                Self::Cron(pattern) if !has_month(pattern, date) => date.last_of_month(),
                _ if self.has(date) => return Some(date),
                _ => date,
            }
            .tomorrow()
            .ok()?;
        }
        None
    }
}

fn has_month(pattern: &CronPattern, date: Date) -> bool {
    pattern
        .month_match(u32::from(date.month().unsigned_abs()))
        .unwrap_or(false)
}

fn clock_times(times: &BTreeSet<TimeOfDay>) -> Vec<Time> {
    times.iter().map(|time| clock_time(time.minutes())).collect()
}

fn clock_time(minutes: u16) -> Time {
    Time::midnight()
        .checked_add(SignedDuration::from_mins(i64::from(minutes)))
        .expect("a time of day has fewer than 1440 minutes")
}

impl Occurrences {
    /// Compiles a schedule. `every` counts from `anchor` in both directions, so only the anchor's phase matters, to the second.
    /// Fails only for a stored cron line that was never validated and cannot be parsed.
    pub(crate) fn new(schedule: &Schedule, zone: TimeZone, anchor: Timestamp) -> Result<Self, BadField> {
        let clock = |days, times, hours_that_pass| Rule::Clock {
            days,
            times,
            hours_that_pass,
        };
        let rule = match schedule {
            Schedule::Every(period) => Rule::Every {
                anchor_ns: i128::from(anchor.as_second()) * 1_000_000_000,
                period_ns: i128::try_from(period.as_nanos())
                    .expect("a period is at most a month")
                    .max(1),
            },
            Schedule::Daily(times) => clock(Days::All, clock_times(times), false),
            Schedule::Weekly { days, times } => {
                let mut named = [false; 7];
                for day in days {
                    named[usize::from(day.index())] = true;
                }
                clock(Days::OfWeek(named), clock_times(times), false)
            }
            Schedule::Monthly { days, times } => {
                let mut named = [false; 32];
                for day in days {
                    if let MonthDay::Day(day) = day {
                        named[usize::from(*day).min(31)] = true;
                    }
                }
                let last = days.contains(&MonthDay::Last);
                clock(Days::OfMonth { days: named, last }, clock_times(times), false)
            }
            Schedule::Hourly(minutes) => {
                let minutes = minutes.iter().map(|minute| u16::from((*minute).min(59)));
                let times = (0..24).flat_map(|hour| minutes.clone().map(move |minute| hour * 60 + minute));
                clock(Days::All, times.map(clock_time).collect(), true)
            }
            Schedule::Cron(line) => {
                let CronRule {
                    every_hour,
                    times,
                    pattern,
                } = line.rule()?;
                let times = times.into_iter().map(clock_time).collect();
                clock(Days::Cron(Box::new(pattern)), times, every_hour)
            }
        };
        Ok(Self { zone, rule })
    }

    pub(crate) fn zone(&self) -> &TimeZone {
        &self.zone
    }

    /// Whether a cron line names any day at all.
    pub(crate) fn has_days(rule: &CronRule) -> bool {
        // The answer is the same from any year, because the search covers every combination of days and weekdays.
        let days = Days::Cron(Box::new(rule.pattern.clone()));
        days.first_from(Date::constant(2000, 1, 1)).is_some()
    }

    /// The first occurrence strictly after `after`. `None` at the end of the representable range of dates.
    ///
    /// Cost: about a microsecond, without parsing, zone lookup or allocation.
    pub(crate) fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        match &self.rule {
            Rule::Every { anchor_ns, period_ns } => {
                let periods = (after.as_nanosecond() - anchor_ns).div_euclid(*period_ns) + 1;
                Timestamp::from_nanosecond(anchor_ns + periods * period_ns).ok()
            }
            Rule::Clock {
                hours_that_pass: false, ..
            } => {
                let mut wall = self.zone.to_datetime(after);
                loop {
                    wall = self.next_on_clock(wall, false)?;
                    // In the second half of a fold, the next time on the clock may have happened in the first half.
                    match first_instant(&self.zone, wall)? {
                        at if at > after => return Some(at),
                        _ => {}
                    }
                }
            }
            Rule::Clock {
                hours_that_pass: true, ..
            } => self.next_hour_that_passes(after),
        }
    }

    /// The newest occurrence at `at` or earlier. `None` if there is none in forty years.
    ///
    /// Cost: some ten calls of [`Self::next_after`], whatever the schedule.
    pub(crate) fn newest_at(&self, at: Timestamp) -> Option<Timestamp> {
        if let Rule::Every { anchor_ns, period_ns } = &self.rule {
            let periods = (at.as_nanosecond() - anchor_ns).div_euclid(*period_ns);
            return Timestamp::from_nanosecond(anchor_ns + periods * period_ns).ok();
        }
        // `next_after` is monotonic. So look back exponentially until there is an occurrence, then find the newest one by binary search.
        let mut look_back = LOOK_BACK;
        let mut newest = loop {
            let from = at.checked_sub(look_back).unwrap_or(Timestamp::MIN);
            match self.next_after(from) {
                Some(found) if found <= at => break found,
                _ if look_back >= LOOK_BACK_MAX => return None,
                _ => look_back = (look_back * LOOK_BACK_FACTOR).min(LOOK_BACK_MAX),
            }
        };
        let mut none_after = at;
        loop {
            match self.next_after(newest) {
                Some(next) if next <= at => newest = next,
                _ => return Some(newest),
            }
            let middle = newest + none_after.duration_since(newest) / 2;
            match self.next_after(middle) {
                Some(next) if next <= at => newest = next,
                _ => none_after = middle,
            }
        }
    }

    /// The next scheduled civil time from `wall` on, ignoring DST changes.
    fn next_on_clock(&self, wall: DateTime, inclusive: bool) -> Option<DateTime> {
        let Rule::Clock { days, times, .. } = &self.rule else {
            return None;
        };
        let (date, time) = (wall.date(), wall.time());
        let at = times.partition_point(|named| *named < time || (!inclusive && *named == time));
        if let Some(time) = times.get(at)
            && days.has(date)
        {
            return Some(date.to_datetime(*time));
        }
        Some(days.first_from(date.tomorrow().ok()?)?.to_datetime(*times.first()?))
    }

    /// Walks from one offset transition to the next. Between two transitions, civil time is linear.
    fn next_hour_that_passes(&self, after: Timestamp) -> Option<Timestamp> {
        let mut offset = self.zone.to_offset(after);
        let mut wall = self.next_on_clock(offset.to_datetime(after), false)?;
        let mut changes = self.zone.following(after);
        loop {
            let at = offset.to_timestamp(wall).ok()?;
            let Some(change) = changes.next().filter(|change| change.timestamp() <= at) else {
                return Some(at);
            };
            let [stopped, resumed] = [offset, change.offset()].map(|offset| offset.to_datetime(change.timestamp()));
            if self.skips_part_of_an_hour(stopped, resumed) {
                return Some(change.timestamp());
            }
            offset = change.offset();
            wall = self.next_on_clock(resumed, true)?;
        }
    }

    /// Whether the gap skips the scheduled minute of an hour that is only partly in the gap.
    fn skips_part_of_an_hour(&self, stopped: DateTime, resumed: DateTime) -> bool {
        if resumed <= stopped {
            return false;
        }
        let hour_of = |wall: DateTime| wall.date().at(wall.hour(), 0, 0, 0);
        let names_one_in =
            |from: DateTime, to: DateTime| self.next_on_clock(from, true).is_some_and(|named| named < to);
        let first_hour_shown = stopped > hour_of(stopped);
        let first_hour_end = hour_of(stopped)
            .checked_add(SignedDuration::from_hours(1))
            .unwrap_or(DateTime::MAX);
        (first_hour_shown && names_one_in(stopped, resumed.min(first_hour_end)))
            || names_one_in(stopped.max(hour_of(resumed)), resumed)
    }
}

#[cfg(test)]
#[path = "occurrence_tests.rs"]
mod tests;
