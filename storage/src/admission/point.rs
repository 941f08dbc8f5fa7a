//! Checks the recipes of a new point, and finds the packs that it needs beside those of its parent.
//!
//! ◆ Garbage collection keeps two kinds of data for an open session: the pieces of its parent, and packs that were good when it opened.
//! A point that refers to anything else could lose its data. So each hint either equals the parent's hint at the same position, or is
//! checked against its pack's footer and the pack list.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures::future::BoxFuture;
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::{Admission, AdmissionError, Admitted};
use crate::bounds::{NODE_CHILDREN, SEGMENT};
use crate::error::Result;
use crate::ids::{ChunkId, Location, PackId};
use crate::manifest::Manifest;
use crate::recipe::{Child, Leaf, Node, NodeSource, Reference, Root, Tree};
use crate::seal::FrameKind;
use crate::sweep::{List, PackStatus};
use crate::vault::ParentNodes;

/// Leaves that are checked at the same time.
const LEAVES_AT_ONCE: usize = 16;
/// The most redirects between a parent's hint and the new point's.
const MOVES_MAX: usize = 256;

const MISFIT: AdmissionError = AdmissionError::Refused("a leaf or node does not fit its place in the recipe");

/// The packs that a point needs, without those that only its parent's hints name.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NeededPacks {
    pub(super) all: BTreeSet<PackId>,
    /// The packs of other sessions in which the writer has found pieces.
    found: BTreeSet<PackId>,
    /// Whether it has any of its parent's pieces.
    pub(super) inherits: bool,
}

/// What the log knows of garbage collection.
#[derive(Debug, Clone, Copy)]
pub enum PackStanding<'a> {
    /// The vault has no pack list, so all packs are good.
    NoList,
    /// The newest pack list, and the log index at which it took effect, or 0 if it has not yet.
    Listed(&'a List, u64),
    /// The newest pack list is lost, so no pack is known to be good.
    Unknown,
}

struct Walk<'a> {
    admission: &'a Admission,
    needed: Mutex<NeededPacks>,
    /// The nodes that have passed, each with its level and the bytes that it covers. A recipe may repeat one node thousands of times.
    passed: Mutex<HashSet<(ChunkId, Location, u8, u64)>>,
}

/// A disk of the new point, and the recipes from which it may inherit.
struct Disk {
    root: Root,
    parents: Vec<Tree>,
}

/// The bytes of a disk below a leaf or node.
fn covered(root: &Root, level: u8, index: u64) -> u64 {
    let span = SEGMENT * (NODE_CHILDREN as u64).pow(level.into());
    root.size.saturating_sub(index * span).min(span)
}

/// A part of the parent that is lost counts as absent.
fn unless_lost<T>(read: Result<Option<T>>) -> Result<Option<T>> {
    match read {
        Err(error) if error.is_lost() => Ok(None),
        read => read,
    }
}

impl Admission {
    /// Checks every hint of a point that its parent does not have.
    pub async fn check_point(
        &self,
        point: &Manifest,
        parent: Option<&Manifest>,
        standing: PackStanding<'_>,
    ) -> Admitted<NeededPacks> {
        self.check_own(point.writer)?;
        self.reader.moves().list().await;
        let walk = Walk {
            admission: self,
            needed: Mutex::default(),
            passed: Mutex::default(),
        };
        let nodes: Arc<dyn NodeSource> = Arc::new(ParentNodes::new(Arc::clone(&self.reader)));
        for disk in &point.disks {
            let tree = |root| Tree::new(root, self.vault.ids.clone(), Arc::clone(&nodes));
            let disk = Disk {
                root: disk.root,
                parents: predecessors(&disk.name, point, parent).into_iter().map(tree).collect(),
            };
            if let Some(child) = disk.root.child {
                walk.child(&disk, (disk.root.depth, 0), child).await?;
            }
        }
        for part in &point.attachments {
            let theirs = parent.iter().flat_map(|parent| &parent.attachments);
            let theirs = Vec::from_iter(theirs.filter(|theirs| theirs.id == part.id).map(|theirs| theirs.hint));
            if !walk.inherits(&theirs, part.hint).await? {
                let reference = Reference {
                    kind: FrameKind::Data,
                    id: part.id,
                    hint: part.hint,
                    grains: None,
                };
                walk.require(reference).await?;
            }
        }
        let needed = std::mem::take(&mut *walk.needed());
        match needed.found.iter().find(|pack| !self.is_kept(**pack, standing)) {
            Some(pack) => Err(AdmissionError::Condemned(*pack)),
            None => Ok(needed),
        }
    }

    /// Whether the deletion of a pack would wait for this session. A session's id is the log index at which it opened.
    fn is_kept(&self, pack: PackId, standing: PackStanding<'_>) -> bool {
        let (list, counted) = match standing {
            PackStanding::NoList => return true,
            PackStanding::Unknown => return false,
            PackStanding::Listed(list, 0) => (list, u64::MAX),
            PackStanding::Listed(list, counted) => (list, counted),
        };
        let condemned = list.struck_at(pack, counted, self.session.cluster);
        list.standing(pack) == PackStatus::Good || condemned.is_some_and(|at| at > self.session.session.0)
    }
}

/// The parent's disk of this name. Without one, the disk may have been renamed, so any disk that the new point lacks may precede it.
fn predecessors(name: &str, point: &Manifest, parent: Option<&Manifest>) -> Vec<Root> {
    let theirs = parent.map(|parent| parent.disks.as_slice()).unwrap_or_default();
    if let Some(same) = theirs.iter().find(|disk| disk.name == name) {
        return vec![same.root];
    }
    let is_gone = |name: &str| point.disks.iter().all(|disk| disk.name != name);
    theirs
        .iter()
        .filter(|disk| is_gone(&disk.name))
        .map(|disk| disk.root)
        .collect()
}

impl Walk<'_> {
    fn needed(&self) -> MutexGuard<'_, NeededPacks> {
        self.needed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether a hint is one of the parent's hints for the same piece, or lies on the redirects from there.
    async fn inherits(&self, theirs: &[Location], ours: Location) -> Admitted<bool> {
        let moves = self.admission.reader.moves();
        for original in theirs {
            let mut at = Some(*original);
            for _ in 0..MOVES_MAX {
                at = match at {
                    Some(at) if at == ours => {
                        let mut needed = self.needed();
                        needed.inherits = true;
                        // A store that has the parent may still lack the pack to which its pieces have moved.
                        needed.all.extend((ours != *original).then_some(ours.pack));
                        return Ok(true);
                    }
                    Some(at) if moves.has_moved(at.pack) => unless_lost(moves.next(at).await)?,
                    _ => break,
                };
            }
        }
        Ok(false)
    }

    async fn require(&self, reference: Reference) -> Admitted<()> {
        self.admission.check_exactly(reference).await?;
        let (pack, mut needed) = (reference.hint.pack, self.needed());
        needed.all.insert(pack);
        needed
            .found
            .extend((!self.admission.is_own(pack.writer)).then_some(pack));
        Ok(())
    }

    fn child<'a>(&'a self, disk: &'a Disk, (level, index): (u8, u64), child: Child) -> BoxFuture<'a, Admitted<()>> {
        Box::pin(async move {
            let bytes = covered(&disk.root, level, index);
            let mut theirs = Vec::new();
            for tree in disk
                .parents
                .iter()
                .filter(|tree| covered(tree.root(), level, index) == bytes)
            {
                let same = unless_lost(tree.child(level, index).await)?.filter(|theirs| theirs.id == child.id);
                theirs.extend(same.map(|theirs| theirs.hint));
            }
            let key = (child.id, child.hint, level, bytes);
            let passed = || self.passed.lock().unwrap_or_else(PoisonError::into_inner);
            if self.inherits(&theirs, child.hint).await? || passed().contains(&key) {
                return Ok(());
            }
            self.require(child.into()).await?;
            let piece = match self.admission.reader.node_at(child.id, child.hint).await {
                Err(error) if error.is_lost() => return Err(AdmissionError::Missing(child.id, child.hint)),
                read => read?,
            };
            if level == 0 {
                return self.leaf(disk, index, child, &piece).await;
            }
            let (ids, below) = (&self.admission.vault.ids, disk.root.children(level, index));
            let node = Node::decode(&piece, ids, child.id, level, below.clone().count()).map_err(|_| MISFIT)?;
            let present = below
                .zip(node.children)
                .filter_map(|(index, child)| Some((index, child?)));
            let checks = Vec::from_iter(present.map(|(index, child)| self.child(disk, (level - 1, index), child)));
            let at_once = if level == 1 { LEAVES_AT_ONCE } else { 1 };
            stream::iter(checks)
                .buffer_unordered(at_once)
                .try_collect::<()>()
                .await?;
            passed().insert(key);
            Ok(())
        })
    }

    async fn leaf(&self, disk: &Disk, segment: u64, child: Child, piece: &[u8]) -> Admitted<()> {
        let admission = self.admission;
        let leaf =
            Leaf::decode(piece, &admission.vault.ids, child.id, disk.root.grains(segment)).map_err(|_| MISFIT)?;
        // The admission of the leaf's pack has checked its hints into the session's packs.
        let is_checked =
            |hint: Location| admission.is_own(child.hint.pack.writer) && admission.is_own(hint.pack.writer);
        let (checked, others): (Vec<_>, Vec<_>) = leaf.chunks().partition(|part| is_checked(part.hint));
        self.needed().all.extend(checked.iter().map(|part| part.hint.pack));
        let mut theirs: HashMap<(ChunkId, u8), Vec<Location>> = HashMap::new();
        for tree in disk.parents.iter().filter(|_| !others.is_empty()) {
            for part in unless_lost(tree.leaf(segment).await)?.unwrap_or_default().chunks() {
                theirs.entry((part.id, part.of)).or_default().push(part.hint);
            }
        }
        for part in others {
            let theirs = theirs.get(&(part.id, part.of)).map(Vec::as_slice).unwrap_or_default();
            if !self.inherits(theirs, part.hint).await? {
                self.require(part.into()).await?;
            }
        }
        Ok(())
    }
}
