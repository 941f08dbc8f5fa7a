//! Replicates a vault's objects to another store, and repairs damaged ones there. Only [`NeededPacks`] needs a key.
//!
//! ◆ Only bytes that pass all checks are copied. Otherwise a damaged pack would count as intact there, and the last good copy could be lost.
//!
//! `join` initializes a new store, and `same_location` detects whether it is an alias of another one. `compare` finds what a store lacks.
//! `mend` repairs damaged objects. `seed` copies a whole vault.

mod compare;
#[doc(hidden)]
pub mod divided;
mod join;
mod mend;
mod needed;
mod same_location;
mod seed;

use std::sync::Arc;

use bytes::Bytes;
use futures::future::OptionFuture;
use tokio::sync::Semaphore;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{VaultId, hex};
use tresor_vocabulary::rule::{Rule, holds};

use crate::backend::{Backend, BackendError, salvage};
use crate::bounds::PACK_MAX;
use crate::error::{Error, ErrorContext, FormatError, Result};
use crate::ids::PackId;
use crate::manifest;
use crate::pack::{PackShape, TRAILER, Trailer};
use crate::tasks::finished;
use crate::vault::{Vault, names};
use crate::verify::small;

pub use compare::{MissingObjects, StoreDiff, compare};
pub use join::{JoinContext, join};
pub use mend::{mend, mend_object};
#[doc(hidden)]
pub use needed::DuplicateSearch;
pub use needed::NeededPacks;
pub use same_location::{LocationOverlap, find_place, find_place_of_full};
pub use seed::{SeedReport, seed};

#[doc(hidden)]
pub use crate::released::copy::*;

/// The stores from which a vault's objects are copied.
#[derive(Clone, Copy)]
pub struct Sources<'a> {
    /// The vault that the objects must belong to.
    pub vault: VaultId,
    /// The source stores, nearest first.
    pub stores: &'a [Arc<dyn Backend>],
}

tokio::task_local! {
    // `Sources` is a released type that callers build, so it can get no further field.
    static REPORTING_VAULT: Arc<Vault>;
}

/// Runs `copies` so that `vault` collects the corrupt packs that they skip in their sources.
#[doc(hidden)]
pub fn reporting_sources<F: Future>(vault: Arc<Vault>, copies: F) -> impl Future<Output = F::Output> {
    REPORTING_VAULT.scope(vault, copies)
}

/// The outcome of copying one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CopyOutcome {
    /// The object was written, with this many bytes.
    Put(u64),
    /// The destination already had the object.
    There,
    /// Every source confirmed that it lacks the object.
    Missing,
    /// No source has an intact copy.
    Damaged,
}

/// An object that is to be copied.
#[derive(Debug, Clone)]
struct ObjectToCopy {
    vault: VaultId,
    name: String,
    /// The expected BLAKE3 hash, if known. Manifests, the header and the keys have one.
    hash: Option<[u8; 32]>,
}

/// The result of looking for an object in the sources.
enum SourceLookup {
    Whole(Bytes),
    /// The damaged copies, as far as they could be read.
    Damaged(Vec<Bytes>),
    Missing,
}

/// The state of an object in the destination store.
enum DestinationState {
    Whole,
    Damaged,
    Nothing,
}

impl Sources<'_> {
    /// Copies a pack to a store that lacks it, or repairs a truncated copy there.
    /// Also fails if no source has an intact copy and one source is unreachable.
    pub async fn pack(&self, to: &dyn Backend, pack: PackId) -> Result<CopyOutcome> {
        let wanted = self.wanted(names::pack(pack), None);
        self.bring(to, &wanted).await
    }

    /// Like [`Self::pack`], for any other object that is missing or damaged. `hash` is its BLAKE3, if known.
    pub async fn object(&self, to: &dyn Backend, name: &str, hash: Option<[u8; 32]>) -> Result<CopyOutcome> {
        let wanted = self.wanted(name.to_owned(), hash);
        self.bring(to, &wanted).await
    }

    fn wanted(&self, name: String, hash: Option<[u8; 32]>) -> ObjectToCopy {
        let vault = self.vault;
        ObjectToCopy { vault, name, hash }
    }

    async fn bring(&self, to: &dyn Backend, wanted: &ObjectToCopy) -> Result<CopyOutcome> {
        self.bring_in_turn(to, wanted, None).await
    }

    /// Reads the source only with a permit of `downloads`.
    async fn bring_in_turn(
        &self,
        to: &dyn Backend,
        wanted: &ObjectToCopy,
        downloads: Option<&Semaphore>,
    ) -> Result<CopyOutcome> {
        match wanted.there(to).await? {
            DestinationState::Whole => return Ok(CopyOutcome::There),
            DestinationState::Damaged => return self.mend(to, wanted).await,
            DestinationState::Nothing => {}
        }
        let permit = OptionFuture::from(downloads.map(Semaphore::acquire)).await;
        let bytes = match self.find(wanted).await? {
            SourceLookup::Whole(bytes) => bytes,
            SourceLookup::Damaged(_) => return Ok(CopyOutcome::Damaged),
            SourceLookup::Missing => return Ok(CopyOutcome::Missing),
        };
        drop(permit);
        match to.create(&wanted.name, std::slice::from_ref(&bytes)).await {
            Ok(()) => {}
            // A concurrent copy wrote the same object first.
            Err(BackendError::Exists(..)) if names::parse_catalogue(&wanted.name).is_none() => {}
            // A catalogue's own job writes to each store, and may seal it anew.
            Err(BackendError::Exists(..)) => return Ok(CopyOutcome::There),
            Err(error) => return Err(error).doing(|| wanted.doing()),
        }
        wanted.read_back(to, &bytes).await
    }

    /// Looks for an object that passes all checks.
    ///
    /// ◆ An object without an intact copy counts as lost, and points that need it are skipped. One bad read must not cause that, so read twice.
    async fn find(&self, wanted: &ObjectToCopy) -> Result<SourceLookup> {
        let found = self.read(wanted).await?;
        if !matches!(found, SourceLookup::Damaged(_)) {
            return Ok(found);
        }
        // Free the damaged copies first, because they may be large.
        drop(found);
        self.read(wanted).await
    }

    async fn read(&self, wanted: &ObjectToCopy) -> Result<SourceLookup> {
        let (mut silent, mut damaged) = (None, None::<Vec<Bytes>>);
        let mut skipped = Vec::new();
        for store in self.stores {
            match wanted.read_from(store.as_ref()).await {
                Ok(bytes) => match wanted.check(&bytes).await {
                    Ok(()) => {
                        drop(damaged);
                        Box::pin(wanted.report_in(&skipped)).await;
                        return Ok(SourceLookup::Whole(bytes));
                    }
                    Err(error) if error.kind() == Kind::Unsupported => return Err(error).doing(|| wanted.doing()),
                    Err(error) => {
                        tracing::warn!(object = wanted.name, error = chain(&error), "not copying damaged data");
                        damaged.get_or_insert_default().push(bytes);
                        skipped.push(store);
                    }
                },
                Err(BackendError::NotFound(..)) => {}
                Err(error) if error.kind() == Kind::Corrupt => {
                    damaged.get_or_insert_default();
                    skipped.push(store);
                }
                Err(error) => silent = Some(error),
            }
        }
        match (silent, damaged) {
            // ◆ The unreachable store may have what the others lack.
            (Some(error), _) => {
                let unseen = BackendError::Unseen(wanted.name.clone(), error.into());
                Err(unseen).doing(|| wanted.doing())
            }
            (None, Some(copies)) => Ok(SourceLookup::Damaged(copies)),
            (None, None) => Ok(SourceLookup::Missing),
        }
    }
}

impl ObjectToCopy {
    fn doing(&self) -> String {
        format!("copy {}", self.name)
    }

    fn pack(&self) -> Option<PackId> {
        names::parse_pack(&self.name)
    }

    /// Reads a pack again through the vault, which records it if it is still corrupt.
    async fn report_in(&self, stores: &[&Arc<dyn Backend>]) {
        if let (Some(pack), Ok(vault)) = (self.pack(), REPORTING_VAULT.try_with(Arc::clone)) {
            for store in stores {
                let _ = vault.in_store(Arc::clone(store)).check_pack(pack).await;
            }
        }
    }

    fn length_max(&self) -> usize {
        match self.pack() {
            Some(_) => PACK_MAX,
            None => small::LENGTH_MAX,
        }
    }

    /// Reads a store's copy. A pack with bad sectors still has frames that a repair can use.
    async fn read_from(&self, store: &dyn Backend) -> Result<Bytes, BackendError> {
        match self.pack() {
            Some(_) => salvage(store, &self.name, self.length_max()).await,
            None => store.read(&self.name, self.length_max()).await,
        }
    }

    /// Checks everything that needs no key. A pack is hashed, which takes some tens of milliseconds.
    async fn check(&self, bytes: &Bytes) -> Result<(), FormatError> {
        let Some(pack) = self.pack() else {
            return self.check_small(bytes);
        };
        if !holds(Rule::Sum) {
            return Ok(());
        }
        let (vault, bytes) = (self.vault, bytes.clone());
        let check = move || PackShape::check(vault, pack, &bytes).map(drop);
        let checked = finished(tresor_runtime::spawn_blocking(check).await);
        checked.unwrap_or(Err(FormatError::Malformed(
            "pack",
            "it was not checked, because this program ends",
        )))
    }

    fn check_small(&self, bytes: &[u8]) -> Result<(), FormatError> {
        small::check(self.vault, &self.name, bytes)?;
        match self.hash {
            Some(hash) => FormatError::check_same("BLAKE3 of the object", &hex(&hash), &hex(&manifest::hash(bytes))),
            None => Ok(()),
        }
    }

    /// Checks whether a store has the object. For a pack, reads only the length and the trailer: puts are atomic, so this looks only for truncation.
    async fn there(&self, store: &dyn Backend) -> Result<DestinationState> {
        let look = async {
            if self.pack().is_none() {
                let bytes = store.read(&self.name, self.length_max()).await?;
                return Ok::<_, Error>(self.check_small(&bytes)?);
            }
            let length = store.length(&self.name).await?;
            let end = length.saturating_sub(TRAILER as u64);
            Trailer::parse(&store.read_range(&self.name, end..length).await?, length)?;
            Ok(())
        };
        match look.await {
            Ok(()) => Ok(DestinationState::Whole),
            Err(error) if error.is_missing() => Ok(DestinationState::Nothing),
            Err(error) if error.is_lost() => Ok(DestinationState::Damaged),
            Err(error) => Err(error).doing(|| format!("look for {}", self.name)),
        }
    }

    /// Detects a store that lost or truncated an acknowledged object, before anything counts as complete there.
    async fn read_back(&self, store: &dyn Backend, bytes: &Bytes) -> Result<CopyOutcome> {
        let length = bytes.len() as u64;
        let end = length.saturating_sub(TRAILER as u64);
        let there = store.read_range(&self.name, end..length).await;
        match there.doing(|| format!("read back {}", self.name))? == bytes[end as usize..] {
            true => Ok(CopyOutcome::Put(length)),
            false => {
                let why = FormatError::Checksum("object as the store gives it back");
                Err(why).doing(|| self.doing())
            }
        }
    }
}

#[cfg(test)]
mod tests;
