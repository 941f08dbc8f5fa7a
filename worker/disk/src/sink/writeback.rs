//! Keeps the number of dirty pages low.

use std::fs::File;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::fs::Advice;

/// Bytes written between two writeback hints. Each hint scans the file's cached pages; at 32 MiB that took a twelfth of a restore's time.
const STEP: u64 = 128 << 20;
/// The first 256 MiB of a file have shorter steps. Otherwise the disk would be idle at first, and the sync at the end would wait that much longer.
const FIRST_STEP: u64 = 16 << 20;

/// Starts writing to the disk during the restore, and drops written data from the page cache. So the sync at the end is
/// short, and the restored disk does not push other data out of the cache.
#[derive(Debug, Default)]
pub(super) struct Writeback {
    written: AtomicU64,
}

impl Writeback {
    /// Counts written bytes, and starts writeback after each step. May block while the disk's queue is full, which throttles writers.
    pub(super) fn wrote(&self, file: &File, bytes: u64) {
        let before = self.written.fetch_add(bytes, Ordering::Relaxed);
        if is_due(before, before + bytes) {
            // Linux starts writeback of the range's dirty pages, and drops clean ones. This is only advice, so the kernel may ignore it.
            let _ = rustix::fs::fadvise(file, 0, None, Advice::DontNeed);
        }
    }
}

/// Whether a write that took the count of written bytes from `before` to `after` ends a step.
fn is_due(before: u64, after: u64) -> bool {
    let step = if before < 2 * STEP { FIRST_STEP } else { STEP };
    before / step != after / step
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_disk_begins_to_write_soon_and_is_kicked_seldom_later() {
        let kicks: Vec<u64> = (1..=600).filter(|mib| is_due((mib - 1) << 20, mib << 20)).collect();
        assert_eq!(kicks[..2], [16, 32]);
        assert_eq!(kicks[14..], [240, 256, 384, 512]);
    }
}
