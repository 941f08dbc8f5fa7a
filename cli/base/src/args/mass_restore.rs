//! `tresor mass-restore …`.

use clap::{Args, Subcommand};

use super::common::DetachArgs;
use super::needs::{Needs, VaultScope};

/// What can be done with mass restores.
#[derive(Debug, Subcommand)]
pub enum MassRestoreVerb {
    /// Lists the mass restores on record, newest first
    List,
    /// Shows each item of a mass restore, with its host and its state
    Show(MassRestoreIdArgs),
    /// Shows the progress of a mass restore until it ends; the exit code is that of its worst job
    Watch(MassRestoreIdArgs),
    /// Repeats the items that have failed or were cancelled
    Retry {
        #[command(flatten)]
        id: MassRestoreIdArgs,

        /// Spread them over these hosts. A VM that may have started stays on its host [default: the same hosts]
        #[arg(long = "worker", value_name = "HOST,HOST", value_delimiter = ',')]
        hosts: Vec<String>,

        #[command(flatten)]
        detach: DetachArgs,
    },
    /// Cancels the open jobs of a mass restore, and unpins its points
    Cancel {
        /// The number of the mass restore
        #[arg(value_name = "NUMBER")]
        id: u64,
    },
}

/// One mass restore.
#[derive(Debug, Args)]
pub struct MassRestoreIdArgs {
    /// The number of the mass restore [default: the newest]
    #[arg(value_name = "NUMBER")]
    pub id: Option<u64>,
}

impl MassRestoreVerb {
    pub(super) fn needs(&self) -> Needs<'_> {
        match self {
            Self::Watch(_) => Needs::WORKER.named("mass-restore"),
            Self::Retry { .. } => Needs::WORKER.named("mass-restore").vaults(VaultScope::There(None)),
            Self::List | Self::Show(_) | Self::Cancel { .. } => Needs::STATE.named("mass-restore"),
        }
    }
}
