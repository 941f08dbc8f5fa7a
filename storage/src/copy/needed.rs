//! Finds the packs that points need. This is the only part of `copy` that needs keys.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::error::Result;
use crate::ids::{Location, PackId};
use crate::index::MemoryIndex;
use crate::manifest::Manifest;
use crate::sweep::{MarkOptions, Marker, RelocationResolver};
use crate::vault::{Vault, VaultReader};

/// Memory for the marks of one point. Further marks spill to disk.
const MEMORY: usize = 64 << 20;

/// Yields the packs that points need, each only once. So an initial copy can transfer each VM's newest point first.
pub struct NeededPacks {
    vault: Arc<Vault>,
    moves: Arc<RelocationResolver>,
    spill: PathBuf,
    told: BTreeSet<PackId>,
}

impl NeededPacks {
    /// Starts with no pack returned. Marks that do not fit into memory go to a file in `spill`.
    pub fn new(vault: Arc<Vault>, spill: &Path) -> Self {
        Self {
            moves: Arc::new(RelocationResolver::new(Arc::clone(&vault), None)),
            vault,
            spill: spill.to_owned(),
            told: BTreeSet::new(),
        }
    }

    /// Lists `moved/` now. Later calls follow only these redirects, while the old packs exist.
    #[doc(hidden)]
    pub async fn list_redirects(&self) {
        self.moves.list().await;
    }

    /// Lets later calls return all packs again.
    #[doc(hidden)]
    pub fn forget_packs(&mut self) {
        self.told.clear();
    }

    /// Returns the packs that a point needs and that no earlier call returned. Fails if a leaf or node of the point is unreadable.
    pub async fn by(&mut self, point: &Manifest) -> Result<Vec<PackId>> {
        let options = MarkOptions {
            spill: self.spill.clone(),
            memory: MEMORY,
            moving: Arc::new(|_| false),
            damaged: Arc::new(|_| false),
        };
        let index = Arc::new(MemoryIndex::new());
        let mut marker = Marker::new(Arc::clone(&self.vault), index, Arc::clone(&self.moves), options);
        marker.item(std::slice::from_ref(point)).await?;
        let marked = marker.finish();
        let mut packs = Vec::new();
        for needs in marked.needs() {
            let (_, needs) = needs?;
            if self.told.insert(needs.pack) {
                packs.push(needs.pack);
            }
        }
        Ok(packs)
    }
}

/// Finds out how one store restores points without some packs. A later backup may have stored their data again.
#[doc(hidden)]
pub struct DuplicateSearch {
    reader: VaultReader,
    moves: Arc<RelocationResolver>,
    lacking: Arc<BTreeSet<PackId>>,
    spill: PathBuf,
}

impl DuplicateSearch {
    /// `there` is the vault in that store alone. The first search reads its index segments, and later ones miss newer segments.
    pub fn new(there: Arc<Vault>, lacking: BTreeSet<PackId>, spill: &Path) -> Self {
        // The store is expected to lack packs, so these reads report no damage.
        let there = there.for_verify();
        Self {
            moves: Arc::new(RelocationResolver::new(Arc::clone(&there), None)),
            reader: VaultReader::new(there, None),
            lacking: Arc::new(lacking),
            spill: spill.to_owned(),
        }
    }

    /// The other packs that a point needs. `None` if a piece in a lacking pack has no intact duplicate, or the recipe is unreadable.
    ///
    /// ◆ Only the recipe and the duplicates were read. The caller must check that the store has the returned packs.
    pub async fn packs_for(&self, point: &Manifest) -> Result<Option<BTreeSet<PackId>>> {
        let lacking = Arc::clone(&self.lacking);
        let options = MarkOptions {
            spill: self.spill.clone(),
            memory: MEMORY,
            moving: Arc::new(|_| false),
            damaged: Arc::new(move |at: &Location| lacking.contains(&at.pack)),
        };
        let (vault, index) = (Arc::clone(self.reader.vault()), Arc::new(MemoryIndex::new()));
        let mut marker = Marker::new(vault, index, Arc::clone(&self.moves), options);
        marker.share_search(&self.reader);
        match marker.item(std::slice::from_ref(point)).await {
            Err(error) if error.is_lost() => return Ok(None),
            walked => walked?,
        }
        if marker.has_lost_chunk() {
            return Ok(None);
        }
        let marked = marker.finish();
        let mut packs = BTreeSet::new();
        for needs in marked.needs() {
            let (_, needs) = needs?;
            if !self.lacking.contains(&needs.pack) {
                packs.insert(needs.pack);
            }
        }
        Ok(Some(packs))
    }
}
