//! Reads past the page cache. A cached page outlives the sector that it came from, so it is no evidence about the disk.

use std::num::NonZeroU64;
use std::ops::Range;
use std::os::fd::OwnedFd;

use rustix::fs::Advice;

/// The kernel keeps a folio that a range covers only in part, and folios have up to this size.
const FOLIO_MAX: u64 = 2 << 20;

tokio::task_local! {
    // An argument would have to pass through each wrapper of a store and each reader of a vault.
    static UNCACHED: ();
}

/// Runs `reads` so that directories answer from their disks. Tasks that it spawns are not affected.
#[doc(hidden)]
pub fn uncached<F: Future>(reads: F) -> impl Future<Output = F::Output> {
    UNCACHED.scope((), reads)
}

pub(super) fn is_bypassed() -> bool {
    UNCACHED.try_with(|()| ()).is_ok()
}

/// Objects are synced when they are written, so all their pages are clean.
pub(super) fn evict(file: &OwnedFd, range: &Range<u64>) {
    let start = range.start / FOLIO_MAX * FOLIO_MAX;
    let length = NonZeroU64::new(range.end.next_multiple_of(FOLIO_MAX) - start);
    // A file system that refuses the advice must still be readable.
    let _ = rustix::fs::fadvise(file, start, length, Advice::DontNeed);
}
