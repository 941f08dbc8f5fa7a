//! Disks that restores in place have begun and not finished, as far as workers tell. The leader alone has this, in memory: the next beats tell it again.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use tresor_vocabulary::ids::{JobId, PointId, WorkerId};

use crate::state::State;
use crate::state::entry::Time;

/// Disks of one worker that are kept. A path may have 4 KiB.
pub const DISKS_MAX: usize = 64;

/// A disk that cannot boot until it is restored again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnfinishedDisk {
    /// Where it is on the worker's host.
    pub path: String,
    /// Its format. Empty if the path tells it.
    pub format: String,
    /// The point that it was to become.
    pub point: PointId,
    /// The name of that point's item.
    pub item: String,
    /// Its name in the point.
    pub disk: String,
    /// When the restore began to write it.
    pub since: Time,
}

impl UnfinishedDisk {
    /// Whether a restore to a path writes this disk. The path of several disks is their folder.
    fn is_at(&self, path: &str) -> bool {
        Path::new(&self.path).starts_with(path)
    }

    /// Whether a restore that waits or runs on a host writes this disk.
    fn is_awaited(&self, state: &State, host: &str) -> bool {
        let mut places = Path::new(&self.path).ancestors().filter_map(Path::to_str);
        places.any(|place| state.open_restore(host, place).is_some())
    }
}

/// What is known of all workers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Unfinished {
    /// Shared, because copies of all of this are made for every look.
    of: BTreeMap<WorkerId, Arc<[UnfinishedDisk]>>,
}

impl Unfinished {
    /// Takes what a worker tells in a beat: all of it. `jobs` are those that the same beat names.
    ///
    /// A restore may finish its disk while the beat is on its way. So disks that these jobs write do not count, even if a job has ended by now.
    pub fn note(&mut self, state: &State, worker: WorkerId, mut disks: Vec<UnfinishedDisk>, jobs: &[JobId]) {
        let restores = jobs.iter().filter_map(|id| state.jobs().get(id)?.spec.work.restore());
        let paths: Vec<&str> = restores.map(|(.., target)| target.path.as_str()).collect();
        disks.retain(|disk| !paths.iter().any(|path| disk.is_at(path)));
        match disks.is_empty() {
            true => self.of.remove(&worker),
            false => self.of.insert(worker, disks.into()),
        };
    }

    /// Disks that no open job will finish, by the names of their workers.
    pub fn left<'s>(&'s self, state: &'s State) -> impl Iterator<Item = (&'s str, Vec<&'s UnfinishedDisk>)> {
        let told = state
            .workers_by_name()
            .filter_map(move |(name, id)| Some((name, self.of.get(&id)?)));
        told.map(move |(name, disks)| {
            let left = disks.iter().filter(|disk| !disk.is_awaited(state, name));
            (name, left.collect())
        })
    }
}
