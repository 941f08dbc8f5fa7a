//! `tresor restore` of several points: one job for each item, begun together and watched together.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Serialize;
use tresor_cli_base::app::App;
use tresor_cli_base::args::RestoreArgs;
use tresor_cli_base::cluster::{Cluster, ClusterError};
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::exit::Code;
use tresor_cli_base::screen::Answer;
use tresor_cli_base::signals::Interrupts;
use tresor_proto::v1::{Job, RestorePlan, StartRestoreRequest};
use tresor_vocabulary::human;
use tresor_vocabulary::targets::{IMAGES, folder_name};

use super::all_of::{self, RestoreOmissions};
use super::cluster::{common, machine_target, place, planned};
use super::plan::{self, PreviewOutput};
use super::qemu_options::options;
use crate::job::{JobOutput, done, ends_with_command, give_up, has_ended, has_ended_or_stalls, put_off_text, table};
use crate::point::named_point;

/// Poll intervals for jobs: this one if the node runs for a single command, otherwise `LOOK`.
const LOOK_CLOSELY: Duration = Duration::from_millis(50);
const LOOK: Duration = Duration::from_secs(1);
/// Digits of a point id used to make a name unique.
const POINT_DIGITS: usize = 8;

pub(super) struct PointToRestore {
    pub(super) point: String,
    pub(super) item: String,
}

#[derive(Serialize)]
pub(super) struct RefusedRestore {
    item: String,
    why: String,
}

/// The points that the arguments select.
#[derive(Default)]
pub(super) struct RestoreSelection {
    pub(super) wanted: Vec<PointToRestore>,
    /// Items that cannot be restored.
    pub(super) refused: Vec<RefusedRestore>,
    pub(super) left_out: RestoreOmissions,
}

#[derive(Serialize)]
struct RestoresOutput {
    jobs: Vec<JobOutput>,
    /// Items for which no job could be started.
    refused: Vec<RefusedRestore>,
    #[serde(flatten)]
    left_out: RestoreOmissions,
}

pub(super) async fn run(app: &App, args: &RestoreArgs) -> Result<Answer, CliError> {
    let Some(cluster) = app.cluster()? else {
        let hint = "restore one point after the other";
        return Err(CliError::usage_hint(
            "a store that no home knows is read point by point",
            hint,
        ));
    };
    if args.machine.provider.is_some() {
        return Err(CliError::usage("--provider goes with one point"));
    }
    if !args.disks.is_empty() {
        return Err(CliError::usage("--disk goes with one point"));
    }

    let of_machine = args.machine.machine.clone().filter(|_| !cluster.is_of_home());
    let otherwise = args.machine.machine.as_ref().map(|_| IMAGES.to_owned());
    let (host, folder) = place(&cluster, args, of_machine, otherwise).await?;
    let common = common(args);
    let RestoreSelection {
        wanted,
        refused,
        left_out,
    } = match &args.all_of {
        Some(of) => Box::pin(all_of::find(app, &cluster, of)).await?,
        None => RestoreSelection {
            wanted: named(app, &cluster, &args.points).await?,
            ..RestoreSelection::default()
        },
    };
    let mut jobs = Vec::new();
    let mut taken = BTreeSet::new();
    let request = |PointToRestore { point, item }: PointToRestore| {
        let name = name_apart(&mut taken, &point, &item);
        let request = StartRestoreRequest {
            point,
            host: host.clone(),
            // A folder, also for one disk.
            path: format!("{}/{}/", folder.trim_end_matches('/'), folder_name(&name)),
            machine: args.machine.machine.as_ref().map(|_| machine_target(args, &name)),
            ..common.clone()
        };
        (item, request)
    };
    let requests: Vec<(String, StartRestoreRequest)> = wanted.into_iter().map(request).collect();
    if args.dry_run {
        return preview(app, &cluster, requests, (refused, left_out)).await;
    }
    let mut shown = RestoresOutput {
        jobs: Vec::new(),
        refused,
        left_out,
    };
    for (item, request) in requests {
        match cluster.start_restore(request).await {
            Ok(job) => {
                super::warn_suspect(app, &job.suspect);
                app.awaits(job.id);
                jobs.push(job);
            }
            // Restore the others anyway: in a disaster, one conflicting VM must not block the rest.
            Err(ClusterError::Refused(refusal)) => shown.refused.push(not_begun(app, item, refusal.message.clone())),
            Err(error) => return Err(error).doing(|| format!("could not restore {}", human::plain(&item))),
        }
    }
    if !args.detach.detach {
        jobs = wait(app, &cluster, jobs).await?;
    }
    for stalled in jobs.iter().filter(|job| !args.detach.detach && !has_ended(job)) {
        app.screen
            .say(&format!("error: {}", ClusterError::VmDown { job: stalled.id }));
    }
    let failed = jobs.iter().filter(|job| has_ended(job) || !args.detach.detach);
    let codes = failed.filter_map(|job| done(job.clone()).err().map(|error| error.failure().code()));
    let code = codes.max_by_key(|code| code.number());
    let code = code.or((!shown.refused.is_empty()).then_some(Code::Failed));
    shown.jobs = jobs.into_iter().map(JobOutput::from).collect();
    let answer = app.screen.answer(&shown, || match shown.jobs.is_empty() {
        true => String::from("nothing is restored"),
        false => table(&shown.jobs, app.now),
    });
    Ok(match code {
        Some(code) => answer.with_code(code),
        None => answer,
    })
}

/// Prints why an item is not restored, and returns that for the output.
pub(super) fn not_begun(app: &App, item: String, why: String) -> RefusedRestore {
    let (shown, why_shown) = (human::plain(&item), human::plain(&why));
    app.screen
        .say(&format!("error: could not restore {shown}: {why_shown}"));
    RefusedRestore { item, why }
}

#[derive(Serialize)]
struct PlansOutput {
    dry_run: bool,
    plans: Vec<PreviewOutput>,
    refused: Vec<RefusedRestore>,
    #[serde(flatten)]
    left_out: RestoreOmissions,
    /// Set if each restore fits into the free space alone, but not all together.
    warning: Option<String>,
}

async fn preview(
    app: &App,
    cluster: &Cluster,
    requests: Vec<(String, StartRestoreRequest)>,
    (mut refused, left_out): (Vec<RefusedRestore>, RestoreOmissions),
) -> Result<Answer, CliError> {
    let mut plans = Vec::new();
    for (item, request) in requests {
        match planned(cluster, request).await {
            Ok(plan) => plans.push(plan),
            Err(ClusterError::Refused(refusal)) => refused.push(not_begun(app, item, refusal.message.clone())),
            Err(error) => return Err(error).doing(|| format!("could not plan the restore of {}", human::plain(&item))),
        }
    }
    let shown = PlansOutput {
        dry_run: true,
        warning: lacks_room(&plans),
        plans: plans
            .into_iter()
            .map(|(of, plan)| PreviewOutput::new(of, plan))
            .collect(),
        refused,
        left_out,
    };
    let failed = !shown.refused.is_empty();
    let answer = app.screen.answer(&shown, || {
        let texts = shown.plans.iter().map(PreviewOutput::text);
        let warning = shown.warning.clone();
        texts.chain(warning).collect::<Vec<_>>().join("\n\n")
    });
    Ok(answer.with_code_if(failed, Code::Failed))
}

/// Warns if the restores together need more than the target's free space. Each plan checks only its own disks.
fn lacks_room(plans: &[(plan::PlanSubject, RestorePlan)]) -> Option<String> {
    let disks = plans.iter().flat_map(|(_, plan)| &plan.disks);
    let free = disks.clone().filter_map(|disk| disk.bytes_free).min()?;
    let needed: u64 = disks.map(|disk| disk.bytes_needed).sum();
    (needed > free).then(|| {
        let (needed, free) = (human::size(needed), human::size(free));
        format!("warning: all of them need {needed} together, and only {free} are free")
    })
}

/// A unique target name for an item. Names can collide across vaults or after truncation; the later one gets its point id as a prefix.
fn name_apart(taken: &mut BTreeSet<String>, point: &str, item: &str) -> String {
    if taken.insert(folder_name(item)) {
        return item.to_owned();
    }
    let point: String = point.chars().take(POINT_DIGITS).collect();
    let name = format!("{point}-{item}");
    taken.insert(folder_name(&name));
    name
}

/// Resolves the points that the user named, without duplicates.
async fn named(app: &App, cluster: &Cluster, points: &[String]) -> Result<Vec<PointToRestore>, CliError> {
    let mut wanted: Vec<PointToRestore> = Vec::new();
    for text in points {
        let name = named_point(app, cluster, text).await?;
        let point = cluster.get_point(&name).await;
        let point = point.doing(|| format!("could not find {}", human::plain(text)))?;
        if wanted.iter().all(|other| other.point != point.id) {
            wanted.push(PointToRestore {
                point: point.id,
                item: point.item_name,
            });
        }
    }
    Ok(wanted)
}

/// Waits until all jobs have ended, and shows their combined progress.
async fn wait(app: &App, cluster: &Cluster, mut jobs: Vec<Job>) -> Result<Vec<Job>, CliError> {
    let mut signals = Interrupts::listen()?;
    let bar = app.screen.follow(&human::many(jobs.len(), "restore"));
    let mut heard = BTreeMap::new();
    loop {
        let open = jobs.iter().filter(|job| !has_ended_or_stalls(job)).count();
        if open == 0 {
            return Ok(jobs);
        }
        let sum = |of: fn(&Job) -> u64| -> u64 { jobs.iter().map(of).sum() };
        let stage = format!("{} of {} are complete", jobs.len() - open, jobs.len());
        bar.heard(&stage, sum(|job| job.bytes_done), sum(|job| job.bytes_total));
        let looked = tokio::select! {
            looked = look(app, cluster, &mut jobs, &mut heard) => looked,
            _ = signals.next() => Err(CliError::Interrupted),
        };
        if let Err(error) = looked {
            drop(bar);
            let_go(app, cluster, &jobs).await?;
            return Err(error);
        }
    }
}

/// The notices already printed for a job.
#[derive(Default)]
struct PrintedNotices {
    /// Number of failed attempts reported.
    attempts: usize,
    /// Whether the QEMU options for its VM were printed.
    options: bool,
}

/// Polls all unfinished jobs, then sleeps if any remain.
async fn look(
    app: &App,
    cluster: &Cluster,
    jobs: &mut [Job],
    heard: &mut BTreeMap<u64, PrintedNotices>,
) -> Result<(), CliError> {
    for job in jobs.iter_mut().filter(|job| !has_ended(job)) {
        *job = cluster.get_job(job.id).await?;
        *job = give_up(app, cluster, job.clone(), 0).await?;
        let heard = heard.entry(job.id).or_default();
        if let Some(text) = put_off_text(job, heard.attempts) {
            heard.attempts = job.attempts.len();
            app.screen.note(&text);
        }
        if let Some(text) = options(job).filter(|_| !heard.options) {
            heard.options = true;
            app.screen.say(&text);
        }
    }
    if jobs.iter().any(|job| !has_ended(job)) {
        let pause = if app.is_node_brief() { LOOK_CLOSELY } else { LOOK };
        tokio::time::sleep(pause).await;
    }
    Ok(())
}

/// Ends the jobs that depend on this process. ◆ The others continue, because a VM may already run on their disks.
async fn let_go(app: &App, cluster: &Cluster, jobs: &[Job]) -> Result<(), CliError> {
    let mut left = Vec::new();
    for job in jobs.iter().filter(|job| !has_ended(job)) {
        // Fetch the job again: its VM may have started since the last poll.
        let is_done_here = app.is_node() && ends_with_command(app, &cluster.get_job(job.id).await?);
        match is_done_here {
            true => cluster.end_job(job.id).await?,
            false => left.push(job.id.to_string()),
        }
    }
    if !left.is_empty() {
        app.screen
            .say(&format!("jobs {} go on; `tresor job list` shows them", left.join(", ")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_items_go_into_one_folder() {
        let (long, longer) = ("x".repeat(300), "x".repeat(301));
        let items = ["web", "web", "db", &long, &longer];
        let mut taken = BTreeSet::new();
        let named = |(at, item): (usize, &&str)| name_apart(&mut taken, &format!("{at}2345678abc"), item);
        let names: Vec<String> = items.iter().enumerate().map(named).collect();
        assert_eq!(names[..3], ["web", "12345678-web", "db"]);
        assert_eq!(taken.len(), items.len());
    }
}
