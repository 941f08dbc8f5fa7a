//! The guard's state machine. Pure: it takes timed events and returns actions.
//!
//! Two states advance in parallel: the guest's freeze or pause (`QuiescePhase`), and the backup job (`BackupJobPhase`). The invariants:
//!
//! 1. A thaw follows every freeze attempt, because even a failed freeze can take effect late. The thaw repeats until it succeeds or the VM is off.
//!    No freeze is tried on a guest that another program has frozen, so that freeze stays.
//! 2. A guest stays frozen or paused for at most [`HOLD_MAX`], whichever party is slow.
//! 3. A job ends only after the worker has disconnected, died or timed out. QEMU has crashed when its NBD server was stopped with a client connected.
//! 4. Only our own job is ended, and only after a poll has confirmed that it is ours.
//! 5. A VM that paused because of the job is resumed, but only after the job has ended.
//! 6. If the `before` hook ran, the `after` hook always runs.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::live::consistency::{QuiesceMethod, QuiesceOutcome};
use crate::live::hypervisor::VmRunState;
use crate::live::scratch_space::{self, BackupJobLimits, EarlyEndReason};
pub use tresor_worker_lease::port::guest::QuiescePolicy;

#[doc(hidden)]
pub use crate::released::live_guard_steps::*;

/// Longest freeze or pause of a guest. Windows thaws by itself after this time.
pub const HOLD_MAX: Duration = Duration::from_secs(10);
/// Timeout for the worker to disconnect. It also bounds a guest's wait on a full scratch file.
pub const HANG_UP_MAX: Duration = Duration::from_secs(5);
/// Poll interval for a running job.
const LOOK: Duration = Duration::from_secs(1);
/// Poll interval just after an abort. The reader waits for the job's end.
const LOOK_AT_END: Duration = Duration::from_millis(20);
/// How long `LOOK_AT_END` applies.
const SOON: Duration = Duration::from_secs(2);
/// Delay before an abort is repeated.
const ABORT_AGAIN: Duration = Duration::from_secs(30);
/// Maximum backoff between release attempts.
const LET_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Release attempts for a guest that may not be frozen or paused at all.
const DOUBTFUL_TRIES: u32 = 3;
/// Resume attempts for a VM that pauses again at once.
const RESUMES_MAX: u32 = 30;
/// How long a job may still appear after its start was reported as failed.
const UNSURE: Duration = Duration::from_secs(10);

/// The fixed parameters of a guard's state machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuardParameters {
    pub hold: QuiescePolicy,
    /// Whether the backup continues after a failed hook. `None` if there are no hooks.
    pub hook_may_fail: Option<bool>,
    /// The VM's state before the guard acted.
    pub at_begin: VmRunState,
    pub bounds: BackupJobLimits,
}

/// The owner of a VM's current job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobOwner {
    Nobodys,
    Ours,
    Others,
}

/// Why a freeze or pause failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuiesceFailure {
    pub why: String,
    /// The request timed out, so it may still take effect.
    pub is_doubtful: bool,
    /// A request was sent at all.
    pub was_asked: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The worker asks to freeze or pause the guest.
    Hold,
    /// The worker asks to start the job.
    Begin,
    /// The worker asks to thaw or resume the guest.
    Release,
    /// The worker has closed its connections to the job, as it was told.
    HungUp,
    /// The worker has read everything or gives up, and has closed its connections.
    End,
    Gone,
    /// A hook has finished.
    Hooked(Result<(), String>),
    /// The result of the freeze or pause, with the number of file systems.
    Held(Result<u32, QuiesceFailure>),
    /// The result of the thaw or resume, with the number of file systems.
    Let(Result<u32, String>),
    /// The reported result of starting the job. A job may exist despite an error.
    Begun(Result<(), String>),
    /// The result of a poll.
    Looked {
        state: VmRunState,
        job: JobOwner,
        /// Free scratch space in bytes, as last measured.
        free: u64,
        /// Age of that measurement.
        silent: Duration,
    },
    /// The result of resuming a VM that paused because of the job.
    Resumed(Result<(), String>),
    /// The hypervisor has answered the abort. The job may still exist.
    Aborted,
    /// A timer tick, at least once per second.
    Time,
}

/// Each action except the last two is answered by an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Runs the `before` hook, which quiesces applications: [`Event::Hooked`].
    HookBefore,
    /// Runs the `after` hook: [`Event::Hooked`].
    HookAfter,
    /// Freezes or pauses the guest: [`Event::Held`].
    Hold,
    /// Thaws or resumes the guest: [`Event::Let`].
    Let,
    /// Begins the job: [`Event::Begun`].
    Begin,
    /// Polls the VM, its job and the scratch space: [`Event::Looked`].
    Look,
    /// Resumes the machine: [`Event::Resumed`].
    Resume,
    /// Asks the job to end. Only a poll after [`Event::Aborted`] shows whether it has.
    Abort,
    /// Sends a message to the worker.
    Tell(GuardMessage),
    /// Exits, because all cleanup is done.
    Leave,
}

/// A message from the guard to the worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum GuardMessage {
    /// The result of the freeze or pause. The backup may begin even after an error.
    Held(Result<(), String>),
    /// A required hook failed, so the backup must stop.
    Hookless(String),
    Begun(Result<(), String>),
    /// The guest was released, and the `after` hook is running.
    GoesOn,
    /// The guest was released and the `after` hook has finished. The outcome determines the point's consistency.
    Released(QuiesceOutcome),
    /// The worker must close its connections to the job now.
    HangUp(EarlyEndReason),
    Ended {
        /// Why it ended early, if it did.
        why: Option<EarlyEndReason>,
        /// Whether the VM was resumed successfully; `None` if it had not paused.
        resumed: Option<bool>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum QuiescePhase {
    Unasked,
    /// The `before` hook is running.
    Hooking,
    Taking,
    Held {
        since: Duration,
    },
    Letting {
        tries: u32,
    },
    /// The release failed and will be retried.
    Stuck {
        until: Duration,
        tries: u32,
    },
    /// The `after` hook is running.
    Unhooking,
    Free,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum BackupJobPhase {
    Unasked,
    Beginning,
    Running {
        since: Duration,
    },
    /// Waiting for the worker to disconnect.
    HangingUp {
        since: Duration,
    },
    Ending {
        aborted: Option<Duration>,
    },
    Resuming,
    Over,
}

/// The state of a guard.
#[derive(Debug)]
pub struct GuardStateMachine {
    order: GuardParameters,
    grip: QuiescePhase,
    work: BackupJobPhase,
    /// What the worker has asked for.
    hold_asked: bool,
    begin_asked: bool,
    release_asked: bool,
    /// The worker wants nothing more, or is gone.
    is_over: bool,
    has_hung_up: bool,
    /// When the next poll is due; `None` while one is in flight.
    look_at: Option<Duration>,
    /// The poll in flight began before the job or the VM changed, so its result may be stale.
    is_look_old: bool,
    why: Option<EarlyEndReason>,
    resumes: u32,
    resumed: Option<bool>,
    held: Option<Result<u32, QuiesceFailure>>,
    let_go: Option<Result<u32, String>>,
    hooks: Option<Result<(), String>>,
    /// The guest was still frozen or paused when the job had begun.
    has_begun_held: bool,
    /// Until this time, a job whose start failed may still appear.
    unsure_until: Duration,
    is_off: bool,
    has_left: bool,
}

impl GuardStateMachine {
    pub fn new(order: GuardParameters) -> Self {
        Self {
            order,
            grip: QuiescePhase::Unasked,
            work: BackupJobPhase::Unasked,
            hold_asked: false,
            begin_asked: false,
            release_asked: false,
            is_over: false,
            has_hung_up: false,
            look_at: Some(Duration::ZERO),
            is_look_old: false,
            why: None,
            resumes: 0,
            resumed: None,
            held: None,
            let_go: None,
            hooks: None,
            has_begun_held: false,
            unsure_until: Duration::ZERO,
            is_off: false,
            has_left: false,
        }
    }

    /// Returns the actions for an event. `now` is monotonic, with any origin.
    pub fn next(&mut self, event: Event, now: Duration) -> Vec<Action> {
        let mut actions = Vec::new();
        self.take(event, now, &mut actions);
        while self.settle(now, &mut actions) {}
        actions
    }

    /// The timer's interval, if it must be shorter than usual.
    pub fn short_tick(&self) -> Option<Duration> {
        matches!(self.work, BackupJobPhase::Ending { .. }).then_some(LOOK_AT_END)
    }

    fn take(&mut self, event: Event, now: Duration, actions: &mut Vec<Action>) {
        match event {
            Event::Hold => self.hold_asked = true,
            Event::Begin => self.begin_asked = true,
            Event::Release => self.release_asked = true,
            Event::HungUp => self.has_hung_up = true,
            Event::End | Event::Gone => {
                self.is_over = true;
                self.has_hung_up = true;
            }
            Event::Hooked(done) => self.hooked(done, now, actions),
            Event::Held(done) if self.grip == QuiescePhase::Taking => {
                let told = done.as_ref().map(|_| ()).map_err(|not| not.why.clone());
                actions.push(Action::Tell(GuardMessage::Held(told)));
                self.grip = QuiescePhase::Held { since: now };
                // Release at once after a failed freeze or pause.
                self.release_asked |= done.is_err();
                self.held = Some(done);
            }
            Event::Let(done) => {
                if let QuiescePhase::Letting { tries } = self.grip {
                    self.was_let(done, tries, now, actions);
                }
            }
            Event::Begun(done) if self.work == BackupJobPhase::Beginning => {
                self.has_begun_held = done.is_ok() && matches!(self.grip, QuiescePhase::Held { .. });
                self.look_anew(now + LOOK);
                self.work = match &done {
                    Ok(()) => BackupJobPhase::Running { since: now },
                    // The job may have begun despite the error. Polls will show that.
                    Err(_) => {
                        self.unsure_until = now + UNSURE;
                        BackupJobPhase::Ending { aborted: None }
                    }
                };
                actions.push(Action::Tell(GuardMessage::Begun(done)));
            }
            Event::Looked {
                state,
                job,
                free,
                silent,
            } => self.looked(state, job, (free, silent), now, actions),
            // The next poll shows whether the VM runs. It may have paused again, or another program may have resumed it first.
            Event::Resumed(_) if self.work == BackupJobPhase::Resuming => {
                self.work = BackupJobPhase::Ending { aborted: Some(now) };
                self.look_anew(now + LOOK);
            }
            Event::Aborted => self.look_at = self.look_at.map(|_| now),
            Event::Held(_) | Event::Begun(_) | Event::Resumed(_) | Event::Time => {}
        }
    }

    /// Schedules a fresh poll, and marks one in flight as stale.
    fn look_anew(&mut self, due: Duration) {
        match self.look_at {
            Some(_) => self.look_at = Some(due),
            None => self.is_look_old = true,
        }
    }

    fn hooked(&mut self, done: Result<(), String>, now: Duration, actions: &mut Vec<Action>) {
        match self.grip {
            QuiescePhase::Hooking => {
                let failed = done.as_ref().err().cloned();
                self.hooks = Some(done);
                match failed {
                    Some(why) if self.order.hook_may_fail == Some(false) => {
                        actions.push(Action::Tell(GuardMessage::Hookless(why)));
                        self.unhook(actions);
                    }
                    _ if self.is_over => self.unhook(actions),
                    _ => self.hold(now, actions),
                }
            }
            QuiescePhase::Unhooking => {
                if matches!(self.hooks, Some(Ok(()))) {
                    self.hooks = Some(done);
                }
                self.release(actions);
            }
            _ => {}
        }
    }

    /// Starts the freeze or pause. An already paused VM needs neither.
    fn hold(&mut self, now: Duration, actions: &mut Vec<Action>) {
        if self.holds_nothing() {
            actions.push(Action::Tell(GuardMessage::Held(Ok(()))));
            self.grip = QuiescePhase::Held { since: now };
        } else {
            actions.push(Action::Hold);
            self.grip = QuiescePhase::Taking;
        }
    }

    fn holds_nothing(&self) -> bool {
        let was_asked = !matches!(&self.held, Some(Err(not)) if !not.was_asked);
        self.order.hold == QuiescePolicy::Nothing || matches!(self.order.at_begin, VmRunState::Paused(_)) || !was_asked
    }

    fn was_let(&mut self, done: Result<u32, String>, tries: u32, now: Duration, actions: &mut Vec<Action>) {
        let is_certain = matches!(self.held, Some(Ok(_)));
        let is_doubtful = matches!(&self.held, Some(Err(not)) if not.is_doubtful);
        // A freeze that timed out may take effect between two thaws.
        let is_free = match &done {
            Ok(count) => *count > 0 || !is_doubtful || tries >= DOUBTFUL_TRIES,
            Err(_) => self.is_off || (!is_certain && !is_doubtful && tries >= DOUBTFUL_TRIES),
        };
        // Only the first result counts for the point, because after a failure the duration of the freeze is unknown.
        self.let_go.get_or_insert(done);
        if is_free {
            self.unhook(actions);
        } else {
            let pause = (LOOK * tries).min(LET_PAUSE_MAX);
            self.grip = QuiescePhase::Stuck {
                until: now + pause,
                tries,
            };
        }
    }

    /// Runs the `after` hook for a released guest, if the `before` hook ran.
    fn unhook(&mut self, actions: &mut Vec<Action>) {
        if self.hooks.is_some() {
            actions.extend([Action::Tell(GuardMessage::GoesOn), Action::HookAfter]);
            self.grip = QuiescePhase::Unhooking;
        } else {
            self.release(actions);
        }
    }

    fn release(&mut self, actions: &mut Vec<Action>) {
        self.grip = QuiescePhase::Free;
        let how = match (self.order.hold, &self.held) {
            (QuiescePolicy::Nothing, _) => QuiesceMethod::Free,
            (QuiescePolicy::Freeze, Some(held)) => QuiesceMethod::Frozen {
                freeze: held.clone().map_err(|not| not.why),
                thaw: self.let_go.clone().unwrap_or(Ok(0)),
            },
            (QuiescePolicy::Freeze | QuiescePolicy::Suspend, _) => QuiesceMethod::Suspended,
        };
        actions.push(Action::Tell(GuardMessage::Released(QuiesceOutcome {
            how,
            is_early: !self.has_begun_held,
            hooks: self.hooks.clone(),
        })));
    }

    fn looked(
        &mut self,
        state: VmRunState,
        job: JobOwner,
        (free, silent): (u64, Duration),
        now: Duration,
        actions: &mut Vec<Action>,
    ) {
        self.is_off = state == VmRunState::Off;
        if std::mem::take(&mut self.is_look_old) {
            // ◆ The stale poll may predate the job. A job that is mistaken for a foreign one would run without a guard.
            self.look_at = Some(now);
            return;
        }
        self.look_at = Some(now + LOOK);
        match self.work {
            BackupJobPhase::Running { since } => {
                let look = scratch_space::BackupJobSample {
                    free,
                    silent,
                    running: now.saturating_sub(since),
                    state,
                };
                self.why = scratch_space::watch(&look, &self.order.bounds);
                if job != JobOwner::Ours {
                    self.why.get_or_insert(EarlyEndReason::Aborted);
                }
            }
            BackupJobPhase::Ending { aborted } if job == JobOwner::Ours => match aborted {
                Some(aborted) if now < aborted + SOON => self.look_at = Some(now + LOOK_AT_END),
                Some(aborted) if now < aborted + ABORT_AGAIN => {}
                _ => {
                    actions.push(Action::Abort);
                    self.work = BackupJobPhase::Ending { aborted: Some(now) };
                }
            },
            BackupJobPhase::Ending { .. }
                if self.resumes < RESUMES_MAX && scratch_space::resumes(&self.order.at_begin, &state) =>
            {
                self.resumes += 1;
                actions.push(Action::Resume);
                self.work = BackupJobPhase::Resuming;
            }
            BackupJobPhase::Ending { .. } if now >= self.unsure_until => {
                if self.resumes > 0 && !self.is_off {
                    self.resumed = Some(!scratch_space::resumes(&self.order.at_begin, &state));
                }
                self.end(actions);
            }
            _ => {}
        }
    }

    fn end(&mut self, actions: &mut Vec<Action>) {
        self.work = BackupJobPhase::Over;
        actions.push(Action::Tell(GuardMessage::Ended {
            why: self.why.clone(),
            resumed: self.resumed,
        }));
    }

    /// Makes one transition that is due. Returns whether there was one.
    fn settle(&mut self, now: Duration, actions: &mut Vec<Action>) -> bool {
        self.settle_grip(now, actions) || self.settle_work(now, actions) || self.leave(actions)
    }

    fn settle_grip(&mut self, now: Duration, actions: &mut Vec<Action>) -> bool {
        let has_ended = matches!(
            self.work,
            BackupJobPhase::HangingUp { .. } | BackupJobPhase::Ending { .. } | BackupJobPhase::Over
        );
        match self.grip {
            QuiescePhase::Unasked if self.is_over => self.grip = QuiescePhase::Free,
            QuiescePhase::Unasked if self.hold_asked => match self.order.hook_may_fail {
                Some(_) => {
                    actions.push(Action::HookBefore);
                    self.grip = QuiescePhase::Hooking;
                }
                None => self.hold(now, actions),
            },
            QuiescePhase::Held { since }
                if self.release_asked || self.is_over || has_ended || now >= since + HOLD_MAX =>
            {
                if self.holds_nothing() {
                    self.unhook(actions);
                } else {
                    actions.push(Action::Let);
                    self.grip = QuiescePhase::Letting { tries: 1 };
                }
            }
            QuiescePhase::Stuck { until, tries } if now >= until => {
                actions.push(Action::Let);
                self.grip = QuiescePhase::Letting { tries: tries + 1 };
            }
            _ => return false,
        }
        true
    }

    fn settle_work(&mut self, now: Duration, actions: &mut Vec<Action>) -> bool {
        // Also poll a guest whose release fails, because the VM may be off.
        let is_watched = matches!(
            self.work,
            BackupJobPhase::Running { .. } | BackupJobPhase::Ending { .. }
        ) || matches!(self.grip, QuiescePhase::Stuck { .. });
        match self.work {
            BackupJobPhase::Unasked if self.is_over => self.end(actions),
            BackupJobPhase::Unasked if self.begin_asked => {
                actions.push(Action::Begin);
                self.work = BackupJobPhase::Beginning;
            }
            BackupJobPhase::Running { .. } if self.is_over || self.why.is_some() => {
                if let Some(why) = self.why.clone().filter(|_| !self.has_hung_up) {
                    actions.push(Action::Tell(GuardMessage::HangUp(why)));
                }
                self.work = BackupJobPhase::HangingUp { since: now };
            }
            BackupJobPhase::HangingUp { since } if self.has_hung_up || now >= since + HANG_UP_MAX => {
                self.work = BackupJobPhase::Ending { aborted: None };
                self.look_at = self.look_at.map(|_| now);
            }
            _ if is_watched && self.look_at.is_some_and(|due| now >= due) => {
                actions.push(Action::Look);
                self.look_at = None;
            }
            _ => return false,
        }
        true
    }

    fn leave(&mut self, actions: &mut Vec<Action>) -> bool {
        let is_done = self.is_over && self.grip == QuiescePhase::Free && self.work == BackupJobPhase::Over;
        if !is_done || self.has_left {
            return false;
        }
        self.has_left = true;
        actions.push(Action::Leave);
        true
    }
}

#[cfg(test)]
mod tests;
