//! Runs a coordinator and a worker in one process, for one user: without a network, and without certificates between the two.

use std::collections::BTreeSet;
use std::time::Duration;

use tresor_coordinator_leader::pass;
use tresor_coordinator_node::node::{Handle, NodeError};
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, JobSpec, Work, WorkerSpec};
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::reply::Reply;
use tresor_coordinator_state::rows::{JobState, Vault, VaultState};
use tresor_vocabulary::ids::{Epoch, JobId, VaultId, WorkerId};

#[doc(hidden)]
pub use crate::released::process_embedded::*;

/// Timeout for a sole member to become leader and apply its log.
const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until the coordinator leads. What earlier processes left is applied when this returns.
pub(super) async fn lead(handle: &Handle) -> Result<(), NodeError> {
    let mut leadership = handle.leadership();
    let leads = tokio::time::timeout(PATIENCE, leadership.wait_for(|leadership| leadership.is_me));
    if !matches!(leads.await, Ok(Ok(_))) {
        return Err(NodeError::NoMajority);
    }
    handle.barrier().await
}

/// Returns the id of the embedded worker, and creates it under `name` if there is none. Waits until the coordinator leads.
/// A renamed host, such as a restarted container, keeps its worker, because items refer to it.
pub async fn enlist(handle: &Handle, name: &str) -> Result<WorkerId, NodeError> {
    lead(handle).await?;
    let known = handle.read(|state| {
        let mut workers = state.workers().iter();
        workers.find(|(_, worker)| !worker.removed).map(|(id, _)| *id)
    });
    if let Some(known) = known {
        return Ok(known);
    }
    let spec = WorkerSpec {
        name: name.to_owned(),
        token: None,
    };
    let applied = handle.change(Actor::Founder, None, Command::AddWorker(spec)).await?;
    match applied.reply {
        Reply::Made(number) => Ok(WorkerId(number)),
        reply => unreachable!("a worker that was added is {reply:?}"),
    }
}

/// Cancels the restores, verifies, key changes, garbage collection and copy jobs that an earlier process left. The user's intent may have
/// changed, and a restore overwrites disks. Garbage collection and copies resume with the next backup. Backups stay, and a new request
/// finds them. `awaited` jobs stay too: this process requested them from an earlier node, or a process of this home still runs them.
///
/// Call it after [`enlist`] and before the worker starts. This process holds the lock, so any job that the log shows as running
/// died with an earlier node. Its lease is ended at once, so the same restore can be requested again without waiting.
pub async fn end_leftovers(handle: &Handle, awaited: &BTreeSet<JobId>) -> Result<(), NodeError> {
    let left: Vec<(JobId, Option<Epoch>)> = handle.read(|state| {
        let left = state.open_jobs().filter(|id| !awaited.contains(id)).filter_map(|id| {
            let job = state.jobs().get(&id)?;
            let is_left = job.spec.work.restore().is_some()
                || job.spec.work.is_detached()
                || matches!(
                    job.spec.work,
                    Work::Verify(_) | Work::Keys(_) | Work::Sweep(_) | Work::Store(_)
                );
            is_left.then(|| (id, job.running().map(|attempt| attempt.epoch)))
        });
        left.collect()
    });
    for (job, epoch) in left {
        let ends = epoch.map(|epoch| Command::ExpireLease {
            job,
            epoch,
            retry_at: None,
        });
        for command in std::iter::once(Command::Cancel { job }).chain(ends) {
            // It may have ended by itself just now.
            handle.change_if_due(Actor::Cluster, command).await?;
        }
    }
    Ok(())
}

/// The number of the claim on a vault; none if it has none.
pub fn claim_of(handle: &Handle, vault: VaultId) -> Option<u64> {
    handle.read(|state| match state.vaults().get(&vault)?.state {
        VaultState::Ready(claim) => Some(claim.n),
        VaultState::Standby | VaultState::Claiming | VaultState::Removing | VaultState::Deleting { .. } => None,
    })
}

/// Queues a job for `user` that claims a vault again, outranking all claims. `url` is the vault's current location,
/// because moving a home also moves the stores inside it.
pub async fn claim_anew(handle: &Handle, vault: VaultId, url: &str, user: u32) -> Result<JobId, NodeError> {
    let by = Actor::Local { uid: user };
    // After a failover, the home may still name the former main store.
    let moved = handle.read(|state| state.vaults().contains(&vault) && state.urls_of(vault).all(|known| known != url));
    if moved {
        let url = url.to_owned();
        handle
            .change(by.clone(), None, Command::MoveVault { vault, url })
            .await?;
    }
    if let Some(job) = handle.read(|state| state.open_upkeep(vault, true)) {
        return Ok(job);
    }
    let claim = JobSpec::at_once(vault, Work::Claim, handle.read(State::now));
    match handle.change(by, None, Command::Enqueue(claim)).await?.reply {
        Reply::Made(job) => Ok(JobId(job)),
        reply => unreachable!("a job that was queued is {reply:?}"),
    }
}

/// Queues the due catalogue jobs, since a single-command node usually exits before its own pass does.
/// `lent` are the vaults whose keys this command lends.
pub async fn begin_catalogues(handle: &Handle, lent: &BTreeSet<VaultId>) -> Result<(), NodeError> {
    for command in handle.read(|state| pass::catalogues_due(state, lent, state.now())) {
        // The node's own pass may have queued the job already.
        handle.change_if_due(Actor::Cluster, command).await?;
    }
    Ok(())
}

/// Counts running and runnable jobs. `lent` are the vaults whose keys this command lends. Other lenders wait for their own jobs.
pub fn jobs_under_way(handle: &Handle, lent: &BTreeSet<VaultId>) -> JobsInProgress {
    handle.read(|state| {
        let mut under_way = JobsInProgress::default();
        let has_key = |vault: &VaultId| lent.contains(vault) || state.vaults().get(vault).is_some_and(Vault::has_key);
        for job in state.open_jobs().filter_map(|id| state.jobs().get(&id)) {
            let is_for_worker = has_key(&job.spec.vault) && !job.spec.work.is_done_by_command();
            if matches!(job.state, JobState::Queued { .. }) && !is_for_worker {
                continue;
            }
            if matches!(job.spec.work, Work::Catalogue) {
                under_way.catalogues += 1;
            }
            match job.state {
                JobState::Queued { not_before } if not_before <= state.now() => under_way.due += 1,
                JobState::Queued { .. } => {}
                _ => under_way.running += 1,
            }
        }
        under_way
    })
}

/// See [`jobs_under_way`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct JobsInProgress {
    /// Leased jobs.
    pub running: usize,
    /// Jobs that wait for nothing but a worker.
    pub due: usize,
    /// Catalogue jobs among them, which no user requested.
    pub catalogues: usize,
}
