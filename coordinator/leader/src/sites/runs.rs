//! Advances a run: timeouts, and the jobs of its current step. `steps` says what each action needs.

use tresor_coordinator_state::command::{Command, Work};
use tresor_coordinator_state::rows::JobState;
use tresor_coordinator_state::site::{Progress, Run, RunKind, SiteChange, StepEvent, StepSlot};
use tresor_proto::drill::DrillResult;
use tresor_proto::site::{SiteTask, UNCONFIRMED};
use tresor_proto::stored_texts;
use tresor_vocabulary::ids::JobId;
use tresor_vocabulary::values::FailureCause;

use super::choice::peer;
use super::{MINUTE, SiteView};

/// Why a step is not done.
pub(super) enum Pending {
    Commands(Vec<Command>),
    Waits(String),
    Failed(String),
}

pub(super) fn wait_for(is_done: bool, what: &str) -> Result<(), Pending> {
    is_done.then_some(()).ok_or_else(|| Pending::Waits(what.to_owned()))
}

/// A task's name in a sentence for users.
pub(super) fn task_name(task: SiteTask) -> &'static str {
    match task {
        SiteTask::Claim => "take-over",
        task => task.word(),
    }
}

impl SiteView<'_> {
    pub(super) fn advance(self, run: &Run) -> Vec<Command> {
        let Some(action) = run.action().filter(|_| run.state == Progress::Running) else {
            let is_over =
                run.kind == RunKind::Drill && run.ended.is_some_and(|ended| self.now.since(ended) >= run.options.keep);
            let is_left = |id: &JobId| {
                is_over
                    && self
                        .state
                        .jobs()
                        .get(id)
                        .is_some_and(|job| !job.state.is_final() && !job.cancel_requested)
            };
            return run.jobs().filter(is_left).map(|job| Command::Cancel { job }).collect();
        };
        // ◆ A step times out a minute earlier than this, unless the cluster was down. The other site may have taken over meanwhile.
        let is_stale = matches!(run.kind, RunKind::Failover | RunKind::Restart)
            && self.now.since(run.since) >= run.timeout(action) + 2 * MINUTE;
        let event = match self.step(run, action) {
            _ if is_stale => StepEvent::Failed(String::from(
                "the cluster was down during this step; continue if the other site runs none of the VMs",
            )),
            Ok(event) => event,
            Err(Pending::Commands(commands)) if self.now.since(run.since) < run.timeout(action) + MINUTE => {
                return commands;
            }
            Err(Pending::Commands(_)) => StepEvent::Failed(String::from("the cluster refuses the jobs of this step")),
            Err(Pending::Failed(why)) => StepEvent::Failed(why),
            // A job has the same timeout, and a better reason.
            Err(Pending::Waits(what)) if self.now.since(run.since) >= run.timeout(action) + MINUTE => {
                StepEvent::Failed(format!("the step timed out while waiting for {what}"))
            }
            Err(Pending::Waits(_)) => return Vec::new(),
        };
        vec![self.change(SiteChange::Step {
            run: run.id,
            step: run.at,
            event,
        })]
    }

    /// What the running step waits for.
    #[doc(hidden)]
    pub fn waits_for(self, run: &Run) -> Option<String> {
        match self.step(run, run.action().filter(|_| run.state == Progress::Running)?) {
            Err(Pending::Waits(what)) => Some(what),
            _ => None,
        }
    }

    /// Fails a step only after its first minute. Workers report their VMs twice a minute, and a failed copy job is soon repeated.
    pub(super) fn after_grace(self, run: &Run, why: String) -> Pending {
        match self.now.since(run.since) < MINUTE {
            true => Pending::Waits(format!("a change, because {why}")),
            false => Pending::Failed(why),
        }
    }

    /// Whether the other site's store has this site's newest record.
    pub(super) fn is_confirmed(self) -> bool {
        let (stamp, peer) = (self.site.record.stamp, peer(self.state, self.vault, self.site));
        peer.and_then(|(_, store)| self.site.stores.get(&store.url)?.stamp)
            .is_some_and(|there| (there.term, there.serial) == (stamp.term, stamp.serial))
    }

    /// Queues the missing jobs of the step, and waits for all. A start may go on streaming, and a drill's VM stays.
    pub(super) fn finish(self, run: &Run, wanted: Vec<(String, Work)>) -> Result<(), Pending> {
        let (mut missing, mut open, mut failed) = (Vec::new(), Vec::new(), Vec::new());
        for (key, work) in wanted {
            let Some(&id) = run.steps[run.at].jobs.get(&key) else {
                let is_blocked = match &work {
                    Work::Drill(drill) => self.state.open_drill(drill.item).is_some(),
                    work => work.items().iter().any(|item| self.state.open_backup(*item).is_some()),
                };
                if is_blocked {
                    open.push(format!("another job of {key}"));
                } else {
                    missing.push(self.queue(
                        work,
                        Some(StepSlot {
                            run: run.id,
                            step: run.at,
                            key,
                        }),
                    ));
                }
                continue;
            };
            // The log keeps the key, and people read this name.
            let key = match &work {
                Work::Site(job) if job.task == SiteTask::Claim => task_name(job.task).to_owned(),
                _ => key,
            };
            let drill = match &work {
                Work::Drill(drill) => self.state.item_drills(drill.item).and_then(|row| row.of_job(id)),
                _ => None,
            };
            match (self.state.jobs().get(&id).map(|job| job.state), drill) {
                (_, Some(drill)) if drill.report.result != DrillResult::Passed => {
                    failed.push(format!("{key}: {}", drill.report.reason));
                }
                (Some(JobState::Done { .. }), _) | (_, Some(_)) => {}
                (Some(JobState::Leased), _) if work.outlives_attempts() => {}
                (Some(JobState::Leased), _) => open.push(key),
                // A start with prepared disks never fails for good, but no retry helps before a person continues.
                (Some(JobState::Queued { .. }), _)
                    if self.failure(id).and_then(stored_texts::cause_in) == Some(FailureCause::Unconfirmed)
                        && work.host().is_some_and(|host| run.is_unconfirmed(host, self.now)) =>
                {
                    failed.push(format!("{key}: {UNCONFIRMED}"));
                }
                (Some(JobState::Queued { .. }), _) => open.push(format!(
                    "{key} ({})",
                    self.failure(id).unwrap_or("no worker has begun it")
                )),
                _ => failed.push(format!(
                    "{key}: {}",
                    self.failure(id).unwrap_or("its job was cancelled")
                )),
            }
        }
        match () {
            () if !missing.is_empty() => Err(Pending::Commands(missing)),
            () if !failed.is_empty() => Err(Pending::Failed(failed.join("; "))),
            () => wait_for(open.is_empty(), &open.join(", ")),
        }
    }
}
