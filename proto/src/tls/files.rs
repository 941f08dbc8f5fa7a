//! The files of an identity. They are small, read up to a limit, and replaced together.
//!
//! One rename cannot replace three files. So the new files are first written beside the old ones and made durable, and then renamed. An
//! interruption before the first rename leaves the old set complete. After it, some new files have their names, and the others still lie beside
//! them. So "the new file if it exists, else the one in place" always gives the complete new set. The next load finishes the renames.

use std::fs::File;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use tresor_vocabulary::durable;
use zeroize::Zeroizing;

/// Largest accepted file, in bytes. Ours have about one thousand.
const FILE_BYTES_MAX: usize = 64 << 10;

/// One file system operation of a crash-safe replacement.
#[derive(Clone)]
pub(crate) enum Step<'a> {
    /// Writes `<name>.new`.
    Write { name: &'static str, bytes: &'a [u8] },
    /// Renames `<name>.new` to `<name>`.
    Rename { name: &'static str },
    /// Fsyncs the directory.
    Sync,
}

pub(crate) fn beside(folder: &Path, name: &str) -> PathBuf {
    folder.join(format!("{name}.new"))
}

pub(crate) fn replacing<'a>(files: &[(&'static str, &'a [u8])]) -> Vec<Step<'a>> {
    let write = files.iter().map(|&(name, bytes)| Step::Write { name, bytes });
    let rename = files.iter().map(|&(name, _)| Step::Rename { name });
    write.chain([Step::Sync]).chain(rename).chain([Step::Sync]).collect()
}

/// Runs one step. An error includes the path.
pub(crate) fn run(step: &Step<'_>, folder: &Path) -> Result<(), (PathBuf, io::Error)> {
    match step {
        Step::Write { name, bytes } => {
            let path = beside(folder, name);
            durable::write(&path, bytes).map_err(|e| (path, e))
        }
        Step::Rename { name } => {
            let path = folder.join(name);
            match std::fs::rename(beside(folder, name), &path) {
                // Another process that loads the identity has already renamed the file.
                Err(e) if e.kind() == io::ErrorKind::NotFound && path.exists() => Ok(()),
                Err(e) => Err((path, e)),
                Ok(()) => Ok(()),
            }
        }
        Step::Sync => durable::sync_folder(folder).map_err(|e| (folder.to_owned(), e)),
    }
}

pub(crate) struct IdentityFile {
    /// The contents, or `None` if they are not UTF-8 or too long.
    pub(crate) text: Option<Zeroizing<String>>,
    pub(crate) mode: u32,
}

/// Reads a small file completely. Returns `None` if it does not exist.
pub(crate) fn read(path: &Path) -> io::Result<Option<IdentityFile>> {
    let file = match File::open(path) {
        Ok(file) => file,
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(e) => return Err(e),
    };
    let mode = file.metadata()?.permissions().mode() & 0o777;
    let bytes = durable::read(&file, FILE_BYTES_MAX)?;
    let text = bytes.as_ref().and_then(|bytes| std::str::from_utf8(bytes).ok());
    Ok(Some(IdentityFile {
        text: text.map(|text| Zeroizing::new(text.to_owned())),
        mode,
    }))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn new_files_are_their_owners_alone_and_nothing_is_left_beside_them() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().to_owned();
        // Left behind by a cut, readable by all.
        std::fs::write(beside(&folder, "file"), b"old").unwrap();
        std::fs::set_permissions(beside(&folder, "file"), std::fs::Permissions::from_mode(0o644)).unwrap();
        for step in replacing(&[("file", b"new")]) {
            run(&step, &folder).unwrap();
        }
        let found = read(&folder.join("file")).unwrap().unwrap();
        assert_eq!(found.text.unwrap().as_str(), "new");
        assert_eq!(found.mode, 0o600);
        assert_eq!(
            std::fs::read_dir(&folder).unwrap().count(),
            1,
            "nothing is left beside it"
        );
    }

    #[test]
    fn what_is_too_long_or_no_text_is_found_but_not_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        assert!(read(&path).unwrap().is_none());
        for (bytes, readable) in [
            (Vec::new(), true),
            (vec![b'x'; FILE_BYTES_MAX], true),
            (vec![b'x'; FILE_BYTES_MAX + 1], false),
            (vec![0xff], false),
        ] {
            std::fs::write(&path, &bytes).unwrap();
            assert_eq!(
                read(&path).unwrap().unwrap().text.is_some(),
                readable,
                "{}",
                bytes.len()
            );
        }
    }
}
