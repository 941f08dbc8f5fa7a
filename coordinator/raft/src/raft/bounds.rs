//! Raft's hard limits, with their reasons.

use crate::store::ENTRY_BYTES_MAX;

/// Most bytes of entries in one append message. A follower that catches up reads and syncs this much at once.
pub const APPEND_BYTES: usize = 1 << 20;
/// Most append messages in flight to one follower.
pub const APPENDS_IN_FLIGHT: usize = 64;
/// Largest message: a full append, one more entry, and the framing.
pub const MESSAGE_BYTES_MAX: usize = 2 << 20;
const _: () = assert!(APPEND_BYTES + ENTRY_BYTES_MAX <= MESSAGE_BYTES_MAX);

/// Most pending proposals: ten seconds of the busiest cluster.
pub const PROPOSALS_MAX: usize = 1024;
pub const PROPOSAL_BYTES_MAX: usize = 16 << 20;
/// Most uncommitted bytes in a leader's log, including those from before its restart. Further proposals are dropped.
pub const UNCOMMITTED_BYTES_MAX: u64 = 2 * PROPOSAL_BYTES_MAX as u64;
/// Most bytes of entries applied in one batch. This bounds the batch's rows, and how long messages wait behind it.
pub const APPLY_BYTES: u64 = 4 << 20;

/// Most reads that wait for their read index.
pub const READS_MAX: usize = 4096;
/// Largest read context: member, incarnation and number, with room to spare for other versions.
pub const CONTEXT_BYTES_MAX: usize = 64;

/// Most snapshots sent at once. Each holds a view, and reads the whole state.
pub const SNAPSHOTS_SENT_MAX: usize = 2;
pub const SNAPSHOT_HEADER_BYTES_MAX: usize = 64 << 10;

/// Most messages deferred until the writes that they rely on are durable. Further ones are dropped, which Raft tolerates.
pub const ASIDE_MAX: usize = 256;

/// How many entries a learner may lag and still be promoted. Under continuous load, waiting for zero lag would never end.
pub const PROMOTION_LAG: u64 = 64;

/// Every index, term and member id is below this, so the sum of two never overflows.
pub const NUMBER_MAX: u64 = 1 << 60;
