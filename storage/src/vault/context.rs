//! An open vault: its stores and its keys.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::VaultId;

use super::metadata_cache::{CacheUse, MetadataCache};
use super::piece_source::PieceSource;
use crate::backend::{Backend, BackendError, Copies, DamageReports, ListedObject, Member, PackDamage};
use crate::bounds::PACK_MAX;
use crate::chunk::{Cutter, Fingerprinter, IdKeys, Profile};
use crate::error::{ErrorContext, Result};
use crate::ids::PackId;
use crate::keys::{Key, KeyError, Keyring};
use crate::pack::{Footer, PackShape, read_footer};
use crate::tasks::finished;

/// An open vault, shared by all its readers and writers.
pub struct Vault {
    /// The id from the vault's header.
    pub id: VaultId,
    /// The chunking profile for its disks.
    pub profile: Profile,
    /// Its store, or one backend over all its replicas.
    pub backend: Arc<dyn Backend>,
    /// The keys that were unlocked; a key ring may lack some.
    pub keyring: Keyring,
    /// The keys that compute content ids.
    pub ids: IdKeys,
    copies: Option<Arc<Copies>>,
    damage: DamageReports,
    /// The number under which readers of a single store report its damage. `None`: they report nothing.
    store: Option<u16>,
    /// The store that a verify reads alone.
    verified_store: Option<u16>,
    /// The first data loss that a caller met and worked around.
    loss: Arc<Mutex<Option<String>>>,
    pub(super) cache: Option<CacheUse>,
    piece_source: Option<Arc<dyn PieceSource>>,
}

impl std::fmt::Debug for Vault {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Vault")
            .field("id", &self.id)
            .field("profile", &self.profile)
            .finish_non_exhaustive()
    }
}

impl Vault {
    /// Creates a handle for a vault with one store.
    pub fn new(id: VaultId, profile: Profile, backend: Arc<dyn Backend>, keyring: Keyring) -> Self {
        let ids = IdKeys::new(&keyring);
        Self {
            id,
            profile,
            backend,
            keyring,
            ids,
            copies: None,
            damage: DamageReports::default(),
            store: Some(0),
            verified_store: None,
            loss: Arc::default(),
            cache: None,
            piece_source: None,
        }
    }

    /// The same vault, for a process that may read no pack. Its readers get their pieces from `source`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_piece_source(self, source: Arc<dyn PieceSource>) -> Self {
        let piece_source = Some(source);
        Self { piece_source, ..self }
    }

    pub(crate) fn piece_source(&self) -> Option<&Arc<dyn PieceSource>> {
        self.piece_source.as_ref()
    }

    /// The same vault, which adds the recipes that it writes to a cache.
    #[doc(hidden)]
    #[must_use]
    pub fn with_cache(self, cache: Arc<dyn MetadataCache>) -> Self {
        let cache = Some(CacheUse { cache, is_read: false });
        Self { cache, ..self }
    }

    /// The same vault, which reads metadata from its cache where it can. ◆ Such a read does not show that the store's copy is intact.
    #[doc(hidden)]
    #[must_use]
    pub fn through_cache(vault: &Arc<Self>) -> Arc<Self> {
        let Some(usage) = vault.cache.clone() else {
            return Arc::clone(vault);
        };
        Arc::new(Self {
            copies: vault.copies.clone(),
            store: vault.store,
            verified_store: vault.verified_store,
            cache: Some(CacheUse { is_read: true, ..usage }),
            ..vault.in_store(Arc::clone(&vault.backend))
        })
    }

    /// The same vault, with all I/O going through the replica set `copies`.
    #[must_use]
    pub fn in_copies(self, copies: Arc<Copies>) -> Self {
        Self {
            backend: Arc::clone(&copies) as _,
            damage: copies.damage.clone(),
            store: None,
            copies: Some(copies),
            ..self
        }
    }

    /// The replica set, if the vault has several stores.
    pub fn copies(&self) -> Option<&Arc<Copies>> {
        self.copies.as_ref()
    }

    /// The same vault, restricted to one store.
    #[must_use]
    pub fn in_store(&self, backend: Arc<dyn Backend>) -> Self {
        let mut members = self.copies.iter().flat_map(|copies| copies.members());
        let store = members
            .find(|member| Arc::ptr_eq(&member.backend, &backend))
            .map(|member| member.number);
        Self {
            id: self.id,
            profile: self.profile,
            backend,
            keyring: self.keyring.clone(),
            ids: self.ids.clone(),
            copies: None,
            damage: self.damage.clone(),
            store,
            verified_store: None,
            loss: Arc::clone(&self.loss),
            cache: self.cache.clone(),
            piece_source: self.piece_source.clone(),
        }
    }

    /// The vault for a verify, which reports its own findings, and may repair them first. Damage that another store hides from it is still collected.
    pub(crate) fn for_verify(self: Arc<Self>) -> Arc<Self> {
        match self.store {
            Some(_) => Arc::new(Self {
                store: None,
                verified_store: self.store,
                ..self.in_store(Arc::clone(&self.backend))
            }),
            None => self,
        }
    }

    /// The corruption that readers have met in any store of this vault.
    #[doc(hidden)]
    pub fn damage_met(&self) -> Vec<PackDamage> {
        self.damage.all()
    }

    /// For each store, a manifest that readers have found corrupt there, and intact in another.
    #[doc(hidden)]
    pub fn corrupt_manifests(&self) -> BTreeMap<u16, String> {
        self.damage.manifests()
    }

    /// For each of several stores, a pack that it has denied to a reader. It still has neither that pack nor a redirect, and another store has the pack.
    #[doc(hidden)]
    pub async fn missing_packs(&self) -> BTreeMap<u16, PackId> {
        let mut missing = BTreeMap::new();
        let Some(copies) = &self.copies else { return missing };
        for (store, pack) in self.damage.denied() {
            let Some(member) = copies.member(store).filter(|_| !missing.contains_key(&store)) else {
                continue;
            };
            let (name, redirect) = (super::names::pack(pack), super::names::moved(pack));
            let is_absent = |length| matches!(length, Err(BackendError::NotFound(..)));
            if is_absent(member.backend.length(&name).await)
                && is_absent(member.backend.length(&redirect).await)
                && self.backend.length(&name).await.is_ok()
            {
                missing.insert(store, pack);
            }
        }
        missing
    }

    /// Reads a whole pack, and checks its checksums.
    #[doc(hidden)]
    pub async fn check_pack(&self, pack: PackId) -> Result<()> {
        let vault = self.id;
        let read = |backend: Arc<dyn Backend>| async move {
            let bytes = backend.read(&super::names::pack(pack), PACK_MAX).await?;
            let check = tresor_runtime::spawn_blocking(move || PackShape::check(vault, pack, &bytes).map(drop));
            Ok(finished(check.await).ok_or(super::VaultError::Stopped)??)
        };
        self.read_sound((pack, None), PACK_MAX as u64, read).await
    }

    /// Collects damage that a reader of one store has met, and that its caller will not see. `None`: its frame is unknown.
    pub(super) fn note_passed_damage(&self, pack: PackId, frame: Option<u32>) {
        if let Some(store) = self.verified_store.or(self.store) {
            self.damage.add(PackDamage { store, pack, frame });
        }
    }

    /// Records an error that the caller works around, if it means that the store has lost data.
    pub fn note_loss(&self, object: &str, error: &crate::Error) {
        if error.is_lost() {
            let mut loss = self.loss.lock().unwrap_or_else(PoisonError::into_inner);
            loss.get_or_insert_with(|| format!("{object}: {}", tresor_vocabulary::causes::chain(error)));
        }
    }

    /// Takes the first recorded loss. The job reports it, so that a verify finds the damaged points.
    pub fn take_loss(&self) -> Option<String> {
        self.loss.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// The same vault, restricted to its main store. That store has all unreplicated objects, and garbage collection deletes there.
    #[must_use]
    pub fn in_main(vault: &Arc<Self>) -> Arc<Self> {
        match &vault.copies {
            None => Arc::clone(vault),
            Some(copies) => Arc::new(vault.in_store(Arc::clone(&copies.main().backend))),
        }
    }

    /// The store that garbage collection writes to. Only its listing proves that an object is missing.
    pub(crate) fn main_store(&self) -> &dyn Backend {
        match &self.copies {
            None => self.backend.as_ref(),
            Some(copies) => copies.main().backend.as_ref(),
        }
    }

    /// Lists a large folder in each store in turn. `each` gets a name once per store that has it.
    /// Returns whether all stores answered, and fails if none did.
    pub(crate) async fn list_each(&self, folder: &str, mut each: impl FnMut(ListedObject) + Send) -> Result<bool> {
        let stores: Vec<&dyn Backend> = match &self.copies {
            None => vec![self.backend.as_ref()],
            Some(copies) => copies.members().iter().map(|member| member.backend.as_ref()).collect(),
        };
        let (mut has_answer, mut why) = (false, None);
        for store in stores {
            let mut note = |listed| {
                each(listed);
                true
            };
            match super::listing::visit(store, folder, &mut note).await {
                Ok(()) => has_answer = true,
                Err(error) => why = Some(error),
            }
        }
        match why {
            Some(error) if !has_answer => Err(error).doing(|| format!("list {folder}")),
            why => Ok(why.is_none()),
        }
    }

    /// Reads a small object of at most `max` bytes, and opens it. If that fails with one store's copy, tries the next store.
    pub async fn read_small<T>(&self, name: &str, max: usize, open: impl Fn(&Bytes) -> Result<T> + Sync) -> Result<T> {
        if let Some(object) = self.cached_object(name).await.and_then(|bytes| open(&bytes).ok()) {
            return Ok(object);
        }
        let open = |bytes: &Bytes| Ok((open(bytes)?, bytes.clone()));
        let (object, bytes) = self.read_small_in_store(name, max, open).await?;
        self.cache_read(name, 0, &bytes).await;
        Ok(object)
    }

    async fn read_small_in_store<T>(
        &self,
        name: &str,
        max: usize,
        open: impl Fn(&Bytes) -> Result<T> + Sync,
    ) -> Result<T> {
        let read = |backend: Arc<dyn Backend>| {
            let open = &open;
            async move { open(&backend.read(name, max).await?) }
        };
        let Some(copies) = &self.copies else {
            return read(Arc::clone(&self.backend)).await;
        };
        let (read, corrupt_in) = (&read, &Mutex::new(Vec::new()));
        let is_corrupt = |answer: &Result<T>| answer.as_ref().is_err_and(|error| error.kind() == Kind::Corrupt);
        let read_member = |member: Member| async move {
            match read(Arc::clone(&member.backend)).await {
                // Damage to the other small objects only warns, or waits for the scrub.
                first if is_corrupt(&first) && name.starts_with(super::names::POINTS) => {}
                first => return first,
            }
            let second = read(member.backend).await;
            if is_corrupt(&second) {
                corrupt_in
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .push(member.number);
            }
            second
        };
        // The caller gets the error if no store has the object. Otherwise a replica would hide the damage.
        let object = copies.nearest(name, 0, read_member).await?;
        for store in corrupt_in.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            self.damage.add_manifest(*store, name);
        }
        Ok(object)
    }

    /// Reads from a pack, or from the frame at that offset. If one store's copy is damaged, tries the next. `bytes` is the transfer size.
    pub(crate) async fn read_sound<T, R>(
        &self,
        (pack, frame): (PackId, Option<u32>),
        bytes: u64,
        read: impl Fn(Arc<dyn Backend>) -> R + Sync,
    ) -> Result<T>
    where
        R: Future<Output = Result<T>> + Send,
    {
        let read_here = || read(Arc::clone(&self.backend));
        match (&self.copies, self.store) {
            (Some(copies), _) => copies.sound((pack, frame), bytes, &read).await,
            (None, Some(store)) => self.damage.read(PackDamage { store, pack, frame }, read_here).await,
            (None, None) => read_here().await,
        }
    }

    /// Reads a pack's footer as [`read_footer`] does, from the nearest store that has it undamaged.
    pub async fn footer(&self, pack: PackId, length: Option<u64>) -> Result<(u64, Footer, Bytes)> {
        // A listing may report the length of a truncated copy.
        let length = length.filter(|_| self.copies.is_none());
        let read = |backend: Arc<dyn Backend>| async move {
            read_footer(backend.as_ref(), &self.keyring, self.id, pack, length).await
        };
        // No restore needs a footer. If no store can repair it, a report would call the whole pack lost, until a verify narrows that again.
        match &self.copies {
            Some(copies) => copies.sound_if_repairable(pack, read).await,
            None => read(Arc::clone(&self.backend)).await,
        }
    }

    /// The chunker for its disks. Fails if the key ring is read-only.
    pub fn cutter(&self) -> Result<Cutter, KeyError> {
        Ok(Cutter::new(self.profile, self.cut_key()?))
    }

    /// The fingerprinter for segments. Fails if the key ring is read-only.
    pub fn fingerprinter(&self) -> Result<Fingerprinter, KeyError> {
        Ok(Fingerprinter::new(self.cut_key()?))
    }

    fn cut_key(&self) -> Result<&Key, KeyError> {
        let cut = self.keyring.cut.as_ref();
        cut.ok_or(KeyError::NotAllowed("write backups"))
    }
}
