//! Reads block devices past the page cache.
//!
//! ◆ Another host may have written to a shared device. This host's cache then has old bytes, for as long as any process keeps the device open.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};

use rustix::fs::{Advice, OFlags};

use crate::source;

/// Alignment of direct I/O, in the file and in memory. No disk has larger blocks.
pub(crate) const BLOCK: u64 = 4096;

/// Writes a device's dirty pages, and drops its cached ones. This serves buffered readers, such as the parsers of image headers.
pub(crate) fn drop_cache(device: &File) -> io::Result<()> {
    // Devices that cannot be synced have nothing to sync.
    let _ = rustix::fs::fsync(device);
    Ok(rustix::fs::fadvise(device, 0, None, Advice::DontNeed)?)
}

/// Reopens a file or device with `O_DIRECT` through its descriptor, because its path may name another file by now.
pub(crate) fn open_past_cache(file: &File) -> io::Result<File> {
    let flags = OFlags::DIRECT | OFlags::NONBLOCK;
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    File::options().read(true).custom_flags(flags.bits() as i32).open(path)
}

/// Whether direct I/O can fill this buffer from this offset.
pub(crate) fn is_aligned(offset: u64, buffer: &[u8]) -> bool {
    let numbers = [offset, buffer.len() as u64, buffer.as_ptr().addr() as u64];
    numbers.iter().all(|number| number.is_multiple_of(BLOCK))
}

/// Reads any range of a device from [`open_past_cache`].
pub(crate) fn read_direct(device: &File, offset: u64, buffer: &mut [u8]) -> io::Result<()> {
    if is_aligned(offset, buffer) {
        return device.read_exact_at(buffer, offset);
    }
    let skipped = (offset % BLOCK) as usize;
    let (start, needed) = (offset - skipped as u64, skipped + buffer.len());
    let mut blocks = source::buffer(needed.next_multiple_of(BLOCK as usize));
    // A device may end inside the last block.
    let mut filled = 0;
    while filled < needed {
        match device.read_at(&mut blocks[filled..], start + filled as u64) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(count) => filled += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    buffer.copy_from_slice(&blocks[skipped..needed]);
    Ok(())
}
