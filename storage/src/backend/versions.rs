//! The port for a bucket's object versions and their locks.

use std::collections::BTreeMap;
use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use tresor_vocabulary::lock::{LockPolicy, StoreTime};

use super::BackendError;

/// One version of an object, or a delete marker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    /// The object's name, relative to the vault's root.
    pub name: String,
    /// The store's version id.
    pub id: String,
    /// When it was put.
    pub created: StoreTime,
    /// In bytes.
    pub length: u64,
    /// Plain reads get this version.
    pub is_current: bool,
    /// This is a delete marker, and has no data.
    pub is_marker: bool,
}

/// The lock of a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lock {
    /// In whole seconds.
    pub until: StoreTime,
    /// Privileged users of the store can bypass the lock.
    pub is_governance: bool,
}

impl Lock {
    /// The lock that a policy gives at this time.
    pub fn at(now: StoreTime, policy: LockPolicy) -> Self {
        Self {
            until: now.plus_seconds(policy.distance()),
            is_governance: policy.is_governance,
        }
    }

    /// The weakest lock that is at least as long and as strict as both.
    #[must_use]
    pub fn with(self, other: Self) -> Self {
        Self {
            until: self.until.max(other.until),
            is_governance: self.is_governance && other.is_governance,
        }
    }
}

/// Where a listing continues: the store's markers for the name and the version. The default is the start.
pub type PageToken = [String; 2];

/// A versioned bucket. Implementations retry transient errors.
#[async_trait]
pub trait Versions: Send + Sync + 'static {
    /// The time by the store's clock.
    async fn now(&self) -> Result<StoreTime, BackendError>;

    /// Lists versions whose names start with `prefix`. Pages ascend by name. Of two versions with one date, the newer comes first.
    async fn page(&self, prefix: &str, token: &PageToken) -> Result<(Vec<Version>, Option<PageToken>), BackendError>;

    /// Reads exactly `range` of a version.
    async fn read_version(&self, version: &Version, range: Range<u64>) -> Result<Bytes, BackendError>;

    /// Adds a version. It is locked in the same way as the puts of a backup.
    async fn put_version(&self, name: &str, bytes: Bytes, policy: Option<LockPolicy>) -> Result<(), BackendError>;

    /// Deletes a version permanently. A lock makes this fail with `Denied` or `Refused`.
    async fn delete_version(&self, version: &Version) -> Result<(), BackendError>;

    /// Deletes a locked object by name, as garbage collection does. Returns false if this port cannot do that.
    #[doc(hidden)]
    async fn delete_by_name(&self, _name: &str, _policy: LockPolicy) -> Result<bool, BackendError> {
        Ok(false)
    }

    /// Reads a version's lock, which may have ended.
    async fn lock_of(&self, version: &Version) -> Result<Option<Lock>, BackendError>;

    /// Sets a version's lock. This never weakens a lock, but may fail instead.
    async fn set_lock(&self, version: &Version, lock: Lock) -> Result<(), BackendError>;
}

/// All versions and delete markers of one name.
#[derive(Debug, Clone, Default)]
pub struct History {
    /// The object's name.
    pub name: String,
    /// The oldest first.
    pub entries: Vec<Version>,
}

impl History {
    /// The versions with data, the oldest first.
    pub fn versions(&self) -> impl Iterator<Item = &Version> {
        self.entries.iter().filter(|entry| !entry.is_marker)
    }

    /// The version that plain reads get. `None` if the object is deleted.
    pub fn current(&self) -> Option<&Version> {
        self.versions().find(|version| version.is_current)
    }

    /// Lists the histories of all names that start with `prefix`, in order.
    pub fn list<'a>(store: &'a dyn Versions, prefix: &str) -> BoxStream<'a, Result<Self, BackendError>> {
        let start = (prefix.to_owned(), Some(PageToken::default()), None);
        let pages = stream::try_unfold(start, move |(prefix, token, open)| async move {
            let Some(token) = token else { return Ok(None) };
            let (entries, next) = store.page(&prefix, &token).await?;
            if next.as_ref() == Some(&token) {
                return Err(BackendError::refused(
                    "list",
                    prefix,
                    "the store repeats a page of versions",
                ));
            }
            let mut names: BTreeMap<String, Vec<Version>> = BTreeMap::from_iter(open);
            for entry in entries {
                names.entry(entry.name.clone()).or_default().push(entry);
            }
            // The last name may continue on the next page.
            let open = next.as_ref().and_then(|_| names.pop_last());
            let histories = names.into_iter().map(|(name, mut entries)| {
                entries.reverse();
                entries.sort_by_key(|entry| (entry.is_current, entry.created));
                Ok(Self { name, entries })
            });
            Ok(Some((stream::iter(Vec::from_iter(histories)), (prefix, next, open))))
        });
        pages.try_flatten().boxed()
    }

    /// The history of one name, which may be empty.
    pub async fn of(store: &dyn Versions, name: &str) -> Result<Self, BackendError> {
        let first = Self::list(store, name).try_next().await?;
        Ok(first.filter(|first| first.name == name).unwrap_or_default())
    }
}
