//! How long a leader waits for workers, and between two grants of index slots.

use super::index_warmup::HEARD_MS;
use super::inventory::SETTLED_MS;
use super::presence::{BEAT_MS, LEASE_MS, SILENT_MS};
use super::slots::{BATCH_MS, GRANT_MS, SETTLE_MS};

/// The times of a leader, milliseconds. Workers learn from the leader which of them they have to keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// How long a lease lasts: `LEASE_MS`.
    pub lease_ms: u64,
    /// How often a worker beats: `BEAT_MS`.
    pub beat_ms: u64,
    /// After how much silence a worker gets no new leases: `SILENT_MS`.
    pub silent_ms: u64,
    /// The time between two grants of slots: `GRANT_MS`.
    pub grant_ms: u64,
    /// The time between two batches of slots that move: `BATCH_MS`.
    pub batch_ms: u64,
    /// How long the first grants wait for more workers: `SETTLE_MS`.
    pub settle_ms: i64,
    /// How long backups wait after the last grant, until the owners have heard of it: `HEARD_MS`.
    pub heard_ms: u64,
    /// How long after its beginning a leader takes it for granted that all workers have told of their machines: `SETTLED_MS`.
    pub machines_ms: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            lease_ms: LEASE_MS,
            beat_ms: BEAT_MS,
            silent_ms: SILENT_MS,
            grant_ms: GRANT_MS,
            batch_ms: BATCH_MS,
            settle_ms: SETTLE_MS,
            heard_ms: HEARD_MS,
            machines_ms: SETTLED_MS,
        }
    }
}

impl Timing {
    /// The same times, each divided by `times`: for tests that wait for a lease to end. They keep their proportions, so the same rules hold.
    ///
    /// Not for production: a new leader needs up to five seconds, and shorter leases end before it is there.
    pub fn faster(times: u32) -> Self {
        // Processes take as long to start as always. But where a test starts several, they come within a second.
        let half = times.clamp(1, 2);
        let (whole, times) = (Self::default(), u64::from(times.max(1)));
        Self {
            lease_ms: whole.lease_ms / times,
            beat_ms: whole.beat_ms / times,
            silent_ms: whole.silent_ms / times,
            grant_ms: whole.grant_ms / times,
            batch_ms: whole.batch_ms / times,
            settle_ms: whole.settle_ms / i64::from(half),
            heard_ms: whole.heard_ms / u64::from(half),
            machines_ms: whole.machines_ms / times,
        }
    }
}
