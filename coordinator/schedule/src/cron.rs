//! Cron lines with five fields: minute, hour, day of the month, month, weekday.
//!
//! The croner crate parses the line and matches its days, with the usual extensions. These are names (`mon`, `jan`), `L` for the last
//! day, `15W` for the working day nearest to the 15th, and `mon#1` for the first Monday. If a line names days of the
//! month and weekdays, it runs on either. With a `+` before the weekdays, a day has to match both.
//!
//! Vixie cron also requires both if one of these fields begins with `*`: `0 4 */2 * mon` means the Mondays with an odd date.
//! New lines mean the same here: `CronLine::with_the_rule_of_cron` adds their `+` before they are saved.
//! A saved line without it runs on either, because earlier versions read it so, and an upgrade must not make a policy run less often.
//! croner does not handle DST changes. It skips a time in a gap unless the line has exactly one time, runs others twice
//! in a fold, and gives up at a gap of more than two hours. [`crate::occurrence`] has one rule for all schedules.

use std::fmt;
use std::str::FromStr;

use croner::parser::{CronParser, Seconds, Year};
use croner::{Cron, CronPattern};
use serde::{Deserialize, Serialize};

use super::words::{BadField, DAY_MINUTES, listed};

/// Longest accepted line, in bytes. A list of all 60 minutes has 170.
const LINE_BYTES_MAX: usize = 256;
/// Most times that a line's description lists one by one.
const TIMES_LISTED_MAX: usize = 6;
/// Shown with every refused cron line.
const EXAMPLE: &str = "cron 0 2 * * 1-5";

/// The name and the allowed values of each of the five fields.
const FIELDS: [(&str, &str); 5] = [
    (
        "minute of the cron line",
        "0 to 59, or lists, ranges and steps of them (`0,30`, `*/15`)",
    ),
    (
        "hour of the cron line",
        "0 to 23, or lists, ranges and steps of them (`8-18/2`)",
    ),
    (
        "day of the month of the cron line",
        "1 to 31, lists, ranges and steps of them, `L` for the last, `15W` for a working day",
    ),
    (
        "month of the cron line",
        "1 to 12 or jan to dec, or lists, ranges and steps of them",
    ),
    (
        "weekday of the cron line",
        "0 to 7 or sun to sat (0 and 7 are Sunday), lists, ranges and steps of them, `mon#1` for the first, `5L` for the last",
    ),
];

/// A five-field line that croner can parse. A stored line is parsed again before use.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CronLine(String);

impl CronLine {
    /// The line, one space between fields.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Adds the `+` that gives this line Vixie cron's meaning; see the module documentation.
    #[must_use]
    pub(crate) fn with_the_rule_of_cron(self) -> Self {
        let fields: Vec<&str> = self.0.split(' ').collect();
        match fields.as_slice() {
            // With a plain `*`, only the other field matters.
            [.., "*", _, _] | [.., "*"] => self,
            [minute, hour, day, month, weekday]
                if !weekday.starts_with('+') && (day.starts_with('*') || weekday.starts_with('*')) =>
            {
                Self(format!("{minute} {hour} {day} {month} +{weekday}"))
            }
            _ => self,
        }
    }

    /// Parses the fields into times and days.
    pub fn rule(&self) -> Result<CronRule, BadField> {
        let pattern = read(&self.0)?.pattern;
        let hours: Vec<u16> = (0..24)
            .filter(|hour| pattern.hour_match(u32::from(*hour)).unwrap_or(false))
            .collect();
        let times = hours
            .iter()
            .flat_map(|hour| (0..60).map(move |minute| (*hour, minute)))
            .filter(|(_, minute)| pattern.minute_match(u32::from(*minute)).unwrap_or(false))
            .map(|(hour, minute)| hour * 60 + minute)
            .filter(|time| *time < DAY_MINUTES)
            .collect();
        Ok(CronRule {
            every_hour: hours.len() == 24,
            times,
            pattern,
        })
    }

    /// The line in words: `at 02:00 and 14:00, on Monday`. croner describes the days.
    pub fn words(&self) -> String {
        let by_line = || format!("by the cron line `{}`", self.0);
        let Ok(rule) = self.rule() else {
            return by_line();
        };
        // croner's words for the same days at midnight, without the time.
        let days = self.0.split(' ').skip(2).collect::<Vec<_>>().join(" ");
        let days = parse(&format!("0 0 {days}")).map(|cron| cron.describe());
        match days.as_deref().map(|days| days.strip_prefix("At 00:00")) {
            Ok(Some(days)) => format!("{}{}", rule.times_words(), days.trim_end_matches('.')),
            _ => by_line(),
        }
    }
}

pub struct CronRule {
    /// Whether the line names all 24 hours. Such a line runs in every elapsed hour, not at fixed times of day.
    pub(crate) every_hour: bool,
    /// Minutes of the day, ascending.
    pub times: Vec<u16>,
    /// Matches days, with [`CronPattern::day_match`].
    pub pattern: CronPattern,
}

impl CronRule {
    fn times_words(&self) -> String {
        let minutes = self.times.iter().take_while(|time| **time < 60);
        match (self.times.as_slice(), self.every_hour) {
            (times, _) if times.len() == usize::from(DAY_MINUTES) => "every minute".to_owned(),
            (times, true) if times.len() <= TIMES_LISTED_MAX * 24 => {
                let minutes: Vec<String> = minutes.map(|minute| format!(":{minute:02}")).collect();
                format!("every hour at {}", listed(&minutes))
            }
            (times, true) => format!("{} times an hour", times.len() / 24),
            (times, false) if times.len() <= TIMES_LISTED_MAX => {
                let times: Vec<String> = times.iter().copied().map(clock).collect();
                format!("at {}", listed(&times))
            }
            ([first, .., last], false) => {
                let (count, first, last) = (self.times.len(), clock(*first), clock(*last));
                format!("{count} times a day from {first} to {last}")
            }
            (_, false) => "never".to_owned(),
        }
    }
}

fn clock(minutes: u16) -> String {
    format!("{:02}:{:02}", minutes / 60, minutes % 60)
}

fn parse(line: &str) -> Result<Cron, croner::errors::CronError> {
    CronParser::builder()
        .seconds(Seconds::Disallowed)
        .year(Year::Disallowed)
        .build()
        .parse(line)
}

fn read(line: &str) -> Result<Cron, BadField> {
    let wrong = |rule| Err(BadField::new("cron line", line, rule, EXAMPLE));
    if line.len() > LINE_BYTES_MAX {
        return wrong("it has at most 256 characters");
    }
    let fields: Vec<&str> = line.split_whitespace().collect();
    if fields.len() != FIELDS.len() {
        return wrong("it has five fields: minute, hour, day of the month, month, weekday");
    }
    for (at, (name, rule)) in FIELDS.into_iter().enumerate() {
        // croner accepts nicknames after `@`, and does not say which field is wrong. So each field is tried with stars for the others.
        let days = match fields[at].strip_prefix('+') {
            Some(days) if at == 4 => days,
            _ => fields[at],
        };
        let plain = !days.is_empty()
            && days
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"*,-/#".contains(&byte));
        let mut alone = ["*"; 5];
        alone[at] = fields[at];
        if !plain || parse(&alone.join(" ")).is_err() {
            return Err(BadField::new(name, fields[at], rule, EXAMPLE));
        }
    }
    parse(line).or_else(|_| wrong("its fields contradict each other"))
}

impl FromStr for CronLine {
    type Err = BadField;
    fn from_str(text: &str) -> Result<Self, BadField> {
        read(text)?;
        let fields: Vec<&str> = text.split_whitespace().collect();
        Ok(Self(fields.join(" ").to_ascii_lowercase()))
    }
}

impl fmt::Display for CronLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_kept_with_single_spaces_and_in_lower_case() {
        let line: CronLine = "  0  2 * *   MON-FRI ".parse().unwrap();
        assert_eq!(line.as_str(), "0 2 * * mon-fri");
        assert_eq!(line.to_string().parse::<CronLine>().unwrap(), line);
    }

    #[test]
    fn a_refused_line_names_the_field() {
        for (line, field) in [
            ("60 2 * * *", "minute"),
            ("0 24 * * *", "hour"),
            ("0 2 32 * *", "day of the month"),
            ("0 2 * 13 *", "month of"),
            ("0 2 * * 8", "weekday"),
            ("0 2 * * +", "weekday"),
            ("0 2 * * ++1", "weekday"),
            ("0 2 +1 * *", "day of the month"),
            ("0 2 * * foo", "weekday"),
            ("0 2-x * * *", "hour"),
            ("*/0 2 * * *", "minute"),
            ("5-1 2 * * *", "minute"),
            ("0 2 * *", "five fields"),
            ("0 0 2 * * *", "five fields"),
            ("@daily", "five fields"),
            ("@ a b c d", "minute"),
            ("", "five fields"),
        ] {
            let error = line.parse::<CronLine>().unwrap_err().to_string();
            assert!(error.contains(field), "{line}: {error}");
            assert!(error.contains(EXAMPLE), "{line}: {error}");
        }
        assert!("0 ".repeat(200).parse::<CronLine>().is_err());
    }

    #[test]
    fn times_are_all_minutes_of_all_hours_named() {
        let rule = |line: &str| line.parse::<CronLine>().unwrap().rule().unwrap();
        assert_eq!(rule("0,30 2,14 * * *").times, [120, 150, 840, 870]);
        assert!(!rule("0 */2 * * *").every_hour);
        assert!(rule("15 * * * *").every_hour);
        assert!(rule("15 0-23 * * *").every_hour);
        assert_eq!(rule("* * * * *").times.len(), 1440);
    }

    #[test]
    fn a_day_field_that_begins_with_a_star_narrows_the_other_and_two_lists_are_added() {
        use croner::Weekday;

        // March 2026 begins on a Sunday.
        let days = |line: &CronLine| {
            let pattern = line.rule().unwrap().pattern;
            let days = [
                (2, Weekday::Monday),
                (3, Weekday::Tuesday),
                (9, Weekday::Monday),
                (15, Weekday::Sunday),
            ];
            days.map(|(day, weekday)| pattern.day_match(2026, 3, day, weekday).unwrap())
        };
        let runs = |line: &str| days(&line.parse::<CronLine>().unwrap().with_the_rule_of_cron());
        assert_eq!(runs("0 4 */2 * mon"), [false, false, true, false]);
        assert_eq!(runs("0 4 */1 * mon"), [true, false, true, false]);
        assert_eq!(runs("0 4 2,15 * */2"), [false, false, false, true]);
        assert_eq!(runs("0 4 */2 * *"), [false, true, true, true]);
        assert_eq!(runs("0 4 * * mon"), [true, false, true, false]);
        assert_eq!(runs("0 4 3,15 * mon"), [true, true, true, true]);
        assert_eq!(runs("0 4 9,15 * +mon"), [false, false, true, false]);
        // A line that an earlier version kept.
        assert_eq!(days(&"0 4 */2 * mon".parse().unwrap()), [true, true, true, true]);
    }

    #[test]
    fn a_line_is_kept_as_it_was_written_unless_cron_means_something_else() {
        let kept = |line: &str| line.parse::<CronLine>().unwrap().with_the_rule_of_cron().to_string();
        for line in [
            "0 4 */2 * *",
            "0 4 * * */2",
            "0 4 1,15 * mon",
            "0 4 * * +mon",
            "0 4 1 * +mon",
        ] {
            assert_eq!(kept(line), line);
        }
        assert_eq!(kept("0 4 */2 * mon"), "0 4 */2 * +mon");
        assert_eq!(kept("0 4 */2 * +mon"), "0 4 */2 * +mon");
        assert_eq!(kept("0 4 1,15 * */2"), "0 4 1,15 * +*/2");
    }

    #[test]
    fn a_line_is_said_in_words() {
        let words = |line: &str| line.parse::<CronLine>().unwrap().words();
        for (line, said) in [
            (
                "0 2 * * 1-5",
                "at 02:00, on Monday, Tuesday, Wednesday, Thursday, and Friday",
            ),
            ("0 2,14 * * *", "at 02:00 and 14:00"),
            ("*/15 8-18 * * *", "44 times a day from 08:00 to 18:45"),
            ("15,45 * * * *", "every hour at :15 and :45"),
            ("*/5 * * * *", "12 times an hour"),
            ("* * * * *", "every minute"),
            ("30 4 1,15 * 5", "at 04:30, on day 1 and 15 or Friday"),
            ("30 4 1,15 * +5", "at 04:30, on day 1 and 15 (if it is also Friday)"),
            ("0 4 * * mon#1", "at 04:00, on the 1st Monday of the month"),
            (
                "0 4 l jan,jul *",
                "at 04:00, on the last day of the month, in January and July",
            ),
        ] {
            assert_eq!(words(line), said);
        }
    }
}
