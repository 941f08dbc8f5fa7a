//! raft-rs's options for a member.

use raft::ReadOnlyOption;

use super::bounds;
use super::policy::Keep;

/// Settings of a member. Ticks are the caller's; these numbers are meant for ticks of 100 ms.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// A number that no earlier process of this member had: drawn at random, or counted up and used up durably. Answers to reads of an
    /// earlier life are told from this one's by it.
    pub life: u64,
    /// A leader shows itself every so many ticks.
    pub heartbeat_ticks: usize,
    /// If no majority has answered a leader for this many ticks, it steps down. A follower that heard of a leader within this time votes for nobody else.
    pub election_ticks: usize,
    /// How many ticks a follower without a leader waits at least before it starts an election. Not less than `election_ticks`.
    pub election_ticks_min: usize,
    /// The wait is shorter than this. raft-rs draws the exact time without a seed, so simulations leave it no choice.
    pub election_ticks_max: usize,
    /// How much of the log is kept for followers that were away.
    pub keep: Keep,
}

impl Config {
    /// The settings to use.
    pub fn new(life: u64) -> Self {
        Self {
            life,
            heartbeat_ticks: 2,
            election_ticks: 10,
            election_ticks_min: 10,
            election_ticks_max: 20,
            keep: Keep::default(),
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
            // So a member that was cut off does not disturb the others when it returns, and a leader that is cut off notices.
            pre_vote: true,
            check_quorum: true,
            // Each read asks a majority whether there is another leader. The other option would trust clocks.
            read_only_option: ReadOnlyOption::Safe,
            // Followers learn at once what is committed, because they also serve reads and watches.
            skip_bcast_commit: false,
            // With batching, a message could grow beyond its bound.
            batch_append: false,
            priority: 0,
        }
    }
}
