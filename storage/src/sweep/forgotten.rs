//! Finds every copy of the chunks of forgotten points.
//!
//! ◆ A backup stores fragmented segments again. The earlier copy of such a chunk outlives the points that name it, as dead data in a good pack.
//! No hint leads there, so only the lists of all packs show what `--forget` must erase.

use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;

use super::marked::MarkSet;
use crate::error::Result;
use crate::ids::{ChunkId, Location, PackId};
use crate::index::IndexError;
use crate::index::rebuild::{Target, rebuild};
use crate::vault::Vault;

/// The chunks of one search: about 100 GB of data, in 64 MB.
const CHUNKS_MAX: usize = 4 << 20;

/// The chunks whose other copies are not marked yet.
pub(super) struct ForgottenChunks {
    vault: Arc<Vault>,
    /// The beginning of each chunk's id, and its layer. Another chunk with the same beginning only costs a repack.
    chunks: Vec<(u64, u64)>,
}

fn prefix(id: ChunkId) -> u64 {
    u64::from_le_bytes(*id.0.first_chunk().expect("an id has 32 bytes"))
}

impl ForgottenChunks {
    pub(super) fn new(vault: Arc<Vault>) -> Self {
        Self {
            vault,
            chunks: Vec::new(),
        }
    }

    pub(super) fn add(&mut self, layer: u64, id: ChunkId) {
        self.chunks.push((prefix(id), layer));
    }

    pub(super) fn is_full(&self) -> bool {
        self.chunks.len() >= CHUNKS_MAX
    }

    /// Marks all copies of the chunks in their layers, and empties itself. It reads the vault's index segments, unless it is empty.
    pub(super) async fn mark_copies(&mut self, marked: &mut MarkSet) -> Result<()> {
        let mut chunks = std::mem::take(&mut self.chunks);
        if chunks.is_empty() {
            return Ok(());
        }
        chunks.sort_unstable();
        let search = Search {
            chunks,
            marked: Mutex::new(marked),
        };
        Box::pin(rebuild(&self.vault, &search, &mut |_| {})).await.map(drop)
    }
}

struct Search<'a> {
    chunks: Vec<(u64, u64)>,
    marked: Mutex<&'a mut MarkSet>,
}

#[async_trait]
impl Target for Search<'_> {
    async fn add(&self, entries: Vec<(ChunkId, Location)>) -> Result<(), IndexError> {
        let mut marked = self.marked.lock().unwrap_or_else(PoisonError::into_inner);
        for (id, at) in entries {
            let first = self.chunks.partition_point(|(other, _)| *other < prefix(id));
            for (_, layer) in self.chunks[first..]
                .iter()
                .take_while(|(other, _)| *other == prefix(id))
            {
                // One grain condemns the pack. If a hint disagrees about the frame, this layer has marked that pack already.
                let _ = marked.add(*layer, at, false, 1);
            }
        }
        Ok(())
    }

    /// Damage is the business of a verify.
    async fn add_damage(&self, _: PackId) -> Result<(), IndexError> {
        Ok(())
    }
}
