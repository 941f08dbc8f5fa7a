//! Reads a parent point's recipe for a new point, and updates the hints of moved pieces. So restoring the new point needs no lookups in `moved/`.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use tresor_vocabulary::causes::chain;

use super::context::Vault;
use super::piece_source::{PieceKind, WantedPiece};
use super::reader::VaultReader;
use crate::error::Result;
use crate::ids::{ChunkId, Location, PackId};
use crate::recipe::NodeSource;
use crate::sweep::RelocationResolver;

/// Nodes and leaves of parent points.
///
/// ◆ It returns only the copy of a node that the parent references. Another copy's hints may lead to packs that no GC run marks for the parent.
pub struct ParentNodes {
    reader: Arc<VaultReader>,
    /// ◆ From the main store only, because GC marks by that store alone. Another store may still point to an earlier GC run's locations.
    moves: Arc<RelocationResolver>,
    /// What a remote reader asks for.
    kind: PieceKind,
}

impl ParentNodes {
    /// Reads nodes through `reader`.
    pub fn new(reader: Arc<VaultReader>) -> Self {
        let moves = reader.moves().in_main();
        let kind = PieceKind::SameNode;
        Self { reader, moves, kind }
    }

    /// Reads nodes from the worker's metadata cache where it can. ◆ So a read does not show that the store's copy is intact.
    #[doc(hidden)]
    pub fn through_cache(reader: &Arc<VaultReader>) -> Self {
        let vault = Vault::through_cache(reader.vault());
        if Arc::ptr_eq(&vault, reader.vault()) {
            return Self {
                kind: PieceKind::CachedNode,
                ..Self::new(Arc::clone(reader))
            };
        }
        Self::new(Arc::new(
            VaultReader::new(vault, None).led_by(Arc::clone(reader.moves())),
        ))
    }

    /// The new locations of pieces, but the old ones where any store of the vault lacks the new pack.
    ///
    /// ◆ A replica may still have the old packs, but not yet the new ones. The parent is complete there, so the new point would count as such.
    /// But its hints would name packs that this store lacks, with no redirect. `moved/` redirects an old location wherever its pack was deleted.
    async fn in_all_stores(&self, old: &[Location], new: Vec<Location>) -> Vec<Location> {
        let Some(copies) = self.reader.vault().copies() else {
            return new;
        };
        let moved = old.iter().zip(&new).filter(|(old, new)| old.pack != new.pack);
        let packs: BTreeSet<PackId> = moved.map(|(_, new)| new.pack).collect();
        let there = copies.everywhere(&packs).await;
        let stays = |old: &Location, new: &Location| old.pack != new.pack && !there.contains(&new.pack);
        let places = old.iter().zip(new);
        places
            .map(|(old, new)| if stays(old, &new) { *old } else { new })
            .collect()
    }
}

#[async_trait]
impl NodeSource for ParentNodes {
    async fn node(&self, id: ChunkId, hint: Location) -> Result<Bytes> {
        let kind = self.kind;
        match self.reader.vault().piece_source() {
            Some(source) => {
                Box::pin(
                    self.reader
                        .remote_piece(source.as_ref(), WantedPiece { kind, id, hint }),
                )
                .await
            }
            None => self.reader.same_node(id, hint).await,
        }
    }

    /// ◆ A new recipe may use these locations for its parent's pieces. While its session is open, garbage collection marks the parent's pieces,
    /// and follows the same redirects to these locations.
    async fn places_now(&self, hints: &[Location]) -> Option<Vec<Location>> {
        self.moves.list().await;
        if !hints.iter().any(|hint| self.moves.has_moved(hint.pack)) {
            return None;
        }
        // Only the source of the pieces knows the vault's stores.
        if let Some(source) = self.reader.vault().piece_source() {
            return source.places_now(hints).await;
        }
        match self.moves.resolve_all(hints).await {
            Ok(places) => Some(self.in_all_stores(hints, places).await).filter(|places| places != hints),
            Err(error) => {
                tracing::info!(
                    error = chain(&error),
                    "cannot tell where pieces were moved; keeping their old places"
                );
                None
            }
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_vocabulary::ids::SessionId;

    use super::*;
    use crate::backend::{Copies, Member, Memory};
    use crate::ids::{ListId, PartId, Writer};
    use crate::index::ChunkIndex;
    use crate::sweep::test_vault::{CLUSTER, TestVault};
    use crate::sweep::{List, Moved, put_list, put_moved};

    #[tokio::test]
    async fn a_parents_node_is_the_one_to_which_the_parent_leads() {
        let stage = TestVault::new();
        let point = stage.back_up(1, &[1, 2], None).await;
        let leaf = stage.tree(&point).child(0, 0).await.unwrap().unwrap();
        let mut lost = leaf.hint;
        lost.pack.seq += 7;
        let index: Arc<dyn ChunkIndex> = Arc::clone(&stage.index) as _;
        let reader = Arc::new(VaultReader::new(Arc::clone(&stage.vault), Some(index)));
        reader.node(leaf.id, lost).await.unwrap();
        let nodes = ParentNodes::new(reader);
        nodes.node(leaf.id, leaf.hint).await.unwrap();
        nodes.node(leaf.id, lost).await.unwrap_err();
    }

    #[tokio::test]
    async fn only_the_main_store_says_where_something_is_now() {
        let stage = TestVault::new();
        let mut places = Vec::new();
        for session in 1..=3 {
            let point = stage.back_up(session, &[1], None).await;
            places.push(point.attachments[0].hint);
        }
        // An earlier GC run moved the piece to the second location, as the nearer store still says.
        let mut members = Vec::new();
        for (number, now) in (0..).zip(&places[1..]) {
            let store = Memory::new();
            for (name, object) in stage.store.objects() {
                store.replace(&name, object);
            }
            let mut moved = Moved::new(places[0].pack);
            moved.insert(places[0], *now);
            let writer = Writer::new(CLUSTER, SessionId(9), PartId(1));
            let vault = stage.vault.in_store(Arc::new(store.clone()));
            put_moved(&vault, writer, &moved).await.unwrap();
            let id = ListId {
                cluster: CLUSTER,
                begin: 8,
                session: writer.session,
            };
            put_list(&vault, &List::new(id)).await.unwrap();
            members.push(Member {
                number,
                backend: Arc::new(store),
                writes: true,
            });
        }
        let copies = Arc::new(Copies::new(members, 1, 1, Arc::default()));
        let vault = stage.vault.in_store(Arc::new(Memory::new())).in_copies(copies);
        let reader = Arc::new(VaultReader::new(Arc::new(vault), None));
        assert_eq!(reader.moves().resolve(places[0]).await.unwrap(), places[1]);
        let now = ParentNodes::new(reader).places_now(&places[..1]).await;
        assert_eq!(now.unwrap(), [places[2]]);
    }
}
