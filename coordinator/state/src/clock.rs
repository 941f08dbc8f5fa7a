//! The log's clock: what stops while it is in doubt, and how a home's clock goes back after a command whose clock was ahead.
//!
//! Leaders stamp the entries, and the clock is the highest stamp. So if one command of a home runs with a clock that is a
//! year ahead, the log would stay a year ahead. Points would get wrong dates, schedules would stand still, and points would
//! expire before their time. Therefore the next command says in an entry that the clock was ahead, and the clock goes back.
//!
//! **Why this removes nothing.** Expiry depends on the clock. The clock may go back wrongly, if the present command's
//! clock is the wrong one. Then everything seems younger than it is, and stays. From that entry on nothing expires
//! until another command has found the same time (`process::clock`). A point gets another date only if its own
//! manifest says that it was made before now. So if the clock goes forward again, everything is as before.
//!
//! **Nothing depends on its order.** Leases, sessions and jobs have numbers of the log. Some rows have times from the wrong clock.
//! These are set back if something waits for them. Points keep theirs here, because their manifests know more ([`super::dates`]).

use super::audit::{BELIEVED, CONFIRMED, NOTED, REFOUNDED, STOPPED, TURNED};
use super::command::Command;
use super::entry::{Actor, Time};
use super::reply::{Refusal, Reply};
use super::rows::{Audited, JobState};
use super::{FOUNDED_AGAIN, State, UNDO_MS};

/// 2026-01-01: no clock is right that shows an earlier time than that at which this program was written.
pub(super) const WRITTEN: Time = Time(1_767_225_600_000);
/// A log may run so much faster than time, milliseconds: its stamps are drawn towards a wall clock.
const SLACK_MS: i64 = 60 * 1000;
/// What a leader notes after a step that it did not see, because the cluster was off.
const RESTED: &str = "rest";
/// A log that is not older may have begun with a clock that was ahead, milliseconds.
const YOUNG_MS: i64 = 24 * 3600 * 1000;

/// Whether an entry of the trail ended a doubt about the clock.
pub(super) fn settles(entry: &Audited) -> bool {
    matches!(entry.action.as_str(), CONFIRMED | BELIEVED) && entry.outcome == "done"
}

impl State {
    /// The note right after a step that stopped expiry, if the cluster was off before it.
    pub fn rested() -> Command {
        Command::note(RESTED, "no coordinator ran before the clock stepped")
    }

    /// Whether only times in which the cluster was off have stopped expiry since the clock was last believed, according to the audit trail.
    ///
    /// Leaders of the version before do not note a rest, and the trail forgets its oldest entries. A step without its note waits for a person.
    pub fn has_only_rested(&self) -> bool {
        let mut is_noted = false;
        let mut has_rested = false;
        for entry in self.audit.values().rev().take_while(|entry| !settles(entry)) {
            match entry.action.as_str() {
                STOPPED if is_noted => (is_noted, has_rested) = (false, true),
                STOPPED | TURNED | REFOUNDED => return false,
                NOTED => is_noted = entry.actor == Actor::Cluster && entry.object.starts_with(RESTED),
                _ => is_noted = false,
            }
        }
        has_rested
    }

    /// Whether the clocks of a cluster were believed less than `UNDO_MS` ago, and no person has confirmed them since.
    ///
    /// Cost: a look at the audit trail of that time.
    pub fn believed_lately(&self, now: Time) -> bool {
        let newest = self.audit.values().rev();
        let mut lately = newest.take_while(|entry| now.since(entry.time) < UNDO_MS);
        lately
            .find(|entry| settles(entry))
            .is_some_and(|entry| entry.action == BELIEVED)
    }

    /// Ends a doubt that no person has looked at. Whoever leads sees to it that the doubt is only about a rest (`node::clock`).
    pub(super) fn believe_clock(&mut self) -> Result<Reply, Refusal> {
        if !self.clock.clock_is_doubted() {
            return Err(Refusal::held("no clock is in doubt"));
        }
        self.clock.expiry_stopped = None;
        Ok(Reply::Done)
    }

    pub(super) fn stop_expiry(&mut self, step: i64) -> Result<Reply, Refusal> {
        if !self.clock.clock_is_doubted() {
            self.clock.expiry_stopped = Some(step);
        }
        Ok(Reply::Done)
    }

    pub(super) fn confirm_clock(&mut self) -> Result<Reply, Refusal> {
        if self.clock.expiry_stopped.take().is_none() {
            return Err(Refusal::held("no clock needs a confirmation"));
        }
        Ok(Reply::Done)
    }

    /// When the clock last stepped so far that nothing expired after it, as the audit trail tells.
    pub fn clock_stepped_at(&self) -> Option<Time> {
        let mut newest = self.audit.values().rev();
        let step = newest.find(|entry| matches!(entry.action.as_str(), STOPPED | TURNED));
        step.map(|entry| entry.time)
    }

    /// How often the clock has stepped so far since it was last confirmed, and when it first did.
    pub fn steps_in_doubt(&self) -> (usize, Option<Time>) {
        let newest = self.audit.values().rev();
        let since = newest.take_while(|entry| !settles(entry));
        let steps = since.filter(|entry| entry.action == STOPPED);
        steps.fold((0, None), |(count, _), entry| (count + 1, Some(entry.time)))
    }

    /// Moments at which something was done, in no order.
    fn moments(&self) -> impl Iterator<Item = Time> + '_ {
        let jobs = self.jobs.values().flat_map(|job| {
            let attempts = job
                .attempts
                .iter()
                .flat_map(|attempt| [Some(attempt.started), attempt.ended]);
            [Some(job.created), job.ended].into_iter().chain(attempts).flatten()
        });
        let audited = self.audit.values().map(|entry| entry.time);
        audited.chain(jobs).chain(self.points.values().map(|point| point.time))
    }

    /// Whether a home's clock was ahead in earlier commands, if it now shows an earlier time than the log. Otherwise it is behind now.
    ///
    /// A wrong answer would give new points wrong dates. So the answer is yes only if all of this is true:
    /// - the clock went past the present time in a step of more than a week, which stopped expiry and is in the audit trail. Clocks that are
    ///   hours or days behind make no such step, for instance after a start with local time, or with an empty battery during daily work;
    /// - nothing was done between the present time and that step;
    /// - what was done since the step fits between the last thing before it and now, and now is nearer to that;
    /// - or the log is a day old at most, and began with the wrong clock.
    pub fn clock_was_ahead(&self, wall: Time) -> bool {
        let now = self.clock.now;
        if wall >= now || wall < WRITTEN {
            return false;
        }
        let Some(after) = self.moments().filter(|at| *at > wall).min() else {
            return false;
        };
        let (lasted, done_in) = (UNDO_MS, now.since(after));
        let Some(before) = self.moments().filter(|at| *at <= wall).max() else {
            return after.since(wall) > lasted && done_in <= YOUNG_MS;
        };
        let is_step = self
            .audit
            .values()
            .any(|entry| entry.action == STOPPED && entry.time == after);
        is_step
            && after.since(before) > lasted
            && wall.since(before) <= after.since(wall)
            && done_in <= wall.since(before).saturating_add(SLACK_MS)
    }

    /// Sets the clock to `to`. Whatever waits for a time by the earlier clock waits no longer than from now.
    pub(super) fn turn_clock_back(&mut self, to: Time) -> Result<Reply, Refusal> {
        let now = self.clock.now;
        if to >= now || to < WRITTEN {
            return Err(Refusal::invalid("to", "is no time to go back to"));
        }
        let back = |time: &mut Time| *time = (*time).min(to);
        let back_if = |time: &mut Option<Time>| *time = time.map(|time| time.min(to));
        // Schedules count from these times. A scheduled time that has become a job is never due again.
        let index = self.clock.applied;
        self.policies.change_all(|policy| {
            if policy.since > to {
                policy.since = to;
                // The leader compiles the schedule for this version, with its beginning.
                policy.version = index;
            }
        });
        self.items.change_all(|item| {
            back(&mut item.since);
            back_if(&mut item.last_occurrence);
            // Otherwise the item would not become late as long as the clock was ahead.
            back_if(&mut item.last_success);
        });
        self.vaults.change_all(|vault| {
            if let Some((put_at, _)) = &mut vault.catalogue {
                back(put_at);
            }
        });
        self.sweeps.change_all(|row| row.turn_back(to));
        self.stores.change_all(|row| row.turn_back(to));
        self.owed.change_all(|row| back(&mut row.at));
        self.told.change_all(|told| back(&mut told.at));
        self.channels.change_all(|channel| {
            back(&mut channel.since);
            back(&mut channel.digest_at);
            if let Some(trouble) = &mut channel.trouble {
                back(&mut trouble.since);
                back(&mut trouble.next);
            }
        });
        self.answers.change_all(|answer| back(&mut answer.at));
        let late = self.jobs.iter().filter(|(_, job)| {
            let waits = matches!(job.state, JobState::Queued { not_before } if not_before > to);
            let began = job.attempts.last().is_some_and(|attempt| attempt.started > to);
            waits || began || job.created > to || job.ended.is_some_and(|ended| ended > to)
        });
        for id in late.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.change_job(id, |job| {
                back(&mut job.created);
                back_if(&mut job.ended);
                if let JobState::Queued { not_before } = &mut job.state {
                    back(not_before);
                }
                for attempt in &mut job.attempts {
                    back(&mut attempt.started);
                    back_if(&mut attempt.ended);
                }
            });
        }
        self.clock.now = to;
        if self.clock.expiry_stopped != Some(FOUNDED_AGAIN) {
            self.clock.expiry_stopped = Some(to.0.saturating_sub(now.0));
        }
        Ok(Reply::Done)
    }
}
