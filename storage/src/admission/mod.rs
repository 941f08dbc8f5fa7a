//! Checks and stores the objects of a writer that is not trusted, although it holds the vault's keys.
//!
//! ◆ Other backups rely on what the index says, and garbage collection follows every point's hints. So a writer could destroy foreign data
//! with a chunk under a wrong id, a false footer or index segment, or a hint that leads elsewhere. Nothing is stored before it has passed:
//!
//! - a pack has exactly the pieces that its footer lists, and the hints in its leaves and nodes lead to their pieces (`pack`);
//! - an index segment repeats the footers of stored packs;
//! - a point refers only to its parent's pieces, and to packs whose deletion would wait for its session (`point`).
//!
//! An [`Admission`] has only caches. Each object of a session may go through another one, and may be sent twice.

mod contents;
mod pack;
mod point;
mod stores;
#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;

use self::contents::PackContents;
pub use self::point::{NeededPacks, PackStanding};
pub use self::stores::StoredPoints;
use crate::error::Error;
use crate::ids::{ChunkId, Location, PackId, Writer};
use crate::index::{ChunkIndex, IndexSession, segment};
use crate::recipe::Reference;
use crate::seal::{ObjectKind, open_object};
use crate::tasks::finished;
use crate::vault::{Cache, Vault, VaultError, VaultReader, names};

/// The pieces of cached footers; each takes about 60 bytes.
const PIECES_KEPT: usize = 1 << 18;
/// How long a pack waits for an earlier one of its session, which is still being uploaded.
const EARLIER_PACK_WAIT: Duration = Duration::from_secs(60);
/// How often it looks for that pack, which may go through another gateway.
const EARLIER_PACK_POLL: Duration = Duration::from_secs(2);

/// Why an object was not stored.
#[derive(Debug, thiserror::Error)]
pub enum AdmissionError {
    /// No honest writer makes such an object. The text tells nothing of the vault's contents.
    #[error("{0}")]
    Refused(&'static str),
    /// The object refers to a piece that the stores have lost, or never had.
    #[error("it refers to data in pack {}, which the vault lacks", .1.pack)]
    Missing(ChunkId, Location),
    /// The object refers to a pack that garbage collection may delete before the point counts.
    #[error("it refers to pack {0}, which garbage collection has condemned")]
    Condemned(PackId),
    /// A store has failed.
    #[error(transparent)]
    Store(#[from] Error),
}

type Admitted<T> = Result<T, AdmissionError>;

/// Admits the objects of one session.
pub struct Admission {
    vault: Arc<Vault>,
    /// It reads recipes from the metadata cache where it can.
    reader: Arc<VaultReader>,
    index: Arc<dyn ChunkIndex>,
    session: IndexSession,
    footers: Cache<PackId, Arc<PackContents>>,
    /// Signals each stored pack.
    stored: watch::Sender<()>,
}

impl Admission {
    /// Admits objects into the vault of `reader`, and adds their pieces to `index`.
    pub fn new(reader: &VaultReader, index: Arc<dyn ChunkIndex>, session: IndexSession) -> Self {
        let cached = VaultReader::new(Vault::through_cache(reader.vault()), None);
        Self {
            vault: Arc::clone(reader.vault()),
            reader: Arc::new(cached.led_by(Arc::clone(reader.moves()))),
            index,
            session,
            footers: Cache::new(PIECES_KEPT),
            stored: watch::Sender::new(()),
        }
    }

    /// Whether a writer belongs to the session.
    pub fn is_own(&self, writer: Writer) -> bool {
        (writer.cluster, writer.session) == (self.session.cluster, self.session.session)
    }

    fn check_own(&self, writer: Writer) -> Admitted<()> {
        match self.is_own(writer) {
            true => Ok(()),
            false => Err(AdmissionError::Refused("its name belongs to another session")),
        }
    }

    /// Checks a pack, stores it, and then indexes its pieces.
    pub async fn admit_pack(&self, id: PackId, object: Bytes) -> Admitted<()> {
        self.check_own(id.writer)?;
        let (vault, bytes) = (Arc::clone(&self.vault), object.clone());
        let checked = tresor_runtime::spawn_blocking(move || pack::check(&vault, id, &bytes));
        let checked = finished(checked.await).ok_or(Error::from(VaultError::Stopped))?;
        let checked = checked.map_err(|_| AdmissionError::Refused("its frames, pieces and footer do not agree"))?;
        let contents = Arc::new(PackContents::new(
            id,
            object.len() as u64,
            &checked.footer,
            &checked.footer_plain,
        ));
        self.check_references(id, &contents, checked.references).await?;
        let name = names::pack(id);
        let stores = self.store(&name, &object).await?;
        if let Some(copies) = self.vault.copies() {
            copies.note_stored(id, &stores);
        }
        let stored = || ready(Ok::<_, Error>(contents));
        self.footers.get(id, |contents| contents.pieces(), stored).await?;
        self.stored.send_replace(());
        self.vault.cache_recipes(&name, &checked.footer, &object).await;
        let entries = Vec::from_iter(checked.footer.entries(id));
        if let Err(error) = self.index.insert(self.session, &entries).await {
            tracing::warn!(pack = %id, %error, "the index did not accept the entries of a pack");
        }
        Ok(())
    }

    /// Checks an index segment against the footers of its packs, and stores it.
    pub async fn admit_segment(&self, id: PackId, object: Bytes) -> Admitted<()> {
        self.check_own(id.writer)?;
        let (vault, name) = (&self.vault, names::index_segment(id));
        let open = || {
            let (header, plain) = open_object(&vault.keyring, ObjectKind::Segment, vault.id, &name, &object)?;
            header.expect(ObjectKind::Segment, vault.id, Some((id.writer, id.seq)))?;
            Ok::<_, Error>(segment::decode(&plain.into())?)
        };
        for entry in open().map_err(|_| AdmissionError::Refused("it is no index segment of this name"))? {
            self.check_own(entry.pack.writer)?;
            let is_true = match self.footer(entry.pack).await {
                Ok(contents) => contents.is_listed_as(&entry),
                Err(error) if error.is_missing() => false,
                Err(error) => return Err(error.into()),
            };
            if !is_true {
                return Err(AdmissionError::Refused(
                    "it does not repeat the footers of stored packs",
                ));
            }
        }
        self.store(&name, &object).await.map(drop)
    }

    async fn footer(&self, pack: PackId) -> Result<Arc<PackContents>, Error> {
        let read = || async {
            let (length, footer, plain) = self.vault.footer(pack, None).await?;
            Ok(Arc::new(PackContents::new(pack, length, &footer, &plain)))
        };
        self.footers.get(pack, |contents| contents.pieces(), read).await
    }

    /// ◆ Checks the hints of a pack's leaves and nodes. A reader that has lost its own copy of a leaf may use this one.
    async fn check_references(&self, id: PackId, own: &PackContents, mut references: Vec<Reference>) -> Admitted<()> {
        if references.iter().any(|one| one.hint.pack == id && !own.has(one)) {
            return Err(WRONG_HINT);
        }
        references.retain(|one| one.hint.pack != id);
        references.sort_unstable_by_key(|one| one.hint);
        references.dedup();
        let (earlier, foreign): (Vec<_>, Vec<_>) = references
            .into_iter()
            .partition(|one| self.is_own(one.hint.pack.writer));
        for pack in BTreeSet::from_iter(earlier.iter().map(|one| one.hint.pack)) {
            self.wait_for(pack).await;
        }
        for reference in earlier {
            self.check_exactly(reference).await?;
        }
        // An old disk's leaves refer to thousands of packs. The index confirms most hints without their footers.
        let ids = Vec::from_iter(foreign.iter().map(|one| one.id));
        let indexed = self.index.locate(&ids).await.unwrap_or_default();
        for (number, reference) in foreign.into_iter().enumerate() {
            if indexed.get(number) != Some(&Some(reference.hint)) {
                self.check_after_moves(reference).await?;
            }
        }
        Ok(())
    }

    async fn wait_for(&self, pack: PackId) {
        let mut stored = self.stored.subscribe();
        let waiting = async {
            while self
                .footer(pack)
                .await
                .is_err_and(|error| error.is_missing() || error.is_unseen())
            {
                // The timeout only leads to the next look.
                let _ = tokio::time::timeout(EARLIER_PACK_POLL, stored.changed()).await;
            }
        };
        // The check of the references reports a pack that has not come.
        let _ = tokio::time::timeout(EARLIER_PACK_WAIT, waiting).await;
    }

    /// Checks that the piece is at its hint now.
    async fn check_exactly(&self, reference: Reference) -> Admitted<()> {
        let missing = AdmissionError::Missing(reference.id, reference.hint);
        match self.footer(reference.hint.pack).await {
            Ok(contents) if contents.has(&reference) => Ok(()),
            Ok(_) => Err(WRONG_HINT),
            Err(error) if error.is_missing() => Err(missing),
            // The frames of a pack may outlive its footer.
            Err(error) if error.is_lost() => match contents::read_referenced(&self.reader, reference).await {
                Err(error) if error.is_lost() => Err(missing),
                read => Ok(read?),
            },
            Err(error) => Err(error.into()),
        }
    }

    /// Checks that the piece is at its hint, or that the redirects of garbage collection lead from there to it.
    async fn check_after_moves(&self, mut reference: Reference) -> Admitted<()> {
        let mut passed = BTreeSet::new();
        loop {
            let missing = match self.check_exactly(reference).await {
                Err(error @ AdmissionError::Missing(..)) => error,
                Err(AdmissionError::Store(error)) if error.is_unseen() => error.into(),
                checked => return checked,
            };
            match self.reader.moves().next(reference.hint).await {
                Ok(Some(next)) if passed.insert(next) => reference.hint = next,
                Err(error) if !error.is_lost() => return Err(error.into()),
                _ => return Err(missing),
            }
        }
    }
}

const WRONG_HINT: AdmissionError = AdmissionError::Refused("a hint does not lead to the piece with its id");
