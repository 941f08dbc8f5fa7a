//! The time window of a report, and its days in UTC. Pure.

use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use serde::{Serialize, Serializer};

pub(super) const DAYS_DEFAULT: u32 = 30;
/// A year and a day, so that a chart's bars stay distinguishable.
pub(super) const DAYS_MAX: i64 = 366;
/// Seconds per day.
pub(super) const DAY: i64 = 86_400;

/// A time range, to the second.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Window {
    /// The inclusive start.
    pub since: Timestamp,
    /// The exclusive end.
    pub until: Timestamp,
}

impl Serialize for Window {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map([("since", self.since.to_string()), ("until", self.until.to_string())])
    }
}

fn whole(at: Timestamp) -> Timestamp {
    Timestamp::from_second(at.as_second()).unwrap_or(at)
}

/// Rounds up to a whole second, so that a window includes events that have just ended.
pub fn end_of_second(at: Timestamp) -> Timestamp {
    whole(at.checked_add(SignedDuration::from_nanos(999_999_999)).unwrap_or(at))
}

/// Parses a date as midnight UTC, or an RFC 3339 time.
fn moment(text: &str) -> Result<Timestamp, String> {
    if let Ok(time) = text.parse::<Timestamp>() {
        return Ok(whole(time));
    }
    let wrong = || format!("{text:?} is neither a date (YYYY-MM-DD) nor an RFC 3339 time with its zone");
    if text.len() != 10 {
        return Err(wrong());
    }
    let date: Date = text.parse().map_err(|_| wrong())?;
    Ok(date.to_zoned(TimeZone::UTC).map_err(|_| wrong())?.timestamp())
}

impl Window {
    /// Builds a window. `since` overrides `days`, which count back from the end. `until` defaults to `now`.
    pub fn new(since: Option<&str>, until: Option<&str>, days: Option<u32>, now: Timestamp) -> Result<Self, String> {
        let now = end_of_second(now);
        let until = until.map_or(Ok(now), moment)?.min(now);
        let since = match since {
            Some(since) => moment(since)?,
            None => until
                .checked_sub(SignedDuration::from_secs(i64::from(days.unwrap_or(DAYS_DEFAULT)) * DAY))
                .map_err(|_| String::from("it begins before the first possible time"))?,
        };
        if since >= until {
            return Err(format!("the time from {since} to {until} is empty"));
        }
        let window = Self { since, until };
        if window.seconds() > DAYS_MAX * DAY {
            return Err(format!("a report covers at most {DAYS_MAX} days"));
        }
        Ok(window)
    }

    pub(super) fn seconds(self) -> i64 {
        self.until.duration_since(self.since).as_secs()
    }

    pub(super) fn has(self, at: Timestamp) -> bool {
        self.since <= at && at < self.until
    }

    /// The index of a time's day; none outside the window.
    pub(super) fn day(self, at: Timestamp) -> Option<usize> {
        let first = self.since.as_second().div_euclid(DAY);
        self.has(at)
            .then(|| usize::try_from(at.as_second().div_euclid(DAY) - first).unwrap_or_default())
    }

    /// The window's dates, such as `2026-11-22`. The first and last day may be partial.
    pub(super) fn days(self) -> Vec<String> {
        let first = self.since.as_second().div_euclid(DAY);
        let last = (self.until.as_second() - 1).div_euclid(DAY);
        let name = |day: i64| {
            let at = Timestamp::from_second(day * DAY).unwrap_or(self.since);
            at.to_zoned(TimeZone::UTC).date().to_string()
        };
        (first..=last).map(name).collect()
    }
}

/// Parses a timestamp from the API; none if it is empty or invalid.
pub fn read(time: &str) -> Option<Timestamp> {
    time.parse().ok()
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    #[test]
    fn a_window_ends_now_and_begins_days_before_unless_somebody_says_else() {
        let now = at("2026-11-22T10:30:00.5Z");
        let window = |since, until, days| Window::new(since, until, days, now);
        let last = window(None, None, Some(2)).unwrap();
        assert_eq!(
            (last.since, last.until),
            (at("2026-11-20T10:30:01Z"), at("2026-11-22T10:30:01Z"))
        );
        let named = window(Some("2026-11-01"), Some("2026-11-08T12:00:00+01:00"), None).unwrap();
        assert_eq!(
            (named.since, named.until),
            (at("2026-11-01T00:00:00Z"), at("2026-11-08T11:00:00Z"))
        );
        assert_eq!(
            window(None, None, None).unwrap().seconds(),
            i64::from(DAYS_DEFAULT) * DAY
        );
        for (since, until) in [
            (Some("2026-11-23"), None),
            (Some("yesterday"), None),
            (Some("2020-01-01"), None),
            (Some("2026-11-02"), Some("2026-11-01")),
        ] {
            assert!(window(since, until, None).is_err(), "{since:?} {until:?}");
        }
    }

    #[test]
    fn every_moment_of_a_window_is_in_one_of_its_days() {
        let window = Window::new(
            Some("2026-02-27T23:00:00Z"),
            Some("2026-03-02"),
            None,
            at("2027-01-01T00:00:00Z"),
        );
        let window = window.unwrap();
        assert_eq!(window.days(), ["2026-02-27", "2026-02-28", "2026-03-01"]);
        for (time, day) in [
            ("2026-02-27T22:59:59Z", None),
            ("2026-02-27T23:00:00Z", Some(0)),
            ("2026-02-28T00:00:00Z", Some(1)),
            ("2026-03-01T23:59:59Z", Some(2)),
            ("2026-03-02T00:00:00Z", None),
        ] {
            assert_eq!(window.day(at(time)), day, "{time}");
        }
    }
}
