//! Parsers and bounds of some settings.

use std::time::Duration;

use super::address::Target;
use crate::args::LogFormat;

const CORES_MAX: usize = 1024;
/// The zstd levels that are worth their CPU time.
const COMPRESSION_LEVELS: std::ops::RangeInclusive<i32> = 1..=19;
/// The upper bound of `cluster_patience`: nobody waits at a terminal for more than an hour.
const PATIENCE_MAX: Duration = Duration::from_secs(3600);

pub(super) fn parse_log_format(word: &str) -> Result<LogFormat, String> {
    [LogFormat::Human, LogFormat::Json]
        .into_iter()
        .find(|format| format.name() == word)
        .ok_or_else(|| format!("{word:?} is neither human nor json"))
}

pub(super) fn parse_cores(text: &str) -> Result<usize, String> {
    let cores = text.parse().map_err(|_| format!("{text:?} is not a number of cores"))?;
    check_cores(cores).map(|()| cores)
}

pub(super) fn check_cores(cores: usize) -> Result<(), String> {
    if (1..=CORES_MAX).contains(&cores) {
        Ok(())
    } else {
        Err(format!("{cores} cores: use 1 to {CORES_MAX}"))
    }
}

pub(super) fn parse_level(text: &str) -> Result<i32, String> {
    let level = text.parse().map_err(|_| format!("{text:?} is not a level"))?;
    check_level(level).map(|()| level)
}

pub(super) fn check_level(level: i32) -> Result<(), String> {
    let (first, last) = (COMPRESSION_LEVELS.start(), COMPRESSION_LEVELS.end());
    if COMPRESSION_LEVELS.contains(&level) {
        Ok(())
    } else {
        Err(format!("level {level}: use {first} to {last}"))
    }
}

pub(super) fn parse_target(text: &str) -> Result<Target, String> {
    text.parse()
}

pub(super) fn parse_patience(text: &str) -> Result<Duration, String> {
    let parsed: jiff::SignedDuration = text
        .parse()
        .map_err(|_| format!("{text:?} is not a duration; write for instance \"30s\""))?;
    match Duration::try_from(parsed) {
        Ok(patience) if patience <= PATIENCE_MAX => Ok(patience),
        _ => Err(format!("{text:?}: use 0 s to 1 h")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patience_is_bounded() {
        for (text, seconds) in [
            ("30s", Some(30)),
            ("0s", Some(0)),
            ("1h", Some(3600)),
            ("2h", None),
            ("-1s", None),
            ("30", None),
        ] {
            assert_eq!(parse_patience(text).ok(), seconds.map(Duration::from_secs), "{text}");
        }
    }
}
