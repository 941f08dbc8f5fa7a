//! The damage that a backup knows in its vault. The backup inherits no hints to damaged places, and does not believe an index that answers with them.
//!
//! ◆ The index alone is not enough. It is lost with its disk, and an index made from footers takes damaged frames for
//! good. So the coordinators' log or the vault's catalogue also provides the results of verifies.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use tokio::sync::OnceCell;
use tresor_proto::damage::Damage;
use tresor_storage::Error;
use tresor_storage::ids::{ChunkId, Location, PackId};
use tresor_storage::index::{Answer, ChunkIndex};
use tresor_storage::sweep::{List, Standing};
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::causes::chain;

use crate::control::lists::read_newest_list;
use crate::damage::frame_of;

#[derive(Debug, Default)]
pub struct KnownDamage {
    /// As the index has noted it: frames, and whole packs.
    noted: HashSet<(PackId, Option<u32>)>,
    /// As whoever gave the work has it.
    told: Arc<Damage>,
    /// The newest list of packs, once somebody needed it.
    list: OnceCell<Option<List>>,
}

impl KnownDamage {
    /// Collects the damage in the index and the damage known otherwise. If the index does not answer, more checks are needed, but the backup goes on.
    pub async fn gather(index: &dyn ChunkIndex, told: &Arc<Damage>) -> Self {
        let noted = index.damage().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "the index does not list known damage");
            Vec::new()
        });
        Self {
            noted: noted.into_iter().collect(),
            told: Arc::clone(told),
            list: OnceCell::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.noted.is_empty() && self.told.is_empty()
    }

    /// Whether what lies there must not be relied on.
    pub fn harms(&self, at: Location) -> bool {
        let is_noted =
            || self.noted.contains(&(at.pack, None)) || self.noted.contains(&(at.pack, Some(at.frame_offset)));
        !self.is_empty() && (is_noted() || self.told.has(frame_of(&at)))
    }

    /// Those of a parent's hints that lead into the damage.
    ///
    /// ◆ A cycle may have moved a piece, and then the damage is where the piece is now. Without this, the new point relies on the damaged copy though its data
    /// are at hand, and so does each point after it.
    ///
    /// ◆ Between the end of the moves and the deletion, nothing in the store leads to where the pieces of a gone pack are. They may be damaged there by now. So
    /// nobody inherits hints into such a pack.
    pub(super) async fn harmed(&self, hints: &[Location], reader: &VaultReader) -> BTreeSet<Location> {
        if self.is_empty() {
            return BTreeSet::new();
        }
        let looking = async {
            let now = reader.moves().resolve_all(hints).await?;
            let list = self.list.get_or_try_init(|| read_newest_list(reader.vault())).await?;
            Ok::<_, Error>((now, list))
        };
        match looking.await {
            Ok((now, list)) => {
                let is_gone = |at: &Location| {
                    let list = list.as_ref();
                    list.is_some_and(|list| list.standing(at.pack) == Standing::Gone)
                };
                let places = hints.iter().zip(now);
                let harmed = places.filter(|(hint, now)| self.harms(**hint) || self.harms(*now) || is_gone(now));
                harmed.map(|(hint, _)| *hint).collect()
            }
            Err(error) => {
                tracing::warn!(
                    error = chain(&error),
                    "cannot tell where pieces were moved; storing them again"
                );
                hints.iter().copied().collect()
            }
        }
    }

    /// Tells the index which of its answers lead into damage that it does not know of. Then what is stored instead takes their place in it, and older points
    /// find that, too.
    pub(super) async fn correct(&self, index: &dyn ChunkIndex, ids: &[ChunkId], answers: &[Answer]) {
        if self.told.is_empty() {
            return;
        }
        let harmed = ids.iter().zip(answers).filter_map(|(id, answer)| match answer {
            // Do not include places that only lie between damage. One of them may be the only good copy until the chunk is stored again.
            Answer::Known(at) if self.told.names(frame_of(at)) => Some((*id, *at)),
            _ => None,
        });
        let harmed: Vec<(ChunkId, Location)> = harmed.collect();
        if harmed.is_empty() {
            return;
        }
        if let Err(error) = index.mark_lost(&harmed).await {
            // This backup stores the chunk again in any case, and so does the next one that needs it.
            tracing::warn!(%error, chunks = harmed.len(), "could not note known damage in the index");
        }
    }
}
