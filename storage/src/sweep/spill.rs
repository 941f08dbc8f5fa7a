//! An unlinked temporary file for marks that do not fit into memory. It disappears when the process ends, even in a crash.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufReader, Read};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{hex, random_bytes};

use crate::vault::VaultError;

/// The read buffer per section. It is small, because there may be hundreds of sections.
const READ: usize = 64 << 10;
const WRITE: usize = 1 << 20;

#[derive(Debug)]
pub(super) struct Spill {
    folder: PathBuf,
    file: File,
    end: u64,
}

impl Spill {
    /// Creates the file, and its directory if needed.
    pub(super) fn create(folder: &Path) -> Result<Self, VaultError> {
        let create = || -> io::Result<File> {
            fs::create_dir_all(folder)?;
            let path = folder.join(format!("marks-{}", hex(&random_bytes::<8>())));
            let file = OpenOptions::new().read(true).write(true).create_new(true).open(&path)?;
            fs::remove_file(&path)?;
            Ok(file)
        };
        Ok(Self {
            folder: folder.to_owned(),
            file: create().map_err(|error| trouble(folder, error))?,
            end: 0,
        })
    }

    /// Appends the pieces as one section, and returns its byte range.
    pub(super) fn append(&mut self, pieces: impl Iterator<Item = Vec<u8>>) -> Result<Range<u64>, VaultError> {
        let start = self.end;
        let mut buffer = Vec::new();
        for piece in pieces {
            buffer.extend(piece);
            if buffer.len() >= WRITE {
                self.write(&mut buffer)?;
            }
        }
        self.write(&mut buffer)?;
        Ok(start..self.end)
    }

    fn write(&mut self, buffer: &mut Vec<u8>) -> Result<(), VaultError> {
        let written = self.file.write_all_at(buffer, self.end);
        written.map_err(|error| trouble(&self.folder, error))?;
        self.end += buffer.len() as u64;
        buffer.clear();
        Ok(())
    }

    pub(super) fn read(&self, section: Range<u64>) -> Section<'_> {
        let left = section.end - section.start;
        let places = OffsetReader {
            file: &self.file,
            at: section.start,
        };
        Section {
            folder: &self.folder,
            bytes: BufReader::with_capacity(READ, places.take(left)),
        }
    }
}

/// ◆ Never returns `Kind::Missing`. That kind means a missing vault object, and callers that skip those would continue without the marks.
fn trouble(folder: &Path, error: io::Error) -> VaultError {
    let kind = Kind::of_system(&error).filter(|kind| *kind != Kind::Missing);
    let kind = kind.unwrap_or(Kind::Retry);
    VaultError::Temporary(folder.display().to_string(), kind, error)
}

/// A reader with its own offset, so that several can share one file.
struct OffsetReader<'a> {
    file: &'a File,
    at: u64,
}

impl Read for OffsetReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let read = self.file.read_at(buffer, self.at)?;
        self.at += read as u64;
        Ok(read)
    }
}

/// The unread rest of a section.
pub(super) struct Section<'a> {
    folder: &'a Path,
    bytes: BufReader<io::Take<OffsetReader<'a>>>,
}

impl Section<'_> {
    /// Reads exactly `length` bytes. `None` at the end of the section.
    pub(super) fn take(&mut self, length: usize) -> Result<Option<Vec<u8>>, VaultError> {
        if self.bytes.buffer().is_empty() && self.bytes.get_ref().limit() == 0 {
            return Ok(None);
        }
        let mut bytes = vec![0; length];
        let read = self.bytes.read_exact(&mut bytes);
        read.map_err(|error| trouble(self.folder, error))?;
        Ok(Some(bytes))
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn sections_are_read_side_by_side_and_leave_no_file() {
        let folder = tempfile::tempdir().unwrap();
        let below = folder.path().join("spill");
        let mut spill = Spill::create(&below).unwrap();
        assert_eq!(fs::read_dir(&below).unwrap().count(), 0);
        let sections: Vec<_> = (0..3u8)
            .map(|n| spill.append((0..100).map(|_| vec![n; 1000])).unwrap())
            .collect();
        let mut reads: Vec<_> = sections.iter().map(|section| spill.read(section.clone())).collect();
        for _ in 0..50 {
            for (n, read) in (0..).zip(&mut reads) {
                assert_eq!(read.take(2000).unwrap().unwrap(), vec![n; 2000]);
            }
        }
        for read in &mut reads {
            assert_eq!(read.take(1).unwrap(), None);
        }
    }

    #[test]
    fn a_folder_that_cannot_be_is_named() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let error = Spill::create(&file.path().join("below")).unwrap_err();
        assert!(matches!(error, VaultError::Temporary(..)), "{error:?}");
        // Nobody can make a folder there, and the system says that it is not found.
        let error = Spill::create(Path::new("/proc/marks")).unwrap_err();
        assert_eq!(error.kind(), Kind::Retry, "{error:?}");
    }
}
