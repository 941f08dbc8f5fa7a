//! Byte-range locks that belong to an open file and end with it: `F_OFD_SETLK` of `fcntl(2)`.

use std::fs::File;
use std::io;
use std::ops::RangeInclusive;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;

/// The mode of a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ByteLockMode {
    Shared,
    /// Exclusive. The file must be open for writing.
    Alone,
}

/// Whether another open file holds a lock on any of the bytes. False on a file system without locks.
pub fn is_locked(file: &File, bytes: &RangeInclusive<i64>) -> io::Result<bool> {
    let mut lock = description(bytes, ByteLockMode::Alone);
    match fcntl(file, FcntlArg::F_OFD_GETLK(&mut lock)) {
        Ok(_) => Ok(lock.l_type != libc::F_UNLCK as libc::c_short),
        Err(Errno::EINVAL | Errno::ENOLCK | Errno::ENOTSUP) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Locks the bytes. Returns `false` on a conflicting lock. Fails on a file system without locks.
pub fn lock(file: &File, bytes: &RangeInclusive<i64>, beside: ByteLockMode) -> io::Result<bool> {
    match fcntl(file, FcntlArg::F_OFD_SETLK(&description(bytes, beside))) {
        Ok(_) => Ok(true),
        Err(Errno::EAGAIN | Errno::EACCES) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

fn description(bytes: &RangeInclusive<i64>, beside: ByteLockMode) -> libc::flock {
    let kind = match beside {
        ByteLockMode::Shared => libc::F_RDLCK,
        ByteLockMode::Alone => libc::F_WRLCK,
    };
    libc::flock {
        l_type: kind as libc::c_short,
        l_whence: libc::SEEK_SET as libc::c_short,
        l_start: *bytes.start(),
        l_len: bytes.end() - bytes.start() + 1,
        l_pid: 0,
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn a_lock_is_seen_by_others_bears_its_like_and_ends_with_its_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("x");
        let open = || {
            let mut options = File::options();
            options.read(true).write(true).create(true).truncate(false);
            options.open(&path).unwrap()
        };
        let (one, other) = (open(), open());
        assert!(lock(&one, &(100..=103), ByteLockMode::Shared).unwrap());
        assert!(is_locked(&other, &(103..=103)).unwrap());
        assert!(!is_locked(&one, &(0..=1000)).unwrap(), "it is its own");
        assert!(!is_locked(&other, &(104..=203)).unwrap());
        assert!(lock(&other, &(101..=101), ByteLockMode::Shared).unwrap());
        assert!(!lock(&other, &(100..=100), ByteLockMode::Alone).unwrap());
        drop(one);
        assert!(lock(&other, &(100..=100), ByteLockMode::Alone).unwrap());
    }
}
