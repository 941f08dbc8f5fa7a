//! Bounds a worker's memory by its permits. Each running job holds one permit, and uses at most [`job_memory`].

use tresor_storage::bounds::{
    DISKS_AT_ONCE, FRAME_CHUNKS_PLAIN_MAX, INDEX_SEGMENT_MAX, PACK_MAX, PACKS_IN_FLIGHT, READ_FLIGHT_BYTES, SEGMENT,
};

use crate::restore::MEMORY_MAX as RESTORE_MEMORY;

/// The bound is the same for up to this many cores, because a restore's memory does not shrink with fewer.
const CORES: u64 = 64;
/// Frames that wait for their pack.
const FRAMES: u64 = 12;
/// An allowance for the rest: recipes, chunk lists, zstd contexts and tasks.
const REST: u64 = 64 << 20;

/// The most bytes that one job uses on up to 64 cores.
pub const JOB_MEMORY: u64 = job_memory(CORES);
/// A restore stays within a backup's bound, even with the most concurrent disks.
const _: () = assert!(RESTORE_MEMORY + REST <= JOB_MEMORY);

/// The most bytes that one job uses on `cores` cores. The chunk index and the process itself come on top, once.
pub const fn job_memory(cores: u64) -> u64 {
    let cores = if cores > CORES { cores } else { CORES };
    // A backup fetches little from its store. So the six segments that its frames may keep fit into the bytes for reads.
    // Cores + 2 segments, rounded up to an equal number per concurrent disk.
    let segments = (cores + 2).next_multiple_of(DISKS_AT_ONCE as u64);
    segments * SEGMENT
        + FRAMES * FRAME_CHUNKS_PLAIN_MAX as u64
        + (PACKS_IN_FLIGHT as u64 + 1) * PACK_MAX as u64
        + READ_FLIGHT_BYTES as u64
        + INDEX_SEGMENT_MAX as u64
        + REST
}

/// How many of `permits` concurrent jobs fit into `memory`; at least one.
pub fn permits_within(memory: u64, permits: u32, cores: usize) -> u32 {
    let fit = u32::try_from(memory / job_memory(cores as u64)).unwrap_or(u32::MAX);
    permits.min(fit).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_are_as_many_as_memory_is_for() {
        assert_eq!(permits_within(4 * JOB_MEMORY, 8, 2), 4);
        assert_eq!(permits_within(4 * JOB_MEMORY - 1, 8, 64), 3);
        assert_eq!(permits_within(u64::MAX, 8, 64), 8);
        assert_eq!(permits_within(0, 8, 64), 1);
        // Each additional core has one more segment in flight.
        assert_eq!(job_memory(128) - JOB_MEMORY, 64 * SEGMENT);
        assert_eq!(permits_within(4 * JOB_MEMORY, 8, 128), 2);
        // The docs promise a few hundred megabytes.
        assert!((500 << 20..700 << 20).contains(&JOB_MEMORY), "{JOB_MEMORY}");
    }
}
