//! Reads the plain clusters of a qcow2 image straight from its files. That saves the two copies of an NBD socket.
//!
//! QEMU interprets the image: `qemu-img map` says where each range is. Whatever this module does not offer, the caller reads through NBD.
//!
//! ◆ A map is valid only while nobody writes to the image. So an image that may be in use is never mapped.
//! The caller checks after the last read that no file has changed or was replaced. Otherwise the backup fails.

mod layout;
#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use bytes::BytesMut;
use futures::future::try_join_all;
use tokio::sync::OnceCell;
use tresor_worker_host::blocking::{blocking, lock};

use self::layout::{Content, Layout, Piece};
use super::raw::RawFile;
use super::{BlockingDisk as _, Chain, DiskFormat, Extent, SourceError};
use crate::qemu::{self, Node};

/// Bytes of the disk that one call of `qemu-img` maps. With default clusters, its output stays below 10 MB.
const WINDOW: u64 = 4 << 30;
/// A window is mapped after so many bytes of it were read. A few scattered reads cost less than the map.
const MAP_AFTER: u64 = 12 << 20;
/// A backup reads in order, so it needs two windows at a border.
const WINDOWS_KEPT: usize = 3;
/// Concurrent reads for one fragmented range, as in QEMU's own driver.
const READS_AT_ONCE: usize = 8;

#[derive(Debug)]
pub(super) struct MappedImage {
    node: Node,
    /// One file for each image of the chain, from the top.
    files: Arc<[RawFile]>,
    /// The most recently begun windows.
    windows: Mutex<VecDeque<Arc<Window>>>,
}

#[derive(Debug, Default)]
struct Window {
    number: u64,
    bytes_read: AtomicU64,
    layout: OnceCell<Layout>,
}

/// A read that needs no QEMU.
pub(super) struct DirectRead<'a> {
    files: &'a Arc<[RawFile]>,
    pieces: Vec<Piece>,
}

impl MappedImage {
    /// `None` unless the chain has only unencrypted qcow2 and raw images. It must have no writer. This call blocks.
    pub(super) fn open(chain: &Chain) -> Option<Self> {
        let mut images = std::iter::successors(Some(&chain.node), |node| node.backing.as_deref());
        let is_plain =
            |node: &Node| matches!(node.format, DiskFormat::Qcow2 | DiskFormat::Raw) && node.secret.is_none();
        if !images.all(is_plain) || !chain.is_one_file_each() {
            return None;
        }
        let files = chain.files.iter().map(|file| file.try_clone().ok().map(RawFile::new));
        Some(Self {
            node: chain.node.clone(),
            files: files.collect::<Option<_>>()?,
            windows: Mutex::default(),
        })
    }

    /// Plans the read of a range, and maps its window if that is due. `None` if the range needs QEMU.
    pub(super) async fn plan(&self, range: Extent, disk_size: u64) -> Option<DirectRead<'_>> {
        let window = self.window(range.offset);
        if window.bytes_read.fetch_add(range.length, Ordering::Relaxed) < MAP_AFTER {
            return None;
        }
        let whole = Extent::new(window.number * WINDOW, WINDOW).clip(Extent::new(0, disk_size));
        let layout = window.layout.get_or_init(|| Box::pin(self.map(whole))).await;
        Some(DirectRead {
            files: &self.files,
            pieces: layout.pieces(range)?,
        })
    }

    pub(super) fn is_cached(&self) -> bool {
        self.files.iter().any(RawFile::is_cached)
    }

    /// As [`DiskSource::read_cached`](super::DiskSource::read_cached).
    pub(super) fn read_cached(&self, offset: u64, buffer: &mut [u8]) -> bool {
        let (window, range) = (self.window(offset), Extent::new(offset, buffer.len() as u64));
        let read = |depth: usize, offset, part: &mut [u8]| {
            let file = &self.files[depth];
            (file.is_cached() && file.read_cached(offset, part))
                .then_some(())
                .ok_or(())
        };
        let pieces = window.layout.get().and_then(|layout| layout.pieces(range));
        pieces.is_some_and(|pieces| fill(&pieces, buffer, read).is_ok())
    }

    fn window(&self, offset: u64) -> Arc<Window> {
        let (mut windows, number) = (lock(&self.windows), offset / WINDOW);
        if let Some(known) = windows.iter().find(|window| window.number == number) {
            return Arc::clone(known);
        }
        let new = Arc::new(Window {
            number,
            ..Window::default()
        });
        windows.push_front(Arc::clone(&new));
        windows.truncate(WINDOWS_KEPT);
        new
    }

    /// After a failure the layout is empty. NBD then reads the window, and reports any damage of the image.
    async fn map(&self, window: Extent) -> Layout {
        let entries = qemu::map(&self.node, window).await.unwrap_or_else(|error| {
            tracing::info!(image = %self.node.path.display(), %error, "cannot map a part of the image; reading it through qemu-nbd");
            Vec::new()
        });
        let sizes = Vec::from_iter(self.files.iter().map(RawFile::size));
        Layout::new(&entries, window, &sizes).unwrap_or_default()
    }
}

impl DirectRead<'_> {
    /// Fills the buffer, which has the length of the planned range.
    pub(super) async fn run(self, mut buffer: BytesMut) -> Result<BytesMut, SourceError> {
        let threads = match self.files.iter().all(RawFile::is_cached) {
            true => 1,
            false => READS_AT_ONCE,
        };
        let mut whole = buffer.split_to(0);
        let mut reads = Vec::new();
        for pieces in self.pieces.chunks(self.pieces.len().div_ceil(threads).max(1)) {
            let mut part = buffer.split_to(pieces.iter().map(|piece| piece.range.length as usize).sum());
            let (files, pieces) = (Arc::clone(self.files), pieces.to_vec());
            reads.push(blocking(move || {
                fill(&pieces, &mut part, |depth, offset, part| {
                    files[depth].read(offset, part)
                })
                .map(|()| part)
            }));
        }
        // The parts are adjacent in memory, so nothing is copied.
        try_join_all(reads)
            .await?
            .into_iter()
            .for_each(|part| whole.unsplit(part));
        Ok(whole)
    }
}

/// Fills a buffer with consecutive pieces. `read` gets the depth of a file and an offset in it.
fn fill<E>(
    pieces: &[Piece],
    mut buffer: &mut [u8],
    read: impl Fn(usize, u64, &mut [u8]) -> Result<(), E>,
) -> Result<(), E> {
    for piece in pieces {
        let (part, rest) = buffer.split_at_mut(piece.range.length as usize);
        match piece.content {
            Content::Zeros => part.fill(0),
            Content::File { depth, offset } => read(depth, offset, part)?,
        }
        buffer = rest;
    }
    Ok(())
}
