//! The object locks of a store, and the store's clock.

use std::fmt;
use std::time::Duration;

use jiff::fmt::rfc2822::{DateTimeParser, DateTimePrinter};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

const DAY: i64 = 24 * 3600;

/// A round has this many shares of the objects, and extends one share each day.
pub const SHARES: usize = 7;

/// The bit set of all shares.
pub const ALL_SHARES: u8 = (1 << SHARES) - 1;

/// A point that is complete in a store stays readable for `period` more seconds. The coordinators' log stores these fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockPolicy {
    /// The lock period in seconds.
    pub period: i64,
    /// Privileged users of the store can bypass the locks.
    pub is_governance: bool,
}

impl LockPolicy {
    /// Seconds between two shares. A period under a day is for trials, and has a faster round.
    pub fn interval(self) -> i64 {
        if self.period >= DAY {
            DAY
        } else {
            (self.period / 4).max(1)
        }
    }

    /// The seconds for which a put or an extension locks: the period, a round, and one spare day.
    pub fn distance(self) -> i64 {
        self.period + (SHARES as i64 + 1) * self.interval()
    }
}

/// A time by a store's own clock. Its own type keeps this host's clock out of lock dates. It is displayed in RFC 3339.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoreTime(pub Timestamp);

impl StoreTime {
    /// Later than every version.
    pub const MAX: Self = Self(Timestamp::MAX);

    /// Reads RFC 3339, or the date of an HTTP header.
    pub fn parse(text: &str) -> Option<Self> {
        let in_header = || DateTimeParser::new().parse_timestamp(text).ok();
        text.parse().ok().or_else(in_header).map(Self)
    }

    /// The form for HTTP headers.
    pub fn http_date(self) -> String {
        let text = DateTimePrinter::new().timestamp_to_rfc9110_string(&self.0);
        text.unwrap_or_default()
    }

    /// Whole seconds since 1970.
    pub fn as_second(self) -> i64 {
        self.0.as_second()
    }

    /// Drops the fraction of a second, and adds `seconds`. A sum out of range changes nothing.
    #[must_use]
    pub fn plus_seconds(self, seconds: i64) -> Self {
        let sum = SignedDuration::from_secs(self.as_second().saturating_add(seconds));
        Timestamp::from_duration(sum).map_or(self, Self)
    }

    /// `None` if the sum is out of range.
    pub fn after(self, elapsed: Duration) -> Option<Self> {
        self.0.checked_add(elapsed).ok().map(Self)
    }
}

impl fmt::Display for StoreTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
