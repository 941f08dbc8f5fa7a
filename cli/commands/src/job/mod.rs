//! `tresor job …`.

mod log;
mod output;
#[cfg(any(test, feature = "testing"))]
mod testing;
mod wait;

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{JobListArgs, JobVerb};
use tresor_cli_base::cluster::{Cluster, ClusterError, ListedRows};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{Job, ListJobsRequest};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::values::JobState;

use self::log::LogOutput;
use super::output::note_more;

pub use output::{JobOutput, table};
#[cfg(any(test, feature = "testing"))]
pub use testing::running_job;
pub use wait::{
    UNBEGUN, done, ends_with_command, give_up, has_ended, has_ended_or_stalls, is_put_off, put_off_text, unbegun_text,
    wait, wait_done, wait_new, wait_until,
};

#[derive(Serialize)]
struct Jobs {
    jobs: Vec<JobOutput>,
    more: bool,
}

pub async fn run(app: &App, verb: JobVerb) -> Result<Answer, CliError> {
    match verb {
        JobVerb::List(args) => list(app, args).await,
        JobVerb::Show { id, log } => {
            let cluster = app.need_cluster("job show")?;
            let id = id.job;
            if log {
                let log = cluster.get_job_log(id).await;
                let log = LogOutput::from(log.doing(|| format!("could not show the log of job {id}"))?);
                return Ok(app.screen.answer(&log, || log.text()));
            }
            let job = cluster.get_job(id).await;
            let job = JobOutput::from(job.doing(|| format!("could not show job {id}"))?);
            if job.state() == Some(JobState::Queued) {
                app.screen.note(&format!("`tresor explain job {id}` says why it waits"));
            }
            Ok(app.screen.answer(&job, || job.text()))
        }
        JobVerb::Watch(args) => watch(app, args.job).await,
        JobVerb::Cancel(args) => {
            let job = app.need_cluster("job cancel")?.cancel_job(args.job).await;
            let job = JobOutput::from(job.doing(|| format!("could not cancel job {}", args.job))?);
            Ok(app.screen.answer(&job, || cancelled(&job)))
        }
        JobVerb::Retry(args) => {
            let (cluster, id) = (app.need_cluster("job retry")?, args.job);
            let mut job = cluster.retry_job(id).await;
            if let Err(ClusterError::Refused(refusal)) = &mut job
                && refusal.kind == Kind::Fenced
                && cluster
                    .get_job(id)
                    .await
                    .is_ok_and(|job| job.state() == Some(JobState::Queued))
            {
                refusal.hint =
                    format!("the job waits for its next attempt; to start it now, first run `tresor job cancel {id}`");
            }
            let job = JobOutput::from(job.doing(|| format!("could not retry job {}", args.job))?);
            Ok(queued(app, &job))
        }
    }
}

/// Describes a job's state after a cancel request.
fn cancelled(job: &JobOutput) -> String {
    let end = match job.is_being_cancelled() || job.state() == Some(JobState::Running) {
        true if job.runs_machine() => "is being cancelled; it goes on until the disks of its VM are complete",
        true => "is being cancelled",
        false => "is cancelled",
    };
    format!("job {}, {}, {end}", job.job, job.about())
}

async fn list(app: &App, args: JobListArgs) -> Result<Answer, CliError> {
    let cluster = app.cluster_to_list("job list")?;
    let request = ListJobsRequest {
        item: args.item.unwrap_or_default(),
        vault: app.cluster_vault(None),
        state: args.state.unwrap_or_default(),
        kind: args.kind.unwrap_or_default(),
        ..Default::default()
    };
    let most = args.limit.most(app.screen.is_for_person());
    let listed = match cluster {
        Some(cluster) => cluster.jobs(request, most).await,
        None => Ok(ListedRows::new()),
    };
    let listed = listed.doing(|| String::from("could not list jobs"))?;
    let shown = Jobs {
        jobs: listed.rows.into_iter().map(JobOutput::from).collect(),
        more: listed.more,
    };
    note_more(app, shown.more, shown.jobs.len());
    Ok(app.screen.answer(&shown, || {
        if shown.jobs.is_empty() {
            String::from("no jobs")
        } else {
            table(&shown.jobs, app.now)
        }
    }))
}

/// Waits for the job and prints it, whatever its outcome. The exit code reports the outcome.
async fn watch(app: &App, id: u64) -> Result<Answer, CliError> {
    let cluster = app.need_cluster("job watch")?;
    let job = cluster.get_job(id).await;
    let job = job.doing(|| format!("could not watch job {id}"))?;
    let job = Box::pin(wait::wait(app, &cluster, job)).await?;
    let code = match wait::done(job.clone()) {
        Ok(job) if job.findings > 0 => Code::Damage,
        Ok(_) => Code::Done,
        Err(error) => error.failure().code(),
    };
    let shown = JobOutput::from(job);
    Ok(app.screen.answer(&shown, || shown.text()).with_code(code))
}

/// The output of a command that starts a job without waiting for it.
pub fn queued(app: &App, job: &JobOutput) -> Answer {
    app.screen.answer(job, || {
        if app.screen.is_terminal() {
            format!("job {} is {}: {}", job.job, job.state, job.about())
        } else {
            job.job.to_string()
        }
    })
}

/// The result of a command that starts a job.
pub enum Finished {
    /// The command did not wait for the job.
    Detached(Answer),
    Done(Box<Job>),
}

/// Waits for a job, except with `--detach`.
pub async fn finish(app: &App, cluster: &Cluster, job: Job, detach: bool) -> Result<Finished, CliError> {
    if detach {
        return Ok(Finished::Detached(queued(app, &JobOutput::from(job))));
    }
    let job = wait::done(Box::pin(wait_until(app, cluster, job, has_ended_or_stalls)).await?)?;
    Ok(Finished::Done(Box::new(job)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_is_cancelled_only_when_its_worker_has_ended_it() {
        let said = |state: &str, cancel_requested| {
            cancelled(&JobOutput::from(Job {
                state: state.to_owned(),
                cancel_requested,
                ..running_job()
            }))
        };
        for (state, asked, end) in [
            ("running", true, "is being cancelled"),
            // Between two attempts a machine may run on it.
            ("queued", true, "is being cancelled"),
            ("cancelled", true, "is cancelled"),
            ("cancelled", false, "is cancelled"),
        ] {
            assert_eq!(said(state, asked), format!("job 812, backup of web-03, {end}"));
        }
    }
}
