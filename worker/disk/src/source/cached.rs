//! Detects whether a disk is in the page cache, where buffered reads are faster and evict little. For other disks they would evict the guests' data.

use std::io::IoSliceMut;

use rustix::fs::{Advice, FileType, SeekFrom};
use rustix::io::ReadWriteFlags;
use tresor_vocabulary::ids::random_bytes;

use super::change_check::WatchedFile;

const CACHE_SAMPLES: u64 = 64;

/// Samples whether most of the file is cached. Sampling makes the kernel load these pages, so each call uses other offsets.
pub(super) fn is_cached(watched: &WatchedFile) -> bool {
    // ◆ The cache of a shared device may be stale.
    if watched.kind == FileType::BlockDevice {
        return false;
    }
    let file = &watched.file;
    let _ = rustix::fs::fadvise(file, 0, None, Advice::Random);
    let (mut asked, mut cached) = (0, 0);
    let shift = u128::from(u16::from_le_bytes(random_bytes()));
    for sample in 0..CACHE_SAMPLES {
        let place = (u128::from(sample) << 16 | shift) * u128::from(watched.size) / u128::from(CACHE_SAMPLES << 16);
        let Ok(place) = rustix::fs::seek(file, SeekFrom::Data(place as u64)) else {
            continue;
        };
        asked += 1;
        let mut byte = [0];
        let read = rustix::io::preadv2(file, &mut [IoSliceMut::new(&mut byte)], place, ReadWriteFlags::NOWAIT);
        // Linux 5.9 and 5.10 may return 0 if nothing is cached.
        cached += u64::from(read == Ok(1));
    }
    cached * 4 >= asked * 3
}
