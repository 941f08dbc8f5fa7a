//! Reads the disks of an item concurrently. Each is read in order, and none waits for another.

use std::ops::Range;
use std::sync::Arc;

use futures::future::ready;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _, TryStreamExt as _};
use tokio::sync::Semaphore;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;
use tresor_storage::bounds::{DISKS_AT_ONCE, SEGMENT};
use tresor_storage::tasks::finished;
use tresor_vocabulary::counts::Counts;
use tresor_worker_disk::source::{DiskSource, SourceError};
use tresor_worker_host::extent::Extent;

use super::deferred::Deferrals;
use super::flight::Flight;
use super::frames::{Frames, PackerGone};
use super::plan::{Planned, SegmentAction, join_holes, plan_changed, plan_read};
use super::ranges::{Next, Ranges};
use super::segment::DiskContext;
use super::step::Step;
use super::unfinished::UnfinishedCheck;
use crate::error::WorkerError;

/// Segments planned at once: one query for allocated extents per GiB.
const WINDOW: u64 = 256;
/// Unchanged segments that may wait between those being read. They hold no data.
const INHERITED_AHEAD: usize = 256;

pub(super) enum ReadError {
    Worker(Box<WorkerError>),
    PackerGone,
}

impl From<PackerGone> for ReadError {
    fn from(_: PackerGone) -> Self {
        Self::PackerGone
    }
}

impl From<WorkerError> for ReadError {
    fn from(error: WorkerError) -> Self {
        Self::Worker(Box::new(error))
    }
}

/// A disk's next step, with the cost of reading it.
struct Read {
    step: Step,
    /// The segments that were read locally for this step.
    segments: Range<u64>,
    /// The segment's flight number. Only segments that are looked up need one.
    number: Option<u64>,
    counts: Counts,
}

impl Read {
    fn nothing(step: Step) -> Self {
        Self {
            step,
            segments: 0..0,
            number: None,
            counts: Counts::default(),
        }
    }
}

pub(super) struct Lane {
    pub(super) context: Arc<DiskContext>,
    /// What may have changed since the parent, if that is known.
    pub(super) changes: Option<Arc<[Extent]>>,
    pub(super) ranges: Arc<Ranges>,
    /// ◆ Nothing is read before this check. A restore that finishes meanwhile removes its mark, and earlier reads would mix old and new data.
    pub(super) look: Option<UnfinishedCheck>,
}

/// Each disk needs two segments of memory, so few cores read few disks. The second disk makes up for a slow one.
fn disks_at_once(cores: usize) -> usize {
    (cores / 2 + 1).clamp(2, DISKS_AT_ONCE)
}

/// Segments in flight per disk. The total is cores + 2: one on each core, one being read, and one waiting.
/// Each disk has at least two, so that a slow disk reads the next segment while one is being cut.
fn ahead(cores: usize, disks: usize) -> usize {
    let lanes = disks.clamp(1, disks_at_once(cores));
    (cores.max(1) + 2).div_ceil(lanes).max(2)
}

pub(super) async fn read_disks(
    lanes: &[Lane],
    cores: usize,
    frames: &mut Frames,
    counts: &mut Counts,
) -> Result<(), ReadError> {
    let ahead = ahead(cores, lanes.len());
    let flight = Arc::clone(&frames.flight);
    let each: Vec<BoxStream<'static, Result<(usize, Read), ReadError>>> = lanes
        .iter()
        .enumerate()
        .map(|(disk, lane)| {
            let steps = steps(lane, ahead, &flight);
            steps.map_ok(move |read| (disk, read)).boxed()
        })
        .collect();
    let mut steps = stream::iter(each).flatten_unordered(disks_at_once(cores));
    let mut deferrals: Vec<Deferrals> = lanes.iter().map(|_| Deferrals::default()).collect();
    while let Some(read) = steps.next().await {
        let (disk, read) = read?;
        let deferrals = &mut deferrals[disk];
        if matches!(read.step, Step::End) && !deferrals.is_empty() {
            // Wait for deferred chunks when nothing is left to read.
            continue;
        }
        *counts += read.counts;
        if let Some((key, leaf)) = frames.push(disk, read.number, read.step).await? {
            deferrals.add(read.segments.start, key, leaf);
        }
        if !read.segments.is_empty() {
            let context = &lanes[disk].context;
            deferrals.settle_far(context, frames, read.segments.end).await?;
        }
    }
    drop(steps);
    for (disk, (deferrals, lane)) in deferrals.iter_mut().zip(lanes).enumerate() {
        if !deferrals.is_empty() {
            deferrals.settle_all(&lane.context, frames).await?;
            frames.push(disk, None, Step::End).await?;
        }
        *counts += deferrals.counts;
    }
    Ok(frames.flush().await?)
}

/// The steps of one disk in order, both local and from helpers.
fn steps(lane: &Lane, ahead: usize, flight: &Arc<Flight>) -> BoxStream<'static, Result<Read, ReadError>> {
    let (context, changes) = (Arc::clone(&lane.context), lane.changes.clone());
    let flight = Arc::clone(flight);
    let begin = (Arc::clone(&lane.ranges), lane.look.clone());
    stream::unfold(begin, |(ranges, look)| async move {
        if let Some(look) = look {
            look.await;
        }
        let next = ranges.next().await;
        (!matches!(next, Next::End)).then_some((next, (ranges, None)))
    })
    .flat_map(move |next| match next {
        Next::Read(range) => segments(Arc::clone(&context), range, changes.clone(), ahead, Arc::clone(&flight)),
        Next::Made(leaves) => stream::once(ready(Ok(Read::nothing(Step::Made(leaves))))).boxed(),
        Next::End => stream::empty().boxed(),
    })
    .chain(stream::once(ready(Ok(Read::nothing(Step::End)))))
    .boxed()
}

/// Processes up to `ahead` segments of a range concurrently, and yields them in order.
///
/// Unchanged segments do not count. Otherwise scattered changes would be read one at a time, each after a request for its parent's leaf.
fn segments(
    context: Arc<DiskContext>,
    range: Range<u64>,
    changes: Option<Arc<[Extent]>>,
    ahead: usize,
    flight: Arc<Flight>,
) -> BoxStream<'static, Result<Read, ReadError>> {
    let planning = Arc::clone(&context);
    let windows = range.clone().step_by(WINDOW as usize);
    let todos = stream::iter(windows).then(move |first| {
        let (context, changes) = (Arc::clone(&planning), changes.clone());
        let window = first..(first + WINDOW).min(range.end);
        async move {
            let parent_size = context.parent.as_ref().map_or(0, |tree| tree.root().size);
            let planned = plan_window(&*context.source, parent_size, window, changes.as_deref()).await;
            let steps = planned.map_err(|source| context.source_error(source))?;
            Ok::<_, WorkerError>(stream::iter(steps.into_iter().map(Ok::<_, WorkerError>)))
        }
    });
    let (admitting, slots) = (Arc::clone(&context), Arc::new(Semaphore::new(ahead)));
    let admitted = todos.try_flatten().then(move |todo| {
        let (context, slots) = (Arc::clone(&admitting), Arc::clone(&slots));
        async move {
            let slot = match &todo {
                Ok(Planned::Segment(segment, SegmentAction::Inherit)) if context.can_inherit(*segment).await => None,
                _ => slots.acquire_owned().await.ok(),
            };
            (todo, slot)
        }
    });
    admitted
        .map(move |(todo, slot)| {
            let (segment, todo) = match todo {
                Ok(Planned::Segment(segment, todo)) => (segment, todo),
                Ok(Planned::Holes(segments)) => {
                    let read = Read::nothing(context.holes(&segments));
                    return ready((Ok(Read { segments, ..read }), slot)).left_future();
                }
                Err(error) => return ready((Err(ReadError::from(error)), slot)).left_future(),
            };
            let number = flight.start();
            let work = AbortOnDropHandle::new(tokio::spawn(Arc::clone(&context).run(segment, todo).in_current_span()));
            async move {
                let (step, counts) = finished(work.await).unwrap_or(Err(WorkerError::Interrupted))?;
                Ok(Read {
                    step,
                    segments: segment..segment + 1,
                    number: Some(number),
                    counts,
                })
            }
            .map(move |read| (read, slot))
            .right_future()
        })
        .buffered(ahead + INHERITED_AHEAD)
        // A segment keeps its slot while it waits for its turn, because it holds its data.
        .map(|(read, _slot)| read)
        .boxed()
}

async fn plan_window(
    source: &dyn DiskSource,
    parent_size: u64,
    window: Range<u64>,
    changes: Option<&[Extent]>,
) -> Result<Vec<Planned>, SourceError> {
    let size = source.size();
    let within = Extent::between(window.start * SEGMENT, (window.end * SEGMENT).min(size));
    let length = |segment: u64| (size - segment * SEGMENT).min(SEGMENT);
    let mut todos = Vec::with_capacity((window.end - window.start) as usize);
    let mut allocated = None;
    for segment in window {
        let planned = changes.and_then(|changed| plan_changed(changed, segment, length(segment), parent_size));
        let todo = match planned {
            Some(todo) => todo,
            None => {
                if allocated.is_none() {
                    allocated = Some(source.allocated(within).await?);
                }
                plan_read(allocated.as_deref().expect("just asked"), segment, length(segment))
            }
        };
        todos.push((segment, todo));
    }
    Ok(join_holes(todos))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use tresor_worker_disk::source::{self, SourceSpec};

    #[tokio::test]
    async fn a_gibibyte_with_nothing_in_it_is_one_step() {
        let disk = tempfile::NamedTempFile::new().unwrap();
        disk.as_file().set_len(4 * WINDOW * SEGMENT + 512).unwrap();
        let source = source::open(&SourceSpec::new(disk.path())).await.unwrap();
        for window in [0..WINDOW, 3 * WINDOW..4 * WINDOW, 4 * WINDOW..4 * WINDOW + 1] {
            let planned = plan_window(&*source, 0, window.clone(), None).await.unwrap();
            assert_eq!(planned, [Planned::Holes(window)]);
        }
    }

    #[test]
    fn a_disk_alone_has_two_segments_more_than_cores_in_work_and_many_disks_two_each() {
        assert_eq!(ahead(2, 1), 4);
        assert_eq!(ahead(16, 1), 18);
        assert_eq!(ahead(16, 3), 6);
        assert_eq!(ahead(2, 100), 2);
        assert_eq!(ahead(0, 0), 3);
        assert_eq!([1, 2, 4, 64].map(disks_at_once), [2, 2, 3, DISKS_AT_ONCE]);
    }
}
