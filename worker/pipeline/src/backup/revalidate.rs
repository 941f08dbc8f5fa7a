//! Repeats lookups if an index slot changed owners during the backup, because the former owner's answers are no longer valid.
//!
//! The backup walks the new recipes, and looks up every id of the moved slots. It stores and inserts the unknown chunks,
//! even if the recipe's hint leads to a pack of another session. Only then does the commit name the new owner's grant.
//!
//! It skips the parent's own nodes, because the parent is pinned. ◆ A node with the same id at another location is not skipped:
//! its hints may come from index answers. If damage is known, it skips nothing, because damaged parts of the parent were stored again.

use std::sync::Arc;

use tresor_storage::Result;
use tresor_storage::bounds::INDEX_BATCH;
use tresor_storage::ids::{ChunkId, Location, Writer};
use tresor_storage::index::slot::{SlotSet, slot_of};
use tresor_storage::index::{ChunkIndex, IndexSession, LookupResult};
use tresor_storage::recipe::{Child, NodeSink as _, NodeSource, Root, Tree};
use tresor_storage::vault::{PackWriteTotals, PackWriter, Vault, VaultReader};

use super::Shares;
use super::damage::KnownDamage;
use super::refill::Refill;

/// A disk of the new point, and its recipe in the parent.
pub(super) struct NewDisk {
    pub(super) root: Root,
    pub(super) parent: Option<Arc<Tree>>,
}

pub(super) struct RevalidationContext<'a> {
    pub(super) vault: &'a Arc<Vault>,
    pub(super) reader: &'a Arc<VaultReader>,
    pub(super) index: &'a Arc<dyn ChunkIndex>,
    pub(super) shares: &'a Arc<dyn Shares>,
    /// Answers that point into this damage are ignored.
    pub(super) damage: &'a KnownDamage,
    pub(super) session: IndexSession,
    /// Needs a fresh part id, because the first part's pack numbers are used up.
    pub(super) writer: Writer,
    pub(super) compression_level: i32,
    pub(super) moved: SlotSet,
}

#[derive(Debug, Clone, Copy)]
struct Needed {
    is_chunk: bool,
    id: ChunkId,
    at: Location,
}

/// A walk over the recipes, with the ids that await a lookup.
struct Walk<'a> {
    with: &'a RevalidationContext<'a>,
    packs: PackWriter,
    needed: Vec<Needed>,
    frame: Refill,
}

/// Revalidates all ids in the moved slots. On return, the current owners know each id or have been sent an insert for it.
pub(super) async fn run(with: &RevalidationContext<'_>, disks: &[NewDisk]) -> Result<PackWriteTotals> {
    let packs = PackWriter::new(
        Arc::clone(with.vault),
        Arc::clone(with.index),
        with.session,
        with.writer,
    );
    let mut walk = Walk {
        with,
        packs,
        needed: Vec::new(),
        frame: Refill::new(with.compression_level),
    };
    for disk in disks {
        walk.disk(disk).await?;
    }
    walk.ask().await?;
    walk.frame.place(&mut walk.packs).await?;
    walk.packs.finish().await
}

impl Walk<'_> {
    async fn disk(&mut self, disk: &NewDisk) -> Result<()> {
        let source = Arc::clone(self.with.reader) as Arc<dyn NodeSource>;
        let tree = Tree::new(disk.root, self.with.vault.ids.clone(), source);
        // A stack of the nodes to visit.
        let mut todo = vec![(disk.root.depth, 0)];
        while let Some((level, index)) = todo.pop() {
            let Some(child) = tree.child(level, index).await? else {
                continue;
            };
            if let Some(parent) = &disk.parent
                // An unreadable parent only costs more lookups.
                && let Ok(Some(theirs)) = parent.child(level, index).await
                && (theirs.id, theirs.hint) == (child.id, child.hint)
            {
                continue;
            }
            self.need(false, child.id, child.hint).await?;
            if level > 0 {
                let below = tree.children(level, index);
                todo.extend(below.rev().map(|index| (level - 1, index)));
            } else {
                self.leaf(&tree, index, child).await?;
            }
        }
        Ok(())
    }

    async fn leaf(&mut self, tree: &Tree, segment: u64, child: Child) -> Result<()> {
        for part in tree.read_leaf(segment, child).await?.chunks() {
            self.need(true, part.id, part.hint).await?;
        }
        Ok(())
    }

    async fn need(&mut self, is_chunk: bool, id: ChunkId, at: Location) -> Result<()> {
        if !self.with.moved.contains(slot_of(&id)) {
            return Ok(());
        }
        self.needed.push(Needed { is_chunk, id, at });
        if self.needed.len() >= INDEX_BATCH {
            self.ask().await?;
        }
        Ok(())
    }

    async fn ask(&mut self) -> Result<()> {
        let needed = std::mem::take(&mut self.needed);
        let ids: Vec<ChunkId> = needed.iter().map(|piece| piece.id).collect();
        let answers = match self.with.index.lookup(self.with.session, &ids).await {
            Ok(answers) => {
                self.with.damage.correct(self.with.index.as_ref(), &ids, &answers).await;
                answers
            }
            Err(error) => {
                tracing::warn!(%error, "the index does not answer; storing its chunks as new");
                vec![LookupResult::New; ids.len()]
            }
        };
        let mut own = Vec::new();
        for (piece, answer) in needed.into_iter().zip(answers) {
            let writer = piece.at.pack.writer;
            match answer {
                LookupResult::Known(at) if !self.with.damage.harms(at) => {}
                // The chunk is in a durable pack of this session, so only its index entry is missing.
                _ if writer.cluster == self.with.writer.cluster && writer.session == self.with.writer.session => {
                    own.push((piece.id, piece.at));
                }
                LookupResult::Known(_) | LookupResult::New | LookupResult::Reserved => self.store(piece).await?,
            }
        }
        if !own.is_empty() {
            self.with.shares.insert_some(self.with.session, &own).await;
        }
        Ok(())
    }

    /// Stores a piece of another session again. Its pack may no longer be indexed, and may be deleted.
    async fn store(&mut self, piece: Needed) -> Result<()> {
        let Needed { is_chunk, id, at } = piece;
        match is_chunk {
            false => {
                let bytes = self.with.reader.node(id, at).await?;
                self.packs.place_nodes(&[(id, bytes.to_vec())]).await?;
            }
            true => {
                let data = self.with.reader.chunk(id, at).await?;
                if !self.frame.fits(data.len()) {
                    self.frame.place(&mut self.packs).await?;
                }
                self.frame.add(id, &data);
            }
        }
        Ok(())
    }
}
