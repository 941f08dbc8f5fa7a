//! Counts the bytes of frames that tests have checksummed. Tests of searches through damaged packs bound this count.

use std::sync::atomic::{AtomicUsize, Ordering};

static BYTES: AtomicUsize = AtomicUsize::new(0);

pub(crate) fn add(bytes: usize) {
    BYTES.fetch_add(bytes, Ordering::Relaxed);
}

/// All bytes so far, in this process.
pub(crate) fn bytes() -> usize {
    BYTES.load(Ordering::Relaxed)
}
