//! Lets a worker look at what only its host has: disks, before somebody protects an item, and the place that a restore would write to.
//!
//! If a worker asks for work, the answer may be something to look at, and the worker reports in another call. Only the leader knows about these looks, and nothing depends
//! on them. If no worker can look at an item's disks, its first backup asks the person.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::futures::Notified;
use tokio::sync::{Notify, oneshot};
use tresor_proto::v1;
use tresor_vocabulary::ids::WorkerId;

/// How long a request to protect an item waits for a look at its disks. A worker asks for work several times a second, and takes at most two seconds.
pub(crate) const DISKS_PATIENCE: Duration = Duration::from_secs(4);
/// How long somebody waits to hear what a restore would do. A worker takes at most twenty seconds.
pub(crate) const PLAN_PATIENCE: Duration = Duration::from_secs(24);
/// Looks that are waited for at a time; for one more nobody is asked.
const LOOKS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(crate) struct Looks {
    known: Mutex<Known>,
    news: Notify,
}

/// What a worker can look at.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Can {
    /// Disks.
    pub look: bool,
    /// Where a restore would write.
    pub(crate) plan: bool,
    /// The files of points.
    pub(crate) files: bool,
}

impl Can {
    fn is_for(self, look: &v1::Look) -> bool {
        match look.restore {
            None => self.look,
            Some(_) => self.plan,
        }
    }
}

#[derive(Debug, Default)]
struct Known {
    /// What workers said that they can do, when they asked for work last.
    able: BTreeMap<WorkerId, Can>,
    waiting: BTreeMap<u64, Waiting>,
    last: u64,
}

#[derive(Debug)]
struct Waiting {
    /// Who can look at it.
    workers: BTreeSet<WorkerId>,
    what: v1::Look,
    looks: Option<WorkerId>,
    answer: Option<oneshot::Sender<v1::ReportLookRequest>>,
}

/// Forgets a look when nobody waits for it any more.
struct Forget<'a>(&'a Looks, u64);

impl Drop for Forget<'_> {
    fn drop(&mut self) {
        self.0.known().waiting.remove(&self.1);
    }
}

impl Looks {
    fn known(&self) -> MutexGuard<'_, Known> {
        // Every change of it is one step.
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Lets one of these workers look at something. None if no worker can, or none did in time.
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
            let waiting = Waiting {
                workers,
                what: v1::Look { id, ..what },
                looks: None,
                answer: Some(answer),
            };
            known.waiting.insert(id, waiting);
            id
        };
        let _forget = Forget(self, id);
        self.news.notify_waiters();
        tokio::time::timeout(patience, answered).await.ok()?.ok()
    }

    /// Workers that can read the files of points, as they said when they asked for work last.
    pub(crate) fn file_workers(&self) -> BTreeSet<WorkerId> {
        let known = self.known();
        let able = known.able.iter().filter(|(_, can)| can.files);
        able.map(|(worker, _)| *worker).collect()
    }

    /// Comes when there is something new to look at; of what comes after this call nothing is missed.
    pub(crate) fn news(&self) -> Notified<'_> {
        self.news.notified()
    }

    /// What a worker is to look at that asks for work.
    pub(crate) fn take(&self, worker: WorkerId, can: Can) -> Option<v1::Look> {
        let mut known = self.known();
        known.able.insert(worker, can);
        let mut waiting = known.waiting.values_mut();
        let is_for_it =
            |next: &&mut Waiting| next.looks.is_none() && next.workers.contains(&worker) && can.is_for(&next.what);
        let next = waiting.find(is_for_it)?;
        next.looks = Some(worker);
        Some(next.what.clone())
    }

    /// Hands on what a worker found. Of a look that nobody waits for, or that is another's, nothing is taken.
    pub(crate) fn report(&self, worker: WorkerId, found: v1::ReportLookRequest) {
        let mut known = self.known();
        let of_worker = known.waiting.get_mut(&found.id).filter(|of| of.looks == Some(worker));
        if let Some(answer) = of_worker.and_then(|of| of.answer.take()) {
            // The caller may have gone just now.
            let _ = answer.send(found);
        }
    }
}
