//! A worker's requests to a simulated bucket, with their latency and the bucket's troubles.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use tresor_storage::backend::{Backend, BackendError, ListedObject, Lock, OpenStore, PageToken, Version, Versions};
use tresor_vocabulary::lock::{LockPolicy, StoreTime};

use super::store::{LateWrite, Object, Stores, Trouble, repeatable_length};
use super::system::{now_ms, wall};
use crate::trace;

const LATENCY_MS: u64 = 30;
/// A late write lands within this time.
const LATE_MS: u64 = 20_000;

impl tresor_worker::home::Stores for Stores {
    fn open(&self, url: &str, _: bool) -> Result<OpenStore, BackendError> {
        let client = Client {
            stores: self.clone(),
            url: url.to_owned(),
            lock: None,
        };
        let versions = (self.lock().are_versioned).then(|| Arc::new(client.clone()) as Arc<dyn Versions>);
        let with_lock = move |lock| Client { lock, ..client.clone() };
        Ok(OpenStore::simulated(url, with_lock, versions))
    }
}

/// A worker's access to one bucket.
#[derive(Clone)]
struct Client {
    stores: Stores,
    url: String,
    /// How its puts are locked.
    lock: Option<LockPolicy>,
}

fn unavailable(verb: &'static str, name: &str) -> BackendError {
    BackendError::Unavailable(verb, name.into(), "no answer".into())
}

impl Client {
    /// Waits until a request reaches the bucket.
    async fn send(&self, verb: &'static str, name: &str) -> Result<(), BackendError> {
        let latency_ms = {
            let mut buckets = self.stores.lock();
            let is_slow = buckets.bucket(&self.url).troubles.contains(&Trouble::Slow);
            1 + buckets.random.below(LATENCY_MS * if is_slow { 50 } else { 1 })
        };
        tokio::time::sleep(Duration::from_millis(latency_ms)).await;
        trace::event(format_args!("{} {verb} {name}", self.url));
        let has = |trouble| self.stores.lock().bucket(&self.url).troubles.contains(&trouble);
        if has(Trouble::Denial) {
            return Err(BackendError::Denied(verb, name.into(), "access denied".into()));
        }
        match has(Trouble::Outage) {
            true => Err(unavailable(verb, name)),
            false => Ok(()),
        }
    }

    async fn get(&self, verb: &'static str, name: &str) -> Result<Object, BackendError> {
        self.send(verb, name).await?;
        let mut buckets = self.stores.lock();
        let strikes = buckets.strikes(&self.url, Trouble::WrongAnswers);
        let bucket = buckets.bucket(&self.url);
        // Each object gets one wrong answer at most. Repeated ones would be a loss.
        let is_denied = strikes && bucket.denied.insert(name.to_owned());
        let object = bucket.contents.objects.get(name).filter(|_| !is_denied);
        object.cloned().ok_or_else(|| BackendError::NotFound(name.into()))
    }

    async fn put(&self, name: &str, buffers: &[Bytes], may_replace: bool) -> Result<(), BackendError> {
        self.stores.lock().bucket(&self.url).begin_troubles_at(name);
        self.send("put", name).await?;
        let (mut buckets, bytes) = (self.stores.lock(), Bytes::from(buffers.concat()));
        let bucket = buckets.bucket(&self.url);
        if !may_replace && bucket.contents.objects.contains_key(name) {
            return Err(BackendError::Exists(name.into()));
        }
        let is_too_small = |trouble: &Trouble| match trouble {
            Trouble::Full(size) => bucket.used_bytes() + repeatable_length(name, &bytes) > *size,
            _ => false,
        };
        if bucket.troubles.iter().any(is_too_small) {
            return Err(BackendError::Full("put", name.into(), "no space left".into()));
        }
        if buckets.strikes(&self.url, Trouble::LateWrites) {
            let due_ms = now_ms() + buckets.random.below(LATE_MS);
            let (url, name) = (self.url.clone(), name.to_owned());
            let error = unavailable("put", &name);
            buckets.late_writes.push(LateWrite {
                due_ms,
                url,
                name,
                bytes,
                lock: self.lock,
            });
            return Err(error);
        }
        buckets.put(&self.url, name, bytes, self.lock);
        buckets.note_publication(&self.url, name);
        match buckets.strikes(&self.url, Trouble::LostAnswers) {
            true => Err(unavailable("put", name)),
            false => Ok(()),
        }
    }

    async fn listing(&self, prefix: &str) -> Result<Vec<ListedObject>, BackendError> {
        self.send("list", prefix).await?;
        let mut buckets = self.stores.lock();
        let bucket = buckets.bucket(&self.url);
        let inside = bucket.contents.objects.range(prefix.to_owned()..);
        let inside = inside.take_while(|(name, _)| name.starts_with(prefix));
        let mut listed = Vec::from_iter(inside.map(|(name, object)| ListedObject {
            name: name.clone(),
            length: object.bytes.len() as u64,
        }));
        let is_short = |trouble: &Trouble| matches!(trouble, Trouble::ShortListings(folder) if *folder == prefix);
        if bucket.troubles.iter().any(is_short) {
            listed.pop();
        }
        Ok(listed)
    }
}

#[async_trait]
impl Backend for Client {
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        self.put(name, buffers, false).await
    }

    async fn overwrite(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        self.put(name, buffers, true).await
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        let object = self.get("get", name).await?;
        self.stores.lock().bucket(&self.url).note_read(name, None);
        object.read_all(name, max)
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        let object = self.get("get", name).await?;
        self.stores.lock().bucket(&self.url).note_read(name, Some(&range));
        let read = object.read(name, range.clone());
        read.inspect_err(|_| trace::event(format_args!("{} cannot read {range:?} of {name}", self.url)))
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        Ok(self.get("head", name).await?.bytes.len() as u64)
    }

    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        let prefix = prefix.to_owned();
        let listing = async move {
            stream::iter(match self.listing(&prefix).await {
                Ok(listed) => listed.into_iter().map(Ok).collect(),
                Err(error) => vec![Err(error)],
            })
        };
        stream::once(listing).flatten().boxed()
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        self.send("delete", name).await?;
        let mut buckets = self.stores.lock();
        buckets.delete(&self.url, name);
        match buckets.strikes(&self.url, Trouble::LostAnswers) {
            true => Err(unavailable("delete", name)),
            false => Ok(()),
        }
    }
}

#[async_trait]
impl Versions for Client {
    async fn now(&self) -> Result<StoreTime, BackendError> {
        self.send("time", "").await?;
        Ok(StoreTime(wall()))
    }

    async fn page(&self, prefix: &str, token: &PageToken) -> Result<(Vec<Version>, Option<PageToken>), BackendError> {
        self.send("list versions", prefix).await?;
        Ok(self.stores.lock().bucket(&self.url).history.page(prefix, token))
    }

    async fn read_version(&self, version: &Version, range: Range<u64>) -> Result<Bytes, BackendError> {
        self.send("get version", &version.name).await?;
        let mut buckets = self.stores.lock();
        let stored = buckets.bucket(&self.url).history.get(version)?;
        stored.object.read(&version.name, range)
    }

    async fn put_version(&self, name: &str, bytes: Bytes, lock: Option<LockPolicy>) -> Result<(), BackendError> {
        Self { lock, ..self.clone() }.put(name, &[bytes], true).await
    }

    async fn delete_version(&self, version: &Version) -> Result<(), BackendError> {
        self.send("delete version", &version.name).await?;
        self.stores.lock().delete_version(&self.url, version)
    }

    async fn delete_by_name(&self, name: &str, _: LockPolicy) -> Result<bool, BackendError> {
        self.delete(name).await.map(|()| true)
    }

    async fn lock_of(&self, version: &Version) -> Result<Option<Lock>, BackendError> {
        self.send("get lock", &version.name).await?;
        Ok(self.stores.lock().bucket(&self.url).history.get(version)?.lock)
    }

    async fn set_lock(&self, version: &Version, lock: Lock) -> Result<(), BackendError> {
        self.send("set lock", &version.name).await?;
        self.stores.lock().bucket(&self.url).history.extend_lock(version, lock)
    }
}
