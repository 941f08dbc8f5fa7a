//! Begins a cycle, which frees space in a vault, and waits for its end.
//!
//! The node of one command takes the next step of a cycle only when a command asks for it. So whoever waits here asks again and again, also after this
//! process has become the node.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use tokio::time::{Instant, sleep};
use tresor_proto::v1::{self, Job, SweepVaultRequest};
use tresor_vocabulary::failure::Kind;

use crate::app::App;
use crate::cluster::{Cluster, ClusterError, Refusal};
use crate::error::CliError;
use crate::human;
use crate::screen::Watch;
use crate::signals::{Interrupts, end_at_next};
use crate::verb::job::{done, is_put_off, put_off_text};

/// How often to look at a cycle of a node that runs for one command, and of others.
const LOOK_CLOSELY: Duration = Duration::from_millis(50);
const LOOK: Duration = Duration::from_secs(1);
/// If a paused cycle has no job for this long, it waits for a person. A node that runs for one command makes the next job at once.
const PAUSED: Duration = Duration::from_secs(10);
/// The longest wait for the next attempt of a job.
const LATE: SignedDuration = SignedDuration::from_secs(60);

/// What `SweepVault` is asked to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// A cycle begins, and deletes at once.
    Now,
    /// A cycle finds out what it could do.
    Try,
    Pause,
    Resume,
    /// What the cluster would do by itself now.
    Due,
    /// The verify that the cluster would queue by itself now.
    Verify,
    /// Only the least age of data changes.
    Nothing,
}

impl Action {
    fn word(self) -> &'static str {
        match self {
            Self::Now => "now",
            Self::Try => "try",
            Self::Pause => "pause",
            Self::Resume => "resume",
            Self::Due => "due",
            Self::Verify => "verify",
            Self::Nothing => "",
        }
    }
}

/// Why somebody waits for the end of a cycle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Waits {
    /// This command has begun it.
    Begun,
    /// The person wants that no cycle is left.
    Asked,
    /// The command has done its work, and does not wait for a job that is tried again later.
    ByTheWay,
}

/// A vault whose cycles a command looks at.
pub(super) struct Watched<'a> {
    app: &'a App,
    cluster: &'a Cluster,
    id: String,
    /// For people.
    pub(super) name: String,
    freed_before: u64,
}

impl<'a> Watched<'a> {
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

    async fn runs(&self) -> Result<bool, ClusterError> {
        let vault = self.cluster.get_vault(&self.id).await?;
        Ok(vault.sweep.is_some_and(|sweep| !sweep.step.is_empty()))
    }

    /// Begins a cycle, and waits for its end. If one runs already, it waits for that one first: a vault has one at a time.
    pub(super) async fn run(&self, action: Action) -> Result<v1::Sweep, CliError> {
        loop {
            if self.runs().await? {
                let name = &self.name;
                self.app.screen.note(&format!(
                    "garbage collection is already running in vault {name}; waiting for its end"
                ));
                let ended = Box::pin(self.finish(Waits::Asked)).await;
                // If that one has failed, this one may do better.
                if let Err(error) = ended
                    && (matches!(error, CliError::Interrupted) || self.runs().await?)
                {
                    return Err(error);
                }
            }
            match self.ask(action, "").await {
                Ok(_) => return Box::pin(self.finish(Waits::Begun)).await,
                // Another cycle may have begun just now.
                Err(ClusterError::Refused(_)) if self.runs().await? => {}
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Waits until no cycle runs.
    ///
    /// # Errors
    /// Why the cycle failed, or [`CliError::Interrupted`] if a signal ends the waiting. Another command or the cluster continues the cycle.
    pub(super) async fn finish(&self, why: Waits) -> Result<v1::Sweep, CliError> {
        let mut signals = Interrupts::listen()?;
        let mut has_run = why == Waits::Begun;
        let mut bar: Option<Watch> = None;
        let mut last: Option<Seen> = None;
        let mut moved = Instant::now();
        loop {
            // This process may have become the node since the last look.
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
                let mut seen = last.filter(|seen| seen.job == job.id).unwrap_or_else(|| Seen {
                    job: job.id,
                    known: if self.app.is_left_over(job.id) {
                        job.attempts.len()
                    } else {
                        0
                    },
                    told: 0,
                });
                if is_brief && is_put_off(&job) && (job.attempts.len() > seen.known || why == Waits::ByTheWay) {
                    // Nobody tries it again after this command has ended, so the person must hear of the failure now.
                    let state = String::from("failed");
                    done(Job { state, ..job.clone() })?;
                }
                if is_brief && begins_late(&job, Timestamp::now()) {
                    if why == Waits::ByTheWay {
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
                // A deletion that fails in a full store has no next job for a while.
                let job = self.cluster.get_job(seen.job).await?;
                if job.state == "failed" {
                    done(job)?;
                }
            } else if sweep.paused && why == Waits::ByTheWay {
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

    /// The error of a cycle that failed. Its last job knows more about it, such as the kind of failure.
    async fn failed(&self, why: String, job: Option<u64>) -> Result<CliError, CliError> {
        if let Some(job) = job {
            done(self.cluster.get_job(job).await?)?;
        }
        Ok(failure(why))
    }
}

/// The newest job of a cycle that this command has seen.
struct Seen {
    job: u64,
    /// Attempts of earlier processes. The person need not read about their failures.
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
    };
    CliError::Cluster(ClusterError::from(Box::new(refusal)))
}

/// Whether a job waits for so long that no command should wait for it, too.
pub(super) fn begins_late(job: &Job, now: Timestamp) -> bool {
    let not_before = job.not_before.parse::<Timestamp>().ok();
    job.state == "queued" && not_before.is_some_and(|at| at.duration_since(now) > LATE)
}

#[cfg(test)]
mod tests {
    use super::*;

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
