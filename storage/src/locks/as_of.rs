//! Reads a versioned bucket as it was at some time.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _, future};
use tokio::sync::{Mutex, OnceCell};
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::lock::StoreTime;

use super::original;
use crate::backend::{Backend, BackendError, History, ListedObject, Version, Versions};
use crate::bounds::SMALL_OBJECT_MAX;
use crate::vault::header::Header;
use crate::vault::names;

/// Cached versions, of some 300 bytes each.
const CHOSEN_MAX: usize = 100_000;

/// A read-only store with the oldest intact version of each name, as far as the store dates it up to a time.
///
/// It ignores all delete markers, because nobody knows when an intruder began. So deleted objects appear until they are purged.
#[derive(Clone)]
pub struct AsOf {
    store: Arc<dyn Versions>,
    time: StoreTime,
    vault: Arc<OnceCell<VaultId>>,
    chosen: Arc<Mutex<BTreeMap<String, Version>>>,
}

impl AsOf {
    /// Versions after `time` are ignored.
    pub fn new(store: Arc<dyn Versions>, time: StoreTime) -> Self {
        Self {
            store,
            time,
            vault: Arc::default(),
            chosen: Arc::default(),
        }
    }

    /// The same view through another client of the bucket.
    pub(crate) fn through(&self, store: Arc<dyn Versions>) -> Self {
        Self { store, ..self.clone() }
    }

    async fn read_vault_id(&self) -> Result<VaultId, BackendError> {
        for version in History::of(&*self.store, names::HEADER).await?.entries {
            let range = 0..version.length.min(SMALL_OBJECT_MAX as u64);
            if let Ok(header) = Header::decode(&self.store.read_version(&version, range).await?) {
                return Ok(header.vault);
            }
        }
        Err(BackendError::NotFound(names::HEADER.into()))
    }

    async fn choose(&self, mut history: History) -> Result<Option<Version>, BackendError> {
        if let Some(known) = self.chosen.lock().await.get(&history.name) {
            return Ok(Some(known.clone()));
        }
        history
            .entries
            .retain(|entry| !entry.is_marker && entry.created <= self.time);
        let version = match history.entries.len() {
            0 | 1 => history.entries.pop(),
            _ => original(
                &*self.store,
                *self.vault.get_or_try_init(|| self.read_vault_id()).await?,
                &history,
            )
            .await?
            .cloned(),
        };
        let mut chosen = self.chosen.lock().await;
        if chosen.len() >= CHOSEN_MAX {
            chosen.clear();
        }
        chosen.extend(version.clone().map(|version| (history.name, version)));
        Ok(version)
    }

    pub(super) async fn find(&self, name: &str) -> Result<Version, BackendError> {
        if let Some(known) = self.chosen.lock().await.get(name) {
            return Ok(known.clone());
        }
        self.choose(History::of(&*self.store, name).await?)
            .await?
            .ok_or_else(|| match name {
                names::HEADER => BackendError::refused(
                    "read",
                    name,
                    format!("it had no vault at {}; choose a later time", self.time),
                ),
                _ => BackendError::NotFound(name.into()),
            })
    }

    fn read_only(&self, operation: &'static str, name: &str) -> BackendError {
        BackendError::refused(
            operation,
            name,
            format!("it is read-only, because it is opened as of {}", self.time),
        )
    }
}

#[async_trait]
impl Backend for AsOf {
    async fn create(&self, name: &str, _: &[Bytes]) -> Result<(), BackendError> {
        Err(self.read_only("put", name))
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        let version = self.find(name).await?;
        BackendError::check_length(name, version.length, max)?;
        self.store.read_version(&version, 0..version.length).await
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        self.store.read_version(&self.find(name).await?, range).await
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        Ok(self.find(name).await?.length)
    }

    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        let chosen = History::list(&*self.store, prefix)
            .map_ok(|history| self.choose(history))
            .try_buffered(4);
        chosen
            .try_filter_map(|version| {
                future::ok(version.map(|Version { name, length, .. }| ListedObject { name, length }))
            })
            .boxed()
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        Err(self.read_only("delete", name))
    }
}
