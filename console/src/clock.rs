//! Formats times in the page's time zone. Pure.

use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};
use tresor_vocabulary::{human, zone};

#[derive(Debug, Clone)]
pub(crate) struct Clock {
    now: Timestamp,
    zone: TimeZone,
}

impl Clock {
    /// `name` is an IANA time zone. An unknown name falls back to UTC.
    pub(crate) fn new(now: Timestamp, name: &str) -> Self {
        Self {
            now,
            zone: zone::find(name).unwrap_or(TimeZone::UTC),
        }
    }

    fn there(&self, time: &str) -> Option<Zoned> {
        Some(time.parse::<Timestamp>().ok()?.to_zoned(self.zone.clone()))
    }

    fn shown(&self, time: &str, form: &str) -> String {
        // Show unparsable text unchanged.
        self.there(time)
            .map_or_else(|| time.to_owned(), |there| there.strftime(form).to_string())
    }

    /// `Sunday 20 December 2026, 22:30`
    pub(crate) fn full(&self, time: &str) -> String {
        self.shown(time, "%A %-d %B %Y, %H:%M")
    }

    /// As [`Self::full`], with the seconds of a scheduled run that has some.
    pub(crate) fn run(&self, time: &str) -> String {
        match self.there(time).map_or(0, |there| there.second()) {
            0 => self.full(time),
            second => format!("{}:{second:02}", self.full(time)),
        }
    }

    /// `22:30` for today, else `20 Dec 22:30`. Adds the year if it differs.
    pub(crate) fn short(&self, time: &str) -> String {
        let today = self.now.to_zoned(self.zone.clone());
        let form = match self.there(time) {
            Some(there) if there.date() == today.date() => "%H:%M",
            Some(there) if there.year() == today.year() => "%-d %b %H:%M",
            _ => "%-d %b %Y %H:%M",
        };
        self.shown(time, form)
    }

    /// Converts the local minute of a form into RFC 3339. A point within that minute counts.
    pub(crate) fn end_of_minute(&self, text: &str) -> Option<String> {
        let local = text
            .parse::<jiff::civil::DateTime>()
            .ok()?
            .with()
            .second(59)
            .build()
            .ok()?;
        Some(self.zone.to_timestamp(local).ok()?.to_string())
    }

    /// `03:12:41`, for log lines.
    pub(crate) fn second(&self, time: &str) -> String {
        self.shown(time, "%H:%M:%S")
    }

    /// `4 h ago`; `in 4 h`
    pub(crate) fn ago(&self, time: &str) -> String {
        let Ok(then) = time.parse::<Timestamp>() else {
            return time.to_owned();
        };
        let seconds = self.now.duration_since(then).as_secs();
        match seconds {
            -59..=59 => String::from("just now"),
            60.. => format!("{} ago", human::age(seconds)),
            _ => format!("in {}", human::age(-seconds)),
        }
    }

    /// Reformats the timestamps in a message from the cluster with [`Self::short`].
    pub(crate) fn sentence(&self, text: &str) -> String {
        let told = |word: &str| {
            let time = word.trim_matches(['(', ')', ',', ';', ':', '.']);
            let is_time = time.ends_with('Z') && time.parse::<Timestamp>().is_ok();
            is_time.then(|| word.replacen(time, &self.short(time), 1))
        };
        let words = text
            .split(' ')
            .map(|word| told(word).unwrap_or_else(|| word.to_owned()));
        words.collect::<Vec<_>>().join(" ")
    }

    /// The IANA name of the zone.
    pub(crate) fn name(&self) -> &str {
        self.zone.iana_name().unwrap_or("UTC")
    }

    /// `Europe/Berlin (UTC+1)`
    pub(crate) fn zone(&self) -> String {
        let offset = self.zone.to_offset(self.now).seconds();
        let (sign, minutes) = (if offset < 0 { '-' } else { '+' }, offset.abs() / 60);
        let offset = match (minutes / 60, minutes % 60) {
            (0, 0) => String::from("UTC"),
            (hours, 0) => format!("UTC{sign}{hours}"),
            (hours, minutes) => format!("UTC{sign}{hours}:{minutes:02}"),
        };
        match self.name() {
            "UTC" => offset,
            name => format!("{name} ({offset})"),
        }
    }

    /// The current time: `03:12:41`.
    pub(crate) fn now(&self) -> String {
        self.now.to_zoned(self.zone.clone()).strftime("%H:%M:%S").to_string()
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn clock(zone: &str) -> Clock {
        Clock::new("2026-12-21T02:12:41Z".parse().unwrap(), zone)
    }

    #[test]
    fn times_are_told_as_far_as_somebody_needs_them() {
        let berlin = clock("Europe/Berlin");
        assert_eq!(berlin.full("2026-12-20T21:30:00Z"), "Sunday 20 December 2026, 22:30");
        assert_eq!(berlin.run("2026-12-20T21:34:25Z"), "Sunday 20 December 2026, 22:34:25");
        assert_eq!(berlin.second("2026-12-20T21:30:07.25Z"), "22:30:07");
        for (time, short, ago) in [
            ("2026-12-21T01:31:00Z", "02:31", "41 min ago"),
            ("2026-12-20T21:30:00Z", "20 Dec 22:30", "4 h ago"),
            ("2025-12-20T21:30:00Z", "20 Dec 2025 22:30", "365 d ago"),
            ("2026-12-21T04:40:00Z", "05:40", "in 2 h"),
            ("soon", "soon", "soon"),
        ] {
            assert_eq!(
                (berlin.short(time), berlin.ago(time)),
                (short.to_owned(), ago.to_owned())
            );
        }
    }

    #[test]
    fn times_in_a_sentence_are_those_of_the_page() {
        let sentence = "kvm-14 has not answered since 2026-12-21T01:31:00Z, and Z is no time.";
        assert_eq!(
            clock("Europe/Berlin").sentence(sentence),
            "kvm-14 has not answered since 02:31, and Z is no time."
        );
    }

    #[test]
    fn a_page_names_its_zone() {
        assert_eq!(clock("Europe/Berlin").zone(), "Europe/Berlin (UTC+1)");
        assert_eq!(clock("Asia/Kolkata").zone(), "Asia/Kolkata (UTC+5:30)");
        assert_eq!(clock("America/St_Johns").zone(), "America/St_Johns (UTC-3:30)");
        for unknown in ["UTC", "", "Atlantis/Capital"] {
            assert_eq!(clock(unknown).zone(), "UTC");
        }
        assert_eq!(clock("Europe/Berlin").now(), "03:12:41");
    }
}
