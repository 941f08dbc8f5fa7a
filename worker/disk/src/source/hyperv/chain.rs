//! Reads a disk through its chain of images.

use std::path::{Path, PathBuf};

use rustix::fs::FileType;
use tresor_worker_host::extent::{self, Extent};

use super::parent::Parent;
use super::span::{PartialBlock, Span, SpanLocation};
use super::{Image, WINDOW, parse};
use crate::source::change_check::{WatchedFile, all_steady};
use crate::source::header::{HeaderError, check_reach, read_up_to};
use crate::source::image::{CHAIN_MAX, ReferencePolicy, named_error};
use crate::source::raw::{RawFile, check_size};
use crate::source::{BlockingDisk, DiskAttributes, DiskFormat, ReadStability, SourceError, SourceSpec};

/// A chain of differencing images, the newest first.
#[derive(Debug)]
pub(super) struct Chain {
    layers: Vec<Layer>,
}

#[derive(Debug)]
struct Layer {
    file: RawFile,
    format: DiskFormat,
    image: Image,
}

impl Chain {
    /// Opens an image and all its ancestors. Those beyond `parents` are sought where their children say.
    pub(super) fn open(spec: &SourceSpec, parents: &[PathBuf]) -> Result<Self, SourceError> {
        let (path, rules) = ReferencePolicy::of(&spec.path, spec.allow_backing)?;
        let mut layers = vec![Layer::open(&path, spec)?];
        while let Some((above, parent)) = layers
            .last_mut()
            .and_then(|layer| Some((layer.file.watched.path.clone(), layer.image.parent.take()?)))
        {
            let refused = |why| SourceError::Reference {
                path: above.clone(),
                refers_to: parent.names.first().cloned().unwrap_or_default(),
                why,
                permissible: false,
            };
            if layers.len() == CHAIN_MAX {
                return Err(refused("there are too many images below one another"));
            }
            let path = match parents.get(layers.len() - 1) {
                Some(given) => given.clone(),
                None => find(&parent, &above, &rules)?,
            };
            let layer = Layer::open(&path, spec)?;
            let file = layer.file.watched.identity();
            if layers.iter().any(|other| other.file.watched.identity() == file) {
                return Err(refused("the images refer to each other in a circle"));
            }
            // A parent must not be written to, because the child would then show other data.
            if !parent.identities.contains(&layer.image.identity) {
                return Err(refused(
                    "somebody has written to it since, or it is another disk with the same name",
                ));
            }
            layers.push(layer);
        }
        Ok(Self { layers })
    }

    /// The file type of the newest image.
    pub(super) fn kind(&self) -> FileType {
        self.layers[0].file.watched.kind
    }

    /// Adds the extents of `within` that are allocated in this layer or its ancestors.
    fn held(&self, level: usize, within: Extent, held: &mut Vec<Extent>) -> Result<(), SourceError> {
        let layer = &self.layers[level];
        for span in layer.spans(within)? {
            match span.place {
                SpanLocation::Zeros => {}
                SpanLocation::File(at) => held.extend(layer.held(at, span.extent)?),
                SpanLocation::Below => self.held(level + 1, span.extent, held)?,
                // This is a part of one block. Reading zeros from memory is cheaper than looking at each sector.
                SpanLocation::Mixed(_) => held.push(span.extent),
            }
        }
        Ok(())
    }

    /// Reads from this layer and its ancestors.
    fn read_from(&self, level: usize, offset: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
        let spans = self.layers[level].spans(Extent::new(offset, buffer.len() as u64))?;
        let end = spans.last().map_or(offset, |span| span.extent.end());
        // The disk may have grown since this image was the newest one.
        buffer[(end - offset) as usize..].fill(0);
        self.fill(level, &spans, offset, buffer)
    }

    fn fill(&self, level: usize, spans: &[Span], offset: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
        let layer = &self.layers[level];
        for Span { extent, place } in spans {
            let start = (extent.offset - offset) as usize;
            let part = &mut buffer[start..start + extent.length as usize];
            match place {
                SpanLocation::Zeros => part.fill(0),
                SpanLocation::File(at) => layer.read(*at, part)?,
                SpanLocation::Below => self.read_from(level + 1, extent.offset, part)?,
                SpanLocation::Mixed(mixed) => self.fill(level, &layer.split(mixed, *extent)?, extent.offset, part)?,
            }
        }
        Ok(())
    }
}

impl BlockingDisk for Chain {
    fn size(&self) -> u64 {
        self.layers[0].image.size
    }

    fn sector_size(&self) -> Option<u32> {
        match &self.layers[0].image.table {
            super::Table::Vhdx(blocks) => Some(blocks.sector as u32),
            super::Table::Whole | super::Table::Vhd(_) => None,
        }
    }

    fn attributes(&self) -> DiskAttributes {
        self.layers[0].image.attributes
    }

    fn allocated(&self, within: Extent) -> Result<Vec<Extent>, SourceError> {
        let within = within.clip(Extent::new(0, self.size()));
        let mut held = Vec::new();
        let mut rest = within;
        while !rest.is_empty() {
            let window = Extent::new(rest.offset, WINDOW).clip(rest);
            self.held(0, window, &mut held)?;
            rest = Extent::between(window.end(), rest.end());
        }
        Ok(extent::normalise(held))
    }

    fn read(&self, offset: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
        self.read_from(0, offset, buffer)
    }

    fn steadiness(&self) -> Result<ReadStability, SourceError> {
        all_steady(self.layers.iter().map(|layer| &layer.file.watched))
    }
}

/// Finds a parent's file. A candidate that exists but is refused is reported in preference to a missing one.
fn find(parent: &Parent, above: &Path, rules: &ReferencePolicy) -> Result<PathBuf, SourceError> {
    let (mut refused, mut missing) = (None, None);
    for name in &parent.names {
        match rules.resolve(above, name) {
            Ok(path) => return Ok(path),
            Err(error @ SourceError::Missing { .. }) => missing = missing.or(Some(error)),
            Err(error) => refused = refused.or(Some(error)),
        }
    }
    Err(refused
        .or(missing)
        .expect("no image is parsed whose parent has no name"))
}

impl Layer {
    fn open(path: &Path, spec: &SourceSpec) -> Result<Self, SourceError> {
        let file = RawFile::new(WatchedFile::open(path, spec.allow_live)?);
        let format = spec.format();
        let read = |offset: u64, length: usize| read_up_to(&file.watched.file, offset, length).map_err(HeaderError::Io);
        let image = parse(format, file.watched.size, &read).map_err(|error| named_error(path, format, error))?;
        check_size(path, image.size)?;
        let layer = Self { file, format, image };
        layer.check()?;
        Ok(layer)
    }

    /// Scans the whole block table once, so that damage is found before the first byte is read.
    fn check(&self) -> Result<(), SourceError> {
        let size = self.file.watched.size.max(self.image.overlay.size());
        let end = self.image.end(&|offset, length| self.bytes(offset, length));
        end.and_then(|end| check_reach(end, size))
            .map_err(|error| self.failed(error))
    }

    fn failed(&self, error: HeaderError) -> SourceError {
        named_error(&self.file.watched.path, self.format, error)
    }

    /// Reads up to `length` bytes of the file, with its journal applied.
    fn bytes(&self, offset: u64, length: usize) -> Result<Vec<u8>, HeaderError> {
        let read =
            |offset: u64, length: usize| read_up_to(&self.file.watched.file, offset, length).map_err(HeaderError::Io);
        self.image.overlay.read(&read, offset, length)
    }

    fn spans(&self, within: Extent) -> Result<Vec<Span>, SourceError> {
        let read = |offset: u64, length: usize| self.bytes(offset, length);
        self.image.spans(within, &read).map_err(|error| self.failed(error))
    }

    fn split(&self, mixed: &PartialBlock, extent: Extent) -> Result<Vec<Span>, SourceError> {
        let read = |offset: u64, length: usize| self.bytes(offset, length);
        mixed.split(extent, &read).map_err(|error| self.failed(error))
    }

    /// Which parts of a disk's extent the file contains. The extent begins at `at` in the file, which may have holes.
    fn held(&self, at: u64, extent: Extent) -> Result<Vec<Extent>, SourceError> {
        let place = Extent::new(at, extent.length);
        // The kernel cannot report holes in data that was appended after opening, or that is only in the journal.
        if place.end() > self.file.watched.size || !self.image.overlay.is_empty() {
            return Ok(vec![extent]);
        }
        let data = self.file.allocated(place)?;
        let on_disk = |data: Extent| Extent::new(extent.offset + (data.offset - at), data.length);
        Ok(data.into_iter().map(on_disk).collect())
    }

    fn read(&self, at: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
        let size = self.file.watched.size;
        let held = match self.image.overlay.size() > size {
            // The journal says that the file will grow, by zeros.
            true => size.saturating_sub(at).min(buffer.len() as u64) as usize,
            false => buffer.len(),
        };
        let (held, added) = buffer.split_at_mut(held);
        if !held.is_empty() {
            self.file.read(at, held)?;
        }
        added.fill(0);
        self.image.overlay.apply(at, buffer);
        Ok(())
    }
}
