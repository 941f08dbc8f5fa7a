//! Writes a new file with `O_DIRECT` while its disk is fast. That takes less than half the processor time of the page cache.
//!
//! The switch to the page cache is final and waits for the running write, so direct and buffered writes never overlap in time.
//! A direct write is not yet durable. The file's `fsync` commits its extents and flushes the disk's cache, through any descriptor.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use memmap2::{Advice, MmapMut};
use rustix::fs::OFlags;
use tresor_worker_host::blocking::lock;

use crate::huge_pages::with_huge_pages;

/// The magic numbers of ext4 and XFS. On other file systems, direct writes may bypass compression or wait for a server.
const FILE_SYSTEMS: [u32; 2] = [0xEF53, 0x5846_5342];
const BLOCK: u64 = 4096;
/// A huge page is contiguous for the disk. Writes from small pages took half as long again.
const HUGE_PAGE: usize = 2 << 20;
/// A write is slow if it takes longer than this, plus a nanosecond per byte.
const LATENCY_MAX: Duration = Duration::from_micros(250);
/// Direct writes run one at a time, so a slow disk does better with the page cache's deep queue. They end at this score.
const SLOW_SCORE_MAX: u32 = 64;

/// Idle buffers of all files. Each contains one aligned huge page, and only that takes memory.
static BUFFERS: Mutex<Vec<MmapMut>> = Mutex::new(Vec::new());

#[derive(Debug)]
pub(super) struct DirectWriter {
    /// `None` after the switch to the page cache.
    file: Option<File>,
    slow_score: u32,
}

impl DirectWriter {
    /// Reopens the file, if that is wanted and its file system is suitable.
    pub(super) fn new(file: &File, is_wanted: bool) -> Self {
        let suits = || rustix::fs::fstatfs(file).is_ok_and(|found| FILE_SYSTEMS.contains(&(found.f_type as u32)));
        let mut options = File::options();
        options.write(true).custom_flags(OFlags::DIRECT.bits() as i32);
        let reopen = || options.open(format!("/proc/self/fd/{}", file.as_raw_fd())).ok();
        Self {
            file: (is_wanted && suits()).then(reopen).flatten(),
            slow_score: 0,
        }
    }

    /// Writes adjacent pieces. If it returns false, the caller must write all of them through the page cache.
    pub(super) fn write(&mut self, offset: u64, data: &[Bytes]) -> io::Result<bool> {
        let length: u64 = data.iter().map(|piece| piece.len() as u64).sum();
        let goes_on = (offset | length).is_multiple_of(BLOCK) && self.slow_score < SLOW_SCORE_MAX;
        let Some(file) = self.file.take().filter(|_| goes_on) else {
            return Ok(false);
        };
        let idle = lock(&BUFFERS).pop();
        let mut buffer = idle.map_or_else(new_buffer, Ok)?;
        let began = Instant::now();
        let written = write_through(huge_page(&mut buffer), &file, offset, data);
        self.slow_score = slow_score(self.slow_score, length, began.elapsed());
        lock(&BUFFERS).push(buffer);
        match written {
            Ok(()) => self.file = Some(file),
            // The file system needs another alignment.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {}
            Err(error) => return Err(error),
        }
        Ok(self.file.is_some())
    }
}

/// The score after a write. It rises while more than two writes of three are slow.
fn slow_score(before: u32, bytes: u64, took: Duration) -> u32 {
    match took > LATENCY_MAX + Duration::from_nanos(bytes) {
        true => before + 1,
        false => before.saturating_sub(2),
    }
}

fn new_buffer() -> io::Result<MmapMut> {
    let mut buffer = MmapMut::map_anon(2 * HUGE_PAGE)?;
    with_huge_pages(|| {
        // Small pages work, too.
        let _ = buffer.advise(Advice::HugePage);
        huge_page(&mut buffer)[0] = 1;
    });
    Ok(buffer)
}

fn huge_page(buffer: &mut [u8]) -> &mut [u8] {
    let start = buffer.as_ptr().align_offset(HUGE_PAGE);
    &mut buffer[start..start + HUGE_PAGE]
}

/// Copies the pieces into `buffer`, and writes it whenever it is full.
fn write_through(buffer: &mut [u8], file: &File, mut offset: u64, data: &[Bytes]) -> io::Result<()> {
    let mut filled = 0;
    for piece in data {
        let mut rest = &piece[..];
        while !rest.is_empty() {
            filled += io::Read::read(&mut rest, &mut buffer[filled..])?;
            if filled == buffer.len() {
                file.write_all_at(buffer, offset)?;
                offset += std::mem::take(&mut filled) as u64;
            }
        }
    }
    file.write_all_at(&buffer[..filled], offset)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    /// A writer that also works where the temporary folder has another file system.
    fn writer(file: &File) -> DirectWriter {
        let mut writer = DirectWriter::new(file, true);
        let kind = rustix::fs::fstatfs(file).unwrap().f_type as u32;
        assert_eq!(writer.file.is_some(), FILE_SYSTEMS.contains(&kind));
        writer.file.get_or_insert_with(|| file.try_clone().unwrap());
        writer
    }

    #[test]
    fn pieces_of_any_length_arrive_in_order() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let data = Bytes::from_iter((0..2 * HUGE_PAGE + 8192).map(|at| (at % 251) as u8));
        let pieces = [data.slice(..7), Bytes::new(), data.slice(7..)];
        assert!(writer(file.as_file()).write(BLOCK, &pieces).unwrap());
        assert!(std::fs::read(&file).unwrap() == [&[0; BLOCK as usize], &data[..]].concat());
    }

    #[test]
    fn an_unaligned_write_or_a_slow_disk_ends_direct_writes() {
        let file = tempfile::tempfile().unwrap();
        for (offset, length, score) in [(512, 4096, 0), (0, 512, 0), (0, 4096, SLOW_SCORE_MAX)] {
            let mut writer = writer(&file);
            writer.slow_score = score;
            assert!(!writer.write(offset, &[vec![1; length].into()]).unwrap());
            writer.slow_score = 0;
            assert!(!writer.write(0, &[vec![1; 4096].into()]).unwrap());
        }
        assert_eq!(file.metadata().unwrap().len(), 0);
    }

    #[test]
    fn a_failed_write_is_an_error() {
        let file = File::options().write(true).open("/dev/full").unwrap();
        let error = writer(&file).write(0, &[vec![1; 4096].into()]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }

    #[test]
    fn a_network_disk_is_slow_and_flash_with_stalls_is_not() {
        let score = |micros: [u64; 2]| {
            let times = micros.into_iter().cycle().take(64).map(Duration::from_micros);
            times.fold(0, |score, took| slow_score(score, 256 << 10, took))
        };
        assert_eq!(score([900, 2000]), SLOW_SCORE_MAX);
        assert_eq!(score([50_000, 300]), 0);
    }
}
