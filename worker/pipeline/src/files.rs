//! Reads small files of a home, up to a limit. Errors name the file and what the program tried to do.

use std::fs::File;
use std::io;
use std::path::Path;

use tresor_vocabulary::durable;

use crate::control::ControlError;

/// Largest file read.
const LENGTH_MAX: usize = 64 << 10;

/// Names the file and what was tried with it.
pub fn trouble(what: &'static str, path: &Path, source: io::Error) -> ControlError {
    ControlError::Home {
        what,
        path: path.display().to_string(),
        source,
    }
}

/// A file that is not what was written there.
pub fn damaged(path: &Path, why: impl Into<String>) -> ControlError {
    ControlError::Damaged {
        path: path.display().to_string(),
        why: why.into(),
    }
}

/// Bytes that a user who is not root may still write into a folder. Waits for its disk.
pub fn free(folder: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(folder)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Makes a folder that only its owner may enter, durably, with what is missing above it.
pub fn make_folder(path: &Path) -> Result<(), ControlError> {
    durable::make_folder(path).map_err(|e| trouble("could not make the folder", path, e))
}

/// Writes a file durably in place of whatever has its name. Callers hold a lock under which nobody else writes this name.
pub fn replace(path: &Path, bytes: &[u8]) -> Result<(), ControlError> {
    durable::replace(path, bytes).map_err(|e| trouble("could not write", path, e))
}

/// Reads a small file whole; `None` when there is none.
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

/// Removes a file durably; one that is not there is removed already.
pub fn remove(path: &Path) -> Result<(), ControlError> {
    durable::remove(path).map_err(|e| trouble("could not remove", path, e))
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
