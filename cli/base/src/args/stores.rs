//! `tresor vault store …`, `tresor vault fail-over` and `tresor vault seed`: vaults with several stores.

use clap::builder::NonEmptyStringValueParser;
use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use tresor_vocabulary::values::StoreRole;

use super::common::{DetachArgs, one_of, word_of};
use super::vault::{LEVELS, LevelOrLocks};

/// What can be done with the stores of a vault.
#[derive(Debug, Subcommand)]
pub enum StoreVerb {
    Add(StoreAddArgs),
    /// Lists the stores of a vault, and the replication backlog of each
    List {
        /// The vault [default: the one of --vault]
        #[arg(value_name = "NAME")]
        name: Option<String>,
    },
    /// Stops writing new recovery points to a store. You can still restore its existing points
    Drain(StoreOfArgs),
    /// Writes to a store again after `drain`
    Fill(StoreOfArgs),
    Remove(StoreRemoveArgs),
    Replace(StoreReplaceArgs),
    Verify(StoreVerifyArgs),
    Set(StoreSetArgs),
}

impl StoreVerb {
    pub fn vault(&self) -> Option<&str> {
        match self {
            Self::List { name } => name.as_deref(),
            Self::Add(StoreAddArgs { name, .. }) | Self::Set(StoreSetArgs { name, .. }) => Some(name),
            Self::Drain(of)
            | Self::Fill(of)
            | Self::Remove(StoreRemoveArgs { of, .. })
            | Self::Replace(StoreReplaceArgs { of, .. })
            | Self::Verify(StoreVerifyArgs { of, .. }) => Some(&of.name),
        }
    }
}

/// A vault, and one of its stores.
#[derive(Debug, Args)]
pub struct StoreOfArgs {
    /// The vault
    #[arg(value_name = "NAME")]
    pub name: String,

    /// The store: its URL, or its number in `tresor vault store list`
    #[arg(id = "named_store", value_name = "STORE")]
    pub store: String,
}

/// Adds a store to a vault as a replica, and replicates all recovery points to it
///
/// Any store can restore every recovery point that it shows, even when all others are lost. Backups write to
/// synchronous replicas themselves. Asynchronous replicas receive copies afterwards.
#[derive(Debug, Args)]
pub struct StoreAddArgs {
    /// The vault
    #[arg(value_name = "NAME")]
    pub name: String,

    /// The new store: file://, s3://, az:// or gs://
    #[arg(value_name = "URL")]
    pub url: String,

    /// A label for the region of the store
    #[arg(long, value_name = "LABEL", default_value = "")]
    pub region: String,

    /// The replication mode [default: asynchronous, if the store is in another region than the first store]
    #[arg(long, value_parser = role())]
    pub role: Option<String>,

    /// Do not ask before the first copy
    #[arg(long)]
    pub yes: bool,

    /// Do not wait for the first copy
    #[arg(long)]
    pub detach: bool,

    /// Start the first copy at this time, and do not wait for it: 2026-12-24T22:00
    #[arg(long, value_name = "TIME")]
    pub at: Option<String>,
}

/// Parses a replication mode into its word in the API, which is also accepted.
fn role() -> impl TypedValueParser<Value = String> {
    let roles = [
        (StoreRole::Direct, "Backups write to it"),
        (StoreRole::Follows, "It receives copies after the backup"),
    ];
    let possible = roles.map(|(role, help)| PossibleValue::new(role.label()).alias(role.word()).help(help));
    PossibleValuesParser::new(possible).map(move |typed| {
        let named = roles.iter().find(|(role, _)| role.label() == typed);
        named.map_or(typed, |(role, _)| role.word().to_owned())
    })
}

/// Removes a store from a vault
///
/// Its data stay there. The command first reads the other stores, and fails if they cannot restore all that this one can.
#[derive(Debug, Args)]
pub struct StoreRemoveArgs {
    #[command(flatten)]
    pub of: StoreOfArgs,

    /// Also delete the vault's data in this store
    #[arg(long, conflicts_with = "lost")]
    pub delete_data: bool,

    /// The store is lost: accept the loss of the recovery points that only this store had
    #[arg(long)]
    pub lost: bool,
    /// Do not read all data of the remaining stores. That saves billed reads, and misses corrupt chunks
    #[arg(long, conflicts_with = "lost")]
    pub skip_read: bool,

    /// Do not ask
    #[arg(long)]
    pub yes: bool,
}

/// Replicates to a new store, and then removes the old one from the vault
#[derive(Debug, Args)]
pub struct StoreReplaceArgs {
    #[command(flatten)]
    pub of: StoreOfArgs,

    /// The new store
    #[arg(value_name = "URL")]
    pub url: String,

    /// A label for the region of the new store [default: that of the old store]
    #[arg(long, value_name = "LABEL")]
    pub region: Option<String>,
    /// Do not read the new store back before the old one leaves. That saves billed reads, and misses corrupt chunks
    #[arg(long)]
    pub skip_read: bool,

    /// Do not ask before the first copy
    #[arg(long)]
    pub yes: bool,

    /// Do not wait for the first copy
    #[arg(long)]
    pub detach: bool,
}

/// Verifies one store of a vault, and repairs damaged objects from the other stores
#[derive(Debug, Args)]
pub struct StoreVerifyArgs {
    #[command(flatten)]
    pub of: StoreOfArgs,

    /// The verify level
    #[arg(long, value_parser = one_of(&LEVELS), default_value = "checks")]
    pub level: LevelOrLocks,

    #[command(flatten)]
    pub detach: DetachArgs,
}

/// Changes how a store is used
#[derive(Debug, Args)]
pub struct StoreSetArgs {
    /// The vault
    #[arg(value_name = "NAME")]
    pub name: String,

    /// The store: its URL, or its number in `tresor vault store list`
    #[arg(
        id = "named_store",
        value_name = "STORE",
        required_unless_present = "least",
        conflicts_with = "least"
    )]
    pub store: Option<String>,

    /// The replication mode
    #[arg(long, value_parser = role(), conflicts_with = "least")]
    pub role: Option<String>,

    /// Read and verify every byte within this time, such as 30d; 0d turns this off
    #[arg(long, value_name = "SPAN", conflicts_with_all = ["role", "least"])]
    pub read_every: Option<String>,

    /// The write quorum of the whole vault: a backup counts only when it is complete in this many stores
    #[arg(long, value_name = "N")]
    pub least: Option<u32>,

    /// Keep all that the store has immutable for this time, such as 30d, or `off`. The bucket needs object lock
    #[arg(long, value_name = "SPAN", conflicts_with_all = ["role", "least", "read_every"])]
    pub lock: Option<String>,

    /// Put new packs into this storage class, such as GLACIER_IR, Cold or COLDLINE, or `default`. The class sets the
    /// default of `tresor vault sweep --min-age`
    #[arg(long, value_name = "CLASS", conflicts_with_all = ["role", "least", "read_every", "lock"])]
    pub storage_class: Option<String>,

    /// The store's prices, such as storage=0.023,download=0.09,reads=0.0004,writes=0.005, or `off`. They are for a GB and
    /// month, a GB, and 1,000 requests. Garbage collection then repacks only where that pays
    #[arg(long, value_name = "PRICES", value_parser = NonEmptyStringValueParser::new(), conflicts_with_all = ["role", "least", "read_every", "lock", "storage_class"])]
    pub prices: Option<String>,

    /// Stop repacking while verify and garbage collection have cost this much in 30 days, or `off`
    #[arg(long, value_name = "AMOUNT", value_parser = NonEmptyStringValueParser::new(), conflicts_with_all = ["role", "least", "read_every", "lock", "storage_class"])]
    pub maintenance_budget: Option<String>,

    /// Who can end a lock early [default: the present mode, or compliance]
    #[arg(long, value_name = "MODE", requires = "lock", value_parser = word_of([("compliance", "Nobody"), ("governance", "Privileged users of the store")]))]
    pub lock_mode: Option<String>,

    /// Do not ask after showing the cost of locks
    #[arg(long, requires = "lock")]
    pub yes: bool,
}

/// Fails a vault over to other stores, which become its synchronous replicas
///
/// Backups first wait until these stores are in sync. With --now they do not wait, and the command lists the recovery
/// points that only the other stores have. Those points return when their stores do.
#[derive(Debug, Args)]
pub struct FailOverArgs {
    /// The vault
    #[arg(value_name = "NAME")]
    pub name: String,

    /// The stores: a region, a URL or a number; the first one becomes the main store
    #[arg(long, value_name = "STORE", required = true)]
    pub to: Vec<String>,

    /// Do not wait, because the other stores are lost or offline
    #[arg(long)]
    pub now: bool,

    /// Change nothing, but say which recovery points these stores lack
    #[arg(long)]
    pub dry_run: bool,
}

/// Copies a vault from one store to another, without its keys
///
/// Use this to seed a replica of a large vault. Copy the vault to a disk, carry it to the other site, and copy it into
/// the new store. Then `tresor vault store add` replicates only newer data.
#[derive(Debug, Args)]
pub struct VaultSeedArgs {
    /// The source store
    #[arg(value_name = "FROM")]
    pub from: String,

    /// The target store
    #[arg(value_name = "TO")]
    pub to: String,
}
