//! `tresor provider …`.

use clap::{Args, Subcommand};
use tresor_vocabulary::ids::is_name;

use super::common::parse_label;

/// What can be done with providers.
#[derive(Debug, Subcommand)]
pub enum ProviderVerb {
    Add(ProviderAddArgs),
    /// Lists the providers, and the workers that have them
    List,
    Check(ProviderCheckArgs),
    /// Runs the built-in provider for Ceph RBD. Guards start it
    #[command(hide = true)]
    Rbd,
}

/// Gives this host's worker a provider, and checks that it reaches its platform
///
/// The command writes /etc/tresor/providers/NAME.toml, and needs root. It removes that file again if the check fails.
/// Write secrets into the file yourself, because others can see a command line.
#[derive(Debug, Args)]
pub struct ProviderAddArgs {
    /// Its name, which must mean the same platform on all workers
    #[arg(value_name = "NAME")]
    pub provider: String,
    /// A shipped provider such as openstack or rbd, or the path of a program
    #[arg(value_name = "PROGRAM")]
    pub program: String,
    /// The provider's own settings
    #[arg(value_name = "KEY=VALUE", value_parser = parse_label)]
    pub settings: Vec<(String, String)>,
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

pub(super) fn parse_provider_target(text: &str) -> Result<String, String> {
    match is_name(text) {
        true => Ok(text.to_owned()),
        false => parse_provided(text),
    }
}

pub(super) fn parse_map(text: &str) -> Result<(String, String), String> {
    let is_complete = |(key, new): &(&str, &str)| {
        !new.is_empty()
            && key
                .split_once(':')
                .is_some_and(|(kind, old)| !kind.is_empty() && !old.is_empty())
    };
    let (key, new) = text
        .split_once('=')
        .filter(is_complete)
        .ok_or("write KIND:OLD=NEW, such as network:lan=public")?;
    Ok((key.to_owned(), new.to_owned()))
}
