//! Checks fields of messages: times, spans, ids, paths and URLs. Each refusal names the field and the rule.

use std::time::Duration;

use jiff::Timestamp;
use jiff::civil;
use jiff::tz::TimeZone;
use tresor_coordinator_schedule::words::{parse_span, span_text as short_span_text};
use tresor_coordinator_state::entry::{IdempotencyKey, Time};
pub use tresor_proto::some;

use super::error::{RequestError, shown};

/// Longest validity, age or jitter. A hundred years restricts nobody, and cannot overflow.
const SPAN_MAX_MS: i64 = 100 * 366 * DAY_MS;
const DAY_MS: i64 = 24 * 3600 * 1000;
/// The image formats that a request can name.
pub(crate) const FORMATS: [&str; 7] = ["raw", "qcow2", "vhdx", "vhd", "vhd-fixed", "vmdk", "vdi"];
/// Longest path, bytes: the Linux limit.
const PATH_MAX: usize = 4096;

pub fn key(bytes: &[u8]) -> Result<IdempotencyKey, RequestError> {
    bytes
        .try_into()
        .map_err(|_| RequestError::invalid("idempotency_key", "must have 16 bytes, drawn at random for each change"))
}

/// Parses a time to the last instant that it covers: RFC 3339, or a date with an optional time in `zone`. A date alone covers the whole day.
///
/// A time that a clock change repeats gives the later instant. A skipped time gives the instant after the gap.
pub fn parse_moment(text: &str, zone: &TimeZone) -> Option<Timestamp> {
    let text = text.trim();
    if let Ok(moment) = text.parse::<Timestamp>() {
        return Some(moment);
    }
    // With the name of a zone: 2026-11-22T03:00[Europe/Berlin].
    if let Ok(moment) = text.parse::<jiff::Zoned>() {
        return Some(moment.timestamp());
    }
    let end = if let Ok(date) = civil::Date::strptime("%Y-%m-%d", text) {
        date.at(23, 59, 59, 999_999_999)
    } else {
        let spaced = text.replacen('T', " ", 1);
        match civil::DateTime::strptime("%Y-%m-%d %H:%M", &spaced) {
            Ok(minute) => minute.date().at(minute.hour(), minute.minute(), 59, 999_999_999),
            Err(_) => {
                let second = civil::DateTime::strptime("%Y-%m-%d %H:%M:%S", &spaced).ok()?;
                let date = second.date();
                date.at(second.hour(), second.minute(), second.second(), 999_999_999)
            }
        }
    };
    zone.to_ambiguous_timestamp(end).later().ok()
}

/// Like [`parse_moment`], for a time that selects a point. Lists show whole seconds, so a time without a fraction covers its second.
#[doc(hidden)]
pub fn parse_point_time(text: &str, zone: &TimeZone) -> Option<Timestamp> {
    let moment = parse_moment(text, zone)?;
    match text.contains(['.', ',']) {
        true => Some(moment),
        false => Timestamp::new(moment.as_second(), 999_999_999).ok(),
    }
}

pub(crate) const MOMENT_RULE: &str = "must be RFC 3339, or a date with or without a time: 2026-11-22, 2026-11-22 03:00";

/// Parses a future time, such as a keep-until date. Empty: none. A date alone means the end of that day in UTC.
pub fn future(field: &str, text: &str, now: Time) -> Result<Option<Time>, RequestError> {
    if text.is_empty() {
        return Ok(None);
    }
    let moment = parse_moment(text, &TimeZone::UTC).ok_or_else(|| RequestError::invalid(field, MOMENT_RULE))?;
    let moment = Time::from(moment);
    if moment <= now {
        let rule = format!("has passed; it is {now} now");
        return Err(RequestError::invalid(field, rule));
    }
    Ok(Some(moment))
}

/// Parses a duration into milliseconds: `5d`, `26h`, `1h30m`, `30s`. Empty: none.
pub fn span(field: &'static str, text: &str) -> Result<Option<i64>, RequestError> {
    let text = text.trim();
    if text.is_empty() {
        return Ok(None);
    }
    let rule = || {
        RequestError::invalid(
            field,
            "must be a whole number with a unit, d, h, m or s, greater units first: 26h",
        )
    };
    let (days, rest) = match text.split_once(['d', 'D']) {
        Some((days, rest)) if days.len() <= 6 && days.bytes().all(|byte| byte.is_ascii_digit()) => {
            (days.parse::<i64>().map_err(|_| rule())?, rest)
        }
        Some(_) => return Err(rule()),
        None => (0, text),
    };
    let rest = match rest {
        "" => Duration::ZERO,
        rest => parse_span(field, rest, "26h").map_err(|_| rule())?,
    };
    let rest = i64::try_from(rest.as_millis()).unwrap_or(i64::MAX);
    let span = rest.saturating_add(days * DAY_MS);
    if span > SPAN_MAX_MS {
        return Err(RequestError::invalid(field, "must be a hundred years at most"));
    }
    Ok(Some(span))
}

/// Formats a duration so that [`span`] parses it; empty for 0.
pub(crate) fn span_text(milliseconds: i64) -> String {
    match u64::try_from(milliseconds) {
        Err(_) | Ok(0) => String::new(),
        Ok(span) if milliseconds % DAY_MS == 0 => format!("{}d", span / DAY_MS.unsigned_abs()),
        Ok(span) => short_span_text(Duration::from_millis(span)),
    }
}

/// Formats a time for the wire; empty: none.
pub fn time_text(time: Option<Time>) -> String {
    time.map(|time| time.to_string()).unwrap_or_default()
}

pub fn line(field: &str, text: String, bytes_max: usize) -> Result<String, RequestError> {
    if text.len() > bytes_max || text.chars().any(char::is_control) {
        let rule = format!("must have at most {bytes_max} bytes and no control characters");
        return Err(RequestError::invalid(field, rule));
    }
    Ok(text)
}

/// The IANA name of the time zone `name`, or of `home` if `name` is empty.
pub fn zone(field: &str, name: &str, home: &str) -> Result<String, RequestError> {
    let name = Some(name.trim()).filter(|name| !name.is_empty());
    let zone = tresor_vocabulary::zone::find(name.unwrap_or(home));
    let zone = zone.map_err(|error| RequestError::invalid(field, error.to_string()))?;
    Ok(zone.iana_name().unwrap_or("UTC").to_owned())
}

/// Checks an image format; empty: by the extension.
pub fn format(field: &str, text: &str) -> Result<String, RequestError> {
    if text.is_empty() || FORMATS.contains(&text) {
        return Ok(text.to_owned());
    }
    Err(RequestError::invalid(
        field,
        format!("must be one of {}, or empty: by the extension", FORMATS.join(", ")),
    ))
}

/// Checks a chunking profile, as named in a vault's header; empty: the default.
pub fn profile(text: &str) -> Result<String, RequestError> {
    match text {
        "" => Ok(String::new()),
        text => one_of("profile", text, &["grain-32k", "grain-64k", "fixed-64k"]),
    }
}

/// Requires an absolute path, because a relative one would depend on the worker's working directory.
pub fn path(field: &str, text: &str) -> Result<String, RequestError> {
    if !text.starts_with('/') || text.len() > PATH_MAX || text.contains('\0') {
        let rule = format!("must be a path from the root of at most {PATH_MAX} bytes");
        return Err(RequestError::invalid(field, rule));
    }
    Ok(text.to_owned())
}

/// Checks a disk's source: an absolute path, or the URL of an export such as `nbd://host/export`.
pub(crate) fn disk_path(field: &str, text: &str) -> Result<String, RequestError> {
    let is_url = text.starts_with("nbd://") || text.starts_with("nbd+unix://");
    match is_url && text.len() <= PATH_MAX && !text.chars().any(char::is_control) {
        true => Ok(text.to_owned()),
        false => path(field, text).map_err(|_| {
            let rule = format!("must be a path from the root, or nbd://…, of at most {PATH_MAX} bytes");
            RequestError::invalid(field, rule)
        }),
    }
}

/// Schemes of stores. `memory` is shared inside one process, for tests.
const SCHEMES: [&str; 5] = ["file", "s3", "az", "gs", "memory"];
/// Longest URL of a store, bytes.
const URL_MAX: usize = 2048;

/// Normalises a store URL to `s3://bucket/prefix`, so that one location has one spelling. Refuses credentials, which would end up in the log.
pub fn store_url(field: &str, text: &str) -> Result<String, RequestError> {
    let wrong = |rule: &str| RequestError::invalid(field, rule);
    if text.len() > URL_MAX || text.chars().any(|c| c.is_control() || c.is_whitespace()) {
        return Err(wrong("must be a URL of at most 2048 bytes without spaces"));
    }
    let (scheme, rest) = text
        .split_once("://")
        .filter(|(scheme, _)| SCHEMES.contains(scheme))
        .ok_or_else(|| {
            wrong("must be file:///DIRECTORY, s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or gs://BUCKET/PREFIX")
        })?;
    if rest.contains(['?', '#']) {
        return Err(wrong(
            "must end with the path; parameters belong into the workers' configuration",
        ));
    }
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    if host.contains('@') {
        return Err(wrong("must not contain credentials; each worker has its own"));
    }
    if host.contains(':') {
        return Err(wrong(
            "must not contain a port; it belongs to the endpoint in the workers' configuration",
        ));
    }
    let path = path.trim_end_matches('/');
    match (scheme, host, path) {
        ("file", "", "") => Err(wrong("must name a directory: file:///DIRECTORY")),
        ("file", "", path) => Ok(format!("file://{path}")),
        ("file", ..) => Err(wrong("must name a directory from the root: file:///DIRECTORY")),
        (_, "", _) => Err(wrong("must name a bucket")),
        (scheme, host, path) => Ok(format!("{scheme}://{host}{path}")),
    }
}

pub fn one_of(field: &str, text: &str, words: &[&str]) -> Result<String, RequestError> {
    match words.contains(&text) {
        true => Ok(text.to_owned()),
        false => Err(not_one_of(field, text, words)),
    }
}

/// The error for a word outside its closed set.
#[doc(hidden)]
pub fn not_one_of(field: &str, text: &str, words: &[&str]) -> RequestError {
    RequestError::invalid(field, format!("{:?} is not one of {}", shown(text), words.join(", ")))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn at(text: &str) -> Time {
        text.parse::<Timestamp>().unwrap().into()
    }

    #[test]
    fn a_key_has_16_bytes() {
        assert_eq!(key(&[3; 16]).unwrap(), [3; 16]);
        for wrong in [vec![], vec![1; 15], vec![1; 17]] {
            assert!(key(&wrong).unwrap_err().to_string().starts_with("idempotency_key"));
        }
    }

    #[test]
    fn dates_and_minutes_are_meant_whole() {
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        for (text, moment) in [
            ("2026-11-22T03:00:00Z", "2026-11-22T03:00:00Z"),
            ("2026-11-22T03:00:00+01:00", "2026-11-22T02:00:00Z"),
            ("2026-11-22", "2026-11-22T22:59:59.999Z"),
            ("2026-11-22 03:00", "2026-11-22T02:00:59.999Z"),
            ("2026-11-22T03:00", "2026-11-22T02:00:59.999Z"),
            ("2026-11-22 03:00:07", "2026-11-22T02:00:07.999Z"),
            // Twice on that day: the later one.
            ("2026-10-25 02:30", "2026-10-25T01:30:59.999Z"),
        ] {
            assert_eq!(parse_moment(text, &berlin).map(Time::from), Some(at(moment)), "{text}");
        }
        for wrong in ["", "tomorrow", "2026-13-01", "2026-11-22 25:00", "22.11.2026"] {
            assert_eq!(parse_moment(wrong, &berlin), None, "{wrong}");
        }
    }

    #[test]
    fn what_is_kept_is_kept_until_a_moment_to_come() {
        let now = at("2026-11-22T12:00:00Z");
        assert_eq!(future("keep_until", "", now).unwrap(), None);
        let today = future("keep_until", "2026-11-22", now).unwrap();
        assert_eq!(today, Some(at("2026-11-22T23:59:59.999Z")), "today is not over");
        for wrong in ["2026-11-21", "2026-11-22T12:00:00Z", "soon"] {
            assert!(
                future("keep_until", wrong, now)
                    .unwrap_err()
                    .to_string()
                    .starts_with("keep_until: ")
            );
        }
    }

    #[test]
    fn spans_are_read_as_they_are_written() {
        for (text, milliseconds, shown) in [
            ("5d", 5 * DAY_MS, "5d"),
            ("26h", 26 * 3_600_000, "26h"),
            ("1d12h", 36 * 3_600_000, "36h"),
            ("48h", 48 * 3_600_000, "2d"),
            (" 90m ", 5_400_000, "1h30m"),
            ("30s", 30_000, "30s"),
        ] {
            assert_eq!(span("valid", text).unwrap(), Some(milliseconds), "{text}");
            assert_eq!(span_text(milliseconds), shown);
            assert_eq!(span("valid", shown).unwrap(), Some(milliseconds));
        }
        assert_eq!(span("valid", "").unwrap(), None);
        assert_eq!(span_text(0), "");
        for wrong in [
            "5",
            "d",
            "-1d",
            "1.5d",
            "5d3",
            "1h1d",
            "9999999d",
            "99999999999999999999h",
            "40000d",
            "5 d",
        ] {
            assert!(span("valid", wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn one_place_has_one_url_and_no_secrets() {
        for (text, url) in [
            ("s3://bucket", "s3://bucket"),
            ("s3://bucket/", "s3://bucket"),
            ("s3://bucket/a/b/", "s3://bucket/a/b"),
            ("file:///srv/store/", "file:///srv/store"),
            ("gs://b/p", "gs://b/p"),
        ] {
            assert_eq!(store_url("url", text).unwrap(), url);
        }
        for wrong in [
            "",
            "bucket",
            "ftp://x",
            "S3://bucket",
            "s3://",
            "s3:///x",
            "file://",
            "file:///",
            "file://host/x",
            "s3://key:secret@bucket",
            "s3://bucket:9000/x",
            "s3://bucket?key=1",
            "s3://a b",
            &format!("s3://{}", "b".repeat(3000)),
        ] {
            let error = store_url("url", wrong).unwrap_err().to_string();
            assert!(
                error.starts_with("url: ") && !error.contains("secret"),
                "{wrong}: {error}"
            );
        }
    }

    #[test]
    fn paths_are_from_the_root() {
        assert!(path("path", "/srv/web.qcow2").is_ok());
        assert!(disk_path("path", "nbd://host:10809/disk").is_ok());
        for wrong in ["", "web.qcow2", "./x", "/a\0b", "nbd://a\nb", "http://x/y"] {
            assert!(disk_path("path", wrong).is_err(), "{wrong:?}");
        }
        assert!(path("path", "nbd://host/x").is_err(), "a restore writes files");
    }
}
