//! Schedules and retention: when a job is due, and which points are kept. These are pure values and functions that take `now`.
//!
//! Nothing here reads a clock, a store or the state. Only compiling a policy's calendar reads the host's time zone
//! database (`zone`). So only the leader compiles calendars, and puts exact instants into commands. Applying a command
//! never depends on the host's version of that database.
//!
//! In reading order:
//! - `recurrence`: a schedule as people write it (`daily 02:00`), with `cron`, and `words` for parts of the text;
//! - `occurrence`: the moments of a schedule in a time zone, and the rules for daylight saving;
//! - `window`: the hours of the week in which work may start;
//! - `calendar`: all of these with jitter: what is due for an item now, what was missed, and when to look again;
//! - `backoff`: whether, when and where a failed attempt is tried again;
//! - `retention`: which points stay and why;
//! - [`preview`]: a dry run of a policy.
#![allow(missing_docs, reason = "inner crate")]

pub mod backoff;
pub mod calendar;
pub mod cron;
mod draw;
pub mod occurrence;
pub mod preview;
pub(crate) mod recurrence;
#[doc(hidden)]
mod released;
pub mod retention;
pub mod window;
pub mod words;

pub use backoff::retry_at;
pub use calendar::Calendar;
pub use calendar::{CalendarError, CalendarInstant, CompiledCalendar, Decision};
pub use recurrence::Schedule;
pub use retention::{PointView, Retention, RetentionError, Verdict, plan};
pub use window::{Windows, WindowsError};

#[doc(hidden)]
pub use crate::released::root::*;
