//! Disks that in-place restores left unfinished, as workers report them. Only the leader keeps this, in memory, and heartbeats refill it.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use tresor_coordinator_state::State;
use tresor_coordinator_state::entry::Time;
use tresor_vocabulary::ids::{JobId, PointId, WorkerId};

/// Maximum disks kept per worker. A path may have 4 KiB.
pub const DISKS_MAX: usize = 64;

/// A disk that cannot boot until it is restored again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnfinishedDisk {
    /// The path on the worker's host.
    pub path: String,
    /// The image format. Empty if the path implies it.
    pub format: String,
    /// The point that was being restored.
    pub point: PointId,
    /// The name of that point's item.
    pub item: String,
    /// The disk's name in the point.
    pub disk: String,
    /// When the restore began to write it.
    pub since: Time,
}

impl UnfinishedDisk {
    /// Whether a restore to `path` writes this disk. For a restore of several disks, `path` is their directory.
    fn is_at(&self, path: &str) -> bool {
        Path::new(&self.path).starts_with(path)
    }

    /// Whether a queued or running restore on a host writes this disk.
    fn is_awaited(&self, state: &State, host: &str) -> bool {
        let mut places = Path::new(&self.path).ancestors().filter_map(Path::to_str);
        places.any(|place| state.open_restore(host, place).is_some())
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Unfinished {
    /// In an `Arc`, because the whole struct is cloned for every pass.
    of: BTreeMap<WorkerId, Arc<[UnfinishedDisk]>>,
}

impl Unfinished {
    /// Replaces a worker's full list of unfinished disks. `jobs` are the jobs in the same heartbeat.
    ///
    /// A restore may finish while the heartbeat is in flight. So disks that these jobs write are ignored, even if a job has ended by now.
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
