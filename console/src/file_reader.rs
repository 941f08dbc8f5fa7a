//! The client for file-level restore. It reads from the worker that has opened the point, or in-process in standalone mode.

use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Response, Status, Streaming};
use tresor_proto::tls::{CaCertificate, Connector, PeerName, Role, Trust};
use tresor_proto::v1::files_client::FilesClient;
use tresor_proto::v1::{self, ErrorInfo};
use tresor_vocabulary::ids::random_bytes;

use crate::api::Api;
use crate::reply::PageError;

/// How long a request waits for a point to open before it shows a progress page.
const PATIENCE: Duration = Duration::from_secs(2);
/// Most files that one request reads.
const FILES_MAX: usize = 50_000;
/// Timeout for a listing or search.
const SEARCH: Duration = Duration::from_secs(8);

pub(crate) struct PointFileReader {
    client: FilesClient<Channel>,
    access: v1::FilesAccess,
    /// The job that opens the point; none for in-process access.
    pub(crate) job: Option<v1::Job>,
}

pub(crate) struct FileListing {
    pub(crate) files: Vec<v1::FileFound>,
    pub(crate) is_all: bool,
}

/// Connects to the worker that has the point. The worker authenticates with its certificate, and the console with the ticket.
fn connect(opened: &v1::FilesOpened) -> Option<Channel> {
    let worker = PeerName {
        cluster: opened.cluster.as_ref().try_into().ok()?,
        role: Role::Worker,
        id: opened.worker_id,
    };
    let trust = Trust::exactly(CaCertificate::from_der(&opened.authority).ok()?, worker);
    Some(Connector::new(vec![opened.address.clone()], trust).ok()?.channel())
}

impl Api {
    /// Opens a point, or reuses it if it is already open.
    pub(crate) async fn shelf(&self, point: &str) -> Result<PointFileReader, PageError> {
        if let Some(opened) = self.files_here(point).await {
            let (channel, access) = opened?;
            return Ok(PointFileReader {
                client: FilesClient::new(channel),
                access,
                job: None,
            });
        }
        let request = v1::OpenFilesRequest {
            idempotency_key: random_bytes::<16>().to_vec().into(),
            point: point.to_owned(),
            ..v1::OpenFilesRequest::default()
        };
        let opened = self.open_files(request).await?;
        let channel = connect(&opened);
        let channel =
            channel.ok_or_else(|| PageError::Bug(String::from("the cluster returned no reachable worker")))?;
        Ok(PointFileReader {
            client: FilesClient::new(channel),
            access: v1::FilesAccess {
                job: opened.job.as_ref().map_or(0, |job| job.id),
                ticket: opened.ticket,
                passphrases: Vec::new(),
            },
            job: opened.job,
        })
    }
}

/// Whether the error means that the worker has not opened the point yet.
fn is_soon(status: &Status) -> bool {
    ErrorInfo::of(status).is_some_and(|info| info.field == "job")
}

async fn taken(answer: Result<Response<Streaming<v1::FilesFound>>, Status>) -> Result<FileListing, PageError> {
    let (mut coming, mut files) = (answer?.into_inner(), Vec::new());
    let taking = async {
        while let Some(some) = coming.try_next().await? {
            files.extend(some.files);
            if files.len() >= FILES_MAX {
                return Ok(false);
            }
        }
        Ok::<_, Status>(true)
    };
    let is_all = match timeout(SEARCH, taking).await {
        // Keep a partial listing.
        Ok(Err(_)) if !files.is_empty() => false,
        Ok(taken) => taken?,
        Err(_) => false,
    };
    Ok(FileListing { files, is_all })
}

impl PointFileReader {
    /// The point's volumes; none while it is still being opened.
    pub(crate) async fn volumes(&self) -> Result<Option<v1::VolumesFound>, PageError> {
        let (mut client, access) = (self.client.clone(), self.access.clone());
        // The first call waits for the point to open, and cancelling it would restart that. So the call outlives this request.
        let asking = tokio::spawn(async move { client.volumes(access).await });
        match timeout(PATIENCE, asking).await {
            Err(_) => Ok(None),
            Ok(Err(panic)) => Err(PageError::Bug(panic.to_string())),
            Ok(Ok(Err(status))) if is_soon(&status) => Ok(None),
            Ok(Ok(answer)) => Ok(Some(answer?.into_inner())),
        }
    }

    fn request(&self, volume: &str, path: &[u8]) -> v1::ListFilesRequest {
        v1::ListFilesRequest {
            access: Some(self.access.clone()),
            path: Bytes::copy_from_slice(path),
            volume: volume.to_owned(),
            room: false,
            // Browsers discard a download that ends with an error, so report missing files inside the archive.
            note: true,
        }
    }

    /// Lists a directory. An empty `volume` means the guest's own file system tree.
    pub(crate) async fn list(&self, volume: &str, path: &[u8]) -> Result<FileListing, PageError> {
        let request = self.request(volume, path);
        taken(self.client.clone().list(request).await).await
    }

    /// Finds files whose name contains `text`.
    pub(crate) async fn find(&self, text: &str) -> Result<FileListing, PageError> {
        let request = v1::FindFilesRequest {
            access: Some(self.access.clone()),
            pattern: format!("*{text}*").into_bytes().into(),
        };
        taken(self.client.clone().find(request).await).await
    }

    /// Streams a file, or a directory as an archive. An error at the start is returned, and a later one aborts the download.
    pub(crate) async fn get(
        &self,
        volume: &str,
        path: &[u8],
        as_archive: bool,
    ) -> Result<BoxStream<'static, Result<Bytes, Status>>, PageError> {
        let (mut client, request) = (self.client.clone(), self.request(volume, path));
        let answer = match as_archive {
            true => client.archive(request).await,
            false => client.contents(request).await,
        };
        let mut pieces = answer?.into_inner().map_ok(|piece| piece.data);
        let first = pieces.next().await.transpose()?;
        Ok(stream::iter(first.map(Ok)).chain(pieces).boxed())
    }
}
