//! Reads any leaf of a recipe by its segment, and caches the nodes above it.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::try_join_all;

use super::leaf::Leaf;
use super::node::{Child, Node};
use super::root::Root;
use crate::bounds::{GRAIN, NODE_CHILDREN, SEGMENT};
use crate::chunk::IdKeys;
use crate::error::{ErrorContext, Result};
use crate::ids::{ChunkId, Location};

/// Nodes cached per tree. A walk in disk order needs one per level, and parallel walks a few more.
const NODES_KEPT: usize = 32;
/// Level 1 nodes read concurrently. Each is in its own frame, so serial reads would cost one round trip per GiB of disk.
const NODES_AT_ONCE: u64 = NODES_KEPT as u64 / 2;

/// The level of a node, and its index there.
type NodePosition = (u8, u64);

/// Gives the bytes of recipe nodes.
#[async_trait]
pub trait NodeSource: Send + Sync {
    /// The node or leaf `id`, which was at `hint` when its parent was written. The bytes are checked by the caller.
    async fn node(&self, id: ChunkId, hint: Location) -> Result<Bytes>;

    /// The current locations of pieces that the previous recipe has at these hints, in order. `None`: keep the hints.
    async fn places_now(&self, _hints: &[Location]) -> Option<Vec<Location>> {
        None
    }
}

/// The recipe of one disk, read lazily.
pub struct Tree {
    root: Root,
    keys: IdKeys,
    source: Arc<dyn NodeSource>,
    /// The node that was used last comes first.
    kept: Mutex<VecDeque<(NodePosition, Arc<Node>)>>,
}

impl Tree {
    /// Opens a recipe; reads nothing yet.
    pub fn new(root: Root, keys: IdKeys, source: Arc<dyn NodeSource>) -> Self {
        Self {
            root,
            keys,
            source,
            kept: Mutex::default(),
        }
    }

    /// The root that the tree was opened with.
    pub fn root(&self) -> &Root {
        &self.root
    }

    fn width(&self, level: u8) -> u64 {
        self.root.width(level)
    }

    /// The child of that index in a level (level 0: leaves); `None` for holes and beyond the end.
    pub async fn child(&self, level: u8, index: u64) -> Result<Option<Child>> {
        if level > self.root.depth || index >= self.width(level) {
            return Ok(None);
        }
        if level == self.root.depth {
            return Ok(self.root.child);
        }
        let node = self.node(level + 1, index / NODE_CHILDREN as u64).await?;
        Ok(node.and_then(|node| node.children[(index % NODE_CHILDREN as u64) as usize]))
    }

    /// The node of that index in a level above the leaves; `None` for holes and beyond the end.
    pub(super) async fn node(&self, level: u8, index: u64) -> Result<Option<Arc<Node>>> {
        match self.kept_node((level, index)) {
            Some(node) => Ok(Some(node)),
            None => self.read_node(level, index).await,
        }
    }

    fn kept_node(&self, wanted: NodePosition) -> Option<Arc<Node>> {
        let mut kept = self.kept.lock().expect("no panic while held");
        let at = kept.iter().position(|(place, _)| *place == wanted)?;
        let (place, node) = kept.remove(at)?;
        kept.push_front((place, Arc::clone(&node)));
        Some(node)
    }

    /// The indexes, in the level below, of what is under a node. There is nothing below level 0.
    pub fn children(&self, level: u8, index: u64) -> Range<u64> {
        self.root.children(level, index)
    }

    async fn read_node(&self, level: u8, index: u64) -> Result<Option<Arc<Node>>> {
        let Some(child) = Box::pin(self.child(level, index)).await? else {
            return Ok(None);
        };
        let doing = || format!("read recipe node {index} of level {level}");
        let bytes = self.source.node(child.id, child.hint).await.doing(doing)?;
        let before = index * NODE_CHILDREN as u64;
        let children = (self.width(level - 1) - before).min(NODE_CHILDREN as u64) as usize;
        let node = Arc::new(Node::decode(&bytes, &self.keys, child.id, level, children).doing(doing)?);
        let mut kept = self.kept.lock().expect("no panic while held");
        // Another task may have read it meanwhile.
        kept.retain(|(place, _)| *place != (level, index));
        kept.truncate(NODES_KEPT - 1);
        kept.push_front(((level, index), Arc::clone(&node)));
        Ok(Some(node))
    }

    /// The leaf of a segment; `None` when all of it is a hole.
    pub async fn leaf(&self, segment: u64) -> Result<Option<Leaf>> {
        let Some(child) = self.child(0, segment).await? else {
            return Ok(None);
        };
        self.read_leaf(segment, child).await.map(Some)
    }

    /// Reads the leaf of a segment whose child is known.
    pub async fn read_leaf(&self, segment: u64, child: Child) -> Result<Leaf> {
        let doing = || format!("read recipe leaf of segment {segment}");
        let bytes = self.source.node(child.id, child.hint).await.doing(doing)?;
        Leaf::decode(&bytes, &self.keys, child.id, self.root.grains(segment)).doing(doing)
    }

    /// Like [`Self::read_leaf`], but updates the hints to the chunks' current locations. Also returns whether any hint changed.
    pub async fn read_leaf_anew(&self, segment: u64, child: Child) -> Result<(Leaf, bool)> {
        let mut leaf = self.read_leaf(segment, child).await?;
        let places = self.source.places_now(&leaf.hints()).await;
        if let Some(places) = &places {
            leaf.lead_to(places);
        }
        Ok((leaf, places.is_some()))
    }

    /// As [`NodeSource::places_now`].
    pub(super) async fn places_now(&self, hints: &[Location]) -> Option<Vec<Location>> {
        self.source.places_now(hints).await
    }

    /// The segments of the given range that are not holes, skipping whole nodes that are.
    pub async fn present(&self, segments: Range<u64>) -> Result<Vec<(u64, Child)>> {
        let mut found = Vec::new();
        let mut segment = segments.start;
        let end = segments.end.min(self.root.segments());
        let mut nodes = 0..0;
        while segment < end {
            let node = segment / NODE_CHILDREN as u64;
            if !nodes.contains(&node) {
                nodes = node..end.div_ceil(NODE_CHILDREN as u64).min(node + NODES_AT_ONCE);
                self.read_at_once(nodes.clone()).await?;
            }
            if let Some(child) = self.child(0, segment).await? {
                found.push((segment, child));
                segment += 1;
                continue;
            }
            // While the node above is a hole, too, climb up to skip all of it.
            let mut skip = 1;
            for level in 1..=self.root.depth {
                let width = (NODE_CHILDREN as u64).pow(u32::from(level));
                if self.child(level, segment / width).await?.is_some() {
                    break;
                }
                skip = width - segment % width;
            }
            segment += skip;
        }
        Ok(found)
    }

    /// Prefetches these level 1 nodes into the cache.
    async fn read_at_once(&self, nodes: Range<u64>) -> Result<()> {
        let mut reads = Vec::new();
        for index in nodes {
            // This reads the nodes above them, each once.
            if self.child(1, index).await?.is_some() {
                reads.push(self.node(1, index));
            }
        }
        try_join_all(reads).await.map(drop)
    }
}

/// The ranges (byte offset, length) in which two disks differ, at chunk granularity. They ascend, and adjacent ones are merged.
/// Reads only nodes and leaves whose ids differ.
pub async fn diff(a: &Tree, b: &Tree) -> Result<Vec<(u64, u64)>> {
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    if a.root.id == b.root.id {
        return Ok(ranges);
    }
    let mut push = |offset: u64, length: u64| match ranges.last_mut() {
        Some((start, len)) if *start + *len == offset => *len += length,
        _ => ranges.push((offset, length)),
    };
    let (small, large) = (a.root.size.min(b.root.size), a.root.size.max(b.root.size));
    let top = a.root.depth.min(b.root.depth);
    // A stack of the children to compare.
    let mut todo: Vec<(u8, u64)> = (0..a.width(top).min(b.width(top)))
        .rev()
        .map(|index| (top, index))
        .collect();
    while let Some((level, index)) = todo.pop() {
        let (left, right) = (a.child(level, index).await?, b.child(level, index).await?);
        // Nodes with equal ids cover equal numbers of grains. The last node of a shorter disk has another id anyway.
        if left.map(|c| c.id) == right.map(|c| c.id) {
            continue;
        }
        if level > 0 {
            let width = a.width(level - 1).min(b.width(level - 1));
            let first = index * NODE_CHILDREN as u64;
            todo.extend(
                (first..(first + NODE_CHILDREN as u64).min(width))
                    .rev()
                    .map(|index| (level - 1, index)),
            );
            continue;
        }
        let left = flatten(a.leaf(index).await?, a.root.grains(index));
        let right = flatten(b.leaf(index).await?, b.root.grains(index));
        let grains = left.len().min(right.len());
        let mut at = 0;
        while at < grains {
            if left[at] == right[at] {
                at += 1;
                continue;
            }
            let start = at;
            while at < grains && left[at] != right[at] {
                at += 1;
            }
            let offset = index * SEGMENT + start as u64 * u64::from(GRAIN);
            let end = (index * SEGMENT + at as u64 * u64::from(GRAIN)).min(small);
            if offset < end {
                push(offset, end - offset);
            }
        }
    }
    if large > small {
        push(small, large - small);
    }
    Ok(ranges)
}

/// For each grain, its chunk's id and its index within the chunk.
fn flatten(leaf: Option<Leaf>, grains: u32) -> Vec<Option<(ChunkId, u8)>> {
    let Some(leaf) = leaf else {
        return vec![None; grains as usize];
    };
    leaf.by_grain()
        .map(|part| part.map(|part| (part.id, part.from)))
        .collect()
}
