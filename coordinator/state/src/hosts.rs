//! Remembers where an item was backed up last when the job that says so is about to be forgotten.
//!
//! After the loss of a host, people restore all that it had. No worker sees its machines any more, and a large cluster forgets its jobs within a day. So the leader
//! notes the workers of such jobs before that (`lead::hosts::due`), unless the item itself names its host. This module only keeps the notes. It has one
//! for each item at most, and none for an item that is gone.

use std::collections::BTreeSet;

use tresor_vocabulary::ids::{Epoch, ItemId, JobId, PointId, WorkerId};

use super::command::Work;
use super::reply::{Refusal, Reply};
use super::rows::{Job, JobState};
use super::texts::{check_batch, check_label};
use super::{ENDED_JOBS_MAX, State};
use crate::work::{BackupJob, GroupBackupJob};

/// The form of entries that knows these notes.
pub(super) const HOSTS_FORM: u16 = 10;

impl State {
    /// The name of the worker that backed an item up last, as far as that was noted. Jobs that are remembered may know a later one.
    pub fn noted_host(&self, item: ItemId) -> Option<&str> {
        self.hosts.get(&item).map(String::as_str)
    }

    /// The jobs that are forgotten when so many others have ended, the first first.
    pub fn forgotten_after(&self, others: usize) -> impl Iterator<Item = JobId> + '_ {
        let ended = &self.views.ended;
        let too_many = (ended.len() + others).saturating_sub(ENDED_JOBS_MAX);
        ended.iter().take(too_many).map(|(_, job)| *job)
    }

    /// The items of which a job has made points, and the workers that made them. A job of several machines may have failed with some of them: the others count.
    pub fn backed_up(&self, job: &Job) -> Vec<(ItemId, WorkerId)> {
        let Some(last) = job.attempts.last().map(|attempt| attempt.worker) else {
            return Vec::new();
        };
        match &job.spec.work {
            Work::Backup(BackupJob { item, .. }) if matches!(job.state, JobState::Done { .. }) => vec![(*item, last)],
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

    /// The worker that made a machine's point in one of several attempts: a machine that failed may have moved before the next one. None if the point is gone.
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
            // It may have gone since the leader looked.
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
