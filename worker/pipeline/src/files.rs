//! Reads small files of a home, up to a limit. Errors name the file and what the program tried to do.

use std::fs::File;
use std::io;
use std::path::Path;

use tresor_vocabulary::durable;

use crate::control::ControlError;
use tresor_worker_disk::nfs;

const LENGTH_MAX: usize = 64 << 10;

/// Wraps an I/O error with the operation and the path.
pub fn trouble(what: &'static str, path: &Path, source: io::Error) -> ControlError {
    ControlError::Home {
        what,
        path: path.display().to_string(),
        source,
    }
}

pub fn damaged(path: &Path, why: impl Into<String>) -> ControlError {
    ControlError::Damaged {
        path: path.display().to_string(),
        why: why.into(),
    }
}

/// The bytes available to non-root users in a directory. Blocks on its disk.
pub fn free(folder: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(folder)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Durably creates a directory that only its owner may enter, and any missing parents.
pub fn make_folder(path: &Path) -> Result<(), ControlError> {
    durable::make_folder(path).map_err(|e| trouble("could not make the directory", path, e))
}

/// Durably replaces a file. The caller must hold a lock that excludes other writers of this path.
pub fn replace(path: &Path, bytes: &[u8]) -> Result<(), ControlError> {
    nfs::as_owner(path, || durable::replace(path, bytes)).map_err(|e| trouble("could not write", path, e))
}

/// Reads a small file, or returns `None` if it is missing.
pub fn read(path: &Path) -> Result<Option<String>, ControlError> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(trouble("could not read", path, e)),
    };
    let bytes = durable::read(&file, LENGTH_MAX).map_err(|e| trouble("could not read", path, e))?;
    let bytes = bytes.ok_or_else(|| damaged(path, "too long"))?;
    match std::str::from_utf8(&bytes) {
        Ok(text) => Ok(Some(text.to_owned())),
        Err(_) => Err(damaged(path, "not text")),
    }
}

/// Durably removes a file. A missing file is no error.
pub fn remove(path: &Path) -> Result<(), ControlError> {
    nfs::as_owner(path, || durable::remove(path)).map_err(|e| trouble("could not remove", path, e))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_too_long_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        std::fs::write(&path, vec![b'x'; LENGTH_MAX + 1]).unwrap();
        assert!(matches!(read(&path), Err(ControlError::Damaged { .. })));
    }
}
