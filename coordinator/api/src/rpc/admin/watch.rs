//! Streams a job until it has ended: its present state, every change, and its progress once a second.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;
use tonic::Status;
use tresor_coordinator_node::node::{Leadership, NodeError};
use tresor_coordinator_view::foreign_hosts::texts;
use tresor_proto::v1;
use tresor_vocabulary::ids::JobId;

use crate::rpc::caller::Caller;
use crate::rpc::context::{MessageStream, Services};
use crate::rpc::refused::{Answer, Refused};

/// Maximum concurrent watchers per coordinator. Each polls one job at most ten times a second, and costs a few kilobytes.
pub(super) const WATCHES_MAX: usize = 1000;
/// The poll interval for progress, which arrives with heartbeats every few seconds.
const TICK: Duration = Duration::from_secs(1);
/// Minimum interval between polls. Hundreds of log entries may arrive per second, and each wakes all watchers.
const GATHER: Duration = Duration::from_millis(100);
/// The initial interval, which doubles with each poll. It is short, because a command may be waiting for a short job.
const GATHER_FIRST: Duration = Duration::from_millis(2);

pub(super) type JobStream = MessageStream<v1::Job>;

struct JobWatch {
    services: Services,
    job: JobId,
    sent: v1::Job,
    applied: watch::Receiver<u64>,
    leadership: watch::Receiver<Leadership>,
    /// The earliest time of the next poll. `rest` is the interval after that poll.
    rested: Instant,
    rest: Duration,
    _permit: OwnedSemaphorePermit,
}

/// Watches a job. This runs only when the caller reads, so a slow caller misses some changes.
pub(super) async fn watch_job(
    services: &Services,
    watches: &Arc<Semaphore>,
    caller: &Caller,
    id: u64,
) -> Answer<JobStream> {
    let permit = Arc::clone(watches)
        .try_acquire_owned()
        .map_err(|_| Refused::Busy("too many commands watch jobs now"))?;
    services.handle.barrier().await?;
    let job = JobId(id);
    // Subscribe before reading, so that no later change is missed.
    let mut applied = services.handle.applied();
    applied.mark_unchanged();
    let sent = services.job_now(job)?;
    let watching = JobWatch {
        services: services.clone(),
        job,
        sent: sent.clone(),
        applied,
        leadership: services.handle.leadership(),
        rested: Instant::now(),
        rest: GATHER_FIRST,
        _permit: permit,
    };
    let changes = stream::unfold(watching.unless_ended(), step);
    let foreign = services.foreign_hosts(caller).await?;
    let redacted = move |mut job: v1::Job| {
        texts(&mut job).into_iter().for_each(|text| foreign.hide(text));
        job
    };
    Ok(stream::once(async { Ok(sent) })
        .chain(changes)
        .map(move |job| job.map(&redacted))
        .boxed())
}

async fn step(watching: Option<JobWatch>) -> Option<(Result<v1::Job, Status>, Option<JobWatch>)> {
    let mut watching = watching?;
    match watching.change().await {
        Ok(()) => Some((Ok(watching.sent.clone()), watching.unless_ended())),
        Err(refused) => Some((Err(watching.services.status(&refused)), None)),
    }
}

impl JobWatch {
    fn unless_ended(self) -> Option<Self> {
        (!self.sent.has_ended()).then_some(self)
    }

    /// Waits until the job differs from the last one sent.
    async fn change(&mut self) -> Answer<()> {
        loop {
            tokio::select! {
                changed = self.applied.changed() => {
                    changed.map_err(|_| NodeError::Stopping)?;
                    // After a quiet period, poll at once, because users wait for the end of a job.
                    tokio::time::sleep_until(self.rested).await;
                    self.rested = Instant::now() + self.rest;
                    self.rest = (self.rest * 2).min(GATHER);
                    self.applied.mark_unchanged();
                }
                () = tokio::time::sleep(TICK) => {}
            }
            // Only the leader knows the progress, so the caller has to watch there.
            let Leadership { leader, is_me, .. } = *self.leadership.borrow();
            if !is_me {
                return Err(NodeError::NotLeader(leader).into());
            }
            let job = self.services.job_now(self.job)?;
            if job != self.sent {
                self.sent = job;
                return Ok(());
            }
        }
    }
}
