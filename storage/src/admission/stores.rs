//! Puts admitted objects into the vault's stores, and finds out afterwards what those have of a session.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt as _;

use super::{Admission, AdmissionError, Admitted, NeededPacks};
use crate::backend::{AttemptPlacement, Backend, BackendError, Member, PackRun, WriterOutput};
use crate::error::{Error, ErrorContext as _, FormatError, Result};
use crate::ids::{PackId, Writer};
use crate::manifest::Manifest;
use crate::pack::TRAILER;
use crate::vault::{VaultError, names};

/// What the stores have of the points of one attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredPoints {
    /// `None` if the vault has one store.
    pub placed: Option<AttemptPlacement>,
    /// The bytes of the session's packs and index segments.
    pub bytes: u64,
}

/// What a store has under an object's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Existing {
    Nothing,
    Same,
    Other,
}

/// The end of a pack, because its trailer has the hash of the rest, or all of any other object.
fn identifying(name: &str, object: &Bytes) -> Bytes {
    match name.starts_with(names::PACKS) {
        true => object.slice(object.len().saturating_sub(TRAILER)..),
        false => object.clone(),
    }
}

async fn existing(store: &dyn Backend, name: &str, object: &Bytes) -> Result<Existing> {
    let (length, end) = (object.len() as u64, identifying(name, object));
    match store.length(name).await {
        Err(BackendError::NotFound(..)) => Ok(Existing::Nothing),
        Ok(found) if found != length => Ok(Existing::Other),
        Ok(_) if store.read_range(name, length - end.len() as u64..length).await? == end => Ok(Existing::Same),
        Ok(_) => Ok(Existing::Other),
        Err(error) => Err(error.into()),
    }
}

/// Creates an object, unless the store has the same one. It reads the object back, because a store may lose an acknowledged write.
async fn put(store: &dyn Backend, name: &str, object: &Bytes) -> Result<()> {
    let existed = match store.create(name, std::slice::from_ref(object)).await {
        Ok(()) => false,
        Err(BackendError::Exists(_)) => true,
        Err(error) => return Err(error.into()),
    };
    let (length, end) = (object.len() as u64, identifying(name, object));
    match store.read_range(name, length - end.len() as u64..length).await? == end {
        true => Ok(()),
        false if existed => Err(VaultError::Collision(name.to_owned()).into()),
        false => Err(FormatError::Checksum("object as the store gives it back").into()),
    }
}

fn too_few(name: &str) -> AdmissionError {
    let why = "too few stores have all that the point needs";
    Error::from(BackendError::Unavailable("put", name.to_owned(), why.into())).into()
}

impl Admission {
    /// Asks each store to which the session still writes. A vault's only store has the number 0.
    async fn ask_stores<T, R>(&self, ask: impl Fn(Arc<dyn Backend>) -> R) -> Result<Vec<(u16, T)>>
    where
        R: Future<Output = Result<T>> + Send,
    {
        match self.vault.copies() {
            Some(copies) => Ok(copies.each(|member| ask(member.backend)).await),
            None => Ok(vec![(0, ask(Arc::clone(&self.vault.backend)).await?)]),
        }
    }

    fn are_enough(&self, stores: usize) -> bool {
        self.vault
            .copies()
            .map_or(stores > 0, |copies| copies.are_enough(stores))
    }

    /// The stores that have this very object.
    ///
    /// ◆ Fails if any store has another one under its name. Some stores would replace it, although other points rely on it.
    async fn stores_with(&self, name: &str, object: &Bytes) -> Admitted<BTreeSet<u16>> {
        let found = self.ask_stores(|store| async move { existing(store.as_ref(), name, object).await });
        let found = found.await.doing(|| format!("look for {name}"))?;
        if found.iter().any(|(_, found)| *found == Existing::Other) {
            return Err(AdmissionError::Refused("another object has its name"));
        }
        let same = found.into_iter().filter(|(_, found)| *found == Existing::Same);
        Ok(same.map(|(store, _)| store).collect())
    }

    /// Puts an object into all written stores, and returns those that have it now.
    pub(super) async fn store(&self, name: &str, object: &Bytes) -> Admitted<Vec<u16>> {
        self.store_in(name, object, |_| true).await
    }

    async fn store_in(&self, name: &str, object: &Bytes, gets: impl Fn(u16) -> bool + Sync) -> Admitted<Vec<u16>> {
        let having = self.stores_with(name, object).await?;
        let put = |number: u16, store: Arc<dyn Backend>| {
            let is_due = gets(number) && !having.contains(&number);
            async move {
                match is_due {
                    true => put(store.as_ref(), name, object).await,
                    false => Ok(()),
                }
            }
        };
        let mut stores = match self.vault.copies() {
            Some(copies) => {
                let putting = copies.put_in_each(name, |member: Member| put(member.number, member.backend));
                putting.await.map_err(Error::from)?
            }
            None => {
                put(0, Arc::clone(&self.vault.backend))
                    .await
                    .doing(|| format!("put {name}"))?;
                vec![0]
            }
        };
        stores.retain(|store| gets(*store));
        Ok(stores)
    }

    /// Stores the manifest of a point that has passed [`Self::check_point`].
    ///
    /// ◆ Only stores with all of the point's data get it. Other gateways may have left a store out, so the stores themselves are asked.
    pub async fn admit_manifest(
        &self,
        (point, object): (&Manifest, &Bytes),
        parent: Option<&Manifest>,
        needed: &NeededPacks,
    ) -> Admitted<()> {
        let name = point.object_name();
        let Some(copies) = self.vault.copies() else {
            return self.store(&name, object).await.map(drop);
        };
        let mut whole = copies.holding(&needed.all).await;
        if let Some(parent) = &parent.filter(|_| needed.inherits).map(Manifest::object_name) {
            let found = copies.each(|member| async move {
                match member.backend.length(parent).await {
                    Err(BackendError::NotFound(..)) => Ok(false),
                    found => Ok(found.map(|_| true)?),
                }
            });
            let found = found.await;
            whole.retain(|store| found.contains(&(*store, true)));
        }
        if !copies.are_enough(whole.len()) {
            return Err(too_few(&name));
        }
        let stores = self.store_in(&name, object, |store| whole.contains(&store)).await?;
        match copies.are_enough(stores.len()) {
            true => Ok(()),
            false => Err(too_few(&name)),
        }
    }

    /// Finds out which stores have these admitted points, and what the other stores must copy.
    pub async fn stored_points(&self, points: &[(&Manifest, &Bytes, &NeededPacks)]) -> Admitted<StoredPoints> {
        let (mut whole_in, mut packs) = (None::<BTreeSet<u16>>, BTreeSet::new());
        for (point, object, needed) in points {
            let name = point.object_name();
            let having = self.stores_with(&name, object).await?;
            let whole = whole_in.get_or_insert_with(|| having.clone());
            whole.retain(|store| having.contains(store));
            if !self.are_enough(whole.len()) {
                return Err(too_few(&name));
            }
            packs.extend(&needed.all);
        }
        let mut own: BTreeMap<Writer, u32> = BTreeMap::new();
        let mut bytes = points.iter().map(|(_, object, _)| object.len() as u64).sum();
        for pack in packs.iter().filter(|pack: &&PackId| self.is_own(pack.writer)) {
            // A part counts its packs from 0 without a gap. Those after a gap are listed one by one.
            let count = own.entry(pack.writer).or_default();
            *count += u32::from(*count == pack.seq);
            bytes += match self.footers.peek(*pack) {
                Some(contents) => contents.length,
                None => self
                    .vault
                    .backend
                    .length(&names::pack(*pack))
                    .await
                    .map_err(Error::from)?,
            };
        }
        packs.retain(|pack| own.get(&pack.writer).is_none_or(|count| pack.seq >= *count));
        let mut parts = Vec::with_capacity(own.len());
        for (writer, packs) in own {
            let (segments, length) = self.segments_of(writer).await?;
            bytes += length;
            parts.push(WriterOutput {
                writer,
                packs,
                segments,
            });
        }
        let placed = self.vault.copies().map(|_| AttemptPlacement {
            whole_in: whole_in.unwrap_or_default(),
            parts,
            relies: PackRun::covering(packs),
        });
        Ok(StoredPoints { placed, bytes })
    }

    /// How many index segments a writer has stored without a gap, and the bytes of all.
    async fn segments_of(&self, writer: Writer) -> Result<(u32, u64)> {
        let folder = format!("{}{writer}/", names::INDEX);
        let mut listing = self.vault.backend.list(&folder);
        let mut lengths = BTreeMap::new();
        while let Some(object) = listing.try_next().await.doing(|| format!("list {folder}"))? {
            lengths.extend(names::parse_index_segment(&object.name).map(|id| (id.seq, object.length)));
        }
        let count = (0..).find(|seq| !lengths.contains_key(seq)).unwrap_or(0);
        Ok((count, lengths.values().sum()))
    }
}
