//! Finds the clusters in which a disk differs from a point. Fingerprints spare most reads from the store.

use std::sync::Arc;

use tresor_storage::bounds::SEGMENT;
use tresor_storage::recipe::{Root, Tree};
use tresor_storage::vault::VaultReader;
use tresor_worker_disk::source::{self, DiskSource, ReadStability, SourceError};
use tresor_worker_host::extent::{self, Extent};

use crate::error::WorkerError;
use crate::point_disk::{Piece, PointDisk};

pub const CLUSTER: u64 = 64 << 10;

/// Compares the segments that overlap `within`, which is sorted. The disk must be at least as large as the point's.
pub async fn changed_clusters(
    disk: &dyn DiskSource,
    reader: &Arc<VaultReader>,
    root: Root,
    within: &[Extent],
) -> Result<Vec<Extent>, WorkerError> {
    let path = &disk.description().path;
    let failed = |source| WorkerError::Source {
        disk: path.display().to_string(),
        source,
    };
    let tree = Tree::new(root, reader.vault().ids.clone(), Arc::clone(reader) as _);
    let (point, prints) = (
        PointDisk::new(Arc::clone(reader), root),
        reader.vault().fingerprinter()?,
    );
    let mut differing = Vec::new();
    let ranges = extent::align(within, SEGMENT, root.size);
    let segments = Vec::from_iter(
        ranges
            .iter()
            .flat_map(|range| range.offset / SEGMENT..range.end().div_ceil(SEGMENT)),
    );
    for segment in segments {
        let all = Extent::between(segment * SEGMENT, root.size.min((segment + 1) * SEGMENT));
        let leaf = tree.child(0, segment).await?;
        if leaf.is_none() && disk.allocated(all).await.map_err(failed)?.is_empty() {
            continue;
        }
        let here = disk
            .read(all.offset, source::buffer(all.length as usize))
            .await
            .map_err(failed)?;
        if leaf
            .and_then(|leaf| leaf.print)
            .is_some_and(|print| prints.matches(print, &here))
        {
            continue;
        }
        let mut there = Vec::with_capacity(here.len());
        for piece in point.read(all.offset, all.length).await? {
            match piece {
                Piece::Data(bytes) => there.extend_from_slice(&bytes),
                Piece::Hole(length) => there.resize(there.len() + length as usize, 0),
            }
        }
        let clusters = (0..).zip(here.chunks(CLUSTER as usize).zip(there.chunks(CLUSTER as usize)));
        differing.extend(
            clusters
                .filter(|(_, (here, there))| here != there)
                .map(|(at, (here, _))| Extent::new(all.offset + at * CLUSTER, here.len() as u64)),
        );
    }
    match disk.finish().await.map_err(failed)? {
        ReadStability::Steady => Ok(extent::normalise(differing)),
        ReadStability::Changed { why } => Err(failed(SourceError::InUse {
            path: path.clone(),
            why: why.into(),
        })),
    }
}
