//! The home of an embedded node: a directory with its vaults' locations and keys. The node creates, claims and writes the vaults.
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
//! Only the stores and the keys matter, because everything else can be rebuilt from them. A home guarantees:
//! 1. Only one process writes to a vault at a time ([`lock`]). Others are refused and told who holds it. Reading needs no lock.
//! 2. A home writes only under its own claim, made on its current host and path ([`claim`]). Its node uses the same claim.
//! 3. A lost, copied or old home costs time, but never data ([`counter`]).
//!
//! Read `open` (opens vaults), then `points` (lists their contents).

pub mod claim;
mod connections;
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
use tresor_vocabulary::key_manager::ManagedKey;

use crate::control::ControlError;
use crate::files;
use lock::{Holder, Lock};
pub use tresor_worker_host::clock::now;

pub use claim::{enter_claim, kept_claim};
#[doc(hidden)]
pub use connections::Connections;
pub use entry::VaultEntry;
pub use error::HomeError;
pub use open::{
    HeldVault, OpenVault, RebuiltIndex, VaultSelector, check_writable, open_for_change, open_for_reading, rebuild_index,
};
#[doc(hidden)]
pub use points::removed_at;
#[doc(hidden)]
pub use points::{ChoosePoints, load_chosen_points};
pub use points::{DamagedObject, KnownPoint, Points, load_points};
pub use stores::{StoreConfigs, Stores};
pub use unlock::{HomeKeys, UnlockSource, set_aside_key, settle_key};

#[doc(hidden)]
pub use crate::released::home::*;

/// The vault that is created on first use.
pub const MAIN: &str = "main";
/// How long to wait for another process that adds a vault. On some stores, creating one includes a wait of two seconds.
const ADDING_PATIENCE: Duration = Duration::from_secs(30);

#[derive(Debug, Clone)]
pub struct Home {
    root: PathBuf,
    command: String,
}

impl Home {
    /// Opens the home at `root`, and creates missing directories. `command` is shown to other processes that find a vault locked.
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
            tracing::warn!(folder = %keys.display(), mode = format!("{:o}", mode & 0o777), "other users can enter the directory with the keys");
        }
        Ok(Self {
            root,
            command: command.to_owned(),
        })
    }

    /// The canonical path.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// All vaults, sorted by name. Fails with [`ControlError::Damaged`] for an unreadable entry.
    pub fn vaults(&self) -> Result<Vec<VaultEntry>, HomeError> {
        Ok(entry::list(&self.root)?)
    }

    /// Looks up a vault. Fails with [`HomeError::NoVault`] for an unknown name, and with `VaultError::Name` for an invalid one.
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

    /// The vault to use when none is named: `main`, or else the only one.
    pub fn default_vault(&self) -> Result<Option<VaultEntry>, HomeError> {
        let mut vaults = self.vaults()?;
        let main = vaults.iter().position(|entry| entry.name == MAIN);
        Ok(match main {
            Some(at) => Some(vaults.swap_remove(at)),
            None if vaults.len() == 1 => vaults.pop(),
            None => None,
        })
    }

    /// Adds a vault, or fails with [`HomeError::NameTaken`]. The caller holds the lock of [`Self::lock_vaults`].
    pub fn add_vault(&self, _lock: &Lock, entry: &VaultEntry) -> Result<(), HomeError> {
        check_vault_name(&entry.name)?;
        match entry::load(&self.root, &entry.name)? {
            Some(_) => Err(HomeError::NameTaken(entry.name.clone())),
            None => Ok(entry::store(&self.root, entry)?),
        }
    }

    /// Updates a vault's stores, if the home still has it. Fails with [`ControlError::Busy`] while a vault is being added or removed.
    pub fn note_stores(&self, entry: &VaultEntry) -> Result<(), HomeError> {
        let _lock = self.lock_vaults(Duration::ZERO)?;
        match entry::load(&self.root, &entry.name)?.filter(|known| known.id == entry.id) {
            Some(_) => Ok(entry::store(&self.root, entry)?),
            None => Ok(()),
        }
    }

    /// Removes a vault's name, index and claim, and keeps its store and key. Fails with [`ControlError::Busy`] while it is being written.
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

    /// The path of a vault's platform key.
    pub fn key_path(&self, vault: VaultId) -> PathBuf {
        self.root.join("keys").join(vault.to_string())
    }

    /// The path of a new platform key, until the vault trusts it.
    pub fn new_key_path(&self, vault: VaultId) -> PathBuf {
        self.key_path(vault).with_extension("new")
    }

    pub fn has_key(&self, vault: VaultId) -> bool {
        self.key_path(vault).exists()
    }

    /// The key managers that open a vault, from a file with one `NAME:KEY` on each line.
    pub fn key_managers(&self, vault: VaultId) -> Vec<ManagedKey> {
        key_managers(&self.root, vault)
    }

    pub fn set_key_managers(&self, vault: VaultId, managers: &[ManagedKey]) -> Result<(), ControlError> {
        if managers == self.key_managers(vault) {
            return Ok(());
        }
        let lines = Vec::from_iter(managers.iter().map(ToString::to_string)).join("\n");
        files::replace(&managers_path(&self.root, vault), lines.as_bytes())
    }

    pub fn store_folder(&self, name: &str) -> PathBuf {
        self.root.join("stores").join(name)
    }

    /// Removes the legacy index from before the node kept its own.
    pub(crate) fn remove_index(&self, vault: VaultId) -> Result<(), ControlError> {
        let index = self.root.join("index").join(vault.to_string());
        match std::fs::remove_dir_all(&index) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(files::trouble("could not remove", &index, e)),
            _ => Ok(()),
        }
    }

    /// The directory for the files of a vault's writer, created if missing.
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

    /// Fails with [`ControlError::Busy`] if a process of this home is writing to the vault.
    pub fn check_idle(&self, vault: VaultId) -> Result<(), ControlError> {
        self.lock_writer(vault).map(drop)
    }

    /// Locks the list of vaults, to add or remove one. Fails with [`ControlError::Busy`] after `patience`.
    pub fn lock_vaults(&self, patience: Duration) -> Result<Lock, ControlError> {
        Lock::take(&self.root.join("lock"), &Holder::this(&self.command), patience)
    }
}

pub fn host_name() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .chars()
        .filter(|c| !c.is_control())
        .take(255)
        .collect()
}

/// The program name and version, as recorded in the objects that it writes.
pub const PROGRAM: &str = concat!("tresor ", env!("CARGO_PKG_VERSION"));

fn managers_path(root: &Path, vault: VaultId) -> PathBuf {
    root.join(format!("keys/{vault}.managers"))
}

/// As [`Home::key_managers`], without opening the home.
pub fn key_managers(root: &Path, vault: VaultId) -> Vec<ManagedKey> {
    let text = std::fs::read_to_string(managers_path(root, vault)).unwrap_or_default();
    text.lines().filter_map(|line| line.trim().parse().ok()).collect()
}
