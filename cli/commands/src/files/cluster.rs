//! Opens a point on a worker of a cluster, and connects to that worker.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tonic::transport::Channel;
use tresor_cli_base::app::App;
use tresor_cli_base::cluster::{Cluster, ClusterError};
use tresor_cli_base::error::CliError;
use tresor_proto::tls::{CaCertificate, Connector, PeerName, Role, Trust};
use tresor_proto::v1::{FilesOpened, OpenFilesRequest};
use tresor_worker::guest_files::{FilesError, Passphrases, RemotePoint, Volume};

use super::source::Point;
use crate::job::{done, has_ended, put_off_text};

/// The poll interval while the worker opens the point.
const PAUSE: Duration = Duration::from_millis(500);

/// Connects to the worker that has opened the point. The worker authenticates with its certificate, and this client with the ticket.
fn channel(opened: &FilesOpened) -> Result<Channel, ClusterError> {
    let wrong = || ClusterError::Answer {
        what: "it names no worker that can be reached",
    };
    let authority = CaCertificate::from_der(&opened.authority).map_err(|_| wrong())?;
    let worker = PeerName {
        cluster: opened.cluster.as_ref().try_into().map_err(|_| wrong())?,
        role: Role::Worker,
        id: opened.worker_id,
    };
    let connector = Connector::new(vec![opened.address.clone()], Trust::exactly(authority, worker));
    Ok(connector.map_err(|_| wrong())?.channel())
}

/// Asks a worker to open a point, and waits until it has.
pub(super) async fn open(
    app: &App,
    cluster: &Cluster,
    point: &Point,
    worker: &str,
    passphrases: &Passphrases,
) -> Result<(RemotePoint, Vec<Volume>, Option<String>), CliError> {
    let request = OpenFilesRequest {
        point: point.id.clone(),
        host: worker.to_owned(),
        ..Default::default()
    };
    let bar = app.screen.follow(&point.item);
    let (mut silent_since, mut told) = (None::<Instant>, 0);
    let mut opened = cluster.open_files(request.clone()).await?;
    loop {
        let job = opened.job.as_ref().map_or(0, |job| job.id);
        bar.heard(&format!("opening on {}", opened.worker), 0, 0);
        let remote = RemotePoint::new(channel(&opened)?, job, opened.ticket.to_vec(), passphrases);
        let error = loop {
            let error = match remote.volumes().await {
                Ok((volumes, complaint)) => return Ok((remote, volumes, complaint)),
                Err(error) => error,
            };
            silent_since = match &error {
                FilesError::NotOpen => None,
                FilesError::Unreachable(_) => silent_since.or_else(|| Some(Instant::now())),
                _ => return Err(error.into()),
            };
            if silent_since.is_some_and(|since| since.elapsed() > app.settings.cluster_patience.value) {
                return Err(error.into());
            }
            let job = cluster.get_job(job).await?;
            if has_ended(&job) {
                // A failed job returns its error. Otherwise the job ended because it was idle, and a new job reopens the point.
                done(job)?;
                break error;
            }
            if let Some(text) = put_off_text(&job, told) {
                app.screen.note(&text);
            }
            told = job.attempts.len();
            sleep(PAUSE).await;
            if matches!(error, FilesError::Unreachable(_)) {
                break error;
            }
        };
        tracing::info!(%error, "the worker may have another address now");
        opened = cluster.open_files(request.clone()).await?;
    }
}
