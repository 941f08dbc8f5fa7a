//! Reads raw files and block devices.
//!
//! A backup must not evict guests' data from the host's page cache. So a mostly uncached disk is read with direct I/O, which also takes
//! a fifth less work. For other disks, or without direct I/O, each read first takes the cached data and leaves them cached. It reads the rest
//! from the disk and drops it from the cache. Kernel readahead is off, because nothing here would drop the pages that it adds.
//! Block devices are never read from the cache (`device`).

use std::fs::File;
use std::io::{self, IoSliceMut};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::{Advice, FileType, SeekFrom};
use rustix::io::{Errno, ReadWriteFlags};
use tresor_storage::bounds::DISK_SIZE_MAX;

use super::cached::is_cached;
use super::change_check::WatchedFile;
use super::{
    BlockingDisk, BlockingDiskSource, DiskFormat, DiskSource, Extent, FormatHint, ReadStability, SourceDescription,
    SourceError, SourceSpec,
};
use crate::device::{is_aligned, open_past_cache, read_direct};
use crate::nfs;

/// Bytes per non-blocking cache read. Such a read may start I/O for missing pages, so a larger piece would make the next one look cached.
/// Smaller pieces need more calls.
const PIECE: usize = 256 << 10;

/// A file or device that is read without polluting the page cache. It may contain an image.
#[derive(Debug)]
pub(super) struct RawFile {
    pub(super) watched: WatchedFile,
    /// Most of it was in the page cache when it was opened, and no read from the cache has failed since.
    is_cached: AtomicBool,
    /// The same file, opened with `O_DIRECT`.
    direct: Option<File>,
    /// No direct read has failed so far.
    reads_directly: AtomicBool,
    /// The file system supports `RWF_NOWAIT`.
    tells_cached: AtomicBool,
    /// The file system supports `SEEK_DATA` and `SEEK_HOLE`.
    tells_holes: AtomicBool,
}

pub(super) fn open(spec: &SourceSpec) -> Result<Arc<dyn DiskSource>, SourceError> {
    let watched = WatchedFile::open(&spec.path, spec.allow_live)?;
    check_size(&spec.path, watched.size)?;
    let is_device = watched.kind == FileType::BlockDevice;
    // Devices contain only guest disks, and an explicit format needs no probe.
    let looks_like = if is_device || spec.format.is_some() {
        None
    } else {
        FormatHint::of_file(&watched.file).map_err(|source| SourceError::from_io("read", &spec.path, source))?
    };
    Ok(Arc::new(BlockingDiskSource {
        disk: Arc::new(RawFile::new(watched)),
        description: SourceDescription::of(spec, is_device, looks_like),
    }))
}

/// Probes the content of a disk that would be read as raw by default.
pub(super) fn likeness(spec: &SourceSpec) -> io::Result<Option<FormatHint>> {
    if spec.format.is_some() || spec.format() != DiskFormat::Raw {
        return Ok(None);
    }
    // Opening a pipe would block, so check the file type first.
    let found = rustix::fs::stat(&spec.path)?;
    if FileType::from_raw_mode(found.st_mode) != FileType::RegularFile {
        return Ok(None);
    }
    FormatHint::of_file(&nfs::open(&spec.path)?)
}

/// Refuses empty disks, and disks too large for a recipe.
pub fn check_size(path: &Path, size: u64) -> Result<(), SourceError> {
    if size == 0 {
        return Err(SourceError::Empty(path.to_owned()));
    }
    if size > DISK_SIZE_MAX {
        return Err(SourceError::TooLarge {
            path: path.to_owned(),
            size,
            max: DISK_SIZE_MAX,
        });
    }
    Ok(())
}

impl RawFile {
    pub(super) fn new(watched: WatchedFile) -> Self {
        // This is only advice. Without it, reads push other data out of the cache.
        let _ = rustix::fs::fadvise(&watched.file, 0, None, Advice::Random);
        let is_cached = is_cached(&watched);
        let direct = match is_cached {
            true => None,
            false => open_past_cache(&watched.file).ok(),
        };
        Self {
            reads_directly: AtomicBool::new(direct.is_some()),
            is_cached: AtomicBool::new(is_cached),
            direct,
            tells_cached: AtomicBool::new(true),
            tells_holes: AtomicBool::new(watched.kind != FileType::BlockDevice),
            watched,
        }
    }

    /// Reads with direct I/O. Returns `false` if the file or range does not allow it; the buffer may then have changed.
    fn read_directly(&self, offset: u64, buffer: &mut [u8]) -> bool {
        let Some(direct) = self
            .direct
            .as_ref()
            .filter(|_| self.reads_directly.load(Ordering::Relaxed))
        else {
            return false;
        };
        // A fast disk may fill a piece during a non-blocking read, and that piece stays cached. So long reads are worth a copy.
        if !is_aligned(offset, buffer) && buffer.len() <= PIECE {
            return false;
        }
        let is_read = read_direct(direct, offset, buffer).is_ok();
        if !is_read {
            // If the disk is faulty, the buffered read that follows reports the error.
            self.reads_directly.store(false, Ordering::Relaxed);
        }
        is_read
    }
}

impl BlockingDisk for RawFile {
    fn size(&self) -> u64 {
        self.watched.size
    }

    fn steadiness(&self) -> Result<ReadStability, SourceError> {
        self.watched.steadiness()
    }

    fn is_cached(&self) -> bool {
        self.is_cached.load(Ordering::Relaxed)
    }

    fn read_cached(&self, offset: u64, buffer: &mut [u8]) -> bool {
        let is_read = read_cached(&self.watched.file, offset, buffer) == Ok(buffer.len());
        if !is_read {
            // The kernel now caches the missing pages, and nothing drops them. Do not repeat that for each segment.
            self.is_cached.store(false, Ordering::Relaxed);
        }
        is_read
    }

    fn allocated(&self, within: Extent) -> Result<Vec<Extent>, SourceError> {
        let within = within.clip(Extent::new(0, self.watched.size));
        if within.is_empty() {
            return Ok(Vec::new());
        }
        if self.tells_holes.load(Ordering::Relaxed) {
            match data_extents(&self.watched.file, within) {
                Ok(set) => return Ok(set),
                Err(Errno::INVAL | Errno::OPNOTSUPP) => self.tells_holes.store(false, Ordering::Relaxed),
                Err(error) => return Err(SourceError::from_io("find holes of", &self.watched.path, error.into())),
            }
        }
        Ok(vec![within])
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
        if self.read_directly(offset, buffer) {
            return Ok(());
        }
        let file = &self.watched.file;
        let result = if self.watched.kind == FileType::BlockDevice {
            match &self.direct {
                Some(direct) => read_direct(direct, offset, buffer),
                // Without /proc, the device cannot be reopened. Its cache was dropped when it was opened.
                None => read_and_drop(file, offset, buffer),
            }
        } else if self.tells_cached.load(Ordering::Relaxed) {
            match read_politely(file, offset, buffer, read_cached) {
                Err(error) if error.raw_os_error() == Some(Errno::OPNOTSUPP.raw_os_error()) => {
                    self.tells_cached.store(false, Ordering::Relaxed);
                    read_and_drop(file, offset, buffer)
                }
                other => other,
            }
        } else {
            read_and_drop(file, offset, buffer)
        };
        result.map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => SourceError::Shrunk {
                path: self.watched.path.clone(),
                at: file.metadata().map_or(offset, |m| m.len()),
                size: self.watched.size,
            },
            _ => SourceError::from_io("read", &self.watched.path, error),
        })
    }
}

/// The data extents that the file system reports. Moves the file position, which nothing else uses.
pub(crate) fn data_extents(file: &File, within: Extent) -> Result<Vec<Extent>, Errno> {
    let mut set: Vec<Extent> = Vec::new();
    let mut at = within.offset;
    while at < within.end() {
        let start = match rustix::fs::seek(file, SeekFrom::Data(at)) {
            Ok(start) => start.max(at),
            // No data follow this offset. Or the file has shrunk, which the next read or `finish` reports.
            Err(Errno::NXIO) => break,
            Err(error) => return Err(error),
        };
        if start >= within.end() {
            break;
        }
        let end = match rustix::fs::seek(file, SeekFrom::Hole(start)) {
            Ok(end) => end.min(within.end()),
            Err(Errno::NXIO) => break,
            Err(error) => return Err(error),
        };
        if end <= start {
            // Another process punched a hole between the two seeks. Treat the grain as data instead of retrying.
            at = (start + 4096).min(within.end());
        } else {
            at = end;
        }
        match set.last_mut() {
            Some(last) if last.end() >= start => last.length = at - last.offset,
            _ => set.push(Extent::between(start, at)),
        }
    }
    Ok(set)
}

/// Reads the cached bytes at `offset` without waiting for the disk.
fn read_cached(file: &File, offset: u64, buffer: &mut [u8]) -> Result<usize, Errno> {
    rustix::io::preadv2(file, &mut [IoSliceMut::new(buffer)], offset, ReadWriteFlags::NOWAIT)
}

/// Takes what is cached, as `read_cached` gives it, then reads the rest and drops it from the cache.
fn read_politely(
    file: &File,
    offset: u64,
    buffer: &mut [u8],
    read_cached: impl Fn(&File, u64, &mut [u8]) -> Result<usize, Errno>,
) -> io::Result<()> {
    let mut missing: Vec<(usize, usize)> = Vec::new();
    let mut at = 0;
    while at < buffer.len() {
        // Align pieces on the disk, so that two neighbouring reads do not share one.
        let inside = (offset + at as u64) % PIECE as u64;
        let end = buffer.len().min(at + PIECE - inside as usize);
        match read_cached(file, offset + at as u64, &mut buffer[at..end]) {
            // On Linux 5.9 and 5.10, a count of 0 means that nothing is cached. The blocking read that follows finds the true end of the file.
            Ok(count) if at + count == end => at = end,
            Ok(count) => {
                join(&mut missing, at + count, end);
                at = end;
            }
            Err(Errno::AGAIN) => {
                join(&mut missing, at, end);
                at = end;
            }
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    if missing.len() > 1 {
        // Queue all ranges at once, so that the disk can reorder them.
        for &(start, end) in &missing {
            let _ = rustix::fs::fadvise(file, offset + start as u64, length(start, end), Advice::WillNeed);
        }
    }
    for &(start, end) in &missing {
        read_and_drop(file, offset + start as u64, &mut buffer[start..end])?;
    }
    Ok(())
}

fn join(ranges: &mut Vec<(usize, usize)>, start: usize, end: usize) {
    match ranges.last_mut() {
        Some(last) if last.1 == start => last.1 = end,
        _ => ranges.push((start, end)),
    }
}

fn read_and_drop(file: &File, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
    let length = length(0, buffer.len());
    if buffer.len() > PIECE {
        // Without readahead, a long read would wait for one kernel request after the other.
        let _ = rustix::fs::fadvise(file, offset, length, Advice::WillNeed);
    }
    file.read_exact_at(buffer, offset)?;
    let _ = rustix::fs::fadvise(file, offset, length, Advice::DontNeed);
    Ok(())
}

fn length(start: usize, end: usize) -> Option<std::num::NonZeroU64> {
    std::num::NonZeroU64::new((end - start) as u64)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::device::BLOCK;

    #[test]
    fn what_is_not_cached_is_read_also_where_the_system_calls_it_the_end() {
        let bytes: Vec<u8> = (0..3 * PIECE + 777).map(|at| (at / 7) as u8).collect();
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&bytes, 0).unwrap();
        let read = |from: usize, answer: &dyn Fn(usize) -> Result<usize, Errno>| {
            let mut buffer = vec![0; bytes.len() - from];
            let cached = |file: &File, offset: u64, buffer: &mut [u8]| {
                let count = answer(buffer.len())?;
                file.read_exact_at(&mut buffer[..count], offset).unwrap();
                Ok(count)
            };
            read_politely(&file, from as u64, &mut buffer, cached).unwrap();
            assert!(buffer == bytes[from..]);
        };
        for from in [0, 1000, PIECE] {
            read(from, &|_| Err(Errno::AGAIN));
            // Linux 5.9 and 5.10, of which nothing is cached (readv(2), BUGS).
            read(from, &|_| Ok(0));
            read(from, &|length| Ok(length / 2));
            read(from, &Ok);
        }
        // A true end is one.
        let mut beyond = vec![0; 1000];
        let ended = read_politely(&file, bytes.len() as u64 - 10, &mut beyond, |_, _, _| Ok(0));
        assert_eq!(ended.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }

    #[test]
    fn a_read_from_the_cache_fills_all_of_its_buffer_or_says_that_it_has_not() {
        let disk = tempfile::NamedTempFile::new().unwrap();
        let bytes: Vec<u8> = (0..PIECE).map(|at| (at / 7) as u8).collect();
        std::fs::write(disk.path(), &bytes).unwrap();
        let source = open(&SourceSpec::new(disk.path())).unwrap();
        // Some file systems cannot tell what is cached.
        let tells = read_cached(disk.as_file(), 0, &mut [0]) == Ok(1);
        let mut buffer = vec![0; 5000];
        assert_eq!(
            (source.is_cached(), source.read_cached(77, &mut buffer)),
            (tells, tells)
        );
        assert!(!tells || buffer == bytes[77..5077]);
        disk.as_file().set_len(5076).unwrap();
        assert!(!source.read_cached(77, &mut buffer));
        assert!(!source.is_cached(), "one miss is enough");
    }

    #[test]
    fn a_disk_that_is_not_cached_is_read_past_the_cache() {
        // File systems in memory have nothing else than their cache, so this is beside the program.
        let folder = tempfile::TempDir::new_in(std::env::current_exe().unwrap().parent().unwrap()).unwrap();
        let bytes: Vec<u8> = (0..12 * PIECE + 777).map(|at| (at / 7) as u8).collect();
        let written = |name: &str| {
            let path = folder.path().join(name);
            std::fs::write(&path, &bytes).unwrap();
            let file = File::open(&path).unwrap();
            file.sync_all().unwrap();
            rustix::fs::fadvise(&file, 0, None, Advice::DontNeed).unwrap();
            (WatchedFile::open(&path, false).unwrap(), file, path)
        };
        // A look for what is cached brings in some of it, so this one is at another file.
        let (other, file, _) = written("other.raw");
        if is_cached(&other) || open_past_cache(&file).is_err() {
            tresor_testkit::needs::missing("a file system with direct I/O");
            return;
        }
        let (watched, file, path) = written("disk.raw");
        let raw = RawFile::new(watched);
        let mut buffer = crate::source::buffer(2 * PIECE);
        raw.read(PIECE as u64, &mut buffer).unwrap();
        assert!(buffer[..] == bytes[PIECE..3 * PIECE]);
        assert!(raw.reads_directly.load(Ordering::Relaxed));
        let pages = (PIECE as u64..3 * PIECE as u64).step_by(4096);
        let is_cached = |page: &u64| read_cached(&file, *page, &mut [0]) == Ok(1);
        let (all, cached) = (pages.clone().count(), pages.filter(is_cached).count());
        assert!(cached < all, "all {all} pages are cached");
        // The end of the disk is no whole block, and the other range begins within one.
        for range in [100..PIECE, 11 * PIECE..bytes.len()] {
            raw.read(range.start as u64, &mut buffer[..range.len()]).unwrap();
            assert!(buffer[..range.len()] == bytes[range]);
        }
        File::options().write(true).open(&path).unwrap().set_len(BLOCK).unwrap();
        let read = raw.read(0, &mut crate::source::buffer(PIECE));
        assert!(matches!(read, Err(SourceError::Shrunk { at: BLOCK, .. })), "{read:?}");
    }
}
