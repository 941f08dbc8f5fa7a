//! Creates and opens vaults.
//!
//! After a crash at any step there is either no vault, or a complete one whose key is safe:
//! 1. Check that there is no `vault.pb`.
//! 2. Check that the store can do what a vault needs.
//! 3. Write key revision 1, read it back, and open it with the secret of each slot. Callers have saved these secrets before.
//!    Concurrently, write the claim, and check that it ranks first.
//! 4. Write `vault.pb`. Without it, the earlier objects mean nothing. A later attempt ignores them, because it draws another vault id.
//!
//! If two processes create a vault at the same URL, the create-only put of `vault.pb` decides. If the store can overwrite
//! objects, `vault.pb` is read back after a delay. A process that finds another header has lost, and deletes its own objects.

use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt as _;
use futures::future::{join4, ready, try_join};
use tresor_vocabulary::ids::{SessionId, VaultId};

use super::claim::{Claimant, ListedClaim, claim_above, list_claims, next_number};
use super::header::{Header, Redundancy, StoreEntry, header_hash};
use super::revisions::{blocking, store_revision};
use super::{VaultError, names};
use crate::backend::{Backend, BackendError, StoreCapabilities, probe};
use crate::bounds::HEADER_MAX;
use crate::error::{ErrorContext, Result};
use crate::ids::{ClusterId, PartId, Writer};
use crate::keys::{Draft, KeyError, Keyring, NewKeySlot, ObjectHash, OpenedKeys, Stamp, Unlock, first_revision};

#[doc(hidden)]
pub use crate::released::vault_create::*;

/// The settings of a new vault.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewVault {
    /// The store's URL, without credentials.
    pub url: String,
    /// Its region label; may be empty.
    pub region: String,
    /// The name of a chunking profile.
    pub profile: String,
    /// Local or geo redundancy.
    pub redundancy: Redundancy,
    /// This host, for the claim.
    pub holder: String,
    /// The creation time: RFC 3339, UTC.
    pub now: String,
    /// The program and its version.
    pub program: String,
    /// The wait for competing writers on a store without create-only puts; [`SETTLING`](super::claim::SETTLING) outside tests.
    pub settle: Duration,
}

/// A vault whose keys are generated, but which has no objects in a store yet.
#[derive(Debug)]
pub struct PreparedVault {
    spec: NewVault,
    vault: VaultId,
    keyring: Keyring,
    slots: Vec<NewKeySlot>,
}

/// The result of creating a vault.
#[derive(Debug)]
pub struct CreatedVault {
    /// The content of `vault.pb`.
    pub header: Header,
    /// The BLAKE3 of `vault.pb`.
    pub header_hash: ObjectHash,
    /// Its keys, as read back.
    pub keys: OpenedKeys,
    /// The vault's first claim, which this process holds.
    pub claim: ListedClaim,
    /// The store's probed capabilities. A missing one deserves a warning.
    pub abilities: StoreCapabilities,
}

impl PreparedVault {
    /// Generates keys for a vault id that the caller chose, so another process can repeat an interrupted attempt. Of several attempts
    /// under one id, the one that wrote `vault.pb` counts. [`delete_strays`](super::revisions::delete_strays) removes the others' leftovers.
    pub fn new(spec: NewVault, vault: VaultId) -> Self {
        Self {
            spec,
            vault,
            keyring: Keyring::generate(),
            slots: Vec::new(),
        }
    }

    /// Adds a slot with all keys. Before this call, its secret must be durable or known to the user.
    pub fn add_slot(&mut self, name: &str, unlock: Unlock) {
        self.slots.push(NewKeySlot::full(name, unlock));
    }

    /// Creates the vault in the store. The future is large, but not on any hot path.
    ///
    /// # Errors
    /// [`VaultError::VaultExists`], [`VaultError::UnfitStore`], [`KeyError::Slot`] if there is no slot or a bad one, and errors of
    /// the store. After an error there is no vault, unless the store did not answer the last put.
    pub async fn publish(self, backend: &dyn Backend) -> Result<CreatedVault> {
        let Self {
            spec,
            vault,
            keyring,
            slots,
        } = self;
        // The store may have high latency, so send these requests concurrently. An existing vault is reported before any other error.
        let (is_free, is_empty, abilities, claims) = join4(
            refuse_existing(backend, &spec.url),
            refuse_remains(backend, &spec.url),
            fit(backend, &spec.url),
            list_claims(backend),
        )
        .await;
        is_free?;
        is_empty?;
        let abilities = abilities?;
        let listed = claims?.listed;

        let cluster = ClusterId::random();
        let header = Header {
            vault,
            profile: spec.profile.clone(),
            stores: vec![StoreEntry {
                url: spec.url.clone(),
                region: spec.region.clone(),
                abilities,
            }],
            redundancy: spec.redundancy,
            created_at: spec.now.clone(),
            created_by: spec.program.clone(),
            first_cluster: cluster,
        };
        let header_bytes = header
            .encode()
            .doing(|| String::from("write down the vault's header"))?;
        let hash = header_hash(&header_bytes);

        let claim = next_number(&listed)?;
        let ours = ListedClaim { number: claim, cluster };
        let stamp = Stamp {
            writer: Writer::new(cluster, SessionId(0), PartId::random()),
            claim,
            now: spec.now.clone(),
        };
        let unlocks: Vec<Unlock> = slots.iter().map(|slot| slot.unlock.clone()).collect();
        let draft = blocking(move || first_revision(vault, hash, &stamp, keyring, &slots)).await?;

        let settle = if abilities.create_only {
            Duration::ZERO
        } else {
            spec.settle
        };
        let claimant = Claimant {
            vault,
            holder: spec.holder,
            now: spec.now,
            program: spec.program,
        };
        let made = async {
            let claiming = claim_above(backend, &claimant, &listed, cluster, settle);
            let (keys, _) = try_join(store_proven(backend, &draft, &unlocks), claiming).await?;
            put_header(backend, &spec.url, header_bytes, abilities, settle).await?;
            Ok(keys)
        };
        match made.await {
            Ok(keys) => Ok(CreatedVault {
                header,
                header_hash: hash,
                keys,
                claim: ours,
                abilities,
            }),
            Err(error) => {
                if matches!(error, crate::Error::Vault(VaultError::VaultExists(..))) {
                    // The other header has won permanently. Our objects are unused, and their names contain our random cluster id.
                    let _ = backend.delete(&ours.object_name()).await;
                    let _ = backend.delete(&draft.object.name).await;
                }
                Err(error)
            }
        }
    }
}

/// Reads the header of the vault at `url`. Returns it with its BLAKE3 hash.
///
/// # Errors
/// [`VaultError::NoVault`] when there is none, [`VaultError::HeaderGone`] if its data are left; those of the store and of [`Header::decode`].
pub async fn open_header(backend: &dyn Backend, url: &str) -> Result<(Header, ObjectHash)> {
    let bytes = match backend.read(names::HEADER, HEADER_MAX).await {
        Ok(bytes) => bytes,
        Err(BackendError::NotFound(..)) => {
            refuse_remains(backend, url).await?;
            return Err(VaultError::NoVault(url.to_owned()).into());
        }
        Err(error) => return Err(error).doing(|| format!("read the header of the vault at {url}")),
    };
    let header = Header::decode(&bytes).doing(|| format!("read the header of the vault at {url}"))?;
    Ok((header, header_hash(&bytes)))
}

/// Whether a folder has an object of a vault. Unknown names do not count.
pub async fn has_objects(backend: &dyn Backend, folder: &str) -> Result<bool> {
    let mut known = backend
        .list(folder)
        .try_filter(|object| ready(names::is_known(&object.name)));
    Ok(known.try_next().await.doing(|| format!("list {folder}"))?.is_some())
}

/// Refuses a store that has vault data but no header. A lifecycle rule deletes the header first, because it is the oldest object.
async fn refuse_remains(backend: &dyn Backend, url: &str) -> Result<()> {
    match try_join(has_objects(backend, names::POINTS), has_objects(backend, names::PACKS)).await? {
        (false, false) => Ok(()),
        _ => Err(VaultError::HeaderGone(url.to_owned()).into()),
    }
}

async fn refuse_existing(backend: &dyn Backend, url: &str) -> Result<()> {
    match backend.length(names::HEADER).await {
        Err(BackendError::NotFound(..)) => Ok(()),
        Ok(_) => Err(exists(backend, url).await.into()),
        Err(error) => Err(error).doing(|| format!("look for a vault at {url}")),
    }
}

/// Builds the error that names the existing vault at `url`.
pub(crate) async fn exists(backend: &dyn Backend, url: &str) -> VaultError {
    let vault = match open_header(backend, url).await {
        Ok((header, _)) => header.vault.to_string(),
        Err(_) => String::from("its header cannot be read"),
    };
    VaultError::VaultExists(url.to_owned(), vault)
}

/// Probes a store's capabilities. Refuses a store that cannot hold a vault.
pub(crate) async fn fit(backend: &dyn Backend, url: &str) -> Result<StoreCapabilities> {
    let abilities = probe(backend)
        .await
        .doing(|| format!("try what the store {url} can do"))?;
    let lacks = match abilities {
        StoreCapabilities { lists_fresh: false, .. } => "it does not list new objects at once",
        StoreCapabilities {
            ranged_reads: false, ..
        } => "it cannot read a part of an object",
        _ => return Ok(abilities),
    };
    Err(VaultError::UnfitStore(url.to_owned(), lacks.to_owned()).into())
}

/// Stores the revision and opens it with every unlock.
async fn store_proven(backend: &dyn Backend, draft: &Draft, unlocks: &[Unlock]) -> Result<OpenedKeys> {
    let mut first = None;
    for unlock in unlocks {
        let opened = store_revision(backend, draft, unlock).await?;
        first.get_or_insert(opened);
    }
    first.ok_or_else(|| KeyError::Slot(String::from("a vault needs a key slot")).into())
}

async fn put_header(
    backend: &dyn Backend,
    url: &str,
    bytes: Bytes,
    abilities: StoreCapabilities,
    settle: Duration,
) -> Result<()> {
    if !abilities.create_only {
        refuse_existing(backend, url).await?;
    }
    match backend.create(names::HEADER, std::slice::from_ref(&bytes)).await {
        Ok(()) => {}
        // This may be our own object, from a put that a wrapper retried.
        Err(BackendError::Exists(..)) => {}
        Err(error) => return Err(error).doing(|| format!("write the header of the vault at {url}")),
    }
    if !settle.is_zero() {
        tokio::time::sleep(settle).await;
    }
    let there = backend
        .read(names::HEADER, HEADER_MAX)
        .await
        .doing(|| String::from("read back the vault's header"))?;
    if there == bytes {
        Ok(())
    } else {
        Err(exists(backend, url).await.into())
    }
}

#[cfg(test)]
#[path = "create_tests.rs"]
mod tests;
