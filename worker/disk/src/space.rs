//! The size and free space of a file system.

use std::path::Path;

/// In a debug build that a test started, a file system with this much free space counts as empty.
/// Otherwise a test machine with a nearly full disk would get warnings, garbage collection and cache misses that no test asked for.
const AMPLE_IN_TESTS: u64 = 4 << 30;

/// Both numbers are bytes.
#[derive(Debug, Clone, Copy)]
pub struct Space {
    /// Available to unprivileged users.
    pub free: u64,
    pub size: u64,
}

impl Space {
    /// May block on the disk.
    pub fn at(path: &Path) -> Option<Self> {
        let seen = rustix::fs::statvfs(path).ok()?;
        let free = seen.f_bavail.saturating_mul(seen.f_frsize);
        let is_test = cfg!(debug_assertions) && std::env::var_os("NEXTEST_TEST_NAME").is_some();
        let size = if is_test && free >= AMPLE_IN_TESTS {
            free
        } else {
            seen.f_blocks.saturating_mul(seen.f_frsize)
        };
        Some(Self { free, size })
    }
}
