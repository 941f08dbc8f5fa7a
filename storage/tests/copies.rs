//! A vault in stores of three kinds: a folder, S3 and Azure.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tresor_storage::backend::{Backend, Copies, Member, StoreConfig, open};
use tresor_storage::bounds::{GRAIN, PACK_MAX};
use tresor_storage::chunk::Profile;
use tresor_storage::copy::{CopyOutcome, JoinContext, Sources, join, mend, seed};
use tresor_storage::ids::{ChunkId, Location, PartId, Writer};
use tresor_storage::index::{ChunkIndex, IndexSession, MemoryIndex};
use tresor_storage::keys::{Key, Unlock};
use tresor_storage::pack::PiecesBuilder;
use tresor_storage::seal::{FrameKind, compress};
use tresor_storage::vault::claim::holder;
use tresor_storage::vault::create::{CreatedVault, NewVault, PreparedVault};
use tresor_storage::vault::header::Redundancy;
use tresor_storage::vault::revisions::open_keys;
use tresor_storage::vault::{PackWriter, Vault, VaultReader, names};
use tresor_storage::verify::Progress;
use tresor_vocabulary::ids::{SessionId, VaultId};

/// Makes a vault, and returns also what opens it.
async fn make(store: &dyn Backend) -> (CreatedVault, Unlock) {
    let spec = NewVault {
        url: String::from("file:///here"),
        region: String::new(),
        profile: Profile::default().name().to_owned(),
        redundancy: Redundancy::Local,
        holder: String::from("test"),
        now: String::from("2026-01-01T00:00:00Z"),
        program: String::from("tests"),
        settle: Duration::ZERO,
    };
    let unlock = Unlock::File(Key::random());
    let mut prepared = PreparedVault::new(spec, VaultId::random());
    prepared.add_slot("test", unlock.clone());
    (Box::pin(prepared.publish(store)).await.unwrap(), unlock)
}

/// Stores a chunk in a pack of its own.
async fn put(vault: &Arc<Vault>, writer: Writer, plain: &[u8]) -> (ChunkId, Location) {
    let index: Arc<dyn ChunkIndex> = Arc::new(MemoryIndex::new());
    let session = IndexSession {
        cluster: writer.cluster,
        session: writer.session,
        start_epoch: 0,
    };
    let mut packs = PackWriter::new(Arc::clone(vault), index, session, writer);
    let id = vault.ids.chunk(plain);
    let mut table = PiecesBuilder::new(FrameKind::Data);
    let place = table.add(plain.len());
    let frame = [&table.table()[..], plain].concat();
    let placed = packs.place(FrameKind::Data, &table, &[id], &compress(&frame, 1)).await;
    Box::pin(packs.finish()).await.unwrap();
    (id, placed.unwrap().at(place))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long tier"]
async fn long_a_folder_and_two_clouds_have_the_same_vault_and_mend_each_other() {
    let (Some(s3), Some(azure)) = (crate::servers::moto(), crate::servers::azurite()) else {
        return;
    };
    let folder = tempfile::tempdir().unwrap();
    let in_folder = |name: &str| {
        let config = StoreConfig {
            create_root: true,
            ..StoreConfig::default()
        };
        open(&format!("file://{}/{name}", folder.path().display()), &config).unwrap()
    };
    let first = in_folder("first").backend;
    let second = open("s3://bucket/copy", &s3.as_s3()).unwrap().backend;
    let third = open("az://container/copy", &azure.as_azure()).unwrap().backend;

    let (created, unlock) = make(first.as_ref()).await;
    let id = created.header.vault;
    let (_, claim) = holder(first.as_ref(), id).await.unwrap().unwrap();
    let (claim, others) = (claim.unwrap(), [Arc::clone(&first)]);
    for cloud in [&second, &third] {
        let joining = JoinContext {
            claim: &claim,
            keys: &created.keys,
            others: &others,
            url: "a cloud",
        };
        Box::pin(join(cloud.as_ref(), &joining)).await.unwrap();
    }
    let members = (0..).zip([&first, &second, &third]).map(|(number, backend)| Member {
        number,
        backend: Arc::clone(backend),
        writes: true,
    });
    let copies = Arc::new(Copies::new(members.collect(), 0, 0, Arc::default()));
    let vault = Vault::new(id, Profile::default(), Arc::clone(&first), created.keys.keyring.clone());
    let vault = Arc::new(vault.in_copies(Arc::clone(&copies)));
    let writer = Writer::new(created.claim.cluster, SessionId(1), PartId::random());
    let plain = vec![7; GRAIN as usize];
    let (chunk, at) = put(&vault, writer, &plain).await;
    assert_eq!(copies.placed().whole_in, BTreeSet::from([0, 1, 2]));

    // One store loses the pack, and in another one it is damaged.
    let name = names::pack(at.pack);
    let whole = second.read(&name, PACK_MAX).await.unwrap();
    let mut harmed = whole.to_vec();
    harmed[(at.frame_offset + at.frame_length) as usize - 1] ^= 1;
    first.delete(&name).await.unwrap();
    third.overwrite(&name, &[harmed.into()]).await.unwrap();
    let reader = VaultReader::new(vault, None);
    assert!(reader.chunk(chunk, at).await.unwrap() == plain);
    let sources = |stores| Sources { vault: id, stores };
    let (damaged_first, good) = ([Arc::clone(&third), Arc::clone(&second)], [Arc::clone(&second)]);
    let length = whole.len() as u64;
    let copied = sources(&damaged_first).pack(first.as_ref(), at.pack).await;
    assert_eq!(copied.unwrap(), CopyOutcome::Put(length));
    let mended = mend(&sources(&good), third.as_ref(), at.pack).await;
    assert_eq!(mended.unwrap(), CopyOutcome::Put(length));
    for store in [&first, &third] {
        assert_eq!(store.read(&name, PACK_MAX).await.unwrap(), whole);
    }

    let disk = in_folder("disk").backend;
    let seeded = Box::pin(seed(&third, disk.as_ref(), &Progress::default()))
        .await
        .unwrap();
    assert!(seeded.is_complete && seeded.damaged.is_empty(), "{seeded:?}");
    open_keys(disk.as_ref(), id, &created.header_hash, &unlock)
        .await
        .unwrap();
    assert_eq!(disk.read(&name, PACK_MAX).await.unwrap(), whole);
}
