//! Serves the calls of `parts.proto` to other workers.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use tracing::Instrument as _;
use tresor_proto::v1;
use tresor_proto::v1::parts_server::Parts;
use tresor_storage::backend::AttemptPlacement;
use tresor_storage::index::IndexSession;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::WorkerId;
use tresor_worker_disk::source;
use tresor_worker_host::progress::{Progress, ProgressSnapshot};
use tresor_worker_lease::paths::source_spec;
use tresor_worker_lease::port::LeaseVault;
use tresor_worker_lease::revoked::{Revoked, refused};
use tresor_worker_pipeline::backup::{
    self, BackupDisk, Changes, RangeEngine, RangeRequest, RangeResult, Shares, Steering,
};
use tresor_worker_pipeline::limits::paced_source;

use super::limited;
use super::permits::RangePermit;
use super::wire::{self, LEAVES};
use crate::slots::peers::Peers;
use crate::slots::view::SlotMapWatch;
use crate::slots::{Routed, SharedResources, SlotReliance};

/// Interval of progress reports to the caller.
const TELL: Duration = Duration::from_secs(2);
/// Most messages queued for sending.
const PIECES: usize = 4;

#[derive(Clone)]
pub(crate) struct RangeService {
    pub works: SharedResources,
    pub(crate) peers: Arc<Peers>,
    pub(crate) views: SlotMapWatch,
    pub(crate) callers: Revoked,
}

#[tonic::async_trait]
impl Parts for RangeService {
    type ReadStream = BoxStream<'static, Result<v1::PartPiece, Status>>;

    async fn read(&self, request: Request<v1::PartReadRequest>) -> Result<Response<Self::ReadStream>, Status> {
        let (caller, message) = self.callers.check_who(request)?;
        let Some(seat) = self.works.desk.take() else {
            return Err(refused("busy", "this worker is at its limit of concurrent jobs"));
        };
        let (to, pieces) = mpsc::channel(PIECES);
        let service = self.clone();
        let span = tracing::info_span!("range", first = message.first, segments = message.count);
        tokio::spawn(
            async move {
                // Stop reading when the caller disconnects.
                let gone = to.clone();
                let done = tokio::select! {
                    done = Box::pin(serve(&service, caller, message, &seat, &to)) => done,
                    () = gone.closed() => return,
                };
                if let Err(status) = done {
                    tracing::warn!(why = status.message(), "could not read a range");
                    let _ = to.send(Err(status)).await;
                }
            }
            .instrument(span),
        );
        Ok(Response::new(ReceiverStream::new(pieces).boxed()))
    }
}

type Pieces = mpsc::Sender<Result<v1::PartPiece, Status>>;

async fn serve(
    service: &RangeService,
    caller: WorkerId,
    message: v1::PartReadRequest,
    seat: &RangePermit,
    to: &Pieces,
) -> Result<(), Status> {
    let progress = Arc::new(Progress::default());
    let telling = tell(Arc::clone(&progress), to);
    let (made, stands, placed) = tokio::select! {
        made = Box::pin(read(service, caller, message, seat, Arc::clone(&progress))) => made?,
        never = telling => match never {},
    };
    let mut pieces: Vec<v1::part_piece::Piece> = made
        .leaves
        .chunks(LEAVES)
        .map(|some| v1::part_piece::Piece::Leaves(wire::leaves(some)))
        .collect();
    let end = wire::end((&made.counts, made.live), &stands, placed.as_ref());
    pieces.push(v1::part_piece::Piece::End(end));
    let mut pieces = stream::iter(pieces);
    while let Some(piece) = pieces.next().await {
        // The worker that asked may be gone, and then nobody needs the answer.
        let _ = to.send(Ok(v1::PartPiece { piece: Some(piece) })).await;
    }
    Ok(())
}

/// Reports progress periodically, forever.
async fn tell(progress: Arc<Progress>, to: &Pieces) -> std::convert::Infallible {
    let mut before = ProgressSnapshot::default();
    loop {
        tokio::time::sleep(TELL).await;
        let now = progress.snapshot();
        let piece = v1::part_piece::Piece::Progress(v1::PartProgress {
            bytes_done: now.bytes_done - before.bytes_done,
            bytes_read: now.bytes_read - before.bytes_read,
            bytes_new: now.bytes_new - before.bytes_new,
            bytes_stored: now.bytes_stored - before.bytes_stored,
        });
        before = now;
        let _ = to.send(Ok(v1::PartPiece { piece: Some(piece) })).await;
    }
}

async fn read(
    service: &RangeService,
    caller: WorkerId,
    message: v1::PartReadRequest,
    seat: &RangePermit,
    progress: Arc<Progress>,
) -> Result<(RangeResult, SlotReliance, Option<AttemptPlacement>), Status> {
    let failed = |error: &dyn std::error::Error| refused("retry", chain(error));
    let segments = wire::segments_of(&message)?;
    let id = wire::lease_of(message.lease)?;
    let view = service.views.clone().latest();
    let Some(life) = view.life else {
        return Err(refused("retry", "this worker is not registered"));
    };
    // ◆ Ask the coordinators which disk and vault are allowed: the caller must hold that lease, and the disk must be in it.
    let works = &service.works;
    let told = works.coordinator.lease_of(life, id, caller).await;
    let told = told.map_err(|error| failed(&error))?;
    let session = IndexSession {
        cluster: told.claim.cluster,
        session: told.session,
        start_epoch: told.start_epoch,
    };
    let listed = works.coordinator.helper_vaults(life, id, caller).await;
    let vaults = listed.map_err(|error| failed(&error))?.vaults;
    let lease = vaults
        .into_iter()
        .find(|vault| vault.id == told.vault && vault.claim == Some(told.claim));
    let Some(lease) = lease else {
        return Err(refused("retry", "this worker does not know the vault under that claim"));
    };
    let lease = LeaseVault {
        stores: told.stores,
        ..lease
    };
    let work = told
        .work
        .ok_or_else(|| refused("invalid", "this lease backs nothing up"))?;
    let disk = work.disks.iter().find(|disk| disk.name == message.disk);
    let disk = disk.ok_or_else(|| refused("invalid", format!("the item has no disk {:?}", message.disk)))?;
    let spec = source_spec(&disk.path, &disk.format, work.allow_live, work.allow_backing)
        .map_err(|error| refused("invalid", chain(&error)))?;
    let source = source::open(&spec).await.map_err(|error| failed(&error))?;
    if source.size() != message.size {
        let why = format!("{} has {} bytes here, not {}", disk.path, source.size(), message.size);
        return Err(refused("invalid", why));
    }
    // Hold this while reading, so that this worker gets a share of the limits, although another worker has the job.
    let limits = &works.vaults.limits;
    let paces = [limits.disks(), limits.pace(id.job, &lease.url)];
    let parent = message.parent;
    let making = async {
        let [disks, _] = &paces;
        let source = paced_source(source, disks.clone());
        let opened = Box::pin(
            works
                .vaults
                .open_for((id.job, tresor_vocabulary::values::TrafficTask::Backup), &lease),
        )
        .await
        .map_err(|error| failed(&error))?;
        let vault = &opened.vault;
        let parent = parent
            .map(|parent| wire::parent_of(parent, &vault.ids, vault.profile))
            .transpose()?;
        let routed = Routed::new(
            vault.id,
            session.cluster,
            Arc::clone(&service.peers),
            service.views.clone(),
        );
        let index = opened.to_rely_on(Arc::new(routed.clone()));
        let engine = RangeEngine {
            vault: Arc::clone(vault),
            reader: opened.reader(Some(Arc::clone(&index))),
            index,
            shares: Arc::new(routed.clone()) as Arc<dyn Shares>,
            damage: Arc::clone(&opened.damage),
        };
        let request = RangeRequest {
            disk: BackupDisk {
                follows: None,
                sector_size: None,
                name: disk.name.clone(),
                source,
                changes: Changes::Unknown,
            },
            parent,
            segments,
            session,
            allow_live: work.allow_live,
            effort: works.effort,
        };
        let steering = Steering {
            progress,
            cancel: seat.cancel.clone(),
        };
        let made = Box::pin(backup::run_range(&engine, request, steering))
            .await
            .map_err(|error| failed(&error))?;
        let placed = vault.copies().map(|copies| copies.placed());
        Ok::<_, Status>((made, routed.stands_on(), placed))
    };
    let made = tokio::select! {
        made = Box::pin(making) => made,
        () = limited::stand_still(&paces) => Err(refused("busy", "a limit has allowed no transfer here for a minute")),
    };
    limited::keep_for_next(paces);
    made
}
