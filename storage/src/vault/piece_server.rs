//! Reads pieces for a caller that may read no pack, and that may lie about their locations.
//!
//! ◆ The caller gets a piece only if it has named the piece's id. It holds the vault's keys, but ids are hashes of contents.
//! So it learns only what it could have computed itself, or what a manifest that it may read leads to.
//! The errors name the ids of other pieces, and must not reach the caller.

use std::collections::HashMap;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::piece_source::{PIECES_BYTES_MAX, PIECES_MAX, PieceKind, PieceSource, WantedPiece};
use super::{ParentNodes, VaultError, VaultReader, check_chunk, open_pieces};
use crate::bounds::READ_REQUEST_MAX;
use crate::error::{FormatError, Result};
use crate::ids::{ChunkId, Location};
use crate::recipe::{NodeSource as _, name_of};
use crate::seal::FrameKind;
use crate::tasks::finished;

/// Frames that are at most this far apart are read with one request.
const GAP_MAX: u64 = 64 << 10;
/// The most frames of one request.
const RUN_FRAMES_MAX: usize = 8;
/// The most pieces of one request. It bounds the memory for a caller that names one chunk many times.
const RUN_PIECES_MAX: usize = 256;
/// Requests that one read makes at the same time.
const RUNS_AT_ONCE: usize = 8;

/// Serves the pieces of one vault.
pub struct PieceServer {
    reader: Arc<VaultReader>,
    parent_nodes: ParentNodes,
    cached_nodes: ParentNodes,
}

impl PieceServer {
    /// Serves what `reader` finds.
    pub fn new(reader: Arc<VaultReader>) -> Self {
        Self {
            parent_nodes: ParentNodes::new(Arc::clone(&reader)),
            cached_nodes: ParentNodes::through_cache(&reader),
            reader,
        }
    }

    async fn piece(&self, WantedPiece { kind, id, hint }: WantedPiece) -> Result<Bytes> {
        let node = match kind {
            PieceKind::Chunk => return self.reader.chunk(id, hint).await,
            PieceKind::Node => self.reader.node(id, hint).await?,
            PieceKind::SameNode => self.parent_nodes.node(id, hint).await?,
            PieceKind::CachedNode => self.cached_nodes.node(id, hint).await?,
            PieceKind::ExactNode => self.reader.node_at(id, hint).await?,
        };
        FormatError::check_same("name of recipe piece", &id, &name_of(&node, &self.reader.vault().ids)?)?;
        Ok(node)
    }

    /// Reads the pieces of one run. Each is copied, so that its frame does not stay in memory.
    async fn read_run(&self, run: &[WantedPiece]) -> Result<Vec<Result<Bytes>>> {
        let together = self.read_together(run).await?;
        let mut pieces = Vec::with_capacity(run.len());
        for wanted in run {
            let piece = match together.get(&wanted.id) {
                Some(chunk) => Ok(chunk.clone()),
                None => self.piece(*wanted).await.map(|piece| Bytes::copy_from_slice(&piece)),
            };
            pieces.push(match piece {
                Err(error) if !error.is_lost() && !error.is_unseen() => return Err(error),
                piece => piece,
            });
        }
        Ok(pieces)
    }

    /// The chunks that one request for all frames of a run yields. A single frame goes through the reader's cache instead.
    async fn read_together(&self, run: &[WantedPiece]) -> Result<HashMap<ChunkId, Bytes>> {
        let (first, last) = (run[0].hint, run[run.len() - 1].hint);
        if first.frame_offset == last.frame_offset {
            return Ok(HashMap::new());
        }
        let start = u64::from(first.frame_offset);
        let (keys, bytes) = match self.reader.part(first.pack, start..end_of(last)).await {
            Err(error) if error.is_lost() || error.is_unseen() => return Ok(HashMap::new()),
            read => read?,
        };
        let (vault, run) = (Arc::clone(self.reader.vault()), run.to_vec());
        let opened = tresor_runtime::spawn_blocking(move || {
            let mut chunks = HashMap::new();
            for frame in run.chunk_by(|a, b| frame_of(a.hint) == frame_of(b.hint)) {
                let at = frame[0].hint;
                let sealed = bytes.get((u64::from(at.frame_offset) - start) as usize..(end_of(at) - start) as usize);
                let Some(Ok(pieces)) = sealed.map(|sealed| open_pieces(&keys, FrameKind::Data, sealed)) else {
                    continue;
                };
                for wanted in frame {
                    if let Ok(chunk) = pieces.at(wanted.hint.place)
                        && check_chunk(&vault, wanted.id, &chunk).is_ok()
                    {
                        chunks.insert(wanted.id, Bytes::copy_from_slice(&chunk));
                    }
                }
            }
            chunks
        });
        Ok(finished(opened.await).ok_or(VaultError::Stopped)?)
    }
}

fn end_of(at: Location) -> u64 {
    u64::from(at.frame_offset) + u64::from(at.frame_length)
}

fn frame_of(at: Location) -> Location {
    Location { place: 0, ..at }
}

/// Splits the pieces, in order, into runs. A run is one leaf or node, or chunks in neighbouring frames of one pack.
fn runs(mut wanted: &[WantedPiece]) -> Vec<&[WantedPiece]> {
    let mut runs = Vec::new();
    while let [first, ..] = wanted {
        let mut frames = 1;
        let mut continues = |before: &WantedPiece, next: &WantedPiece| {
            let (at, offset) = (next.hint, u64::from(next.hint.frame_offset));
            let are_chunks = first.kind == PieceKind::Chunk && next.kind == PieceKind::Chunk;
            if !are_chunks || frame_of(at) == frame_of(before.hint) {
                return are_chunks;
            }
            frames += 1;
            let gap = offset.checked_sub(end_of(before.hint));
            at.pack == first.hint.pack
                && frames <= RUN_FRAMES_MAX
                && gap.is_some_and(|gap| gap <= GAP_MAX)
                && end_of(at) - u64::from(first.hint.frame_offset) <= READ_REQUEST_MAX
        };
        let length = 1 + wanted
            .windows(2)
            .take_while(|pair| continues(&pair[0], &pair[1]))
            .count();
        let (run, rest) = wanted.split_at(length);
        runs.push(run);
        wanted = rest;
    }
    runs
}

#[async_trait]
impl PieceSource for PieceServer {
    async fn read(&self, wanted: &[WantedPiece]) -> Result<Vec<Result<Bytes>>> {
        FormatError::check_bound("pieces of one read", wanted.len(), PIECES_MAX)?;
        let short_runs = runs(wanted).into_iter().flat_map(|run| run.chunks(RUN_PIECES_MAX));
        let reads = Vec::from_iter(short_runs.map(|run| self.read_run(run)));
        let mut reads = stream::iter(reads).buffered(RUNS_AT_ONCE);
        let (mut pieces, mut bytes) = (Vec::with_capacity(wanted.len()), 0);
        while let Some(run) = reads.try_next().await? {
            bytes += run.iter().flatten().map(Bytes::len).sum::<usize>();
            FormatError::check_bound("bytes of one read", bytes, PIECES_BYTES_MAX)?;
            pieces.extend(run);
        }
        Ok(pieces)
    }

    async fn places_now(&self, hints: &[Location]) -> Option<Vec<Location>> {
        self.parent_nodes.places_now(hints).await
    }
}
