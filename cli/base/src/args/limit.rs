//! `tresor limit …`.

use clap::{Args, Subcommand};

use super::common::word_of;
use super::needs::{Needs, NodeCreation};

/// What can be done with limits.
#[derive(Debug, Subcommand)]
pub enum LimitVerb {
    Set(LimitSetArgs),
    /// Lists the limits, and the values that apply now
    List,
    Remove(LimitRemoveArgs),
}

/// The kinds of resource that a limit can apply to, with their help.
const LIMITED: [(&str, &str); 4] = [
    (
        "store",
        "A store, for all workers together: a vault's name, or a URL, which covers all stores below it",
    ),
    ("worker", "One worker"),
    ("host", "The disks of a host, for all its workers together"),
    ("job", "One job, until it ends"),
];

/// Limits the bandwidth, request rate or concurrency of a store, worker, host or job; running jobs adapt within a second
///
/// --when makes a rule for some hours, in addition to the rule for all other hours. A rule limits only the values that
/// you name. It replaces an earlier rule for the same hours.
#[derive(Debug, Args)]
pub struct LimitSetArgs {
    /// What the limit is for
    #[arg(value_name = "KIND", value_parser = word_of(LIMITED))]
    pub of: String,

    /// The store's vault or URL, the worker, the host, or the job's number
    #[arg(value_name = "NAME")]
    pub name: String,

    /// Upload bandwidth to the store, or for a host the read rate of its disks: 50MB/s, 20MiB/s, 400Mbit/s
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    pub upload: Option<u64>,

    /// Download bandwidth from the store, or for a host the write rate of its disks
    #[arg(long, value_name = "RATE", value_parser = parse_rate)]
    pub download: Option<u64>,

    /// Requests per second: 100/s
    #[arg(long, value_name = "RATE", value_parser = parse_requests)]
    pub requests: Option<u32>,

    /// Concurrent jobs, or for a job its concurrent requests
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub concurrency: Option<u32>,

    /// Limit only in these hours: "mon-fri 08:00-18:00"; may be repeated
    #[arg(long = "when", value_name = "TEXT")]
    pub windows: Vec<String>,

    /// The time zone of the hours, by its IANA name: Europe/Berlin [default: the coordinator's]
    #[arg(long, value_name = "ZONE", requires = "windows")]
    pub zone: Option<String>,
}

/// What one command may use of its store.
#[derive(Debug, Clone, Copy, Default, Args)]
pub struct OwnLimitArgs {
    /// Limit the upload bandwidth to the store: 50MB/s, 20MiB/s, 400Mbit/s
    #[arg(long, value_name = "RATE", value_parser = parse_own_rate)]
    pub limit_upload: Option<u64>,

    /// Limit the download bandwidth from the store
    #[arg(long, value_name = "RATE", value_parser = parse_own_rate)]
    pub limit_download: Option<u64>,
}

/// Removes a limit, or one of its rules; waiting jobs continue at once
#[derive(Debug, Args)]
pub struct LimitRemoveArgs {
    /// What the limit is for
    #[arg(value_name = "KIND", value_parser = word_of(LIMITED))]
    pub of: String,

    /// The store's vault or URL, the worker, the host, or the job's number
    #[arg(value_name = "NAME")]
    pub name: String,

    /// Remove only the rule for these hours
    #[arg(long = "when", value_name = "TEXT")]
    pub windows: Vec<String>,

    /// Remove only the rule without hours
    #[arg(long, conflicts_with = "windows")]
    pub always: bool,
}

/// Rate units, in bytes per second, as `value / divisor`. Bits are written with a small b, as providers do.
const UNITS: [(&str, u64, u64); 14] = [
    ("KB", 1000, 1),
    ("MB", 1_000_000, 1),
    ("GB", 1_000_000_000, 1),
    ("KiB", 1 << 10, 1),
    ("MiB", 1 << 20, 1),
    ("GiB", 1 << 30, 1),
    ("TB", 1_000_000_000_000, 1),
    ("TiB", 1 << 40, 1),
    ("B", 1, 1),
    ("kB", 1000, 1),
    ("kbit", 1000, 8),
    ("Mbit", 1_000_000, 8),
    ("Gbit", 1_000_000_000, 8),
    ("bit", 1, 8),
];

/// A rate such as `50MB/s`.
fn parse_rate(text: &str) -> Result<u64, String> {
    let amount = text.trim().strip_suffix("/s").and_then(parse_amount);
    amount.ok_or_else(|| format!("{text:?} is not a rate; write for instance 50MB/s, 20MiB/s or 400Mbit/s"))
}

/// Parses a rate that is high enough for a transfer to finish. The coordinator requires the same minimum for its limits.
fn parse_own_rate(text: &str) -> Result<u64, String> {
    match parse_rate(text)? {
        0..1000 => Err(String::from("the lowest rate is 1kB/s")),
        rate => Ok(rate),
    }
}

/// Parses a size such as `4GiB`.
pub(super) fn parse_memory(text: &str) -> Result<u64, String> {
    let amount = Some(text.trim()).filter(|text| !text.ends_with("bit"));
    amount
        .and_then(parse_amount)
        .ok_or_else(|| format!("{text:?} is not a size; write for instance 4GiB"))
}

fn parse_amount(text: &str) -> Option<u64> {
    let split = text.find(|c: char| !c.is_ascii_digit() && c != '.')?;
    let (number, unit) = text.split_at(split);
    let (_, factor, divisor) = UNITS.iter().find(|(name, ..)| *name == unit.trim())?;
    let (whole, part) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() || whole.len() > 12 || part.len() > 3 || part.contains('.') {
        return None;
    }
    let thousandths: u64 = format!("{whole}{part:0<3}").parse().ok()?;
    let bytes = u128::from(thousandths) * u128::from(*factor) / u128::from(*divisor) / 1000;
    u64::try_from(bytes).ok()
}

/// `100/s`, or the number alone.
fn parse_requests(text: &str) -> Result<u32, String> {
    let number = text.trim();
    let number = number.strip_suffix("/s").unwrap_or(number);
    match number.parse() {
        Ok(0) | Err(_) => Err(format!(
            "{text:?} is not a number of requests a second; write for instance 100/s"
        )),
        Ok(requests) => Ok(requests),
    }
}

impl LimitVerb {
    pub(super) fn needs(&self) -> Needs<'_> {
        match self {
            Self::Set(_) => Needs::STATE.founds(NodeCreation::ByTheWay),
            _ => Needs::STATE,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_have_units_and_are_per_second() {
        for (text, bytes) in [
            ("50MB/s", 50_000_000),
            ("20MiB/s", 20 << 20),
            ("400Mbit/s", 50_000_000),
            ("1.5 GB/s", 1_500_000_000),
            ("0.25kB/s", 250),
            ("9bit/s", 1),
        ] {
            assert_eq!(parse_rate(text), Ok(bytes), "{text}");
        }
        for wrong in [
            "",
            "50",
            "50MB",
            "MB/s",
            "50 M/s",
            "-1MB/s",
            "1.2.3MB/s",
            "50mb/s",
            "99999999999999GB/s",
        ] {
            assert!(parse_rate(wrong).is_err(), "{wrong}");
        }
        assert_eq!(parse_own_rate("1kB/s"), Ok(1000));
        assert!(parse_own_rate("999B/s").is_err() && parse_own_rate("fast").is_err());
        assert_eq!(parse_memory("4GiB"), Ok(4 << 30));
        assert!(parse_memory("4Gbit").is_err() && parse_memory("4GiB/s").is_err());
        assert_eq!(parse_requests("100/s"), Ok(100));
        assert_eq!(parse_requests("7"), Ok(7));
        assert!(parse_requests("0/s").is_err() && parse_requests("many").is_err());
    }
}
