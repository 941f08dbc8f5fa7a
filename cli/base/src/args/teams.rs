//! Single sign-on, limited roles, and configuration files.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueHint};
use tresor_proto::v1;

use super::cluster::ROLES;
use super::common::{parse_label, word_of};

/// What a role is limited to.
#[derive(Debug, Args)]
pub struct ScopeArgs {
    /// Limit the role to this vault; may be repeated
    #[arg(long, value_name = "NAME")]
    only_vault: Vec<String>,

    /// Limit the role to items with this label; if repeated, an item needs all
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_label)]
    only_label: Vec<(String, String)>,

    /// Let a restorer overwrite any disk, and not only those of the point's own item
    #[arg(long, conflicts_with_all = ["only_vault", "only_label"])]
    overwrite_any: bool,
}

impl ScopeArgs {
    /// `None` without any of these options.
    pub fn message(self) -> Option<v1::Scope> {
        let scope = v1::Scope {
            vaults: self.only_vault,
            labels: self.only_label.into_iter().collect(),
            overwrite_any: self.overwrite_any,
        };
        Some(scope).filter(|scope| *scope != v1::Scope::default())
    }
}

/// What can be done with sign-in links and single sign-on.
#[derive(Debug, Subcommand)]
pub enum SignInVerb {
    /// Prints a link that signs a browser in with your rights. It works once within ten minutes
    Link {
        #[arg(value_name = "URL")]
        #[arg(help = "The console's address, such as https://backup.example.org:7424")]
        console: String,
    },
    /// Sets the OpenID provider; everybody who has signed in must sign in again
    Set {
        /// The provider's issuer URL
        #[arg(value_name = "URL")]
        issuer: String,
        /// Tresor's client id at the provider
        #[arg(long, value_name = "ID")]
        client_id: String,
        /// The file with the client secret [default: a public client]
        #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
        client_secret_file: Option<PathBuf>,
        /// The claim that lists a person's groups
        #[arg(long, value_name = "NAME", default_value = "groups")]
        groups_claim: String,
        /// Ask for this scope besides openid; may be repeated
        #[arg(long = "scope", value_name = "NAME")]
        scopes: Vec<String>,
        /// The certificates of the provider's private CA, as PEM [default: those of the system]
        #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
        ca_file: Option<PathBuf>,
    },
    /// Gives a role to a group of the provider
    Allow {
        /// The group, as the claim lists it. With --provider, a role of that platform
        #[arg(value_name = "GROUP")]
        group: String,
        /// Admit the users of this provider's platform, such as OpenStack. Each gets only the items of the own project.
        /// The group is then shown as PROVIDER:GROUP
        #[arg(long, value_name = "NAME")]
        provider: Option<String>,
        /// The role of its members
        #[arg(long, value_name = "ROLE", value_parser = word_of(ROLES))]
        role: String,
        #[command(flatten)]
        scope: ScopeArgs,
    },
    /// Takes a group's role away; everybody who has signed in must sign in again
    Remove {
        /// The group
        #[arg(value_name = "GROUP")]
        group: String,
    },
    /// Shows the provider, and the roles of its groups
    Show,
    /// Turns single sign-on off, and ends all its sessions
    Off,
}

/// Makes the configuration match a file of `tresor export`
///
/// The command checks the whole file first, and shows the differences. It asks before it changes or removes anything.
/// A second run changes nothing.
#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// The configuration, as TOML: a file, a directory with *.toml files, or - for standard input. Repeat it for more
    #[arg(long, short, required = true, value_name = "PATH", value_hint = ValueHint::AnyPath)]
    pub file: Vec<PathBuf>,

    /// As --dry-run, but end with exit code 9 if there are differences
    #[arg(long)]
    pub check: bool,

    /// Only show the differences
    #[arg(long)]
    pub dry_run: bool,

    /// Also remove what the file lacks. Vaults, stores and recovery points stay
    #[arg(long)]
    pub prune: bool,

    /// Do not ask
    #[arg(long)]
    pub yes: bool,
}
