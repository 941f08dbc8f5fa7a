//! Restores the disks of a point concurrently, so that a stalled disk stops no other. It guarantees:
//! 1. All targets are open before anything is written. So an unsuitable target is reported before anything changes.
//! 2. No disk is finished before all are written and durable. Finishing only names the files or writes the edges of in-place disks, which is quick.
//!    So new files appear together, and a failed or interrupted restore leaves no files that block a retry.
//! 3. When it returns an error, no more writes reach any disk, and no unfinished file has its name.
//!    Only a resumable restore leaves partial files, and only if the cause may pass.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::join_all;
use futures::stream;
use futures::{StreamExt as _, TryStreamExt as _};
use tokio_util::sync::CancellationToken;
use tresor_storage::bounds::DISKS_AT_ONCE;
use tresor_storage::manifest::Manifest;
use tresor_storage::throttle::ThrottleChain;
use tresor_storage::vault::VaultReader;
use tresor_worker_disk::sink::{self, DiskAccess, DiskSink};
use tresor_worker_disk::source::DiskFormat;
use tresor_worker_disk::unfinished::UnfinishedDisks;
use tresor_worker_host::blocking::blocking;
use tresor_worker_host::progress::Progress;

use super::compare::{Differences, differences};
use super::in_place::{self, CloneReservations, InPlaceMode, InPlaceTarget, compare_again};
use super::pipeline::{Content, finish, settle, write};
use super::place::{Existing, PlacedDisk, open_target};
use super::resume::{self, PartialFiles, Resumption};
use super::{RestoreOutcome, RestoreRequest, space_check};
use crate::cores::Cores;
use crate::disk_attributes;
use crate::error::WorkerError;
use crate::limits::paced_sink;

#[derive(Debug)]
pub struct DisksRequest<'a> {
    pub point: &'a Manifest,
    pub disks: &'a [PlacedDisk<'a>],
    /// Lists in-place targets until they are complete.
    pub unfinished: &'a UnfinishedDisks,
    pub existing: Existing,
    /// If false, a damaged disk is not finished, but the others are.
    pub allow_damage: bool,
    pub merge_gap: u64,
    /// Cores that decode frames, for all disks together.
    pub cores: usize,
    /// Throttles the writes to all disks together.
    pub pace: ThrottleChain,
    pub progress: Arc<Progress>,
    pub cancel: CancellationToken,
}

/// Restores disks, [`DISKS_AT_ONCE`] at a time. The outcomes are in the order of the request.
/// `judge` is called after each phase with the disk's name and result. An error from it ends the restore.
///
/// The first disk's error is returned only after the others have stopped and their writes have completed.
/// If several disks were being finished, some may be complete.
pub async fn run_disks<E: From<WorkerError>>(
    reader: &Arc<VaultReader>,
    request: &DisksRequest<'_>,
    judge: impl Fn(&str, Result<RestoreOutcome, WorkerError>) -> Result<RestoreOutcome, E>,
) -> Result<Vec<RestoreOutcome>, E> {
    run_disks_into(reader, request, Vec::new(), judge).await
}

/// As [`run_disks`]. If `sinks` is not empty, it has a new, open target for each disk.
pub async fn run_disks_into<E: From<WorkerError>>(
    reader: &Arc<VaultReader>,
    request: &DisksRequest<'_>,
    sinks: Vec<Arc<dyn DiskSink>>,
    judge: impl Fn(&str, Result<RestoreOutcome, WorkerError>) -> Result<RestoreOutcome, E>,
) -> Result<Vec<RestoreOutcome>, E> {
    let access = vec![DiskAccess::default(); request.disks.len()];
    run_disks_with(reader, request, (&access, None), sinks, judge).await
}

/// As [`run_disks_into`]. `access` says for each disk how to open its target in place.
pub async fn run_disks_with<E: From<WorkerError>>(
    reader: &Arc<VaultReader>,
    request: &DisksRequest<'_>,
    (access, resumption): (&[DiskAccess], Option<Resumption<'_>>),
    mut sinks: Vec<Arc<dyn DiskSink>>,
    judge: impl Fn(&str, Result<RestoreOutcome, WorkerError>) -> Result<RestoreOutcome, E>,
) -> Result<Vec<RestoreOutcome>, E> {
    let may_pass = AtomicBool::new(false);
    let judge = |disk: &str, result: Result<RestoreOutcome, WorkerError>| {
        may_pass.store(result.as_ref().is_err_and(resume::may_pass), Ordering::Relaxed);
        judge(disk, result)
    };
    let mut partial = resumption.map(|_| PartialFiles::new(request.unfinished));
    let work = async {
        let mut complete = Vec::new();
        let is_repeated = resumption.is_some_and(|resumption| resumption.is_repeated);
        if is_repeated && request.existing == Existing::Refuse && sinks.is_empty() {
            complete = Box::pin(complete_disks(reader, request, &judge)).await?;
        }
        let rest = Vec::from_iter(request.disks.iter().enumerate().filter_map(|(at, placed)| {
            let is_complete = complete.iter().any(|(done, _)| *done == at);
            (!is_complete).then(|| placed.clone())
        }));
        let request = DisksRequest {
            disks: &rest,
            pace: request.pace.clone(),
            progress: Arc::clone(&request.progress),
            cancel: request.cancel.clone(),
            ..*request
        };
        let mut outcomes = restore(reader, &request, access, (&mut sinks, partial.as_mut()), &judge).await?;
        for (at, outcome) in complete {
            outcomes.insert(at, outcome);
        }
        Ok(outcomes)
    };
    let restored = tokio::select! {
        restored = Box::pin(work) => restored,
        () = request.cancel.cancelled() => {
            may_pass.store(true, Ordering::Relaxed);
            Err(WorkerError::Interrupted.into())
        }
    };
    if restored.is_err() {
        // Do this before reporting the error. The next attempt, here or elsewhere, must not race with a late write of this one.
        join_all(sinks.iter().map(|sink| sink.abandon())).await;
    }
    if let Some((partial, resumption)) = partial.zip(resumption) {
        let keeps = restored.is_err() && may_pass.into_inner() && !(resumption.is_cancelled)();
        let has_written = request.progress.snapshot().bytes_read > 0;
        partial.close(&sinks, keeps, has_written).await;
    }
    restored
}

/// The disks whose files an earlier attempt has completed, by their index.
async fn complete_disks<E: From<WorkerError>>(
    reader: &Arc<VaultReader>,
    request: &DisksRequest<'_>,
    judge: &impl Fn(&str, Result<RestoreOutcome, WorkerError>) -> Result<RestoreOutcome, E>,
) -> Result<Vec<(usize, RestoreOutcome)>, E> {
    let mut complete = Vec::new();
    for (at, placed) in request.disks.iter().enumerate().filter(|(_, placed)| placed.exists) {
        let accepted = resume::accept_complete(reader, placed, Arc::new(Cores::new(1)?)).await;
        complete.push((at, judge(&placed.disk.name, accepted)?));
    }
    Ok(complete)
}

/// A disk with its open target.
struct Disk {
    request: RestoreRequest,
    /// Set for an in-place restore.
    in_place: Option<(InPlaceTarget, Arc<Differences>)>,
    /// Says which attributes of the disk its target lacks.
    warning: Option<String>,
}

impl Disk {
    /// Whether the target already matches the point.
    fn is_there(&self) -> bool {
        let in_place = self.in_place.as_ref();
        in_place.is_some_and(|(opened, differences)| opened.is_same(differences))
    }
}

async fn restore<E: From<WorkerError>>(
    reader: &Arc<VaultReader>,
    request: &DisksRequest<'_>,
    access: &[DiskAccess],
    (sinks, mut partial): (&mut Vec<Arc<dyn DiskSink>>, Option<&mut PartialFiles>),
    judge: &impl Fn(&str, Result<RestoreOutcome, WorkerError>) -> Result<RestoreOutcome, E>,
) -> Result<Vec<RestoreOutcome>, E> {
    let sizes = request.disks.iter().map(|placed| placed.disk.root.size);
    request.progress.set_total(sizes.sum());
    let mut opened = Vec::new();
    let files = &request.disks[sinks.len()..];
    for (placed, access) in files.iter().zip(&access[sinks.len()..]) {
        let target = match request.existing {
            Existing::InPlace => {
                let found = in_place::open(
                    (placed, access),
                    (&reader.vault().ids, request.point, request.unfinished),
                    InPlaceMode::Beside,
                )
                .await;
                found.map(|found| {
                    let sink = Arc::clone(&found.sink);
                    opened.push(found);
                    sink
                })
            }
            // ◆ A device cannot be renamed into place when complete. So it is guarded too, and cannot boot before it is complete.
            Existing::Overwrite if is_raw_device(placed) => in_place::open(
                (placed, access),
                (&reader.vault().ids, request.point, request.unfinished),
                InPlaceMode::Itself,
            )
            .await
            .map(|found| found.sink),
            existing => match &mut partial {
                Some(partial) => partial.open(sinks.len(), placed, existing).await,
                None => open_target(placed, existing).await,
            },
        };
        let target = target.map(|sink| sinks.push(paced_sink(sink, request.pace.clone())));
        judge(&placed.disk.name, target.map(|()| RestoreOutcome::default()))?;
    }
    if let Some((disk, source)) = Box::pin(space_check::lacking(reader, files, request.existing)).await {
        judge(&disk.clone(), Err(WorkerError::Sink { disk, source }))?;
    }
    let cores = Arc::new(Cores::new(request.cores)?);
    let disks = request.disks.iter().zip(sinks.iter());
    let mut disks: Vec<Disk> = disks
        .map(|(placed, sink)| Disk {
            request: of_disk(request, placed, sink),
            in_place: None,
            warning: None,
        })
        .collect();
    if request.existing == Existing::InPlace {
        Box::pin(compare(
            reader,
            (request, access),
            (&mut disks, sinks),
            opened,
            &cores,
            judge,
        ))
        .await?;
    } else {
        Box::pin(set_attributes(reader, request, &mut disks)).await;
    }

    let (pending, partial) = (&Arc::default(), partial.as_deref());
    let writes = disks.iter().enumerate().map(|(at, disk)| {
        let cores = Arc::clone(&cores);
        async move {
            let content = Content {
                differences: disk.in_place.as_ref().map(|(_, differences)| Arc::clone(differences)),
                adopted: None,
            };
            let written = match partial.map_or(&[][..], |partial| partial.adopted(at)) {
                [] => write(reader, &disk.request, cores, pending, content).await,
                ranges => Box::pin(resume::write_rest(reader, &disk.request, cores, pending, ranges)).await,
            };
            judge(&disk.request.disk, written).map(|outcome| (at, outcome))
        }
    });
    let writes: Vec<_> = writes.collect();
    // Do not wait in the order of the disks: the first error ends everything, whichever disk has it.
    let written = stream::iter(writes).buffer_unordered(DISKS_AT_ONCE);
    let mut written: Vec<(usize, RestoreOutcome)> = written.try_collect().await?;
    written.sort_by_key(|(at, _)| *at);

    let changed = disks.iter().zip(&written).filter(|(disk, _)| !disk.is_there());
    let settles = changed.map(|(disk, (_, outcome))| async move {
        let settled = settle(&disk.request, outcome).await;
        judge(&disk.request.disk, settled.map(|()| outcome.clone())).map(drop)
    });
    let settles: Vec<_> = settles.collect();
    let settled = stream::iter(settles).buffer_unordered(DISKS_AT_ONCE);
    settled.try_collect::<()>().await?;

    let finishes = disks
        .iter()
        .zip(written)
        .zip(request.disks)
        .map(|((disk, (_, mut outcome)), placed)| async move {
            let finished = match disk.in_place.as_ref().filter(|_| disk.is_there()) {
                Some((target, _)) => target.leave(placed).await,
                None => finish(&disk.request, &outcome).await,
            };
            outcome.warnings = disk.request.sink.warnings();
            outcome.warnings.extend(disk.warning.clone());
            judge(&disk.request.disk, finished.map(|()| outcome))
        });
    let finishes: Vec<_> = finishes.collect();
    let outcomes: Vec<RestoreOutcome> = stream::iter(finishes).buffered(DISKS_AT_ONCE).try_collect().await?;
    forget(request, &outcomes).await;
    Ok(outcomes)
}

async fn set_attributes(reader: &VaultReader, request: &DisksRequest<'_>, disks: &mut [Disk]) {
    for (disk, placed) in disks.iter_mut().zip(request.disks) {
        let warning = disk_attributes::restore(reader, request.point, placed, disk.request.sink.as_ref()).await;
        disk.warning = warning.inspect(|warning| tracing::warn!("{warning}"));
    }
}

fn is_raw_device(placed: &PlacedDisk<'_>) -> bool {
    placed.target.format == DiskFormat::Raw && sink::is_device(&placed.target.path)
}

/// Compares each disk. If the free space does not cover a clone's differences, switches to writing the disk directly.
async fn compare<E: From<WorkerError>>(
    reader: &Arc<VaultReader>,
    (request, access): (&DisksRequest<'_>, &[DiskAccess]),
    (disks, sinks): (&mut [Disk], &mut [Arc<dyn DiskSink>]),
    opened: Vec<InPlaceTarget>,
    cores: &Arc<Cores>,
    judge: &impl Fn(&str, Result<RestoreOutcome, WorkerError>) -> Result<RestoreOutcome, E>,
) -> Result<(), E> {
    let compares = disks.iter().map(|disk| async move {
        let compared = differences(reader, &disk.request, Arc::clone(cores)).await;
        compared.map_err(|error| (disk.request.disk.clone(), error))
    });
    let compares: Vec<_> = compares.collect();
    let compared = stream::iter(compares).buffered(DISKS_AT_ONCE);
    let compared: Vec<Differences> = match compared.try_collect().await {
        Ok(compared) => compared,
        Err((disk, error)) => return judge(&disk, Err(error)).map(drop),
    };
    let mut promised = CloneReservations::default();
    for (at, (mut opened, mut found)) in opened.into_iter().zip(compared).enumerate() {
        let (placed, access) = (&request.disks[at], &access[at]);
        if opened.is_clone && !promised.takes(&placed.target.path, found.bytes()).await {
            sinks[at].abandon().await;
            let again = async {
                let opened = in_place::open(
                    (placed, access),
                    (&reader.vault().ids, request.point, request.unfinished),
                    InPlaceMode::Itself,
                )
                .await?;
                sinks[at] = paced_sink(Arc::clone(&opened.sink), request.pace.clone());
                disks[at].request.sink = Arc::clone(&sinks[at]);
                let found = compare_again(reader, &disks[at].request, Arc::clone(cores)).await?;
                Ok::<_, WorkerError>((opened, found))
            };
            match again.await {
                Ok(again) => (opened, found) = again,
                Err(error) => return judge(&placed.disk.name, Err(error)).map(drop),
            }
        }
        disks[at].in_place = Some((opened, Arc::new(found)));
    }
    Ok(())
}

/// Removes completed disks from the list of unfinished disks.
async fn forget(request: &DisksRequest<'_>, outcomes: &[RestoreOutcome]) {
    let complete = request.disks.iter().zip(outcomes);
    let complete = complete.filter(|(_, outcome)| outcome.damage.is_empty() || request.allow_damage);
    let paths = complete.filter_map(|(placed, _)| std::path::absolute(&placed.target.path).ok());
    let (paths, list): (Vec<PathBuf>, _) = (paths.collect(), request.unfinished.clone());
    blocking(move || paths.iter().for_each(|path| list.leave(path))).await;
}

fn of_disk(request: &DisksRequest<'_>, placed: &PlacedDisk<'_>, sink: &Arc<dyn DiskSink>) -> RestoreRequest {
    RestoreRequest {
        disk: placed.disk.name.clone(),
        root: placed.disk.root,
        sink: Arc::clone(sink),
        in_place: request.existing == Existing::InPlace,
        allow_damage: request.allow_damage,
        merge_gap: request.merge_gap,
        cores: request.cores,
        side_by_side: request.disks.len().min(DISKS_AT_ONCE),
        progress: Arc::clone(&request.progress),
        cancel: request.cancel.clone(),
    }
}
