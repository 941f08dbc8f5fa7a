//! `tresor serve`, by this process or by a worker.

use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use tokio::time::sleep;
use tresor_cli_base::app::App;
use tresor_cli_base::args::ServeArgs;
use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::embedded::NodeDirectory;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_cli_base::screen::Answer;
use tresor_proto::v1::{Job, StartServeRequest};
use tresor_storage::manifest::Manifest;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::JobId;
use tresor_worker::served::InProcessExport;

use super::hosts::this_host;
use super::job::{done, has_ended, put_off_text};
use super::output::{ServedOutput, some};
use super::point::named_point;

/// Poll interval while waiting for a worker's export.
const LOOK: Duration = Duration::from_millis(500);
/// Poll interval for cancellation of this process's job.
const LOOK_FOR_END: Duration = Duration::from_secs(10);
/// The `--listen` value that selects a TLS port.
const TLS: &str = "tls";

#[derive(Serialize)]
struct ServeOutput {
    point: String,
    item: Option<String>,
    /// The job that protects the point from deletion, if any.
    job: Option<u64>,
    /// None if this process serves the disks.
    worker: Option<String>,
    disks: Vec<ServedOutput>,
}

impl ServeOutput {
    /// Only the addresses, for scripts.
    fn text(&self) -> String {
        let addresses = self.disks.iter().map(|disk| human::plain(&disk.address));
        addresses.collect::<Vec<_>>().join("\n")
    }
}

pub async fn run(app: &App, args: &ServeArgs) -> Result<Answer, CliError> {
    match app.cluster()? {
        Some(cluster) if !cluster.is_of_home() => by_worker(app, &cluster, args).await,
        node => here(app, node.as_ref(), args).await,
    }
}

/// Starts an export on a worker, and returns as soon as it is ready.
async fn by_worker(app: &App, cluster: &Cluster, args: &ServeArgs) -> Result<Answer, CliError> {
    let doing = || format!("could not serve {}", human::plain(&args.point));
    let host = match &args.worker {
        Some(host) => host.clone(),
        None => this_host(cluster).await?,
    };
    let request = StartServeRequest {
        point: named_point(app, cluster, &args.point).await?,
        host,
        disks: args.disks.clone(),
        listen: args.listen.clone().unwrap_or_default(),
        ..Default::default()
    };
    let job = cluster.start_serve(request).await.doing(doing)?;
    let job = wait(app, cluster, job).await.doing(doing)?;
    let id = job.id;
    app.screen.note(&format!(
        "job {id} serves the point until you run `tresor job cancel {id}`"
    ));
    let shown = ServeOutput {
        point: job.point,
        item: some(job.item),
        job: Some(id),
        worker: some(job.worker),
        disks: job.served.into_iter().map(ServedOutput::from).collect(),
    };
    Ok(app.screen.answer(&shown, || shown.text()))
}

/// Waits until the job's disks are exported. Cancels the job if this command is interrupted first.
async fn wait(app: &App, cluster: &Cluster, mut job: Job) -> Result<Job, CliError> {
    let (_signals, cancel) = app.signals()?;
    let mut told = 0;
    while job.served.is_empty() {
        if has_ended(&job) {
            return Ok(done(job)?);
        }
        if let Some(text) = put_off_text(&job, told) {
            told = job.attempts.len();
            app.screen.note(&text);
        }
        tokio::select! {
            () = sleep(LOOK) => {}
            () = cancel.cancelled() => {
                cluster.end_job(job.id).await?;
                return Err(CliError::Interrupted);
            }
        }
        job = cluster.get_job(job.id).await?;
    }
    Ok(job)
}

/// Serves until this process is interrupted, or until the job that pins the point is cancelled.
async fn here(app: &App, node: Option<&Cluster>, args: &ServeArgs) -> Result<Answer, CliError> {
    app.refuse(args.worker.is_some(), "--worker")?;
    if args.listen.as_deref() == Some(TLS) {
        return Err(CliError::usage_hint(
            "a home serves at a Unix socket",
            "to read a disk from another host, forward the socket with `ssh -L`",
        ));
    }
    let doing = || format!("could not serve {}", human::plain(&args.point));
    let vault = app.open_for_reading("serve", None).await?;
    app.secrets.stop_at_revocation(&vault);
    let points = app.points_for(&vault, &args.point).await?;
    let point = &app.resolve(&points, &args.point)?.manifest;
    app.point_reads.begin(&vault.vault, point.point);
    let home = &app.settings.home.value;
    let socket = args.listen.as_deref().map(Path::new);
    let traces = home.join("traces");
    let opened = InProcessExport::open(&vault.vault, point, &args.disks, socket, &traces);
    let served = Box::pin(opened).await.doing(doing)?;
    let (_signals, stop) = app.signals()?;
    let job = keep(app, node, point).await;
    let shown = ServeOutput {
        point: point.point.to_string(),
        item: some(point.item_name.clone()),
        job: job.as_ref().map(|job| job.id),
        worker: None,
        disks: served.disks.iter().cloned().map(ServedOutput::from).collect(),
    };
    let answer = app.screen.answer(&shown, || shown.text());
    app.screen
        .print(&answer)
        .map_err(CliError::file("write", "standard output"))?;
    app.screen.note("serving; press Ctrl-C to end");

    let worker = NodeDirectory::of(home).worker();
    let kept = job.as_ref().map(|job| (JobId(job.id), worker.as_path()));
    let serving = Box::pin(served.serve(kept, stop.clone()));
    let ended = tokio::select! {
        served = serving => served.doing(doing),
        () = cancelled(node, job.as_ref()) => {
            app.screen.note("somebody has cancelled the job, so nothing keeps the point any more");
            Ok(())
        }
    };
    if let (Some(node), Some(job)) = (node, &job) {
        // If this fails, the next process that runs the node ends the job.
        let _ = node.cancel_job(job.id).await;
    }
    ended.map(|()| Answer::text(String::new()))
}

/// Starts the job that pins a point while this process serves it. None if there is no node that could delete it, or the node fails.
async fn keep(app: &App, node: Option<&Cluster>, point: &Manifest) -> Option<Job> {
    let node = node?;
    let asked = async {
        let request = StartServeRequest {
            point: point.point.to_string(),
            host: this_host(node).await?,
            ..Default::default()
        };
        Ok::<_, CliError>(node.start_serve(request).await?)
    };
    match asked.await {
        Ok(job) => {
            app.awaits(job.id);
            Some(job)
        }
        Err(error) => {
            // Serve anyway: an urgent recovery must not wait for a repair of the node's log.
            app.screen.say(&format!(
                "warning: the point may be given up while it is served: {}",
                error.chain()
            ));
            None
        }
    }
}

/// Waits until the job is cancelled. An unreachable node does not count as a cancellation.
async fn cancelled(node: Option<&Cluster>, job: Option<&Job>) {
    let (Some(node), Some(job)) = (node, job) else {
        return std::future::pending().await;
    };
    loop {
        sleep(LOOK_FOR_END).await;
        if node.get_job(job.id).await.is_ok_and(|job| has_ended(&job)) {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_script_gets_one_address_in_each_line() {
        let disk = |name: &str| ServedOutput {
            name: name.to_owned(),
            size: 1 << 30,
            address: format!("nbd+unix:///{name}?socket=/run/s"),
        };
        let shown = ServeOutput {
            point: String::from("ab"),
            item: None,
            job: Some(7),
            worker: None,
            disks: ["vda", "vdb"].map(disk).into(),
        };
        insta::assert_snapshot!(shown.text(), @r"
        nbd+unix:///vda?socket=/run/s
        nbd+unix:///vdb?socket=/run/s
        ");
    }
}
