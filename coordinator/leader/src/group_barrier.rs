//! How the jobs of a group meet at one moment, without a clock that they share. Pure.
//!
//! Between two QEMU processes nothing is atomic. So all hold their guests before the first begins its backup, and let them go after the last has begun:
//! no disk changes in between, and whenever each backup began, all points show the same moment.
//!
//! ```text
//! each job:     ready      held       begun        released
//! the leader:        hold      begin       release          together
//! ```
//! The leader answers a step when every job of the group has reached it. ◆ [`Next::Together`] is answered only if every job has said after its last begin that
//! none of its guests was let go too early. A guard lets go by itself after ten seconds, and the worker then says [`Reached::Loose`]. One such word, a job that
//! is late, or another attempt at one of them takes the claim from all jobs, and never their backups.
//!
//! ◆ No two groups share a moment, and no job comes to a moment that others have left. So a job of several meets the others only if this leader has queued it,
//! and not long ago: another leader may have brought the others together before, and this one forgets a moment after an hour. A job that is tried again has a
//! moment of its own (`Work::part`).

use std::collections::BTreeMap;

use tresor_vocabulary::ids::{Epoch, JobId};

/// How long the first jobs of a group wait for the others to be ready, milliseconds. No guest is held meanwhile.
pub(crate) const READY_MS: u64 = 5 * 60 * 1000;
/// How long jobs wait for each other while guests are held, milliseconds. Guards let go after ten seconds.
pub(crate) const HELD_MS: u64 = 10_000;
/// How long they wait to hear that all guests were held long enough, milliseconds.
pub(crate) const RELEASED_MS: u64 = 60_000;
/// How long after it was queued a job can meet others, milliseconds.
pub const MEET_MS: i64 = 30 * 60 * 1000;
/// After how long a moment is forgotten, milliseconds.
const KEPT_MS: u64 = 3600 * 1000;
const _: () = assert!(KEPT_MS > MEET_MS.unsigned_abs() + READY_MS);

/// What a job has reached with all of its machines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reached {
    /// The backups can begin.
    Ready,
    /// No guest writes.
    Held,
    /// Each backup has begun.
    Begun,
    /// The guests go on, and none did before it was told to.
    Released,
    /// A guest was not held, or not long enough.
    Loose,
}

/// What it does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// Holds its guests.
    Hold,
    /// Begins its backups.
    Begin,
    /// Lets its guests go.
    Release,
    /// Its points are those of the group's moment.
    Together,
    /// They are not. It goes on without waiting for others.
    Alone,
}

/// The steps, what follows when all have reached one, and how long the others wait for that.
const STEPS: [(Reached, Next, u64); 4] = [
    (Reached::Ready, Next::Hold, READY_MS),
    (Reached::Held, Next::Begin, HELD_MS),
    (Reached::Begun, Next::Release, HELD_MS),
    (Reached::Released, Next::Together, RELEASED_MS),
];

#[derive(Debug, Clone, PartialEq)]
struct Moment {
    /// How far each job is, and under which lease.
    jobs: BTreeMap<JobId, (Epoch, Reached)>,
    /// So many steps were answered.
    answered: usize,
    /// Since when the present step is waited for.
    since: u64,
    /// The claim is lost.
    is_void: bool,
}

/// The group of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Group {
    /// The moment that it is to have.
    pub moment: u64,
    /// How many jobs it has.
    pub jobs: u32,
    /// The job was queued more than [`MEET_MS`] ago.
    pub is_late: bool,
}

/// The moments that groups are on the way to.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Moments {
    of: BTreeMap<u64, Moment>,
    /// The newest entry of the log when the leader began: it has queued all later jobs. None: it cannot tell.
    began: Option<u64>,
}

impl Moments {
    /// Of a leader that began after that entry of the log.
    pub fn of_new_leader(entry: u64) -> Self {
        Self {
            began: Some(entry),
            ..Self::default()
        }
    }

    /// Takes what a job says, and answers what it does next; none: not all are as far.
    pub fn gather(&mut self, group: Group, lease: (JobId, Epoch), reached: Reached, now: u64) -> Option<Next> {
        self.of.retain(|_, moment| now.saturating_sub(moment.since) < KEPT_MS);
        let is_own = self.began.is_some_and(|began| lease.0.0 > began) && !group.is_late;
        if reached == Reached::Ready && (group.jobs == 1 || is_own) {
            self.of.entry(group.moment).or_insert_with(|| Moment {
                jobs: BTreeMap::new(),
                answered: 0,
                since: now,
                is_void: false,
            });
        }
        match self.of.get_mut(&group.moment) {
            Some(moment) => moment.take(group.jobs as usize, lease, reached, now),
            None => Some(Next::Alone),
        }
    }
}

impl Moment {
    fn take(&mut self, jobs: usize, (job, epoch): (JobId, Epoch), reached: Reached, now: u64) -> Option<Next> {
        let is_over = self.answered == STEPS.len();
        let is_member = match self.jobs.get(&job) {
            Some((of, _)) if *of == epoch => true,
            // Its earlier attempt has ended, and whatever that held was let go.
            Some(_) => {
                self.is_void |= !is_over && self.answered > 0;
                self.answered == 0
            }
            None => self.answered == 0,
        };
        // What was answered to all stands.
        self.is_void |= reached == Reached::Loose && is_member && !is_over;
        let step = STEPS.iter().position(|(at, ..)| *at == reached);
        let Some(step) = step.filter(|step| is_member && !self.is_void && *step <= self.answered) else {
            return Some(Next::Alone);
        };
        let (_, next, patience) = STEPS[step];
        if step < self.answered {
            return Some(next);
        }
        self.jobs.insert(job, (epoch, reached));
        let is_late = now.saturating_sub(self.since) >= patience;
        let all_are = match step {
            // Whoever comes later than that is backed up alone.
            0 => self.jobs.len() >= jobs || is_late,
            _ => self.jobs.values().all(|(_, at)| *at == reached),
        };
        if all_are {
            self.answered += 1;
            self.since = now;
            return Some(next);
        }
        self.is_void = is_late;
        is_late.then_some(Next::Alone)
    }
}

#[cfg(test)]
mod tests;
