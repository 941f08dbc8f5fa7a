//! Finds time zones by their IANA names, and the moments when their clocks go forward.
//!
//! The host's database comes first, because administrators keep it up to date. The bundled copy, if there is one,
//! supplies the names that the host lacks. Minimal systems have no database, or leave out the older names.

use std::sync::OnceLock;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone, TimeZoneDatabase};

/// A name that no time zone has.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("time zone {name:?} is unknown; use an IANA name such as `Europe/Berlin` or `UTC`")]
pub struct UnknownZone {
    /// As it was given, shortened.
    pub name: String,
}

/// Longest name looked up; the longest in use has 32 characters.
const NAME_MAX: usize = 64;

/// Finds a time zone by name, ignoring case. [`TimeZone::iana_name`] gives the database's spelling.
pub fn find(name: &str) -> Result<TimeZone, UnknownZone> {
    let unknown = || UnknownZone {
        name: name.chars().take(NAME_MAX).collect(),
    };
    // The database also has files that are not real time zones, and a meaningless name could match one.
    let plain = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"/_+-".contains(&byte));
    if name.is_empty() || name.len() > NAME_MAX || !plain || name.starts_with('/') {
        return Err(unknown());
    }
    let zone = jiff::tz::db()
        .get(name)
        .or_else(|_| bundled().get(name))
        .map_err(|_| unknown())?;
    match zone.is_unknown() || zone.iana_name().is_none() {
        true => Err(unknown()),
        false => Ok(zone),
    }
}

/// The names that a person may choose from: `UTC`, and those of the form `Region/City`.
#[doc(hidden)]
pub fn names() -> &'static [String] {
    const REGIONS: [&str; 9] = [
        "Africa",
        "America",
        "Antarctica",
        "Asia",
        "Atlantic",
        "Australia",
        "Europe",
        "Indian",
        "Pacific",
    ];
    static NAMES: OnceLock<Vec<String>> = OnceLock::new();
    NAMES.get_or_init(|| {
        let mut names = Vec::from_iter(bundled().available().map(|name| name.as_str().to_owned()));
        names.retain(|name| {
            name.split_once('/')
                .is_some_and(|(region, _)| REGIONS.contains(&region))
        });
        names.sort();
        names.insert(0, String::from("UTC"));
        names
    })
}

/// Rewrites the UTC timestamps (ending in `Z`) in a text as local times with an offset: `2026-03-11T02:30:00+01:00`.
/// Without a known zone they stay unchanged. Fractions of seconds keep their digits, so that columns stay aligned.
pub fn in_zone(text: &str, zone: &str) -> String {
    let named = find(zone).ok().filter(|zone| zone.iana_name() != Some("UTC"));
    // This host may not know its own zone's name.
    let Some(zone) = named else { return text.to_owned() };
    let there = |word: &str| {
        let time = word.trim_matches(['(', ')', ',', ';', ':', '.']);
        let in_utc = time.strip_suffix('Z')?;
        let moment: Timestamp = time.parse().ok()?;
        let digits = in_utc.rsplit_once('.').map_or(0, |(_, fraction)| fraction.len());
        let shown = format!("{:.digits$}", moment.display_with_offset(zone.to_offset(moment)));
        Some(word.replacen(time, &shown, 1))
    };
    let words = text
        .split(' ')
        .map(|word| there(word).unwrap_or_else(|| word.to_owned()));
    words.collect::<Vec<_>>().join(" ")
}

fn bundled() -> &'static TimeZoneDatabase {
    // Ask only once, because jiff logs each time that there is none.
    static BUNDLED: OnceLock<TimeZoneDatabase> = OnceLock::new();
    BUNDLED.get_or_init(TimeZoneDatabase::bundled)
}

/// The instant of a wall-clock time: the first one if the time occurs twice, or the end of the gap if it is skipped.
/// `None` only at the limits of the supported years.
pub fn first_instant(zone: &TimeZone, wall: DateTime) -> Option<Timestamp> {
    match zone.to_ambiguous_timestamp(wall).offset() {
        AmbiguousOffset::Unambiguous { offset } => offset.to_timestamp(wall).ok(),
        AmbiguousOffset::Fold { before, .. } => before.to_timestamp(wall).ok(),
        AmbiguousOffset::Gap { before, after } => gap_end(zone, wall, before, after),
    }
}

/// The instant at which the clock was put forward over `wall`.
fn gap_end(zone: &TimeZone, wall: DateTime, before: Offset, after: Offset) -> Option<Timestamp> {
    // A clock without the change would show `wall` here. So the change was at this moment or shortly before it.
    let stayed = before.to_timestamp(wall).ok()?;
    let from = stayed.checked_add(jiff::SignedDuration::from_nanos(1)).ok()?;
    // A zone can change its name without its offset. Skip such a change.
    let change = zone.preceding(from).find(|change| change.offset() == after)?;
    Some(change.timestamp())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn zones_are_found_whatever_the_case_and_know_their_name() {
        assert_eq!(find("europe/berlin").unwrap().iana_name(), Some("Europe/Berlin"));
        assert_eq!(find("UTC").unwrap().iana_name(), Some("UTC"));
    }

    #[test]
    fn an_unknown_zone_is_refused_by_name() {
        for name in [
            "",
            "Europe/Berln",
            "../../etc/passwd",
            "/etc/localtime",
            "Etc/Unknown",
            "+02:00",
            "Europe/Berlin\0",
        ] {
            let error = find(name).unwrap_err();
            assert_eq!(error.name, name);
            assert!(error.to_string().contains("IANA"), "{error}");
        }
        assert_eq!(find(&"x".repeat(1000)).unwrap_err().name.len(), NAME_MAX);
    }

    #[test]
    fn a_wall_clock_means_its_first_instant_or_the_end_of_its_gap() {
        for (zone, wall, instant) in [
            ("Europe/Berlin", "2026-03-29T01:59", "2026-03-29T00:59:00Z"),
            ("Europe/Berlin", "2026-03-29T02:00", "2026-03-29T01:00:00Z"),
            ("Europe/Berlin", "2026-03-29T02:59", "2026-03-29T01:00:00Z"),
            ("Europe/Berlin", "2026-03-29T03:00", "2026-03-29T01:00:00Z"),
            ("Europe/Berlin", "2026-10-25T02:30", "2026-10-25T00:30:00Z"),
            ("Europe/Berlin", "2026-10-25T03:00", "2026-10-25T02:00:00Z"),
            ("America/New_York", "2026-03-08T02:30", "2026-03-08T07:00:00Z"),
            ("America/New_York", "2026-11-01T01:30", "2026-11-01T05:30:00Z"),
            // Half an hour of daylight saving.
            ("Australia/Lord_Howe", "2026-10-04T02:15", "2026-10-03T15:30:00Z"),
            ("Australia/Lord_Howe", "2026-04-05T01:45", "2026-04-04T14:45:00Z"),
            // The 30th of December 2011 does not exist.
            ("Pacific/Apia", "2011-12-30T12:00", "2011-12-30T10:00:00Z"),
            ("Asia/Kathmandu", "2026-06-01T05:45", "2026-06-01T00:00:00Z"),
            // Clocks put forward at midnight: the day begins at one.
            ("Africa/Cairo", "2026-04-24T00:30", "2026-04-23T22:00:00Z"),
        ] {
            let instant: Timestamp = instant.parse().unwrap();
            assert_eq!(
                first_instant(&find(zone).unwrap(), wall.parse().unwrap()),
                Some(instant),
                "{zone} {wall}"
            );
        }
    }

    #[test]
    fn times_are_told_by_the_clocks_of_the_zone_that_a_policy_names() {
        let said = "late since 2026-07-10T00:30:00Z (9 h); due by 2026-03-10T23:30:00.25Z.";
        let there = "late since 2026-07-10T02:30:00+02:00 (9 h); due by 2026-03-11T00:30:00.25+01:00.";
        assert_eq!(in_zone(said, "Europe/Berlin"), there);
        for zone in ["UTC", "", "Atlantis/Capital"] {
            assert_eq!(in_zone(said, zone), said, "{zone}");
        }
        assert_eq!(
            in_zone("2026-03-10T12:00:01.000Z", "Asia/Tokyo"),
            "2026-03-10T21:00:01.000+09:00"
        );
        let file = "/2026-03-10T12:00:00Z is missing";
        assert_eq!(in_zone(file, "Asia/Tokyo"), file, "it is called as it is called");
    }
}
