//! What a guard does next. Pure: it is told what happened and when, and answers what to do.
//!
//! Two things go on side by side: the guest is held and let go (`Grip`), and the job begins, runs and ends (`Work`). What always holds:
//!
//! 1. After a freeze was tried, a thaw follows, also if the freeze failed: a late one can still come. It is tried until it succeeds, or the machine is off.
//!    No freeze is tried on a guest that another program has frozen, so that freeze stays.
//! 2. A guest is held for [`HOLD_MAX`] at most, whoever is slow.
//! 3. A job ends only after the worker has hung up, is gone, or did not react. QEMU has died when its server was stopped under a client.
//! 4. Only our own job is ended, and only after a look has said that it is ours.
//! 5. A machine that paused because of the job is resumed, and only after the job has gone.
//! 6. After the first hook the last one runs, whatever was between them.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::live::consistency::{Held, How};
use crate::live::hypervisor::State;
use crate::live::room::{self, Bounds, End};
pub use crate::port::guest::Hold;

/// How long a guest is held at most. Windows lets go by itself after so long.
pub const HOLD_MAX: Duration = Duration::from_secs(10);
/// How long the worker may take to hang up. A guest that waits for a full scratch file waits no longer than this.
pub const HANG_UP_MAX: Duration = Duration::from_secs(5);
/// How often a running job is looked at.
const LOOK: Duration = Duration::from_secs(1);
/// How often one that was told to end is looked at, at first: it ends within half a second, and who reads waits for that.
const LOOK_AT_END: Duration = Duration::from_millis(250);
/// For how long.
const SOON: Duration = Duration::from_secs(2);
/// When a job that was told to end is told again.
const ABORT_AGAIN: Duration = Duration::from_secs(30);
/// The longest pause between two tries to let go.
const LET_PAUSE_MAX: Duration = Duration::from_secs(10);
/// How often a guest is let go of that is perhaps not held.
const DOUBTFUL_TRIES: u32 = 3;
/// How often a machine is resumed that pauses again at once.
const RESUMES_MAX: u32 = 30;
/// How long a job may still appear whose beginning has failed, as far as was known.
const UNSURE: Duration = Duration::from_secs(10);

/// What a guard is to do, for all of its life.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// How the guest is held.
    pub hold: Hold,
    /// Whether there are hooks, and whether the backup goes on without them. None: there are none.
    pub hook_may_fail: Option<bool>,
    /// What the machine did before anything was asked of it.
    pub at_begin: State,
    /// What the job is held to.
    pub bounds: Bounds,
}

/// Whose a machine's job is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Whose {
    /// There is none.
    Nobodys,
    /// The one that this guard began.
    Ours,
    /// Another one.
    Others,
}

/// Why a guest was not held.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NotHeld {
    /// Why.
    pub why: String,
    /// Whether it may be held all the same: nobody answered in time.
    pub is_doubtful: bool,
    /// Whether anybody was asked to hold it.
    pub was_asked: bool,
}

/// What happened.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The worker wants the guest held.
    Hold,
    /// The worker wants the job to begin.
    Begin,
    /// The worker wants the guest let go.
    Release,
    /// The worker has closed its connections to the job, as it was told.
    HungUp,
    /// The worker has read everything or gives up, and has closed its connections.
    End,
    /// The worker is gone.
    Gone,
    /// A hook has ended.
    Hooked(Result<(), String>),
    /// The guest is held, with so many file systems; or it is not.
    Held(Result<u32, NotHeld>),
    /// The guest was let go, with so many file systems; or that failed.
    Let(Result<u32, String>),
    /// The job has begun, as far as is known.
    Begun(Result<(), String>),
    /// What a look has shown.
    Looked {
        /// The machine's state.
        state: State,
        /// Its job.
        job: Whose,
        /// Bytes free beside the scratch files, as said last.
        free: u64,
        /// How long ago that was said.
        silent: Duration,
    },
    /// A machine that paused because of the job goes on, or does not.
    Resumed(Result<(), String>),
    /// Nothing but time has passed. It comes at least every second.
    Time,
}

/// What is to be done. Each action but the last three is answered by an event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Runs the hook that speaks to applications before the guest is held: [`Event::Hooked`].
    HookBefore,
    /// Runs the one after: [`Event::Hooked`].
    HookAfter,
    /// Holds the guest as ordered: [`Event::Held`].
    Hold,
    /// Lets it go: [`Event::Let`].
    Let,
    /// Begins the job: [`Event::Begun`].
    Begin,
    /// Looks at machine, job and scratch space: [`Event::Looked`].
    Look,
    /// Resumes the machine: [`Event::Resumed`].
    Resume,
    /// Asks the job to end. The next look shows whether it has.
    Abort,
    /// Tells the worker.
    Tell(Told),
    /// There is nothing left to look after.
    Leave,
}

/// What a worker is told.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Told {
    /// The guest is held, or why not; the backup may begin all the same.
    Held(Result<(), String>),
    /// The hook failed, and the backup is not to go on without it.
    Hookless(String),
    /// The job has begun, or why not.
    Begun(Result<(), String>),
    /// The guest was let go, and the last hook runs.
    GoesOn,
    /// The guest was let go and the last hook has run, and what that means for the point.
    Released(Held),
    /// The connections are to be closed now.
    HangUp(End),
    /// The job has gone.
    Ended {
        /// Why it ended early, if it did.
        why: Option<End>,
        /// Whether the machine had paused, and goes on again.
        resumed: Option<bool>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Grip {
    Unasked,
    /// The first hook runs.
    Hooking,
    Taking,
    Held {
        since: Duration,
    },
    Letting {
        tries: u32,
    },
    /// It could not be let go, and that is tried again.
    Stuck {
        until: Duration,
        tries: u32,
    },
    /// The last hook runs.
    Unhooking,
    Free,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Work {
    Unasked,
    Beginning,
    Running {
        since: Duration,
    },
    /// The worker is to hang up.
    HangingUp {
        since: Duration,
    },
    Ending {
        aborted: Option<Duration>,
    },
    Resuming,
    Over,
}

/// A guard's memory.
#[derive(Debug)]
pub struct Steps {
    order: Order,
    grip: Grip,
    work: Work,
    /// What the worker has asked for.
    hold_asked: bool,
    begin_asked: bool,
    release_asked: bool,
    /// The worker wants nothing more, or is gone.
    is_over: bool,
    has_hung_up: bool,
    /// When the next look is due; none: one is under way.
    look_at: Option<Duration>,
    /// The look that is under way began before the job or the machine was changed, and may show how it was until then.
    is_look_old: bool,
    why: Option<End>,
    resumes: u32,
    resumed: Option<bool>,
    held: Option<Result<u32, NotHeld>>,
    let_go: Option<Result<u32, String>>,
    hooks: Option<Result<(), String>>,
    /// The guest was still held when the job had begun.
    has_begun_held: bool,
    /// Until then a job may still appear.
    unsure_until: Duration,
    is_off: bool,
    has_left: bool,
}

impl Steps {
    /// Nothing was done yet.
    pub fn new(order: Order) -> Self {
        Self {
            order,
            grip: Grip::Unasked,
            work: Work::Unasked,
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

    /// What to do after an event. `now` counts from any moment, and never goes back.
    pub fn next(&mut self, event: Event, now: Duration) -> Vec<Action> {
        let mut actions = Vec::new();
        self.take(event, now, &mut actions);
        while self.settle(now, &mut actions) {}
        actions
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
            Event::Held(done) if self.grip == Grip::Taking => {
                let told = done.as_ref().map(|_| ()).map_err(|not| not.why.clone());
                actions.push(Action::Tell(Told::Held(told)));
                self.grip = Grip::Held { since: now };
                // What failed is let go of at once.
                self.release_asked |= done.is_err();
                self.held = Some(done);
            }
            Event::Let(done) => {
                if let Grip::Letting { tries } = self.grip {
                    self.was_let(done, tries, now, actions);
                }
            }
            Event::Begun(done) if self.work == Work::Beginning => {
                self.has_begun_held = done.is_ok() && matches!(self.grip, Grip::Held { .. });
                self.look_anew(now + LOOK);
                self.work = match &done {
                    Ok(()) => Work::Running { since: now },
                    // It may have begun all the same: looks tell.
                    Err(_) => {
                        self.unsure_until = now + UNSURE;
                        Work::Ending { aborted: None }
                    }
                };
                actions.push(Action::Tell(Told::Begun(done)));
            }
            Event::Looked {
                state,
                job,
                free,
                silent,
            } => self.looked(state, job, (free, silent), now, actions),
            // Whether it goes on, the next look shows: it may have paused again, or somebody else was faster.
            Event::Resumed(_) if self.work == Work::Resuming => {
                self.work = Work::Ending { aborted: Some(now) };
                self.look_anew(now + LOOK);
            }
            Event::Held(_) | Event::Begun(_) | Event::Resumed(_) | Event::Time => {}
        }
    }

    /// Wants a look at how things are from now on.
    fn look_anew(&mut self, due: Duration) {
        match self.look_at {
            Some(_) => self.look_at = Some(due),
            None => self.is_look_old = true,
        }
    }

    fn hooked(&mut self, done: Result<(), String>, now: Duration, actions: &mut Vec<Action>) {
        match self.grip {
            Grip::Hooking => {
                let failed = done.as_ref().err().cloned();
                self.hooks = Some(done);
                match failed {
                    Some(why) if self.order.hook_may_fail == Some(false) => {
                        actions.push(Action::Tell(Told::Hookless(why)));
                        self.unhook(actions);
                    }
                    _ if self.is_over => self.unhook(actions),
                    _ => self.hold(now, actions),
                }
            }
            Grip::Unhooking => {
                if matches!(self.hooks, Some(Ok(()))) {
                    self.hooks = Some(done);
                }
                self.release(actions);
            }
            _ => {}
        }
    }

    /// Begins to hold the guest; a machine that stands still needs nothing.
    fn hold(&mut self, now: Duration, actions: &mut Vec<Action>) {
        if self.holds_nothing() {
            actions.push(Action::Tell(Told::Held(Ok(()))));
            self.grip = Grip::Held { since: now };
        } else {
            actions.push(Action::Hold);
            self.grip = Grip::Taking;
        }
    }

    fn holds_nothing(&self) -> bool {
        let was_asked = !matches!(&self.held, Some(Err(not)) if !not.was_asked);
        self.order.hold == Hold::Nothing || matches!(self.order.at_begin, State::Paused(_)) || !was_asked
    }

    fn was_let(&mut self, done: Result<u32, String>, tries: u32, now: Duration, actions: &mut Vec<Action>) {
        let is_certain = matches!(self.held, Some(Ok(_)));
        let is_doubtful = matches!(&self.held, Some(Err(not)) if not.is_doubtful);
        // A freeze that nobody answered may come between two thaws.
        let is_free = match &done {
            Ok(count) => *count > 0 || !is_doubtful || tries >= DOUBTFUL_TRIES,
            Err(_) => self.is_off || (!is_certain && !is_doubtful && tries >= DOUBTFUL_TRIES),
        };
        // The first answer counts for the point: after a failure nobody knows how long the guest was held.
        self.let_go.get_or_insert(done);
        if is_free {
            self.unhook(actions);
        } else {
            let pause = (LOOK * tries).min(LET_PAUSE_MAX);
            self.grip = Grip::Stuck {
                until: now + pause,
                tries,
            };
        }
    }

    /// The guest is not held any more. Applications hear of it, if they heard of the beginning.
    fn unhook(&mut self, actions: &mut Vec<Action>) {
        if self.hooks.is_some() {
            actions.extend([Action::Tell(Told::GoesOn), Action::HookAfter]);
            self.grip = Grip::Unhooking;
        } else {
            self.release(actions);
        }
    }

    fn release(&mut self, actions: &mut Vec<Action>) {
        self.grip = Grip::Free;
        let how = match (self.order.hold, &self.held) {
            (Hold::Nothing, _) => How::Free,
            (Hold::Freeze, Some(held)) => How::Frozen {
                freeze: held.clone().map_err(|not| not.why),
                thaw: self.let_go.clone().unwrap_or(Ok(0)),
            },
            (Hold::Freeze | Hold::Suspend, _) => How::Suspended,
        };
        actions.push(Action::Tell(Told::Released(Held {
            how,
            is_early: !self.has_begun_held,
            hooks: self.hooks.clone(),
        })));
    }

    fn looked(
        &mut self,
        state: State,
        job: Whose,
        (free, silent): (u64, Duration),
        now: Duration,
        actions: &mut Vec<Action>,
    ) {
        self.is_off = state == State::Off;
        if std::mem::take(&mut self.is_look_old) {
            // ◆ It may have seen no job yet. A job that is taken for another's would go on without a guard.
            self.look_at = Some(now);
            return;
        }
        self.look_at = Some(now + LOOK);
        match self.work {
            Work::Running { since } => {
                let look = room::Look {
                    free,
                    silent,
                    running: now.saturating_sub(since),
                    state,
                };
                self.why = room::watch(&look, &self.order.bounds);
                if job != Whose::Ours {
                    self.why.get_or_insert(End::Aborted);
                }
            }
            Work::Ending { aborted } if job == Whose::Ours => {
                let is_told = |aborted: &Duration| now < *aborted + ABORT_AGAIN;
                let aborted = aborted.filter(is_told).unwrap_or_else(|| {
                    actions.push(Action::Abort);
                    now
                });
                self.work = Work::Ending { aborted: Some(aborted) };
                if now < aborted + SOON {
                    self.look_at = Some(now + LOOK_AT_END);
                }
            }
            Work::Ending { .. } if self.resumes < RESUMES_MAX && room::resumes(&self.order.at_begin, &state) => {
                self.resumes += 1;
                actions.push(Action::Resume);
                self.work = Work::Resuming;
            }
            Work::Ending { .. } if now >= self.unsure_until => {
                if self.resumes > 0 && !self.is_off {
                    self.resumed = Some(!room::resumes(&self.order.at_begin, &state));
                }
                self.end(actions);
            }
            _ => {}
        }
    }

    fn end(&mut self, actions: &mut Vec<Action>) {
        self.work = Work::Over;
        actions.push(Action::Tell(Told::Ended {
            why: self.why.clone(),
            resumed: self.resumed,
        }));
    }

    /// Does one thing that is due; whether there was one.
    fn settle(&mut self, now: Duration, actions: &mut Vec<Action>) -> bool {
        self.settle_grip(now, actions) || self.settle_work(now, actions) || self.leave(actions)
    }

    fn settle_grip(&mut self, now: Duration, actions: &mut Vec<Action>) -> bool {
        let has_ended = matches!(self.work, Work::HangingUp { .. } | Work::Ending { .. } | Work::Over);
        match self.grip {
            Grip::Unasked if self.is_over => self.grip = Grip::Free,
            Grip::Unasked if self.hold_asked => match self.order.hook_may_fail {
                Some(_) => {
                    actions.push(Action::HookBefore);
                    self.grip = Grip::Hooking;
                }
                None => self.hold(now, actions),
            },
            Grip::Held { since } if self.release_asked || self.is_over || has_ended || now >= since + HOLD_MAX => {
                if self.holds_nothing() {
                    self.unhook(actions);
                } else {
                    actions.push(Action::Let);
                    self.grip = Grip::Letting { tries: 1 };
                }
            }
            Grip::Stuck { until, tries } if now >= until => {
                actions.push(Action::Let);
                self.grip = Grip::Letting { tries: tries + 1 };
            }
            _ => return false,
        }
        true
    }

    fn settle_work(&mut self, now: Duration, actions: &mut Vec<Action>) -> bool {
        // A guest that cannot be let go may be off.
        let is_watched =
            matches!(self.work, Work::Running { .. } | Work::Ending { .. }) || matches!(self.grip, Grip::Stuck { .. });
        match self.work {
            Work::Unasked if self.is_over => self.end(actions),
            Work::Unasked if self.begin_asked => {
                actions.push(Action::Begin);
                self.work = Work::Beginning;
            }
            Work::Running { .. } if self.is_over || self.why.is_some() => {
                if let Some(why) = self.why.clone().filter(|_| !self.has_hung_up) {
                    actions.push(Action::Tell(Told::HangUp(why)));
                }
                self.work = Work::HangingUp { since: now };
            }
            Work::HangingUp { since } if self.has_hung_up || now >= since + HANG_UP_MAX => {
                self.work = Work::Ending { aborted: None };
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
        let is_done = self.is_over && self.grip == Grip::Free && self.work == Work::Over;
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
