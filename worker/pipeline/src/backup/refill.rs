//! A sequential frame builder for callers that store only a few chunks: revalidation, and the moves of garbage collection.

use std::pin::Pin;

use tresor_storage::Result;
use tresor_storage::bounds::FRAME_PLAIN_TARGET;
use tresor_storage::ids::ChunkId;
use tresor_storage::pack::{PiecesBuilder, PlacedFrame};
use tresor_storage::seal::{Compressed, FrameKind, compress};
use tresor_storage::vault::PackWriter;

use crate::cores::Cores;

/// The frame that is being filled.
pub struct Refill {
    table: PiecesBuilder,
    ids: Vec<ChunkId>,
    plain: Vec<u8>,
    compression_level: i32,
}

impl Refill {
    pub fn new(compression_level: i32) -> Self {
        Self {
            table: PiecesBuilder::new(FrameKind::Data),
            ids: Vec::new(),
            plain: Vec::new(),
            compression_level,
        }
    }

    pub fn fits(&self, length: usize) -> bool {
        self.table.bytes() + length <= FRAME_PLAIN_TARGET
    }

    /// Adds a chunk, and returns its position in the frame.
    pub fn add(&mut self, id: ChunkId, data: &[u8]) -> u32 {
        self.ids.push(id);
        self.plain.extend_from_slice(data);
        self.table.add(data.len())
    }

    /// Puts the frame into a pack, and starts the next one. Returns its location, or `None` if it was empty.
    pub async fn place(&mut self, packs: &mut PackWriter) -> Result<Option<PlacedFrame>> {
        let Some((table, ids, plain)) = self.take() else {
            return Ok(None);
        };
        let coded = compress(&plain, self.compression_level);
        packs.place(FrameKind::Data, &table, &ids, &coded).await.map(Some)
    }

    /// Starts compressing the frame on `cores`, and starts the next one. Returns `None` if it was empty.
    pub fn code(&mut self, cores: &Cores) -> Option<Coding> {
        let (table, ids, plain) = self.take()?;
        let level = self.compression_level;
        let coded = Box::pin(cores.run(move || compress(&plain, level)));
        Some(Coding { table, ids, coded })
    }

    fn take(&mut self) -> Option<(PiecesBuilder, Vec<ChunkId>, Vec<u8>)> {
        if self.ids.is_empty() {
            return None;
        }
        let table = std::mem::replace(&mut self.table, PiecesBuilder::new(FrameKind::Data));
        let mut plain = table.table();
        plain.append(&mut self.plain);
        Some((table, std::mem::take(&mut self.ids), plain))
    }
}

/// A full frame that is being compressed.
pub struct Coding {
    table: PiecesBuilder,
    ids: Vec<ChunkId>,
    coded: Pin<Box<dyn Future<Output = Compressed> + Send + Sync>>,
}

impl Coding {
    /// Waits for the compression, puts the frame into a pack, and returns its location.
    pub async fn place(self, packs: &mut PackWriter) -> Result<PlacedFrame> {
        let coded = self.coded.await;
        packs.place(FrameKind::Data, &self.table, &self.ids, &coded).await
    }
}
