//! Resumes an image that QEMU writes.
//!
//! ◆ After a power cut, the tables of such an image may give one cluster to two ranges. A write to one would then change the other.
//! So the leftover image is only read. Its data go into a new image, where the restore compares them.

use std::os::unix::fs::MetadataExt as _;
use std::sync::atomic::AtomicU64;

use tresor_storage::chunk::is_zero;
use tresor_vocabulary::causes::chain;
use tresor_worker_host::blocking::blocking;
use tresor_worker_host::extent::normalise;

use super::{ImageSink, node_of_new};
use crate::qemu::{Access, QemuExport};
use crate::sink::new_file::NewFile;
use crate::sink::temporary::Tag;
use crate::sink::{DiskSink as _, Extent, PartialFile, SinkError, SinkSpec, has_room};
use crate::source::buffer;

/// The range of one query for allocated data.
const WINDOW: u64 = 1 << 30;
/// The length of one read.
const PIECE: u64 = 4 << 20;

impl ImageSink {
    /// See [`crate::sink::create_or_resume`].
    pub(in crate::sink) async fn resume(spec: &SinkSpec) -> Result<(Self, PartialFile), SinkError> {
        let (asked, tag) = (spec.clone(), Tag::of(spec, "qemu"));
        let old = blocking(move || Ok::<_, SinkError>(NewFile::adopt(&asked, tag)?.and_then(if_copy_fits))).await?;
        let mut sink = Self::create_tagged(spec, tag).await?;
        sink.resumable_bytes = Some(AtomicU64::new(0));
        let mut adopted = Vec::new();
        if let Some(mut old) = old {
            adopted = sink.copy_from(spec, &old).await?;
            old.stays = false;
            blocking(move || drop(old)).await;
        }
        if !adopted.is_empty() && !std::mem::take(&mut sink.is_zeroed) {
            adopted = vec![Extent::new(0, spec.size)];
        }
        let mut new = sink.new.write().await;
        let file = new.as_mut().ok_or_else(|| SinkError::Finished(spec.path.clone()))?;
        file.stays = true;
        let path = file.temporary.clone();
        drop(new);
        Ok((sink, PartialFile { path, adopted }))
    }

    /// Copies what QEMU can read of a leftover image, and returns these ranges.
    async fn copy_from(&self, spec: &SinkSpec, old: &NewFile) -> Result<Vec<Extent>, SinkError> {
        // QEMU replays the journal of a VHDX only if it may write.
        let export = match QemuExport::open(&node_of_new(spec, old), Access::Fill).await {
            Ok(export) => export,
            Err(error) => {
                tracing::info!(
                    error = chain(&error),
                    "cannot read the partial file of an earlier restore"
                );
                return Ok(Vec::new());
            }
        };
        let copied = self.copy_allocated(&export).await;
        export.kill().await;
        copied.map(normalise)
    }

    async fn copy_allocated(&self, from: &QemuExport) -> Result<Vec<Extent>, SinkError> {
        let disk = Extent::new(0, self.size.min(from.client.size()));
        let mut copied = Vec::new();
        for window in split(disk, WINDOW) {
            let allocated = from.client.allocated(window).await.unwrap_or_default();
            for piece in allocated.into_iter().flat_map(|extent| split(extent, PIECE)) {
                let Ok(data) = from.client.read(piece.offset, buffer(piece.length as usize)).await else {
                    return Ok(copied);
                };
                if !is_zero(&data) {
                    self.write(piece.offset, vec![data.freeze()]).await?;
                    copied.push(piece);
                }
            }
        }
        Ok(copied)
    }
}

/// Removes a leftover image if its file system has no room for a copy.
fn if_copy_fits(mut old: NewFile) -> Option<NewFile> {
    let bytes = old.file.metadata().map_or(u64::MAX, |found| found.blocks() * 512);
    old.stays = has_room(&old.temporary, bytes);
    old.stays.then_some(old)
}

fn split(range: Extent, step: u64) -> impl Iterator<Item = Extent> {
    let starts = (range.offset..range.end()).step_by(step as usize);
    starts.map(move |start| Extent::between(start, range.end().min(start + step)))
}
