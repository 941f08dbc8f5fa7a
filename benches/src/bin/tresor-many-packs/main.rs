//! Fills a vault with points whose packs have one tiny chunk each. So a million packs fit on one host.
//!
//! The vault's owner does not learn of these points. A cluster finds them when it takes the vault over.

use std::error::Error;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Parser;
use tresor_storage::backend::{Backend as _, FileBackend, Memory};
use tresor_storage::bounds::{GRAIN, SEGMENT, SEGMENT_GRAINS};
use tresor_storage::chunk::Profile;
use tresor_storage::ids::{PartId, Writer};
use tresor_storage::index::{IndexSession, MemoryIndex};
use tresor_storage::keys::KeyFile;
use tresor_storage::manifest::{Manifest, ManifestDisk};
use tresor_storage::pack::PiecesBuilder;
use tresor_storage::recipe::{Entry, Leaf, LeafSink as _, TreeBuilder};
use tresor_storage::seal::{FrameKind, compress};
use tresor_storage::vault::claim::list_claims;
use tresor_storage::vault::create::open_header;
use tresor_storage::vault::revisions::open_keys;
use tresor_storage::vault::{PackWriter, Vault};
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::ids::{ItemId, PointId, SessionId};

type Fallible<T> = Result<T, Box<dyn Error>>;

/// With the pack of its recipe, a point has 100 packs. A real backup of that many has 3 GiB of new data.
const CHUNKS_PER_LEAF: u16 = 33;
const LEAVES: u64 = 3;
const POINTS_PER_ITEM: u64 = 10;
/// The owner's own sessions have lower numbers.
const FIRST_SESSION: u64 = 1000;

#[derive(Parser)]
struct Options {
    /// The directory of an existing vault.
    store: PathBuf,
    key_file: PathBuf,
    /// How many packs to add, in hundreds.
    points: u64,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Fallible<()> {
    let options = Options::parse();
    let store = FileBackend::open(&options.store, false)?;
    let (header, hash) = open_header(&store, "the store").await?;
    let unlock = KeyFile::load(&options.key_file, None)?.unlock();
    let keyring = open_keys(&store, header.vault, &hash, &unlock).await?.keyring;
    let cluster = list_claims(&store)
        .await?
        .listed
        .first()
        .ok_or("the vault has no claim")?
        .cluster;
    for number in 0..options.points {
        // A million synced files would take too long.
        let memory = Memory::new();
        let vault = Vault::new(
            header.vault,
            Profile::default(),
            Arc::new(memory.clone()),
            keyring.clone(),
        );
        let writer = Writer::new(cluster, SessionId(FIRST_SESSION + number), PartId(1));
        let manifest = Box::pin(write_point(&Arc::new(vault), writer, number / POINTS_PER_ITEM)).await?;
        memory
            .create(&manifest.object_name(), &[manifest.seal(&keyring)?])
            .await?;
        for (name, bytes) in memory.objects() {
            let path = options.store.join(name);
            std::fs::create_dir_all(path.parent().ok_or("an object has no directory")?)?;
            std::fs::write(path, bytes)?;
        }
    }
    Ok(())
}

/// Stores a chunk of one grain, which no other point has, in a pack of its own.
async fn write_chunk(vault: &Vault, packs: &mut PackWriter, label: &str) -> Fallible<Entry> {
    let mut chunk = label.as_bytes().to_vec();
    chunk.resize(GRAIN as usize, 0);
    let (id, mut table) = (vault.ids.chunk(&chunk), PiecesBuilder::new(FrameKind::Data));
    let place = table.add(chunk.len());
    let frame = compress(&[table.table(), chunk].concat(), 1);
    let hint = packs.place(FrameKind::Data, &table, &[id], &frame).await?.at(place);
    packs.put_pack().await?;
    Ok(Entry::Chunk { grains: 1, id, hint })
}

async fn write_point(vault: &Arc<Vault>, writer: Writer, item: u64) -> Fallible<Manifest> {
    let session = IndexSession {
        cluster: writer.cluster,
        session: writer.session,
        start_epoch: 0,
    };
    let mut packs = PackWriter::new(Arc::clone(vault), Arc::new(MemoryIndex::new()), session, writer);
    let mut tree = TreeBuilder::new(vault.ids.clone(), vault.profile, LEAVES * SEGMENT, None);
    for segment in 0..LEAVES {
        let mut entries = Vec::new();
        for number in 0..CHUNKS_PER_LEAF {
            entries.push(write_chunk(vault, &mut packs, &format!("{writer} {segment} {number}")).await?);
            // The holes fill the segment.
            let (span, rest) = (
                SEGMENT_GRAINS as u16 / CHUNKS_PER_LEAF,
                SEGMENT_GRAINS as u16 % CHUNKS_PER_LEAF,
            );
            entries.push(Entry::Hole {
                grains: span - 1 + u16::from(number < rest),
            });
        }
        let leaf = Leaf { entries };
        tree.push_new(leaf.id(&vault.ids), None, leaf.encode(), &mut packs)
            .await?;
    }
    let root = tree.finish(&mut packs).await?;
    packs.finish().await?;
    Ok(Manifest {
        vault: vault.id,
        item: ItemId((u128::from(item + 1) << 64).to_be_bytes()),
        item_name: format!("vm-{item}"),
        point: PointId::random(),
        writer,
        parent: None,
        time: tresor_worker::home::now(),
        keep_until: None,
        consistency: Consistency::Crash,
        consistency_reason: String::new(),
        live: false,
        disks: vec![ManifestDisk {
            name: "vda".into(),
            root,
            source_kind: "file".into(),
            source_format: "raw".into(),
            sector_size: None,
        }],
        attachments: Vec::new(),
        bytes_read: 0,
        bytes_new: 0,
        bytes_stored: 0,
        lineage: Default::default(),
    })
}
