//! A versioned bucket with object lock and a manual clock.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard};

use async_trait::async_trait;
use bytes::Bytes;
use tresor_storage::backend::{BackendError, Lock, PageToken, Version, Versions};
use tresor_storage::locks::is_locked_at_put;
use tresor_vocabulary::lock::{LockPolicy, StoreTime};

/// Short pages split the versions of a name.
const PAGE: usize = 5;

#[derive(Default)]
pub(super) struct Bucket(Mutex<Contents>);

#[derive(Clone, Default)]
pub(super) struct Contents {
    pub(super) now: StoreTime,
    /// By name and id. Ids count down.
    pub(super) versions: BTreeMap<PageToken, (Version, Bytes, Option<Lock>)>,
    pub(super) ignores_locks: bool,
    pub(super) denies_extensions: bool,
    pub(super) extensions: BTreeMap<String, u32>,
    puts: u64,
}

fn key(version: &Version) -> PageToken {
    [version.name.clone(), version.id.clone()]
}

impl Contents {
    /// Without bytes, this adds a delete marker.
    pub(super) fn add(&mut self, name: &str, bytes: Option<Bytes>, policy: Option<LockPolicy>) {
        self.puts += 1;
        let (is_marker, bytes) = (bytes.is_none(), bytes.unwrap_or_default());
        let version = Version {
            name: name.into(),
            id: (u64::MAX - self.puts).to_string(),
            created: self.now,
            length: bytes.len() as u64,
            is_current: false,
            is_marker,
        };
        let lock = policy
            .filter(|_| is_locked_at_put(name) && !self.ignores_locks)
            .map(|policy| Lock::at(self.now, policy));
        self.versions.insert(key(&version), (version, bytes, lock));
    }
}

impl Bucket {
    pub(super) fn contents(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap()
    }
}

#[async_trait]
impl Versions for Bucket {
    async fn now(&self) -> Result<StoreTime, BackendError> {
        Ok(self.contents().now)
    }

    async fn page(&self, prefix: &str, token: &PageToken) -> Result<(Vec<Version>, Option<PageToken>), BackendError> {
        let (contents, mut before) = (self.contents(), "");
        let all = contents.versions.values().map(|(version, ..)| Version {
            is_current: std::mem::replace(&mut before, &version.name) != version.name,
            ..version.clone()
        });
        let page = Vec::from_iter(
            all.filter(|version| version.name.starts_with(prefix) && key(version) > *token)
                .take(PAGE),
        );
        let next = page.get(PAGE - 1).map(key);
        Ok((page, next))
    }

    async fn read_version(&self, version: &Version, range: Range<u64>) -> Result<Bytes, BackendError> {
        let bytes = self.contents().versions[&key(version)]
            .1
            .get(range.start as usize..range.end as usize)
            .map(Bytes::copy_from_slice);
        bytes.ok_or_else(|| BackendError::Range(version.name.clone(), range.end))
    }

    async fn put_version(&self, name: &str, bytes: Bytes, policy: Option<LockPolicy>) -> Result<(), BackendError> {
        self.contents().add(name, Some(bytes), policy);
        Ok(())
    }

    async fn delete_version(&self, version: &Version) -> Result<(), BackendError> {
        if self
            .lock_of(version)
            .await?
            .is_some_and(|lock| lock.until > self.contents().now)
        {
            return Err(BackendError::Denied(
                "delete",
                version.name.clone(),
                "it is locked".into(),
            ));
        }
        self.contents().versions.remove(&key(version));
        Ok(())
    }

    async fn delete_by_name(&self, name: &str, _: LockPolicy) -> Result<bool, BackendError> {
        self.contents().add(name, None, None);
        Ok(true)
    }

    async fn lock_of(&self, version: &Version) -> Result<Option<Lock>, BackendError> {
        Ok(self.contents().versions[&key(version)].2)
    }

    async fn set_lock(&self, version: &Version, lock: Lock) -> Result<(), BackendError> {
        let contents = &mut *self.contents();
        let present = &mut contents.versions.get_mut(&key(version)).unwrap().2;
        if contents.denies_extensions || present.is_some_and(|present| present.with(lock) != lock) {
            return Err(BackendError::Denied(
                "lock",
                version.name.clone(),
                "access denied".into(),
            ));
        }
        *present = Some(lock).filter(|_| !contents.ignores_locks);
        *contents.extensions.entry(version.name.clone()).or_default() += 1;
        Ok(())
    }
}
