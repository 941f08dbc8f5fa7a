//! Bounds the work in flight for the restore of one disk.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;
use tresor_storage::bounds::{
    DISKS_AT_ONCE, FRAME_CHUNKS_PLAIN_MAX, READ_REQUEST_MAX, RECIPE_NODE_MAX, REQUESTS_IN_FLIGHT, SEGMENT,
};

use super::plan::WantedChunk;

/// Chunks planned at once: about 6 MB for each of three windows, and enough that a pack is seldom fetched twice.
pub(super) const WINDOW_WANTS: usize = 1 << 16;
pub(super) const LEAVES_IN_FLIGHT: usize = 16;
/// The requests in flight at first, and with a local store.
pub(super) const READS_IN_FLIGHT: usize = 8;
/// A request that takes longer leaves the link idle, so it allows one more request in flight.
const SLOW_READ: Duration = Duration::from_millis(20);
/// The fewest requests for one of several disks.
const READS_MIN: usize = 3;
/// Bytes fetched and not yet decoded. This keeps a 1 Gbit/s link busy while the target stalls for a third of a second.
const FLIGHT_BYTES: u64 = 48 << 20;
/// The fewest bytes for one of several disks: one request is decoded while the next one is fetched.
const FLIGHT_BYTES_MIN: u64 = 2 * READ_REQUEST_MAX;
/// Frames that are decoded and written as one group. Each handoff between threads costs as much as hashing a chunk.
pub(super) const FRAMES_AT_ONCE: usize = 3;
/// Frames that other reads have decoded for a disk. As many more may be in a write.
pub(super) const INBOX_FRAMES: usize = 12;
/// Each core has two groups in flight, and decodes one while the other is written. A remote target needs this many even with few cores.
const GROUPS_MIN: usize = 8;
/// More groups would take more memory than a job usually has.
const GROUPS_MAX: usize = 20;

/// Requests and groups of all disks together.
const IN_WORK_MAX: usize = GROUPS_MAX + DISKS_AT_ONCE * READS_MIN;

/// The most memory for all disks of a restore: fetched data, decoded frames, wanted chunks, and leaves with their segments.
/// Each request and each group may hold both a store buffer and decoded frames. A short read may occupy a buffer of the largest size.
pub(crate) const MEMORY_MAX: u64 = IN_WORK_MAX as u64
    * (READ_REQUEST_MAX + (FRAMES_AT_ONCE * FRAME_CHUNKS_PLAIN_MAX) as u64)
    + (2 * INBOX_FRAMES * DISKS_AT_ONCE * FRAME_CHUNKS_PLAIN_MAX) as u64
    + (3 * WINDOW_WANTS * size_of::<WantedChunk>()) as u64
    + LEAVES_IN_FLIGHT as u64 * (SEGMENT + RECIPE_NODE_MAX as u64);

/// A remote store's buffers have the length of their reads. So the byte budget bounds them, however many requests are in flight.
const _: () = assert!(
    DISKS_AT_ONCE as u64 * FLIGHT_BYTES_MIN + (REQUESTS_IN_FLIGHT * FRAMES_AT_ONCE * FRAME_CHUNKS_PLAIN_MAX) as u64
        <= IN_WORK_MAX as u64 * READ_REQUEST_MAX
);

/// One disk's share of the work in flight.
#[derive(Debug, Clone, Copy)]
pub(super) struct Share {
    pub(super) reads: usize,
    /// The most requests to a remote store.
    remote_reads: usize,
    pub(super) flight_bytes: u64,
    pub(super) groups: usize,
    pub(super) wants: usize,
    pub(super) leaves: usize,
}

impl Share {
    pub(super) fn of(disks: usize, cores: usize) -> Self {
        let disks = disks.clamp(1, DISKS_AT_ONCE);
        Self {
            reads: (READS_IN_FLIGHT / disks).max(READS_MIN),
            remote_reads: REQUESTS_IN_FLIGHT / disks,
            flight_bytes: (FLIGHT_BYTES / disks as u64).max(FLIGHT_BYTES_MIN),
            groups: (2 * cores).clamp(GROUPS_MIN, GROUPS_MAX) / disks,
            wants: WINDOW_WANTS / disks,
            leaves: LEAVES_IN_FLIGHT / disks,
        }
    }
}

/// Limits one disk's requests in flight. The limit grows with each slow request to a remote store.
#[derive(Debug)]
pub(super) struct ReadWindow {
    turns: Semaphore,
    size: AtomicUsize,
    size_max: usize,
}

/// The right to send one request.
pub(super) struct ReadTurn<'a> {
    window: &'a ReadWindow,
    _permit: SemaphorePermit<'a>,
}

impl ReadWindow {
    pub(super) fn new(share: Share, merge_gap: u64) -> Self {
        let is_local = merge_gap == super::MERGE_GAP_LOCAL;
        Self {
            turns: Semaphore::new(share.reads),
            size: AtomicUsize::new(share.reads),
            size_max: if is_local { share.reads } else { share.remote_reads },
        }
    }

    pub(super) fn reads_max(&self) -> usize {
        self.size_max
    }

    pub(super) async fn enter(&self) -> ReadTurn<'_> {
        ReadTurn {
            window: self,
            _permit: self.turns.acquire().await.expect("never closed"),
        }
    }
}

impl ReadTurn<'_> {
    /// Awaits the request, and ends the turn.
    pub(super) async fn time<T>(self, request: impl Future<Output = T>) -> T {
        let (begun, ReadWindow { turns, size, size_max }) = (Instant::now(), self.window);
        let response = request.await;
        let grown = |size: usize| (size < *size_max).then_some(size + 1);
        if begun.elapsed() > SLOW_READ && size.fetch_update(Ordering::Relaxed, Ordering::Relaxed, grown).is_ok() {
            turns.add_permits(1);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::restore::{MERGE_GAP_LOCAL, MERGE_GAP_REMOTE};

    #[tokio::test(start_paused = true)]
    async fn the_requests_in_flight_follow_the_latency_of_a_remote_store() {
        for (merge_gap, latency_ms, expected) in [
            (MERGE_GAP_REMOTE, 2, READS_IN_FLIGHT),
            (MERGE_GAP_REMOTE, 80, REQUESTS_IN_FLIGHT),
            (MERGE_GAP_LOCAL, 80, READS_IN_FLIGHT),
        ] {
            let window = ReadWindow::new(Share::of(1, 2), merge_gap);
            for _ in 0..100 {
                let turn = window.enter().await;
                turn.time(tokio::time::sleep(Duration::from_millis(latency_ms))).await;
            }
            assert_eq!(window.turns.available_permits(), expected);
        }
    }

    #[test]
    fn all_disks_together_keep_to_what_the_memory_is_counted_for_and_each_overlaps_its_steps() {
        for disks in 1..=DISKS_AT_ONCE {
            for cores in [0, 1, 2, 16, 1000] {
                let share = Share::of(disks, cores);
                assert!(disks as u64 * share.flight_bytes <= DISKS_AT_ONCE as u64 * FLIGHT_BYTES_MIN);
                assert!(disks * (share.groups + share.reads) <= IN_WORK_MAX);
                assert!(share.groups >= 2, "{share:?}");
                assert!(disks * share.groups >= cores.min(16), "{cores} cores: {share:?}");
            }
        }
    }
}
