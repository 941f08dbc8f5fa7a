//! Chooses the host if the user named none: the local host, if a worker runs on it.

use std::path::{Path, PathBuf};

use tresor_cli_base::cluster::Cluster;
use tresor_cli_base::error::{CliError, ResultContext as _};
use tresor_proto::v1::ListWorkersRequest;
use tresor_worker::home::host_name;

use super::disk_location::{HostScoped, check_absolute};
use super::disks::NamedDisk;

/// The worker that runs on this host.
pub async fn this_host(cluster: &Cluster) -> Result<String, CliError> {
    let workers = cluster
        .workers(ListWorkersRequest::default(), None)
        .await
        .doing(|| String::from("could not list the hosts with workers"))?;
    // A standalone node's only worker is local, even if the host has been renamed.
    if cluster.is_of_home()
        && let [worker] = &workers.rows[..]
    {
        return Ok(worker.name.clone());
    }
    let host = host_name();
    if let Some(worker) = workers.rows.into_iter().find(|worker| worker.host == host) {
        return Ok(worker.name);
    }
    Err(CliError::usage_hint(
        format!("no worker of the cluster runs on this host ({host})"),
        "name the host with HOST:PATH or --worker HOST; `tresor worker list` shows the hosts",
    ))
}

/// Says so if the cluster has workers, but none with this name or on this host.
pub async fn unknown(cluster: &Cluster, host: &str) -> Option<String> {
    (!host.is_empty() && !cluster.is_of_home()).then_some(())?;
    let workers = cluster.workers(ListWorkersRequest::default(), None).await.ok()?.rows;
    let is_unknown = !workers.is_empty() && workers.iter().all(|worker| worker.name != host && worker.host != host);
    let names = Vec::from_iter(workers.iter().take(8).map(|worker| worker.name.as_str())).join(", ");
    let more = if workers.len() > 8 { " and more" } else { "" };
    is_unknown.then(|| tresor_vocabulary::human::plain(&format!("there is no worker {host}; there are {names}{more}")))
}

pub async fn warn_unknown(app: &tresor_cli_base::app::App, cluster: &Cluster, host: &str) {
    if let Some(why) = unknown(cluster, host).await {
        app.screen.say(&format!("warning: {why}"));
    }
}

/// The host of these disks and their paths on it.
pub async fn settle_disks(
    cluster: &Cluster,
    placed: HostScoped<Vec<NamedDisk>>,
) -> Result<(String, Vec<NamedDisk>), CliError> {
    let mut disks = placed.there;
    if let Some(host) = placed.host {
        for disk in &disks {
            check_absolute(&disk.path)?;
        }
        return Ok((host, disks));
    }
    let host = this_host(cluster).await?;
    for disk in &mut disks {
        disk.path = here(&disk.path);
    }
    Ok((host, disks))
}

/// The host of a path and the path on it.
pub(crate) async fn settle_path(cluster: &Cluster, placed: HostScoped<String>) -> Result<(String, PathBuf), CliError> {
    let path = PathBuf::from(placed.there);
    match placed.host {
        Some(host) => {
            check_absolute(&path)?;
            Ok((host, path))
        }
        None => Ok((this_host(cluster).await?, here(&path))),
    }
}

/// Makes a local path absolute, because the worker has another working directory.
fn here(path: &Path) -> PathBuf {
    if path.to_string_lossy().contains("://") {
        return path.to_owned();
    }
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}
