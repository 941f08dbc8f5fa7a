//! The unfinished disks and the partial files of interrupted restores, as workers report them.
//! Only the leader keeps this, in memory, and heartbeats refill it.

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
}

/// Whether a queued or running restore on a host writes the disk at `path`.
fn is_awaited(state: &State, host: &str, path: &str) -> bool {
    let mut places = Path::new(path).ancestors().filter_map(Path::to_str);
    places.any(|place| state.open_restore(host, place).is_some())
}

/// A file that the next restore to `target` continues.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartialFile {
    pub path: String,
    pub target: String,
    pub bytes: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Unfinished {
    /// In an `Arc`, because the whole struct is cloned for every pass.
    of: BTreeMap<WorkerId, Arc<[UnfinishedDisk]>>,
    partial: BTreeMap<WorkerId, Arc<[PartialFile]>>,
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

    /// Replaces a worker's list of partial files.
    #[doc(hidden)]
    pub fn note_partial_files(&mut self, worker: WorkerId, files: Vec<PartialFile>) {
        match files.is_empty() {
            true => self.partial.remove(&worker),
            false => self.partial.insert(worker, files.into()),
        };
    }

    /// The partial files that no open job will continue, each with the name of its worker.
    #[doc(hidden)]
    pub fn partial_files<'s>(&'s self, state: &'s State) -> impl Iterator<Item = (&'s str, &'s PartialFile)> {
        let hosts = self.partial.iter().filter_map(|(id, files)| {
            let worker = state.workers().get(id).filter(|worker| !worker.removed)?;
            Some((worker.name.as_str(), files))
        });
        let files = hosts.flat_map(|(host, files)| files.iter().map(move |file| (host, file)));
        files.filter(|(host, file)| !is_awaited(state, host, &file.target))
    }

    /// Disks that no open job will finish, by the names of their workers.
    pub fn left<'s>(&'s self, state: &'s State) -> impl Iterator<Item = (&'s str, Vec<&'s UnfinishedDisk>)> {
        let told = state
            .workers_by_name()
            .filter_map(move |(name, id)| Some((name, self.of.get(&id)?)));
        told.map(move |(name, disks)| {
            let left = disks.iter().filter(|disk| !is_awaited(state, name, &disk.path));
            (name, left.collect())
        })
    }
}
