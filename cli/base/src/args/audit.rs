//! `tresor audit …`.

use clap::{Args, Subcommand};

use super::common::CountArgs;

/// What can be done with the audit trail.
#[derive(Debug, Subcommand)]
pub enum AuditVerb {
    List(AuditListArgs),
    /// Checks that no entry of the audit trail is missing or changed; exit code 3 if one is
    Verify,
    /// Prints all entries as JSON lines, oldest first, and then each new one; for a log collector
    Follow {
        /// Keep the next entry's number in this file, and continue from there after a restart
        #[arg(long, value_name = "FILE", value_hint = clap::ValueHint::FilePath)]
        cursor: Option<std::path::PathBuf>,
    },
}

/// Lists who changed and restored what, newest first
#[derive(Debug, Args)]
pub struct AuditListArgs {
    /// Show only entries with this text in their actor, action or object
    #[arg(value_name = "TEXT")]
    pub contains: Option<String>,

    #[command(flatten)]
    pub limit: CountArgs,
}
