//! A point as the source of a backup.

mod read_ahead;

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::BytesMut;
use tokio::sync::Mutex;
use tresor_storage::bounds::{DISKS_AT_ONCE, SEGMENT};
use tresor_storage::manifest::{Manifest, ManifestDisk};
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::ids::PointId;
use tresor_worker_disk::source::{DiskFormat, DiskSource, ReadStability, SourceDescription, SourceError, SourceKind};
use tresor_worker_host::extent::Extent;

use self::read_ahead::{Parts, ReadAhead};
use super::pipeline::kind_name;
use super::{BackupDisk, BackupRequest, Changes, Effort, attachments};
use crate::error::WorkerError;
use crate::point_disk::{Piece, PointDisk};

/// The request that backs up a point again under a new id, with all its disks, files and properties.
pub async fn request(reader: &Arc<VaultReader>, point: &Manifest, id: PointId) -> Result<BackupRequest, WorkerError> {
    let disks = point.disks.iter().map(|disk| BackupDisk {
        name: disk.name.clone(),
        source: Arc::new(PointSource::new(reader, point, disk, None)),
        changes: Changes::Unknown,
        follows: None,
        sector_size: disk.sector_size,
    });
    let mut files = Vec::new();
    for name in BTreeSet::from_iter(point.attachments.iter().map(|part| &part.name)) {
        let bytes = attachments::read(reader, point, name).await?;
        files.extend(bytes.map(|bytes| (name.clone(), bytes.into())));
    }
    Ok(BackupRequest {
        item: point.item,
        item_name: point.item_name.clone(),
        point: id,
        disks: disks.collect(),
        files,
        parent: None,
        time: point.time.clone(),
        keep_until: point.keep_until.clone(),
        consistency: point.consistency,
        consistency_reason: point.consistency_reason.clone(),
        allow_live: true,
        effort: Effort::default(),
        when_read: None,
        lineage: point.lineage,
    })
}

/// The vault's own error, if a backup failed because it could not read its source point.
pub fn read_error(error: &WorkerError) -> Option<&tresor_storage::Error> {
    match error {
        WorkerError::Source {
            source: SourceError::Io { source, .. },
            ..
        } => source.get_ref()?.downcast_ref(),
        _ => None,
    }
}

/// A disk of a point, as the source of a backup.
pub(super) struct PointSource {
    disk: PointDisk,
    ahead: Mutex<ReadAhead>,
    /// The disk changed while the point was made.
    is_live: bool,
    description: SourceDescription,
}

impl PointSource {
    /// `only` are the segments that will be read, if they are known.
    pub(super) fn new(
        reader: &Arc<VaultReader>,
        point: &Manifest,
        disk: &ManifestDisk,
        only: Option<BTreeSet<u64>>,
    ) -> Self {
        let memory = read_ahead::MEMORY / point.disks.len().clamp(1, DISKS_AT_ONCE) as u64;
        let kind = [SourceKind::Nbd, SourceKind::BlockDevice]
            .into_iter()
            .find(|kind| kind_name(*kind) == disk.source_kind);
        Self {
            disk: PointDisk::new(Arc::clone(reader), disk.root),
            ahead: Mutex::new(ReadAhead::new(reader, disk.root, only, memory)),
            is_live: point.live,
            description: SourceDescription {
                kind: kind.unwrap_or(SourceKind::File),
                format: disk.source_format.parse().unwrap_or(DiskFormat::Raw),
                path: point.object_name().into(),
                looks_like: None,
            },
        }
    }

    fn failed(&self, error: tresor_storage::Error) -> SourceError {
        SourceError::Io {
            operation: "read",
            path: self.description.path.clone(),
            source: std::io::Error::other(error),
        }
    }
}

#[async_trait]
impl DiskSource for PointSource {
    fn size(&self) -> u64 {
        self.disk.size()
    }

    fn description(&self) -> &SourceDescription {
        &self.description
    }

    fn is_point(&self) -> bool {
        true
    }

    async fn allocated(&self, within: Extent) -> Result<Vec<Extent>, SourceError> {
        let stretches = self
            .disk
            .stretches(within.offset..within.offset.saturating_add(within.length))
            .await;
        let (mut extents, mut offset) = (Vec::new(), within.offset);
        for stretch in stretches.map_err(|error| self.failed(error))? {
            if !stretch.is_hole {
                extents.push(Extent {
                    offset,
                    length: stretch.length,
                });
            }
            offset += stretch.length;
        }
        Ok(extents)
    }

    async fn read(&self, offset: u64, mut buffer: BytesMut) -> Result<BytesMut, SourceError> {
        let (segment, end) = (offset / SEGMENT, offset + buffer.len() as u64);
        if end <= (segment + 1) * SEGMENT {
            let parts = self.ahead.lock().await.segment(segment).await;
            if let Some(parts) = parts.map_err(|error| self.failed(error))? {
                fill(&mut buffer, offset, &parts);
                return Ok(buffer);
            }
        }
        let pieces = self.disk.read(offset, buffer.len() as u64).await;
        buffer.clear();
        for piece in pieces.map_err(|error| self.failed(error))? {
            match piece {
                Piece::Data(bytes) => buffer.extend_from_slice(&bytes),
                Piece::Hole(length) => buffer.resize(buffer.len() + length as usize, 0),
            }
        }
        Ok(buffer)
    }

    async fn finish(&self) -> Result<ReadStability, SourceError> {
        self.ahead.lock().await.rewind();
        Ok(match self.is_live {
            true => ReadStability::Changed {
                why: String::from("the saved point was live"),
            },
            false => ReadStability::Steady,
        })
    }
}

/// Fills a buffer that begins at `offset` of the disk. What no part covers is a hole.
fn fill(buffer: &mut [u8], offset: u64, parts: &Parts) {
    buffer.fill(0);
    for (at, data) in parts {
        let (start, end) = (
            offset.max(*at),
            (offset + buffer.len() as u64).min(at + data.len() as u64),
        );
        if start < end {
            let within = |base: u64| (start - base) as usize..(end - base) as usize;
            buffer[within(offset)].copy_from_slice(&data[within(*at)]);
        }
    }
}
