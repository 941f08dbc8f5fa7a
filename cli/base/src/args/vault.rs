//! `tresor vault …`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueHint};
use tresor_storage::chunk::Profile;
use tresor_storage::keys::Grant;
use tresor_vocabulary::level::Level;

use super::common::{DetachArgs, one_of};
use super::needs::{Needs, NodeCreation, VaultScope};
use super::stores::{FailOverArgs, StoreVerb, VaultSeedArgs};

/// What can be done with vaults.
#[derive(Debug, Subcommand)]
pub enum VaultVerb {
    Create(VaultCreateArgs),
    /// Lists the vaults of this home, or of the cluster
    List,
    /// Shows one vault: its store, its keys, who may write to it, and how much it contains
    Show {
        /// The vault [default: the one of --vault]
        #[arg(value_name = "NAME")]
        name: Option<String>,
    },
    Verify(VaultVerifyArgs),
    Sweep(VaultSweepArgs),
    /// Gives up the points that a takeover has not found, so that garbage collection can run
    AcceptLoss {
        /// The vault
        #[arg(value_name = "NAME")]
        name: String,
        /// Do not ask
        #[arg(long)]
        yes: bool,
    },
    /// Sets a vault's quota; backups fail while the vault has reached it
    Quota {
        /// The vault
        #[arg(value_name = "NAME")]
        name: String,
        /// The bytes in its main store, such as 500GiB; 0B removes the quota
        #[arg(value_name = "SIZE", value_parser = tresor_vocabulary::quantity::parse_size)]
        bytes: u64,
    },
    /// Rebuilds the chunk index of a vault from its store
    Rebuild {
        /// The vault [default: the one of --vault]
        #[arg(value_name = "NAME")]
        name: Option<String>,
    },
    /// Takes a vault over: from now on only this home may write to it
    ///
    /// Use this for a vault whose home is lost, with --store and a key, or for a vault that another home uses. The other
    /// home's running backups fail, and it can no longer write. With --cluster the cluster takes the vault over. It needs
    /// --store, and --key-file or --key-manager.
    TakeOver {
        /// The vault's name in this home [default: the one of --vault]
        #[arg(value_name = "NAME")]
        name: Option<String>,
    },
    /// Follows a vault of another site, so that its recovery plan can fail over to here
    ///
    /// --store names this site's store of the vault, and --key-file, --recovery-kit or --key-manager opens it. A standby writes only its reports there.
    Standby {
        /// The vault's name here
        #[arg(value_name = "NAME")]
        name: String,
        /// This site's name in the plan [default: the region that the vault gives the store]
        #[arg(long, value_name = "LABEL")]
        region: Option<String>,
    },
    /// Writes a key file that opens a cluster's vault, for its standby site
    ///
    /// If the vault has several stores, the file gets a key slot of its own. Then no key rotation here locks the standby out.
    ExportKey {
        /// The vault
        #[arg(value_name = "NAME")]
        name: String,
        /// The new file; whoever has it can read and change the vault
        #[arg(value_name = "FILE")]
        file: std::path::PathBuf,
        /// Remove the file's key slot unless a report of the standby confirms it within this time: 2h
        #[arg(long, value_name = "TIME")]
        confirm_within: Option<String>,
    },
    RecoveryKit(VaultKitArgs),
    Remove(VaultRemoveArgs),
    /// Stores and replication: where a vault and its replicas are kept
    #[command(subcommand, arg_required_else_help = true)]
    Store(StoreVerb),
    FailOver(FailOverArgs),
    Seed(VaultSeedArgs),
    Upgrade(VaultUpgradeArgs),
    /// Key slots: the keys and passphrases that open a vault
    #[command(subcommand, arg_required_else_help = true)]
    Key(KeyVerb),
}

/// Gives a vault format 2, in which small writes take less space
///
/// Databases and frequent replication gain most. Existing recovery points stay as they are.
/// Tresor 0.1 may not open the vault afterwards, so update all hosts and standby sites first.
#[derive(Debug, Args)]
pub struct VaultUpgradeArgs {
    /// The vault
    #[arg(value_name = "NAME")]
    pub name: Option<String>,
    /// Do not ask
    #[arg(long)]
    pub yes: bool,
}

/// Makes a vault in a store that has none yet
///
/// --store names the store; without it the vault is in the home. Repeat it for each replica. The command also makes a
/// key file in the home. With --passphrase a passphrase opens the vault instead, and this host has no key. In a cluster
/// a worker makes the vault, so workers must reach the store. The cluster keeps the key. With --key-manager only your
/// key opens the vault, and backups wait until it also has a recovery kit.
#[derive(Debug, Args)]
pub struct VaultCreateArgs {
    /// The vault's name: 2 to 50 letters, digits and hyphens, beginning with a letter
    #[arg(value_name = "NAME")]
    pub name: String,

    /// How the vault cuts disks into chunks; you cannot change this later
    #[arg(long, value_parser = one_of(&PROFILES), default_value = "grain-32k")]
    pub profile: Profile,

    /// The vault's format. Format 2 stores small writes, such as those of databases, in less space, but Tresor 0.1
    /// may not open it. `tresor vault upgrade` changes 1 to 2 later
    #[arg(long, value_name = "1|2", value_parser = clap::value_parser!(u32).range(1..=2), default_value_t = 1)]
    pub format: u32,

    /// A label for the region of the store; with several stores one for each, in the same order
    #[arg(long, value_name = "LABEL")]
    pub region: Vec<String>,

    /// In a home: open the vault with a passphrase instead of a key file. The command asks for it twice, or reads
    /// --passphrase-file
    #[arg(long)]
    pub passphrase: bool,
}

impl VaultCreateArgs {
    /// The region of the store at this position, or an empty string.
    pub fn region_of(&self, store: usize) -> String {
        self.region.get(store).cloned().unwrap_or_default()
    }
}

/// The chunking profiles, with their help.
const PROFILES: [(&str, &str, Profile); 3] = [
    (
        "grain-32k",
        "16 to 128 KiB, on average 28 KiB: finds the most duplicates in disks of machines",
        Profile::Grain32k,
    ),
    (
        "grain-64k",
        "On average 60 KiB: half as many chunks, but 4 % more bytes",
        Profile::Grain64k,
    ),
    (
        "fixed-64k",
        "Always 64 KiB: for disks of databases, which change data in place",
        Profile::Fixed64k,
    ),
];

/// Checks that everything in a vault is still there and correct
///
/// The command lists damaged objects with the recovery points that need them. It ends with exit code 3 if it finds
/// damage.
#[derive(Debug, Args)]
pub struct VaultVerifyArgs {
    /// The vault [default: the one of --vault]
    #[arg(value_name = "NAME")]
    pub name: Option<String>,

    /// The verify level
    #[arg(long, value_parser = one_of(&LEVELS), default_value = "checks")]
    pub level: LevelOrLocks,

    /// In a home: check only this pack, named as in messages: WRITER/SEQ
    #[arg(long, value_name = "ID")]
    pub pack: Option<String>,

    /// In a cluster: check only this recovery point
    #[arg(long, value_name = "POINT", conflicts_with = "pack")]
    pub point: Option<String>,

    #[command(flatten)]
    pub detach: DetachArgs,
}

/// The verify levels, with their help.
pub(super) const LEVELS: [(&str, &str, LevelOrLocks); 6] = [
    ("names", "All objects exist", Some(Level::Names)),
    (
        "checks",
        "Their lengths and checksums are correct; needs no key for contents",
        Some(Level::Checks),
    ),
    (
        "contents",
        "Everything can be decrypted and decompressed, and has the correct name",
        Some(Level::Contents),
    ),
    (
        "recipes",
        "The vault has every chunk of every recovery point; reads only damaged packs",
        Some(Level::Recipes),
    ),
    ("all", "All of these checks", Some(Level::All)),
    ("locks", "The store keeps every object of every point immutable", None),
];

/// `None` means the level `locks`, which is a job of its own kind.
pub type LevelOrLocks = Option<Level>;

/// Runs garbage collection: deletes data that no recovery point needs
///
/// Garbage collection also runs automatically: every day Tresor looks for unreferenced data, and deletes it a day
/// later. Backups and restores continue meanwhile. Without an option the command does what is due now, and says what
/// happens next.
#[derive(Debug, Args)]
pub struct VaultSweepArgs {
    /// The vault [default: the one of --vault]
    #[arg(value_name = "NAME")]
    pub name: Option<String>,

    /// Delete nothing, but say how much can be freed
    #[arg(long, conflicts_with_all = ["now", "pause", "resume", "min_age"])]
    pub dry_run: bool,

    /// Delete unreferenced data immediately, without the one-day grace period in which you could stop it
    #[arg(long, conflicts_with_all = ["pause", "resume", "min_age"])]
    pub now: bool,

    /// Pause garbage collection: delete nothing more until --resume
    #[arg(long, conflicts_with = "resume")]
    pub pause: bool,

    /// Resume garbage collection after --pause
    #[arg(long)]
    pub resume: bool,

    /// The store's minimum billed storage duration, such as 30d: keep data that is younger than this; 0d turns this off
    #[arg(long, value_name = "SPAN")]
    pub min_age: Option<String>,

    /// Do not ask
    #[arg(long)]
    pub yes: bool,
}

impl VaultSweepArgs {
    /// Whether the command only changes settings, so that it needs no key and no worker.
    pub fn only_sets(&self) -> bool {
        self.pause || self.resume || self.min_age.is_some()
    }
}

/// Makes a recovery kit: a page that opens the vault if you lose everything else
///
/// Print the page, and keep it away from the backups. Each call adds another key slot.
#[derive(Debug, Args)]
pub struct VaultKitArgs {
    /// The vault [default: the one of --vault]
    #[arg(value_name = "NAME")]
    pub name: Option<String>,

    /// Write the kit to this new file, which only you can read
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, conflicts_with = "stdout")]
    pub out: Option<PathBuf>,

    /// Print the kit, even if standard output is not a terminal
    #[arg(long)]
    pub stdout: bool,
}

/// Removes a vault from this home or cluster, or deletes it with all its data
///
/// Without --delete-data the store and the key file stay, and `tresor vault take-over` brings the vault back.
#[derive(Debug, Args)]
pub struct VaultRemoveArgs {
    /// The vault
    #[arg(value_name = "NAME")]
    pub name: String,

    /// In a home: permanently delete every recovery point and every object in the vault's store
    #[arg(long)]
    pub delete_data: bool,

    /// Repeat the vault's name to confirm without a question
    #[arg(long, value_name = "NAME")]
    pub yes: Option<String>,
}

/// What can be done with the key slots of a vault (that of --vault).
#[derive(Debug, Subcommand)]
pub enum KeyVerb {
    Add(KeyAddArgs),
    /// Lists the key slots
    List,
    Rotate(KeyRotateArgs),
    Remove(KeyRemoveArgs),
    /// Checks that every coordinator can unwrap the vault's keys now; exit code 1 means a warning
    Check,
    /// Gives the cluster the key of an existing slot: that of --key-manager or --key-file
    ///
    /// A standby needs this after its slot was rotated, and so does a cluster that was restored from an older backup.
    /// With --key-manager this host reads the wrapped secret from the vault's store, or from --store.
    Import,
    /// Lets backups run although a key manager has the only key; losing that key then loses all backups
    ConfirmSingle,
}

/// Adds a key slot: another passphrase, key file or key manager (--key-manager) that opens the vault
#[derive(Debug, Args)]
pub struct KeyAddArgs {
    /// The slot's name
    #[arg(value_name = "SLOT")]
    pub slot: String,

    /// Write a new key file; without this option the command asks for a passphrase
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub new_key_file: Option<PathBuf>,

    /// Read the new passphrase from this file's first line instead of asking
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath, conflicts_with = "new_key_file")]
    pub new_passphrase_file: Option<PathBuf>,

    /// What the slot permits
    #[arg(long, value_parser = one_of(&GRANTS), default_value = "full")]
    pub grant: Grant,
}

/// The grants of a key slot, with their help.
const GRANTS: [(&str, &str, Grant); 3] = [
    ("full", "Everything: back up, restore, change keys", Grant::Full),
    ("read", "Restore and verify", Grant::Read),
    (
        "sweep",
        "List points and run garbage collection, without reading contents",
        Grant::Sweep,
    ),
];

/// Gives a key slot a new secret
///
/// The old one stops working. The command rewrites no data. With --compromised new backups also use new data keys.
/// A key manager wraps the new secret with the newest version of its key.
#[derive(Debug, Args)]
pub struct KeyRotateArgs {
    /// The slot [default: the one that this home or cluster uses]
    #[arg(value_name = "SLOT")]
    pub slot: Option<String>,

    /// Somebody else may know the old key or passphrase
    #[arg(long)]
    pub compromised: bool,

    /// Read the new passphrase from this file's first line instead of asking
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub new_passphrase_file: Option<PathBuf>,

    /// Do not ask, even if the standby site loses its key
    #[arg(long)]
    pub yes: bool,
}

/// Removes a key slot
#[derive(Debug, Args)]
pub struct KeyRemoveArgs {
    /// The slot
    #[arg(value_name = "SLOT")]
    pub slot: String,

    /// Somebody else may know its key or passphrase: new backups then use new data keys
    #[arg(long)]
    pub compromised: bool,

    /// Do not ask, even if the standby site loses its key
    #[arg(long)]
    pub yes: bool,
}

impl VaultVerb {
    pub(super) fn needs(&self) -> Needs<'_> {
        let writes = |vaults| {
            Needs::WORKER
                .named("vault")
                .founds(NodeCreation::ByTheWay)
                .vaults(vaults)
        };
        match self {
            Self::Create(_) | Self::TakeOver { .. } | Self::Standby { .. } => writes(VaultScope::Given),
            Self::Verify(args) => writes(VaultScope::There(args.name.as_deref())).or_reads(),
            // Stopping a deletion needs no key.
            Self::Sweep(args) if args.only_sets() => Needs::STATE,
            Self::Sweep(args) => writes(VaultScope::There(args.name.as_deref())),
            Self::Store(verb) => match verb {
                StoreVerb::Set(args) if args.lock.is_some() => writes(VaultScope::There(verb.vault())),
                StoreVerb::List { .. } | StoreVerb::Drain(_) | StoreVerb::Fill(_) | StoreVerb::Set(_) => Needs::STATE,
                StoreVerb::Add(_) | StoreVerb::Remove(_) | StoreVerb::Replace(_) | StoreVerb::Verify(_) => {
                    writes(VaultScope::There(verb.vault()))
                }
            },
            Self::FailOver(args) => writes(VaultScope::There(Some(args.name.as_str()))),
            Self::Quota { .. } | Self::AcceptLoss { .. } => Needs::STATE,
            Self::Seed(_) | Self::ExportKey { .. } => Needs::NOTHING,
            // The worker must not run, because this process needs its index.
            Self::Rebuild { name } => Needs::STATE
                .named("vault")
                .founds(NodeCreation::ByTheWay)
                .vaults(VaultScope::There(name.as_deref())),
            Self::Remove(args) if args.delete_data => writes(VaultScope::Given),
            Self::Remove(_) => Needs::STATE.named("vault"),
            Self::Upgrade(args) => writes(VaultScope::There(args.name.as_deref())),
            Self::RecoveryKit(args) => writes(VaultScope::There(args.name.as_deref())),
            // Most facts come from the vault; the garbage collection state comes from the node.
            Self::Show { name } => Needs::STATE.vaults(VaultScope::There(name.as_deref())).or_reads(),
            Self::List => Needs::STATE.or_reads(),
            Self::Key(KeyVerb::List) => Needs::NOTHING,
            // These must work while the vault is locked.
            Self::Key(KeyVerb::Check | KeyVerb::Import | KeyVerb::ConfirmSingle) => writes(VaultScope::Given),
            Self::Key(_) => writes(VaultScope::There(None)),
        }
    }
}
