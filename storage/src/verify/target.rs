//! The subject of a verify, and what it reads beyond its level.

use std::collections::BTreeSet;
use std::sync::Arc;

use tresor_vocabulary::ids::VaultId;

use super::ScrubShare;
use crate::backend::Backend;
use crate::batches::Divider;
use crate::ids::PackId;
use crate::index::ChunkIndex;
use crate::vault::Vault;

/// The vault to verify, with its keys and index if available.
#[derive(Clone)]
pub struct Target {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) id: VaultId,
    pub(super) vault: Option<Arc<Vault>>,
    pub(super) index: Option<Arc<dyn ChunkIndex>>,
    pub(super) archived: BTreeSet<PackId>,
    /// The verify looks for archived packs itself. True if there is a reason to probe all of them.
    pub(super) archive_probe: Option<bool>,
    pub(super) checks_roots: bool,
    /// Selects the packs that every level reads.
    pub(super) is_suspect: Option<Arc<dyn Fn(PackId) -> bool + Send + Sync>>,
    pub(super) scrub: Option<ScrubShare>,
    /// The packs that [`super::Report::examined`] may name.
    pub(super) watched: BTreeSet<PackId>,
    pub(super) divider: Option<Divider>,
    /// The URL of the store, if the verify records its progress and continues from that of an earlier attempt.
    pub(super) resumes_in: Option<String>,
}

impl Target {
    /// A vault without its keys.
    pub fn keyless(backend: Arc<dyn Backend>, id: VaultId) -> Self {
        Self {
            backend,
            id,
            vault: None,
            index: None,
            archived: BTreeSet::new(),
            archive_probe: None,
            checks_roots: false,
            is_suspect: None,
            scrub: None,
            watched: BTreeSet::new(),
            divider: None,
            resumes_in: None,
        }
    }

    /// An open vault. The optional index finds pieces that are no longer where recipes say. The store alone finds them, too.
    pub fn opened(vault: Arc<Vault>, index: Option<Arc<dyn ChunkIndex>>) -> Self {
        Self {
            backend: Arc::clone(&vault.backend),
            id: vault.id,
            vault: Some(vault.for_verify()),
            index,
            archived: BTreeSet::new(),
            archive_probe: None,
            checks_roots: false,
            is_suspect: None,
            scrub: None,
            watched: BTreeSet::new(),
            divider: None,
            resumes_in: None,
        }
    }

    /// Sets the packs that are listed but archived, and so unreadable ([`crate::survey::archived`]). They count as missing.
    #[must_use]
    pub fn with_archived(self, archived: BTreeSet<PackId>) -> Self {
        Self { archived, ..self }
    }

    /// Finds the archived packs as [`crate::survey::archived`] does, but without a second listing.
    #[doc(hidden)]
    #[must_use]
    pub fn with_archive_probe(self, is_suspected: bool) -> Self {
        Self {
            archive_probe: Some(is_suspected),
            ..self
        }
    }

    /// Also checks that the packs with each point's recipe roots exist. This needs keys, and reads every manifest.
    ///
    /// If a session's packs vanish together with its index segments, no name shows a gap. A missing root does, and the verify
    /// then resolves all recipes. The root alone proves no loss, because a later backup may have stored it again.
    #[doc(hidden)]
    #[must_use]
    pub fn with_root_check(self) -> Self {
        Self {
            checks_roots: true,
            ..self
        }
    }

    /// Reads the selected packs, even at a level that reads no chunks.
    #[doc(hidden)]
    #[must_use]
    pub fn with_suspect_packs(self, is_suspect: impl Fn(PackId) -> bool + Send + Sync + 'static) -> Self {
        Self {
            is_suspect: Some(Arc::new(is_suspect)),
            ..self
        }
    }

    /// Reads the objects of a share, even at a level that reads no chunks.
    #[doc(hidden)]
    #[must_use]
    pub fn with_scrub(self, scrub: Option<ScrubShare>) -> Self {
        Self { scrub, ..self }
    }

    /// Has the report say which of these packs were examined.
    #[doc(hidden)]
    #[must_use]
    pub fn watching(self, watched: BTreeSet<PackId>) -> Self {
        Self { watched, ..self }
    }

    pub(super) fn suspects(&self, pack: PackId) -> bool {
        self.is_suspect.as_ref().is_some_and(|is_suspect| is_suspect(pack))
    }

    /// Lets other workers help with a large vault, as one step of another job.
    #[doc(hidden)]
    #[must_use]
    pub fn with_divider(self, divider: Option<Divider>) -> Self {
        Self { divider, ..self }
    }

    /// Records the progress of a divided verify. ◆ All attempts of the job must have the same level.
    #[doc(hidden)]
    #[must_use]
    pub fn resumable(self, store_url: &str) -> Self {
        Self {
            resumes_in: Some(store_url.to_owned()),
            ..self
        }
    }
}
