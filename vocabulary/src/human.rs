//! Formats numbers and tables for users, and parses the times that they type.

use std::fmt::Write as _;

use jiff::civil::Date;
use jiff::{SignedDuration, Timestamp};

pub use crate::zone::in_zone;

/// A size: `0 B`, `512 B`, `1.0 KiB`, `31.4 GiB`.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
    if bytes < 1024 {
        return format!("{bytes} B");
    }
    let mut value = bytes as f64 / 1024.0;
    let mut unit = 0;
    // Otherwise 1023.95 would become 1024.0.
    while value >= 1023.95 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    format!("{value:.1} {}", UNITS[unit])
}

/// A count with groups of three digits: `12 345`.
pub fn count(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() * 4 / 3);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(' ');
        }
        text.push(digit);
    }
    text
}

/// A count of things: `1 worker`, `12 workers`.
pub fn many(number: usize, thing: &str) -> String {
    let ending = if number == 1 { "" } else { "s" };
    format!("{} {thing}{ending}", count(number as u64))
}

/// How long something took: `0.4 s`, `12.0 s`, `3 min 05 s`, `2 h 07 min`.
pub fn elapsed(milliseconds: u64) -> String {
    let seconds = milliseconds / 1000;
    match seconds {
        0..60 => format!("{}.{} s", seconds, milliseconds % 1000 / 100),
        60..3600 => format!("{} min {:02} s", seconds / 60, seconds % 60),
        _ => format!("{} h {:02} min", seconds / 3600, seconds % 3600 / 60),
    }
}

/// The reason of the hold on the last clean point.
pub const CLEAN_HOLD: &str = "the last clean point before a suspect change";

/// The first instant that a time covers. A date alone means its midnight.
pub fn start_time(text: &str, zone: &jiff::tz::TimeZone) -> Option<Timestamp> {
    let named = || text.parse::<jiff::Zoned>().ok().map(|time| time.timestamp());
    text.parse()
        .ok()
        .or_else(named)
        .or_else(|| zone.to_timestamp(text.parse().ok()?).ok())
}

/// How long ago something was, in its largest unit: `just now`, `5 min`, `3 h`, `12 d`.
pub fn age(seconds: i64) -> String {
    match seconds {
        ..0 => String::from("in the future"),
        0..60 => String::from("just now"),
        60..3600 => format!("{} min", seconds / 60),
        3600..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} d", seconds / 86_400),
    }
}

/// An estimate such as "about 3 h left". It is never below a minute.
#[doc(hidden)]
pub fn time_left(seconds: u64) -> String {
    format!("about {} left", age(i64::try_from(seconds.max(60)).unwrap_or(i64::MAX)))
}

/// The backlog of a maintenance task, such as "replication: 4.0 GiB, about 3 h left".
#[doc(hidden)]
pub fn backlog(task: &str, bytes: u64, seconds_left: Option<u64>) -> String {
    let left = seconds_left.map_or_else(|| String::from("time left unknown"), time_left);
    format!("{}: {}, {left}", plain(task), size(bytes))
}

/// The time format of all output: RFC 3339, UTC, whole seconds.
pub fn time(at: Timestamp) -> String {
    format!("{at:.0}")
}

/// Parses a future date or time that a user typed. A bare date means the end of that day in UTC.
pub fn parse_keep_until(text: &str, now: Timestamp) -> Result<String, String> {
    let until = match text.parse::<Timestamp>() {
        Ok(time) => time,
        Err(_) => {
            let wrong = || format!("{text:?} is neither a date (YYYY-MM-DD) nor an RFC 3339 time with its zone");
            // A date and a time without a zone also parse as a date, and the time would be lost.
            if text.len() != 10 {
                return Err(wrong());
            }
            let date: Date = text.parse().map_err(|_| wrong())?;
            let midnight = date
                .tomorrow()
                .and_then(|next| next.in_tz("UTC"))
                .map_err(|_| wrong())?
                .timestamp();
            midnight
                .checked_sub(SignedDuration::from_secs(1))
                .map_err(|_| wrong())?
        }
    };
    if until <= now {
        return Err(format!("{text} is in the past"));
    }
    Ok(time(until))
}

/// The [`age`] of a timestamp from a wire message, or the text itself if it does not parse.
pub fn ago(time: &str, now: Timestamp) -> String {
    match time.parse::<Timestamp>() {
        Ok(then) => age(now.duration_since(then).as_secs()),
        Err(_) => time.to_owned(),
    }
}

/// Gives a value that is a timestamp one form: no fraction, and `Z` for UTC.
fn whole_seconds(value: &str) -> String {
    if value.parse::<Timestamp>().is_err() {
        return value.to_owned();
    }
    let (seconds, rest) = value.split_once('.').unwrap_or((value, ""));
    let zone = rest.trim_start_matches(|c: char| c.is_ascii_digit());
    format!("{seconds}{zone}").replace("+00:00", "Z")
}

/// Formats names and values, one pair per line. Pairs without a value are left out.
pub fn pairs(pairs: &[(&str, String)]) -> String {
    let shown = || pairs.iter().filter(|(_, value)| !value.is_empty());
    let width = shown().map(|(name, _)| name.chars().count()).max().unwrap_or(0) + 2;
    let lines: Vec<String> = shown()
        .map(|(name, value)| format!("{name:<width$}{}", whole_seconds(&plain(value))))
        .collect();
    lines.join("\n")
}

/// A table with two spaces between columns. A column is right-aligned if its heading starts with `>`.
pub struct Table {
    columns: Vec<(String, bool)>,
    rows: Vec<Vec<String>>,
}

impl Table {
    /// An empty table with these headings.
    pub fn new(headings: &[&str]) -> Self {
        let column = |heading: &&str| match heading.strip_prefix('>') {
            Some(heading) => (heading.to_owned(), true),
            None => ((*heading).to_owned(), false),
        };
        Self {
            columns: headings.iter().map(column).collect(),
            rows: Vec::new(),
        }
    }

    /// Adds a row. Control characters are replaced, because names are untrusted.
    #[expect(
        clippy::needless_pass_by_value,
        reason = "rows are made for this, and a borrow would only be written at each call"
    )]
    pub fn row<const N: usize>(&mut self, cells: [String; N]) {
        self.line(&cells);
    }

    /// As [`Self::row`], for a table whose columns are known only at run time.
    pub fn line(&mut self, cells: &[String]) {
        assert_eq!(cells.len(), self.columns.len(), "a row has the columns of its table");
        let shown = cells
            .iter()
            .zip(&self.columns)
            .map(|(cell, (heading, _))| match heading.as_str() {
                // A file may be named after a time.
                "name" => plain(cell),
                _ => whole_seconds(&plain(cell)),
            });
        self.rows.push(shown.collect());
    }

    /// The text, without a line break at its end.
    pub fn render(&self) -> String {
        let width = |at: usize| {
            let cells = self.rows.iter().map(|row| row[at].chars().count());
            cells.chain([self.columns[at].0.chars().count()]).max().unwrap_or(0)
        };
        let widths: Vec<usize> = (0..self.columns.len()).map(width).collect();
        let headings: Vec<String> = self.columns.iter().map(|(heading, _)| heading.to_uppercase()).collect();
        let mut text = String::new();
        for row in std::iter::once(&headings).chain(&self.rows) {
            let mut line = String::new();
            for (at, cell) in row.iter().enumerate() {
                let width = widths[at];
                let gap = if at == 0 { "" } else { "  " };
                let _ = if self.columns[at].1 {
                    write!(line, "{gap}{cell:>width$}")
                } else {
                    write!(line, "{gap}{cell:<width$}")
                };
            }
            if !text.is_empty() {
                text.push('\n');
            }
            text.push_str(line.trim_end());
        }
        text
    }
}

/// A store's URL without the user info before `@`, which may contain a password.
pub fn url(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else {
        return plain(url);
    };
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let host = host.rsplit_once('@').map_or(host, |(_, host)| host);
    plain(&format!("{scheme}://{host}{path}"))
}

/// Replaces control characters, which a terminal could interpret.
pub fn plain(text: &str) -> String {
    text.chars()
        .map(|c| if c.is_control() { '\u{fffd}' } else { c })
        .collect()
}

/// `OK`, or `WARNING` and the causes.
pub fn key_access(warnings: &[String]) -> String {
    match warnings {
        [] => String::from("OK"),
        warnings => format!("WARNING: {}", warnings.join(" ")),
    }
}

/// The start of a point's remark about a missing secret. Coordinators search for it, so it must not change.
pub const MISSING_SECRET: &str = "the point does not have the secret of ";
/// What follows it for a TPM.
pub const TPM: &str = "the TPM";

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;

    #[test]
    fn sizes_have_one_digit_behind_the_point_and_never_1024_of_a_unit() {
        for (bytes, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1.0 KiB"),
            (1536, "1.5 KiB"),
            ((1 << 20) - 1, "1.0 MiB"),
            (33_715_493_273, "31.4 GiB"),
            (u64::MAX, "16.0 EiB"),
        ] {
            assert_eq!(size(bytes), text);
        }
    }

    #[test]
    fn counts_are_grouped() {
        for (number, text) in [(0, "0"), (999, "999"), (1000, "1 000"), (12_345_678, "12 345 678")] {
            assert_eq!(count(number), text);
        }
    }

    #[test]
    fn durations_have_at_most_two_units() {
        for (ms, text) in [
            (0, "0.0 s"),
            (450, "0.4 s"),
            (59_999, "59.9 s"),
            (185_000, "3 min 05 s"),
            (7_620_000, "2 h 07 min"),
        ] {
            assert_eq!(elapsed(ms), text);
        }
    }

    #[test]
    fn ages_are_told_in_one_unit() {
        for (seconds, text) in [
            (-1, "in the future"),
            (30, "just now"),
            (3599, "59 min"),
            (129_600, "36 h"),
            (777_600, "9 d"),
        ] {
            assert_eq!(age(seconds), text);
        }
    }

    #[test]
    fn a_time_shows_the_second_in_which_it_is() {
        for (at, text) in [
            ("2026-03-10T12:00:00Z", "2026-03-10T12:00:00Z"),
            ("2026-03-10T12:00:59.999Z", "2026-03-10T12:00:59Z"),
            ("1969-12-31T23:59:59.123Z", "1969-12-31T23:59:59Z"),
        ] {
            assert_eq!(time(at.parse().unwrap()), text);
        }
    }

    #[test]
    fn a_date_is_kept_to_its_end_and_a_time_as_it_is() {
        let now: Timestamp = "2026-03-10T12:00:00Z".parse().unwrap();
        assert_eq!(parse_keep_until("2026-03-10", now).unwrap(), "2026-03-10T23:59:59Z");
        assert_eq!(
            parse_keep_until("2026-03-11T01:00:00.5+02:00", now).unwrap(),
            "2026-03-10T23:00:00Z"
        );
        for wrong in [
            "2026-03-09",
            "2026-02-30",
            "tomorrow",
            "2026-04-01T00:00:00",
            "",
            "2026-3-11",
        ] {
            assert!(parse_keep_until(wrong, now).is_err(), "{wrong}");
        }
    }

    #[test]
    fn pairs_line_up_and_leave_out_what_is_empty() {
        let shown = [
            ("id", String::from("7")),
            ("worker", String::new()),
            ("state", String::from("a\nb")),
        ];
        insta::assert_snapshot!(pairs(&shown), @"
        id     7
        state  a\u{fffd}b
        ");
    }

    #[test]
    fn tables_line_up_and_pass_no_terminal_commands() {
        let mut table = Table::new(&["name", ">size"]);
        table.row([String::from("vda"), size(1 << 30)]);
        table.row([String::from("\u{1b}[31mdata"), size(5)]);
        insta::assert_snapshot!(table.render(), @"
        NAME          SIZE
        vda        1.0 GiB
        \u{fffd}[31mdata      5 B
        ");
    }
}
