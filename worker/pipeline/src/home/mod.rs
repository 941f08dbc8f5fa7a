//! The home of an embedded node: a folder that knows its vaults and has their keys. The node makes and claims vaults, and writes to them.
//!
//! ```text
//! lock                         held while vaults are added and removed
//! stores/main/                 the store of the vault `main`
//! vaults/<name>.toml           which vault a name means, and where it is
//! keys/<vault id>              the platform's key (0600)
//! writers/<vault id>/lock      who writes now
//! writers/<vault id>/session   the last session number used up
//! writers/<vault id>/claim     the claim on the vault, and on which machine it was made
//! ```
//! Only the stores and the keys matter, because everything else can be made again from them. A home makes sure of three things:
//! 1. Only one process writes to a vault at a time ([`lock`]). Others are refused, and read its name. Reading needs no lock.
//! 2. A home writes only under its own claim, which it made in its present place ([`claim`]). Its node uses the same claim.
//! 3. A lost, copied or old home costs time, but never data ([`counter`]).
//!
//! Read `open` (opens vaults), then `points` (lists their contents).

pub mod claim;
pub mod counter;
pub mod entry;
pub mod error;
pub mod lock;
pub mod open;
pub mod points;
pub mod stores;
#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
pub mod unlock;

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tresor_storage::vault::naming::check_vault_name;
use tresor_vocabulary::ids::VaultId;

pub use crate::clock::now;
use crate::control::ControlError;
use crate::files;
use lock::{Holder, Lock};

pub use claim::{enter_claim, kept_claim};
pub use entry::VaultEntry;
pub use error::HomeError;
pub use open::{
    HeldVault, OpenVault, Place, RebuiltIndex, check_writable, open_for_change, open_for_reading, rebuild_index,
};
pub use points::{DamagedObject, KnownPoint, Points, load_points};
pub use stores::{StoreConfigs, Stores};
pub use unlock::{HomeKeys, UnlockSource, set_aside_key, settle_key};

/// The vault that is made at first use.
pub const MAIN: &str = "main";
/// How long to wait for another process that adds a vault: making one settles for two seconds on some stores.
const ADDING_PATIENCE: Duration = Duration::from_secs(30);

/// A home.
#[derive(Debug, Clone)]
pub struct Home {
    root: PathBuf,
    command: String,
}

impl Home {
    /// Opens the home at `root`, and makes what is missing. `command` is the running verb, for others who find a vault in use.
    pub fn open(root: &Path, command: &str) -> Result<Self, HomeError> {
        files::make_folder(root)?;
        let root = root
            .canonicalize()
            .map_err(|e| files::trouble("could not find", root, e))?;
        for folder in ["stores", "vaults", "keys", "writers"] {
            files::make_folder(&root.join(folder))?;
        }
        let keys = root.join("keys");
        let mode = std::fs::metadata(&keys)
            .map_err(|e| files::trouble("could not look at", &keys, e))?
            .permissions()
            .mode();
        if mode & 0o077 != 0 {
            tracing::warn!(folder = %keys.display(), mode = format!("{:o}", mode & 0o777), "other users can enter the folder with the keys");
        }
        Ok(Self {
            root,
            command: command.to_owned(),
        })
    }

    /// Its folder, symbolic links resolved.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The vaults that it knows, by name.
    ///
    /// # Errors
    /// [`ControlError::Damaged`] for an entry that cannot be read; others by cause.
    pub fn vaults(&self) -> Result<Vec<VaultEntry>, HomeError> {
        Ok(entry::list(&self.root)?)
    }

    /// The vault of that name.
    ///
    /// # Errors
    /// [`HomeError::NoVault`] with the names that there are; [`tresor_storage::vault::VaultError::Name`] for what no vault can be named.
    pub fn vault(&self, name: &str) -> Result<VaultEntry, HomeError> {
        check_vault_name(name)?;
        if let Some(entry) = entry::load(&self.root, name)? {
            return Ok(entry);
        }
        Err(self.no_vault(name)?)
    }

    pub(crate) fn no_vault(&self, name: &str) -> Result<HomeError, ControlError> {
        let known = entry::list(&self.root)?.into_iter().map(|entry| entry.name).collect();
        Ok(HomeError::NoVault {
            name: name.to_owned(),
            home: self.root.display().to_string(),
            known,
        })
    }

    /// The vault that is meant when none is named: `main`, else the only one there is.
    pub fn default_vault(&self) -> Result<Option<VaultEntry>, HomeError> {
        let mut vaults = self.vaults()?;
        let main = vaults.iter().position(|entry| entry.name == MAIN);
        Ok(match main {
            Some(at) => Some(vaults.swap_remove(at)),
            None if vaults.len() == 1 => vaults.pop(),
            None => None,
        })
    }

    /// Enters a vault under a name that is free. The caller holds the lock of [`Self::lock_vaults`].
    ///
    /// # Errors
    /// [`HomeError::NameTaken`]; others by cause.
    pub fn add_vault(&self, _lock: &Lock, entry: &VaultEntry) -> Result<(), HomeError> {
        check_vault_name(&entry.name)?;
        match entry::load(&self.root, &entry.name)? {
            Some(_) => Err(HomeError::NameTaken(entry.name.clone())),
            None => Ok(entry::store(&self.root, entry)?),
        }
    }

    /// Notes where a vault lies now, if the home has it still.
    ///
    /// # Errors
    /// [`ControlError::Busy`] while somebody adds or removes a vault; others by cause.
    pub fn note_stores(&self, entry: &VaultEntry) -> Result<(), HomeError> {
        let _lock = self.lock_vaults(Duration::ZERO)?;
        match entry::load(&self.root, &entry.name)?.filter(|known| known.id == entry.id) {
            Some(_) => Ok(entry::store(&self.root, entry)?),
            None => Ok(()),
        }
    }

    /// Forgets a vault: its name, its index, and this home's claim. The vault's store and its key stay as they are.
    ///
    /// # Errors
    /// [`HomeError::NoVault`]; [`ControlError::Busy`] while it is being written; others by cause.
    pub fn forget_vault(&self, name: &str) -> Result<VaultEntry, HomeError> {
        let _lock = self.lock_vaults(ADDING_PATIENCE)?;
        let entry = self.vault(name)?;
        let writer = self.writer_folder(entry.id)?;
        let _writer = self.lock_writer(entry.id)?;
        files::remove(&entry::path(&self.root, name))?;
        if !self.vaults()?.iter().any(|other| other.id == entry.id) {
            files::remove(&writer.join("claim"))?;
            self.remove_index(entry.id)?;
        }
        Ok(entry)
    }

    /// Where the platform's key of a vault is.
    pub fn key_path(&self, vault: VaultId) -> PathBuf {
        self.root.join("keys").join(vault.to_string())
    }

    /// Where a new platform's key of a vault is until the vault trusts it.
    pub fn new_key_path(&self, vault: VaultId) -> PathBuf {
        self.key_path(vault).with_extension("new")
    }

    /// Whether there is one.
    pub fn has_key(&self, vault: VaultId) -> bool {
        self.key_path(vault).exists()
    }

    /// Where the store of a vault in this home is.
    pub fn store_folder(&self, name: &str) -> PathBuf {
        self.root.join("stores").join(name)
    }

    /// Removes the index that the home had of a vault before its node had one.
    pub(crate) fn remove_index(&self, vault: VaultId) -> Result<(), ControlError> {
        let index = self.root.join("index").join(vault.to_string());
        match std::fs::remove_dir_all(&index) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(files::trouble("could not remove", &index, e)),
            _ => Ok(()),
        }
    }

    /// The folder of what only the writer of a vault touches, made if need be.
    pub(crate) fn writer_folder(&self, vault: VaultId) -> Result<PathBuf, ControlError> {
        let folder = self.root.join("writers").join(vault.to_string());
        files::make_folder(&folder)?;
        Ok(folder)
    }

    /// Locks a vault for writing from this home.
    pub(crate) fn lock_writer(&self, vault: VaultId) -> Result<Lock, ControlError> {
        Lock::take(
            &self.writer_folder(vault)?.join("lock"),
            &Holder::this(&self.command),
            Duration::ZERO,
        )
    }

    /// Makes sure that no process of this home writes to a vault now.
    ///
    /// # Errors
    /// [`ControlError::Busy`] with the one that does; others by cause.
    pub fn check_idle(&self, vault: VaultId) -> Result<(), ControlError> {
        self.lock_writer(vault).map(drop)
    }

    /// Locks the list of vaults, for who adds or removes one.
    ///
    /// # Errors
    /// [`ControlError::Busy`] with the process that does so, if it takes longer than `patience`; others by cause.
    pub fn lock_vaults(&self, patience: Duration) -> Result<Lock, ControlError> {
        Lock::take(&self.root.join("lock"), &Holder::this(&self.command), patience)
    }
}

/// This host's name.
pub fn host_name() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .chars()
        .filter(|c| !c.is_control())
        .take(255)
        .collect()
}

/// The program and its version, as it signs what it makes.
pub const PROGRAM: &str = concat!("tresor ", env!("CARGO_PKG_VERSION"));
