//! Decides which run of an item is due, which was missed, and when to check again.
//!
//! A calendar has occurrences, which are the same for all its items. Each item starts a little later by its own jitter. If it becomes due
//! outside of the windows, it waits for the next one. So each item has one start for each occurrence, in the same order. These rules hold:
//!
//! 1. An occurrence counts only if it is after `since`, when the policy was assigned, enabled, or got another schedule.
//!    So a new policy catches up on nothing. It must also be after the occurrence for which the item last ran.
//! 2. However many starts were missed, one run is due: that of the newest occurrence whose start has passed. The next run is the next regular one.
//! 3. A start is never later than the next occurrence, so nothing is postponed again and again. Runs that wait for the same window become one.
//! 4. Nothing starts while the windows are closed, not even a missed run.
//!
//! A pass makes one [`CalendarInstant`] for each calendar, and asks it for each item. If the item ran for the newest occurrence, that
//! costs a comparison, and otherwise a hash. A caller that remembers the moment of [`Decision::Wait`] need not ask before it.

use std::time::Duration;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use tresor_vocabulary::zone::{self, UnknownZone};

use super::draw;
use super::occurrence::Occurrences;
use super::recurrence::{Schedule, ScheduleError};
use super::window::{OpenHours, Windows, WindowsError};
use super::words::{span_text, span_words};

#[doc(hidden)]
pub use crate::released::calendar::*;

/// Longest jitter. More than a day would amount to a different schedule.
pub(crate) const JITTER_MAX: Duration = Duration::from_secs(24 * 3600);

/// When a policy's jobs start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Calendar {
    pub schedule: Schedule,
    /// The IANA name of the time zone for the schedule and the windows.
    pub zone: String,
    /// The exclusive upper bound of each item's start delay, in whole seconds. With zero, all items start at once.
    pub jitter: Duration,
    /// The backup windows. With `None`, work may always start.
    pub windows: Option<Windows>,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CalendarError {
    #[error(transparent)]
    Schedule(#[from] ScheduleError),
    #[error(transparent)]
    Zone(#[from] UnknownZone),
    #[error(transparent)]
    Windows(#[from] WindowsError),
    #[error("jitter {}: at most 24 hours, in whole seconds, for example `30m`", span_text(*found))]
    Jitter { found: Duration },
}

impl Calendar {
    fn check_jitter(&self) -> Result<(), CalendarError> {
        match self.jitter <= JITTER_MAX && self.jitter.subsec_nanos() == 0 {
            true => Ok(()),
            false => Err(CalendarError::Jitter { found: self.jitter }),
        }
    }

    /// Compiles the calendar, once for each policy. `every` counts from `anchor`, when the policy was made.
    pub fn compile(&self, anchor: Timestamp) -> Result<CompiledCalendar, CalendarError> {
        self.schedule.validate()?;
        let zone = zone::find(&self.zone)?;
        self.check_jitter()?;
        Ok(CompiledCalendar {
            occurrences: Occurrences::new(&self.schedule, zone, anchor).map_err(ScheduleError::from)?,
            jitter: SignedDuration::try_from(self.jitter).map_err(|_| CalendarError::Jitter { found: self.jitter })?,
            open_hours: self.windows.as_ref().map(OpenHours::new).transpose()?,
        })
    }

    /// In words: `every day at 02:00 Europe/Berlin, each item up to 30 minutes later`.
    pub fn words(&self) -> String {
        let mut words = self.schedule.words();
        words = match self.schedule {
            Schedule::Every(_) => words,
            Schedule::Cron(_) => format!("{words} ({})", self.zone),
            _ => format!("{words} {}", self.zone),
        };
        if !self.jitter.is_zero() {
            words = format!("{words}, each item up to {} later", span_words(self.jitter));
        }
        if let Some(windows) = &self.windows {
            words = format!("{words}, starting only {} {}", windows.words(), self.zone);
        }
        words
    }
}

/// A run of an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Due {
    /// The occurrence of this run. When it starts, this becomes the item's last one.
    pub occurrence: Timestamp,
    /// When it starts: after the item's jitter, within the windows.
    pub at: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Decision {
    /// Start the run, and record its occurrence as the item's last one. Check again afterwards.
    Start(Due),
    /// Nothing is due before [`Due::at`]; check again then. The run that starts then may be for a newer occurrence.
    Wait(Due),
    /// No further run lies within the representable range of dates.
    Never,
}

/// A calendar compiled for queries. All items of a policy share it.
#[derive(Debug, Clone)]
pub struct CompiledCalendar {
    occurrences: Occurrences,
    jitter: SignedDuration,
    open_hours: Option<OpenHours>,
}

impl CompiledCalendar {
    pub fn zone(&self) -> &TimeZone {
        self.occurrences.zone()
    }

    /// The first occurrence strictly after `after`, ignoring jitter and windows. See `Occurrences::next_after`.
    pub fn next_after(&self, after: Timestamp) -> Option<Timestamp> {
        self.occurrences.next_after(after)
    }

    /// The newest occurrence that is `at` or earlier. See `Occurrences::newest_at`.
    pub fn newest_at(&self, at: Timestamp) -> Option<Timestamp> {
        self.occurrences.newest_at(at)
    }

    pub fn is_open(&self, at: Timestamp) -> bool {
        self.open_hours
            .as_ref()
            .is_none_or(|hours| hours.is_open(self.zone(), at))
    }

    /// When the window that contains `at` opened, or `None` if no window is open. See [`OpenHours::open_since`].
    pub fn open_since(&self, at: Timestamp) -> Option<Timestamp> {
        match &self.open_hours {
            Some(hours) => hours.open_since(self.zone(), at),
            None => Some(Timestamp::MIN),
        }
    }

    /// The first instant from `at` on at which work may start.
    pub fn next_open(&self, at: Timestamp) -> Option<Timestamp> {
        match &self.open_hours {
            Some(hours) => hours.next_open(self.zone(), at),
            None => Some(at),
        }
    }

    /// The jitter for an occurrence, capped so that every start precedes `next`.
    pub(crate) fn jitter_before(&self, occurrence: Timestamp, next: Option<Timestamp>) -> SignedDuration {
        next.map_or(self.jitter, |next| self.jitter.min(next.duration_since(occurrence)))
    }

    /// An item's start time for an occurrence, ignoring windows. The delay is a hash of item and occurrence, uniform over the jitter, before `next`.
    fn start(&self, item: &[u8], occurrence: Timestamp, next: Option<Timestamp>) -> Timestamp {
        let below = self.jitter_before(occurrence, next).unsigned_abs();
        if below.is_zero() {
            return occurrence;
        }
        let later = draw::span("tresor jitter", occurrence.as_nanosecond(), item, below);
        occurrence.saturating_add(later).unwrap_or(occurrence)
    }

    /// Evaluates the calendar at `now`, for all its items. This costs some twenty calls of [`Self::next_after`], once per calendar and pass.
    pub fn standing(&self, now: Timestamp) -> CalendarInstant<'_> {
        let just_before = |at: Timestamp| at.checked_sub(SignedDuration::from_nanos(1)).ok();
        let newest = self.newest_at(now);
        let next = self.next_after(now);
        CalendarInstant {
            calendar: self,
            now,
            opens: self.next_open(now),
            before: newest.and_then(just_before).and_then(|at| self.newest_at(at)),
            newest,
            next,
            after_next: next.and_then(|next| self.next_after(next)),
        }
    }
}

/// A calendar evaluated at one moment: the values that all its items share.
#[derive(Debug, Clone)]
pub struct CalendarInstant<'c> {
    calendar: &'c CompiledCalendar,
    now: Timestamp,
    /// The earliest time from `now` on at which work may start.
    opens: Option<Timestamp>,
    /// The occurrence before `newest`.
    before: Option<Timestamp>,
    /// The newest occurrence that is not in the future.
    newest: Option<Timestamp>,
    next: Option<Timestamp>,
    after_next: Option<Timestamp>,
}

impl CalendarInstant<'_> {
    /// What to do with an item now. `last_run` is the occurrence for which it last ran, and the calendar counts from `since`.
    pub fn decide(&self, item: &[u8], last_run: Option<Timestamp>, since: Timestamp) -> Decision {
        match self.missed(item, last_run, since) {
            Some(due) if due.at <= self.now => Decision::Start(due),
            Some(due) => Decision::Wait(due),
            None => self
                .upcoming(item, last_run, since)
                .map_or(Decision::Never, Decision::Wait),
        }
    }

    /// The run that starts now, if one does: [`Self::decide`] without the look ahead, for passes over many items.
    pub fn due(&self, item: &[u8], last_run: Option<Timestamp>, since: Timestamp) -> Option<Due> {
        self.missed(item, last_run, since).filter(|due| due.at <= self.now)
    }

    /// The overdue run, if there is one: the newest occurrence whose start has passed. None if the item ran for it, or if the calendar did not count then.
    ///
    /// Its `at` is in the future only while the windows are closed. The run then waits for the next window.
    pub fn missed(&self, item: &[u8], last_run: Option<Timestamp>, since: Timestamp) -> Option<Due> {
        let newest = self.newest?;
        // In most passes, most items have run for the newest occurrence, and this is all that they need.
        if newest <= counted_after(last_run, since) {
            return None;
        }
        let start = self.calendar.start(item, newest, self.next);
        let (occurrence, start) = match start <= self.now {
            true => (newest, start),
            // The previous start is before the newest occurrence, so it has passed.
            false => (self.before?, self.calendar.start(item, self.before?, self.newest)),
        };
        if occurrence <= counted_after(last_run, since) {
            return None;
        }
        let at = match self.opens? {
            opens if opens <= self.now => self.calendar.next_open(start)?,
            opens => opens,
        };
        Some(Due { occurrence, at })
    }

    /// The next regular run: for the first occurrence whose start is in the future.
    pub fn upcoming(&self, item: &[u8], last_run: Option<Timestamp>, since: Timestamp) -> Option<Due> {
        let counted_after = counted_after(last_run, since);
        let counts = |occurrence: &Timestamp| *occurrence > counted_after;
        let due = |occurrence: Timestamp, next: Option<Timestamp>| {
            let start = self.calendar.start(item, occurrence, next);
            (start > self.now).then_some((occurrence, start))
        };
        let (occurrence, start) = self
            .newest
            .filter(counts)
            .and_then(|newest| due(newest, self.next))
            .or_else(|| due(self.next.filter(counts)?, self.after_next))
            .or_else(|| {
                let later = self.calendar.next_after(counted_after)?;
                due(later, self.calendar.next_after(later))
            })?;
        let at = self.calendar.next_open(start)?;
        Some(Due { occurrence, at })
    }
}

fn counted_after(last_run: Option<Timestamp>, since: Timestamp) -> Timestamp {
    last_run.map_or(since, |last| last.max(since))
}

#[cfg(test)]
#[path = "calendar_tests.rs"]
mod tests;
