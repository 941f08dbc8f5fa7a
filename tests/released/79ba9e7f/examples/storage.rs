use std::sync::Arc;

use tresor_storage::backend::Memory;
use tresor_storage::chunk::Profile;
use tresor_storage::ids::{ClusterId, PartId, Writer};
use tresor_storage::index::{ChunkIndex, IndexSession, MemoryIndex};
use tresor_storage::keys::Keyring;
use tresor_storage::pack::PiecesBuilder;
use tresor_storage::seal::{FrameKind, compress};
use tresor_storage::vault::{PackWriter, Vault, VaultReader};
use tresor_vocabulary::ids::{SessionId, VaultId};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // This vault has new keys, and its store and its index are in memory.
    let (store, keys) = (Arc::new(Memory::new()), Keyring::generate());
    let vault = Arc::new(Vault::new(VaultId::random(), Profile::default(), store, keys));
    let index: Arc<dyn ChunkIndex> = Arc::new(MemoryIndex::new());

    // Packs are numbered by who writes them.
    let (cluster, session) = (ClusterId::random(), SessionId(1));
    let part = PartId::random();
    let writer = Writer { cluster, session, part };
    let session = IndexSession {
        cluster,
        session,
        start_epoch: 0,
    };
    let mut packs = PackWriter::new(Arc::clone(&vault), Arc::clone(&index), session, writer);

    // A chunk is named by its content. Chunks are compressed together, as a frame that begins with a table of them.
    let chunk = vec![7; 16 << 10];
    let id = vault.ids.chunk(&chunk);
    let mut table = PiecesBuilder::new(FrameKind::Data);
    table.add(chunk.len());
    let frame = [table.table(), chunk.clone()].concat();
    packs
        .place(FrameKind::Data, &table, &[id], &compress(&frame, 1))
        .await?;

    // After this the pack is durable, and the index knows what is in it.
    packs.finish().await?;

    let found = index.locate(&[id]).await?;
    let reader = VaultReader::new(vault, Some(index));
    assert_eq!(reader.chunk(id, found[0].expect("it was stored")).await?, chunk);
    Ok(())
}
