//! A broken worker does not use up the attempts of jobs that other workers can run.

use tresor_coordinator_state::command::Failure;
use tresor_vocabulary::failure::Kind;

use super::*;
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
        self.done(Command::Fail { job, epoch, failure, retry_at });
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
