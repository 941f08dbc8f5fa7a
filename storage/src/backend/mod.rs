//! Object stores, as the rest of the crate uses them.
//!
//! An object is created once and completely, and never renamed. Only damage is overwritten. Read [`Backend`], then
//! `open` (from a URL to a store), `file` and `object` (the real stores). `remote`, `renewal`, `answer` and `tls` are
//! parts of `object`. The wrappers are `metered`, `flight` and `retry`, and `copies` makes one of several. `relay` reads a store that
//! only others reach. Each store applies the limits of jobs ([`crate::throttle`]) in its own way: `file`, `transport`, `paced`.
//! [`faulty`], [`forgetful`], [`far`] and [`conformance`] are for tests, also in other crates.

pub mod conformance;
pub mod far;
pub mod faulty;
pub mod forgetful;

mod answer;
mod copies;
mod file;
mod flight;
mod listing;
mod memory;
mod metered;
mod object;
mod open;
mod paced;
mod probe;
mod random;
mod reason;
mod relay;
mod remote;
mod renewal;
mod retry;
mod tls;
mod transport;

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use tresor_vocabulary::failure::Kind;

pub use copies::{Copies, Harm, KnownPacks, Member, PackRun, PartPut, Placed};
pub use file::FileBackend;
pub use flight::{Bounded, FlightBounds};
pub use memory::Memory;
pub use metered::{Counters, Lifecycle, Metered, Times, Traffic};
pub use object::ObjectBackend;
pub use open::{OpenStore, Secret, StoreConfig, open};
pub use paced::Paced;
pub use probe::{Abilities, probe};
pub use reason::Reason;
pub use relay::{Pieces, Relay, Wanted};
pub use renewal::Renewal;
pub use retry::{RetryPolicy, Retrying, plan_retry};

/// One object of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// Its name, from the vault's root.
    pub name: String,
    /// Its length, bytes.
    pub length: u64,
}

/// Why a store did not do what it should. Most variants have three parts: the action (`put`, `read`, …), the object or prefix, and the store's words.
#[derive(Debug, thiserror::Error)]
pub enum BackendError {
    /// There is no such object.
    #[error("object {0} not found")]
    NotFound(String),
    /// A store that did not answer may have the object, and the others do not. Only a vault with several stores says this.
    #[error("object {0} may be in a store that does not answer")]
    Unseen(String, #[source] Cause),
    /// A create-only put met an object of that name.
    #[error("object {0} exists")]
    Exists(String),
    /// The object ends before the range does, which ends at that byte.
    #[error("object {0} is shorter than byte {1}")]
    Range(String, u64),
    /// The object is larger than the caller takes: its length, and the bound.
    #[error("object {0} has {1} bytes, but the limit is {2}")]
    TooLarge(String, u64, u64),
    /// No permission (401, 403, EACCES, EPERM, EROFS).
    #[error("the store gives no permission to {0} {1}")]
    Denied(&'static str, String, #[source] Cause),
    /// No space (ENOSPC, EDQUOT, 507).
    #[error("the store is full: could not {0} {1}")]
    Full(&'static str, String, #[source] Cause),
    /// Time-out, throttling, 5xx, a broken connection: may work later.
    #[error("the store failed to {0} {1}")]
    Unavailable(&'static str, String, #[source] Cause),
    /// Anything that will not work as asked (a missing bucket, a bad endpoint, a malformed answer).
    #[error("the store refused to {0} {1}")]
    Refused(&'static str, String, #[source] Cause),
    /// The folder of a store is not there. A disk may be mounted later, or on another machine.
    #[error("store {0}: the folder does not exist; check that its disk is mounted")]
    NoFolder(String),
    /// The URL or the configuration of that store is wrong, and why.
    #[error("store {0}: {1}")]
    Configuration(String, String),
}

/// What a store said.
pub(crate) type Cause = Box<dyn std::error::Error + Send + Sync>;

impl BackendError {
    pub(crate) fn refused(operation: &'static str, name: impl Into<String>, source: impl Into<Cause>) -> Self {
        Self::Refused(operation, name.into(), source.into())
    }

    pub(crate) fn unavailable(operation: &'static str, name: impl Into<String>, source: impl Into<Cause>) -> Self {
        Self::Unavailable(operation, name.into(), source.into())
    }

    /// Refuses an object that is longer than the caller takes.
    pub(crate) fn check_length(name: &str, length: u64, max: usize) -> Result<(), Self> {
        if length <= max as u64 {
            return Ok(());
        }
        Err(Self::TooLarge(name.into(), length, max as u64))
    }

    /// What helps.
    pub fn kind(&self) -> Kind {
        match self {
            Self::NotFound(..) | Self::NoFolder(..) => Kind::Missing,
            // Names are never used twice. So this is a defect or a repeated put, and the caller decides which.
            Self::Exists(..) => Kind::Invalid,
            Self::Range(..) | Self::TooLarge(..) => Kind::Corrupt,
            Self::Denied(..) => Kind::Denied,
            Self::Full(..) => Kind::Full,
            Self::Unavailable(..) | Self::Unseen(..) => Kind::Retry,
            Self::Refused(..) | Self::Configuration(..) => Kind::Invalid,
        }
    }
}

/// A store of write-once objects.
///
/// Names start at the vault's root, and have letters, digits, `-`, `.` and `/`. Many tasks may call all methods at the same time,
/// and may drop their futures. A dropped put may or may not have happened, and leaves nothing else that a reader could see.
#[async_trait]
pub trait Backend: Send + Sync + 'static {
    /// Creates the object, durable when this returns.
    ///
    /// The buffers are put as one object; they are not copied.
    ///
    /// # Errors
    /// [`BackendError::Exists`] when the name is taken (where the store can tell); others by cause.
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError>;

    /// Puts an object, also over one of the same name: readers find the old one or the new one. Only [`crate::copy`] may do this, to mend what is damaged.
    ///
    /// # Errors
    /// [`BackendError::Refused`] if the store has no such call; others by cause.
    async fn overwrite(&self, name: &str, _: &[Bytes]) -> Result<(), BackendError> {
        Err(BackendError::refused("overwrite", name, "the store keeps what it has"))
    }

    /// Reads a whole object of at most `max` bytes.
    ///
    /// # Errors
    /// [`BackendError::TooLarge`] without having read the object; others by cause.
    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError>;

    /// Reads exactly `range`.
    ///
    /// # Errors
    /// [`BackendError::Range`] when the object is shorter.
    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError>;

    /// The object's length.
    async fn length(&self, name: &str) -> Result<u64, BackendError>;

    /// Lists what lies below `prefix` (which ends with `/`), recursively, in no order. An empty or absent folder lists nothing.
    ///
    /// Foreign names that no other method would accept, such as `.DS_Store`, are left out.
    fn list(&self, prefix: &str) -> BoxStream<'_, Result<Listed, BackendError>>;

    /// Deletes an object; one that is not there is deleted already.
    async fn delete(&self, name: &str) -> Result<(), BackendError>;

    /// How many objects one request can delete.
    fn deletes_at_once(&self) -> usize {
        1
    }

    /// Deletes objects in any order, with as few requests as the store allows.
    ///
    /// # Errors
    /// The first one. Then any of the objects may be left. If the store refuses, [`Self::delete`] tells for each object whether that is the reason.
    async fn delete_many(&self, names: &[String]) -> Result<(), BackendError> {
        delete_each(self, names).await
    }
}

/// Objects that are deleted at the same time, each with a request of its own.
const DELETES_IN_FLIGHT: usize = 16;

/// Deletes objects one by one.
async fn delete_each<B: Backend + ?Sized>(backend: &B, names: &[String]) -> Result<(), BackendError> {
    let deletes: Vec<_> = names.iter().map(|name| backend.delete(name)).collect();
    let mut deletes = futures::stream::iter(deletes).buffer_unordered(DELETES_IN_FLIGHT);
    while deletes.try_next().await?.is_some() {}
    Ok(())
}

#[async_trait]
impl<B: Backend + ?Sized> Backend for Arc<B> {
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        (**self).create(name, buffers).await
    }

    async fn overwrite(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        (**self).overwrite(name, buffers).await
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        (**self).read(name, max).await
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        (**self).read_range(name, range).await
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        (**self).length(name).await
    }

    fn list(&self, prefix: &str) -> BoxStream<'_, Result<Listed, BackendError>> {
        (**self).list(prefix)
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        (**self).delete(name).await
    }

    fn deletes_at_once(&self) -> usize {
        (**self).deletes_at_once()
    }

    async fn delete_many(&self, names: &[String]) -> Result<(), BackendError> {
        (**self).delete_many(names).await
    }
}

/// Deletes what takes space and does no harm. Answers whether the store let it: some keep everything for a time, and some credentials may not delete.
///
/// # Errors
/// By cause, but for a refusal.
pub async fn delete_if_allowed(backend: &dyn Backend, name: &str) -> Result<bool, BackendError> {
    match backend.delete(name).await {
        Ok(()) => Ok(true),
        Err(BackendError::Denied(..) | BackendError::Refused(..)) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Longest name of an object. With a prefix of the same length it has less than the 1024 bytes that S3 and Azure accept.
const NAME_MAX: usize = 512;
/// Longest part of a name between slashes: what file systems take.
const PART_MAX: usize = 255;

/// Refuses names that a store could read differently from what was meant: an empty part, `..`, other characters.
///
/// The first thing every store does with a name: nothing else stands between a name and a path.
fn check_name(operation: &'static str, name: &str) -> Result<(), BackendError> {
    match is_name(name) {
        true => Ok(()),
        false => Err(BackendError::refused(operation, name, "not a name of an object")),
    }
}

fn is_name(name: &str) -> bool {
    let fits = |part: &str| {
        !part.is_empty()
            && part.len() <= PART_MAX
            && part != "."
            && part != ".."
            && part
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'.')
    };
    name.len() <= NAME_MAX && name.split('/').all(fits)
}

/// As [`check_name`] for a prefix: empty for all, else a name and a slash.
fn check_prefix(prefix: &str) -> Result<(), BackendError> {
    match prefix.strip_suffix('/') {
        Some(folder) => check_name("list", folder),
        None if prefix.is_empty() => Ok(()),
        None => Err(BackendError::refused("list", prefix, "a prefix ends with a slash")),
    }
}

/// The length of a range, in memory.
fn range_length(name: &str, range: &Range<u64>) -> Result<usize, BackendError> {
    range
        .end
        .checked_sub(range.start)
        .and_then(|length| usize::try_from(length).ok())
        .ok_or_else(|| BackendError::refused("read", name, format!("{}..{} is not a range", range.start, range.end)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_leave_the_vault_are_refused() {
        for bad in [
            "", "/", "a/", "/a", "a//b", ".", "..", "a/../b", "a/./b", "a b", "a#1", "a\0", "ä", "a%2e",
        ] {
            assert!(check_name("put", bad).is_err(), "{bad:?} was taken");
        }
        assert!(check_name("put", &"a/".repeat(300)).is_err());
        assert!(check_name("put", &"a".repeat(256)).is_err());
        for good in ["a", "vault.pb", "packs/0f/12-34-ab/00000001", "...", "a-b.c/-"] {
            assert!(check_name("put", good).is_ok(), "{good:?} was refused");
        }
    }

    #[test]
    fn a_prefix_ends_with_a_slash() {
        assert!(check_prefix("").is_ok());
        assert!(check_prefix("packs/").is_ok());
        for bad in ["packs", "/", "../", "packs//"] {
            assert!(check_prefix(bad).is_err(), "{bad:?} was taken");
        }
    }
}
