//! The client of `files.proto`: reads files of a point that a worker has opened.

use std::error::Error as _;

use futures::{StreamExt as _, TryStreamExt as _};
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};
use tresor_proto::v1::files_client::FilesClient;
use tresor_proto::v1::{self, ErrorInfo};
use tresor_vocabulary::causes::innermost;
use tresor_vocabulary::failure::Kind;

use super::archive::filter::{OmissionReport, sieved};
use super::service::JOB;
use super::{Archived, Entries, Entry, FileKind, FilesError, GuestPath, Passphrases, Tree, Volume};

/// A point that a worker has opened for this caller.
#[derive(Clone)]
pub struct RemotePoint {
    client: FilesClient<Channel>,
    access: v1::FilesAccess,
}

fn said(status: &Status) -> FilesError {
    match ErrorInfo::of(status) {
        Some(info) if info.field == JOB => FilesError::NotOpen,
        Some(info) => FilesError::Worker {
            kind: info.kind(),
            message: status.message().to_owned(),
            hint: info.hint,
        },
        // The connection broke, or a proxy answered.
        None if status.source().is_some() || status.code() == Code::Unavailable => {
            FilesError::Unreachable(innermost(status).to_string())
        }
        None => FilesError::Worker {
            // An earlier version does not know these calls.
            kind: Kind::Unsupported,
            message: status.message().to_owned(),
            hint: String::new(),
        },
    }
}

impl RemotePoint {
    /// A client for the point that `job` has opened at the worker behind `channel`.
    pub fn new(channel: Channel, job: u64, ticket: Vec<u8>, passphrases: &Passphrases) -> Self {
        Self {
            client: FilesClient::new(channel),
            access: v1::FilesAccess {
                job,
                ticket: ticket.into(),
                passphrases: passphrases.iter().map(|word| word.to_vec().into()).collect(),
            },
        }
    }

    /// The point's volumes, and warnings from the scan. After [`FilesError::NotOpen`], the worker may open the point soon.
    pub async fn volumes(&self) -> Result<(Vec<Volume>, Option<String>), FilesError> {
        let answer = self.client.clone().volumes(self.access.clone()).await;
        let found = answer.map_err(|status| said(&status))?.into_inner();
        let text = |text: String| Some(text).filter(|text| !text.is_empty());
        let volume = |volume: v1::VolumeFound| Volume {
            name: volume.name,
            format: volume.format,
            label: volume.label,
            mounted: volume.mounted.iter().map(|at| GuestPath::found(at)).collect(),
            is_locked: volume.locked,
            problem: text(volume.problem),
        };
        Ok((found.volumes.into_iter().map(volume).collect(), text(found.complaint)))
    }

    fn request(&self, tree: &Tree, path: &GuestPath) -> v1::ListFilesRequest {
        v1::ListFilesRequest {
            access: Some(self.access.clone()),
            path: path.to_bytes().into(),
            volume: match tree {
                Tree::Machine => String::new(),
                Tree::Volume(volume) => volume.clone(),
            },
            room: false,
            note: false,
        }
    }

    /// Like [`super::OpenPoint::list`].
    pub async fn list(&self, tree: &Tree, path: &GuestPath) -> Result<Entries, FilesError> {
        let answer = self.client.clone().list(self.request(tree, path)).await;
        Ok(entries(answer.map_err(|status| said(&status))?.into_inner()))
    }

    /// Like [`super::OpenPoint::find`].
    pub async fn find(&self, pattern: &[u8]) -> Result<Entries, FilesError> {
        let request = v1::FindFilesRequest {
            access: Some(self.access.clone()),
            pattern: pattern.to_vec().into(),
        };
        let answer = self.client.clone().find(request).await;
        Ok(entries(answer.map_err(|status| said(&status))?.into_inner()))
    }

    /// Like [`super::OpenPoint::archive`].
    pub async fn archive(&self, tree: &Tree, path: &GuestPath) -> Result<Archived, FilesError> {
        let answer = self.client.clone().archive(self.request(tree, path)).await;
        Ok(archived(answer.map_err(|status| said(&status))?.into_inner()))
    }

    /// Like `archive`, and also returns the bytes allocated to the files.
    pub async fn measured_archive(&self, tree: &Tree, path: &GuestPath) -> Result<(u64, Archived), FilesError> {
        let request = v1::ListFilesRequest {
            room: true,
            ..self.request(tree, path)
        };
        let answer = self.client.clone().archive(request).await;
        let mut pieces = answer.map_err(|status| said(&status))?.into_inner();
        let first = pieces.message().await.map_err(|status| said(&status))?;
        Ok((first.unwrap_or_default().room, archived(pieces)))
    }
}

fn archived(pieces: Streaming<v1::ArchivePiece>) -> Archived {
    let data = pieces.map_ok(|piece| piece.data);
    // An older worker does not filter out the files that only Windows can read.
    sieved(data.map_err(|status| said(&status)).boxed(), OmissionReport::Error)
}

fn entries(found: Streaming<v1::FilesFound>) -> Entries {
    let entry = |file: v1::FileFound| Entry {
        path: GuestPath::found(&file.path),
        kind: file.kind().unwrap_or(FileKind::Special),
        mode: file.mode,
        owner: file.owner,
        group: file.group,
        links: file.links,
        size: file.size,
        allocated: file.allocated,
        modified: (file.modified, file.modified_nanos),
        target: file.target.to_vec(),
    };
    let entries = found.map_ok(move |found| found.files.into_iter().map(entry).collect());
    entries.map_err(|status| said(&status)).boxed()
}
