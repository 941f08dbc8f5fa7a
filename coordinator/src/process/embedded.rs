//! Runs a coordinator and a worker in one process, for one user: without a network, and without certificates between the two.

use std::collections::BTreeSet;
use std::time::Duration;

use tresor_vocabulary::ids::{Epoch, JobId, VaultId, WorkerId};

use crate::lead::pass;
use crate::node::{Handle, NodeError};
use crate::state::State;
use crate::state::command::{Command, JobSpec, Work, WorkerSpec};
use crate::state::entry::Actor;
use crate::state::reply::Reply;
use crate::state::rows::{JobState, Vault, VaultState};

/// How long a member that is alone may take to lead and to apply what it has.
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

/// The number of the worker beside this coordinator; made, under `name`, when there is none. A host that is renamed, as a container is at each start,
/// keeps the worker that it had: items name it. Waits until the coordinator leads.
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

/// Ends restores, verifies, changes of keys, parts of cycles and copies that an earlier process left. What a person wanted then is not what they want now, and a
/// restore writes over disks. Cycles and copies go on with the next backup. Backups are left: who asks for one finds it. So are the `awaited` ones: this process has
/// asked for them itself while another was the node, or a process of this home still works for them.
///
/// Called after [`enlist`], and before the worker works. So whatever runs by the log ran in a process that was the node before: it has ended with all that it did,
/// since this one has its lock. Its lease is not waited for, and the same restore can be asked for at once.
pub async fn end_leftovers(handle: &Handle, awaited: &BTreeSet<JobId>) -> Result<(), NodeError> {
    let left: Vec<(JobId, Option<Epoch>)> = handle.read(|state| {
        let left = state.open_jobs().filter(|id| !awaited.contains(id)).filter_map(|id| {
            let job = state.jobs().get(&id)?;
            let is_left = job.spec.work.restore().is_some()
                || job.spec.work.is_apart()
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
        VaultState::Claiming | VaultState::Removing | VaultState::Deleting { .. } => None,
    })
}

/// Queues the job that claims a vault anew, above all claims, in the name of `user`. `url` is where the vault is now: a home that was moved has taken the
/// stores in it along.
pub async fn claim_anew(handle: &Handle, vault: VaultId, url: &str, user: u32) -> Result<JobId, NodeError> {
    let by = Actor::Local { uid: user };
    // After a fail-over, the home may still know the store that was the main one.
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

/// Begins the catalogues that are due: a coordinator that stands for one command has mostly ended before it looks for them by itself. `lent` are vaults whose
/// keys this command lends.
pub async fn begin_catalogues(handle: &Handle, lent: &BTreeSet<VaultId>) -> Result<(), NodeError> {
    for command in handle.read(|state| pass::catalogues_due(state, lent, state.now())) {
        // The node's own look may be faster.
        handle.change_if_due(Actor::Cluster, command).await?;
    }
    Ok(())
}

/// Jobs that run, or could at once. `lent` are vaults whose keys this command lends. Another command that lends a key waits for its jobs itself.
pub fn jobs_under_way(handle: &Handle, lent: &BTreeSet<VaultId>) -> UnderWay {
    handle.read(|state| {
        let mut under_way = UnderWay::default();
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
pub struct UnderWay {
    /// Jobs that a worker has.
    pub running: usize,
    /// Jobs that wait for nothing but a worker.
    pub due: usize,
    /// How many of both put a catalogue, which nobody asked for.
    pub catalogues: usize,
}
