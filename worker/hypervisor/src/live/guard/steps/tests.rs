//! A guard in worlds where everything may fail, and everybody may die.

use super::*;
use crate::live::consistency::claim;
use crate::live::hypervisor::PauseReason;
use proptest::prelude::*;
use tresor_vocabulary::consistency::Consistency;

const SECOND: Duration = Duration::from_secs(1);

fn order(hook_may_fail: Option<bool>) -> GuardParameters {
    GuardParameters {
        hold: QuiescePolicy::Freeze,
        hook_may_fail,
        at_begin: VmRunState::Running,
        bounds: BackupJobLimits {
            free_min: 100,
            job_max: Duration::from_secs(3600),
        },
    }
}

fn looked(job: JobOwner, state: VmRunState, free: u64) -> Event {
    Event::Looked {
        state,
        job,
        free,
        silent: SECOND,
    }
}

/// What a point may claim that a guard has told of.
fn claimed(actions: &[Action]) -> Option<Consistency> {
    actions.iter().find_map(|action| match action {
        Action::Tell(GuardMessage::Released(held)) => Some(claim(held).0),
        _ => None,
    })
}

#[test]
fn a_good_backup_holds_the_guest_only_around_its_beginning() {
    let mut steps = GuardStateMachine::new(order(Some(true)));
    let at = |second: u32| second * SECOND;
    assert_eq!(steps.next(Event::Hold, at(0)), [Action::HookBefore]);
    assert_eq!(steps.next(Event::Hooked(Ok(())), at(0)), [Action::Hold]);
    assert_eq!(
        steps.next(Event::Held(Ok(2)), at(1)),
        [Action::Tell(GuardMessage::Held(Ok(())))]
    );
    assert_eq!(steps.next(Event::Begin, at(1)), [Action::Begin]);
    assert_eq!(
        steps.next(Event::Begun(Ok(())), at(1)),
        [Action::Tell(GuardMessage::Begun(Ok(())))]
    );
    assert_eq!(steps.next(Event::Release, at(1)), [Action::Let]);
    assert_eq!(
        steps.next(Event::Let(Ok(2)), at(1)),
        [Action::Tell(GuardMessage::GoesOn), Action::HookAfter]
    );
    let released = steps.next(Event::Hooked(Ok(())), at(1));
    assert_eq!(claimed(&released), Some(Consistency::Application));
    assert_eq!(steps.next(Event::Time, at(3)), [Action::Look]);
    assert_eq!(steps.next(looked(JobOwner::Ours, VmRunState::Running, 500), at(3)), []);
    assert_eq!(steps.next(Event::End, at(3)), [Action::Look]);
    assert_eq!(
        steps.next(looked(JobOwner::Ours, VmRunState::Running, 500), at(3)),
        [Action::Abort]
    );
    assert_eq!(steps.next(Event::Aborted, at(3)), [Action::Look]);
    assert_eq!(steps.next(looked(JobOwner::Ours, VmRunState::Running, 500), at(3)), []);
    assert_eq!(steps.short_tick(), Some(LOOK_AT_END));
    assert_eq!(steps.next(Event::Time, at(3) + LOOK_AT_END), [Action::Look]);
    let ended = GuardMessage::Ended {
        why: None,
        resumed: None,
    };
    let last = steps.next(looked(JobOwner::Nobodys, VmRunState::Running, 500), at(4));
    assert_eq!(last, [Action::Tell(ended), Action::Leave]);
}

#[test]
fn a_guest_is_let_go_before_a_slow_beginning_has_ended_and_the_point_says_so() {
    let mut steps = GuardStateMachine::new(order(None));
    steps.next(Event::Hold, Duration::ZERO);
    steps.next(Event::Held(Ok(2)), Duration::ZERO);
    assert_eq!(steps.next(Event::Begin, Duration::ZERO), [Action::Begin]);
    assert_eq!(steps.next(Event::Time, 9 * SECOND), []);
    assert_eq!(steps.next(Event::Time, HOLD_MAX), [Action::Let]);
    let released = steps.next(Event::Let(Ok(2)), HOLD_MAX);
    assert_eq!(claimed(&released), Some(Consistency::Crash));
}

#[test]
fn a_machine_that_paused_because_of_us_is_resumed_after_the_job_has_gone() {
    let mut steps = GuardStateMachine::new(order(None));
    let paused = || VmRunState::Paused(PauseReason::IoError);
    steps.next(Event::Begin, Duration::ZERO);
    steps.next(Event::Begun(Ok(())), Duration::ZERO);
    steps.next(Event::Time, SECOND);
    let told = steps.next(looked(JobOwner::Ours, paused(), 500), SECOND);
    assert_eq!(told, [Action::Tell(GuardMessage::HangUp(EarlyEndReason::Paused))]);
    assert_eq!(steps.next(Event::HungUp, SECOND), [Action::Look]);
    assert_eq!(
        steps.next(looked(JobOwner::Ours, paused(), 500), SECOND),
        [Action::Abort]
    );
    assert_eq!(steps.next(Event::Time, 2 * SECOND), [Action::Look]);
    assert_eq!(
        steps.next(looked(JobOwner::Nobodys, paused(), 500), 2 * SECOND),
        [Action::Resume]
    );
    steps.next(Event::Resumed(Ok(())), 2 * SECOND);
    steps.next(Event::Time, 3 * SECOND);
    let ended = steps.next(looked(JobOwner::Nobodys, VmRunState::Running, 500), 3 * SECOND);
    let resumed = GuardMessage::Ended {
        why: Some(EarlyEndReason::Paused),
        resumed: Some(true),
    };
    assert_eq!(ended, [Action::Tell(resumed)]);
}

#[test]
fn a_guest_that_nobody_could_ask_is_free_at_once() {
    let mut steps = GuardStateMachine::new(order(None));
    steps.next(Event::Hold, Duration::ZERO);
    let not_held = QuiesceFailure {
        why: String::from("the guest agent is not connected"),
        is_doubtful: false,
        was_asked: false,
    };
    let told = steps.next(Event::Held(Err(not_held)), Duration::ZERO);
    assert!(!told.contains(&Action::Let), "{told:?}");
    assert_eq!(claimed(&told), Some(Consistency::Crash));
    assert_eq!(steps.next(Event::Begin, Duration::ZERO), [Action::Begin]);
}

#[test]
fn a_look_from_before_the_job_began_says_nothing_of_it() {
    let mut steps = GuardStateMachine::new(order(None));
    let failed = || String::from("the guest agent is not connected");
    steps.next(Event::Hold, Duration::ZERO);
    let not_held = QuiesceFailure {
        why: failed(),
        is_doubtful: false,
        was_asked: true,
    };
    let told = Action::Tell(GuardMessage::Held(Err(failed())));
    assert_eq!(
        steps.next(Event::Held(Err(not_held)), Duration::ZERO),
        [told, Action::Let]
    );
    assert_eq!(steps.next(Event::Begin, Duration::ZERO), [Action::Begin]);
    // A guest that does not answer may be off.
    assert_eq!(steps.next(Event::Let(Err(failed())), Duration::ZERO), [Action::Look]);
    steps.next(Event::Begun(Ok(())), Duration::ZERO);
    let old = looked(JobOwner::Nobodys, VmRunState::Running, 500);
    assert_eq!(steps.next(old, Duration::ZERO), [Action::Look]);
    assert_eq!(
        steps.next(looked(JobOwner::Ours, VmRunState::Running, 500), Duration::ZERO),
        []
    );
}

#[test]
fn a_machine_that_somebody_else_has_resumed_goes_on() {
    let mut steps = GuardStateMachine::new(order(None));
    let paused = || VmRunState::Paused(PauseReason::IoError);
    steps.next(Event::Begin, Duration::ZERO);
    steps.next(Event::Begun(Ok(())), Duration::ZERO);
    steps.next(Event::End, SECOND);
    let resumed = steps.next(looked(JobOwner::Nobodys, paused(), 500), SECOND);
    assert_eq!(resumed, [Action::Resume]);
    steps.next(Event::Resumed(Err(String::from("it is already running"))), SECOND);
    steps.next(Event::Time, 2 * SECOND);
    let ended = GuardMessage::Ended {
        why: None,
        resumed: Some(true),
    };
    let last = steps.next(looked(JobOwner::Nobodys, VmRunState::Running, 500), 2 * SECOND);
    assert_eq!(last, [Action::Tell(ended), Action::Leave]);
}

#[test]
fn the_job_of_somebody_else_is_left_alone() {
    let mut steps = GuardStateMachine::new(order(None));
    steps.next(Event::Begin, Duration::ZERO);
    steps.next(
        Event::Begun(Err(String::from("another job is running"))),
        Duration::ZERO,
    );
    steps.next(Event::End, Duration::ZERO);
    for second in 1..20 {
        let actions = steps.next(Event::Time, second * SECOND);
        assert!(!actions.contains(&Action::Abort));
        let looks = actions.contains(&Action::Look);
        if looks
            && steps
                .next(looked(JobOwner::Others, VmRunState::Running, 500), second * SECOND)
                .contains(&Action::Leave)
        {
            return;
        }
    }
    panic!("it goes on looking: {steps:?}");
}

/// A machine with a worker that reads it, as far as a guard can touch them.
struct World {
    steps: GuardStateMachine,
    now: Duration,
    /// Events on their way to the guard.
    coming: Vec<Event>,
    asks: Vec<Event>,
    is_frozen: bool,
    has_job: bool,
    is_paused: bool,
    is_connected: bool,
    told_to_hang_up: Option<Duration>,
    is_hook_open: bool,
    free: u64,
    has_left: bool,
}

impl World {
    fn new(hook_may_fail: Option<bool>) -> Self {
        Self {
            steps: GuardStateMachine::new(order(hook_may_fail)),
            now: Duration::ZERO,
            coming: Vec::new(),
            asks: vec![Event::Release, Event::Begin, Event::Hold],
            is_frozen: false,
            has_job: false,
            is_paused: false,
            is_connected: false,
            told_to_hang_up: None,
            is_hook_open: false,
            free: 500,
            has_left: false,
        }
    }

    /// Tells the guard something, and does what it wants; `luck` decides what fails, and 0 is the best.
    fn tell(&mut self, event: Event, luck: u8) {
        for action in self.steps.next(event, self.now) {
            assert!(!self.has_left, "it has left, and wants {action:?}");
            let answer = self.act(&action, luck % 4);
            self.coming.extend(answer);
        }
    }

    fn act(&mut self, action: &Action, luck: u8) -> Option<Event> {
        let failed = || String::from("no answer");
        Some(match action {
            Action::HookBefore => {
                self.is_hook_open = true;
                Event::Hooked(if luck == 1 { Err(failed()) } else { Ok(()) })
            }
            Action::HookAfter => {
                assert!(self.is_hook_open, "no hook is open");
                self.is_hook_open = false;
                Event::Hooked(Ok(()))
            }
            Action::Hold => {
                // A freeze that nobody answered in time has come all the same.
                self.is_frozen = luck != 1;
                let not_held = |is_doubtful, was_asked| QuiesceFailure {
                    why: failed(),
                    is_doubtful,
                    was_asked,
                };
                Event::Held(match luck {
                    // Without an agent nobody is asked.
                    1 => Err(not_held(false, self.free > 300)),
                    2 => Err(not_held(true, true)),
                    _ => Ok(2),
                })
            }
            Action::Let if luck == 1 => Event::Let(Err(failed())),
            Action::Let => Event::Let(Ok(if std::mem::take(&mut self.is_frozen) { 2 } else { 0 })),
            Action::Begin => {
                self.has_job = luck != 1;
                Event::Begun(if luck == 0 || luck == 3 { Ok(()) } else { Err(failed()) })
            }
            Action::Look => {
                let state = match self.is_paused {
                    true => VmRunState::Paused(PauseReason::IoError),
                    false => VmRunState::Running,
                };
                let job = if self.has_job {
                    JobOwner::Ours
                } else {
                    JobOwner::Nobodys
                };
                looked(job, state, self.free)
            }
            Action::Resume => {
                assert!(!self.has_job, "it would pause again at once");
                self.is_paused = false;
                Event::Resumed(Ok(()))
            }
            Action::Abort => {
                let waited = self.told_to_hang_up.is_some_and(|told| self.now >= told + HANG_UP_MAX);
                assert!(!self.is_connected || waited, "a client was connected");
                assert!(self.has_job, "there is none of ours");
                // Once in a while it needs to be told twice.
                self.has_job = luck == 1;
                Event::Aborted
            }
            Action::Tell(told) => {
                match told {
                    GuardMessage::Begun(Ok(())) => self.is_connected = !self.steps.is_over,
                    GuardMessage::HangUp(_) => self.told_to_hang_up = Some(self.now),
                    _ => {}
                }
                return None;
            }
            Action::Leave => {
                self.has_left = true;
                return None;
            }
        })
    }

    /// One thing that happens, by a number.
    fn happen(&mut self, choice: u8) {
        let luck = choice / 8;
        match choice % 8 {
            0 => {
                if let Some(ask) = self.asks.pop() {
                    self.tell(ask, luck);
                }
            }
            1 if choice > 200 => self.ends(Event::Gone, luck),
            1 if choice > 150 => self.ends(Event::End, luck),
            2 => {
                self.now += SECOND * u32::from(luck % 6);
                self.tell(Event::Time, luck);
            }
            3 if self.has_job => self.free = self.free.saturating_sub(100),
            4 if self.has_job && self.free == 0 => self.is_paused = true,
            5 if self.told_to_hang_up.is_some() => {
                self.is_connected = false;
                self.tell(Event::HungUp, luck);
            }
            _ => {
                if !self.coming.is_empty() {
                    let event = self.coming.remove(usize::from(luck) % self.coming.len());
                    self.tell(event, luck);
                }
            }
        }
    }

    fn ends(&mut self, event: Event, luck: u8) {
        self.asks.clear();
        self.is_connected = false;
        self.tell(event, luck);
    }
}

proptest! {
    /// Whatever happens in whatever order: when the worker is gone and the hypervisor answers, the guest runs as if nobody had backed it up.
    #[test]
    fn nothing_of_a_backup_stays_behind(
        hook_may_fail in prop::option::of(any::<bool>()),
        choices in prop::collection::vec(any::<u8>(), 0..150),
    ) {
        let mut world = World::new(hook_may_fail);
        for choice in choices {
            if !world.has_left {
                world.happen(choice);
            }
        }
        if !world.has_left {
            world.ends(Event::Gone, 0);
        }
        for _ in 0..200 {
            while !world.coming.is_empty() {
                let event = world.coming.remove(0);
                world.tell(event, 0);
            }
            if world.has_left {
                break;
            }
            world.now += SECOND;
            world.tell(Event::Time, 0);
        }
        prop_assert!(world.has_left, "{:?}", world.steps);
        prop_assert!(!world.is_frozen, "the guest is frozen");
        prop_assert!(!world.has_job, "the job goes on");
        prop_assert!(!world.is_paused, "the machine stands still");
        prop_assert!(!world.is_hook_open, "applications still wait");
    }
}
