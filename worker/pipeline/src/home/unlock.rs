//! Finds the secret that opens a vault, in a fixed order.

use tresor_storage::Error;
use tresor_storage::backend::Backend;
use tresor_storage::keys::{KeyError, KeyFile, KeySlotKind, ObjectHash, OpenedKeys, Unlock, names_slot_kind};
use tresor_storage::vault::revisions::{Revisions, open_keys_in, open_with_any, read_revisions};
use tresor_storage::vault::spares::{Spare, read_header_and_keys};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::VaultId;
use tresor_worker_host::blocking::blocking;
use zeroize::Zeroizing;

use super::open::OpenVault;
use super::stores::Stores;
use super::{Home, HomeError, VaultEntry};
use crate::control::ControlError;
use crate::error::cause;

/// A source of secrets other than the home.
pub trait UnlockSource: Send + Sync {
    /// The key file, recovery kit or passphrase file named on the command line or in the environment. If there is one, nothing else is tried.
    /// A file that can be parsed in several ways yields several secrets, which are tried in order.
    fn explicit(&self, vault: VaultId) -> Result<Vec<Unlock>, KeyError>;

    /// Prompts for the passphrase of a vault that has a passphrase slot. May block indefinitely, and returns nothing if no prompt is possible.
    /// Several forms of the passphrase are tried in order.
    fn passphrase(&self, vault: &str) -> Result<Vec<Zeroizing<String>>, KeyError>;

    /// Secrets that depend on the vault's key revisions, such as one that a key manager unwraps. They come after the home's key file. May block.
    fn for_revisions(&self, _: VaultId, _: &Revisions) -> Result<Vec<Unlock>, KeyError> {
        Ok(Vec::new())
    }

    /// Where the secrets come from, for errors: `the passphrase in FILE`. None if they come from no file.
    fn origin(&self) -> Option<String> {
        None
    }
}

/// Uses only the keys in the home.
#[derive(Debug, Clone, Copy, Default)]
pub struct HomeKeys;

impl UnlockSource for HomeKeys {
    fn explicit(&self, _: VaultId) -> Result<Vec<Unlock>, KeyError> {
        Ok(Vec::new())
    }

    fn passphrase(&self, _: &str) -> Result<Vec<Zeroizing<String>>, KeyError> {
        Ok(Vec::new())
    }
}

/// Opens a vault's keys with the explicit secret, else the home's key file, else a key manager, else the passphrase.
/// A damaged or outdated key file is an error, because a passphrase prompt would hide the problem.
pub(super) async fn unlock(
    home: Option<&Home>,
    (backend, mut revisions): (Option<&dyn Backend>, Revisions),
    (vault, name): (VaultId, &str),
    header_hash: &ObjectHash,
    source: &dyn UnlockSource,
) -> Result<(OpenedKeys, Unlock), HomeError> {
    let (found, key_file) = find(home, &revisions, (vault, name), source).await?;
    if let Some(backend) = backend
        && found.iter().any(|unlock| matches!(unlock, Unlock::Passphrase(_)))
    {
        // The keys may have changed while the user typed the passphrase.
        revisions = read_revisions(backend).await?;
    }
    let opened = open_with_any(&revisions, vault, header_hash, &found)
        .await
        .map_err(HomeError::from);
    let (keys, unlock) = opened.map_err(|error| match error {
        // Name the file that held the wrong secret.
        HomeError::Storage(Error::While(_, cause)) if matches!(*cause, Error::Key(KeyError::Wrong(..))) => {
            let origin = key_file.or_else(|| source.origin());
            HomeError::Storage(origin.map_or(*cause, |origin| KeyError::Wrong(origin, vault.to_string()).into()))
        }
        error => error,
    })?;
    for ignored in &keys.ignored {
        tracing::warn!(object = ignored.name, why = %ignored.why, "ignoring a key revision");
    }
    if !keys.conflicts.is_empty() {
        tracing::warn!(generations = ?keys.conflicts, "two key revisions contain different keys for one generation");
    }
    Ok((keys, unlock))
}

/// Installs a new key file that an interrupted command left behind, if the vault trusts it. The old file may no longer open the vault.
/// On error both files stay until the next try.
pub async fn settle_key(home: &Home, entry: &VaultEntry, stores: &dyn Stores) -> Result<(), HomeError> {
    let (id, new) = (entry.id, home.new_key_path(entry.id));
    if !new.exists() {
        return Ok(());
    }
    let locking = home.clone();
    let _lock = match blocking(move || locking.lock_writer(id)).await {
        Ok(lock) => lock,
        // The lock holder is changing the keys, or else the next command retries.
        Err(ControlError::Busy { .. }) => return Ok(()),
        Err(error) => return Err(error.into()),
    };
    if !new.exists() {
        return Ok(());
    }
    let unlock = KeyFile::load_durable(&new, Some(id))?.unlock();
    let store = stores.open(&entry.url, false)?;
    let ((_, header_hash), revisions) = read_header_and_keys(store.backend.as_ref(), &store.url).await?;
    match open_keys_in(revisions, id, &header_hash, &unlock).await {
        Ok(_) => Ok(KeyFile::replace(&new, &home.key_path(id))?),
        // The new key never reached the vault.
        Err(error) if error.kind() == Kind::Denied => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Renames the home's key file if only another secret opens this vault. Otherwise the node would use the file. On error the file stays.
pub async fn set_aside_key(home: &Home, open: &OpenVault) -> Result<(), HomeError> {
    let id = open.vault.id;
    let path = home.key_path(id);
    if !path.exists() {
        return Ok(());
    }
    // A flipped bit in the keys would look like a wrong key file.
    let store = open.vault.backend.as_ref();
    let revisions = match Box::pin(Spare::if_needed(store)).await {
        Some(spare) => spare.revisions(),
        None => read_revisions(store).await?,
    };
    match KeyFile::load(&path, Some(id)) {
        Ok(file) => match open_keys_in(revisions, id, &open.header_hash, &file.unlock()).await {
            // The store can also return `Denied`, which says nothing about the key.
            Err(error) if matches!(cause(&error), Error::Key(error) if error.kind() == Kind::Denied) => {}
            opened => return Ok(opened.map(drop)?),
        },
        Err(KeyError::File(..) | KeyError::Wrong(..)) => {}
        Err(error) => return Err(error.into()),
    }
    // Never delete a key: an old copy of the vault may need it.
    let mut names = (1_u32..).map(|number| path.with_extension(format!("old-{number}")));
    let old = names.find(|old| !old.exists()).expect("few files have such names");
    tracing::warn!(path = %path.display(), old = %old.display(), "the key file does not open its vault any more, so it gets another name");
    Ok(KeyFile::replace(&path, &old)?)
}

/// Returns at least one secret, and the description of the home's key file if that is their source.
async fn find(
    home: Option<&Home>,
    revisions: &Revisions,
    (vault, name): (VaultId, &str),
    source: &dyn UnlockSource,
) -> Result<(Vec<Unlock>, Option<String>), HomeError> {
    let named = source.explicit(vault)?;
    if !named.is_empty() {
        return Ok((named, None));
    }
    let path = home.map(|home| home.key_path(vault));
    if let Some(path) = path.clone().filter(|path| path.exists()) {
        let origin = format!("key file {}", path.display());
        // An interrupted change of the keys may have left the right file beside this one ([`settle_key`]).
        let new = KeyFile::load(&path.with_extension("new"), Some(vault)).ok();
        let file = blocking(move || {
            let file = KeyFile::load(&path, Some(vault)).map_err(Error::from)?;
            if file.open_to_others {
                tracing::warn!(path = %path.display(), "other users can read the key file");
            }
            Ok::<_, Error>(file)
        });
        let files = [Some(file.await?), new].into_iter().flatten();
        return Ok((files.map(|file| file.unlock()).collect(), Some(origin)));
    }
    let managed = source.for_revisions(vault, revisions)?;
    if !managed.is_empty() {
        return Ok((managed, None));
    }
    // Prompt only if the vault has a passphrase slot.
    let given = match names_slot_kind(vault, &revisions.objects, KeySlotKind::Passphrase) {
        true => source.passphrase(name)?,
        false => Vec::new(),
    };
    if given.is_empty() {
        return Err(HomeError::NoKey {
            vault: name.to_owned(),
            path: path.map(|path| path.display().to_string()),
        });
    }
    Ok((given.into_iter().map(Unlock::Passphrase).collect(), None))
}
