//! `tresor support-bundle`.

use std::path::PathBuf;

use clap::{Args, ValueHint};

/// Writes one file for a bug report, without secrets
///
/// The file has settings, versions, logs, metrics and the cluster's state.
/// If something is missing, the file says so. It is a tar archive, compressed with zstd. Look into it before you send
/// it: tar --zstd -tvf FILE.
#[derive(Debug, Args)]
pub struct SupportBundleArgs {
    /// The file to write [default: tresor-support-DATE.tar.zst in this directory]
    #[arg(long, short, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub output: Option<PathBuf>,

    /// Include logs and failed jobs from this period before now: 30m, 24h, 7d
    #[arg(long, value_name = "SPAN", default_value = "24h", value_parser = parse_span)]
    pub since: i64,

    /// Replace the names of items, vaults, policies, hosts, VMs, disks and stores with pseudonyms
    ///
    /// A name has the same pseudonym in every bundle of this home, so that you can compare two bundles.
    #[arg(long)]
    pub anonymous: bool,

    /// Also include the metrics of these workers and coordinators: HOST:PORT; may be repeated
    #[arg(long = "metrics-of", value_name = "HOST:PORT")]
    pub metrics_of: Vec<String>,
}

/// The longest span in days. Logs older than a year do not help support.
const DAYS_MAX: i64 = 366;

/// Parses `30m`, `24h` or `7d` into seconds.
fn parse_span(text: &str) -> Result<i64, String> {
    let wrong = || format!("{text:?} is not a time span; write for instance 30m, 24h or 7d, up to {DAYS_MAX}d");
    let unit = match text.chars().last() {
        Some('m') => 60,
        Some('h') => 3600,
        Some('d') => 86_400,
        _ => return Err(wrong()),
    };
    let number: i64 = text[..text.len() - 1].parse().map_err(|_| wrong())?;
    let span = number.checked_mul(unit).ok_or_else(wrong)?;
    match span {
        60.. if span <= DAYS_MAX * 86_400 => Ok(span),
        _ => Err(wrong()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_has_a_unit_and_a_bound() {
        assert_eq!(parse_span("24h"), Ok(86_400));
        assert_eq!(parse_span("30m"), Ok(1800));
        assert_eq!(parse_span("7d"), Ok(604_800));
        for wrong in ["", "24", "h", "-1h", "0h", "1.5h", "400d", "9999999999999999999d", "1ä"] {
            assert!(parse_span(wrong).is_err(), "{wrong}");
        }
    }
}
