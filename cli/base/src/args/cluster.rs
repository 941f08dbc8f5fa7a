//! `tresor cluster …`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueHint};
use tresor_vocabulary::values::TrustLevel;

use super::common::word_of;
use super::needs::Needs;

/// What can be done with a cluster as a whole.
#[derive(Debug, Subcommand)]
pub enum ClusterVerb {
    Init(super::ClusterInitArgs),
    /// Shows the cluster's coordinators and workers, the leader, and problems that need attention
    Status,
    /// Join tokens: hosts need one to join the cluster
    #[command(subcommand, arg_required_else_help = true)]
    JoinToken(JoinTokenVerb),
    /// API tokens: people and programs need one to use the cluster
    #[command(subcommand, arg_required_else_help = true)]
    ApiToken(ApiTokenVerb),
    /// Sign-in links, and single sign-on with an OpenID provider
    #[command(subcommand, arg_required_else_help = true)]
    SignIn(super::SignInVerb),
    ConfirmClock(YesArgs),
    /// Confirms that you keep a copy of cluster.key outside the coordinators, which clears the warning about it
    ///
    /// Each coordinator has the file in its directory. If every copy is lost, you cannot open the cluster's vaults or
    /// the backups of its state.
    ConfirmKey,
    /// Shows or sets the cluster's time zone
    ///
    /// New policies, limits, digests and recovery plans get this zone unless they name one. Existing ones keep theirs.
    Zone {
        /// An IANA name, such as Europe/Berlin
        #[arg(value_name = "ZONE")]
        zone: Option<String>,
    },
    Backup(ClusterBackupArgs),
    Restore(ClusterRestoreArgs),
    Recover(ClusterRecoverArgs),
    VaultKey(ClusterVaultKeyArgs),
}

/// What can be done with join tokens.
#[derive(Debug, Subcommand)]
pub enum JoinTokenVerb {
    Create(JoinTokenCreateArgs),
    /// Lists join tokens, without their secret part
    List,
    Revoke(TokenRevokeArgs),
}

/// Makes a join token and prints it
///
/// The command shows the token only once. Anyone who has it can add a host to the cluster, so protect it like a
/// password.
#[derive(Debug, Args)]
pub struct JoinTokenCreateArgs {
    /// What the host will run
    #[arg(long, value_name = "ROLE", value_parser = ["coordinator", "worker"])]
    pub role: String,

    /// How long the token is valid: 5d, 12h, 30m
    #[arg(long, value_name = "TIME", default_value = "5d")]
    pub valid: String,

    /// How many hosts may join with the token
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub uses: u32,

    /// What the worker may do. A source worker opens no store, and works only for its own host [default: full]
    #[arg(long, value_name = "LEVEL", value_parser = TrustLevel::WORDS)]
    pub trust: Option<String>,

    /// Give the worker only the work and the key of this vault; may be repeated
    #[arg(long, value_name = "NAME")]
    pub only_vault: Vec<String>,
}

/// What can be done with API tokens.
#[derive(Debug, Subcommand)]
pub enum ApiTokenVerb {
    Create(ApiTokenCreateArgs),
    /// Lists API tokens, without their secret part
    List,
    Revoke(TokenRevokeArgs),
}

/// Makes an API token and prints it
///
/// The command shows the token only once. `tresor login` asks for it.
#[derive(Debug, Args)]
pub struct ApiTokenCreateArgs {
    /// The person or program that will use the token; the audit trail shows this name
    #[arg(long, value_name = "NAME")]
    pub name: String,

    /// The token's role (RBAC)
    #[arg(long, value_name = "ROLE", value_parser = word_of(ROLES))]
    pub role: String,

    /// How long the token is valid: 90d, 12h [default: until you revoke it]
    #[arg(long, value_name = "TIME")]
    pub valid: Option<String>,

    #[command(flatten)]
    pub scope: super::ScopeArgs,
}

/// The roles of API tokens, with their help.
pub(super) const ROLES: [(&str, &str); 5] = [
    ("admin", "Everything"),
    (
        "operator",
        "Daily work: items, policies, jobs, backups, restores and holds",
    ),
    ("restorer", "View and restore"),
    ("auditor", "View, including the audit trail"),
    ("read-only", "Look"),
];

/// Revokes a token immediately
#[derive(Debug, Args)]
pub struct TokenRevokeArgs {
    /// The token's id, as `list` shows it
    #[arg(value_name = "ID")]
    pub id: String,
}

/// Confirms that the cluster's clock is right, so that points expire again
///
/// When the leader's clock jumps by more than an hour, no point expires until a person has checked the clock. The same
/// applies after the cluster was off for more than a week, or was recovered after a loss.
#[derive(Debug, Args)]
pub struct YesArgs {
    /// Do not ask
    #[arg(long)]
    pub yes: bool,
}

/// Writes the cluster's state to a file, so that you can recover the cluster if you lose its coordinators
///
/// The file contains policies, items, tokens and keys. Recovery points are in their stores. The cluster key encrypts
/// the secrets in the file, but is not in it. So keep a copy of a coordinator's file cluster.key in another place.
/// `tresor cluster restore` needs both files.
#[derive(Debug, Args)]
pub struct ClusterBackupArgs {
    /// A new file, which only you can read
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub file: PathBuf,
}

/// Disaster recovery: restores a lost cluster on this host, from a backup of its state or from its vaults
///
/// Use this command if all coordinators are lost. It reads a file of `tresor cluster backup`. Without such a file,
/// --from-store reads the catalogues that the cluster wrote into its vaults. Both ways need a copy of any coordinator's
/// file cluster.key.
///
/// Policies, items and points are as before. The recovered cluster has a new identity, a new certificate authority (CA)
/// and no other hosts. Workers have to join again. They claim every vault, so stores refuse hosts of the lost cluster.
/// They also find points that are newer than the backup. All tokens and jobs have ended, and nothing expires until
/// `tresor cluster confirm-clock`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("from").required(true).args(["file", "from_store"]))]
pub struct ClusterRestoreArgs {
    /// A file that `tresor cluster backup` wrote
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub file: Option<PathBuf>,

    /// Without such a file: the store of one of the cluster's vaults; may be repeated, best for all vaults
    #[arg(long, value_name = "URL")]
    pub from_store: Vec<String>,

    /// With --from-store: the key file of a vault that the cluster took over; may be repeated
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, requires = "from_store")]
    pub vault_key: Vec<PathBuf>,

    /// A further key manager for the vaults of --from-store, besides --key-manager; you can repeat it
    #[arg(long, value_name = "NAME:KEY", requires = "from_store")]
    pub vault_key_manager: Vec<tresor_vocabulary::key_manager::ManagedKey>,

    /// A copy of a coordinator's file cluster.key
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub cluster_key: PathBuf,

    /// The new coordinator
    #[command(flatten)]
    pub refound: RefoundArgs,

    /// Do not ask
    #[arg(long)]
    pub yes: bool,
}

/// Recovers a cluster from the directory of one coordinator, if most coordinators are lost
///
/// If a majority of the coordinators can come back, wait for them, or replace the others one by one. This command loses
/// changes that only the other coordinators had. It does not change the directory, and the new coordinator gets its
/// own. Hosts, tokens, jobs and vaults are as after `tresor cluster restore`.
#[derive(Debug, Args)]
pub struct ClusterRecoverArgs {
    /// The directory of a stopped coordinator
    #[arg(value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub folder: PathBuf,

    /// Confirm that you may lose changes that only the other coordinators had
    #[arg(long)]
    pub accept_loss: bool,

    /// The new coordinator
    #[command(flatten)]
    pub refound: RefoundArgs,
}

/// The coordinator that founds a cluster again.
#[derive(Debug, Args)]
pub struct RefoundArgs {
    /// The address at which other coordinators and workers reach this one: HOST:PORT
    #[arg(long, value_name = "HOST:PORT")]
    pub address: String,

    /// The coordinator's name [default: this host's]
    #[arg(long, value_name = "NAME")]
    pub coordinator: Option<String>,

    /// The cluster's name [default: as it was]
    #[arg(long, value_name = "NAME")]
    pub name: Option<String>,

    /// The new coordinator's directory, which must not contain a coordinator yet [default: HOME/coordinator]
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub data: Option<PathBuf>,
}

/// Writes the key file of a vault that a cluster made; needs only the cluster key
///
/// Use this command if you have no coordinator. Every command that reads a vault works with the key file, such as
/// `tresor point list` and `tresor restore`. `tresor vault take-over` lets a home write to the vault. Name the vault's
/// store with --store.
#[derive(Debug, Args)]
pub struct ClusterVaultKeyArgs {
    /// A new file, which only you can read
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub file: PathBuf,

    /// A copy of a coordinator's file cluster.key
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub cluster_key: PathBuf,
}

impl ClusterVerb {
    pub(super) fn needs(&self) -> Needs<'_> {
        match self {
            Self::Init(_) => Needs::NOTHING,
            _ => Needs::STATE,
        }
    }
}
