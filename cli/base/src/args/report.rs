//! `tresor report …`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum, ValueHint};

use super::common::parse_label;
use super::needs::{Needs, VaultScope};

/// What can be reported.
#[derive(Debug, Subcommand)]
pub enum ReportVerb {
    Protection(ProtectionArgs),
    Recovery(RecoveryReportArgs),
    Capacity(CapacityArgs),
    Audit(AuditReportArgs),
}

/// How a report is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ReportFormat {
    /// For a terminal
    Table,
    /// One JSON value, like --json
    Json,
    /// One table as CSV, see --table
    Csv,
    /// One file with charts and tables, for a browser or a printer; it has no scripts and loads nothing
    Html,
}

/// What every report takes.
#[derive(Debug, Args)]
pub struct ReportArgs {
    /// The format of the report [default: by the extension of --output, else table]
    #[arg(long, value_enum, value_name = "FORMAT")]
    pub format: Option<ReportFormat>,

    /// Write the report to this file, and replace an existing one [default: standard output]
    #[arg(long, short, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub output: Option<PathBuf>,

    /// With --format csv: the table to write
    #[arg(long, value_name = "NAME")]
    pub table: Option<String>,

    /// Cover this many days before the end [default: 30]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=366), conflicts_with = "since")]
    pub days: Option<u32>,

    /// The beginning: a date in UTC or an RFC 3339 time
    #[arg(long, value_name = "TIME")]
    pub since: Option<String>,

    /// The end, exclusive [default: now]
    #[arg(long, value_name = "TIME")]
    pub until: Option<String>,

    /// Show at most this many rows of a table, or entries of the audit report; 0 means all [default: 50 on a terminal,
    /// else all]
    #[arg(long, value_name = "N")]
    pub limit: Option<usize>,
}

/// Which items a report is about; `--vault` is one of the options of every command.
#[derive(Debug, Args)]
pub struct ReportItemArgs {
    /// Cover only items with this policy
    #[arg(long, value_name = "NAME")]
    pub policy: Option<String>,

    /// Cover only items with this label; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_label)]
    pub labels: Vec<(String, String)>,
}

/// Reports whether every item is protected: state, newest point, late and failed backups, RPO
///
/// The report shows the present states of items, as `tresor status` does. The time window affects only jobs and the
/// RPO. Without --check the exit code is 0 even if items are not safe.
#[derive(Debug, Args)]
pub struct ProtectionArgs {
    #[command(flatten)]
    pub report: ReportArgs,

    #[command(flatten)]
    pub items: ReportItemArgs,

    /// End with exit code 0 only if there are protected items, all of them are ok and undamaged, and the command could
    /// read every vault; else with 1
    #[arg(long)]
    pub check: bool,
}

/// Reports the proof of recovery: each item's last passed drill, with point, checks and time to recover
///
/// The report shows the present state. An item counts as proven if its last pass lies in the time window, and no drill
/// has failed since or is overdue.
#[derive(Debug, Args)]
pub struct RecoveryReportArgs {
    #[command(flatten)]
    pub report: ReportArgs,

    #[command(flatten)]
    pub items: ReportItemArgs,

    /// End with exit code 0 only if an item is proven, and all other protected items are proven or exempt; else with 1
    #[arg(long)]
    pub check: bool,
}

/// Reports how much backups read, and how much they write to stores, by vault, item and day
///
/// The numbers count the data that jobs write to stores. They do not shrink when points expire. The report says which
/// numbers are unknown.
#[derive(Debug, Args)]
pub struct CapacityArgs {
    #[command(flatten)]
    pub report: ReportArgs,

    #[command(flatten)]
    pub items: ReportItemArgs,

    /// The size of a vault's store, such as 10TiB: adds the number of days until it is full
    #[arg(long, value_name = "SIZE", value_parser = tresor_vocabulary::quantity::parse_size)]
    pub capacity: Option<u64>,
}

/// Reports who changed, restored and removed what, and whether the audit trail is complete
///
/// Without --check the exit code is 0 even if the trail is broken. `tresor audit verify` then ends with 3.
#[derive(Debug, Args)]
pub struct AuditReportArgs {
    #[command(flatten)]
    pub report: ReportArgs,

    /// Show only entries with this text in their actor, action or object
    #[arg(long, value_name = "TEXT")]
    pub contains: Option<String>,

    /// End with exit code 3 if the trail is broken
    #[arg(long)]
    pub check: bool,
}

impl ReportVerb {
    pub(super) fn needs(&self) -> Needs<'_> {
        match self {
            Self::Protection(_) | Self::Capacity(_) => Needs::STATE.vaults(VaultScope::All).or_reads(),
            Self::Recovery(_) | Self::Audit(_) => Needs::STATE,
        }
    }
}
