//! The barrier that gives all jobs of a consistency group one instant, without a shared clock. Pure.
//!
//! Nothing is atomic across QEMU processes. So all jobs freeze or pause their guests before the first backup begins, and release them
//! after the last has begun. No disk changes in between, so all points show the same instant.
//!
//! ```text
//! each job:     ready      held       begun        released
//! the leader:        hold      begin       release          together
//! ```
//! The leader answers a step when every job of the group has reached it. ◆ [`BarrierAction::Together`] requires every job to report, after its
//! last begin, that no guest was released early. A guard releases its guest after ten seconds, and the worker then reports
//! [`BarrierStep::Loose`]. Such a report, a late job or a retried job voids group consistency for all jobs, but never their backups.
//!
//! ◆ No two groups share a barrier, and no job joins a barrier that others have passed. So a job of a multi-job group joins only if
//! this leader queued it recently. An earlier leader may have synchronised the other jobs, and this one forgets a barrier after an hour.
//! A retried job gets its own barrier (`Work::part`).

use std::collections::BTreeMap;

use tresor_vocabulary::ids::{Epoch, JobId};

/// How long the first jobs of a group wait for the others to be ready, milliseconds. No guest is held meanwhile.
pub(crate) const READY_MS: u64 = 5 * 60 * 1000;
/// How long jobs wait for each other while guests are held, in milliseconds. Guards release guests after ten seconds.
pub(crate) const HELD_MS: u64 = 10_000;
/// How long jobs wait for confirmation that all guests were held long enough, in milliseconds.
pub(crate) const RELEASED_MS: u64 = 60_000;
/// How long after being queued a job may still join a barrier, in milliseconds.
pub const MEET_MS: i64 = 30 * 60 * 1000;
/// How long a barrier is remembered, in milliseconds.
const KEPT_MS: u64 = 3600 * 1000;
const _: () = assert!(KEPT_MS > MEET_MS.unsigned_abs() + READY_MS);

pub use tresor_vocabulary::values::{BarrierAction, BarrierStep};

/// Each step, the instruction once all jobs have reached it, and its timeout.
const STEPS: [(BarrierStep, BarrierAction, u64); 4] = [
    (BarrierStep::Ready, BarrierAction::Hold, READY_MS),
    (BarrierStep::Held, BarrierAction::Begin, HELD_MS),
    (BarrierStep::Begun, BarrierAction::Release, HELD_MS),
    (BarrierStep::Released, BarrierAction::Together, RELEASED_MS),
];

#[derive(Debug, Clone, PartialEq)]
struct GroupBarrier {
    /// Each job's lease epoch and step.
    jobs: BTreeMap<JobId, (Epoch, BarrierStep)>,
    /// The number of steps answered.
    answered: usize,
    /// When the wait for the current step began.
    since: u64,
    /// Group consistency is lost.
    is_void: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Group {
    /// The barrier's id.
    pub moment: u64,
    /// The number of jobs in the group.
    pub jobs: u32,
    /// The job was queued more than [`MEET_MS`] ago.
    pub is_late: bool,
}

/// The barriers in progress, by id.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct GroupBarriers {
    of: BTreeMap<u64, GroupBarrier>,
    /// The last log index when this leader began, so it queued all later jobs. None if unknown.
    began: Option<u64>,
}

impl GroupBarriers {
    /// For a leader that began after log index `entry`.
    pub fn of_new_leader(entry: u64) -> Self {
        Self {
            began: Some(entry),
            ..Self::default()
        }
    }

    /// Records a job's step and returns its next instruction, or None while other jobs lag behind.
    pub fn gather(
        &mut self,
        group: Group,
        lease: (JobId, Epoch),
        reached: BarrierStep,
        now: u64,
    ) -> Option<BarrierAction> {
        self.of.retain(|_, moment| now.saturating_sub(moment.since) < KEPT_MS);
        let is_own = self.began.is_some_and(|began| lease.0.0 > began) && !group.is_late;
        if reached == BarrierStep::Ready && (group.jobs == 1 || is_own) {
            self.of.entry(group.moment).or_insert_with(|| GroupBarrier {
                jobs: BTreeMap::new(),
                answered: 0,
                since: now,
                is_void: false,
            });
        }
        match self.of.get_mut(&group.moment) {
            Some(moment) => moment.take(group.jobs as usize, lease, reached, now),
            None => Some(BarrierAction::Alone),
        }
    }
}

impl GroupBarrier {
    fn take(
        &mut self,
        jobs: usize,
        (job, epoch): (JobId, Epoch),
        reached: BarrierStep,
        now: u64,
    ) -> Option<BarrierAction> {
        let is_over = self.answered == STEPS.len();
        let is_member = match self.jobs.get(&job) {
            Some((of, _)) if *of == epoch => true,
            // The job's earlier attempt has ended, and its guests were released.
            Some(_) => {
                self.is_void |= !is_over && self.answered > 0;
                self.answered == 0
            }
            None => self.answered == 0,
        };
        // A final answer is never revoked.
        self.is_void |= reached == BarrierStep::Loose && is_member && !is_over;
        let step = STEPS.iter().position(|(at, ..)| *at == reached);
        let Some(step) = step.filter(|step| is_member && !self.is_void && *step <= self.answered) else {
            return Some(BarrierAction::Alone);
        };
        let (_, next, patience) = STEPS[step];
        if step < self.answered {
            return Some(next);
        }
        self.jobs.insert(job, (epoch, reached));
        let is_late = now.saturating_sub(self.since) >= patience;
        let all_are = match step {
            // A job that arrives after the timeout is backed up alone.
            0 => self.jobs.len() >= jobs || is_late,
            _ => self.jobs.values().all(|(_, at)| *at == reached),
        };
        if all_are {
            self.answered += 1;
            self.since = now;
            return Some(next);
        }
        self.is_void = is_late;
        is_late.then_some(BarrierAction::Alone)
    }
}

#[cfg(test)]
mod tests;
