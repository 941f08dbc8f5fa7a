//! `tresor limit …`.

use clap::{Args, Subcommand};
use tresor_vocabulary::quantity::parse_rate;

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

    /// The time zone of the hours, by its IANA name: Europe/Berlin [default: the cluster's]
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

/// Parses a rate that is high enough for a transfer to finish. The coordinator requires the same minimum for its limits.
fn parse_own_rate(text: &str) -> Result<u64, String> {
    match parse_rate(text)? {
        0..1000 => Err(String::from("the lowest rate is 1kB/s")),
        rate => Ok(rate),
    }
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
        assert_eq!(tresor_vocabulary::quantity::parse_size("4GiB"), Ok(4 << 30));
        assert!(
            tresor_vocabulary::quantity::parse_size("4Gbit").is_err()
                && tresor_vocabulary::quantity::parse_size("4GiB/s").is_err()
        );
        assert_eq!(parse_requests("100/s"), Ok(100));
        assert_eq!(parse_requests("7"), Ok(7));
        assert!(parse_requests("0/s").is_err() && parse_requests("many").is_err());
    }
}
