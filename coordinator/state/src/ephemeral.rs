//! Ephemeral workers, which the cluster removes after they have left.
//!
//! ◆ They host no VM and no warm replica, and run no detached job. A removed host counts as off.
//! If it were only cut off, its VM could be started a second time elsewhere.

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_vocabulary::ids::{ItemId, WorkerId};

use super::State;
use super::certificates::NODE_LIFETIME;
use super::command::{Work, WorkerSpec};
use super::entry::Time;

/// How long the row of a removed ephemeral worker stays, in milliseconds. ◆ That row revokes its certificate, so it must outlast it.
const ROW_KEPT_MS: i64 = 2 * NODE_LIFETIME.as_millis() as i64;

impl State {
    pub fn is_ephemeral(&self, worker: WorkerId) -> bool {
        self.ephemeral.contains(&worker)
    }

    /// The ephemeral workers that are not removed.
    pub fn ephemeral_workers(&self) -> impl Iterator<Item = WorkerId> + '_ {
        let present = self.ephemeral.iter().filter(|(_, removed)| removed.is_none());
        present.map(|(id, _)| *id)
    }

    /// Whether a worker is ephemeral, and the work needs a host that stays known.
    pub fn is_too_ephemeral(&self, worker: WorkerId, work: &Work) -> bool {
        let is_local_vm = |item: &ItemId| self.machines.get(item).is_some_and(|row| row.spec.at.is_qemu());
        let defines_vm =
            matches!(work, Work::RestoreMachine(job) if job.target.provider().is_none()) || work.rollback().is_some();
        self.is_ephemeral(worker) && (work.is_detached() || defines_vm || work.items().iter().any(is_local_vm))
    }

    pub(super) fn check_lasting_host(&self, worker: WorkerId, work: &Work) -> Result<(), Refusal> {
        if !self.is_too_ephemeral(worker, work) {
            return Ok(());
        }
        let name = &self.present_worker(worker)?.name;
        Err(Refusal::held(format!(
            "worker {name} is ephemeral, so it hosts no VM, export, file-level restore or recovery step; choose another worker"
        )))
    }

    pub(super) fn add_ephemeral_worker(&mut self, index: u64, spec: &WorkerSpec) -> Result<Reply, Refusal> {
        let reply = self.add_worker(index, spec)?;
        self.ephemeral.insert(WorkerId(index), None);
        self.drop_old_ephemeral_rows();
        Ok(reply)
    }

    pub(super) fn note_ephemeral_removed(&mut self, worker: WorkerId) {
        let now = self.clock.now;
        self.ephemeral.change(&worker, |removed| *removed = Some(now));
    }

    /// Removed workers count against the bound of workers, which autoscaling would reach in the end.
    fn drop_old_ephemeral_rows(&mut self) {
        let now = self.clock.now;
        let is_old = |removed: &Option<Time>| removed.is_some_and(|at| now.since(at) >= ROW_KEPT_MS);
        let old = self.ephemeral.iter().filter(|(_, removed)| is_old(removed));
        for worker in old.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.ephemeral.remove(&worker);
            self.workers.remove(&worker);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{Command, JobSpec};
    use crate::entry::Actor;
    use crate::testing::{Acts as _, LIFE, MAIN, Story, registers};
    use crate::work::FilesJob;

    fn joins(story: &mut Story, name: &str) -> WorkerId {
        let worker = WorkerId(story.makes(Command::AddEphemeralWorker(WorkerSpec {
            name: name.to_owned(),
            token: None,
        })));
        registers(story, worker, name, LIFE, None);
        worker
    }

    #[test]
    fn an_ephemeral_worker_backs_up_disks_but_gets_no_detached_job() {
        let mut story = Story::new();
        let worker = joins(&mut story, "e1");
        let item = story.protect("web", None);
        let point = story.makes_point(item, MAIN, worker);
        let is_refused = ["e1", "w1"].map(|host| {
            let work = Work::Files(FilesJob {
                point,
                host: host.to_owned(),
            });
            let command = Command::Enqueue(JobSpec::at_once(MAIN, work, story.now));
            matches!(story.applies(Actor::Founder, None, command), Reply::Refused(_))
        });
        assert_eq!(is_refused, [true, false]);
    }

    #[test]
    fn the_row_of_a_removed_ephemeral_worker_goes_once_its_certificate_has_expired() {
        let mut story = Story::new();
        let (ephemeral, lasting) = (joins(&mut story, "e1"), story.worker);
        for worker in [ephemeral, lasting] {
            story.does(Command::RemoveWorker { worker });
        }
        story.advance(ROW_KEPT_MS - 1);
        let second = joins(&mut story, "e1");
        assert!(story.state.workers().contains(&ephemeral));
        story.advance(1);
        joins(&mut story, "e2");
        assert_eq!(
            [ephemeral, lasting, second].map(|id| story.state.workers().contains(&id)),
            [false, true, true]
        );
    }
}
