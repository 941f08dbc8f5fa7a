//! An in-memory store: `memory://NAME`. Most tests use it.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;

use super::{Backend, BackendError, ListedObject, check_name, check_prefix, range_length};

/// An in-memory store. Clones share their objects.
#[derive(Debug, Clone, Default)]
pub struct Memory {
    objects: Arc<Mutex<BTreeMap<String, Bytes>>>,
}

static NAMED: LazyLock<Mutex<HashMap<String, Memory>>> = LazyLock::new(Mutex::default);

impl Memory {
    /// Creates an empty, unnamed store.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns the process-wide store of that name, and creates it at first use.
    pub fn named(name: &str) -> Self {
        NAMED
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .entry(name.into())
            .or_default()
            .clone()
    }

    /// Returns all objects, for tests that compare or copy a whole store.
    pub fn objects(&self) -> BTreeMap<String, Bytes> {
        self.lock().clone()
    }

    /// Inserts or replaces an object without any check, for tests that corrupt a store.
    pub fn replace(&self, name: &str, bytes: impl Into<Bytes>) {
        self.lock().insert(name.into(), bytes.into());
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Bytes>> {
        // A panic never leaves the map half updated.
        self.objects.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn get(&self, operation: &'static str, name: &str) -> Result<Bytes, BackendError> {
        check_name(operation, name)?;
        self.lock()
            .get(name)
            .cloned()
            .ok_or_else(|| BackendError::NotFound(name.into()))
    }
}

/// Concatenates buffers. A single buffer is not copied.
pub(super) fn join(buffers: &[Bytes]) -> Bytes {
    match buffers {
        [one] => one.clone(),
        _ => buffers.concat().into(),
    }
}

pub(super) fn cut(name: &str, object: &Bytes, range: &Range<u64>) -> Result<Bytes, BackendError> {
    range_length(name, range)?;
    if range.end > object.len() as u64 {
        return Err(BackendError::Range(name.into(), range.end));
    }
    // The range is inside the object, so it fits `usize`.
    Ok(object.slice(range.start as usize..range.end as usize))
}

#[async_trait]
impl Backend for Memory {
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        check_name("put", name)?;
        let object = join(buffers);
        match self.lock().entry(name.into()) {
            std::collections::btree_map::Entry::Occupied(_) => Err(BackendError::Exists(name.into())),
            std::collections::btree_map::Entry::Vacant(entry) => {
                entry.insert(object);
                Ok(())
            }
        }
    }

    async fn overwrite(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        check_name("put", name)?;
        self.replace(name, join(buffers));
        Ok(())
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        let object = self.get("read", name)?;
        BackendError::check_length(name, object.len() as u64, max)?;
        Ok(object)
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        cut(name, &self.get("read", name)?, &range)
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        Ok(self.get("read", name)?.len() as u64)
    }

    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        if let Err(error) = check_prefix(prefix) {
            return futures::stream::iter([Err(error)]).boxed();
        }
        let listed: Vec<_> = self
            .lock()
            .range(prefix.to_owned()..)
            .take_while(|(name, _)| name.starts_with(prefix))
            .map(|(name, object)| {
                Ok(ListedObject {
                    name: name.clone(),
                    length: object.len() as u64,
                })
            })
            .collect();
        futures::stream::iter(listed).boxed()
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        check_name("delete", name)?;
        self.lock().remove(name);
        Ok(())
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[tokio::test]
    async fn two_opens_of_one_name_see_one_store_and_of_two_names_two() {
        let bytes = Bytes::from_static(b"x");
        Memory::named("one-store")
            .create("a", std::slice::from_ref(&bytes))
            .await
            .unwrap();
        assert_eq!(Memory::named("one-store").read("a", 1).await.unwrap(), bytes);
        assert!(matches!(
            Memory::named("other-store").read("a", 1).await,
            Err(BackendError::NotFound(..))
        ));
        assert!(matches!(
            Memory::new().read("a", 1).await,
            Err(BackendError::NotFound(..))
        ));
    }
}
