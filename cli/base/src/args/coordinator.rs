//! `tresor coordinator …`.

use clap::{Args, Subcommand};

use super::needs::Needs;

/// What can be done with coordinators.
#[derive(Debug, Subcommand)]
pub enum CoordinatorVerb {
    Start(super::CoordinatorStartArgs),
    /// Lists the coordinators: which one leads, how up to date each is, and whether its clock is right
    List,
    Remove(CoordinatorNameArgs),
    /// Transfers leadership to another coordinator, so that you can stop this one
    Transfer {
        /// The new leader [default: the most up-to-date coordinator]
        #[arg(long, value_name = "NAME")]
        to: Option<String>,
    },
}

/// Removes a coordinator from the cluster permanently, and refuses its certificate
#[derive(Debug, Args)]
pub struct CoordinatorNameArgs {
    /// The coordinator
    #[arg(value_name = "NAME")]
    pub name: String,

    /// Do not ask
    #[arg(long)]
    pub yes: bool,
}

impl CoordinatorVerb {
    pub(super) fn needs(&self) -> Needs<'_> {
        match self {
            Self::Start(_) => Needs::NOTHING,
            _ => Needs::STATE,
        }
    }
}
