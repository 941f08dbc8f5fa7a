//! Records where an item was last backed up, before that job leaves the job history.
//!
//! After the loss of a host, users restore all its VMs. No worker sees them any more, and a large cluster forgets its jobs within a day.
//! So the leader records the workers of such jobs first (`leader::hosts::due`), unless the item itself names its host.
//! This module only stores the records: at most one per item, and none for a removed item.

use std::collections::BTreeSet;

use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{check_batch, check_label};
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, PointId, WorkerId};

use super::command::Work;
use super::rows::{Job, JobState};
use super::{ENDED_JOBS_MAX, State};
use crate::work::GroupBackupJob;

/// The log version that introduced these records.
pub(super) const HOSTS_FORM: u16 = 10;

impl State {
    /// The recorded name of the worker that last backed up an item. The job history may have a later one.
    pub fn noted_host(&self, item: ItemId) -> Option<&str> {
        self.hosts.get(&item).map(String::as_str)
    }

    /// The jobs that will leave the history once `others` more have ended, oldest first.
    pub fn forgotten_after(&self, others: usize) -> impl Iterator<Item = JobId> + '_ {
        let ended = &self.views.ended;
        let too_many = (ended.len() + others).saturating_sub(ENDED_JOBS_MAX);
        ended.iter().take(too_many).map(|(_, job)| *job)
    }

    /// The items for which a job made points, with their workers. A group job that partly failed still yields its successful VMs.
    pub fn backed_up(&self, job: &Job) -> Vec<(ItemId, WorkerId)> {
        let Some(last) = job.attempts.last().map(|attempt| attempt.worker) else {
            return Vec::new();
        };
        match &job.spec.work {
            work if work.backup().is_some() && matches!(job.state, JobState::Done { .. }) => {
                vec![(work.items()[0], last)]
            }
            Work::Together(GroupBackupJob { made, .. }) => {
                let is_only = job.attempts.iter().all(|attempt| attempt.worker == last);
                let worker = |item| match is_only {
                    true => Some(last),
                    false => self.maker_of(job, item),
                };
                let items = made.iter().map(|made| made.item);
                items.filter_map(|item| Some((item, worker(item)?))).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The worker that made a VM's point in a job with several attempts, between which a VM may migrate. `None` if the point is gone.
    fn maker_of(&self, job: &Job, item: ItemId) -> Option<WorkerId> {
        let lease = |point: PointId| Some(self.notes.get(&point)?.lease);
        let leases: BTreeSet<Epoch> = self.points_of(item).filter_map(lease).collect();
        let attempt = job.attempts.iter().find(|attempt| leases.contains(&attempt.epoch));
        attempt.map(|attempt| attempt.worker)
    }

    pub(super) fn note_hosts(&mut self, hosts: &[(ItemId, String)]) -> Result<Reply, Refusal> {
        check_batch("hosts", hosts)?;
        hosts.iter().try_for_each(|(_, host)| check_label("hosts", host))?;
        let mut noted = 0;
        for (item, host) in hosts {
            // The item may have been removed since the leader proposed this.
            if self.items.contains(item) {
                self.hosts.insert(*item, host.clone());
                noted += 1;
            }
        }
        Ok(Reply::Changed(noted))
    }

    pub(super) fn check_hosts(&self) -> Result<(), String> {
        match self.hosts.iter().find(|(item, _)| !self.items.contains(item)) {
            Some((item, host)) => Err(format!("item {item} was on {host}, and is gone")),
            None => Ok(()),
        }
    }
}
