//! The versions of a simulated bucket's objects, and their locks.

use std::collections::BTreeMap;

use bytes::Bytes;
use jiff::Timestamp;
use tresor_storage::backend::{BackendError, Lock, PageToken, Version};
use tresor_storage::locks::is_locked_at_put;
use tresor_vocabulary::lock::{LockPolicy, StoreTime};

use super::store::Object;
use super::system::wall;

/// Pages are short enough to split the versions of a name.
const PAGE: usize = 100;

#[derive(Default)]
pub(crate) struct History {
    /// By name and id. Ids count down, so the current version is a name's first.
    versions: BTreeMap<PageToken, StoredVersion>,
    puts: u64,
}

pub(super) struct StoredVersion {
    pub(super) object: Object,
    pub(super) lock: Option<Lock>,
    created: StoreTime,
    is_marker: bool,
}

fn key(version: &Version) -> PageToken {
    [version.name.clone(), version.id.clone()]
}

fn denied(verb: &'static str, version: &Version) -> BackendError {
    BackendError::Denied(verb, version.name.clone(), "it is locked".into())
}

impl History {
    /// Without an object, this adds a delete marker.
    pub(super) fn add(&mut self, name: &str, object: Option<Object>, policy: Option<LockPolicy>) {
        self.puts += 1;
        let created = StoreTime(wall());
        let stored = StoredVersion {
            is_marker: object.is_none(),
            object: object.unwrap_or_else(|| Object::intact(Bytes::new())),
            lock: policy
                .filter(|_| is_locked_at_put(name))
                .map(|policy| Lock::at(created, policy)),
            created,
        };
        self.versions
            .insert([name.to_owned(), (u64::MAX - self.puts).to_string()], stored);
    }

    fn newest(&mut self, name: &str) -> Option<&mut StoredVersion> {
        let ([found, _], stored) = self.versions.range_mut([name.to_owned(), String::new()]..).next()?;
        Some(stored).filter(|stored| found == name && !stored.is_marker)
    }

    pub(super) fn current(&mut self, name: &str) -> Option<Object> {
        self.newest(name).map(|stored| stored.object.clone())
    }

    /// Rot changes the current version in place, and a loss takes all versions.
    pub(super) fn damage(&mut self, name: &str, object: Option<Object>) {
        match (self.newest(name), object) {
            (Some(stored), Some(object)) => stored.object = object,
            (None, Some(object)) => self.add(name, Some(object), None),
            (_, None) => self.versions.retain(|[other, _], _| other != name),
        }
    }

    pub(super) fn page(&self, prefix: &str, token: &PageToken) -> (Vec<Version>, Option<PageToken>) {
        let (mut page, mut previous_name) = (Vec::new(), "");
        for (key, stored) in self.versions.iter().filter(|([name, _], _)| name.starts_with(prefix)) {
            let [name, id] = key;
            let is_current = std::mem::replace(&mut previous_name, name) != name;
            if key > token && page.len() < PAGE {
                page.push(Version {
                    name: name.clone(),
                    id: id.clone(),
                    created: stored.created,
                    length: stored.object.bytes.len() as u64,
                    is_current,
                    is_marker: stored.is_marker,
                });
            }
        }
        let next = page.get(PAGE - 1).map(key);
        (page, next)
    }

    pub(super) fn get(&mut self, version: &Version) -> Result<&mut StoredVersion, BackendError> {
        let found = self.versions.get_mut(&key(version));
        found.ok_or_else(|| BackendError::NotFound(version.name.clone()))
    }

    pub(super) fn extend_lock(&mut self, version: &Version, lock: Lock) -> Result<(), BackendError> {
        let stored = self.get(version)?;
        if stored.lock.is_some_and(|present| present.with(lock) != lock) {
            return Err(denied("lock", version));
        }
        stored.lock = Some(lock);
        Ok(())
    }

    pub(super) fn delete(&mut self, version: &Version) -> Result<(), BackendError> {
        let lock = self.versions.get(&key(version)).and_then(|stored| stored.lock);
        if lock.is_some_and(|lock| lock.until.0 > wall()) {
            return Err(denied("delete", version));
        }
        self.versions.remove(&key(version));
        Ok(())
    }

    /// The objects that nobody can delete before this time. Of several versions, this takes the newest.
    pub(crate) fn locked_until(&self, time: Timestamp) -> BTreeMap<String, Object> {
        let oldest_first = self.versions.iter().rev();
        let locked = oldest_first.filter(|(_, stored)| stored.lock.is_some_and(|lock| lock.until.0 >= time));
        locked
            .map(|([name, _], stored)| (name.clone(), stored.object.clone()))
            .collect()
    }
}
