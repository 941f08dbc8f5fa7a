//! GFS retention: decides which recovery points of an item are kept, and why.
//!
//! A point stays if at least one rule keeps it:
//! 1. **Periods** (the code calls them buckets). `hourly`, `daily`, `weekly`, `monthly` and `yearly` each keep the newest point of the last N hours, days, ISO weeks,
//!    months or years that have a point. The policy's time zone counts. `last` keeps the newest N points. Empty periods do not count:
//!    after a month of downtime, the last seven days are seven days with points. Several rules may keep a point, and all are named.
//! 2. **Damage.** A damaged point is kept like any other, but does not fill its period. The next older points of the period stay, too, down to the first
//!    undamaged one, and only that one counts. `last` also counts only undamaged points. So no verify error, true or false, makes a point expire.
//! 3. **Holds.** A point stays while it is under legal hold, and until its `keep_until`.
//! 4. **The newest** point stays, and so does the newest undamaged one, whatever the rules say.
//! 5. **The future.** If a point is later than `now`, a clock was wrong. The point stays, and fills no period until its time comes.
//!
//! Without a policy everything stays. Tests check these properties: the order of the input does not matter, and pruning is idempotent.
//! A larger number never expires more points. An item with a point always keeps one.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};
use jiff::tz::{Offset, TimeZone};
use serde::{Deserialize, Serialize};

use super::words::{BadField, listed};

/// Most points that one rule may keep. A year of hourly points fits.
pub(crate) const COUNT_MAX: u32 = 10_000;
const EXAMPLE: &str = "last 3, daily 7, weekly 4, monthly 12, yearly 2";

/// How many points each rule keeps; 0 disables the rule. Only periods that have a point count.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Retention {
    /// The newest points, whatever their age.
    pub last: u32,
    pub hourly: u32,
    pub daily: u32,
    /// ISO weeks, Monday to Sunday.
    pub weekly: u32,
    pub monthly: u32,
    pub yearly: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RetentionError {
    #[error(transparent)]
    Field(#[from] BadField),
    #[error("retention names `{0}` twice; name it once, for example `{EXAMPLE}`")]
    Twice(&'static str),
    #[error("retention `{rule} {count}`: at most {COUNT_MAX}; a policy without retention keeps every point")]
    TooMany { rule: &'static str, count: u32 },
    #[error(
        "retention keeps nothing: name at least one rule above 0, for example `{EXAMPLE}`; a policy without retention keeps every point"
    )]
    KeepsNothing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RuleKind {
    Last,
    Hourly,
    Daily,
    Weekly,
    Monthly,
    Yearly,
}

impl RuleKind {
    pub const ALL: [Self; 6] = [
        Self::Last,
        Self::Hourly,
        Self::Daily,
        Self::Weekly,
        Self::Monthly,
        Self::Yearly,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Self::Last => "last",
            Self::Hourly => "hourly",
            Self::Daily => "daily",
            Self::Weekly => "weekly",
            Self::Monthly => "monthly",
            Self::Yearly => "yearly",
        }
    }

    /// The bucket that a time lies in; `None` for `last`, which has none.
    pub fn bucket(self, zone: &TimeZone, time: Timestamp) -> Option<Bucket> {
        let offset = zone.to_offset(time);
        let wall = offset.to_datetime(time);
        match self {
            Self::Last => None,
            // The bucket includes the UTC offset, so an hour that repeats at a DST change makes two periods.
            Self::Hourly => Some(Bucket::Hour(wall.date().at(wall.hour(), 0, 0, 0), offset)),
            Self::Daily => Some(Bucket::Day(wall.date())),
            Self::Weekly => {
                let week = wall.date().iso_week_date();
                Some(Bucket::Week((week.year(), week.week())))
            }
            Self::Monthly => Some(Bucket::Month(wall.year(), wall.month())),
            Self::Yearly => Some(Bucket::Year(wall.year())),
        }
    }
}

/// A calendar period, of which retention keeps one point.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bucket {
    /// An hour, by its start and its UTC offset, because a DST change can repeat an hour.
    Hour(DateTime, Offset),
    Day(Date),
    /// An ISO week: year and number.
    Week((i16, i8)),
    Month(i16, i8),
    Year(i16),
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hour(start, _) => write!(f, "hourly {} {:02}:00", start.date(), start.hour()),
            Self::Day(date) => write!(f, "daily {date}"),
            Self::Week((year, week)) => write!(f, "weekly {year}-W{week:02}"),
            Self::Month(year, month) => write!(f, "monthly {year}-{month:02}"),
            Self::Year(year) => write!(f, "yearly {year}"),
        }
    }
}

/// The attributes of a point that retention needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PointView<Id> {
    /// Breaks ties between points with the same time.
    pub id: Id,
    /// The point in time that the backup captures.
    pub time: Timestamp,
    pub keep_until: Option<Timestamp>,
    pub held: bool,
    pub damaged: bool,
}

/// Why a point is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    /// The `nth` newest of the `of` points that `last` keeps.
    Last {
        /// Starts at 1, and skips damaged points.
        nth: u32,
        of: u32,
        /// A newer point with the same `nth` is damaged.
        instead: bool,
    },
    /// The newest of its hour, day, week, month or year.
    Newest {
        bucket: Bucket,
        /// A newer point in the bucket is damaged.
        instead: bool,
    },
    NewestOfItem,
    NewestSound,
    Held,
    KeepUntil(Timestamp),
    InTheFuture,
    NoRetention,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Last { nth, of, instead } => write!(f, "last {nth} of {of}{}", instead_of(*instead)),
            Self::Newest { bucket, instead } => write!(f, "{bucket}{}", instead_of(*instead)),
            Self::NewestOfItem => f.write_str("the newest point"),
            Self::NewestSound => f.write_str("the newest point without damage"),
            Self::Held => f.write_str("held"),
            Self::KeepUntil(until) => write!(f, "kept until {until}"),
            Self::InTheFuture => f.write_str("made in the future, because a clock was wrong"),
            Self::NoRetention => f.write_str("no retention"),
        }
    }
}

fn instead_of(instead: bool) -> &'static str {
    if instead { " (a newer one is damaged)" } else { "" }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Verdict<Id> {
    pub id: Id,
    pub time: Timestamp,
    /// Why the point is kept. If this is empty, the point expires.
    pub reasons: Vec<Reason>,
}

impl<Id> Verdict<Id> {
    pub fn is_kept(&self) -> bool {
        !self.reasons.is_empty()
    }
}

/// Decides on all points of one item, and returns the verdicts newest first. `zone` defines the days and weeks of the rules.
///
/// Cost: sorting, and a few set entries per point.
pub fn plan<Id: Copy + Ord>(
    points: &[PointView<Id>],
    retention: Option<&Retention>,
    zone: &TimeZone,
    now: Timestamp,
) -> Vec<Verdict<Id>> {
    let mut points = points.to_vec();
    points.sort_by_key(|point| std::cmp::Reverse((point.time, point.id)));
    let mut reasons: Vec<Vec<Reason>> = points.iter().map(|point| own_reasons(point, now)).collect();
    if let Some(retention) = retention {
        // They are sorted by time, so those of the future come first.
        let future = points.partition_point(|point| point.time > now);
        let counted = &points[future..];
        for (rule, count) in retention.rules() {
            for (place, reason) in kept_by(rule, count, zone, counted) {
                reasons[future + place].push(reason);
            }
        }
        let sound = counted.iter().position(|point| !point.damaged);
        for (newest, reason) in [
            (counted.first().map(|_| 0), Reason::NewestOfItem),
            (sound, Reason::NewestSound),
        ] {
            if let Some(newest) = newest
                && reasons[future + newest].is_empty()
            {
                reasons[future + newest].push(reason);
            }
        }
    } else {
        for reasons in &mut reasons {
            reasons.push(Reason::NoRetention);
        }
    }
    points
        .iter()
        .zip(reasons)
        .map(|(point, reasons)| Verdict {
            id: point.id,
            time: point.time,
            reasons,
        })
        .collect()
}

/// The reasons to keep a point that do not depend on other points.
fn own_reasons<Id>(point: &PointView<Id>, now: Timestamp) -> Vec<Reason> {
    let mut reasons = Vec::new();
    if point.held {
        reasons.push(Reason::Held);
    }
    reasons.extend(point.keep_until.filter(|until| *until > now).map(Reason::KeepUntil));
    if point.time > now {
        reasons.push(Reason::InTheFuture);
    }
    reasons
}

/// The points that one rule keeps, as index and reason. `points` are sorted newest first.
fn kept_by<Id>(rule: RuleKind, count: u32, zone: &TimeZone, points: &[PointView<Id>]) -> Vec<(usize, Reason)> {
    let count_reached = |counted: usize| u32::try_from(counted).unwrap_or(u32::MAX) >= count;
    let mut kept = Vec::new();
    // The periods that have their undamaged point and so count, and those that have only damaged ones so far.
    let (mut counted, mut damaged) = (BTreeSet::new(), BTreeSet::new());
    let mut nth = 0;
    for (place, point) in points.iter().enumerate() {
        if count_reached(counted.len()) {
            break;
        }
        // Each position of `last` acts as a period, which the next undamaged point fills.
        let bucket = rule.bucket(zone, point.time);
        let key = (nth, bucket);
        if counted.contains(&key) {
            continue;
        }
        let instead = damaged.contains(&key);
        kept.push((
            place,
            match bucket {
                Some(bucket) => Reason::Newest { bucket, instead },
                None => Reason::Last {
                    nth: nth + 1,
                    of: count,
                    instead,
                },
            },
        ));
        match point.damaged {
            true => damaged.insert(key),
            false => counted.insert(key),
        };
        if bucket.is_none() && !point.damaged {
            nth += 1;
        }
    }
    kept
}

impl Retention {
    pub fn count(mut self, rule: RuleKind) -> u32 {
        *self.count_mut(rule)
    }

    fn count_mut(&mut self, rule: RuleKind) -> &mut u32 {
        match rule {
            RuleKind::Last => &mut self.last,
            RuleKind::Hourly => &mut self.hourly,
            RuleKind::Daily => &mut self.daily,
            RuleKind::Weekly => &mut self.weekly,
            RuleKind::Monthly => &mut self.monthly,
            RuleKind::Yearly => &mut self.yearly,
        }
    }

    /// The enabled rules, with their counts.
    pub fn rules(&self) -> impl Iterator<Item = (RuleKind, u32)> + '_ {
        RuleKind::ALL
            .into_iter()
            .map(|rule| (rule, self.count(rule)))
            .filter(|(_, count)| *count > 0)
    }

    /// Runs the parser's checks on a value that was not parsed from text.
    pub fn validate(&self) -> Result<(), RetentionError> {
        if let Some((rule, count)) = self.rules().find(|(_, count)| *count > COUNT_MAX) {
            return Err(RetentionError::TooMany {
                rule: rule.name(),
                count,
            });
        }
        match self.rules().next() {
            Some(_) => Ok(()),
            None => Err(RetentionError::KeepsNothing),
        }
    }

    /// In words: `the last 3 points, and the newest of each of the last 7 days and 4 weeks`.
    pub fn words(&self) -> String {
        let plural = |count: u32| if count == 1 { "" } else { "s" };
        let units: Vec<String> = self
            .rules()
            .filter_map(|(rule, count)| {
                let unit = match rule {
                    RuleKind::Last => return None,
                    RuleKind::Hourly => "hour",
                    RuleKind::Daily => "day",
                    RuleKind::Weekly => "week",
                    RuleKind::Monthly => "month",
                    RuleKind::Yearly => "year",
                };
                Some(format!("{count} {unit}{}", plural(count)))
            })
            .collect();
        let last = match self.last {
            0 => None,
            1 => Some("the last point".to_owned()),
            last => Some(format!("the last {last} points")),
        };
        let newest =
            (!units.is_empty()).then(|| format!("the newest of each of the last {} with a point", listed(&units)));
        let pieces: Vec<String> = [last, newest].into_iter().flatten().collect();
        match pieces.is_empty() {
            true => "nothing".to_owned(),
            false => pieces.join(", and "),
        }
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, (rule, count)) in self.rules().enumerate() {
            let between = if at == 0 { "" } else { ", " };
            write!(f, "{between}{} {count}", rule.name())?;
        }
        Ok(())
    }
}

impl FromStr for Retention {
    type Err = RetentionError;

    fn from_str(text: &str) -> Result<Self, RetentionError> {
        let mut retention = Self::default();
        let mut named = BTreeSet::new();
        for piece in text.split(',').map(str::trim).filter(|_| !text.trim().is_empty()) {
            let wrong = |rule| BadField::new("retention", piece, rule, EXAMPLE);
            let mut words = piece.split_whitespace();
            let (Some(name), Some(count), None) = (words.next(), words.next(), words.next()) else {
                return Err(wrong("a rule and how many points it keeps, several with commas").into());
            };
            let rule = RuleKind::ALL
                .into_iter()
                .find(|rule| name.eq_ignore_ascii_case(rule.name()))
                .ok_or_else(|| wrong("the rules are last, hourly, daily, weekly, monthly and yearly"))?;
            let plain = count.bytes().all(|byte| byte.is_ascii_digit());
            let count = count
                .parse()
                .ok()
                .filter(|_| plain)
                .ok_or_else(|| wrong("a rule keeps a whole number of points"))?;
            if !named.insert(rule) {
                return Err(RetentionError::Twice(rule.name()));
            }
            *retention.count_mut(rule) = count;
        }
        retention.validate()?;
        Ok(retention)
    }
}

#[cfg(test)]
#[path = "retention_tests.rs"]
mod tests;
