//! Maintenance never keeps a backup or a restore waiting, and a label keeps it off a worker.

use tresor_coordinator_state::observations::OBSERVATIONS_FORM;
use tresor_coordinator_state::work::VerifyJob;

use super::*;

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
