//! Shows which VMs have a guard. Each guard locks the directory that holds its backup socket.
//!
//! The kernel releases the lock however the guard exits. All processes of a host see the same directory, whatever their cluster, home or container.
//! So a job of ours in an unlocked directory is orphaned, and no worker needs a liveness check.
//!
//! Several VMs without libvirt may have their QMP sockets in one directory. There each guard locks only one byte, derived from the socket's name.
//!
//! ◆ A process that cannot open the directory cannot pose as a guard. libvirt opens the directories of its VMs only to QEMU's group.

use std::fs::File;
use std::io;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use tresor_storage::manifest;
use tresor_worker_host::byte_locks::{self, ByteLockMode};

/// Held by the guard of a machine.
#[derive(Debug)]
pub struct Lock {
    _folder: File,
}

fn try_lock(folder: &Path, operation: FlockOperation) -> io::Result<Option<File>> {
    let folder = File::open(folder)?;
    match flock(&folder, operation) {
        Ok(()) => Ok(Some(folder)),
        Err(Errno::WOULDBLOCK) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

impl Lock {
    /// Locks a whole directory. `None` if another process holds the lock.
    pub fn take(folder: &Path) -> io::Result<Option<Self>> {
        let taken = try_lock(folder, FlockOperation::NonBlockingLockExclusive)?;
        Ok(taken.map(|folder| Self { _folder: folder }))
    }
}

/// The directory, or the byte of it, that a VM's guard locks.
#[derive(Debug, Clone)]
pub struct GuardLockTarget {
    folder: PathBuf,
    /// `None` locks the whole directory.
    byte: Option<RangeInclusive<i64>>,
}

impl GuardLockTarget {
    /// The lock for the backup at `socket`. `qmp` is given for a VM that may share its directory with others.
    pub fn of(socket: &Path, qmp: Option<&Path>) -> Self {
        Self {
            folder: socket.parent().unwrap_or(Path::new("/")).to_owned(),
            byte: qmp.map(byte_of),
        }
    }

    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Takes the lock. `None` if another guard holds it, or is just taking a lock in this directory.
    pub fn take(&self) -> io::Result<Option<Lock>> {
        // ◆ The directory lock serialises the check and the byte lock. A guard of an earlier version holds it for its whole life.
        let Some(whole) = Lock::take(&self.folder)? else {
            return Ok(None);
        };
        let Some(byte) = &self.byte else {
            return Ok(Some(whole));
        };
        let folder = File::open(&self.folder)?;
        if byte_locks::is_locked(&folder, byte)? {
            return Ok(None);
        }
        // A directory cannot be opened for writing, so only shared locks are possible. The check above makes them exclusive.
        match byte_locks::lock(&folder, byte, ByteLockMode::Shared) {
            Ok(true) => Ok(Some(Lock { _folder: folder })),
            // This file system has no byte-range locks on directories.
            Ok(false) | Err(_) => Ok(Some(whole)),
        }
    }

    /// Whether a guard holds the lock. May give a false positive while another guard takes a lock in this directory.
    pub fn is_locked(&self) -> io::Result<bool> {
        // Use a shared lock, so that concurrent checks do not block each other.
        if try_lock(&self.folder, FlockOperation::NonBlockingLockShared)?.is_none() {
            return Ok(true);
        }
        match &self.byte {
            Some(byte) => byte_locks::is_locked(&File::open(&self.folder)?, byte),
            None => Ok(false),
        }
    }
}

/// The byte that represents a VM in a shared directory.
fn byte_of(qmp: &Path) -> RangeInclusive<i64> {
    let name = qmp.file_name().unwrap_or_default();
    let hash = manifest::hash(name.as_encoded_bytes());
    let number = u64::from_be_bytes(*hash.first_chunk().expect("a hash is longer"));
    let byte = (number >> 2) as i64;
    byte..=byte
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    /// The place of a machine with a folder of its own.
    fn of_libvirt(folder: &Path) -> GuardLockTarget {
        GuardLockTarget::of(&folder.join("tresor-01"), None)
    }

    #[test]
    fn a_machine_has_one_guard_at_a_time_and_none_when_that_is_gone() {
        let folders = [tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap()];
        let [place, other] = [0, 1].map(|number: usize| of_libvirt(folders[number].path()));
        assert!(!place.is_locked().unwrap());
        let lock = place.take().unwrap().unwrap();
        assert!(place.is_locked().unwrap() && !other.is_locked().unwrap());
        assert!(place.take().unwrap().is_none());
        drop(lock);
        assert!(!place.is_locked().unwrap());
        assert!(place.take().unwrap().is_some());
    }

    #[test]
    fn machines_that_share_a_folder_have_a_guard_each() {
        let folder = tempfile::tempdir().unwrap();
        let of = |qmp: &str, draw: &str| GuardLockTarget::of(&folder.path().join(draw), Some(&folder.path().join(qmp)));
        let (web, db) = (of("web.qmp", "tresor-01"), of("db.qmp", "tresor-02"));
        let lock = web.take().unwrap().unwrap();
        assert!(web.is_locked().unwrap() && !db.is_locked().unwrap());
        assert!(
            of("web.qmp", "tresor-03").take().unwrap().is_none(),
            "its next backup waits"
        );
        let _other = db.take().unwrap().unwrap();
        drop(lock);
        assert!(!web.is_locked().unwrap() && db.is_locked().unwrap());
        assert!(web.take().unwrap().is_some());

        // A guard of an earlier version has all of it.
        let whole = Lock::take(folder.path()).unwrap().unwrap();
        assert!(web.is_locked().unwrap() && web.take().unwrap().is_none());
        drop(whole);
        assert!(!web.is_locked().unwrap());
    }

    #[test]
    fn of_a_machine_without_a_folder_nobody_knows() {
        let folder = tempfile::tempdir().unwrap();
        assert!(of_libvirt(&folder.path().join("gone")).is_locked().is_err());
    }
}
