//! Creates a new disk that outlasts an interruption, or continues the file that an interruption has left.
//!
//! ◆ An adopted file proves nothing about its content. The caller compares every range that may hold data.

use std::path::PathBuf;
use std::sync::Arc;

use tresor_worker_host::blocking::blocking;

use super::image::ImageSink;
use super::qcow2::Qcow2Sink;
use super::raw::RawSink;
use super::{DiskSink, Extent, SinkError, SinkSpec};
use crate::source::DiskFormat;

/// The temporary file of a resumable disk. It stays if its sink is dropped or abandoned.
#[derive(Debug, Clone)]
pub struct PartialFile {
    pub path: PathBuf,
    /// The ranges of the disk that an earlier restore may have written, in order. The rest reads as zeros.
    pub adopted: Vec<Extent>,
}

/// As [`super::create`], for a disk that a later restore can continue. A block device has no partial file.
pub async fn create_or_resume(spec: &SinkSpec) -> Result<(Arc<dyn DiskSink>, Option<PartialFile>), SinkError> {
    let asked = spec.clone();
    if super::is_device(&spec.path) {
        return Ok((super::create(spec).await?, None));
    }
    if spec.format() == DiskFormat::Raw && spec.secret.is_none() {
        let (sink, partial) = blocking(move || RawSink::resume(&asked)).await?;
        return Ok((Arc::new(sink), Some(partial)));
    }
    if spec.format() == DiskFormat::Qcow2
        && let Some((sink, partial)) = blocking(move || Qcow2Sink::resume(&asked)).await?
    {
        return Ok((Arc::new(sink), Some(partial)));
    }
    let (sink, partial) = Box::pin(ImageSink::resume(spec)).await?;
    Ok((Arc::new(sink), Some(partial)))
}
