use tresor_vocabulary::ids::SessionId;

use super::*;
use crate::backend::{Backend as _, Copies, Member, Memory};
use crate::bounds::{GRAIN, SEGMENT, SEGMENT_GRAINS};
use crate::ids::{ListId, PartId};
use crate::index::LookupResult;
use crate::index::segment::IndexSegmentBuilder;
use crate::manifest::Manifest;
use crate::pack::{FinishedPack, PackBuilder, PiecesBuilder};
use crate::recipe::{Child, Entry, Leaf, Root};
use crate::seal::{FrameKind, compress, seal_object};
use crate::sweep::test_vault::{CLUSTER, TestVault};
use crate::sweep::{List, PackStatus};
use crate::vault::piece_server::PieceServer;
use crate::vault::piece_source::{PieceKind, PieceSource as _, WantedPiece};

const SESSION: IndexSession = IndexSession {
    cluster: CLUSTER,
    session: SessionId(50),
    start_epoch: 0,
};
const WRITER: Writer = Writer::new(CLUSTER, SESSION.session, PartId(1));

/// A vault with another host's point, and a writer that may lie.
struct Scene {
    stage: TestVault,
    admission: Admission,
    foreign: Manifest,
    /// The foreign point's only chunk.
    chunk: (ChunkId, Location),
}

fn grain(value: u8) -> Vec<u8> {
    vec![value; GRAIN as usize]
}

fn leaf((id, hint): (ChunkId, Location), grains: u8) -> Leaf {
    let hole = Entry::Hole {
        grains: SEGMENT_GRAINS as u16 - u16::from(grains),
    };
    Leaf {
        entries: vec![Entry::Chunk { grains, id, hint }, hole],
    }
}

fn is_refused<T>(admitted: &Admitted<T>) -> bool {
    matches!(admitted, Err(AdmissionError::Refused(_)))
}

impl Scene {
    async fn new() -> Self {
        let stage = TestVault::new();
        let foreign = stage.back_up(1, &[1], None).await;
        let part = stage
            .tree(&foreign)
            .leaf(0)
            .await
            .unwrap()
            .unwrap()
            .chunks()
            .next()
            .unwrap();
        Self {
            admission: Admission::new(&stage.reader(), Arc::clone(&stage.index) as _, SESSION),
            stage,
            foreign,
            chunk: (part.id, part.hint),
        }
    }

    /// A pack with one piece, and that piece's location.
    fn pack(&self, id: PackId, kind: FrameKind, (name, piece): (ChunkId, &[u8])) -> (FinishedPack, Location) {
        let vault = &self.stage.vault;
        let (mut pack, mut table) = (
            PackBuilder::new(&vault.keyring, vault.id, id).unwrap(),
            PiecesBuilder::new(kind),
        );
        let place = table.add(piece.len());
        let frame = compress(&[&table.table(), piece].concat(), 1);
        let at = pack.place(kind, &table, &[name], &frame).unwrap().at(place);
        (pack.finish().unwrap(), at)
    }

    fn chunk_pack(&self, seq: u32, value: u8) -> (FinishedPack, (ChunkId, Location)) {
        let id = self.stage.vault.ids.chunk(&grain(value));
        let (pack, at) = self.pack(PackId::new(WRITER, seq), FrameKind::Data, (id, &grain(value)));
        (pack, (id, at))
    }

    async fn admit(&self, pack: &FinishedPack) -> Admitted<()> {
        self.admission.admit_pack(pack.id, pack.object.clone().freeze()).await
    }

    /// Sends a pack with this leaf, and returns a point of one segment that has it.
    async fn point_with(&self, seq: u32, leaf: &Leaf) -> Admitted<Manifest> {
        let vault = &self.stage.vault;
        let id = leaf.id(&vault.ids);
        let (pack, hint) = self.pack(PackId::new(WRITER, seq), FrameKind::Recipe, (id, &leaf.encode()));
        self.admit(&pack).await?;
        let mut point = Manifest {
            writer: WRITER,
            attachments: Vec::new(),
            point: tresor_vocabulary::ids::PointId([9; 16]),
            ..self.foreign.clone()
        };
        point.disks[0].root = Root::new(
            &vault.ids,
            vault.profile,
            SEGMENT,
            Some(Child { id, hint, print: None }),
        );
        Ok(point)
    }

    fn own_objects(&self) -> usize {
        let objects = self.stage.store.objects().into_iter();
        objects.filter(|(name, _)| name.contains(&WRITER.to_string())).count()
    }
}

#[tokio::test]
async fn a_pack_is_stored_and_indexed_once_and_never_replaced() {
    let scene = Scene::new().await;
    let (pack, (id, at)) = scene.chunk_pack(0, 2);
    scene.admit(&pack).await.unwrap();
    scene.admit(&pack).await.unwrap();
    assert_eq!(
        scene.stage.index.lookup(SESSION, &[id]).await.unwrap(),
        [LookupResult::Known(at)]
    );
    assert!(is_refused(&scene.admit(&scene.chunk_pack(0, 3).0).await));
    assert_eq!(scene.stage.reader().chunk(id, at).await.unwrap(), grain(2));
}

#[tokio::test]
async fn a_pack_with_a_false_id_or_a_foreign_name_leaves_nothing() {
    let scene = Scene::new().await;
    let wanted = scene.stage.vault.ids.chunk(&grain(2));
    let (poisoned, _) = scene.pack(PackId::new(WRITER, 0), FrameKind::Data, (wanted, &grain(3)));
    assert!(is_refused(&scene.admit(&poisoned).await));
    let (misnamed, _) = scene.pack(
        PackId::new(WRITER, 0),
        FrameKind::Recipe,
        (wanted, &leaf(scene.chunk, 1).encode()),
    );
    assert!(is_refused(&scene.admit(&misnamed).await));
    let (foreign, _) = scene.pack(
        PackId::new(scene.foreign.writer, 7),
        FrameKind::Data,
        (wanted, &grain(2)),
    );
    assert!(is_refused(&scene.admit(&foreign).await));
    let (mut flipped, _) = scene.chunk_pack(0, 2);
    flipped.object[150] ^= 1;
    assert!(is_refused(&scene.admit(&flipped).await));
    assert_eq!(scene.own_objects(), 0);
    assert_eq!(scene.stage.index.locate(&[wanted]).await.unwrap(), [None]);
}

#[tokio::test(start_paused = true)]
async fn each_hint_of_a_leaf_must_lead_to_its_chunk() {
    let scene = Scene::new().await;
    let (id, at) = scene.chunk;
    let elsewhere = scene.foreign.attachments[0].hint;
    assert!(is_refused(&scene.point_with(0, &leaf((id, elsewhere), 1)).await));
    for pack in [PackId::new(at.pack.writer, 9), PackId::new(WRITER, 9)] {
        let nowhere = scene.point_with(0, &leaf((id, Location { pack, ..at }), 1)).await;
        assert!(matches!(nowhere, Err(AdmissionError::Missing(..))));
    }
    assert_eq!(scene.own_objects(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_pack_waits_for_an_earlier_one_that_another_gateway_stores() {
    let scene = Scene::new().await;
    let other = Admission::new(&scene.stage.reader(), Arc::clone(&scene.stage.index) as _, SESSION);
    let (earlier, chunk) = scene.chunk_pack(0, 2);
    let late = async {
        tokio::task::yield_now().await;
        other.admit_pack(earlier.id, earlier.object.freeze()).await.unwrap();
    };
    let leaf = leaf(chunk, 1);
    let (point, ()) = tokio::join!(scene.point_with(1, &leaf), late);
    let needed = scene
        .admission
        .check_point(&point.unwrap(), None, PackStanding::Unknown)
        .await;
    assert_eq!(needed.unwrap().all, [0, 1].map(|seq| PackId::new(WRITER, seq)).into());
}

#[tokio::test]
async fn an_index_segment_must_repeat_stored_footers() {
    let scene = Scene::new().await;
    let ((stored, _), (unsent, _)) = (scene.chunk_pack(0, 2), scene.chunk_pack(1, 3));
    scene.admit(&stored).await.unwrap();
    for (id, footer, is_true) in [
        (stored.id, &unsent, false),
        (unsent.id, &unsent, false),
        (stored.id, &stored, true),
    ] {
        let (vault, name) = (&scene.stage.vault, PackId::new(WRITER, 0));
        let mut segment = IndexSegmentBuilder::default();
        segment
            .add(id, stored.object.len() as u64, footer.footer_plain.clone())
            .unwrap();
        let text = names::index_segment(name);
        let sealed = seal_object(
            &vault.keyring,
            ObjectKind::Segment,
            vault.id,
            WRITER,
            0,
            &text,
            &segment.finish(),
        );
        assert_eq!(
            scene.admission.admit_segment(name, sealed.unwrap()).await.is_ok(),
            is_true
        );
    }
}

#[tokio::test]
async fn a_point_may_use_a_condemned_pack_only_as_its_parent_does() {
    let scene = Scene::new().await;
    let point = scene.point_with(0, &leaf(scene.chunk, 1)).await.unwrap();
    let check = async |parent, condemned_at| {
        let mut list = List::new(ListId {
            cluster: CLUSTER,
            begin: 30,
            session: SessionId(31),
        });
        list.add(scene.chunk.1.pack, PackStatus::Struck { at: condemned_at });
        scene
            .admission
            .check_point(&point, parent, PackStanding::Listed(&list, 60))
            .await
    };
    assert!(matches!(check(None, 40).await, Err(AdmissionError::Condemned(_))));
    assert!(check(None, 55).await.unwrap().all.contains(&scene.chunk.1.pack));
    let inherited = check(Some(&scene.foreign), 40).await.unwrap();
    assert!(inherited.inherits && !inherited.all.contains(&scene.chunk.1.pack));
}

#[tokio::test]
async fn a_point_must_not_misstate_the_kind_or_length_of_a_foreign_piece() {
    let scene = Scene::new().await;
    let foreign_leaf = scene.foreign.disks[0].root.child.unwrap();
    // The index confirms both hints, so only the point's check can refuse them.
    for (seq, leaf) in (0..).zip([leaf(scene.chunk, 2), leaf((foreign_leaf.id, foreign_leaf.hint), 1)]) {
        let point = scene.point_with(seq, &leaf).await.unwrap();
        assert!(is_refused(
            &scene.admission.check_point(&point, None, PackStanding::NoList).await
        ));
    }
}

#[tokio::test]
async fn only_a_store_with_all_of_a_points_packs_gets_its_manifest() {
    let mut scene = Scene::new().await;
    let replica = Memory::new();
    let members = (0..).zip([&scene.stage.store, &replica]).map(|(number, store)| Member {
        number,
        backend: Arc::new(store.clone()),
        writes: true,
    });
    let copies = Arc::new(Copies::new(members.collect(), 0, 0, Arc::default()));
    let vault = Arc::new(scene.stage.vault.in_store(Arc::new(Memory::new())).in_copies(copies));
    scene.admission = Admission::new(
        &VaultReader::new(vault, None),
        Arc::clone(&scene.stage.index) as _,
        SESSION,
    );
    let point = scene.point_with(0, &leaf(scene.chunk, 1)).await.unwrap();
    let (admission, sealed) = (&scene.admission, point.seal(&scene.stage.vault.keyring).unwrap());
    let needed = admission.check_point(&point, None, PackStanding::NoList).await.unwrap();
    admission
        .admit_manifest((&point, &sealed), None, &needed)
        .await
        .unwrap();
    assert!(replica.length(&point.object_name()).await.is_err());
    let placed = admission
        .stored_points(&[(&point, &sealed, &needed)])
        .await
        .unwrap()
        .placed
        .unwrap();
    assert_eq!(placed.whole_in, [0].into());
    assert_eq!((placed.parts[0].packs, placed.relies[0].first), (1, scene.chunk.1.pack));
}

#[tokio::test]
async fn a_piece_is_served_only_under_its_own_id() {
    let scene = Scene::new().await;
    let (server, node) = (
        PieceServer::new(scene.stage.reader()),
        scene.foreign.disks[0].root.child.unwrap(),
    );
    let nodes = [
        PieceKind::Node,
        PieceKind::SameNode,
        PieceKind::CachedNode,
        PieceKind::ExactNode,
    ];
    let notes = &scene.foreign.attachments[0];
    let chunks = [scene.chunk, (notes.id, notes.hint)].map(|piece| (PieceKind::Chunk, piece));
    let all = chunks.into_iter().chain(nodes.map(|kind| (kind, (node.id, node.hint))));
    let mut wanted = Vec::from_iter(all.map(|(kind, (id, hint))| WantedPiece { kind, id, hint }));
    assert!(server.read(&wanted).await.unwrap().iter().all(Result::is_ok));
    for piece in &mut wanted {
        piece.id.0[0] ^= 1;
    }
    assert!(server.read(&wanted).await.unwrap().iter().all(Result::is_err));
}
