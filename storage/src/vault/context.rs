//! An open vault: its stores and its keys.

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::TryStreamExt as _;
use tresor_vocabulary::ids::VaultId;

use crate::backend::{Backend, Copies, Listed};
use crate::chunk::{Cutter, Fingerprinter, IdKeys, Profile};
use crate::error::{Doing, Result};
use crate::ids::PackId;
use crate::keys::{Key, KeyError, Keyring};
use crate::pack::{Footer, read_footer};

/// An opened vault, shared by all that read and write it.
pub struct Vault {
    /// Its id.
    pub id: VaultId,
    /// How its disks are cut.
    pub profile: Profile,
    /// Its store, or all of its stores as one.
    pub backend: Arc<dyn Backend>,
    /// Its keys, as far as they were given.
    pub keyring: Keyring,
    /// The keys under which content is named.
    pub ids: IdKeys,
    copies: Option<Arc<Copies>>,
    /// The first loss that somebody met and worked around.
    loss: Arc<Mutex<Option<String>>>,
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
    /// Puts one together.
    pub fn new(id: VaultId, profile: Profile, backend: Arc<dyn Backend>, keyring: Keyring) -> Self {
        let ids = IdKeys::new(&keyring);
        Self {
            id,
            profile,
            backend,
            keyring,
            ids,
            copies: None,
            loss: Arc::default(),
        }
    }

    /// The same vault in several stores.
    #[must_use]
    pub fn in_copies(self, copies: Arc<Copies>) -> Self {
        Self {
            backend: Arc::clone(&copies) as _,
            copies: Some(copies),
            ..self
        }
    }

    /// Its stores, if it has several.
    pub fn copies(&self) -> Option<&Arc<Copies>> {
        self.copies.as_ref()
    }

    /// The same vault in one store alone.
    #[must_use]
    pub fn in_store(&self, backend: Arc<dyn Backend>) -> Self {
        Self {
            id: self.id,
            profile: self.profile,
            backend,
            keyring: self.keyring.clone(),
            ids: self.ids.clone(),
            copies: None,
            loss: Arc::clone(&self.loss),
        }
    }

    /// Notes an error that its finder works around, if it means that the store has lost something.
    pub fn note_loss(&self, object: &str, error: &crate::Error) {
        if error.is_lost() {
            let mut loss = self.loss.lock().unwrap_or_else(PoisonError::into_inner);
            loss.get_or_insert_with(|| format!("{object}: {}", tresor_vocabulary::causes::chain(error)));
        }
    }

    /// Takes the first loss that was noted. The job reports it, so that a verify finds the harmed points.
    pub fn take_loss(&self) -> Option<String> {
        self.loss.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// The same vault in its main store alone. There is everything that only one store has, and cycles delete there.
    #[must_use]
    pub fn in_main(vault: &Arc<Self>) -> Arc<Self> {
        match &vault.copies {
            None => Arc::clone(vault),
            Some(copies) => Arc::new(vault.in_store(Arc::clone(&copies.main().backend))),
        }
    }

    /// The store that has what cycles put. Only there something is missing for sure when it is not listed.
    pub(crate) fn main_store(&self) -> &dyn Backend {
        match &self.copies {
            None => self.backend.as_ref(),
            Some(copies) => copies.main().backend.as_ref(),
        }
    }

    /// Lists a large folder, of several stores one after the other. A name comes once for each store that has it. Returns whether all stores have answered.
    ///
    /// # Errors
    /// When no store has.
    pub(crate) async fn list_each(&self, folder: &str, mut each: impl FnMut(Listed) + Send) -> Result<bool> {
        let stores: Vec<&dyn Backend> = match &self.copies {
            None => vec![self.backend.as_ref()],
            Some(copies) => copies.members().iter().map(|member| member.backend.as_ref()).collect(),
        };
        let (mut has_answer, mut why) = (false, None);
        for store in stores {
            let listed = store.list(folder).try_for_each(|listed| {
                each(listed);
                std::future::ready(Ok(()))
            });
            match listed.await {
                Ok(()) => has_answer = true,
                Err(error) => why = Some(error),
            }
        }
        match why {
            Some(error) if !has_answer => Err(error).doing(|| format!("list {folder}")),
            why => Ok(why.is_none()),
        }
    }

    /// Reads a small object of at most `max` bytes, and opens it. If that fails with what one store has, the next one is asked.
    ///
    /// # Errors
    /// Those of the stores and of `open`.
    pub async fn read_small<T>(&self, name: &str, max: usize, open: impl Fn(&Bytes) -> Result<T> + Sync) -> Result<T> {
        let read = |backend: Arc<dyn Backend>| {
            let open = &open;
            async move { open(&backend.read(name, max).await?) }
        };
        match &self.copies {
            None => read(Arc::clone(&self.backend)).await,
            Some(copies) => copies.nearest(name, 0, |member| read(member.backend)).await,
        }
    }

    /// Reads something of a pack, or of the frame at that offset. If one store has it damaged, the next one is asked. `bytes` is how much it has to send.
    pub(crate) async fn read_sound<T, R>(
        &self,
        at: (PackId, Option<u32>),
        bytes: u64,
        read: impl Fn(Arc<dyn Backend>) -> R,
    ) -> Result<T>
    where
        R: Future<Output = Result<T>> + Send,
    {
        match &self.copies {
            None => read(Arc::clone(&self.backend)).await,
            Some(copies) => copies.sound(at, bytes, read).await,
        }
    }

    /// Reads a pack's footer as [`read_footer`] does, from the nearest store that has it undamaged.
    ///
    /// # Errors
    /// Those of [`read_footer`].
    pub async fn footer(&self, pack: PackId, length: Option<u64>) -> Result<(u64, Footer, Bytes)> {
        // A listing may have the length of a copy that was cut.
        let length = length.filter(|_| self.copies.is_none());
        let read = |backend: Arc<dyn Backend>| async move {
            read_footer(backend.as_ref(), &self.keyring, self.id, pack, length).await
        };
        self.read_sound((pack, None), 0, read).await
    }

    /// The cutter for its disks.
    ///
    /// # Errors
    /// When the key ring may only read.
    pub fn cutter(&self) -> Result<Cutter, KeyError> {
        Ok(Cutter::new(self.profile, self.cut_key()?))
    }

    /// Takes fingerprints of segments.
    ///
    /// # Errors
    /// When the key ring may only read.
    pub fn fingerprinter(&self) -> Result<Fingerprinter, KeyError> {
        Ok(Fingerprinter::new(self.cut_key()?))
    }

    fn cut_key(&self) -> Result<&Key, KeyError> {
        let cut = self.keyring.cut.as_ref();
        cut.ok_or(KeyError::NotAllowed("write backups"))
    }
}
