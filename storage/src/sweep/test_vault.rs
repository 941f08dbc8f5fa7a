//! A small test vault. The real writers store points in it, and garbage collection can run on it.

#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::ids::{ItemId, PointId, SessionId, VaultId};

use super::{
    List, MarkOptions, MarkSet, Marker, Moved, PlanInput, RelocationResolver, plan_list, plan_moves, put_list,
    put_moved, read_names,
};
use crate::backend::{Backend as _, Counters, Memory, Metered};
use crate::bounds::{GRAIN, SEGMENT, SEGMENT_GRAINS};
use crate::chunk::Profile;
use crate::ids::{ChunkId, ClusterId, ListId, Location, PackId, PartId, Writer};
use crate::index::{ActivePackList, ChunkIndex, IndexSession, LookupResult, MemoryIndex};
use crate::keys::Keyring;
use crate::manifest::{Attachment, Manifest, ManifestDisk};
use crate::pack::PiecesBuilder;
use crate::recipe::{Entry, Leaf, LeafSink, NodeSink, NodeSource, RangeLeaf, Tree, TreeBuilder, name_of};
use crate::seal::{FrameKind, compress};
use crate::vault::{PackWriter, ParentNodes, Vault, VaultReader, names as object_names};

/// The cluster of all sessions.
pub(crate) const CLUSTER: ClusterId = ClusterId(7);

pub(crate) struct TestVault {
    /// Direct access to the objects, which bypasses the counters.
    pub(crate) store: Memory,
    pub(crate) counters: Arc<Counters>,
    pub(crate) vault: Arc<Vault>,
    pub(crate) index: Arc<MemoryIndex>,
    pub(crate) item: ItemId,
}

/// A chunk of one grain.
fn chunk(value: u8) -> Vec<u8> {
    vec![value; GRAIN as usize]
}

/// A leaf with a chunk of one grain, and nothing else.
fn leaf(id: ChunkId, hint: Location) -> Leaf {
    let grains = SEGMENT_GRAINS as u16 - 1;
    Leaf {
        entries: vec![Entry::Chunk { grains: 1, id, hint }, Entry::Hole { grains }],
    }
}

impl TestVault {
    pub(crate) fn new() -> Self {
        let (store, counters) = (Memory::new(), Arc::new(Counters::default()));
        let backend = Arc::new(Metered::new(store.clone(), Arc::clone(&counters)));
        let vault = Vault::new(VaultId([1; 16]), Profile::default(), backend, Keyring::generate());
        Self {
            store,
            counters,
            vault: Arc::new(vault),
            index: Arc::new(MemoryIndex::new()),
            item: ItemId([2; 16]),
        }
    }

    fn session(session: u64) -> IndexSession {
        IndexSession {
            cluster: CLUSTER,
            session: SessionId(session),
            start_epoch: 0,
        }
    }

    fn packs(&self, session: u64) -> PackWriter {
        let index: Arc<dyn ChunkIndex> = Arc::clone(&self.index) as _;
        let writer = Writer::new(CLUSTER, SessionId(session), PartId(1));
        PackWriter::new(Arc::clone(&self.vault), index, Self::session(session), writer)
    }

    /// A reader that has only the store and the keys.
    pub(crate) fn reader(&self) -> Arc<VaultReader> {
        Arc::new(VaultReader::new(Arc::clone(&self.vault), None))
    }

    pub(crate) fn tree(&self, point: &Manifest) -> Arc<Tree> {
        let source: Arc<dyn NodeSource> = self.reader();
        Arc::new(Tree::new(point.disks[0].root, self.vault.ids.clone(), source))
    }

    /// Stores a chunk in a frame of its own, unless the index knows it.
    async fn put_chunk(&self, packs: &mut PackWriter, session: u64, plain: &[u8]) -> (ChunkId, Location) {
        let id = self.vault.ids.chunk(plain);
        let known = self.index.lookup(Self::session(session), &[id]).await.unwrap();
        if let [LookupResult::Known(at)] = known[..] {
            return (id, at);
        }
        let mut table = PiecesBuilder::new(FrameKind::Data);
        let place = table.add(plain.len());
        let frame = [&table.table()[..], plain].concat();
        let placed = packs.place(FrameKind::Data, &table, &[id], &compress(&frame, 1)).await;
        (id, placed.unwrap().at(place))
    }

    /// Backs up a disk that has one chunk a segment. Equal numbers are equal chunks, and 0 is a hole. Each point has a small file, too.
    pub(crate) async fn back_up(&self, session: u64, segments: &[u8], parent: Option<&Manifest>) -> Manifest {
        let (mut packs, keys) = (self.packs(session), &self.vault.ids);
        let nodes = || Arc::new(ParentNodes::new(self.reader()));
        let before = parent.map(|parent| Arc::new(Tree::new(parent.disks[0].root, keys.clone(), nodes())));
        let size = segments.len() as u64 * SEGMENT;
        let mut builder = TreeBuilder::new(keys.clone(), self.vault.profile, size, before.clone());
        let mut stored: BTreeMap<u8, (ChunkId, Location)> = BTreeMap::new();
        for (segment, value) in (0..).zip(segments) {
            if *value == 0 {
                builder.push(RangeLeaf::Hole, &mut packs).await.unwrap();
                continue;
            }
            let (id, hint) = match stored.get(value) {
                Some(there) => *there,
                None => self.put_chunk(&mut packs, session, &chunk(*value)).await,
            };
            stored.insert(*value, (id, hint));
            let leaf = leaf(id, hint);
            let known = match &before {
                Some(before) => before.child(0, segment).await.unwrap(),
                None => None,
            };
            match known.filter(|known| known.id == leaf.id(keys)) {
                Some(known) => builder.push(RangeLeaf::Stored(known), &mut packs).await.unwrap(),
                None => {
                    let new = builder.push_new(leaf.id(keys), None, leaf.encode(), &mut packs);
                    new.await.unwrap();
                }
            }
        }
        let root = builder.finish(&mut packs).await.unwrap();
        let file = format!("session {session}");
        let mut part = file.clone().into_bytes();
        part.resize(GRAIN as usize, 0);
        let (id, hint) = self.put_chunk(&mut packs, session, &part).await;
        let writer = packs.writer();
        packs.finish().await.unwrap();
        let point = Manifest {
            vault: self.vault.id,
            item: self.item,
            item_name: "machine".into(),
            point: PointId::random(),
            writer,
            parent: parent.map(|parent| parent.point),
            time: format!("2026-01-01T00:{:02}:{:02}Z", session / 60, session % 60),
            keep_until: None,
            consistency: Consistency::Crash,
            consistency_reason: String::new(),
            live: false,
            disks: vec![ManifestDisk {
                name: "disk".into(),
                root,
                source_kind: "file".into(),
                source_format: "raw".into(),
                sector_size: None,
            }],
            attachments: vec![Attachment {
                name: "notes".into(),
                id,
                hint,
                size: file.len() as u64,
            }],
            bytes_read: 0,
            bytes_new: 0,
            bytes_stored: 0,
            lineage: Default::default(),
        };
        let sealed = point.seal(&self.vault.keyring).unwrap();
        self.store.create(&point.object_name(), &[sealed]).await.unwrap();
        point
    }

    /// Reads all of a point, by hints and `moved/` alone.
    pub(crate) async fn check(&self, point: &Manifest, segments: &[u8]) {
        let (reader, tree) = (self.reader(), self.tree(point));
        for (segment, value) in (0..).zip(segments) {
            let Some(leaf) = tree.leaf(segment).await.unwrap() else {
                assert_eq!(*value, 0, "segment {segment} is a hole");
                continue;
            };
            let Entry::Chunk { id, hint, .. } = leaf.entries[0] else {
                panic!("segment {segment} begins with a hole");
            };
            assert_eq!(
                reader.chunk(id, hint).await.unwrap(),
                chunk(*value),
                "segment {segment}"
            );
        }
        for part in &point.attachments {
            reader.chunk(part.id, part.hint).await.unwrap();
        }
    }

    pub(crate) fn options(&self) -> MarkOptions {
        MarkOptions {
            spill: std::env::temp_dir(),
            memory: usize::MAX,
            moving: Arc::new(|_: PackId| false),
            damaged: Arc::new(|_: &Location| false),
        }
    }

    pub(crate) fn marker(&self, options: MarkOptions) -> Marker {
        let moves = Arc::new(RelocationResolver::new(Arc::clone(&self.vault), None));
        let index: Arc<dyn ChunkIndex> = Arc::clone(&self.index) as _;
        Marker::new(Arc::clone(&self.vault), index, moves, options)
    }

    /// Sets the index's pack list.
    pub(crate) fn go_by(&self, list: &List, number: u64) {
        let list = Arc::new(list.clone());
        self.index.go_by(Some(Arc::new(ActivePackList { number, list })));
    }

    /// Moves the marked pieces out of `packs`, in the given session.
    pub(crate) async fn move_out(&self, session: u64, marked: &MarkSet, packs: &BTreeSet<PackId>) -> Vec<Moved> {
        let (reader, mut new) = (self.reader(), self.packs(session));
        let mut moved: BTreeMap<PackId, Moved> = packs.iter().map(|pack| (*pack, Moved::new(*pack))).collect();
        for needs in marked.needs() {
            let (layer, needs) = needs.unwrap();
            let Some(moved) = moved.get_mut(&needs.pack).filter(|_| layer == 0) else {
                continue;
            };
            for (offset, frame) in &needs.frames {
                let kind = match frame.is_recipe {
                    true => FrameKind::Recipe,
                    false => FrameKind::Data,
                };
                let at = |place| Location {
                    pack: needs.pack,
                    frame_offset: *offset,
                    frame_length: frame.length,
                    place,
                };
                let pieces = reader.frame(kind, at(0)).await.unwrap();
                for (place, piece) in pieces.iter().filter(|(place, _)| frame.places.contains(*place)) {
                    let to = match kind {
                        FrameKind::Data => self.put_chunk(&mut new, session, &piece).await.1,
                        _ => {
                            let id = name_of(&piece, &self.vault.ids).unwrap();
                            new.place_nodes(&[(id, piece.to_vec())]).await.unwrap()[0]
                        }
                    };
                    moved.insert(at(place), to);
                }
            }
        }
        new.finish().await.unwrap();
        moved.into_values().collect()
    }
}

/// A test vault with points, garbage collection runs and simulated log indexes.
pub(crate) struct History {
    pub(crate) stage: TestVault,
    /// The newest log index.
    log: u64,
    /// Points with their disks, the newest last.
    pub(crate) points: Vec<(Manifest, Vec<u8>)>,
    /// The current pack list, and the log index at which it took effect.
    pub(crate) list: Option<(List, u64)>,
}

impl History {
    pub(crate) fn new() -> Self {
        Self {
            stage: TestVault::new(),
            log: 0,
            points: Vec::new(),
            list: None,
        }
    }

    fn next_entry(&mut self) -> u64 {
        self.log += 1;
        self.log
    }

    /// Backs up a disk, with the newest point as parent if `follows`.
    pub(crate) async fn back_up(&mut self, disk: &[u8], follows: bool) {
        let session = self.next_entry();
        let parent = self.points.last().filter(|_| follows).map(|(point, _)| point);
        let point = self.stage.back_up(session, disk, parent).await;
        self.points.push((point, disk.to_vec()));
    }

    /// Forgets a point, and deletes its manifest.
    pub(crate) async fn forget(&mut self, at: usize) {
        let (point, _) = self.points.remove(at);
        self.stage.store.delete(&point.object_name()).await.unwrap();
    }

    /// Reads all points.
    pub(crate) async fn check(&self) {
        for (point, disk) in &self.points {
            self.stage.check(point, disk).await;
        }
    }

    /// Runs all phases of garbage collection as a single worker, without concurrent jobs.
    pub(crate) async fn cycle(&mut self) {
        let (begin, session) = (self.next_entry(), self.next_entry());
        let (stage, open) = (&self.stage, BTreeSet::new());
        let id = ListId {
            cluster: CLUSTER,
            begin,
            session: SessionId(session),
        };
        let names = read_names(&stage.vault).await.unwrap();
        let mut marker = stage.marker(MarkOptions {
            memory: 3000,
            ..stage.options()
        });
        let newest_first: Vec<Manifest> = self.points.iter().rev().map(|(point, _)| point.clone()).collect();
        marker.item(&newest_first).await.unwrap();
        let marked = marker.finish();
        let (mut moved, mut chosen) = (Vec::new(), BTreeSet::new());
        if let Some((before, counted)) = &self.list {
            chosen = plan_moves(id, before, *counted, &open, u64::MAX, marked.needs(), u64::MAX).unwrap();
            moved = stage.move_out(session, &marked, &chosen).await;
        }
        let input = PlanInput {
            id,
            names: &names,
            before: self.list.as_ref().map(|(list, counted)| (list, *counted)),
            open: &open,
            ripe: u64::MAX,
            moved: &|pack| chosen.contains(&pack),
            moves_max: u64::MAX,
            young: &|_| false,
            damaged: &|_| false,
        };
        let planned = plan_list(&input, marked.needs()).unwrap();
        let (list, _) = planned.checked(&stage.vault).await.unwrap();
        put_list(&stage.vault, &list).await.unwrap();
        for moved in &moved {
            put_moved(&stage.vault, id.writer(), moved).await.unwrap();
        }
        let unused = names
            .moved
            .difference(marked.followed())
            .map(|pack| object_names::moved(*pack));
        let gone = list.gone().map(object_names::pack);
        for name in gone.chain(unused) {
            stage.store.delete(&name).await.unwrap();
        }
        let counted = self.next_entry();
        self.stage.go_by(&list, counted);
        self.list = Some((list, counted));
    }
}
