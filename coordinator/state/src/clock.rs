//! The log's clock: what stops while it is untrusted, and how a home sets it back after a command whose clock was ahead.
//!
//! Leaders stamp the entries, and the clock is the highest stamp. So if one command of a home runs with a clock that is a
//! year ahead, the log would stay a year ahead. Points would get wrong dates, schedules would stall, and points would
//! expire early. Therefore the next command proposes an entry that sets the clock back.
//!
//! **Why this deletes nothing.** Expiry depends on the clock. The clock may go back wrongly, if the current command's
//! clock is the wrong one. Then everything seems younger than it is, and is kept. From that entry on nothing expires
//! until another command confirms the time (`process::clock`). A point is redated only if its own manifest
//! says that it was made before now. So if the clock goes forward again, everything is as before.
//!
//! **Ordering never uses the clock.** Leases, sessions and jobs are numbered by log index. Rows with times from the wrong clock
//! are set back if something waits for them. Points keep their times here, and are corrected from their manifests ([`super::dates`]).

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_vocabulary::values::AuditAction;

use super::clock_events::{ClockEvent, ClockEventKind};
use super::command::Command;
use super::entry::Time;
use super::rows::JobState;
use super::{FOUNDED_AGAIN, State, UNDO_MS};

/// 2026-01-01. A clock that shows a time before this program was written is wrong.
pub(super) const WRITTEN: Time = Time(1_767_225_600_000);
/// How far the log's clock may run ahead of elapsed time, in milliseconds, because its stamps are slewed towards a wall clock.
const SLACK_MS: i64 = 60 * 1000;

/// A log up to this age, in milliseconds, may have started with a clock that was ahead.
const YOUNG_MS: i64 = 24 * 3600 * 1000;

impl State {
    /// The note that directly follows a clock step that stopped expiry, if the cluster was off before the step.
    pub fn rested() -> Command {
        Command::audit_note(AuditAction::Rest, "no coordinator ran before the clock stepped")
    }

    /// Whether downtime explains every clock step that stopped expiry since the clock was last trusted.
    ///
    /// Leaders of an earlier version do not note downtime. A step without a note needs a user.
    pub fn has_only_rested(&self) -> bool {
        let (mut noted_at, mut has_rested) = (None, false);
        for event in self.clock_events().rev().take_while(|event| !event.settles()) {
            match event.kind {
                ClockEventKind::Rested => noted_at = Some(event.seq),
                ClockEventKind::Stopped if noted_at == Some(event.seq + 1) => has_rested = true,
                ClockEventKind::Stopped | ClockEventKind::TurnedBack | ClockEventKind::Refounded => return false,
                ClockEventKind::Confirmed | ClockEventKind::Believed | ClockEventKind::Compared(_) => {}
            }
        }
        has_rested
    }

    /// Whether the clock was trusted automatically less than `UNDO_MS` ago, and no user has confirmed it since.
    pub fn believed_lately(&self, now: Time) -> bool {
        let newest = self.clock_events().rev();
        let mut lately = newest.take_while(|event| now.since(event.time) < UNDO_MS);
        lately
            .find(ClockEvent::settles)
            .is_some_and(|event| event.kind == ClockEventKind::Believed)
    }

    /// Trusts the clock again without a user's confirmation. The leader ensures that only downtime caused the step (`node::clock`).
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

    /// The time of the last clock step that stopped expiry.
    pub fn clock_stepped_at(&self) -> Option<Time> {
        let mut newest = self.clock_events().rev();
        let step = newest.find(|event| matches!(event.kind, ClockEventKind::Stopped | ClockEventKind::TurnedBack));
        step.map(|event| event.time)
    }

    /// The number of clock steps that stopped expiry since the last confirmation, and the time of the first.
    pub fn steps_in_doubt(&self) -> (usize, Option<Time>) {
        let since = self.clock_events().rev().take_while(|event| !event.settles());
        let steps = since.filter(|event| event.kind == ClockEventKind::Stopped);
        steps.fold((0, None), |(count, _), event| (count + 1, Some(event.time)))
    }

    /// The times of all audit entries, jobs and points, unordered.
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

    /// Decides why a home's wall clock is earlier than the log's. True: it was ahead in earlier commands. False: it is behind now.
    ///
    /// A wrong answer would give new points wrong dates. So the answer is yes only if all of this is true:
    /// - the clock skipped the present time in an audited step of more than a week, which stopped expiry. A clock that is hours or days
    ///   behind makes no such step, for instance after a boot with local time, or with an empty battery during daily use;
    /// - nothing happened between the present time and that step;
    /// - the activity since the step fits between the last event before it and now, and now is nearer to that event than to the step's end;
    /// - or the log is at most a day old, and started with the wrong clock.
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
            .clock_events()
            .any(|event| event.kind == ClockEventKind::Stopped && event.time == after);
        is_step
            && after.since(before) > lasted
            && wall.since(before) <= after.since(wall)
            && done_in <= wall.since(before).saturating_add(SLACK_MS)
    }

    /// Sets the clock back to `to`, and clamps later timestamps to it so that nothing keeps waiting for them.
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
                // The leader compiles the schedule, with its start time, once per version.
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
        self.turn_drills_back(to);
        self.sites.change_all(|site| site.turn_back(to));
        self.site_evidence.change_all(|evidence| evidence.turn_back(to));
        self.sweeps.change_all(|row| row.turn_back(to));
        self.stores.change_all(|row| row.turn_back(to));
        self.integrity
            .change_all(|row| row.stores.values_mut().for_each(|store| store.scrub.turn_back(to)));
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
