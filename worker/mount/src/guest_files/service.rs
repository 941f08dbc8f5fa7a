//! Serves `files.proto` to clients with a ticket.

use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{StreamExt as _, stream};
use tonic::{Request, Response, Status};
use tresor_proto::v1::files_server::Files;
use tresor_proto::v1::{self, ErrorInfo};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::escaped::escaped;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::JobId;
use zeroize::Zeroizing;

use super::archive::filter::OmissionReport;
use super::open_points::{BrowseSession, FileAccess, PointRegistry, RunningImage};
use super::{Entry, FilesError, GuestPath, Tree, Volume};

/// Most passphrases in one call.
const PASSPHRASES_MAX: usize = 16;

#[derive(Clone)]
pub struct FilesService {
    pub desk: PointRegistry,
}

/// The error's `field` if the job does not have its point open.
pub(super) const JOB: &str = "job";

fn refused(kind: Kind, message: impl Into<String>, hint: &str) -> Status {
    ErrorInfo {
        kind: kind.word().to_owned(),
        hint: hint.to_owned(),
        ..Default::default()
    }
    .into_status(message)
}

impl From<FilesError> for Status {
    fn from(error: FilesError) -> Self {
        let info = ErrorInfo {
            kind: error.kind().word().to_owned(),
            hint: error.hint().unwrap_or_default().to_owned(),
            // This field tells the caller that it may retry soon.
            field: String::from(if matches!(error, FilesError::NotOpen) { JOB } else { "" }),
            ..Default::default()
        };
        info.into_status(chain(&error))
    }
}

fn tree(volume: String) -> Tree {
    match volume.is_empty() {
        true => Tree::Machine,
        false => Tree::Volume(volume),
    }
}

impl FilesService {
    /// Checks the ticket, records the access in the audit trail, and opens the point.
    async fn enter(
        &self,
        access: Option<v1::FilesAccess>,
        seen: impl FnOnce() -> FileAccess,
    ) -> Result<(Arc<BrowseSession>, RunningImage), Status> {
        let access = access.unwrap_or_default();
        // The job may not have reached this worker yet.
        let reading = self.desk.find(JobId(access.job));
        let reading = reading.ok_or(FilesError::NotOpen)?;
        let now_ms = jiff::Timestamp::now().as_millisecond().unsigned_abs();
        let ticket = reading.check(&access.ticket, now_ms);
        let ticket = ticket.map_err(|error| refused(Kind::Denied, error.to_string(), ""))?;
        if access.passphrases.len() > PASSPHRASES_MAX {
            return Err(refused(Kind::Invalid, "these are too many passphrases", ""));
        }
        // ◆ No data leave without an audit record. So write it first, and do not even open the point if that fails.
        let noted = reading.note(&ticket.by, seen()).await;
        noted.map_err(|(kind, why)| refused(kind, format!("could not write the audit trail: {why}"), ""))?;
        let passphrases = access.passphrases.iter().map(|word| Zeroizing::new(word.to_vec()));
        let opening = reading.open(&self.desk, passphrases.collect());
        let opened = reading.while_open(opening).await?;
        Ok((reading, opened))
    }
}

/// Streams results to the client while the point is open.
fn sent<T: Send + 'static, M: Send + 'static>(
    (reading, opened): (Arc<BrowseSession>, RunningImage),
    found: BoxStream<'static, Result<T, FilesError>>,
    message: fn(T) -> M,
) -> BoxStream<'static, Result<M, Status>> {
    let state = (reading, opened, found);
    let sent = stream::try_unfold(state, move |(reading, opened, mut found)| async move {
        let next = async { found.next().await.transpose() };
        let next = reading.while_open(next).await?;
        Ok::<_, Status>(next.map(|next| (message(next), (reading, opened, found))))
    });
    sent.boxed()
}

#[tonic::async_trait]
impl Files for FilesService {
    type ListStream = BoxStream<'static, Result<v1::FilesFound, Status>>;
    type FindStream = BoxStream<'static, Result<v1::FilesFound, Status>>;
    type ArchiveStream = BoxStream<'static, Result<v1::ArchivePiece, Status>>;
    type ContentsStream = BoxStream<'static, Result<v1::ArchivePiece, Status>>;

    async fn volumes(&self, request: Request<v1::FilesAccess>) -> Result<Response<v1::VolumesFound>, Status> {
        let entering = self.enter(Some(request.into_inner()), || {
            FileAccess::Names(String::from("its volumes"))
        });
        let (_, RunningImage { point, .. }) = Box::pin(entering).await?;
        Ok(Response::new(v1::VolumesFound {
            volumes: point.volumes().iter().map(volume).collect(),
            complaint: point.complaint().unwrap_or_default().to_owned(),
        }))
    }

    async fn list(&self, request: Request<v1::ListFilesRequest>) -> Result<Response<Self::ListStream>, Status> {
        let v1::ListFilesRequest {
            access, path, volume, ..
        } = request.into_inner();
        let path = GuestPath::parse(&path).map_err(FilesError::from)?;
        let tree = tree(volume);
        let entering = self.enter(access, || {
            FileAccess::Names(format!("the list of {}", named(&tree, &path)))
        });
        let there = Box::pin(entering).await?;
        let entries = there.0.while_open(there.1.point.list(&tree, &path)).await?;
        Ok(Response::new(sent(there, entries, files)))
    }

    async fn find(&self, request: Request<v1::FindFilesRequest>) -> Result<Response<Self::FindStream>, Status> {
        let v1::FindFilesRequest { access, pattern } = request.into_inner();
        let entering = self.enter(access, || {
            FileAccess::Names(format!("names like {}", escaped(&pattern)))
        });
        let there = Box::pin(entering).await?;
        let entries = there.0.while_open(there.1.point.find(&pattern)).await?;
        Ok(Response::new(sent(there, entries, files)))
    }

    async fn archive(&self, request: Request<v1::ListFilesRequest>) -> Result<Response<Self::ArchiveStream>, Status> {
        let v1::ListFilesRequest {
            access,
            path,
            volume,
            room,
            note,
        } = request.into_inner();
        let path = GuestPath::parse(&path).map_err(FilesError::from)?;
        let tree = tree(volume);
        let entering = self.enter(access, || FileAccess::Contents(named(&tree, &path)));
        let there = Box::pin(entering).await?;
        let mut first = None;
        if room {
            let measuring = there.1.point.room(&tree, &path);
            let room = there.0.while_open(measuring).await?;
            first = Some(Ok(v1::ArchivePiece {
                room,
                ..Default::default()
            }));
        }
        let telling = if note {
            OmissionReport::Note
        } else {
            OmissionReport::Error
        };
        let packing = there.1.point.archive_telling(&tree, &path, telling);
        let pieces = there.0.while_open(packing).await?;
        let pieces = sent(there, pieces, |data| v1::ArchivePiece { data, room: 0 });
        Ok(Response::new(stream::iter(first).chain(pieces).boxed()))
    }

    async fn contents(&self, request: Request<v1::ListFilesRequest>) -> Result<Response<Self::ContentsStream>, Status> {
        let v1::ListFilesRequest {
            access, path, volume, ..
        } = request.into_inner();
        let path = GuestPath::parse(&path).map_err(FilesError::from)?;
        let tree = tree(volume);
        let entering = self.enter(access, || FileAccess::Contents(named(&tree, &path)));
        let there = Box::pin(entering).await?;
        let pieces = there.0.while_open(there.1.point.contents(&tree, &path)).await?;
        Ok(Response::new(sent(there, pieces, |data| v1::ArchivePiece {
            data,
            room: 0,
        })))
    }
}

/// A path for the audit trail.
fn named(tree: &Tree, path: &GuestPath) -> String {
    match tree {
        Tree::Machine => path.to_string(),
        Tree::Volume(volume) => format!("{volume}:{path}"),
    }
}

fn volume(volume: &Volume) -> v1::VolumeFound {
    v1::VolumeFound {
        name: volume.name.clone(),
        format: volume.format.clone(),
        label: volume.label.clone(),
        mounted: volume.mounted.iter().map(|at| at.to_bytes().into()).collect(),
        locked: volume.is_locked,
        problem: volume.problem.clone().unwrap_or_default(),
    }
}

fn files(entries: Vec<Entry>) -> v1::FilesFound {
    let file = |entry: Entry| v1::FileFound {
        path: entry.path.to_bytes().into(),
        kind: entry.kind.word().to_owned(),
        mode: entry.mode,
        owner: entry.owner,
        group: entry.group,
        links: entry.links,
        size: entry.size,
        allocated: entry.allocated,
        modified: entry.modified.0,
        modified_nanos: entry.modified.1,
        target: entry.target.into(),
    };
    v1::FilesFound {
        files: entries.into_iter().map(file).collect(),
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use async_trait::async_trait;
    use tresor_proto::v1::files_client::FilesClient;
    use tresor_storage::backend::Memory;
    use tresor_storage::chunk::Profile;
    use tresor_storage::ids::{ClusterId, PartId, Writer};
    use tresor_storage::keys::Keyring;
    use tresor_storage::manifest::Manifest;
    use tresor_storage::vault::{Vault, VaultReader};
    use tresor_vocabulary::consistency::Consistency;
    use tresor_vocabulary::ids::{ItemId, PointId, SessionId, VaultId};

    use super::super::open_points::AccessAudit;
    use super::super::{Image, InProcessFiles};
    use super::*;

    /// An audit trail that cannot be written.
    struct Full;

    #[async_trait]
    impl AccessAudit for Full {
        async fn note(&self, _: PointId, _: &str, _: FileAccess) -> Result<(), (Kind, String)> {
            Err((Kind::Full, String::from("the disk is full")))
        }
    }

    /// A point without disks.
    fn point() -> Manifest {
        Manifest {
            vault: VaultId([0; 16]),
            item: ItemId([0; 16]),
            item_name: String::from("web"),
            point: PointId([0; 16]),
            writer: Writer {
                cluster: ClusterId(0),
                session: SessionId(0),
                part: PartId(0),
            },
            parent: None,
            time: String::new(),
            keep_until: None,
            consistency: Consistency::Crash,
            consistency_reason: String::new(),
            live: false,
            disks: Vec::new(),
            attachments: Vec::new(),
            bytes_read: 0,
            bytes_new: 0,
            bytes_stored: 0,
            lineage: Default::default(),
        }
    }

    #[tokio::test]
    async fn nobody_gets_a_file_of_which_the_audit_trail_does_not_know() {
        let vault = Vault::new(
            VaultId([0; 16]),
            Profile::default(),
            Arc::new(Memory::new()),
            Keyring::generate(),
        );
        let reader = Arc::new(VaultReader::new(Arc::new(vault), None));
        let here = InProcessFiles::new(Arc::new(Full));
        // Nothing could be read with it, so a point that is opened gives another error.
        let image = Image {
            kernel: "none".into(),
            tools: "none".into(),
        };
        let access = here.open(reader, point(), image);
        let mut client = FilesClient::new(here.channel());
        let list = || v1::ListFilesRequest {
            access: Some(access.clone()),
            path: b"/etc/passwd".to_vec().into(),
            ..v1::ListFilesRequest::default()
        };
        let find = v1::FindFilesRequest {
            access: Some(access.clone()),
            pattern: b"*".to_vec().into(),
        };
        let answers = [
            client.volumes(access.clone()).await.map(drop),
            client.list(list()).await.map(drop),
            client.find(find).await.map(drop),
            client.archive(list()).await.map(drop),
            client.contents(list()).await.map(drop),
        ];
        for answer in answers {
            let refusal = answer.unwrap_err();
            assert_eq!(ErrorInfo::of(&refusal).unwrap().kind(), Kind::Full, "{refusal}");
            assert!(refusal.message().contains("audit trail"), "{refusal}");
        }
    }
}
