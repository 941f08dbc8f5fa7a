//! Counts checksummed frame bytes in tests, which use the count to bound the work of scanning damaged packs.

use std::sync::atomic::{AtomicUsize, Ordering};

static BYTES: AtomicUsize = AtomicUsize::new(0);

pub(crate) fn add(bytes: usize) {
    BYTES.fetch_add(bytes, Ordering::Relaxed);
}

/// Total for this process.
pub(crate) fn bytes() -> usize {
    BYTES.load(Ordering::Relaxed)
}
