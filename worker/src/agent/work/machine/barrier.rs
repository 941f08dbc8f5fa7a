//! Begins the backups of a lease's VMs, and takes them through the barrier of their consistency group.

use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use tokio::task::JoinHandle;
use tracing::Instrument as _;
use tresor_vocabulary::values::{BarrierAction, BarrierStep};
use tresor_worker_hypervisor::live::LiveError;
use tresor_worker_hypervisor::live::guard::steps::HOLD_MAX;
use tresor_worker_hypervisor::live::job::{LiveJob, PreparedVmBackup};

use super::{Machine, source_check};
use crate::agent::calls::{CallRetryPolicy, repeat};
use crate::agent::job::Job;

/// How long to wait for the group's other VMs while no guest is quiesced. The leader times out earlier.
const MEET_MAX: Duration = Duration::from_secs(600);

/// An operation on one VM.
type Step<T> = BoxFuture<'static, (Machine, T)>;

/// The VMs whose backups have begun, and those that have failed.
type BegunBackups = (Vec<(Machine, LiveJob)>, Vec<(Machine, LiveError)>);

/// Begins the backups of all VMs, at one instant if they form a consistency group.
pub(super) fn begin(job: &Job, machines: Vec<Machine>) -> BoxFuture<'_, BegunBackups> {
    Box::pin(async move {
        // All VMs of a lease have the same value.
        let moment = machines.first().and_then(|machine| machine.how.moment);
        let mut states: Vec<BoxFuture<'_, (Machine, Result<bool, LiveError>)>> = Vec::with_capacity(machines.len());
        for mut machine in machines {
            states.push(Box::pin(async move {
                let runs = source_check::runs_here(job, &mut machine).await;
                (machine, runs)
            }));
        }
        let (mut running, mut resting, mut failed) = (Vec::new(), Vec::new(), Vec::new());
        for (machine, runs) in join_all(states).await {
            match runs {
                Ok(true) => running.push(machine),
                // ◆ Open stopped VMs before the others are quiesced. From then on any write to an image is detected, so this VM shares their instant.
                Ok(false) => match Box::pin(machine.open()).await {
                    Ok(opened) => resting.push((machine, opened)),
                    Err(error) => failed.push((machine, error)),
                },
                Err(error) => failed.push((machine, error)),
            }
        }
        let (mut live, lost) = BarrierParticipant::meet(job, running, resting, moment).await;
        failed.extend(lost);
        // Read running VMs first, because their scratch files grow.
        live.sort_by_key(|(_, live)| live.is_off);
        (live, failed)
    })
}

/// Takes the VMs of a lease through the group barrier.
struct BarrierParticipant<'a> {
    job: &'a Job,
    /// This job waits for no other job.
    is_alone: bool,
    ready: Vec<(Machine, PreparedVmBackup)>,
    /// Stopped VMs, which need no quiescing.
    resting: Vec<(Machine, LiveJob)>,
    /// Failed VMs, each with its cleanup task.
    lost: Vec<(Machine, LiveError, Option<JoinHandle<()>>)>,
}

impl<'a> BarrierParticipant<'a> {
    fn meet(
        job: &'a Job,
        machines: Vec<Machine>,
        resting: Vec<(Machine, LiveJob)>,
        moment: Option<u64>,
    ) -> BoxFuture<'a, BegunBackups> {
        Box::pin(async move {
            let mut party = Self {
                job,
                is_alone: moment.is_none(),
                ready: Vec::new(),
                resting,
                lost: Vec::new(),
            };
            let mut prepared: Vec<Step<Result<PreparedVmBackup, LiveError>>> = Vec::with_capacity(machines.len());
            for machine in machines {
                prepared.push(Box::pin(async move {
                    let prepared = machine.prepare().await;
                    (machine, prepared)
                }));
            }
            for (machine, prepared) in join_all(prepared).await {
                match prepared {
                    Ok(prepared) => party.ready.push((machine, prepared)),
                    Err(error) => party.lost.push((machine, error, None)),
                }
            }
            party.wait(BarrierStep::Ready, MEET_MAX).await;
            party.step(BarrierStep::Held).await;
            party.wait(BarrierStep::Held, HOLD_MAX).await;
            party.step(BarrierStep::Begun).await;
            party.wait(BarrierStep::Begun, HOLD_MAX).await;
            let mut released: Vec<Step<Result<LiveJob, LiveError>>> = Vec::with_capacity(party.ready.len());
            for (machine, prepared) in std::mem::take(&mut party.ready) {
                released.push(Box::pin(async move { (machine, prepared.release().await) }));
            }
            let mut live = std::mem::take(&mut party.resting);
            for (machine, released) in join_all(released).await {
                match released {
                    Ok(begun) => live.push((machine, begun)),
                    Err(error) => party.lost.push((machine, error, None)),
                }
            }
            let are_still = !live.is_empty() && live.iter().all(|(_, live)| live.is_still);
            let reached = if are_still {
                BarrierStep::Released
            } else {
                BarrierStep::Loose
            };
            party.ask(reached, MEET_MAX).await;
            if !party.is_alone {
                live.iter_mut().for_each(|(machine, _)| machine.moment = moment);
            }
            let mut lost = Vec::new();
            for (machine, error, ended) in party.lost {
                if let Some(ended) = ended {
                    // The cleanup task reports its own errors.
                    let _ = ended.await;
                }
                lost.push((machine, error));
            }
            (live, lost)
        })
    }

    /// Quiesces all guests, or begins all backups.
    async fn step(&mut self, to: BarrierStep) {
        let mut steps: Vec<Step<(PreparedVmBackup, Result<(), LiveError>)>> = Vec::with_capacity(self.ready.len());
        for (machine, mut prepared) in std::mem::take(&mut self.ready) {
            steps.push(Box::pin(async move {
                let done = match to {
                    BarrierStep::Begun => prepared.begin().await,
                    _ => prepared.hold().await,
                };
                (machine, (prepared, done))
            }));
        }
        for (machine, (prepared, done)) in join_all(steps).await {
            match done {
                Ok(()) => self.ready.push((machine, prepared)),
                Err(error) => {
                    // Clean up in the background, because other guests are quiesced meanwhile.
                    let ended = tokio::spawn(prepared.give_up().in_current_span());
                    self.lost.push((machine, error, Some(ended)));
                }
            }
        }
    }

    async fn wait(&mut self, reached: BarrierStep, limit: Duration) {
        // If no VM is left, the group need not wait for this job.
        let is_empty = self.ready.is_empty() && self.resting.is_empty();
        let reached = if is_empty { BarrierStep::Loose } else { reached };
        self.ask(reached, limit).await;
    }

    /// Waits until all jobs of the group reach this step. After a timeout or an error, these VMs continue alone.
    async fn ask(&mut self, reached: BarrierStep, limit: Duration) {
        if !self.is_alone {
            let next = tokio::time::timeout(limit, next(self.job, reached)).await;
            self.is_alone = next.unwrap_or(BarrierAction::Alone) == BarrierAction::Alone;
            if self.is_alone {
                tracing::warn!("the VMs of the consistency group do not share one instant this time");
            }
        }
    }
}

/// Reports the step that this job has reached, waits for the group's other jobs, and returns the next step.
async fn next(job: &Job, reached: BarrierStep) -> BarrierAction {
    loop {
        let call = || job.coordinator.gather(job.life, job.lease.id, reached);
        let answer = repeat("meet the group", CallRetryPolicy::WORKING, &job.stop.token(), call).await;
        match answer.result {
            Ok(None) => {}
            Ok(Some(next)) => return next,
            Err(error) => {
                tracing::warn!(%error, "could not ask for the other VMs of the group");
                return BarrierAction::Alone;
            }
        }
    }
}
