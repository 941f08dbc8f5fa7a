//! Object stores, as the rest of the crate uses them.
//!
//! An object is created once, atomically, and never renamed. Only damaged objects are overwritten.
//! Read [`Backend`], then `open` (from a URL to a store), `file` and `object` (the real stores). `remote`, `renewal`, `response_class` and `tls` are
//! parts of `object`. The wrappers are `metered`, `flight` and `retry`, and `copies` combines several stores. `relay` reads a store through
//! other processes. Each store applies the limits of jobs ([`crate::throttle`]) in its own way: `file`, `transport`, `paced`.
//! [`Versions`] is a second port, for a bucket's versions and locks.
//! The feature `testing` adds `faulty`, `volatile_store`, `high_latency` and `conformance`.

#[cfg(any(test, feature = "testing"))]
pub mod conformance;
#[cfg(any(test, feature = "testing"))]
pub mod faulty;
#[cfg(any(test, feature = "testing"))]
pub mod high_latency;
#[cfg(any(test, feature = "testing"))]
pub mod volatile_store;

mod copies;
mod damage_reports;
mod environment;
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
mod response_class;
mod retry;
mod salvage;
mod tls;
mod transport;
mod version_client;
mod version_dialect;
mod versions;

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::rule::{Rule, holds};

pub use copies::{AttemptPlacement, Copies, KnownPacks, Member, PackDamage, PackRun, WriterOutput};
pub(crate) use damage_reports::DamageReports;
pub use file::FileBackend;
#[doc(hidden)]
pub use file::page_cache::uncached;
pub use flight::{Bounded, FlightBounds};
pub use memory::Memory;
pub use metered::{Counters, Lifecycle, Metered, RequestTimes, Traffic};
pub use object::ObjectBackend;
pub use open::{OpenStore, Secret, StoreConfig, open};
pub use paced::Paced;
pub use probe::{StoreCapabilities, probe};
pub use reason::RefusalCause;
pub use relay::{Relay, RelayRead, RelayedBody};
pub use renewal::Renewal;
pub use retry::{RetryPolicy, Retrying, plan_retry};
pub(crate) use salvage::{salvage, salvage_range};
#[cfg(any(test, feature = "testing"))]
pub use version_dialect::parse_version_listing;
pub use versions::{History, Lock, PageToken, Version, Versions};

#[doc(hidden)]
pub use crate::released::backend::*;

/// One object of a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListedObject {
    /// The object's name, relative to the vault's root.
    pub name: String,
    /// The object's length in bytes.
    pub length: u64,
}

/// Why a store operation failed. Most variants hold the operation (`put`, `read`, …), the object or prefix, and the store's own error.
#[derive(Debug, thiserror::Error)]
pub enum BackendError {
    /// There is no such object.
    #[error("object {0} not found")]
    NotFound(String),
    /// The reachable stores lack the object, but an unreachable one may have it. This occurs only in a vault with several stores.
    #[error("object {0} may be in a store that does not answer")]
    Unseen(String, #[source] Cause),
    /// A create-only put found an existing object of that name.
    #[error("object {0} exists")]
    Exists(String),
    /// The object is shorter than the requested range, which ends at the given byte.
    #[error("object {0} is shorter than byte {1}")]
    Range(String, u64),
    /// The object is larger than the caller accepts: its length, and the limit.
    #[error("object {0} has {1} bytes, but the limit is {2}")]
    TooLarge(String, u64, u64),
    /// No permission (401, 403, EACCES, EPERM, EROFS).
    #[error("the store gives no permission to {0} {1}")]
    Denied(&'static str, String, #[source] Cause),
    /// No space (ENOSPC, EDQUOT, 507).
    #[error("the store is full: could not {0} {1}")]
    Full(&'static str, String, #[source] Cause),
    /// A transient error: a timeout, throttling, 5xx, or a broken connection.
    #[error("the store failed to {0} {1}")]
    Unavailable(&'static str, String, #[source] Cause),
    /// A permanent error, such as a missing bucket, a bad endpoint, or a malformed response.
    #[error("the store refused to {0} {1}")]
    Refused(&'static str, String, #[source] Cause),
    /// The store's directory does not exist. Its disk may be mounted later, or on another host.
    #[error("store {0}: the directory does not exist; check that its disk is mounted")]
    NoFolder(String),
    /// The store's URL or configuration is invalid: the URL, and the reason.
    #[error("store {0}: {1}")]
    Configuration(String, String),
    /// The medium repeatedly fails to read this object, although it reads others. A bad sector does that, and so does bit rot on btrfs or ZFS.
    #[error("the store's disk cannot read object {0}")]
    Unreadable(String, #[source] Cause),
}

pub(crate) type Cause = Box<dyn std::error::Error + Send + Sync>;

impl BackendError {
    pub(crate) fn refused(operation: &'static str, name: impl Into<String>, source: impl Into<Cause>) -> Self {
        Self::Refused(operation, name.into(), source.into())
    }

    pub(crate) fn unavailable(operation: &'static str, name: impl Into<String>, source: impl Into<Cause>) -> Self {
        Self::Unavailable(operation, name.into(), source.into())
    }

    /// Rejects an object that is longer than `max`.
    pub(crate) fn check_length(name: &str, length: u64, max: usize) -> Result<(), Self> {
        if length <= max as u64 {
            return Ok(());
        }
        Err(Self::TooLarge(name.into(), length, max as u64))
    }

    /// Classifies the error by its remedy.
    pub fn kind(&self) -> Kind {
        match self {
            Self::NotFound(..) | Self::NoFolder(..) => Kind::Missing,
            // Names are never used twice. So this is a defect or a repeated put, and the caller decides which.
            Self::Exists(..) => Kind::Invalid,
            Self::Unreadable(..) if !holds(Rule::BadSector) => Kind::Invalid,
            Self::Range(..) | Self::TooLarge(..) | Self::Unreadable(..) => Kind::Corrupt,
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
    /// Creates an object from the concatenated buffers, without copying them. The object is durable when this returns.
    /// Fails with [`BackendError::Exists`] if the name is taken and the store can tell.
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError>;

    /// Creates or atomically replaces an object. Only [`crate::copy`] may do this, to repair damage.
    /// Fails with [`BackendError::Refused`] if the store cannot overwrite.
    async fn overwrite(&self, name: &str, _: &[Bytes]) -> Result<(), BackendError> {
        Err(BackendError::refused("overwrite", name, "the store keeps what it has"))
    }

    /// Reads a whole object. Fails with [`BackendError::TooLarge`], without reading it, if it has more than `max` bytes.
    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError>;

    /// Reads exactly `range`. Fails with [`BackendError::Range`] if the object is shorter.
    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError>;

    /// The object's length.
    async fn length(&self, name: &str) -> Result<u64, BackendError>;

    /// Lists the objects below `prefix` (which ends with `/`), recursively, in no order. An empty or missing directory lists nothing.
    /// Foreign names that no other method would accept, such as `.DS_Store`, are left out.
    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>>;

    /// Deletes an object. Succeeds if the object does not exist.
    async fn delete(&self, name: &str) -> Result<(), BackendError>;

    /// How many objects one request can delete.
    fn deletes_at_once(&self) -> usize {
        1
    }

    /// Deletes objects in any order, with as few requests as the store allows.
    /// Returns the first error, after which any of the objects may remain. After a refusal, [`Self::delete`] shows which objects caused it.
    async fn delete_many(&self, names: &[String]) -> Result<(), BackendError> {
        delete_each(self, names).await
    }
}

/// Concurrent single-object deletes.
const DELETES_IN_FLIGHT: usize = 16;

/// Deletes objects with one request each.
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

    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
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

/// Deletes an object that only wastes space. Returns `false` if the store refuses, as with object lock or credentials that may not delete.
pub async fn delete_if_allowed(backend: &dyn Backend, name: &str) -> Result<bool, BackendError> {
    match backend.delete(name).await {
        Ok(()) => Ok(true),
        Err(BackendError::Denied(..) | BackendError::Refused(..)) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Maximum length of an object name: half of the 1024 bytes that S3 and Azure accept. The other half is for the prefix.
const NAME_MAX: usize = 512;
/// Maximum length of a name's segment between slashes: the limit of file systems.
const PART_MAX: usize = 255;

/// Rejects names that a store could misread: an empty segment, `..`, or other characters.
/// Every store calls this first. It is the only validation before a name becomes a path.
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

/// Like [`check_name`], for a prefix: either empty, or a name and a slash.
fn check_prefix(prefix: &str) -> Result<(), BackendError> {
    match prefix.strip_suffix('/') {
        Some(folder) => check_name("list", folder),
        None if prefix.is_empty() => Ok(()),
        None => Err(BackendError::refused("list", prefix, "a prefix ends with a slash")),
    }
}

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
