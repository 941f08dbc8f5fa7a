//! No order of messages gives a group its claim if a guest was let go too early.

use super::*;
use tresor_testkit::random::{Random, for_seeds};

fn group(jobs: u32) -> Group {
    Group {
        moment: 77,
        jobs,
        is_late: false,
    }
}

fn lease(job: u64) -> (JobId, Epoch) {
    (JobId(10 + job), Epoch(100 + job))
}

/// A leader that has queued all jobs here.
fn leader() -> GroupBarriers {
    GroupBarriers::of_new_leader(9)
}

fn says(moments: &mut GroupBarriers, job: u64, reached: BarrierStep, now: u64) -> Option<BarrierAction> {
    moments.gather(group(2), lease(job), reached, now)
}

#[test]
fn each_step_is_answered_when_all_have_reached_it() {
    let mut moments = leader();
    for (reached, next, _) in STEPS {
        assert_eq!(says(&mut moments, 1, reached, 0), None, "{reached:?}");
        assert_eq!(says(&mut moments, 2, reached, 0), Some(next));
        assert_eq!(says(&mut moments, 1, reached, 0), Some(next), "it asks again");
    }
}

#[test]
fn a_group_on_one_host_waits_for_nobody() {
    let mut moments = leader();
    for (reached, next, _) in STEPS {
        assert_eq!(moments.gather(group(1), lease(1), reached, 0), Some(next));
    }
}

#[test]
fn whoever_is_not_ready_in_time_is_backed_up_alone_and_the_others_together() {
    let mut moments = leader();
    assert_eq!(says(&mut moments, 1, BarrierStep::Ready, 0), None);
    assert_eq!(says(&mut moments, 1, BarrierStep::Ready, READY_MS - 1), None);
    assert_eq!(
        says(&mut moments, 1, BarrierStep::Ready, READY_MS),
        Some(BarrierAction::Hold)
    );
    assert_eq!(
        says(&mut moments, 2, BarrierStep::Ready, READY_MS),
        Some(BarrierAction::Alone)
    );
    for (reached, next, _) in &STEPS[1..] {
        assert_eq!(says(&mut moments, 1, *reached, READY_MS), Some(*next));
    }
}

#[test]
fn a_job_that_is_late_or_tried_anew_takes_the_claim_from_all() {
    let ready = |moments: &mut GroupBarriers| {
        says(moments, 1, BarrierStep::Ready, 0);
        says(moments, 2, BarrierStep::Ready, 0);
    };
    let mut late = leader();
    ready(&mut late);
    assert_eq!(says(&mut late, 1, BarrierStep::Held, 0), None);
    assert_eq!(
        says(&mut late, 1, BarrierStep::Held, HELD_MS),
        Some(BarrierAction::Alone)
    );
    assert_eq!(
        says(&mut late, 2, BarrierStep::Held, HELD_MS),
        Some(BarrierAction::Alone)
    );

    let mut anew = leader();
    ready(&mut anew);
    assert_eq!(says(&mut anew, 1, BarrierStep::Held, 0), None);
    let again = anew.gather(group(2), (JobId(12), Epoch(500)), BarrierStep::Ready, 1);
    assert_eq!(again, Some(BarrierAction::Alone));
    assert_eq!(says(&mut anew, 1, BarrierStep::Held, 2), Some(BarrierAction::Alone));
}

#[test]
fn a_new_leader_sends_whoever_holds_guests_on_alone() {
    let mut moments = leader();
    for reached in [
        BarrierStep::Held,
        BarrierStep::Begun,
        BarrierStep::Released,
        BarrierStep::Loose,
    ] {
        assert_eq!(says(&mut moments, 1, reached, 0), Some(BarrierAction::Alone));
    }
}

#[test]
fn a_job_that_another_leader_has_queued_or_that_waited_long_meets_nobody() {
    let late = Group {
        is_late: true,
        ..group(2)
    };
    assert_eq!(
        leader().gather(late, lease(1), BarrierStep::Ready, 0),
        Some(BarrierAction::Alone)
    );
    let mut later = GroupBarriers::of_new_leader(11);
    assert_eq!(says(&mut later, 1, BarrierStep::Ready, 0), Some(BarrierAction::Alone));
    assert_eq!(says(&mut later, 2, BarrierStep::Ready, 0), None, "this one is its own");
    // Machines of one job need nobody else.
    let alone = Group { moment: 78, ..group(1) };
    assert_eq!(
        later.gather(alone, lease(1), BarrierStep::Ready, 0),
        Some(BarrierAction::Hold)
    );
}

/// A worker with one job of the group, as its own clock and its guard have it.
#[derive(Debug, Clone, Default)]
struct Worker {
    /// Which of the steps it has reached.
    step: usize,
    /// When its guests were held, when its backups began, and when its guests were let go.
    held: Option<u64>,
    began: Option<u64>,
    let_go: Option<u64>,
    is_alone: bool,
    is_together: bool,
    is_gone: bool,
}

impl Worker {
    /// Does what it was told.
    fn does(&mut self, next: BarrierAction, now: u64) {
        match next {
            BarrierAction::Hold => self.held = Some(now),
            BarrierAction::Begin => self.began = Some(now),
            BarrierAction::Release => {
                self.let_go.get_or_insert(now);
            }
            BarrierAction::Together => self.is_together = true,
            BarrierAction::Alone => {
                self.is_alone = true;
                self.let_go.get_or_insert(now);
            }
        }
        self.step += 1;
    }
}

#[test]
fn points_that_claim_one_moment_were_all_held_from_before_the_first_began_until_after_the_last() {
    let (mut claims, mut lost) = (0, 0);
    for_seeds(0..3000, |seed| {
        let mut random = Random::seeded(seed);
        let count = 1 + random.place(4);
        let mut moments = leader();
        let mut workers = vec![Worker::default(); count];
        let mut now = 0;
        let has_faults = random.one_in(2);
        for _ in 0..200 {
            now += random.below(if has_faults { 1500 } else { 200 });
            let at = random.place(count);
            let worker = &mut workers[at];
            if worker.is_alone || worker.is_together || worker.is_gone {
                continue;
            }
            // The guard lets go by itself, also before the worker knows.
            let is_held = worker.held.is_some() && worker.let_go.is_none();
            let is_too_long = worker.held.is_some_and(|held| now - held >= 10_000);
            if is_held && (is_too_long || has_faults && random.one_in(40)) {
                worker.let_go = Some(now);
                continue;
            }
            if has_faults && random.one_in(100) {
                // What it held is let go, too.
                worker.is_gone = true;
                if worker.held.is_some() {
                    worker.let_go.get_or_insert(now);
                }
                continue;
            }
            let was_let_go_early = worker.let_go.is_some() && worker.step <= 2;
            let reached = match was_let_go_early {
                true => BarrierStep::Loose,
                false => STEPS[worker.step].0,
            };
            let job = at as u64;
            let answer = moments.gather(group(count as u32), lease(job), reached, now);
            // Some answers are lost, and some come late.
            if has_faults && random.one_in(10) {
                continue;
            }
            if let Some(next) = answer {
                worker.does(next, now);
            }
        }
        let together: Vec<&Worker> = workers.iter().filter(|worker| worker.is_together).collect();
        if together.is_empty() {
            lost += 1;
            return;
        }
        claims += 1;
        let began = || together.iter().filter_map(|worker| worker.began);
        let (first, last) = (began().min(), began().max());
        for worker in &together {
            assert!(worker.held <= first && worker.held.is_some(), "{workers:?}");
            assert!(worker.let_go >= last, "{workers:?}");
        }
    });
    assert!(claims > 500 && lost > 100, "{claims} claims, {lost} lost");
}
