//! Waits for the jobs of several restores.

use std::collections::BTreeMap;
use std::time::Duration;

use tresor_cli_base::app::App;
use tresor_cli_base::cluster::{Cluster, ClusterError};
use tresor_cli_base::error::CliError;
use tresor_cli_base::exit::Code;
use tresor_cli_base::signals::{Interrupts, ReceivedSignal};
use tresor_proto::v1::{Job, MassRestore};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::human;
use tresor_vocabulary::values::JobState;

use crate::job::{done, ends_with_command, give_up, has_ended, has_ended_or_stalls, put_off_text};
use crate::restore::qemu_options::options;

/// Poll intervals for jobs: this one if the node runs for a single command, otherwise `LOOK`.
const LOOK_CLOSELY: Duration = Duration::from_millis(50);
const LOOK: Duration = Duration::from_secs(1);
/// The most job numbers in one sentence.
const NAMED_MAX: usize = 20;

/// The notices already printed for a job.
#[derive(Default)]
struct PrintedNotices {
    /// Number of failed attempts reported.
    attempts: usize,
    /// Whether the QEMU options for its VM were printed.
    options: bool,
}

/// Restores that a command watches together.
#[derive(Default)]
pub(crate) struct Restores {
    /// `None` if the command has started the jobs one by one.
    pub(crate) mass: Option<MassRestore>,
    pub(crate) jobs: Vec<Job>,
    heard: BTreeMap<u64, PrintedNotices>,
}

impl Restores {
    pub(crate) async fn of(app: &App, cluster: &Cluster, mass: MassRestore) -> Result<Self, CliError> {
        let mut restores = Self::default();
        restores.follow(app, cluster, mass).await?;
        Ok(restores)
    }

    /// Takes the newest job of each item, because an item that moves gets another one. Fetches only the jobs that may have changed.
    async fn follow(&mut self, app: &App, cluster: &Cluster, mass: MassRestore) -> Result<(), CliError> {
        let items = Vec::from_iter(mass.items.iter().filter(|item| item.job != 0));
        items.iter().for_each(|item| app.awaits(item.job));
        let known = BTreeMap::from_iter(self.jobs.iter().map(|job| (job.id, job)));
        let mut jobs = Vec::with_capacity(items.len());
        for item in items {
            let only_waits = item.state() == Some(JobState::Queued) && item.why.is_empty();
            let is_current = |job: &&&Job| has_ended(job) || only_waits && job.state == item.state;
            match known.get(&item.job).filter(is_current) {
                Some(job) => jobs.push((*job).clone()),
                None => match cluster.get_job(item.job).await {
                    // The history has forgotten it, and the item has its result.
                    Err(ClusterError::Refused(refusal)) if refusal.kind == Kind::Missing => {}
                    job => jobs.push(job?),
                },
            }
        }
        (self.jobs, self.mass) = (jobs, Some(mass));
        Ok(())
    }

    /// The restores that have not ended. An item may still wait for its job.
    fn open(&self) -> usize {
        let items = self.mass.iter().flat_map(|mass| &mass.items);
        let without_job = items.filter(|item| item.job == 0 && item.state() == Some(JobState::Queued));
        without_job.count() + self.jobs.iter().filter(|job| !has_ended_or_stalls(job)).count()
    }

    /// Waits until all restores have ended, and shows their combined progress.
    pub(crate) async fn wait(&mut self, app: &App, cluster: &Cluster) -> Result<(), CliError> {
        let mut signals = Interrupts::listen()?;
        let all = self.mass.as_ref().map_or(self.jobs.len(), |mass| mass.items.len());
        let bar = app.screen.follow(&human::many(all, "restore"));
        while self.open() > 0 {
            let sum = |of: fn(&Job) -> u64| -> u64 { self.jobs.iter().map(of).sum() };
            let stage = format!("{} of {all} are complete", all - self.open());
            bar.heard(&stage, sum(|job| job.bytes_done), sum(|job| job.bytes_total));
            let (looked, signal) = tokio::select! {
                looked = self.look(app, cluster) => (looked, None),
                signal = signals.next() => (Err(CliError::Interrupted), Some(signal)),
            };
            if let Err(error) = looked {
                drop(bar);
                // After SIGTERM the worker stops with this process. Unlike cancelled restores, its attempts keep their partial files.
                if signal != Some(ReceivedSignal::Terminate) || !app.is_node() {
                    self.let_go(app, cluster).await?;
                }
                return Err(error);
            }
        }
        // The last jobs may have ended after the last look at their items.
        if let Some(mass) = &mut self.mass {
            *mass = cluster.get_mass_restore(mass.id).await?;
        }
        Ok(())
    }

    /// Polls all unfinished jobs, then sleeps if any remain.
    async fn look(&mut self, app: &App, cluster: &Cluster) -> Result<(), CliError> {
        let id = self.mass.as_ref().map(|mass| mass.id);
        if let Some(id) = id {
            self.follow(app, cluster, cluster.get_mass_restore(id).await?).await?;
        }
        for job in self.jobs.iter_mut().filter(|job| !has_ended(job)) {
            if id.is_none() {
                *job = cluster.get_job(job.id).await?;
            }
            *job = give_up(app, cluster, job.clone(), 0).await?;
            let heard = self.heard.entry(job.id).or_default();
            if let Some(text) = put_off_text(job, heard.attempts) {
                heard.attempts = job.attempts.len();
                app.screen.note(&text);
            }
            if let Some(text) = options(job).filter(|_| !heard.options) {
                heard.options = true;
                app.screen.say(&text);
            }
        }
        if self.open() > 0 {
            tokio::time::sleep(if app.is_node_brief() { LOOK_CLOSELY } else { LOOK }).await;
        }
        Ok(())
    }

    /// Ends the jobs that depend on this process. ◆ The others continue, because a VM may already run on their disks.
    async fn let_go(&self, app: &App, cluster: &Cluster) -> Result<(), CliError> {
        let mut left = Vec::new();
        // The waiting jobs come last, and must end before a running one frees its permit.
        for job in self.jobs.iter().rev().filter(|job| !has_ended(job)) {
            // Fetch the job again: its VM may have started since the last poll.
            let is_done_here = app.is_node() && ends_with_command(app, &cluster.get_job(job.id).await?);
            match is_done_here {
                true => cluster.end_job(job.id).await?,
                false => left.insert(0, job.id.to_string()),
            }
        }
        if (1..=NAMED_MAX).contains(&left.len()) || !left.is_empty() && self.mass.is_none() {
            app.screen
                .say(&format!("jobs {} go on; `tresor job list` shows them", left.join(", ")));
        }
        match self.mass.as_ref().map(|mass| mass.id) {
            Some(id) if app.is_node() && left.is_empty() => drop(cluster.cancel_mass_restore(id).await?),
            Some(id) => app.screen.say(&format!(
                "mass restore {id} goes on; `tresor mass-restore watch {id}` waits for it"
            )),
            None => {}
        }
        Ok(())
    }

    /// The exit code of the worst job, if one has failed. Without `is_detached`, a VM that is down counts, and is named.
    pub(crate) fn code(&self, app: &App, is_detached: bool) -> Option<Code> {
        for stalled in self.jobs.iter().filter(|job| !is_detached && !has_ended(job)) {
            app.screen
                .say(&format!("error: {}", ClusterError::VmDown { job: stalled.id }));
        }
        let judged = self.jobs.iter().filter(|job| has_ended(job) || !is_detached);
        let codes = judged.filter_map(|job| done(job.clone()).err().map(|error| error.failure().code()));
        codes.max_by_key(|code| code.number())
    }
}
