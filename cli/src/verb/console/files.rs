//! File-level restore for the console in standalone mode. This process reads the files, as `tresor files` does.

use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::{Mutex, mpsc, oneshot};
use tonic::Status;
use tonic::transport::Channel;
use tresor_cli_base::app::App;
use tresor_cli_base::cluster::{Cluster, HomeNode as _};
use tresor_cli_base::embedded::NodeHandle;
use tresor_cli_base::error::CliError;
use tresor_cli_base::hint::hint;
use tresor_proto::v1::admin_client::AdminClient;
use tresor_proto::v1::{ErrorInfo, FilesAccess, NoteRestoreRequest};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{PointId, random_bytes};
use tresor_worker::guest_files::{AccessAudit, FileAccess, InProcessFiles, image};

/// Maximum number of queued requests to open a point.
const WAITING_MAX: usize = 16;

/// A request to open a point, with its reply channel.
type OpenPointRequest = (PointId, oneshot::Sender<Result<FilesAccess, Status>>);

/// The points that this process has opened.
pub(super) struct HomeFiles {
    here: InProcessFiles,
    wishes: mpsc::Sender<OpenPointRequest>,
    /// Taken by [`Self::serve`].
    waiting: Mutex<mpsc::Receiver<OpenPointRequest>>,
}

/// The audit trail of the home.
struct Trail(Arc<NodeHandle>);

#[async_trait]
impl AccessAudit for Trail {
    async fn note(&self, point: PointId, _: &str, seen: FileAccess) -> Result<(), (Kind, String)> {
        // As in `tresor files`, listing names is not a restore and is not audited.
        let FileAccess::Contents(path) = seen else {
            return Ok(());
        };
        let request = NoteRestoreRequest {
            idempotency_key: random_bytes::<16>().to_vec().into(),
            point: point.to_string(),
            host: String::from("a browser"),
            path: format!("/{}", path.trim_start_matches('/')),
            ..Default::default()
        };
        let noted = AdminClient::new(self.0.channel()).note_restore(request).await;
        noted.map(drop).map_err(|status| (Kind::Retry, chain(&status)))
    }
}

fn refused(error: &CliError) -> Status {
    let info = ErrorInfo {
        kind: error.failure().word().to_owned(),
        hint: hint(error, "NAME").unwrap_or_default(),
        ..Default::default()
    };
    info.into_status(error.chain())
}

impl HomeFiles {
    pub(super) fn new(seat: &Arc<NodeHandle>) -> Self {
        let (wishes, waiting) = mpsc::channel(WAITING_MAX);
        Self {
            here: InProcessFiles::new(Arc::new(Trail(Arc::clone(seat)))),
            wishes,
            waiting: Mutex::new(waiting),
        }
    }

    /// Returns the channel and access that a page needs to read a point's files.
    pub(super) async fn open(&self, point: &str) -> Result<(Channel, FilesAccess), Status> {
        let point = point
            .parse()
            .map_err(|_| Status::invalid_argument("this is no point"))?;
        let access = match self.here.access(point) {
            Some(access) => access,
            None => {
                let (reply, answer) = oneshot::channel();
                let ending = || Status::unavailable("the console ends");
                self.wishes.send((point, reply)).await.map_err(|_| ending())?;
                answer.await.map_err(|_| ending())??
            }
        };
        Ok((self.here.channel(), access))
    }

    /// Closes idle points.
    pub(super) fn tidy(&self) {
        self.here.tidy();
    }

    /// Opens the requested points one at a time. Never returns.
    pub(super) async fn serve(&self, app: &App, node: &Cluster) {
        let mut waiting = self.waiting.lock().await;
        while let Some((point, reply)) = waiting.recv().await {
            // Two pages may have asked at once.
            let opened = match self.here.access(point) {
                Some(access) => Ok(access),
                None => Box::pin(self.open_here(app, node, point)).await,
            };
            // The user may have navigated away.
            let _ = reply.send(opened.map_err(|error| refused(&error)));
        }
    }

    async fn open_here(&self, app: &App, node: &Cluster, point: PointId) -> Result<FilesAccess, CliError> {
        // Look for the file-restore image first: without it, opening the vault is pointless.
        let image = image()?;
        let text = point.to_string();
        let vault = node.get_point(&text).await?.vault;
        let vault = app.open_for_reading("console", Some(&vault)).await?;
        let points = app.points(&vault).await?;
        let manifest = app.resolve(&points, &text)?.manifest.clone();
        app.point_reads.begin(&vault.vault, point);
        Ok(self.here.open(Arc::clone(&vault.reader), manifest, image))
    }
}
