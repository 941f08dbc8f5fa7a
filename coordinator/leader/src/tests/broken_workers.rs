//! A broken worker does not use up the attempts of jobs that other workers can run.

use tresor_coordinator_state::command::Failure;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::values::WorkerFaultKind;

use super::*;
use crate::health::{EndedBackup, FAILURES_MS, PAUSE_MS, REPORT_MS, WorkerFault};
use crate::placement::elsewhere::RETRY_ELSEWHERE_MS;

impl World {
    /// The job fails on this worker for a missing mount, and is due again at once.
    fn fails_on(&mut self, job: JobId, worker: WorkerId) {
        let epoch = self.lease(job, worker);
        let failure = Failure {
            kind: Kind::Missing,
            message: String::from("there is no such file"),
            hint: String::new(),
        };
        let retry_at = Some(self.now);
        self.done(Command::Fail {
            job,
            epoch,
            failure,
            retry_at,
        });
    }

    /// A worker whose permits are all taken.
    fn busy_worker(&mut self, name: &str) -> WorkerId {
        let worker = self.ready_worker(name);
        for number in [200, 201] {
            let item = self.item(number, VAULT, None);
            let job = self.backup(item, VAULT);
            self.lease(job, worker);
        }
        worker
    }
}

#[test]
fn a_retry_waits_for_a_busy_worker_on_which_it_has_not_failed() {
    let mut world = World::new();
    world.busy_worker("busy");
    let broken = [world.ready_worker("w1"), world.ready_worker("w2")];
    let item = world.item(10, VAULT, None);
    let job = world.backup(item, VAULT);
    world.fails_on(job, broken[0]);
    assert_eq!(broken.map(|worker| world.choose(worker, 0)), [None, Some(job)]);
    world.fails_on(job, broken[1]);

    world.now = world.now.plus(RETRY_ELSEWHERE_MS - 1);
    assert_eq!(broken.map(|worker| world.choose(worker, 0)), [None, None]);
    world.now = world.now.plus(1);
    assert_eq!(world.choose(broken[0], 0), Some(job));
}

#[test]
fn a_job_that_has_failed_everywhere_waits_for_no_busy_worker() {
    let mut world = World::new();
    let workers = [world.ready_worker("w1"), world.ready_worker("w2")];
    let item = world.item(10, VAULT, None);
    let job = world.backup(item, VAULT);
    workers.into_iter().for_each(|worker| world.fails_on(job, worker));
    assert_eq!(workers.map(|worker| world.choose(worker, 0)), [Some(job), None]);
}

fn backup_by(worker: WorkerId, started_ms: u64) -> EndedBackup {
    EndedBackup {
        worker,
        life: LIFE,
        vault: VAULT,
        is_portable: true,
        started_ms,
    }
}

impl World {
    fn fails_thrice(&mut self, worker: WorkerId, is_of_host: bool, now_ms: u64) {
        for _ in 0..3 {
            let backup = backup_by(worker, now_ms);
            self.presence
                .health
                .note_failure(backup, is_of_host, "no such file", now_ms);
        }
    }

    fn faults(&self, worker: WorkerId, now_ms: u64) -> Vec<WorkerFaultKind> {
        self.presence.health.kinds(&self.state, worker, now_ms).collect()
    }

    fn hears(&mut self, workers: &[WorkerId], now_ms: u64) {
        for worker in workers {
            self.presence.hear(*worker, LIFE, 0, now_ms);
        }
    }
}

#[test]
fn a_worker_that_fails_while_others_succeed_pauses_and_then_tries_again() {
    let mut world = World::new();
    let (busy, broken) = (world.busy_worker("busy"), world.ready_worker("broken"));
    let item = world.item(10, VAULT, None);
    let job = world.backup(item, VAULT);
    world.fails_thrice(broken, true, 1000);
    assert_eq!(world.choose(broken, 1000), Some(job), "all workers may fail");

    world.presence.health.note_success(backup_by(busy, 0), 2000);
    assert_eq!(world.faults(broken, 2000), [WorkerFaultKind::Source]);
    assert_eq!(world.choose(broken, 2000), None);

    let later = 1000 + PAUSE_MS;
    world.hears(&[busy, broken], later);
    assert_eq!(world.choose(broken, later), Some(job));
    assert_eq!(world.faults(broken, 1000 + FAILURES_MS), []);
    assert_eq!(world.faults(broken, later), [WorkerFaultKind::Source]);
    world.presence.health.note_success(backup_by(broken, later), later);
    assert_eq!(world.faults(broken, later), []);
}

#[test]
fn the_outage_of_a_store_is_no_fault_of_a_worker_even_when_it_ends() {
    let mut world = World::new();
    let workers = [world.ready_worker("w1"), world.ready_worker("w2")];
    world.presence.health.note_success(backup_by(workers[0], 0), 500);
    workers
        .into_iter()
        .for_each(|worker| world.fails_thrice(worker, false, 1000));
    world.presence.health.note_success(backup_by(workers[0], 2000), 3000);
    assert!(workers.iter().all(|worker| world.faults(*worker, 3000).is_empty()));

    world.fails_thrice(workers[1], false, 4000);
    assert_eq!(world.faults(workers[1], 4000), [WorkerFaultKind::Store]);
}

#[test]
fn a_faulty_worker_keeps_the_jobs_that_no_healthy_worker_can_run() {
    let mut world = World::new();
    let workers = [world.ready_worker("w1"), world.ready_worker("w2")];
    let (anywhere, local) = (world.item(10, VAULT, None), world.item_at(11, VAULT, None, "w1"));
    let (anywhere, local) = (world.backup(anywhere, VAULT), world.backup(local, VAULT));
    let reports = |world: &mut World, worker| {
        let (kind, why) = (WorkerFaultKind::Hypervisor, String::from("access denied"));
        world
            .presence
            .health
            .note_fault(&world.state, worker, WorkerFault { kind, why }, 0);
    };
    reports(&mut world, workers[0]);
    assert_eq!(world.choose(workers[0], 0), Some(local));
    reports(&mut world, workers[1]);
    assert_eq!(world.choose(workers[0], 0), Some(anywhere), "all share the fault");
    assert_eq!(world.faults(workers[0], REPORT_MS), []);
}

#[test]
fn a_failing_worker_lets_an_idle_one_try_and_is_named_by_its_success() {
    let mut world = World::new();
    let workers = [world.ready_worker("broken"), world.ready_worker("idle")];
    let item = world.item(10, VAULT, None);
    let job = world.backup(item, VAULT);
    world.fails_thrice(workers[0], true, 1000);
    assert_eq!(workers.map(|worker| world.choose(worker, 1000)), [None, Some(job)]);
    let mut outage = world.presence.clone();

    world.presence.health.note_success(backup_by(workers[1], 2000), 3000);
    assert_eq!(world.faults(workers[0], 3000), [WorkerFaultKind::Source]);

    std::mem::swap(&mut world.presence, &mut outage);
    world.fails_thrice(workers[1], true, 1500);
    assert_eq!(workers.map(|worker| world.choose(worker, 1500)), [Some(job); 2]);
    world.presence.health.note_success(backup_by(workers[1], 2000), 3000);
    assert_eq!(world.faults(workers[0], 3000), []);
}
