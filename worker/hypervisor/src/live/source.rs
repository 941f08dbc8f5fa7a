//! A disk of a running machine as it was when the backup job began, read over the job's export.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::Mutex;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use tresor_storage::bounds::SEGMENT;
use tresor_storage::chunk::Fingerprinter;
use tresor_storage::recipe::{Child, Leaf, Tree, diff};
use tresor_vocabulary::causes::chain;
use tresor_worker_disk::sink::{self, SinkError};
use tresor_worker_disk::source::{DiskSource, NbdSource, SourceError, buffer};
use tresor_worker_host::blocking::{blocking, lock};
use tresor_worker_host::extent::{self, Extent};
use tresor_worker_nbd::{NbdClient, NbdError, NbdOptions};

use super::guard::steps::HANG_UP_MAX;
use super::trust::{UntrustedRanges, last_clean, windows};
use super::{LiveError, name};

/// NBD request timeout. The guest competes for the same disk.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout of a clean NBD disconnect. Then the connections are cut, because the guard does not wait long either.
const GOODBYE_MAX: Duration = Duration::from_secs(3);
const _: () = assert!(GOODBYE_MAX.as_millis() < HANG_UP_MAX.as_millis());
/// One sample is read while another is hashed.
const SAMPLES_AT_ONCE: usize = 2;

/// Connects to the export of a disk, which is named after its target.
pub async fn open(socket: &Path, target: &str, image: &str) -> Result<NbdSource, SourceError> {
    let options = NbdOptions {
        export: target.to_owned(),
        timeout: REQUEST_TIMEOUT,
        // ◆ QEMU takes the holes of RBD images from Ceph's fast-diff, which can be wrong.
        allocation: !image.starts_with("rbd:"),
        ..NbdOptions::default()
    };
    NbdSource::snapshot(socket, &options, Path::new(image)).await
}

/// The error for a socket that this process may not use. No retry helps then.
pub(super) fn denial(socket: &Path) -> Option<LiveError> {
    let group = socket.metadata().ok()?.gid();
    matches!(sink::check_writable(socket), Err(SinkError::Denied { .. })).then(|| LiveError::SocketDenied {
        socket: socket.to_owned(),
        group,
    })
}

/// Closes all connections, and waits until the server has done so, too.
///
/// ◆ The job must not end earlier. QEMU has crashed when its NBD server was stopped with a client connected.
pub async fn hang_up(source: &NbdSource) {
    source.client.disconnect_within(GOODBYE_MAX).await;
}

/// Reads a bitmap's dirty extents from its own export.
pub async fn read_bitmap(socket: &Path, export: &str, bitmap: &str) -> Result<Vec<Extent>, NbdError> {
    let context = name::context(bitmap);
    let options = NbdOptions {
        export: export.to_owned(),
        timeout: REQUEST_TIMEOUT,
        contexts: vec![context.clone()],
        ..NbdOptions::default()
    };
    let client = NbdClient::connect(socket, &options).await?;
    let marked = client.marked(&context, Extent::new(0, client.size())).await;
    client.disconnect_within(GOODBYE_MAX).await;
    marked
}

/// The ranges that an incremental backup must read.
#[derive(Debug)]
pub struct IncrementalRanges {
    /// The dirty extents, plus the clean ranges that are not trusted.
    pub extents: Vec<Extent>,
    /// The segments in which the parent point has data, in order.
    pub parents: Vec<u64>,
}

/// Extends the recorded changes by the untrusted clean ranges. `None` if the parent's recipe cannot be read.
pub async fn changes(
    recorded: &[Extent],
    disk: &dyn DiskSource,
    parent: &Tree,
) -> Result<Option<IncrementalRanges>, SourceError> {
    let mut suspicion = UntrustedRanges::default();
    let mut parents = Vec::new();
    for (window, segments) in windows(disk.size()) {
        let first = recorded.partition_point(|extent| extent.end() <= window.offset);
        let end = recorded.partition_point(|extent| extent.offset < window.end());
        let allocated = disk.allocated(window).await?;
        let known = parents.len();
        match parent.present(segments).await {
            Ok(found) => parents.extend(found.into_iter().map(|(segment, _)| segment)),
            Err(error) => {
                tracing::warn!(
                    image = %disk.description().path.display(),
                    error = chain(&error),
                    "cannot read the parent's recipe; reading all of the disk"
                );
                return Ok(None);
            }
        }
        suspicion.add(window, &allocated, &recorded[first..end], &parents[known..]);
    }
    let extents = extent::union(recorded, &suspicion.finish());
    let last = last_clean(&parents, &extents, disk.size().min(parent.root().size));
    let later = parents.iter().filter(|segment| Some(**segment) > last);
    let later = later.map(|segment| Extent::new(segment * SEGMENT, SEGMENT).clip(Extent::new(0, disk.size())));
    let extents = extent::union(&extents, &extent::normalise(later.collect()));
    Ok(Some(IncrementalRanges { extents, parents }))
}

/// Takes a snapshot's exact differences as they are. `None` if the parent's recipe cannot be read.
pub async fn exact_changes(extents: &[Extent], parent: &Tree) -> Option<IncrementalRanges> {
    let mut parents = Vec::new();
    for (_, segments) in windows(parent.root().size) {
        parents.extend(
            parent
                .present(segments)
                .await
                .ok()?
                .into_iter()
                .map(|(segment, _)| segment),
        );
    }
    Some(IncrementalRanges {
        extents: extents.to_vec(),
        parents,
    })
}

/// The ranges in which a full read differs from its parent, for [`lies`](super::trust::lies).
///
/// It leaves out a patched segment that was cut again, because equal data have other chunks there.
pub async fn differences(parent: &Tree, now: &Tree) -> tresor_storage::Result<Vec<Extent>> {
    let ranges = diff(parent, now).await?.into_iter();
    let ranges = Vec::from_iter(ranges.map(|(at, length)| Extent::new(at, length)));
    let is_patched = |leaf: Option<Leaf>| leaf.is_some_and(|leaf| leaf.is_patched());
    let mut comparable = Vec::new();
    for range in extent::align(&ranges, SEGMENT, parent.root().size.min(now.root().size)) {
        for segment in range.offset / SEGMENT..range.end().div_ceil(SEGMENT) {
            if !is_patched(parent.leaf(segment).await?) || now.leaf(segment).await?.is_none_or(|leaf| leaf.is_patched())
            {
                comparable.push(Extent::new(segment * SEGMENT, SEGMENT));
            }
        }
    }
    Ok(extent::intersect(&ranges, &extent::normalise(comparable)))
}

/// Compares segments of a disk with the parent point's fingerprints, until one differs. Adds their size to `bytes`.
/// A segment without a fingerprint counts as equal.
pub async fn any_differs(
    disk: &dyn DiskSource,
    parent: &Tree,
    prints: &Fingerprinter,
    segments: Vec<u64>,
    bytes: &mut u64,
) -> Result<bool, SourceError> {
    let buffers = &Mutex::new(Vec::new());
    let compare = |segment: u64| async move {
        let Ok(Some(Child { print: Some(print), .. })) = parent.child(0, segment).await else {
            return Ok(false);
        };
        let idle = lock(buffers).pop().unwrap_or_else(|| buffer(SEGMENT as usize));
        let (data, prints) = (disk.read(segment * SEGMENT, idle).await?, prints.clone());
        let (is_equal, data) = blocking(move || (prints.matches(print, &data), data)).await;
        lock(buffers).push(data);
        Ok::<_, SourceError>(!is_equal)
    };
    let mut compared = stream::iter(segments).map(compare).buffered(SAMPLES_AT_ONCE);
    while let Some(differs) = compared.next().await {
        *bytes += SEGMENT;
        if differs? {
            return Ok(true);
        }
    }
    Ok(false)
}
