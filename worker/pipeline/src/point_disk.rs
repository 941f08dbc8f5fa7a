//! Random-access reads of a disk in a recovery point.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tresor_storage::bounds::{GRAIN, SEGMENT};
use tresor_storage::ids::{ChunkId, Location};
use tresor_storage::recipe::{Entry, Leaf, NodeSource, Root, Tree};
use tresor_storage::seal::FrameKind;
use tresor_storage::vault::{Vault, VaultReader};
use tresor_storage::{ErrorContext as _, FormatError, Result};
use tresor_worker_host::blocking::lock;
use tresor_worker_nbd::server::{ExportError, Exported};

pub use tresor_worker_nbd::server::{Piece, Stretch};

/// Cached leaves, about 10 KB each. A booting VM reads the same regions repeatedly.
const LEAVES_KEPT: usize = 256;
/// Leaves or chunks of one read that are fetched at once.
const IN_FLIGHT: usize = 16;
/// The chunks of one request to a gateway; at most 4 MiB.
const REMOTE_CHUNKS: usize = 32;

/// A disk of a recovery point. All returned data is verified by authentication tag and chunk id.
pub struct PointDisk {
    reader: Arc<VaultReader>,
    tree: Tree,
    /// An LRU cache by segment, most recently used last.
    leaves: Mutex<Vec<(u64, Arc<Leaf>)>>,
}

#[async_trait]
impl Exported for PointDisk {
    fn size(&self) -> u64 {
        Self::size(self)
    }

    async fn read(&self, offset: u64, length: u64) -> std::result::Result<Vec<Piece>, ExportError> {
        Ok(Self::read(self, offset, length).await?)
    }

    async fn stretches(&self, range: Range<u64>) -> std::result::Result<Vec<Stretch>, ExportError> {
        Ok(Self::stretches(self, range).await?)
    }
}

/// A part of a disk that lies in one entry of a leaf.
#[derive(Debug, Clone, Copy)]
struct Part {
    length: u64,
    /// None: a hole.
    chunk: Option<InChunk>,
}

#[derive(Debug, Clone, Copy)]
struct InChunk {
    id: ChunkId,
    hint: Location,
    /// Where the part begins in the chunk.
    from: u64,
}

/// The parts of a range of a segment.
fn parts(leaf: &Leaf, range: Range<u64>) -> Vec<Part> {
    let mut parts = Vec::new();
    let mut at = 0;
    for entry in &leaf.entries {
        let end = at + u64::from(entry.grains()) * u64::from(GRAIN);
        let (from, to) = (at.max(range.start), end.min(range.end));
        if from < to {
            parts.push(Part {
                length: to - from,
                chunk: entry.part().map(|part| InChunk {
                    id: part.id,
                    hint: part.hint,
                    from: u64::from(part.from) * u64::from(GRAIN) + from - at,
                }),
            });
        }
        at = end;
    }
    parts
}

impl PointDisk {
    pub fn new(reader: Arc<VaultReader>, root: Root) -> Self {
        let source: Arc<dyn NodeSource> = Arc::clone(&reader) as _;
        Self {
            tree: Tree::new(root, reader.vault().ids.clone(), source),
            reader,
            leaves: Mutex::default(),
        }
    }

    pub fn vault(&self) -> &Arc<Vault> {
        self.reader.vault()
    }

    /// In bytes.
    pub fn size(&self) -> u64 {
        self.tree.root().size
    }

    async fn leaf(&self, segment: u64) -> Result<Arc<Leaf>> {
        {
            let mut leaves = lock(&self.leaves);
            if let Some(at) = leaves.iter().position(|(kept, _)| *kept == segment) {
                let kept = leaves.remove(at);
                let leaf = Arc::clone(&kept.1);
                leaves.push(kept);
                return Ok(leaf);
            }
        }
        let hole = || Leaf {
            entries: vec![Entry::Hole {
                grains: self.tree.root().grains(segment) as u16,
            }],
        };
        let leaf = Arc::new(self.tree.leaf(segment).await?.unwrap_or_else(hole));
        let mut leaves = lock(&self.leaves);
        if leaves.len() >= LEAVES_KEPT {
            leaves.remove(0);
        }
        leaves.push((segment, Arc::clone(&leaf)));
        Ok(leaf)
    }

    /// The parts of a range, in order.
    async fn parts(&self, range: Range<u64>) -> Result<Vec<Part>> {
        let segments = range.start / SEGMENT..range.end.div_ceil(SEGMENT);
        let of_segment = |segment: u64| {
            let start = segment * SEGMENT;
            let within = range.start.max(start) - start..range.end.min(start + SEGMENT) - start;
            async move { self.leaf(segment).await.map(|leaf| parts(&leaf, within)) }
        };
        let leaves: Vec<_> = segments.map(of_segment).collect();
        let found: Vec<Vec<Part>> = stream::iter(leaves).buffered(IN_FLIGHT).try_collect().await?;
        Ok(found.concat())
    }

    /// Reads exactly `length` bytes. Fails if no copy of a chunk is intact. Panics if the range reaches beyond the disk.
    pub async fn read(&self, offset: u64, length: u64) -> Result<Vec<Piece>> {
        let end = offset.checked_add(length).filter(|end| *end <= self.size());
        let end = end.expect("whoever asks checks the range");
        let parts = self.parts(offset..end).await?;
        let pieces = parts.into_iter().map(|part| self.piece(part));
        let pieces: Vec<_> = pieces.collect();
        stream::iter(pieces).buffered(IN_FLIGHT).try_collect().await
    }

    async fn piece(&self, part: Part) -> Result<Piece> {
        match part.chunk {
            None => Ok(Piece::Hole(part.length)),
            Some(chunk) => self.data(chunk, part.length).await.map(Piece::Data),
        }
    }

    async fn data(&self, chunk: InChunk, length: u64) -> Result<Bytes> {
        let data = self.reader.chunk(chunk.id, chunk.hint).await?;
        let range = chunk.from..chunk.from + length;
        if data.len() as u64 >= range.end {
            return Ok(data.slice(range.start as usize..range.end as usize));
        }
        let wrong = FormatError::Malformed("chunk", "has another length than its recipe says");
        Err(wrong).doing(|| format!("read chunk {}", chunk.id))
    }

    /// The alternating data and hole stretches of a range.
    pub async fn stretches(&self, range: Range<u64>) -> Result<Vec<Stretch>> {
        let range = range.start..range.end.min(self.size());
        let mut stretches: Vec<Stretch> = Vec::new();
        for part in self.parts(range).await? {
            let (length, is_hole) = (part.length, part.chunk.is_none());
            match stretches.last_mut() {
                Some(last) if last.is_hole == is_hole => last.length += length,
                _ => stretches.push(Stretch { length, is_hole }),
            }
        }
        Ok(stretches)
    }

    /// Prefetches a range into the reader's cache, as far as it fits. Missing frames are left to the read, which looks for other copies.
    pub async fn fetch(&self, range: Range<u64>) -> Result<()> {
        let range = range.start..range.end.min(self.size());
        let parts = self.parts(range).await?;
        if self.reader.is_remote() {
            let chunks = Vec::from_iter(
                parts
                    .iter()
                    .filter_map(|part| part.chunk)
                    .map(|chunk| (chunk.id, chunk.hint)),
            );
            let fetches = Vec::from_iter(
                chunks
                    .chunks(REMOTE_CHUNKS)
                    .map(|batch| self.reader.prefetch_remote(batch)),
            );
            return stream::iter(fetches).buffer_unordered(IN_FLIGHT).try_collect().await;
        }
        let mut seen = BTreeSet::new();
        let hints = parts.iter().filter_map(|part| part.chunk).map(|chunk| chunk.hint);
        let frames = hints.filter(|at| seen.insert((at.pack, at.frame_offset)));
        let fetches: Vec<_> = frames.map(|at| self.fetch_frame(at)).collect();
        stream::iter(fetches).buffer_unordered(IN_FLIGHT).try_collect().await
    }

    async fn fetch_frame(&self, at: Location) -> Result<()> {
        match self.reader.frame(FrameKind::Data, at).await {
            Err(error) if !error.is_lost() && !error.is_unseen() => Err(error),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use tresor_storage::ids::{ClusterId, PackId, PartId, Writer};
    use tresor_vocabulary::ids::SessionId;

    use super::*;

    #[test]
    fn a_range_is_cut_where_chunks_and_holes_begin() {
        let writer = Writer::new(ClusterId(1), SessionId(1), PartId(1));
        let hint = Location {
            pack: PackId::new(writer, 0),
            frame_offset: 96,
            frame_length: 100,
            place: 0,
        };
        let chunk = |id: u8, grains| Entry::Chunk {
            grains,
            id: ChunkId([id; 32]),
            hint,
        };
        let leaf = Leaf {
            entries: vec![chunk(1, 2), Entry::Hole { grains: 3 }, chunk(2, 1)],
        };
        let grain = u64::from(GRAIN);
        let found = |range: Range<u64>| -> Vec<(u64, Option<(u8, u64)>)> {
            let parts = parts(&leaf, range).into_iter();
            parts
                .map(|part| (part.length, part.chunk.map(|chunk| (chunk.id.0[0], chunk.from))))
                .collect()
        };
        assert_eq!(
            found(0..6 * grain),
            [(2 * grain, Some((1, 0))), (3 * grain, None), (grain, Some((2, 0)))]
        );
        assert_eq!(
            found(grain + 7..2 * grain + 1),
            [(grain - 7, Some((1, grain + 7))), (1, None)]
        );
        assert!(found(5 * grain..5 * grain).is_empty());
    }
}
