//! Maintenance never keeps a backup or a restore waiting, and a label keeps it off a worker.

use tresor_coordinator_state::divisions::DivisionChange;
use tresor_coordinator_state::observations::{HostIdentity, OBSERVATIONS_FORM, Observation};
use tresor_coordinator_state::work::VerifyJob;

use super::*;
use crate::placement::batches::helpers;

impl World {
    fn verify(&mut self, level: &str) -> JobId {
        let work = Work::Verify(VerifyJob {
            point: None,
            level: level.to_owned(),
        });
        JobId(self.done(Command::Enqueue(JobSpec::at_once(VAULT, work, self.now))))
    }

    fn worker_with_one_permit(&mut self, name: &str, labels: &[(&str, &str)]) -> WorkerId {
        let labels = labels
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        let facts = WorkerCapabilities {
            permits: 1,
            labels: labels.collect(),
            ..WorkerCapabilities::default()
        };
        self.worker(name, facts)
    }

    /// Why a job does not start on the worker of this name.
    fn unfit(&self, job: JobId, name: &str) -> Option<Unfit> {
        let Some(WaitReason::NoWorker(workers)) = self.explain(job) else {
            return None;
        };
        workers
            .into_iter()
            .find(|(worker, _)| worker == name)
            .map(|(_, unfit)| unfit)
    }
}

#[test]
fn a_backup_starts_beside_a_verify_but_no_second_verify_or_backup_does() {
    let mut world = World::new();
    let worker = world.worker_with_one_permit("w1", &[]);
    let (running, waiting) = (world.verify("all"), world.verify("names"));
    world.lease(running, worker);
    let items = [10, 11].map(|number| world.item(number, VAULT, None));
    let [first, second] = items.map(|item| world.backup(item, VAULT));
    assert_eq!(
        world.choose(worker, 0),
        None,
        "an older coordinator would refuse the lease"
    );

    for to in 2..=OBSERVATIONS_FORM {
        world.done(Command::RaiseVersion { to });
    }
    assert_eq!(world.choose(worker, 0), Some(first));
    assert_eq!(world.unfit(waiting, "w1"), Some(Unfit::Busy));
    world.presence.without_permit.insert(worker);
    assert_eq!(world.unfit(first, "w1"), Some(Unfit::Maintenance));
    world.lease(first, worker);
    assert_eq!(world.choose(worker, 0), None);
    assert_eq!(world.unfit(second, "w1"), Some(Unfit::Busy));
}

#[test]
fn a_labelled_worker_runs_backups_and_no_maintenance() {
    let mut world = World::new();
    let hypervisor = world.worker_with_one_permit("hv", &[("tresor.maintenance", "off")]);
    let verify = world.verify("all");
    assert_eq!(world.choose(hypervisor, 0), None);
    assert_eq!(world.unfit(verify, "hv"), Some(Unfit::NoMaintenance));
    let item = world.item(10, VAULT, None);
    let backup = world.backup(item, VAULT);
    let other = world.worker_with_one_permit("w1", &[]);
    assert_eq!(
        [hypervisor, other].map(|worker| world.choose(worker, 0)),
        [Some(backup), Some(verify)]
    );
}

/// A running verify with three queued batches, and a worker that may help.
fn divided_verify() -> (World, JobId, WorkerId) {
    let mut world = World::new();
    for to in world.state.marks().form + 1..=OBSERVATIONS_FORM {
        world.apply(Command::RaiseVersion { to });
    }
    let [owner, helper] = ["w1", "w2"].map(|name| world.worker_with_one_permit(name, &[]));
    let labelled = world.worker_with_one_permit("w3", &[("tresor.maintenance", "off")]);
    world.worker_with_one_permit("released", &[]);
    for worker in [owner, helper, labelled] {
        let host = HostIdentity {
            name: worker.to_string(),
            machine_id: worker.to_string(),
            boot_id: String::new(),
        };
        world.apply(Command::Observe(Observation::WorkerHost(worker, host)));
    }
    let job = world.verify("all");
    let epoch = world.lease(job, owner);
    for id in 0..3 {
        let change = DivisionChange::Add { id, task: Vec::new() };
        world.apply(Command::Divide { job, epoch, change });
    }
    assert_eq!(helpers(&world.state, &world.presence, job, 0), 1);
    (world, job, helper)
}

#[test]
fn a_batch_keeps_no_other_job_waiting() {
    let (mut world, _, helper) = divided_verify();
    let batch = world.choose(helper, 0).unwrap();
    world.lease(batch, helper);
    assert_eq!(world.choose(helper, 0), None, "a worker runs one batch at a time");
    let other = world.verify("names");
    assert_eq!(world.choose(helper, 0), Some(other));
    world.lease(other, helper);
    let item = world.item(10, VAULT, None);
    let backup = world.backup(item, VAULT);
    assert_eq!(world.choose(helper, 0), Some(backup));
}

#[test]
fn a_worker_that_fails_a_batch_gets_no_other_for_a_while() {
    let (mut world, divided, helper) = divided_verify();
    let job = world.choose(helper, 0).unwrap();
    let epoch = world.lease(job, helper);
    let kind = tresor_vocabulary::failure::Kind::Retry;
    let failure = tresor_coordinator_state::command::Failure {
        kind,
        message: String::from("no mount"),
        hint: String::new(),
    };
    let retry_at = crate::retries::retry_at(&world.state, job, kind, world.now);
    world.apply(Command::Fail {
        job,
        epoch,
        failure,
        retry_at,
    });
    assert_eq!(
        (world.choose(helper, 0), world.state.batches_of(divided).count()),
        (None, 2)
    );
    world.now = world.now.plus(11 * 60 * 1000);
    world.apply(Command::note("waited", "a while"));
    assert!(world.choose(helper, 0).is_some());
}

#[test]
fn the_rate_of_a_resumed_job_leaves_out_the_earlier_work() {
    let (mut world, job, _) = divided_verify();
    let attempt = world.state.jobs().get(&job).unwrap().running().unwrap().clone();
    for (now, bytes_done, bytes_total, rate) in [
        (0, 0, 0, 0),
        (1000, 9000, 20_000, 0),
        (3000, 9400, 20_000, 200),
        (4000, 0, 50, 0),
    ] {
        let progress = crate::presence::JobProgress {
            bytes_done,
            bytes_total,
            ..Default::default()
        };
        let said = [crate::presence::ReportedLease {
            job,
            epoch: attempt.epoch,
            progress,
        }];
        world
            .presence
            .beat(&world.state, attempt.worker, attempt.life, &said, now);
        assert_eq!(world.presence.progress(job).unwrap().bytes_per_second, rate);
    }
}
