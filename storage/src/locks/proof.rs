//! Finds the versions that a point needs, and reads or extends their locks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::sync::Mutex;
use tresor_vocabulary::lock::StoreTime;

use super::{AsOf, IN_FLIGHT, because, extend};
use crate::backend::{Backend, BackendError, ListedObject, Lock, Versions};
use crate::copy::NeededPacks;
use crate::error::Result;
use crate::manifest::Manifest;
use crate::vault::{Vault, names};

/// Walks the recipes of points in one store. It asks for each version's lock once.
pub struct Prover {
    store: Arc<dyn Versions>,
    originals: AsOf,
    keys: String,
    wanted: Option<Lock>,
    known: BTreeMap<String, Option<Lock>>,
}

impl Prover {
    /// `keys` names the newest key revision. With `wanted`, each version is first locked at least so long.
    pub fn new(store: Arc<dyn Versions>, keys: String, wanted: Option<Lock>) -> Self {
        Self {
            originals: AsOf::new(Arc::clone(&store), StoreTime::MAX),
            store,
            keys,
            wanted,
            known: BTreeMap::new(),
        }
    }

    async fn ask(&self, name: String) -> Result<(String, Option<Lock>), BackendError> {
        let version = self.originals.find(&name).await?;
        if let Some(lock) = self.wanted {
            let extended = extend(&*self.store, &version, lock).await;
            because(extended, &name, "the bucket policy must allow locks of this length")?;
        }
        Ok((name, self.store.lock_of(&version).await?))
    }

    /// The needed object whose lock ends first, and that time. `vault` must read from this store alone.
    pub async fn earliest(
        &mut self,
        vault: &Vault,
        point: &Manifest,
        spill: &Path,
    ) -> Result<(Option<StoreTime>, String)> {
        let recorder = Arc::new(Recorder {
            inner: Arc::clone(&vault.backend),
            read: Mutex::default(),
        });
        let packs = NeededPacks::new(Arc::new(vault.in_store(Arc::clone(&recorder) as _)), spill)
            .by(point)
            .await?;
        let mut needed = std::mem::take(&mut *recorder.read.lock().await);
        needed.retain(|name| name.starts_with(names::MOVED));
        needed.extend(packs.into_iter().map(names::pack).chain([
            names::HEADER.to_owned(),
            self.keys.clone(),
            point.object_name(),
        ]));
        let asks = Vec::from_iter(
            needed
                .iter()
                .filter(|name| !self.known.contains_key(*name))
                .map(|name| self.ask(name.clone())),
        );
        let answers: Vec<_> = stream::iter(asks).buffer_unordered(IN_FLIGHT).try_collect().await?;
        self.known.extend(answers);
        Ok(needed
            .into_iter()
            .map(|name| (self.known[&name].map(|lock| lock.until), name))
            .min()
            .unwrap_or_default())
    }
}

/// Records the whole objects that a walk reads, which include the redirects that it follows.
struct Recorder {
    inner: Arc<dyn Backend>,
    read: Mutex<BTreeSet<String>>,
}

#[async_trait]
impl Backend for Recorder {
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        self.inner.create(name, buffers).await
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        let bytes = self.inner.read(name, max).await?;
        self.read.lock().await.insert(name.to_owned());
        Ok(bytes)
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        self.inner.read_range(name, range).await
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        self.inner.length(name).await
    }

    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        self.inner.list(prefix)
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        self.inner.delete(name).await
    }
}
