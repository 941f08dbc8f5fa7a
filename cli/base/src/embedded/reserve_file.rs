//! The reserve file (`node/ballast`), which reserves disk space beside the node's log.
//!
//! If the disk of a home is full, the node cannot write its log, and without the log it cannot free space. So it removes this file first.

use std::fs::File;
use std::io;
use std::path::Path;

use rustix::fs::FallocateFlags;

/// The log and the index need much less during a garbage collection run.
const SIZE: u64 = 64 << 20;
/// With less free space than this, the disk counts as full.
const FULL: u64 = 8 << 20;
/// The free space needed to create the reserve file. With less, the file would take space that others need.
const PLENTY: u64 = 4 * SIZE;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Make,
    Remove,
}

/// Removes the reserve file if the disk is full, and creates it if it is missing and space allows. The file is optional, so errors are only logged.
pub(super) fn settle(path: &Path) {
    let settling = || -> io::Result<()> {
        let folder = path.parent().unwrap_or(path);
        let disk = rustix::fs::statvfs(folder)?;
        let free = disk.f_bavail.saturating_mul(disk.f_frsize);
        // A killed command may have left an incomplete file.
        let is_there = std::fs::metadata(path).is_ok_and(|file| file.len() >= SIZE);
        match step(free, is_there) {
            None => Ok(()),
            Some(Step::Make) => make(path),
            Some(Step::Remove) => {
                tracing::warn!(path = %path.display(), "the disk of the home is full; making room for the log of the node");
                std::fs::remove_file(path)
            }
        }
    };
    if let Err(error) = settling() {
        tracing::info!(path = %path.display(), %error, "could not keep room for the log of the node");
    }
}

fn step(free: u64, is_there: bool) -> Option<Step> {
    match is_there {
        true if free < FULL => Some(Step::Remove),
        false if free >= PLENTY => Some(Step::Make),
        _ => None,
    }
}

/// Allocates the blocks without writing them. A file system without `fallocate` gets no reserve file.
fn make(path: &Path) -> io::Result<()> {
    let file = File::create(path)?;
    let reserved = rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, SIZE);
    if reserved.is_err() {
        std::fs::remove_file(path)?;
    }
    Ok(reserved?)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn the_ballast_goes_when_the_disk_is_full_and_returns_when_there_is_plenty_of_room() {
        for (free, is_there, does) in [
            (0, true, Some(Step::Remove)),
            (FULL, true, None),
            (0, false, None),
            (PLENTY - 1, false, None),
            (PLENTY, false, Some(Step::Make)),
            (PLENTY, true, None),
        ] {
            assert_eq!(step(free, is_there), does, "{free} {is_there}");
        }
    }

    #[test]
    fn a_ballast_takes_up_its_room_or_is_not_there() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ballast");
        match make(&path) {
            Ok(()) => assert_eq!(std::fs::metadata(&path).unwrap().len(), SIZE),
            Err(_) => assert!(!path.exists()),
        }
    }
}
