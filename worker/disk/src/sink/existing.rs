//! Opens a disk that exists, with what its path and format do not say.

use std::sync::Arc;

use tresor_worker_host::blocking::blocking;

use super::image::ImageSink;
use super::raw::RawSink;
use super::{DiskSink, SinkError, SinkSpec};
use crate::qemu::{RbdImage, Secret};
use crate::source::{self, DiskFormat, DiskSource, SourceError, SourceSpec};

/// How to open an existing disk. The default suits a file or a device whose backing files are in its directory.
#[derive(Debug, Clone, Default)]
pub struct DiskAccess {
    /// Its backing files may be anywhere. They are only read.
    pub allow_backing: bool,
    /// The passphrase of each backing image, the nearest first.
    pub secrets_below: Vec<Option<Secret>>,
    /// The disk is this image, and its path is only a name.
    pub rbd: Option<RbdImage>,
}

fn is_plain_raw(spec: &SinkSpec) -> bool {
    spec.format() == DiskFormat::Raw && spec.secret.is_none()
}

impl DiskAccess {
    pub(super) fn secrets(&self, spec: &SinkSpec) -> Vec<Option<Secret>> {
        [std::slice::from_ref(&spec.secret), &self.secrets_below].concat()
    }

    pub async fn open_source(&self, spec: &SinkSpec) -> Result<Arc<dyn DiskSource>, SourceError> {
        if let Some(image) = &self.rbd {
            return image.source().await;
        }
        let source = SourceSpec {
            format: Some(spec.format()),
            allow_backing: self.allow_backing,
            ..SourceSpec::new(&spec.path)
        };
        source::open_encrypted(&source, self.secrets(spec)).await
    }

    /// See [`super::open_clone`].
    pub async fn open_clone(&self, spec: &SinkSpec) -> Result<Option<Arc<dyn DiskSink>>, SinkError> {
        if self.rbd.is_some() {
            return Ok(None);
        }
        if is_plain_raw(spec) {
            let spec = spec.clone();
            let sink = blocking(move || RawSink::open_clone(&spec)).await?;
            return Ok(sink.map(|sink| Arc::new(sink) as _));
        }
        let sink = ImageSink::open_clone(spec, self).await?;
        Ok(sink.map(|sink| Arc::new(sink) as _))
    }

    /// See [`super::open_in_place`].
    pub async fn open_in_place(&self, spec: &SinkSpec) -> Result<Arc<dyn DiskSink>, SinkError> {
        if let Some(image) = &self.rbd {
            return image.sink(spec.size).await;
        }
        if is_plain_raw(spec) {
            let spec = spec.clone();
            return Ok(Arc::new(blocking(move || RawSink::open_in_place(&spec)).await?));
        }
        Ok(Arc::new(ImageSink::open_in_place(spec, self).await?))
    }

    /// Fails if [`Self::open_in_place`] would. It writes nothing, not even an image's header.
    pub async fn check_in_place(&self, spec: &SinkSpec) -> Result<(), SinkError> {
        match &self.rbd {
            Some(image) => image.check_writable(spec.size).await,
            None if is_plain_raw(spec) => self.open_in_place(spec).await.map(drop),
            None => ImageSink::check_in_place(spec, self).await,
        }
    }
}
