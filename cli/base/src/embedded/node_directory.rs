//! The node's directory, and the lock that says which process runs the node.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tresor_coordinator::process::Folder;
use tresor_vocabulary::{durable, human};
use tresor_worker::control::ControlError;
use tresor_worker::home::claim::Identity;
use tresor_worker::home::lock::{Holder, Lock};
use tresor_worker::unfinished::UnfinishedDisks;

use crate::error::CliError;

/// The command that runs the node as a daemon.
pub(super) const START: &str = "node start";

/// Whether `tresor node start` holds the lock, rather than a short-lived command. `holder` is the text in the lock file.
pub(super) fn serves_on(holder: &str) -> bool {
    holder.contains(&format!("`tresor {START}`"))
}

#[derive(Debug, Clone)]
pub struct NodeDirectory {
    root: PathBuf,
}

impl NodeDirectory {
    pub fn of(home: &Path) -> Self {
        Self {
            root: home.join("node"),
        }
    }

    pub fn coordinator(&self) -> Folder {
        Folder::new(self.root.join("coordinator"))
    }

    pub fn worker(&self) -> PathBuf {
        self.root.join("worker")
    }

    /// Disks whose in-place restore is unfinished. Commands and the home's worker share the list, because either may finish the other's restore.
    pub fn unfinished(&self) -> UnfinishedDisks {
        UnfinishedDisks::of(&self.worker())
    }

    /// The worker's chunk indexes: one directory for each vault.
    pub fn indexes(&self) -> PathBuf {
        self.worker().join("index")
    }

    pub fn socket(&self) -> PathBuf {
        self.root.join("socket")
    }

    pub(super) fn ballast(&self) -> PathBuf {
        self.root.join("ballast")
    }

    /// Creates the node's directory with mode 0700.
    pub(super) fn prepare(&self) -> Result<(), CliError> {
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&self.root);
        made.map_err(CliError::file("make", &self.root))
    }

    /// Records the node's host and path, to detect a home that was moved or copied.
    pub fn settle_in(&self) -> Result<(), CliError> {
        let path = self.root.join("place");
        // This must be durable before the rest of the node. Else the node would look like a copy.
        let here = self.here().map_err(std::io::Error::other);
        let written = here.and_then(|here| durable::replace(&path, here.as_bytes()));
        written.map_err(CliError::file("write", &path))
    }

    /// The home in which the node was created, if the home has been moved or copied since.
    pub fn made_elsewhere(&self) -> Result<Option<String>, CliError> {
        let path = self.root.join("place");
        let was = match std::fs::read_to_string(&path) {
            Ok(was) => was,
            // A copied home has this file. It is missing if the power failed while the node was made.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => String::new(),
            Err(source) => return Err(CliError::file("read", &path)(source)),
        };
        if was.is_empty() {
            self.settle_in()?;
            return Ok(None);
        }
        if was == self.here()? {
            return Ok(None);
        }
        let node = Path::new(was.lines().nth(1).unwrap_or_default());
        Ok(Some(node.parent().unwrap_or(node).display().to_string()))
    }

    /// Refuses a home that was copied with its node. Both nodes would write under the same claim, with the same numbers.
    pub fn check(&self) -> Result<(), CliError> {
        let Some(home) = self.made_elsewhere()? else {
            return Ok(());
        };
        Err(CliError::usage_hint(
            format!(
                "this home was moved or copied: its node was made in {}",
                human::plain(&home)
            ),
            "if you use this home only here, run `tresor node take-over`: it keeps the policies, and claims the vaults again",
        ))
    }

    fn here(&self) -> Result<String, CliError> {
        let identity = Identity::here(&self.root)?;
        Ok(format!("{}\n{}\n", identity.machine, identity.folder.display()))
    }

    /// The marker file with which `tresor node start` signals that it waits for the lock.
    fn wish(&self) -> PathBuf {
        self.root.join("wanted")
    }

    /// Asks the lock holder to hand the node over. Only long-running commands check for this request.
    pub(super) fn ask_for_it(&self) {
        // Ignore errors: without the file, the handover only takes longer.
        let _ = std::fs::File::create_new(self.wish());
    }

    /// Consumes the handover request. Returns whether there was one.
    pub(super) fn take_wish(&self) -> bool {
        std::fs::remove_file(self.wish()).is_ok()
    }

    /// Takes the node's lock without waiting. Fails with [`ControlError::Busy`], which names the holder, if the lock is held.
    pub fn take(&self, verb: &str) -> Result<Lock, ControlError> {
        Lock::take(&self.root.join("lock"), &Holder::this(verb), Duration::ZERO)
    }
}
