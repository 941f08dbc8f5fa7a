//! Writes a recipe from its leaves, in the order of the disk.
//!
//! If the parent recipe has the same node at the same position, its hint is reused. So an unchanged disk writes no node at all.
//!
//! A newly stored node points to its children's current locations. Otherwise every restore would first have to resolve garbage collection's moves.

use std::sync::Arc;

use async_trait::async_trait;
use futures::{StreamExt as _, stream};
use tresor_vocabulary::ids::SessionId;

use super::leaves::{LeafSink, RangeLeaf};
use super::node::{Child, Node};
use super::root::{Root, depth_of, segments_of};
use super::tree::Tree;
use crate::bounds::{FRAME_CHUNKS_PLAIN_MAX, NODE_CHILDREN, RECIPE_FRAME_TARGET, RECIPE_NODE_MAX};
use crate::chunk::{Fingerprint, IdKeys, Profile};
use crate::error::Result;
use crate::ids::{ChunkId, Location};

/// Leaves that are read at the same time.
const READS: usize = 16;
const _: () = assert!(RECIPE_FRAME_TARGET + RECIPE_NODE_MAX + 4096 <= FRAME_CHUNKS_PLAIN_MAX);

/// Stores recipe nodes.
#[async_trait]
pub trait NodeSink: Send {
    /// Stores the nodes as one frame, and returns their locations.
    async fn place_nodes(&mut self, nodes: &[(ChunkId, Vec<u8>)]) -> Result<Vec<Location>>;
}

/// A child of a node that is being filled.
#[derive(Debug, Clone, Copy)]
enum NewChild {
    Hole,
    At(Child),
    /// In the batch that is being collected.
    Pending {
        id: ChunkId,
        print: Option<Fingerprint>,
        index: usize,
    },
}

/// Builds a recipe from the leaves of all of a disk's segments, and returns the disk's root.
pub struct TreeBuilder {
    /// The previous point's recipe, if it is readable and trusted.
    parent: Option<Arc<Tree>>,
    keys: IdKeys,
    profile: Profile,
    size: u64,
    depth: u8,
    pushed: u64,
    /// Children of the node being filled on each level; level 0 are leaves.
    levels: Vec<Vec<NewChild>>,
    /// Index of the node being filled above each level.
    indexes: Vec<u64>,
    /// Whether this recipe stored a child of that level. Then the node above has new hints, and is written even if the parent has a
    /// node with the same id. Ids do not cover hints, and the old hints may point to damaged data that was just stored again.
    fresh: Vec<bool>,
    batch: Vec<(ChunkId, Vec<u8>)>,
    batch_bytes: usize,
}

impl TreeBuilder {
    /// Begins the recipe of a disk of `size` bytes, which may reuse nodes of a `parent`.
    ///
    /// ◆ Without a parent all nodes are stored. Pass none if the vault has known damage, because some of the parent's nodes may be affected.
    pub fn new(keys: IdKeys, profile: Profile, size: u64, parent: Option<Arc<Tree>>) -> Self {
        let depth = depth_of(size);
        let levels = usize::from(depth) + 1;
        Self {
            parent,
            keys,
            profile,
            size,
            depth,
            pushed: 0,
            levels: vec![Vec::new(); levels],
            indexes: vec![0; levels],
            fresh: vec![false; levels],
            batch: Vec::new(),
            batch_bytes: 0,
        }
    }

    /// Segments pushed so far.
    pub fn pushed(&self) -> u64 {
        self.pushed
    }

    async fn collect(
        &mut self,
        id: ChunkId,
        print: Option<Fingerprint>,
        bytes: Vec<u8>,
        sink: &mut dyn NodeSink,
    ) -> Result<NewChild> {
        if self.batch_bytes >= RECIPE_FRAME_TARGET {
            self.store_batch(sink).await?;
        }
        self.batch_bytes += bytes.len();
        self.batch.push((id, bytes));
        Ok(NewChild::Pending {
            id,
            print,
            index: self.batch.len() - 1,
        })
    }

    /// Stores the collected leaves and nodes, however few.
    async fn store_batch(&mut self, sink: &mut dyn NodeSink) -> Result<()> {
        if self.batch.is_empty() {
            return Ok(());
        }
        let locations = sink.place_nodes(&self.batch).await?;
        for child in self.levels.iter_mut().flatten() {
            if let NewChild::Pending { id, print, index } = *child {
                *child = NewChild::At(Child {
                    id,
                    hint: locations[index],
                    print,
                });
            }
        }
        self.batch.clear();
        self.batch_bytes = 0;
        Ok(())
    }

    async fn push_child(&mut self, child: NewChild, sink: &mut dyn NodeSink) -> Result<()> {
        assert!(self.pushed < segments_of(self.size), "more segments than the disk has");
        self.pushed += 1;
        self.levels[0].push(child);
        for level in 0..usize::from(self.depth) {
            if self.levels[level].len() < NODE_CHILDREN {
                break;
            }
            self.close(level, sink).await?;
        }
        Ok(())
    }

    /// Turns the children of a level into a node, and adds it to the level above.
    async fn close(&mut self, level: usize, sink: &mut dyn NodeSink) -> Result<()> {
        let index = self.indexes[level];
        self.indexes[level] += 1;
        let children = &self.levels[level];
        let node = if children.iter().all(|child| matches!(child, NewChild::Hole)) {
            NewChild::Hole
        } else {
            let id = self.node(level).id(&self.keys);
            let inherited = match self.fresh[level] {
                true => None,
                false => self.parents_node(level, index, id).await,
            };
            match inherited {
                Some(child) => NewChild::At(child),
                None => {
                    Box::pin(self.lead_on(level, index, sink)).await?;
                    self.store_batch(sink).await?;
                    let bytes = self.node(level).encode();
                    self.fresh[level + 1] = true;
                    // Each backup reads the nodes from the store, so a node shares its frame with no leaves.
                    let hint = sink.place_nodes(&[(id, bytes)]).await?[0];
                    NewChild::At(Child { id, hint, print: None })
                }
            }
        };
        self.levels[level].clear();
        self.fresh[level] = false;
        self.levels[level + 1].push(node);
        Ok(())
    }

    /// The parent's node at the position that is being closed, if it can be reused.
    ///
    /// ◆ The same id is not enough. The node may be unreadable, with its leaves found elsewhere. Or it may point to a damaged copy of a leaf,
    /// and ours to a good one. Looking up the parent's leaves has already read the node, so this seldom costs a request.
    async fn parents_node(&self, level: usize, index: u64, id: ChunkId) -> Option<Child> {
        let (tree, above) = (self.parent.as_ref()?, (level + 1) as u8);
        let child = tree.child(above, index).await.ok()??;
        if child.id != id {
            return None;
        }
        let theirs = tree.node(above, index).await.ok()??;
        theirs.leads_where(&self.node(level)).then_some(child)
    }

    /// Updates the hints of inherited children that garbage collection has moved. A leaf is rewritten if its chunks were moved, too.
    ///
    /// Only moved leaves are read. A leaf is stored beside its new chunks, and garbage collection moves both together.
    async fn lead_on(&mut self, level: usize, index: u64, sink: &mut dyn NodeSink) -> Result<()> {
        let Some(parent) = self.parent.clone() else {
            return Ok(());
        };
        // If the parent's node is unreadable, keep the old hints.
        let Ok(Some(theirs)) = parent.node((level + 1) as u8, index).await else {
            return Ok(());
        };
        let mut same = Vec::new();
        for (at, (ours, theirs)) in self.levels[level].iter().zip(&theirs.children).enumerate() {
            if let (NewChild::At(ours), Some(theirs)) = (ours, theirs)
                && (ours.id, ours.hint) == (theirs.id, theirs.hint)
            {
                same.push((at, *ours));
            }
        }
        let hints: Vec<Location> = same.iter().map(|(_, child)| child.hint).collect();
        let Some(places) = parent.places_now(&hints).await else {
            return Ok(());
        };
        let mut moved = Vec::new();
        for ((at, child), hint) in same.into_iter().zip(places) {
            if child.hint != hint {
                moved.push((at, Child { hint, ..child }));
            }
        }
        let mut leaves = Vec::new();
        if level == 0 {
            let first = index * NODE_CHILDREN as u64;
            let reads: Vec<_> = moved
                .iter()
                .map(|(at, child)| parent.read_leaf_anew(first + *at as u64, *child))
                .collect();
            leaves = stream::iter(reads).buffered(READS).collect().await;
        }
        let mut leaves = leaves.into_iter();
        for (at, child) in moved {
            let new = match leaves.next() {
                Some(Ok((leaf, true))) => self.collect(child.id, child.print, leaf.encode(), sink).await?,
                // The leaf may still be readable at its old location.
                Some(Err(_)) => continue,
                _ => NewChild::At(child),
            };
            self.levels[level][at] = new;
        }
        Ok(())
    }

    fn node(&self, level: usize) -> Node {
        let child = |child: &NewChild| match *child {
            NewChild::Hole => None,
            NewChild::At(child) => Some(child),
            // The placeholder is only used to compute the id, which does not cover hints.
            NewChild::Pending { id, print, .. } => Some(Child {
                id,
                hint: NOWHERE,
                print,
            }),
        };
        Node {
            level: (level + 1) as u8,
            children: self.levels[level].iter().map(child).collect(),
        }
    }
}

impl LeafSink for TreeBuilder {
    type Made = Root;

    async fn push(&mut self, leaf: RangeLeaf, sink: &mut dyn NodeSink) -> Result<()> {
        let child = match leaf {
            RangeLeaf::Hole => NewChild::Hole,
            RangeLeaf::Stored(child) => NewChild::At(child),
            RangeLeaf::New(child) => {
                self.fresh[0] = true;
                NewChild::At(child)
            }
        };
        self.push_child(child, sink).await
    }

    async fn push_new(
        &mut self,
        id: ChunkId,
        print: Option<Fingerprint>,
        bytes: Vec<u8>,
        sink: &mut dyn NodeSink,
    ) -> Result<()> {
        let child = self.collect(id, print, bytes, sink).await?;
        self.fresh[0] = true;
        self.push_child(child, sink).await
    }

    async fn flush(&mut self, sink: &mut dyn NodeSink) -> Result<()> {
        self.store_batch(sink).await
    }

    /// # Panics
    /// When segments are missing.
    async fn finish(mut self, sink: &mut dyn NodeSink) -> Result<Root> {
        assert_eq!(self.pushed, segments_of(self.size), "every segment is pushed");
        for level in 0..usize::from(self.depth) {
            if !self.levels[level].is_empty() {
                self.close(level, sink).await?;
            }
        }
        self.store_batch(sink).await?;
        let child = match self.levels[usize::from(self.depth)].as_slice() {
            [] | [NewChild::Hole] => None,
            [NewChild::At(child)] => Some(*child),
            _ => unreachable!("one node at the top, and nothing is pending after a flush"),
        };
        Ok(Root::new(&self.keys, self.profile, self.size, child))
    }
}

/// A placeholder for a hint that is not known yet.
pub const NOWHERE: Location = Location {
    pack: crate::ids::PackId::new(
        crate::ids::Writer::new(crate::ids::ClusterId(0), SessionId(0), crate::ids::PartId(0)),
        0,
    ),
    frame_offset: 0,
    frame_length: 0,
    place: 0,
};

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::collections::HashMap;
    use std::sync::Mutex;

    use bytes::Bytes;
    use proptest::prelude::*;
    use tresor_vocabulary::ids::SessionId;

    use super::super::leaf::{Entry, Leaf};
    use super::super::tree::{NodeSource, diff};
    use super::*;
    use crate::bounds::SEGMENT;
    use crate::error::FormatError;
    use crate::ids::{ClusterId, PackId, PartId, Writer};
    use crate::keys::{Generation, GenerationKeys, Key, Keyring};
    use crate::recipe::LeafRun;

    #[derive(Default, Clone)]
    struct Memory(Arc<Mutex<HashMap<Location, Bytes>>>, Arc<Mutex<usize>>);

    #[async_trait]
    impl NodeSink for Memory {
        async fn place_nodes(&mut self, nodes: &[(ChunkId, Vec<u8>)]) -> Result<Vec<Location>> {
            let (mut map, mut stored) = (self.0.lock().unwrap(), self.1.lock().unwrap());
            let frame = *stored as u32;
            *stored += nodes.len();
            Ok(nodes
                .iter()
                .enumerate()
                .map(|(place, (_, bytes))| {
                    let location = at(frame, place as u32);
                    map.insert(location, Bytes::copy_from_slice(bytes));
                    location
                })
                .collect())
        }
    }

    #[async_trait]
    impl NodeSource for Memory {
        async fn node(&self, _: ChunkId, hint: Location) -> Result<Bytes> {
            let lost = FormatError::Malformed("recipe", "is lost");
            self.0.lock().unwrap().get(&hint).cloned().ok_or_else(|| lost.into())
        }
    }

    fn at(frame: u32, place: u32) -> Location {
        let writer = Writer::new(ClusterId(1), SessionId(1), PartId(1));
        Location {
            pack: PackId { writer, seq: 0 },
            frame_offset: frame,
            frame_length: 1,
            place,
        }
    }

    fn keys() -> IdKeys {
        let generation = GenerationKeys {
            meta: Key::from_bytes([2; 32]),
            data: None,
        };
        IdKeys::new(&Keyring {
            is_upgraded: false,
            id: Key::from_bytes([1; 32]),
            cut: None,
            generations: [(Generation(1), generation)].into(),
        })
    }

    fn leaf(value: u8) -> Option<Leaf> {
        let chunk = |v: u8| Entry::Chunk {
            grains: 32,
            id: ChunkId([v; 32]),
            hint: at(u32::from(v), 3),
        };
        (value != 0).then(|| Leaf {
            entries: (0..32).map(|i| chunk(value.wrapping_add(i % 3))).collect(),
        })
    }

    async fn build(values: &[u8], store: &mut Memory, parent: Option<&Arc<Tree>>) -> Root {
        let keys = keys();
        let size = values.len() as u64 * SEGMENT;
        let mut builder = TreeBuilder::new(keys.clone(), Profile::Grain32k, size, parent.cloned());
        for (i, value) in values.iter().enumerate() {
            let known = match parent {
                Some(tree) => tree.child(0, i as u64).await.unwrap(),
                None => None,
            };
            match leaf(*value) {
                None => builder.push(RangeLeaf::Hole, store).await.unwrap(),
                Some(leaf) => {
                    let id = leaf.id(&keys);
                    match known.filter(|child| child.id == id) {
                        Some(child) => builder.push(RangeLeaf::Stored(child), store).await.unwrap(),
                        None => builder.push_new(id, None, leaf.encode(), store).await.unwrap(),
                    }
                }
            }
        }
        builder.finish(store).await.unwrap()
    }

    fn run<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap()
            .block_on(future)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(40))]
        #[test]
        fn every_leaf_reads_back_and_diff_finds_exactly_what_differs(
            old in prop::collection::vec(0_u8..4, 0..700),
            edits in prop::collection::vec((any::<prop::sample::Index>(), 0_u8..4), 0..8),
        ) {
            run(async {
                let mut store = Memory::default();
                let root = build(&old, &mut store, None).await;
                let first = Arc::new(Tree::new(root, keys(), Arc::new(store.clone())));
                for (i, value) in old.iter().enumerate() {
                    assert_eq!(first.leaf(i as u64).await.unwrap(), leaf(*value));
                }
                let mut new = old.clone();
                for (at, value) in edits {
                    if !new.is_empty() {
                        let at = at.index(new.len());
                        new[at] = value;
                    }
                }
                let second = build(&new, &mut store, Some(&first)).await;
                let fresh = build(&new, &mut Memory::default(), None).await;
                assert_eq!(second.id, fresh.id, "a name does not depend on the way there");
                let second = Tree::new(second, keys(), Arc::new(store.clone()));
                let found = diff(&first, &second).await.unwrap();
                for (i, (a, b)) in old.iter().zip(&new).enumerate() {
                    let offset = i as u64 * SEGMENT;
                    let touched = found.iter().any(|(start, len)| *start < offset + SEGMENT && start + len > offset);
                    assert_eq!(touched, a != b, "segment {i}");
                }
                let present = second.present(0..new.len() as u64).await.unwrap();
                let expected: Vec<_> = (0..new.len() as u64).filter(|i| new[*i as usize] != 0).collect();
                assert_eq!(present.iter().map(|(s, _)| *s).collect::<Vec<_>>(), expected);
            });
        }
    }

    /// Counts its reads: those under way, the most at once, and all.
    struct Slow(Memory, Mutex<[usize; 3]>);

    #[async_trait]
    impl NodeSource for Slow {
        async fn node(&self, id: ChunkId, hint: Location) -> Result<Bytes> {
            {
                let [now, most, all] = &mut *self.1.lock().unwrap();
                (*now, *most, *all) = (*now + 1, (*most).max(*now + 1), *all + 1);
            }
            tokio::task::yield_now().await;
            self.1.lock().unwrap()[0] -= 1;
            self.0.node(id, hint).await
        }
    }

    #[test]
    fn the_nodes_of_a_sparse_disk_are_read_side_by_side_and_each_once() {
        run(async {
            // Of 60 nodes, each but the seventh has one leaf.
            let is_there = |segment: &u64| segment % 256 == 9 && segment / 256 != 6;
            let values: Vec<u8> = (0..60 * 256).map(|segment| u8::from(is_there(&segment))).collect();
            let mut store = Memory::default();
            let root = build(&values, &mut store, None).await;
            let source = Arc::new(Slow(store, Mutex::default()));
            let tree = Tree::new(root, keys(), Arc::clone(&source) as _);
            let present = tree.present(0..root.segments()).await.unwrap();
            let segments: Vec<u64> = present.into_iter().map(|(segment, _)| segment).collect();
            assert_eq!(segments, (0..root.segments()).filter(is_there).collect::<Vec<_>>());
            assert_eq!(*source.1.lock().unwrap(), [0, 16, 1 + 59]);
            // Back at the start, the nodes that were read ahead must not push each other out.
            assert_eq!(tree.present(0..16 * 256).await.unwrap().len(), 15);
            assert_eq!(source.1.lock().unwrap()[2], 1 + 59 + 15);
        });
    }

    #[test]
    fn a_disk_of_which_others_stored_a_range_is_named_as_one_that_was_stored_alone() {
        run(async {
            let values: Vec<u8> = (0..600).map(|i| (i % 5) as u8).collect();
            let mut store = Memory::default();
            let whole = build(&values, &mut store, None).await;
            let keys = keys();
            let mut run = LeafRun::default();
            for value in &values[256..512] {
                match leaf(*value) {
                    None => run.push(RangeLeaf::Hole, &mut store).await.unwrap(),
                    Some(leaf) => run
                        .push_new(leaf.id(&keys), None, leaf.encode(), &mut store)
                        .await
                        .unwrap(),
                }
            }
            let made = run.finish(&mut store).await.unwrap();
            assert_eq!(made.len(), 256);
            let mut builder = TreeBuilder::new(keys.clone(), Profile::Grain32k, 600 * SEGMENT, None);
            for (at, value) in values.iter().enumerate() {
                let sink = &mut store;
                match (made.get(at.wrapping_sub(256)), leaf(*value)) {
                    (Some(made), _) => builder.push(*made, sink).await.unwrap(),
                    (None, None) => builder.push(RangeLeaf::Hole, sink).await.unwrap(),
                    (None, Some(leaf)) => builder
                        .push_new(leaf.id(&keys), None, leaf.encode(), sink)
                        .await
                        .unwrap(),
                }
            }
            let root = builder.finish(&mut store).await.unwrap();
            assert_eq!(root.id, whole.id);
            let tree = Tree::new(root, keys, Arc::new(store.clone()));
            for (segment, value) in values.iter().enumerate() {
                assert_eq!(
                    tree.leaf(segment as u64).await.unwrap(),
                    leaf(*value),
                    "segment {segment}"
                );
            }
        });
    }

    #[test]
    fn an_unchanged_disk_stores_no_node() {
        run(async {
            let values: Vec<u8> = (0..600).map(|i| (i % 5) as u8).collect();
            let mut store = Memory::default();
            let root = build(&values, &mut store, None).await;
            let tree = Arc::new(Tree::new(root, keys(), Arc::new(store.clone())));
            let before = *store.1.lock().unwrap();
            let root = build(&values, &mut store, Some(&tree)).await;
            assert_eq!(root, *tree.root());
            assert_eq!(*store.1.lock().unwrap(), before);
        });
    }

    #[test]
    fn a_node_is_stored_again_if_it_is_lost_or_leads_elsewhere() {
        run(async {
            let values: Vec<u8> = (0..600).map(|i| 1 + (i % 4) as u8).collect();
            let mut store = Memory::default();
            let root = build(&values, &mut store, None).await;
            let before = Arc::new(Tree::new(root, keys(), Arc::new(store.clone())));
            let mut leaves = Vec::new();
            for segment in 0..600 {
                leaves.push(before.child(0, segment).await.unwrap().unwrap());
            }
            // One node is lost, but a backup finds its leaves in the index. There it finds another copy of a leaf, too.
            let lost = before.child(1, 1).await.unwrap().unwrap();
            store.0.lock().unwrap().remove(&lost.hint);
            let copy = leaf(values[599]).unwrap().encode();
            let copy = store.place_nodes(&[(leaves[599].id, copy)]).await.unwrap()[0];
            leaves[599].hint = copy;

            let parent = Arc::new(Tree::new(root, keys(), Arc::new(store.clone())));
            let mut builder = TreeBuilder::new(keys(), Profile::Grain32k, root.size, Some(parent));
            for known in leaves {
                builder.push(RangeLeaf::Stored(known), &mut store).await.unwrap();
            }
            let again = builder.finish(&mut store).await.unwrap();
            assert_eq!(again.id, root.id);
            let again = Tree::new(again, keys(), Arc::new(store.clone()));
            for (segment, value) in (0..).zip(&values) {
                assert_eq!(again.leaf(segment).await.unwrap(), leaf(*value), "segment {segment}");
            }
            assert_eq!(again.child(0, 599).await.unwrap().unwrap().hint, copy);
            assert_eq!(again.child(1, 0).await.unwrap(), before.child(1, 0).await.unwrap());
        });
    }
}
