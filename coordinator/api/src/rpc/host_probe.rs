//! Has a worker probe its host: the disks of an item that is about to be protected, or the target of a restore.
//!
//! A probe travels in the response to a lease poll, and the worker reports in another call. Only the leader knows about probes, and nothing
//! depends on them. If no worker can probe an item's disks, its first backup asks the user.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::futures::Notified;
use tokio::sync::{Notify, oneshot};
use tresor_proto::v1;
use tresor_vocabulary::ids::WorkerId;

/// The timeout of a disk probe. A worker polls several times a second, and takes at most two seconds.
pub(crate) const DISKS_PATIENCE: Duration = Duration::from_secs(4);
/// The timeout of a restore preview. A worker takes at most twenty seconds.
pub(crate) const PLAN_PATIENCE: Duration = Duration::from_secs(24);
/// The timeout of a comparison of points. A worker takes at most 45 seconds.
pub(crate) const DIFF_PATIENCE: Duration = Duration::from_secs(50);
/// How long a new leader waits for its workers' first polls.
const NEW_LEADER: Duration = Duration::from_secs(4);
const PAUSE: Duration = Duration::from_millis(100);
/// Maximum pending probes. Further requests get no probe.
const LOOKS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct HostProbes {
    known: Mutex<ProbeTable>,
    news: Notify,
}

/// A worker's probe capabilities.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ProbeCapabilities {
    /// It can probe disks.
    pub look: bool,
    /// It can preview a restore.
    pub(crate) plan: bool,
    /// It can compare two points.
    pub(crate) diff: bool,
    /// It can read the files of points.
    pub(crate) files: bool,
}

impl ProbeCapabilities {
    fn is_for(self, look: &v1::Look) -> bool {
        match look.restore {
            None if look.diff.is_some() => self.diff,
            None => self.look,
            Some(_) => self.plan,
        }
    }
}

#[derive(Debug, Default)]
struct ProbeTable {
    /// The capabilities from each worker's last poll.
    able: BTreeMap<WorkerId, ProbeCapabilities>,
    waiting: BTreeMap<u64, PendingProbe>,
    last: u64,
}

#[derive(Debug)]
struct PendingProbe {
    /// The workers that may take this probe.
    workers: BTreeSet<WorkerId>,
    what: v1::Look,
    looks: Option<WorkerId>,
    answer: Option<oneshot::Sender<v1::ReportLookRequest>>,
}

/// Removes a probe when its requester stops waiting.
struct ProbeGuard<'a>(&'a HostProbes, u64);

impl Drop for ProbeGuard<'_> {
    fn drop(&mut self) {
        self.0.known().waiting.remove(&self.1);
    }
}

impl HostProbes {
    fn known(&self) -> MutexGuard<'_, ProbeTable> {
        // Poisoning is harmless: each update is a single step.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Has one of these workers run a probe. `None` if no worker can, or none responded in time.
    pub(crate) async fn ask(
        &self,
        workers: &BTreeSet<WorkerId>,
        what: v1::Look,
        patience: Duration,
    ) -> Option<v1::ReportLookRequest> {
        let (answer, answered) = oneshot::channel();
        let id = {
            let mut known = self.known();
            let is_able = |worker: &&WorkerId| known.able.get(*worker).is_some_and(|can| can.is_for(&what));
            let workers: BTreeSet<WorkerId> = workers.iter().filter(is_able).copied().collect();
            if workers.is_empty() || known.waiting.len() >= LOOKS_MAX {
                return None;
            }
            known.last += 1;
            let id = known.last;
            let waiting = PendingProbe {
                workers,
                what: v1::Look { id, ..what },
                looks: None,
                answer: Some(answer),
            };
            known.waiting.insert(id, waiting);
            id
        };
        let _forget = ProbeGuard(self, id);
        self.news.notify_waiters();
        tokio::time::timeout(patience, answered).await.ok()?.ok()
    }

    /// As [`Self::ask`], but retries for a moment. A new leader learns its workers' capabilities only when they poll for work.
    pub(crate) async fn ask_once_able(
        &self,
        workers: &BTreeSet<WorkerId>,
        what: v1::Look,
        patience: Duration,
    ) -> Option<v1::ReportLookRequest> {
        let begun = Instant::now();
        loop {
            let answer = self.ask(workers, what.clone(), patience).await;
            if answer.is_some() || begun.elapsed() > NEW_LEADER {
                return answer;
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Workers that can read the files of points, according to their last poll.
    pub(crate) fn file_workers(&self) -> BTreeSet<WorkerId> {
        let known = self.known();
        let able = known.able.iter().filter(|(_, can)| can.files);
        able.map(|(worker, _)| *worker).collect()
    }

    /// Resolves when a probe is added. No probe that is added after this call is missed.
    pub(crate) fn news(&self) -> Notified<'_> {
        self.news.notified()
    }

    /// Assigns a pending probe to a polling worker.
    pub(crate) fn take(&self, worker: WorkerId, can: ProbeCapabilities) -> Option<v1::Look> {
        let mut known = self.known();
        known.able.insert(worker, can);
        let mut waiting = known.waiting.values_mut();
        let is_for_it =
            |next: &&mut PendingProbe| next.looks.is_none() && next.workers.contains(&worker) && can.is_for(&next.what);
        let next = waiting.find(is_for_it)?;
        next.looks = Some(worker);
        Some(next.what.clone())
    }

    /// A probe that this worker has taken, while its requester still waits.
    pub(crate) fn running(&self, worker: WorkerId, id: u64) -> Option<v1::Look> {
        let known = self.known();
        let probe = known.waiting.get(&id).filter(|probe| probe.looks == Some(worker));
        probe.map(|probe| probe.what.clone())
    }

    /// Delivers a probe's result. It is dropped if the requester is gone, or if another worker has the probe.
    pub(crate) fn report(&self, worker: WorkerId, found: v1::ReportLookRequest) {
        let mut known = self.known();
        let of_worker = known.waiting.get_mut(&found.id).filter(|of| of.looks == Some(worker));
        if let Some(answer) = of_worker.and_then(|of| of.answer.take()) {
            // The requester may have just given up.
            let _ = answer.send(found);
        }
    }
}
