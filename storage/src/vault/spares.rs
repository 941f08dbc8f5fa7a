//! A spare is a second copy of the header and of one key revision, in the same store. With it, a vault survives a bad sector in either.
//!
//! ```text
//! spare    BLAKE3 of its name and all that follows 32 · length of the header u32 · header · key revision
//! ```
//!
//! ◆ A spare never brings a removed key back:
//! 1. A key change deletes the older spares before the older revisions. No spare is written until all workers do that.
//! 2. A writer lists the revisions after its put, and deletes a spare that a key change has overtaken.
//! 3. A reader uses no spare beside a newer revision or spare, even if that one is damaged.

use bytes::{Buf as _, Bytes};
use futures::TryStreamExt as _;
use futures::future::try_join;
use tresor_vocabulary::failure::Kind;

use super::create::{has_objects, open_header};
use super::header::{Header, header_hash};
use super::names;
use super::revisions::{Revisions, read_revisions};
use crate::backend::{Backend, BackendError, ListedObject, delete_if_allowed, uncached};
use crate::bounds::{HEADER_MAX, KEY_REVISION_MAX};
use crate::error::{Error, ErrorContext, FormatError, Result};
use crate::ids::Writer;
use crate::keys::{ObjectHash, Revision, RevisionObject};

const WHAT: &str = "spare of header and keys";
/// The checksum and the length of the header.
const PREFIX: usize = 36;
const SPARE_MAX: usize = PREFIX + HEADER_MAX + KEY_REVISION_MAX;

/// A header and a key revision. Opening the revision authenticates both.
#[derive(Debug, Clone)]
pub struct Spare {
    header: Bytes,
    revision: RevisionObject,
}

impl Spare {
    /// Whether damage can cause this kind of error while a vault is opened. A flipped bit also looks like a wrong key or a newer version.
    pub fn may_help(kind: Kind) -> bool {
        kind != Kind::Retry
    }

    /// The spare of a store whose header or newest key revision is damaged. Callers ask after they have failed to open the vault.
    pub async fn if_needed(store: &dyn Backend) -> Option<Self> {
        let spare = Self::read_newest(store).await.ok()??;
        let is_needed = !spare.damaged_originals(store).await.ok()?.is_empty();
        // An earlier version leaves the spare behind when it deletes a vault.
        let has_vault = has_objects(store, names::CLUSTER).await.ok()?;
        if is_needed && has_vault {
            tracing::warn!(
                "the header or the keys of the vault are damaged, so their spare is used; a verify repairs them"
            );
        }
        (is_needed && has_vault).then_some(spare)
    }

    /// Collects the header and a revision with this hash, from their originals or from their spare. `None` if the store has lost both.
    pub async fn of(store: &dyn Backend, revision: &Revision, hash: ObjectHash) -> Result<Option<Self>> {
        let name = revision.object_name();
        let (header, bytes) = try_join(read(store, names::HEADER), read(store, &name)).await?;
        let originals = header.zip(bytes).map(|(header, bytes)| Self {
            header,
            revision: RevisionObject { name, bytes },
        });
        let is_right = |spare: &Self| {
            header_hash(&spare.header) == *revision.header_hash() && blake3::hash(&spare.revision.bytes) == hash
        };
        match originals.filter(is_right) {
            Some(spare) => Ok(Some(spare)),
            None => Ok(Self::read_newest(store).await?.filter(is_right)),
        }
    }

    /// The header, with its BLAKE3 hash.
    pub fn header(&self) -> Result<(Header, ObjectHash)> {
        Ok((Header::decode(&self.header)?, header_hash(&self.header)))
    }

    /// The revision, in place of the objects in `keys/`.
    pub fn revisions(&self) -> Revisions {
        Revisions {
            objects: vec![self.revision.clone()],
            ignored: Vec::new(),
        }
    }

    /// Writes the header and the revision into a new copy of the vault. The header comes last, because it makes the copy a vault.
    pub(crate) async fn write_originals(&self, copy: &dyn Backend) -> Result<()> {
        replace(copy, &self.revision.name, &self.revision.bytes).await?;
        replace(copy, names::HEADER, &self.header).await
    }

    /// Writes this spare, unless the store has it intact. Returns whether it did.
    pub async fn write(&self, store: &dyn Backend) -> Result<bool> {
        let (name, bytes) = (names::spare(&self.revision.name), self.encode());
        let is_needed = read(store, &name).await?.as_ref() != Some(&bytes);
        if is_needed {
            replace(store, &name, &bytes).await?;
        }
        if let Some((newest, _)) = listed(store, names::KEYS).await?.pop() {
            delete_before(store, newest, &header_hash(&self.header)).await?;
        }
        Ok(is_needed)
    }

    /// Overwrites the damaged originals, and returns their names. ◆ The caller must hold the claim in this store.
    pub async fn repair(&self, store: &dyn Backend) -> Result<Vec<String>> {
        let damaged = self.damaged_originals(store).await?;
        // ◆ A key change may have deleted the revision on purpose. It has written a newer one before that.
        if damaged.is_empty() || self.is_outdated(store).await? {
            return Ok(Vec::new());
        }
        for (name, bytes) in &damaged {
            replace(store, name, bytes).await?;
        }
        Ok(damaged.into_iter().map(|(name, _)| name.to_owned()).collect())
    }

    async fn damaged_originals(&self, store: &dyn Backend) -> Result<Vec<(&str, &Bytes)>> {
        let mut damaged = Vec::new();
        for (name, bytes) in [
            (names::HEADER, &self.header),
            (self.revision.name.as_str(), &self.revision.bytes),
        ] {
            if read(store, name).await?.as_ref() != Some(bytes) {
                damaged.push((name, bytes));
            }
        }
        Ok(damaged)
    }

    /// Whether the store has another revision with the same or a higher number.
    async fn is_outdated(&self, store: &dyn Backend) -> Result<bool> {
        let revisions = listed(store, names::KEYS).await?;
        let ours = names::parse_key_revision(&self.revision.name);
        Ok(ours.is_none_or(|ours| revisions.iter().any(|other| *other != ours && other.0 >= ours.0)))
    }

    async fn read_newest(store: &dyn Backend) -> Result<Option<Self>> {
        let Some((number, writer)) = listed(store, names::SPARES).await?.pop() else {
            return Ok(None);
        };
        let name = names::spare(&names::key_revision(number, writer));
        match read(store, &name)
            .await?
            .and_then(|bytes| Self::decode(&name, &bytes).ok())
        {
            Some(spare) if !spare.is_outdated(store).await? => Ok(Some(spare)),
            _ => Ok(None),
        }
    }

    fn encode(&self) -> Bytes {
        let length = (self.header.len() as u32).to_le_bytes();
        let body = [&length[..], &self.header, &self.revision.bytes].concat();
        [&checksum(&names::spare(&self.revision.name), &body)[..], &body]
            .concat()
            .into()
    }

    pub(crate) fn decode(name: &str, bytes: &Bytes) -> Result<Self, FormatError> {
        let (number, writer) = names::parse_spare(name).ok_or(FormatError::Malformed(WHAT, "has another name"))?;
        if bytes.len() < PREFIX || bytes[..32] != checksum(name, &bytes[32..]) {
            return Err(FormatError::Checksum(WHAT));
        }
        let mut rest = bytes.slice(32..);
        let length = rest.get_u32_le() as usize;
        FormatError::check_bound("header in a spare", length, rest.len())?;
        Ok(Self {
            header: rest.split_to(length),
            revision: RevisionObject {
                name: names::key_revision(number, writer),
                bytes: rest,
            },
        })
    }
}

/// Reads the header and the key revisions of a store, from their spare if one of them is damaged.
pub async fn read_header_and_keys(store: &dyn Backend, url: &str) -> Result<((Header, ObjectHash), Revisions)> {
    match Box::pin(Spare::if_needed(store)).await {
        Some(spare) => Ok((spare.header()?, spare.revisions())),
        None => Ok((open_header(store, url).await?, read_revisions(store).await?)),
    }
}

/// Repairs the header with this hash and the newest key revision from their spare. ◆ The caller must hold the claim in this store.
pub async fn repair_originals(store: &dyn Backend, header: &ObjectHash) -> Result<()> {
    match Spare::read_newest(store).await? {
        Some(spare) if header_hash(&spare.header) == *header => spare.repair(store).await.map(drop),
        _ => Ok(()),
    }
}

/// ◆ An old spare may have the store's only intact header. So the header is read, and repaired, before that spare is deleted.
async fn rescue_header(store: &dyn Backend, spare: &str, header: &ObjectHash) -> Result<()> {
    if read(store, names::HEADER)
        .await?
        .is_some_and(|bytes| header_hash(&bytes) == *header)
    {
        return Ok(());
    }
    match read(store, spare)
        .await?
        .and_then(|bytes| Spare::decode(spare, &bytes).ok())
    {
        Some(spare) if header_hash(&spare.header) == *header => replace(store, names::HEADER, &spare.header).await,
        _ => Ok(()),
    }
}

/// Deletes the spares of the revisions before this one. A store that refuses also keeps the old revisions themselves.
pub(super) async fn delete_before(store: &dyn Backend, revision: u32, header: &ObjectHash) -> Result<()> {
    for (number, writer) in listed(store, names::SPARES).await? {
        if number < revision {
            let name = names::spare(&names::key_revision(number, writer));
            Box::pin(rescue_header(store, &name, header)).await?;
            delete_if_allowed(store, &name)
                .await
                .doing(|| format!("delete {name}"))?;
        }
    }
    Ok(())
}

fn checksum(name: &str, body: &[u8]) -> [u8; 32] {
    blake3::Hasher::new()
        .update(name.as_bytes())
        .update(body)
        .finalize()
        .into()
}

/// Whether a store lists the key revision with this name or a newer one, as an original or as a spare.
#[doc(hidden)]
pub async fn lists_revision_since(store: &dyn Backend, name: &str) -> Result<bool> {
    let (originals, spares) = try_join(listed(store, names::KEYS), listed(store, names::SPARES)).await?;
    let mut revisions = originals.into_iter().chain(spares);
    Ok(names::parse_key_revision(name).is_some_and(|ours| revisions.any(|other| other == ours || other.0 > ours.0)))
}

/// The revisions in `keys/` or in `spares/`, the newest last.
async fn listed(store: &dyn Backend, folder: &str) -> Result<Vec<(u32, Writer)>> {
    let objects: Vec<ListedObject> = store
        .list(folder)
        .try_collect()
        .await
        .doing(|| format!("list {folder}"))?;
    let parse =
        |object: &ListedObject| names::parse_key_revision(&object.name).or_else(|| names::parse_spare(&object.name));
    let mut revisions = Vec::from_iter(objects.iter().filter_map(parse));
    revisions.sort_unstable();
    Ok(revisions)
}

/// `None` if the object is missing or has a bad sector.
async fn read(store: &dyn Backend, name: &str) -> Result<Option<Bytes>> {
    match uncached(store.read(name, SPARE_MAX)).await.map_err(Error::from) {
        Err(error) if error.is_lost() => Ok(None),
        read => read.map(Some).doing(|| format!("read {name}")),
    }
}

/// Tries a plain put first, because some stores allow no overwrite.
async fn replace(store: &dyn Backend, name: &str, bytes: &Bytes) -> Result<()> {
    let buffers = std::slice::from_ref(bytes);
    let put = match store.create(name, buffers).await {
        Err(BackendError::Exists(..)) => store.overwrite(name, buffers).await,
        put => put,
    };
    put.doing(|| format!("write {name}"))?;
    match read(store, name).await?.as_ref() == Some(bytes) {
        true => Ok(()),
        false => Err(FormatError::Checksum("object as the store gives it back")).doing(|| format!("write {name}")),
    }
}
