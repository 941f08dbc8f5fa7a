//! Starts a garbage collection (GC) run in a vault, and waits for it to end.
//!
//! A per-command node advances a run only on request. So the waiting command keeps polling, also after this process has become the node.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use tokio::time::{Instant, sleep};
use tresor_cli_base::app::App;
use tresor_cli_base::cluster::{Cluster, ClusterError, Refusal};
use tresor_cli_base::error::CliError;
use tresor_cli_base::exit::Failure;
use tresor_cli_base::screen::Watch;
use tresor_cli_base::signals::{Interrupts, end_at_next};
use tresor_proto::v1::{self, Job, SweepVaultRequest};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::human;
use tresor_vocabulary::values::{JobState, StoreState, SweepAction};

use crate::verb::job::{done, is_put_off, put_off_text};

/// Poll intervals for a per-command node and for a long-running one.
const LOOK_CLOSELY: Duration = Duration::from_millis(50);
const LOOK: Duration = Duration::from_secs(1);
/// A paused run without a job for this long needs the operator to resume it. A per-command node queues the next job at once.
const PAUSED: Duration = Duration::from_secs(10);
/// The longest wait for the next attempt of a job.
const LATE: SignedDuration = SignedDuration::from_secs(60);

/// The action of a `SweepVault` request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// Starts a run that deletes immediately.
    Now,
    /// Starts a dry run.
    Try,
    Pause,
    Resume,
    /// Runs the steps that are due now.
    Due,
    /// Queues the verify jobs that are due now.
    Verify,
    /// Changes only the minimum age of data.
    Nothing,
}

impl Action {
    fn word(self) -> &'static str {
        match self {
            Self::Now => SweepAction::Now.word(),
            Self::Try => SweepAction::Try.word(),
            Self::Pause => SweepAction::Pause.word(),
            Self::Resume => SweepAction::Resume.word(),
            Self::Due => SweepAction::Due.word(),
            Self::Verify => SweepAction::Verify.word(),
            Self::Nothing => "",
        }
    }
}

/// Why a command waits for a GC run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WaitReason {
    /// This command started the run.
    Begun,
    /// The user wants all pending runs finished.
    Asked,
    /// The command's main work is done, so it does not wait for a delayed retry.
    ByTheWay,
}

/// A vault whose GC runs a command polls.
pub(super) struct SweepWatcher<'a> {
    app: &'a App,
    cluster: &'a Cluster,
    id: String,
    /// The display name.
    pub(super) name: String,
    freed_before: u64,
}

impl<'a> SweepWatcher<'a> {
    pub(super) fn new(app: &'a App, cluster: &'a Cluster, vault: &v1::Vault) -> Self {
        Self {
            app,
            cluster,
            id: vault.id.clone(),
            name: human::plain(&vault.name),
            freed_before: vault.sweep.as_ref().map_or(0, |sweep| sweep.freed),
        }
    }

    /// The bytes that were freed since the command began.
    pub(super) fn freed(&self, now: &v1::Sweep) -> u64 {
        now.freed.saturating_sub(self.freed_before)
    }

    pub(super) async fn ask(&self, action: Action, min_age: &str) -> Result<v1::Sweep, ClusterError> {
        let request = SweepVaultRequest {
            name: self.id.clone(),
            action: action.word().to_owned(),
            min_age: min_age.to_owned(),
            ..Default::default()
        };
        self.cluster.sweep_vault(request).await
    }

    /// Why a run without a job cannot go on before this command ends.
    async fn obstacle(&self) -> Result<Option<String>, ClusterError> {
        let vault = self.cluster.get_vault(&self.id).await?;
        if !vault.unaccounted.is_empty() {
            return Ok(Some(format!(
                "{}; `tresor vault accept-loss {}` says more",
                vault.unaccounted, self.name
            )));
        }
        for store in vault.stores.iter().filter(|_| self.app.is_node_brief()) {
            if store.state() != Some(StoreState::Doubted) || store.error.is_empty() || store.job == 0 {
                continue;
            }
            // The error may come from an earlier command. An early retry then gets its chance.
            let job = self.cluster.get_job(store.job).await?;
            if begins_late(&job, Timestamp::now()) || has_failed_since(&job, self.app.now) {
                return Ok(Some(format!(
                    "store {} needs a resync first, which fails: {}",
                    store.url, store.error
                )));
            }
        }
        Ok(None)
    }

    async fn runs(&self) -> Result<bool, ClusterError> {
        let vault = self.cluster.get_vault(&self.id).await?;
        Ok(vault.unaccounted.is_empty() && vault.sweep.is_some_and(|sweep| !sweep.step.is_empty()))
    }

    /// Starts a run and waits for it to end. A vault has one run at a time, so this first waits for any active run.
    pub(super) async fn run(&self, action: Action) -> Result<v1::Sweep, CliError> {
        loop {
            if self.runs().await? {
                let name = &self.name;
                self.app.screen.note(&format!(
                    "garbage collection is already running in vault {name}; waiting for its end"
                ));
                let ended = Box::pin(self.finish(WaitReason::Asked)).await;
                // A new run may succeed even if the earlier one failed.
                if let Err(error) = ended
                    && (matches!(error, CliError::Interrupted) || self.runs().await?)
                {
                    let is_full = matches!(error.failure(), Failure::Vault(Kind::Full));
                    return match action == Action::Now && is_full {
                        true => Box::pin(self.expedite(error)).await,
                        false => Err(error),
                    };
                }
            }
            match self.ask(action, "").await {
                Ok(_) => return Box::pin(self.finish(WaitReason::Begun)).await,
                // Another run may have just started.
                Err(ClusterError::Refused(_)) if self.runs().await? => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Waives the grace period of a run that a full store has blocked. Returns `blocked` if the cluster cannot do that.
    async fn expedite(&self, blocked: CliError) -> Result<v1::Sweep, CliError> {
        match self.ask(Action::Now, "").await {
            Ok(_) => self.finish(WaitReason::Begun).await,
            Err(ClusterError::Refused(refusal)) if refusal.kind != Kind::Denied => Err(blocked),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits until no run is active. A signal gives [`CliError::Interrupted`]; another command or the cluster then continues the run.
    pub(super) async fn finish(&self, why: WaitReason) -> Result<v1::Sweep, CliError> {
        let mut signals = Interrupts::listen()?;
        let mut has_run = why == WaitReason::Begun;
        let mut bar: Option<Watch> = None;
        let mut last: Option<TrackedJob> = None;
        let mut moved = Instant::now();
        loop {
            // This process may have become the node since the last poll.
            let is_brief = self.app.is_node_brief();
            let sweep = if is_brief {
                self.ask(Action::Due, "").await?
            } else {
                self.cluster.get_vault(&self.id).await?.sweep.unwrap_or_default()
            };
            if sweep.step.is_empty() {
                if has_run && !sweep.error.is_empty() {
                    return Err(self.failed(sweep.error, last.map(|seen| seen.job)).await?);
                }
                return Ok(sweep);
            }
            has_run = true;
            if sweep.job == 0
                && moved.elapsed() > LOOK
                && let Some(obstacle) = self.obstacle().await?
            {
                return if why == WaitReason::ByTheWay {
                    Ok(sweep)
                } else {
                    Err(failure(obstacle))
                };
            }
            if sweep.job > 0 {
                moved = Instant::now();
                let job = self.cluster.get_job(sweep.job).await?;
                let begin = || {
                    self.app
                        .screen
                        .follow(&format!("garbage collection in vault {}", self.name))
                };
                let stage = if job.stage.is_empty() { &job.state } else { &job.stage };
                bar.get_or_insert_with(begin)
                    .heard(stage, job.bytes_done, job.bytes_total);
                let mut seen = last.filter(|seen| seen.job == job.id).unwrap_or_else(|| TrackedJob {
                    job: job.id,
                    known: if self.app.is_left_over(job.id) {
                        job.attempts.len()
                    } else {
                        0
                    },
                    told: 0,
                });
                if is_brief && is_put_off(&job) && (job.attempts.len() > seen.known || why == WaitReason::ByTheWay) {
                    // Nothing retries the job after this command exits, so report the failure now.
                    let state = String::from("failed");
                    done(Job { state, ..job.clone() })?;
                }
                if is_brief && begins_late(&job, Timestamp::now()) {
                    if why == WaitReason::ByTheWay {
                        return Ok(sweep);
                    }
                    let at = human::in_zone(&job.not_before, &job.zone);
                    return Err(failure(format!("job {} begins only at {at}", job.id)));
                }
                if let Some(text) = put_off_text(&job, seen.told) {
                    self.app.screen.note(&text);
                    seen.told = job.attempts.len();
                }
                last = Some(seen);
            } else if let Some(seen) = last.take() {
                // If a deletion fails in a full store, the next job is delayed.
                let job = self.cluster.get_job(seen.job).await?;
                if job.state() == Some(JobState::Failed) {
                    done(job)?;
                }
            } else if sweep.paused && why == WaitReason::ByTheWay {
                return Ok(sweep);
            } else if sweep.paused && (is_brief || moved.elapsed() > PAUSED) {
                return Err(CliError::usage_hint(
                    "somebody has paused the garbage collection run",
                    format!("`tresor vault sweep {} --resume` lets it go on", self.name),
                ));
            }
            tokio::select! {
                () = sleep(if is_brief { LOOK_CLOSELY } else { LOOK }) => {}
                _ = signals.next() => {
                    self.app.screen.note(if is_brief {
                        "stopping; the next backup or `tresor vault sweep` continues (press Ctrl-C again to stop at once)"
                    } else {
                        "garbage collection goes on; `tresor vault show` says what it has freed"
                    });
                    tokio::spawn(end_at_next(signals));
                    return Err(CliError::Interrupted);
                }
            }
        }
    }

    /// The error for a failed run. The error of its last job is preferred, because it has details such as the failure kind.
    async fn failed(&self, why: String, job: Option<u64>) -> Result<CliError, CliError> {
        if let Some(job) = job {
            done(failed_by_loss(self.cluster.get_job(job).await?))?;
        }
        Ok(failure(why))
    }
}

/// A run that meets lost data ends, which cancels the retry of its job. The user needs the loss, not the cancellation.
fn failed_by_loss(mut job: Job) -> Job {
    let kind = job.attempts.last().and_then(|attempt| Kind::of(&attempt.kind));
    if job.state() == Some(JobState::Cancelled) && matches!(kind, Some(Kind::Missing | Kind::Corrupt)) {
        job.state = JobState::Failed.into();
    }
    job
}

/// The latest job of a run that this command has seen.
struct TrackedJob {
    job: u64,
    /// The number of attempts by earlier processes. Their failures do not fail this command.
    known: usize,
    /// Attempts up to this one have been reported.
    told: usize,
}

pub(super) fn failure(message: String) -> CliError {
    let refusal = Refusal {
        kind: Kind::Invalid,
        message,
        field: String::new(),
        hint: String::new(),
        leader: String::new(),
        said: true,
        cause: None,
    };
    CliError::Cluster(ClusterError::from(Box::new(refusal)))
}

/// Whether a queued job starts too late for a command to wait for it.
pub(super) fn begins_late(job: &Job, now: Timestamp) -> bool {
    let not_before = job.not_before.parse::<Timestamp>().ok();
    job.state() == Some(JobState::Queued) && not_before.is_some_and(|at| at.duration_since(now) > LATE)
}

/// Whether a job waits for its retry after an attempt that ended at `since` or later.
fn has_failed_since(job: &Job, since: Timestamp) -> bool {
    let ended = job
        .attempts
        .last()
        .and_then(|last| last.ended.parse::<Timestamp>().ok());
    is_put_off(job) && ended.is_some_and(|ended| ended >= since)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_met_lost_data_names_the_loss() {
        let error = |kind: Kind| {
            let attempt = v1::Attempt {
                failure: String::from("a recipe is damaged"),
                kind: kind.word().to_owned(),
                ..Default::default()
            };
            let job = Job {
                state: JobState::Cancelled.into(),
                attempts: vec![attempt],
                ..Job::default()
            };
            done(failed_by_loss(job)).expect_err("the job is not done")
        };
        let loss = error(Kind::Corrupt);
        assert!(matches!(
            loss,
            ClusterError::JobFailed {
                kind: Kind::Corrupt,
                ..
            }
        ));
        assert!(loss.to_string().contains("a recipe is damaged"), "{loss}");
        assert!(matches!(error(Kind::Cancelled), ClusterError::JobCancelled { .. }));
    }

    #[test]
    fn nobody_waits_an_hour_for_the_next_attempt() {
        let now = "2026-03-10T12:00:00Z".parse().expect("a time");
        let job = |state: &str, not_before: &str| Job {
            state: state.to_owned(),
            not_before: not_before.to_owned(),
            ..Job::default()
        };
        assert!(begins_late(&job("queued", "2026-03-10T13:00:00Z"), now));
        assert!(!begins_late(&job("queued", "2026-03-10T12:00:20Z"), now));
        assert!(!begins_late(&job("running", "2026-03-10T13:00:00Z"), now));
        assert!(!begins_late(&job("queued", ""), now));
    }
}
