//! Walks recipes to check the location of every chunk of every disk and small file, and to find the points that damage affects.
//! A piece that garbage collection moved is checked at its new location.
//!
//! An item's points are walked from the oldest to the newest. Parts that a disk shares with the point before (same name, same
//! hint) were checked there. Memory is limited by a window of leaves and a cache of footers, whatever the vault contains.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::StreamExt;
use tresor_vocabulary::ids::PointId;

use super::finding::{DamageMap, DamageSite, FINDINGS_MAX, Fault, FindingKind};
use super::marks::LOST_MAX;
use super::names::Names;
use super::progress::Progress;
use super::scan::UnreadableStreak;
use crate::bounds::{GRAIN, INDEX_BATCH, NODE_CHILDREN};
use crate::error::{Error, Result};
use crate::ids::{ChunkId, Location, PackId};
use crate::index::ChunkIndex;
use crate::manifest::Manifest;
use crate::recipe::{Child, Leaf, NodeSource, Root, Tree};
use crate::seal::FrameKind;
use crate::sweep::RelocationResolver;
use crate::vault::{Cache, Vault, VaultReader, check_chunk};

/// Leaves whose chunks are resolved together: 1 GiB of disk, at most 65,536 chunks of about 100 B.
const WINDOW_LEAVES: usize = 256;
/// Leaves or footers read at once.
const READS_AT_ONCE: usize = 16;
/// Rows of footers kept, about 56 B each: footers of a thousand packs of ordinary chunks.
const ROWS_KEPT: usize = 1 << 20;
/// The most footers kept, however small their packs are.
const FOOTERS_KEPT: usize = 8192;

#[derive(Debug, Default)]
pub(super) struct RecipeWalkResult {
    pub(super) faults: Vec<Fault>,
    pub(super) harms: BTreeMap<DamageSite, BTreeSet<PointId>>,
    /// Pieces that recipes expect in damaged locations; at most [`LOST_MAX`].
    pub(super) references: BTreeSet<(ChunkId, Location)>,
    /// Packs that the recipes need, when asked for.
    pub(super) reached: Option<BTreeSet<PackId>>,
    pub(super) disks: u64,
    pub(super) chunks: u64,
    /// Pieces that are not where the recipe says, but have a duplicate.
    pub(super) moved: u64,
    /// The packs in which recipes expect those pieces.
    pub(super) replaced: BTreeSet<PackId>,
}

struct Row {
    frame_offset: u32,
    place: u32,
    frame_length: u32,
    length: u32,
    kind: FrameKind,
    id: ChunkId,
}

/// The result of reading a pack's footer.
enum FooterState {
    /// Its footer, sorted by place.
    Rows(Vec<Row>),
    /// The footer cannot be read: frames must be opened.
    Frames(Fault),
    /// Nothing in it can be read.
    Gone(Fault),
}

#[derive(Debug, Clone, Copy)]
struct Reference {
    segment: u64,
    id: ChunkId,
    at: Location,
    grains: u32,
}

/// A walked disk, kept for comparison with the same disk of the next point.
struct WalkedDisk {
    tree: Arc<Tree>,
    /// Damage, keyed by the first segment that it affects.
    harmed: BTreeMap<u64, BTreeSet<DamageSite>>,
}

pub(super) struct Walk<'a> {
    vault: Arc<Vault>,
    reader: Arc<VaultReader>,
    index: Option<Arc<dyn ChunkIndex>>,
    moves: RelocationResolver,
    names: &'a Names,
    progress: &'a Progress,
    footings: Cache<PackId, Arc<FooterState>>,
    /// If set, checks every chunk against footers; otherwise looks only for known damage.
    pub(super) resolves: bool,
    /// Limits the footer checks to this pack.
    pub(super) only: Option<PackId>,
    damaged: DamageMap,
    /// Packs whose footers cannot be read.
    footless: BTreeSet<PackId>,
    patience: UnreadableStreak,
    pub(super) found: RecipeWalkResult,
}

impl<'a> Walk<'a> {
    pub(super) fn new(
        vault: Arc<Vault>,
        index: Option<Arc<dyn ChunkIndex>>,
        names: &'a Names,
        progress: &'a Progress,
        damaged: DamageMap,
    ) -> Self {
        let reader = Arc::new(VaultReader::new(Arc::clone(&vault), index.clone()));
        let moves = RelocationResolver::new(Arc::clone(&vault), Some(names.moved().clone()));
        Self {
            vault,
            reader,
            index,
            moves,
            names,
            progress,
            footings: Cache::new(ROWS_KEPT),
            resolves: false,
            only: None,
            damaged,
            footless: BTreeSet::new(),
            patience: UnreadableStreak::default(),
            found: RecipeWalkResult::default(),
        }
    }

    /// Walks the points of one item, oldest first. Fails only for errors that are not damage, such as a missing permission or an unreachable store.
    pub(super) async fn item(&mut self, points: &[Manifest]) -> Result<()> {
        let mut before: BTreeMap<&str, WalkedDisk> = BTreeMap::new();
        for manifest in points {
            let mut now = BTreeMap::new();
            for disk in &manifest.disks {
                if self.progress.is_stopped() {
                    return Ok(());
                }
                let walked = Box::pin(self.disk(manifest.point, disk.root, before.get(disk.name.as_str()))).await?;
                now.insert(disk.name.as_str(), walked);
                self.found.disks += 1;
                self.progress.add_done(1, disk.root.size);
            }
            self.files(manifest).await?;
            before = now;
        }
        self.found.replaced = self.reader.replaced_packs();
        Ok(())
    }

    /// Checks the small files of a point. They are few.
    async fn files(&mut self, manifest: &Manifest) -> Result<()> {
        let parts = manifest.attachments.iter().map(|part| Reference {
            segment: 0,
            id: part.id,
            at: part.hint,
            // A chunk's length is a whole number of grains.
            grains: u32::try_from(part.size.div_ceil(GRAIN.into())).unwrap_or(u32::MAX),
        });
        let parts: Vec<Reference> = parts.collect();
        self.found.chunks += parts.len() as u64;
        for (_, spot) in self.judge(parts).await? {
            self.found.harms.entry(spot).or_default().insert(manifest.point);
        }
        Ok(())
    }

    async fn disk(&mut self, point: PointId, root: Root, before: Option<&WalkedDisk>) -> Result<WalkedDisk> {
        let source = Arc::clone(&self.reader) as Arc<dyn NodeSource>;
        let tree = Arc::new(Tree::new(root, self.vault.ids.clone(), source));
        let mut walked = WalkedDisk {
            tree: Arc::clone(&tree),
            harmed: BTreeMap::new(),
        };
        let before = before.filter(|before| before.tree.root().depth == root.depth);
        let mut window: Vec<(u64, Child)> = Vec::new();
        let mut stack = vec![(root.depth, 0_u64, root.child)];
        while let Some((level, index, child)) = stack.pop() {
            let Some(child) = child else { continue };
            if self.progress.is_stopped() {
                break;
            }
            let width = (NODE_CHILDREN as u64).pow(u32::from(level));
            if let Some(before) = before
                && before.tree.child(level, index).await.ok().flatten() == Some(child)
            {
                let segments = index * width..(index + 1) * width;
                for (segment, spots) in before.harmed.range(segments) {
                    self.harm(&mut walked, point, *segment, spots);
                }
                continue;
            }
            if level == 0 {
                window.push((index, child));
                if window.len() == WINDOW_LEAVES {
                    self.window(point, &mut walked, std::mem::take(&mut window)).await?;
                }
                continue;
            }
            let at = self.place(child.hint).await?;
            self.reach(at.pack);
            if let Some(spot) = self.known_damage(child.id, at).await? {
                self.harm(&mut walked, point, index * width, &BTreeSet::from([spot]));
            }
            // The first of these reads the node, and the tree keeps it for the others.
            let first = index * NODE_CHILDREN as u64;
            let mut below = Vec::with_capacity(NODE_CHILDREN);
            for number in first..first + NODE_CHILDREN as u64 {
                match tree.child(level - 1, number).await {
                    Ok(found) => below.push((level - 1, number, found)),
                    Err(error) => {
                        let spot = self.blame(child.id, at, error).await?;
                        self.harm(&mut walked, point, index * width, &BTreeSet::from([spot]));
                        below.clear();
                        break;
                    }
                }
            }
            stack.extend(below.into_iter().rev());
        }
        self.window(point, &mut walked, window).await?;
        Ok(walked)
    }

    /// Reads leaves and resolves their chunks.
    async fn window(&mut self, point: PointId, walked: &mut WalkedDisk, leaves: Vec<(u64, Child)>) -> Result<()> {
        let mut references = Vec::new();
        for (segment, child) in &leaves {
            let at = self.place(child.hint).await?;
            self.reach(at.pack);
            if let Some(spot) = self.known_damage(child.id, at).await? {
                self.harm(walked, point, *segment, &BTreeSet::from([spot]));
            }
        }
        let tree = Arc::clone(&walked.tree);
        let read = |(segment, child): (u64, Child)| {
            let tree = Arc::clone(&tree);
            async move { (segment, child, tree.read_leaf(segment, child).await) }
        };
        let mut reads = futures::stream::iter(leaves).map(read).buffered(READS_AT_ONCE);
        let mut unread = Vec::new();
        while let Some((segment, child, leaf)) = reads.next().await {
            match leaf {
                Ok(leaf) => references.extend(references_of(segment, &leaf)),
                Err(error) => unread.push((segment, child, error)),
            }
        }
        drop(reads);
        for (segment, child, error) in unread {
            let at = self.place(child.hint).await?;
            let spot = self.blame(child.id, at, error).await?;
            self.harm(walked, point, segment, &BTreeSet::from([spot]));
        }
        self.found.chunks += references.len() as u64;
        for (reference, spot) in self.judge(references).await? {
            self.harm(walked, point, reference.segment, &BTreeSet::from([spot]));
        }
        Ok(())
    }

    /// Returns the references that do not resolve, each with its damaged spot.
    async fn judge(&mut self, references: Vec<Reference>) -> Result<Vec<(Reference, DamageSite)>> {
        let mut doubtful: Vec<(Reference, Fault)> = Vec::new();
        let mut packs: BTreeMap<PackId, Vec<Reference>> = BTreeMap::new();
        for mut reference in references {
            reference.at = self.place(reference.at).await?;
            self.reach(reference.at.pack);
            if let Some(spot) = self.damaged.at(reference.at) {
                doubtful.push((reference, Fault::new(spot, FindingKind::Dangling, String::new())));
            } else if self.resolves && self.only.is_none_or(|only| only == reference.at.pack) {
                packs.entry(reference.at.pack).or_default().push(reference);
            }
        }
        let wanted: Vec<PackId> = packs.keys().copied().collect();
        let this = &*self;
        let fetch = |pack| async move { (pack, this.footing(pack).await) };
        let footings: Vec<_> = futures::stream::iter(wanted)
            .map(fetch)
            .buffered(READS_AT_ONCE)
            .collect()
            .await;
        for (pack, footing) in footings {
            let footing = footing?;
            for reference in packs.remove(&pack).unwrap_or_default() {
                if let Some(fault) = self.check(&footing, reference).await?
                    && !self.has_moved(reference, &fault).await?
                {
                    doubtful.push((reference, fault));
                }
            }
            if let FooterState::Frames(fault) = footing.as_ref()
                && self.footless.insert(pack)
            {
                self.found.faults.push(fault.clone());
            }
        }
        let mut harmed = Vec::new();
        let elsewhere = self.elsewhere(&doubtful).await?;
        for ((reference, fault), moved) in doubtful.into_iter().zip(elsewhere) {
            if moved || self.has_duplicate(FrameKind::Data, reference.id, reference.at).await? {
                self.found.moved += 1;
                continue;
            }
            self.refer(reference.id, reference.at);
            let spot = fault.spot.clone();
            if !fault.what.is_empty() {
                self.note(fault)?;
            }
            harmed.push((reference, spot));
        }
        Ok(harmed)
    }

    /// Checks that a reference leads to its chunk, and returns the fault if not.
    async fn check(&self, footing: &FooterState, reference: Reference) -> Result<Option<Fault>> {
        let Reference { id, at, grains, .. } = reference;
        let rows = match footing {
            FooterState::Rows(rows) => rows,
            FooterState::Gone(fault) => return Ok(Some(fault.clone())),
            FooterState::Frames(_) => {
                let read = async {
                    let chunk = self.reader.frame(FrameKind::Data, at).await?.at(at.place)?;
                    Ok::<_, Error>(check_chunk(&self.vault, id, &chunk)?)
                };
                return match read.await {
                    Ok(()) => Ok(None),
                    Err(error) => self.fault_at(at, error).await.map(Some),
                };
            }
        };
        let found = rows
            .binary_search_by_key(&(at.frame_offset, at.place), |row| (row.frame_offset, row.place))
            .ok()
            .map(|i| &rows[i]);
        let what = match found {
            Some(row) if row.id == id && row.kind == FrameKind::Data && row.frame_length == at.frame_length => {
                if row.length == grains {
                    return Ok(None);
                }
                format!(
                    "chunk {id} has {} grains there, but the recipe says {grains}",
                    row.length
                )
            }
            _ => format!("chunk {id} is not at {}, where the recipe says", at.place),
        };
        Ok(Some(Fault::new(
            DamageSite::Place(at.pack, at.frame_offset, at.place),
            FindingKind::Dangling,
            what,
        )))
    }

    /// A piece's current location. If its object in `moved/` is damaged, returns the old location, where the piece then shows as missing.
    async fn place(&self, hint: Location) -> Result<Location> {
        match self.moves.resolve(hint).await {
            Err(error) if error.is_lost() => Ok(hint),
            at => at,
        }
    }

    /// Whether a missing chunk was moved during this verify, and exists at its new location.
    async fn has_moved(&self, reference: Reference, fault: &Fault) -> Result<bool> {
        if fault.kind != FindingKind::Missing {
            return Ok(false);
        }
        let next = match self.reader.moves().next(reference.at).await {
            Err(error) if error.is_lost() => None,
            next => next?,
        };
        let Some(at) = next else { return Ok(false) };
        let footing = self.footing(at.pack).await?;
        Ok(self.check(&footing, Reference { at, ..reference }).await?.is_none())
    }

    /// For each reference, whether the index knows another location that really has the chunk.
    async fn elsewhere(&self, doubtful: &[(Reference, Fault)]) -> Result<Vec<bool>> {
        let mut moved = vec![false; doubtful.len()];
        let Some(index) = &self.index else { return Ok(moved) };
        for (start, batch) in (0..).step_by(INDEX_BATCH).zip(doubtful.chunks(INDEX_BATCH)) {
            let ids: Vec<ChunkId> = batch.iter().map(|(reference, _)| reference.id).collect();
            for (i, location) in index.locate(&ids).await?.into_iter().enumerate() {
                let (reference, _) = &batch[i];
                let Some(at) = location.filter(|at| *at != reference.at && self.damaged.at(*at).is_none()) else {
                    continue;
                };
                let footing = self.footing(at.pack).await?;
                moved[start + i] = self.check(&footing, Reference { at, ..*reference }).await?.is_none();
            }
        }
        Ok(moved)
    }

    /// The result of reading a pack's footer, cached.
    async fn footing(&self, pack: PackId) -> Result<Arc<FooterState>> {
        let weigh = |footing: &Arc<FooterState>| match footing.as_ref() {
            FooterState::Rows(rows) => (rows.len() + 16).max(ROWS_KEPT / FOOTERS_KEPT),
            _ => ROWS_KEPT / FOOTERS_KEPT,
        };
        self.footings
            .get(pack, weigh, async || self.read_footing(pack).await.map(Arc::new))
            .await
    }

    async fn read_footing(&self, pack: PackId) -> Result<FooterState> {
        let footer = self.vault.footer(pack, self.names.pack_length(pack));
        let error = match footer.await {
            Ok((_, footer, _)) => {
                let mut rows = Vec::new();
                for frame in &footer.frames {
                    let mut place = 0_u32;
                    for (length, id) in &frame.pieces {
                        let (frame_offset, frame_length) = (frame.offset, frame.length);
                        rows.push(Row {
                            frame_offset,
                            place,
                            frame_length,
                            length: *length,
                            kind: frame.kind,
                            id: *id,
                        });
                        place += length;
                    }
                }
                return Ok(FooterState::Rows(rows));
            }
            Err(error) => error,
        };
        let fault = Fault::of(DamageSite::Footer(pack), error)?;
        match self.reader.pack_keys(pack).await {
            Ok(_) => Ok(FooterState::Frames(fault)),
            Err(error) => Fault::of(DamageSite::Pack(pack), error).map(FooterState::Gone),
        }
    }

    /// Attributes a read error at a location to the whole pack or to the frame.
    async fn fault_at(&self, at: Location, error: Error) -> Result<Fault> {
        let fault = Fault::of(DamageSite::Frame(at.pack, at.frame_offset), error)?;
        match self.reader.pack_keys(at.pack).await {
            Ok(_) => Ok(fault),
            Err(error) => Fault::of(DamageSite::Pack(at.pack), error),
        }
    }

    /// Notes that a recipe node cannot be read.
    async fn blame(&mut self, id: ChunkId, at: Location, error: Error) -> Result<DamageSite> {
        self.refer(id, at);
        if let Some(spot) = self.damaged.at(at) {
            return Ok(spot);
        }
        let fault = self.fault_at(at, error).await?;
        let spot = fault.spot.clone();
        self.note(fault)?;
        Ok(spot)
    }

    fn note(&mut self, fault: Fault) -> Result<()> {
        if self.found.harms.contains_key(&fault.spot) || self.found.faults.len() > FINDINGS_MAX {
            return Ok(());
        }
        self.patience.met(&fault)?;
        if fault.kind.is_damage() {
            self.damaged.add(&fault.spot);
        }
        self.found.faults.push(fault);
        Ok(())
    }

    /// The damaged spot that contains a recipe node, unless the node has a duplicate.
    async fn known_damage(&mut self, id: ChunkId, at: Location) -> Result<Option<DamageSite>> {
        let Some(spot) = self.damaged.at(at) else {
            return Ok(None);
        };
        let found = match &self.index {
            Some(index) => index.locate(&[id]).await?.into_iter().next().flatten(),
            None => None,
        };
        if found.is_some_and(|other| other != at && self.damaged.at(other).is_none())
            || self.has_duplicate(FrameKind::Recipe, id, at).await?
        {
            self.found.moved += 1;
            return Ok(None);
        }
        self.refer(id, at);
        Ok(Some(spot))
    }

    /// Whether a restore with the store alone would find the piece elsewhere.
    async fn has_duplicate(&self, kind: FrameKind, id: ChunkId, lost: Location) -> Result<bool> {
        let is_usable = |at: &Location| self.damaged.at(*at).is_none();
        Ok(Box::pin(self.reader.duplicate(kind, id, lost, &is_usable))
            .await?
            .is_some())
    }

    fn reach(&mut self, pack: PackId) {
        if let Some(reached) = &mut self.found.reached {
            reached.insert(pack);
        }
    }

    fn refer(&mut self, id: ChunkId, at: Location) {
        if self.found.references.len() <= LOST_MAX {
            self.found.references.insert((id, at));
        }
    }

    fn harm(&mut self, walked: &mut WalkedDisk, point: PointId, segment: u64, spots: &BTreeSet<DamageSite>) {
        walked.harmed.entry(segment).or_default().extend(spots.iter().cloned());
        for spot in spots {
            self.found.harms.entry(spot.clone()).or_default().insert(point);
        }
    }
}

fn references_of(segment: u64, leaf: &Leaf) -> impl Iterator<Item = Reference> + '_ {
    leaf.chunks().map(move |part| Reference {
        segment,
        id: part.id,
        at: part.hint,
        grains: part.of.into(),
    })
}
