//! Decides when a key manager is asked, and how long its answer is lent to workers. Pure.
//!
//! A revoked key and an expired token give the same error, so every failure counts alike: the loan ends an hour after the last success.

use std::collections::BTreeMap;

use tresor_coordinator_state::entry::Time;
use tresor_vocabulary::ids::{MemberId, VaultId};
use tresor_vocabulary::key_manager::SecretId;

use crate::timing::Timing;

/// The time between two unwraps of the leader, in milliseconds. All other times are multiples of it.
pub const CHECK_MS: u64 = 15 * 60 * 1000;
/// A loan lasts for this many of these times.
pub const LOAN_CHECKS: u64 = 4;

/// The last unwrap of each secret by each coordinator.
pub type KeyChecks = BTreeMap<(VaultId, SecretId, MemberId), KeyCheck>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyCheck {
    pub at: Time,
    /// The monotonic time at which the unwrap began.
    pub at_ms: u64,
    pub error: Option<String>,
    /// When the loan ends, if the leader has ever unwrapped the secret.
    pub loan_end: Option<Time>,
}

/// How long an unwrapped secret is lent.
pub fn loan_ms(timing: Timing) -> u64 {
    LOAN_CHECKS * timing.key_check_ms
}

/// Whether a coordinator should unwrap a secret now. Followers do so daily, only to show that they could lead.
pub fn is_due(last: Option<&KeyCheck>, is_leader: bool, timing: Timing, now_ms: u64) -> bool {
    last.is_none_or(|last| {
        let pause = match (is_leader, last.error.is_some()) {
            (true, true) => timing.key_check_ms / 15,
            (true, false) | (false, true) => timing.key_check_ms,
            (false, false) => 96 * timing.key_check_ms,
        };
        now_ms >= last.at_ms + pause
    })
}
