//! A hash table from chunk ids to packs, with eight bytes a chunk. Beyond 64 MiB it spills into a temporary file.

use std::fs::File;
use std::io::{self, Seek as _, Write as _};
use std::os::unix::fs::FileExt as _;

use crate::ids::{ChunkId, PackId};

const BUCKETS: usize = 4096;
/// The rows that a bucket keeps in memory.
const BLOCK_ROWS: usize = 2048;

/// Four more bytes of the id, and the pack's position in [`PackTable::packs`].
type Row = [[u8; 4]; 2];

#[derive(Clone, Default)]
struct Bucket {
    rows: Vec<Row>,
    /// The offsets of its full blocks in the file.
    blocks: Vec<u64>,
}

pub(super) struct PackTable {
    packs: Vec<PackId>,
    buckets: Vec<Bucket>,
    file: Option<File>,
}

impl PackTable {
    pub(super) fn new() -> Self {
        Self {
            packs: Vec::new(),
            buckets: vec![Bucket::default(); BUCKETS],
            file: None,
        }
    }

    pub(super) fn add(&mut self, pack: PackId, ids: impl Iterator<Item = ChunkId>) -> io::Result<()> {
        let position = u32::try_from(self.packs.len()).map_err(io::Error::other)?;
        self.packs.push(pack);
        for (bucket, tag) in ids.map(split) {
            let bucket = &mut self.buckets[bucket];
            bucket.rows.push([tag, position.to_le_bytes()]);
            if bucket.rows.len() == BLOCK_ROWS {
                let mut file = self.file.take().map_or_else(tempfile::tempfile, Ok)?;
                bucket.blocks.push(file.stream_position()?);
                file.write_all(bucket.rows.as_flattened().as_flattened())?;
                bucket.rows.clear();
                self.file = Some(file);
            }
        }
        Ok(())
    }

    /// The packs that have this id, and rarely another one.
    pub(super) fn packs_with(&self, id: ChunkId) -> io::Result<Vec<PackId>> {
        let (bucket, tag) = split(id);
        let (bucket, mut packs) = (&self.buckets[bucket], Vec::new());
        let mut search = |rows: &[Row]| {
            let matches = rows.iter().filter(|[other, _]| *other == tag);
            packs.extend(
                matches.filter_map(|[_, position]| self.packs.get(u32::from_le_bytes(*position) as usize).copied()),
            );
        };
        if let Some(file) = &self.file {
            let mut block = vec![Row::default(); BLOCK_ROWS];
            for offset in &bucket.blocks {
                file.read_exact_at(block.as_flattened_mut().as_flattened_mut(), *offset)?;
                search(&block);
            }
        }
        search(&bucket.rows);
        Ok(packs)
    }
}

/// Ids are keyed hashes, so any of their bytes spread evenly.
fn split(ChunkId(id): ChunkId) -> (usize, [u8; 4]) {
    (
        usize::from(u16::from_le_bytes([id[0], id[1]])) % BUCKETS,
        [id[2], id[3], id[4], id[5]],
    )
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_vocabulary::ids::SessionId;

    use super::*;
    use crate::ids::{ClusterId, PartId, Writer};

    #[test]
    fn ids_are_found_in_memory_and_in_the_file() {
        let pack = |seq| PackId::new(Writer::new(ClusterId(1), SessionId(2), PartId(3)), seq);
        let id = |number: u32| {
            let mut id = ChunkId([0; 32]);
            id.0[2..6].copy_from_slice(&number.to_le_bytes());
            id
        };
        let mut table = PackTable::new();
        table.add(pack(0), (0..3000).map(id)).unwrap();
        table.add(pack(1), (2000..4000).map(id)).unwrap();
        assert_eq!(table.buckets[0].blocks.len(), 2);
        assert_eq!(table.packs_with(id(2000)).unwrap(), [pack(0), pack(1)]);
        assert_eq!(table.packs_with(id(3999)).unwrap(), [pack(1)]);
        assert!(table.packs_with(id(4000)).unwrap().is_empty());
    }
}
