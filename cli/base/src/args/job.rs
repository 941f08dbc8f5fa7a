//! `tresor job …`.

use clap::{Args, Subcommand};
use tresor_vocabulary::values::JobState;

use super::common::CountArgs;
use super::needs::Needs;

/// What can be done with jobs.
#[derive(Debug, Subcommand)]
pub enum JobVerb {
    List(JobListArgs),
    /// Shows one job with its attempts
    Show {
        #[command(flatten)]
        id: JobIdArgs,

        /// Show instead what the workers logged during each attempt, and how it went
        #[arg(long)]
        log: bool,
    },
    /// Shows the progress of a job until it ends; the exit code is the job's
    Watch(JobIdArgs),
    /// Cancels a job; the next backup reuses the data that it has stored
    Cancel(JobIdArgs),
    /// Starts a failed or cancelled job again
    Retry(JobIdArgs),
}

/// One job.
#[derive(Debug, Args)]
pub struct JobIdArgs {
    /// The job's number
    #[arg(value_name = "JOB")]
    pub job: u64,
}

/// Lists jobs, newest first
#[derive(Debug, Args)]
pub struct JobListArgs {
    /// Show only those of this item
    #[arg(long, value_name = "NAME")]
    pub item: Option<String>,

    /// Show only those in this state
    #[arg(long, value_name = "STATE", value_parser = JobState::WORDS)]
    pub state: Option<String>,

    /// Show only those of this kind, such as backup, restore, verify or locks
    #[arg(long, value_name = "KIND")]
    pub kind: Option<String>,

    #[command(flatten)]
    pub limit: CountArgs,
}

impl JobVerb {
    pub(super) fn needs(&self) -> Needs<'_> {
        match self {
            Self::Watch(_) | Self::Retry(_) => Needs::WORKER.named("job"),
            _ => Needs::STATE.named("job"),
        }
    }
}
