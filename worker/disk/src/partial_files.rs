//! Lists the partial files that interrupted restores have left on this host, so that `status` can name them.
//!
//! Each has a note in the worker's directory, with the paths of the file and of its target. No restore relies on a note.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use tresor_vocabulary::ids::hex;

use crate::nfs;
use crate::sink::has_writer;
use crate::unfinished::UnfinishedDisks;

const EXTENSION: &str = "partial";

/// A partial file that no restore writes now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdlePartialFile {
    pub path: PathBuf,
    pub target: PathBuf,
    /// The space that it takes.
    pub bytes: u64,
}

#[doc(hidden)]
impl UnfinishedDisks {
    fn note_of(&self, file: &Path) -> PathBuf {
        let name = crc32c::crc32c(file.as_os_str().as_encoded_bytes());
        self.folder.join(hex(&name.to_be_bytes())).with_extension(EXTENSION)
    }

    /// Notes a partial file. A host without a worker's directory keeps no notes.
    pub fn enter_partial_file(&self, file: &Path, target: &Path) {
        let _ = std::fs::create_dir(&self.folder);
        let note = serde_json::to_vec(&(file, target)).map_err(std::io::Error::from);
        if let Err(error) = note.and_then(|note| std::fs::write(self.note_of(file), note)) {
            tracing::debug!(%error, "could not note a partial file");
        }
    }

    pub fn leave_partial_file(&self, file: &Path) {
        let _ = std::fs::remove_file(self.note_of(file));
    }

    fn partial_notes(&self) -> impl Iterator<Item = PathBuf> {
        let entries = std::fs::read_dir(&self.folder).into_iter().flatten().flatten();
        let notes = entries.map(|entry| entry.path());
        notes.filter(|note| note.extension().is_some_and(|extension| extension == EXTENSION))
    }

    /// Whether any file is noted. This touches none of them.
    pub fn has_partial_files(&self) -> bool {
        self.partial_notes().next().is_some()
    }

    /// The noted files without a writer, by path. Drops the notes of files that are gone.
    pub fn partial_files(&self) -> Vec<IdlePartialFile> {
        let mut found = Vec::from_iter(self.partial_notes().filter_map(|note| idle_file(&note)));
        found.sort_by(|one, other| one.path.cmp(&other.path));
        found
    }
}

fn idle_file(note: &Path) -> Option<IdlePartialFile> {
    let (path, target): (PathBuf, PathBuf) = serde_json::from_slice(&std::fs::read(note).ok()?).ok()?;
    let file = match nfs::open(&path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let _ = std::fs::remove_file(note);
            return None;
        }
        opened => opened.ok().filter(|file| !has_writer(file))?,
    };
    let bytes = file.metadata().ok()?.blocks() * 512;
    Some(IdlePartialFile { path, target, bytes })
}
