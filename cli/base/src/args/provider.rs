//! `tresor provider …`.

use clap::{Args, Subcommand};

/// What can be done with providers.
#[derive(Debug, Subcommand)]
pub enum ProviderVerb {
    /// Lists the providers, and the workers that have them
    List,
    Check(ProviderCheckArgs),
    /// Runs the built-in provider for Ceph RBD. Guards start it
    #[command(hide = true)]
    Rbd,
}

/// Tests a provider of this host against the rules, and overwrites the disks of a test machine
///
/// The command prints a line for each rule, and stops at the first one that fails. If the provider cannot change disks,
/// the command asks you to.
#[derive(Debug, Args)]
pub struct ProviderCheckArgs {
    /// The provider
    #[arg(value_name = "NAME")]
    pub provider: String,
    /// The test machine: its id or name. Its disks need 8 MiB to 64 GiB
    #[arg(long, value_name = "MACHINE")]
    pub machine: String,
    /// Do not ask before overwriting the machine
    #[arg(long)]
    pub yes: bool,
}

pub(super) fn parse_provided(text: &str) -> Result<String, String> {
    tresor_vocabulary::provider::split(text)
        .map(|_| text.to_owned())
        .map_err(|rule| format!("it {rule}"))
}
