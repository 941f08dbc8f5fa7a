//! How long a leader waits for workers, and between two grants of index slots.

use super::index_warmup::HEARD_MS;
use super::inventory::SETTLED_MS;
use super::presence::{BEAT_MS, LEASE_MS, SILENT_MS};
use super::slots::{BATCH_MS, GRANT_MS, SETTLE_MS};

/// The leader's timeouts and intervals, in milliseconds. The leader sends workers the ones that apply to them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Timing {
    /// How long a lease lasts: `LEASE_MS`.
    pub lease_ms: u64,
    /// The heartbeat interval: `BEAT_MS`.
    pub beat_ms: u64,
    /// Time without a heartbeat after which a worker gets no new leases: `SILENT_MS`.
    pub silent_ms: u64,
    /// The time between two grants of slots: `GRANT_MS`.
    pub grant_ms: u64,
    /// The time between two batches of slots that move: `BATCH_MS`.
    pub batch_ms: u64,
    /// How long the first grants wait for more workers: `SETTLE_MS`.
    pub settle_ms: i64,
    /// How long backups wait after the last grant, so that the owners learn of it: `HEARD_MS`.
    pub heard_ms: u64,
    /// How long a new leader waits for all workers to report their VMs: `SETTLED_MS`.
    pub machines_ms: u64,
    /// The time between two calls to a key manager: `CHECK_MS`.
    pub key_check_ms: u64,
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
            key_check_ms: super::key_access::CHECK_MS,
        }
    }
}

impl Timing {
    /// The same times, each divided by `times`: for tests that wait for a lease to end. They keep their proportions, so the same rules hold.
    ///
    /// Not for production: an election takes up to five seconds, and shorter leases expire during it.
    pub fn faster(times: u32) -> Self {
        // Process startup does not get faster. But the processes that a test starts come up within a second of each other.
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
            key_check_ms: whole.key_check_ms / times,
        }
    }
}
