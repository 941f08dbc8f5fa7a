//! raft-rs's options for a member.

use raft::ReadOnlyOption;

use super::bounds;
use super::policy::LogRetention;

/// A member's settings. The caller defines the tick, and the defaults assume 100 ms.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The incarnation: a random or durably counted number that no earlier process of this member had. It identifies stale read responses.
    pub life: u64,
    pub heartbeat_ticks: usize,
    /// A leader steps down after this many ticks without a quorum. A follower that heard from a leader within this time grants no other vote.
    pub election_ticks: usize,
    /// The shortest election timeout. At least `election_ticks`.
    pub election_ticks_min: usize,
    /// The exclusive upper bound of the election timeout. raft-rs randomises it without a seed, so simulations allow only one value.
    pub election_ticks_max: usize,
    /// How much of the log is retained for lagging followers.
    pub keep: LogRetention,
}

impl Config {
    /// The production settings.
    pub fn new(life: u64) -> Self {
        Self {
            life,
            heartbeat_ticks: 2,
            election_ticks: 10,
            election_ticks_min: 10,
            election_ticks_max: 20,
            keep: LogRetention::default(),
        }
    }

    pub(super) fn for_raft(&self, id: u64, applied: u64) -> raft::Config {
        raft::Config {
            id,
            applied,
            election_tick: self.election_ticks,
            heartbeat_tick: self.heartbeat_ticks,
            min_election_tick: self.election_ticks_min,
            max_election_tick: self.election_ticks_max,
            max_size_per_msg: bounds::APPEND_BYTES as u64,
            max_inflight_msgs: bounds::APPENDS_IN_FLIGHT,
            max_uncommitted_size: bounds::UNCOMMITTED_BYTES_MAX,
            max_committed_size_per_ready: bounds::APPLY_BYTES,
            // With these, a partitioned member does not disrupt the others when it returns, and a partitioned leader steps down.
            pre_vote: true,
            check_quorum: true,
            // Each read confirms leadership with a quorum. Lease-based reads would trust clocks.
            read_only_option: ReadOnlyOption::Safe,
            // Followers learn at once what is committed, because they also serve reads and watches.
            skip_bcast_commit: false,
            // With batching, a message could grow beyond its bound.
            batch_append: false,
            priority: 0,
        }
    }
}
