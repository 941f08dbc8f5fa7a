//! Finds the segments in which a target differs from a point, before anything is written.
//!
//! A leaf's parent node has the segment's fingerprint. If the target's matches, the segment needs no store read and no chunk hashing.
//! With a read-only key, or a recipe without that fingerprint, the chunks are compared instead.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tresor_storage::bounds::{DISKS_AT_ONCE, GRAIN, SEGMENT};
use tresor_storage::chunk::{Fingerprinter, IdKeys, is_zero};
use tresor_storage::recipe::{Child, Entry, NodeSource, Root, Tree};
use tresor_storage::vault::VaultReader;
use tresor_worker_disk::sink::DiskAccess;
use tresor_worker_disk::source::buffer;
use tresor_worker_host::blocking::lock;

use super::RestoreRequest;
use super::place::{PlacedDisk, spec_of};
use crate::cores::Cores;
use crate::error::WorkerError;

/// Segments that are read from the target at once.
const SEGMENTS_AT_ONCE: usize = 16;
/// Most segments of a disk that a preview compares: 1 GiB.
const SAMPLES: u64 = 256;

/// Which segments differ.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Differences {
    segments: Vec<SegmentState>,
    /// Bytes of the equal segments in which the point has data.
    pub(super) bytes_equal: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SegmentState {
    Equal,
    Differs,
    /// Nothing was ever written there, so it reads as zeros.
    Unwritten,
}

impl Differences {
    pub(super) fn of(&self, segment: u64) -> SegmentState {
        let known = self.segments.get(segment as usize);
        known.copied().unwrap_or(SegmentState::Differs)
    }

    /// An upper bound of the bytes to write.
    pub(super) fn bytes(&self) -> u64 {
        let differing = self.segments.iter().filter(|state| **state != SegmentState::Equal);
        differing.count() as u64 * SEGMENT
    }
}

/// The state of a segment, if that is known without a read.
pub(super) type KnownState<'a> = &'a (dyn Fn(u64) -> Option<SegmentState> + Sync);

/// The result of comparing a sample of a target's segments.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Sample {
    pub(super) differ: u64,
    /// The number of segments compared.
    pub(super) seen: u64,
    pub(super) took: Duration,
}

struct Comparison {
    tree: Tree,
    prints: Option<Fingerprinter>,
    ids: IdKeys,
    size: u64,
    cores: Arc<Cores>,
    /// Reused, because a fresh buffer costs as much as a read.
    buffers: Mutex<Vec<BytesMut>>,
}

/// The result of comparing one segment.
enum SegmentMatch {
    Differs,
    /// Holds the segment's bytes of data.
    Equal(u64),
}

/// Compares the whole target, and counts equal segments as done. A segment with a damaged recipe differs, and its restore reports the damage.
// Boxed, so that this crate compiles it, and not each crate that awaits it.
#[inline(never)]
pub(super) fn differences<'a>(
    reader: &'a Arc<VaultReader>,
    request: &'a RestoreRequest,
    cores: Arc<Cores>,
) -> BoxFuture<'a, Result<Differences, WorkerError>> {
    differences_where(reader, request, cores, &|_| None)
}

/// As [`differences`], but reads only the segments whose state is not known.
#[inline(never)]
pub(super) fn differences_where<'a>(
    reader: &'a Arc<VaultReader>,
    request: &'a RestoreRequest,
    cores: Arc<Cores>,
    known: KnownState<'a>,
) -> BoxFuture<'a, Result<Differences, WorkerError>> {
    Box::pin(compare_segments(reader, request, cores, known))
}

async fn compare_segments(
    reader: &Arc<VaultReader>,
    request: &RestoreRequest,
    cores: Arc<Cores>,
    known: KnownState<'_>,
) -> Result<Differences, WorkerError> {
    let comparison = Comparison::new(reader, request.root, cores);
    let states = (0..request.root.segments()).map(|segment| known(segment).unwrap_or(SegmentState::Differs));
    let mut all = Differences {
        segments: states.collect(),
        bytes_equal: 0,
    };
    let unknown = Vec::from_iter((0..request.root.segments()).filter(|segment| known(*segment).is_none()));
    let compared = stream::iter(unknown)
        .map(|segment| comparison.segment(request, segment))
        .buffered(SEGMENTS_AT_ONCE / request.side_by_side.clamp(1, DISKS_AT_ONCE));
    let mut compared = std::pin::pin!(compared);
    while let Some((segment, found)) = compared.try_next().await? {
        if let SegmentMatch::Equal(data) = found {
            all.segments[segment as usize] = SegmentState::Equal;
            all.bytes_equal += data;
            request.progress.add_done(comparison.length(segment));
        }
    }
    Ok(all)
}

/// Whether an existing file has exactly the disk of the point. The file is only read, and one that does not open differs.
pub(super) async fn is_equal(
    reader: &Arc<VaultReader>,
    placed: &PlacedDisk<'_>,
    cores: Arc<Cores>,
) -> Result<bool, WorkerError> {
    let root = placed.disk.root;
    let (access, spec) = (DiskAccess::default(), spec_of(placed, false));
    let target = Box::pin(access.open_source(&spec)).await.ok();
    let Some(target) = target.filter(|target| target.size() == root.size) else {
        return Ok(false);
    };
    let comparison = Comparison::new(reader, root, cores);
    for segment in 0..root.segments() {
        let there = buffer(comparison.length(segment) as usize);
        let Ok(there) = target.read(segment * SEGMENT, there).await else {
            return Ok(false);
        };
        if matches!(comparison.judge(segment, there).await?, (SegmentMatch::Differs, _)) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Compares evenly spaced segments of a target until a deadline, for a preview. A small disk is compared in full.
pub(super) async fn sample(
    reader: &Arc<VaultReader>,
    (placed, access): (&PlacedDisk<'_>, &DiskAccess),
    until: Instant,
) -> Result<Sample, WorkerError> {
    let failed = |source| WorkerError::Source {
        disk: placed.disk.name.clone(),
        source,
    };
    let root = placed.disk.root;
    let comparison = Comparison::new(reader, root, Arc::new(Cores::new(1)?));
    let target = Box::pin(access.open_source(&spec_of(placed, false)))
        .await
        .map_err(failed)?;
    let (mut found, begun) = (Sample::default(), Instant::now());
    let step = root.segments().div_ceil(SAMPLES).max(1) as usize;
    for segment in (0..root.segments()).step_by(step) {
        if Instant::now() >= until {
            break;
        }
        let there = buffer(comparison.length(segment) as usize);
        let there = target.read(segment * SEGMENT, there).await.map_err(failed)?;
        let (judged, _) = comparison.judge(segment, there).await?;
        found.seen += 1;
        found.differ += u64::from(matches!(judged, SegmentMatch::Differs));
    }
    found.took = begun.elapsed();
    Ok(found)
}

impl Comparison {
    fn new(reader: &Arc<VaultReader>, root: Root, cores: Arc<Cores>) -> Self {
        let source: Arc<dyn NodeSource> = Arc::clone(reader) as _;
        let vault = reader.vault();
        Self {
            tree: Tree::new(root, vault.ids.clone(), source),
            prints: vault.fingerprinter().ok(),
            ids: vault.ids.clone(),
            size: root.size,
            cores,
            buffers: Mutex::default(),
        }
    }

    fn length(&self, segment: u64) -> u64 {
        (self.size - segment * SEGMENT).min(SEGMENT)
    }

    async fn segment(&self, request: &RestoreRequest, segment: u64) -> Result<(u64, SegmentMatch), WorkerError> {
        let length = self.length(segment);
        let kept = lock(&self.buffers).pop();
        let mut there = kept.unwrap_or_else(|| buffer(SEGMENT as usize));
        there.truncate(length as usize);
        let there = request.sink.read(segment * SEGMENT, there).await;
        let there = there.map_err(|source| WorkerError::sink(&request.disk, source))?;
        let (found, there) = self.judge(segment, there).await?;
        if let Some(mut there) = there.filter(|_| length == SEGMENT) {
            there.resize(SEGMENT as usize, 0);
            lock(&self.buffers).push(there);
        }
        Ok((segment, found))
    }

    /// Compares one segment of the target. Returns the buffer, unless the segment's recipe is damaged.
    async fn judge(&self, segment: u64, mut there: BytesMut) -> Result<(SegmentMatch, Option<BytesMut>), WorkerError> {
        there.resize(there.len().next_multiple_of(GRAIN as usize), 0);
        let child = match self.tree.child(0, segment).await {
            Err(error) if error.is_lost() => return Ok((SegmentMatch::Differs, None)),
            child => child?,
        };
        let (is_equal, there) = match (child, &self.prints) {
            (None, _) => self.cores.run(move || (is_zero(&there), there)).await,
            (Some(Child { print: Some(print), .. }), Some(prints)) => {
                let prints = prints.clone();
                self.cores.run(move || (prints.matches(print, &there), there)).await
            }
            (Some(child), _) => {
                let leaf = match self.tree.read_leaf(segment, child).await {
                    Err(error) if error.is_lost() => return Ok((SegmentMatch::Differs, None)),
                    leaf => leaf?,
                };
                let ids = self.ids.clone();
                self.cores
                    .run(move || (is_like(&ids, &leaf.entries, &there), there))
                    .await
            }
        };
        let data = if child.is_some() { self.length(segment) } else { 0 };
        let found = if is_equal {
            SegmentMatch::Equal(data)
        } else {
            SegmentMatch::Differs
        };
        Ok((found, Some(there)))
    }
}

/// Whether a segment's bytes match these entries.
fn is_like(ids: &IdKeys, entries: &[Entry], segment: &[u8]) -> bool {
    let mut rest = segment;
    entries.iter().all(|entry| {
        let length = entry.grains() as usize * GRAIN as usize;
        let Some((part, more)) = rest.split_at_checked(length) else {
            return false;
        };
        rest = more;
        match entry.part() {
            None => is_zero(part),
            // Less than a whole chunk never matches, and is written again.
            Some(stored) => ids.chunk(part) == stored.id,
        }
    })
}
