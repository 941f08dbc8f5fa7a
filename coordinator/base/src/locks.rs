//! What the log knows of a store's versions and locks: seven dates, and nothing of single objects.

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::lock::{LockPolicy, SHARES};
use tresor_vocabulary::rule::{Rule, holds};

use crate::Time;

/// The first log version with locks, approvals and the ransomware signal.
pub const LOCKS_FORM: u16 = 15;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockTask {
    Probe(LockPolicy),
    /// Extends these shares. Without any, it only purges.
    Round(u8),
    Prove(Option<PointId>),
    Repair,
    Lock(PointId, Time),
}

/// See `LocksReport` in `agent.proto`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockResult {
    pub until: Time,
    pub header_until: Time,
    pub bytes_retained: u64,
    pub foreign: u64,
    pub first_foreign: String,
    pub is_keyed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extension {
    /// By the cluster's clock.
    pub at: Time,
    /// By the store's clock.
    pub until: Time,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreLocks {
    pub policy: Option<LockPolicy>,
    /// The entry that set the policy, and its time. 0: nobody has decided.
    pub since: (u64, Time),
    /// The policy of the last probe that passed.
    pub probed: Option<LockPolicy>,
    pub shares: [Option<Extension>; SHARES],
    /// The session of the last round.
    pub purged: u64,
    pub last: LockResult,
}

impl StoreLocks {
    /// Withdraws the promise until the next whole round.
    pub fn restart(&mut self, since: (u64, Time)) {
        (self.since, self.shares) = (since, Default::default());
    }

    /// ◆ Every point that is complete in the store is immutable until then. There is no promise before a whole round.
    pub fn floor(&self) -> Option<Time> {
        let dates = self
            .shares
            .iter()
            .filter(|share| share.is_some() || holds(Rule::LockRound));
        dates.map(|share| share.map(|share| share.until)).min()?
    }

    /// Whether the promise is broken. The first round has a day.
    pub fn is_behind(&self, now: Time) -> bool {
        self.policy.is_some_and(|policy| match self.floor() {
            Some(floor) => floor < now.plus(policy.period * 1000),
            None => now.since(self.since.1) > policy.interval() * 1000,
        })
    }

    /// The oldest share once a day, and all that are a week old. With `can_wait`, only those that are about to fall behind.
    /// `slack` is in percent of a day, for nodes that run once a night.
    pub fn due(&self, now: Time, can_wait: bool, slack: i64) -> u8 {
        let Some(day) = self.policy.map(|policy| policy.interval() * 1000) else {
            return 0;
        };
        let ages = self.shares.map(|share| {
            share
                .filter(|share| share.at <= now)
                .map_or(i64::MAX, |share| now.since(share.at) + day * slack / 100)
        });
        let week = SHARES as i64 * day + if can_wait { day / 2 } else { 0 };
        let oldest = (0..SHARES)
            .max_by_key(|share| ages[*share])
            .filter(|_| !can_wait && ages.iter().all(|age| *age >= day));
        (0..SHARES)
            .filter(|share| ages[*share] >= week || oldest == Some(*share))
            .map(|share| 1 << share)
            .sum()
    }

    pub fn extend(&mut self, shares: u8, extension: Extension) {
        for (_, share) in self
            .shares
            .iter_mut()
            .enumerate()
            .filter(|(bit, _)| shares >> bit & 1 == 1)
        {
            *share = Some(extension);
        }
    }
}
