//! Finds the segments in which a target differs from a point, before anything is written.
//!
//! The node above a leaf has the fingerprint of its segment. If the target has the same one, nothing of that segment is read from the store, and none of its chunks is named.
//! Whoever has a key that only reads, or a recipe without that fingerprint, compares the chunks.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tresor_storage::bounds::{DISKS_AT_ONCE, GRAIN, SEGMENT};
use tresor_storage::chunk::{Fingerprinter, IdKeys, is_zero};
use tresor_storage::recipe::{Child, Entry, NodeSource, Root, Tree};
use tresor_storage::vault::VaultReader;

use super::RestoreRequest;
use super::place::Placed;
use crate::blocking::lock;
use crate::cores::Cores;
use crate::error::WorkerError;
use crate::source::{self, SourceSpec, buffer};

/// Segments that are read from the target at once.
const SEGMENTS_AT_ONCE: usize = 16;
/// Segments of a disk that a plan compares, at most: 1 GiB.
const SAMPLES: u64 = 256;

/// Which segments differ.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Differences {
    differs: Vec<bool>,
    /// Bytes of the others that the point has data for.
    pub(super) bytes_equal: u64,
}

impl Differences {
    pub(super) fn has(&self, segment: u64) -> bool {
        self.differs.get(segment as usize).is_none_or(|differs| *differs)
    }

    /// The most that will be written.
    pub(super) fn bytes(&self) -> u64 {
        self.differs.iter().filter(|differs| **differs).count() as u64 * SEGMENT
    }
}

/// What a look at some segments of a target has found.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Sample {
    /// How many differ.
    pub(super) differ: u64,
    /// How many were compared.
    pub(super) seen: u64,
    /// How long that took.
    pub(super) took: Duration,
}

struct Comparison {
    tree: Tree,
    prints: Option<Fingerprinter>,
    ids: IdKeys,
    size: u64,
    cores: Arc<Cores>,
    /// Fresh memory costs as much as a read.
    buffers: Mutex<Vec<BytesMut>>,
}

/// How a segment of the target stands to the point's.
enum Found {
    Differs,
    /// With so many bytes of data.
    Equal(u64),
}

/// Reads all of a target. Counts what is equal as done.
///
/// # Errors
/// Those of the target. Of the recipe, only what is no damage: a damaged segment differs, and whoever restores it says so.
pub(super) async fn differences(
    reader: &Arc<VaultReader>,
    request: &RestoreRequest,
    cores: Arc<Cores>,
) -> Result<Differences, WorkerError> {
    let comparison = Comparison::new(reader, request.root, cores);
    let mut all = Differences::default();
    let compared = stream::iter(0..request.root.segments())
        .map(|segment| comparison.segment(request, segment))
        .buffered(SEGMENTS_AT_ONCE / request.side_by_side.clamp(1, DISKS_AT_ONCE));
    let mut compared = std::pin::pin!(compared);
    while let Some((length, found)) = compared.try_next().await? {
        all.differs.push(matches!(found, Found::Differs));
        if let Found::Equal(data) = found {
            all.bytes_equal += data;
            request.progress.add_done(length);
        }
    }
    Ok(all)
}

/// Compares segments all over the disk at a target until a moment, for a plan. All of a small disk are compared.
///
/// # Errors
/// As for [`differences`].
pub(super) async fn sample(
    reader: &Arc<VaultReader>,
    placed: &Placed<'_>,
    until: Instant,
) -> Result<Sample, WorkerError> {
    let failed = |source| WorkerError::Source {
        disk: placed.disk.name.clone(),
        source,
    };
    let root = placed.disk.root;
    let comparison = Comparison::new(reader, root, Arc::new(Cores::new(1)?));
    let spec = SourceSpec {
        format: Some(placed.target.format),
        ..SourceSpec::new(&placed.target.path)
    };
    let target = Box::pin(source::open(&spec)).await.map_err(failed)?;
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
        found.differ += u64::from(matches!(judged, Found::Differs));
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

    async fn segment(&self, request: &RestoreRequest, segment: u64) -> Result<(u64, Found), WorkerError> {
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
        Ok((length, found))
    }

    /// Compares what a target has in a segment. Gives the buffer back, unless that is damaged in the vault.
    async fn judge(&self, segment: u64, mut there: BytesMut) -> Result<(Found, Option<BytesMut>), WorkerError> {
        there.resize(there.len().next_multiple_of(GRAIN as usize), 0);
        let child = match self.tree.child(0, segment).await {
            Err(error) if error.is_lost() => return Ok((Found::Differs, None)),
            child => child?,
        };
        let (is_equal, there) = match (child, &self.prints) {
            (None, _) => self.cores.run(move || (is_zero(&there), there)).await,
            (Some(Child { print: Some(print), .. }), Some(prints)) => {
                let prints = prints.clone();
                self.cores.run(move || (prints.of(&there) == print, there)).await
            }
            (Some(child), _) => {
                let leaf = match self.tree.read_leaf(segment, child).await {
                    Err(error) if error.is_lost() => return Ok((Found::Differs, None)),
                    leaf => leaf?,
                };
                let ids = self.ids.clone();
                self.cores
                    .run(move || (is_like(&ids, &leaf.entries, &there), there))
                    .await
            }
        };
        let data = if child.is_some() { self.length(segment) } else { 0 };
        let found = if is_equal { Found::Equal(data) } else { Found::Differs };
        Ok((found, Some(there)))
    }
}

/// Whether a segment has these entries.
fn is_like(ids: &IdKeys, entries: &[Entry], segment: &[u8]) -> bool {
    let mut rest = segment;
    entries.iter().all(|entry| {
        let length = entry.grains() as usize * GRAIN as usize;
        let Some((part, more)) = rest.split_at_checked(length) else {
            return false;
        };
        rest = more;
        match entry {
            Entry::Hole { .. } => is_zero(part),
            Entry::Chunk { id, .. } => ids.chunk(part) == *id,
        }
    })
}
