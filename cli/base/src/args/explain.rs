//! `tresor explain`.

use clap::Args;
use tresor_vocabulary::values::Explainable;

/// Explains why a job waits or failed, an item is late, or a point stays or expires
#[derive(Debug, Args)]
pub struct ExplainArgs {
    /// What to explain
    #[arg(value_name = "KIND", value_parser = Explainable::WORDS)]
    pub kind: String,

    /// A job's number, an item's name, or a point, named as in every command
    #[arg(value_name = "NAME")]
    pub name: String,
}
