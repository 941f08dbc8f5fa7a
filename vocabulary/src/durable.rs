//! Small owner-only files and directories that survive a power loss.
//!
//! A new file is durable only when its bytes, its directory entry and the entries of all parent directories are.
//! So every function that creates or removes an entry also syncs the directory.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

use zeroize::Zeroizing;

/// Creates a directory and its missing parents with mode 0700. After an error, parents that were already created stay.
pub fn make_folder(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    if let Some(above) = path.parent().filter(|above| !above.as_os_str().is_empty()) {
        make_folder(above)?;
    }
    match DirBuilder::new().mode(0o700).create(path) {
        Ok(()) => sync_folder_of(path),
        // Another process was faster.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        Err(error) => Err(error),
    }
}

/// Replaces a file atomically. After a crash, the old or the new file exists, never a partial one.
/// The temporary file is `.NAME.new` in the same directory. Callers hold a lock that excludes other writers of this name.
///
/// # Errors
/// After an error, either the old file is still there, or both contents are durable but the rename is not.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let beside = path.with_file_name(format!(".{name}.new"));
    write(&beside, bytes)?;
    std::fs::rename(&beside, path)?;
    sync_folder_of(path)
}

/// Writes a file that is renamed into place later. On return its bytes are durable, but its name is not: see [`sync_folder`].
/// An error may leave a partial file.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    // A crash may have left a file here. Others may be able to read it, or have it open.
    remove_if_there(path)?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

/// Spare capacity after a file's last byte. Without it, the buffer would grow to detect the end of the file.
const BEHIND: usize = 64;

/// Reads a small file into memory that is zeroed on drop. `None` if the file has more than `most` bytes.
pub fn read(file: &File, most: usize) -> io::Result<Option<Zeroizing<Vec<u8>>>> {
    // Allocate once, because a growing buffer leaves unzeroed copies behind. Zeroing costs time per byte, so use the file's length if known.
    // Pipes and kernel files report the length 0.
    let room = match file.metadata()?.len() {
        0 => 2 * most,
        length => usize::try_from(length).unwrap_or(most).min(most) + BEHIND,
    };
    let mut bytes = Zeroizing::new(Vec::with_capacity(room));
    file.take(most as u64 + 1).read_to_end(&mut bytes)?;
    Ok((bytes.len() <= most).then_some(bytes))
}

/// Removes a file durably. A missing file is not an error.
pub fn remove(path: &Path) -> io::Result<()> {
    if remove_if_there(path)? {
        sync_folder_of(path)?;
    }
    Ok(())
}

fn remove_if_there(path: &Path) -> io::Result<bool> {
    match std::fs::remove_file(path) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// Syncs a directory, which makes its entries durable.
pub fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

/// Syncs the parent directory, which makes the entry of `path` durable.
pub fn sync_folder_of(path: &Path) -> io::Result<()> {
    sync_folder(folder_of(path))
}

/// The parent directory of a path; `.` for a bare name.
pub fn folder_of(path: &Path) -> &Path {
    match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    fn mode(path: &Path) -> u32 {
        std::fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn files_and_folders_are_their_owners_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a/b/file");
        make_folder(folder_of(&path)).unwrap();
        make_folder(folder_of(&path)).unwrap();
        replace(&path, b"one").unwrap();
        replace(&path, b"two").unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), b"two");
        assert_eq!((mode(&path), mode(&dir.path().join("a"))), (0o600, 0o700));
        assert_eq!(
            std::fs::read_dir(folder_of(&path)).unwrap().count(),
            1,
            "nothing is left beside it"
        );
        remove(&path).unwrap();
        remove(&path).unwrap();
        assert!(!path.exists());
    }

    #[test]
    fn what_a_crash_left_beside_a_file_is_not_written_on() {
        let dir = tempfile::tempdir().unwrap();
        let (path, beside) = (dir.path().join("token"), dir.path().join(".token.new"));
        std::fs::write(&beside, "half").unwrap();
        std::fs::set_permissions(&beside, std::fs::Permissions::from_mode(0o644)).unwrap();
        let opened_by_others = File::open(&beside).unwrap();
        replace(&path, b"secret").unwrap();
        assert_eq!(mode(&path), 0o600);
        assert_eq!(std::io::read_to_string(opened_by_others).unwrap(), "half");
    }

    #[test]
    fn a_file_that_cannot_be_replaced_stays_as_it_was() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        replace(&path, b"old").unwrap();
        std::fs::create_dir(dir.path().join(".file.new")).unwrap();
        replace(&path, b"new").unwrap_err();
        assert_eq!(std::fs::read(&path).unwrap(), b"old");
    }

    #[test]
    fn a_file_that_is_longer_than_it_may_be_is_not_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        replace(&path, b"secret").unwrap();
        let read_up_to = |most| read(&File::open(&path).unwrap(), most).unwrap();
        assert_eq!(read_up_to(6).unwrap().as_slice(), b"secret");
        assert!(read_up_to(5).is_none());
    }

    #[test]
    fn a_name_without_a_folder_lies_in_the_working_folder() {
        assert_eq!(folder_of(Path::new("file")), Path::new("."));
        assert_eq!(folder_of(Path::new("a/file")), Path::new("a"));
        assert_eq!(folder_of(Path::new("/")), Path::new("."));
    }
}
