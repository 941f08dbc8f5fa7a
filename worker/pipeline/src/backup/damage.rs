//! Known damage in a vault. A backup inherits no hints to damaged locations, and ignores index answers that point to them.
//!
//! ◆ The index alone is not enough. It is lost with its disk, and an index rebuilt from footers treats damaged frames as intact.
//! So the coordinators' log or the vault's catalogue also provides the verify results.

use std::collections::{BTreeSet, HashSet};
use std::sync::{Arc, OnceLock};

use tokio::sync::OnceCell;
use tresor_proto::damage::Damage;
use tresor_storage::Error;
use tresor_storage::ids::{ChunkId, Location, PackId};
use tresor_storage::index::{ChunkIndex, LookupResult};
use tresor_storage::sweep::{List, RelocationResolver};
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::causes::chain;

use crate::control::lists::read_newest_list;
use crate::damage::frame_of;

#[derive(Debug, Default)]
pub struct KnownDamage {
    /// Frames and whole packs that the index has recorded.
    noted: HashSet<(PackId, Option<u32>)>,
    /// Verify results from the log or the catalogue.
    told: Arc<Damage>,
    /// The newest pack list, loaded lazily.
    list: OnceCell<Option<List>>,
    /// ◆ It lists all redirects. If the newest pack list was lost, an older one would hide that pieces have moved to a damaged place.
    moves: OnceLock<RelocationResolver>,
}

impl KnownDamage {
    /// Combines the index's damage records with `told`. If the index does not answer, more checks are needed, but the backup goes on.
    pub async fn gather(index: &dyn ChunkIndex, told: &Arc<Damage>) -> Self {
        let noted = index.damage().await.unwrap_or_else(|error| {
            tracing::warn!(%error, "the index does not list known damage");
            Vec::new()
        });
        Self {
            noted: noted.into_iter().collect(),
            told: Arc::clone(told),
            list: OnceCell::new(),
            moves: OnceLock::new(),
        }
    }

    #[doc(hidden)]
    pub fn is_empty(&self) -> bool {
        self.noted.is_empty() && self.told.is_empty()
    }

    /// Whether a location may be damaged.
    pub fn harms(&self, at: Location) -> bool {
        let is_noted =
            || self.noted.contains(&(at.pack, None)) || self.noted.contains(&(at.pack, Some(at.frame_offset)));
        !self.is_empty() && (is_noted() || self.told.has(frame_of(&at)))
    }

    /// The parent's hints that lead to damage.
    ///
    /// ◆ Garbage collection may have moved a piece, so its current location is checked too.
    /// Otherwise this point and all later ones would rely on a damaged copy, although the disk still has the data.
    ///
    /// ◆ Between the end of the moves and the deletion, nothing in the store says where the pieces of a deletable pack went.
    /// Their new copies may be damaged by now, so no backup inherits hints into such a pack.
    pub(super) async fn harmed(&self, hints: &[Location], reader: &VaultReader) -> BTreeSet<Location> {
        if self.is_empty() {
            return BTreeSet::new();
        }
        let looking = async {
            let new_resolver = || RelocationResolver::new(Arc::clone(reader.vault()), None);
            let now = self.moves.get_or_init(new_resolver).resolve_all(hints).await?;
            let list = self.list.get_or_try_init(|| read_newest_list(reader.vault())).await?;
            Ok::<_, Error>((now, list))
        };
        match looking.await {
            Ok((now, list)) => {
                let is_gone = |at: &Location| {
                    let list = list.as_ref();
                    list.is_some_and(|list| list.explains_absence(at.pack))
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

    /// Marks index entries that point to known damage as lost. The newly stored copies then replace them, which also repairs older points.
    #[doc(hidden)]
    pub async fn correct(&self, index: &dyn ChunkIndex, ids: &[ChunkId], answers: &[LookupResult]) {
        if self.told.is_empty() {
            return;
        }
        let harmed = ids.iter().zip(answers).filter_map(|(id, answer)| match answer {
            // Skip locations that merely lie within a span of damage. One may be the only good copy until the chunk is stored again.
            LookupResult::Known(at) if self.told.names(frame_of(at)) => Some((*id, *at)),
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
