//! The simulated buckets. They know which of their objects a fault has damaged, and what those held before.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use tresor_storage::backend::{Backend, BackendError, ListedObject, OpenStore};
use tresor_storage::vault::names;
use tresor_testkit::random::Random;
use tresor_vocabulary::ids::PointId;

use super::system::now_ms;
use crate::trace;

const LATENCY_MS: u64 = 30;
/// Each catalogue and manifest is longer.
const REPEATABLE_BYTES: usize = 128;
/// A late write lands within this time.
const LATE_MS: u64 = 20_000;

/// Clones share the buckets.
#[derive(Clone)]
pub(crate) struct Stores(Arc<Mutex<Buckets>>);

pub(crate) struct Buckets {
    pub(crate) by_url: BTreeMap<String, Bucket>,
    /// When each point's manifest was first written.
    pub(crate) manifests_ms: BTreeMap<PointId, u64>,
    /// Counts all changes of objects.
    pub(crate) generation: u64,
    /// The generation in which an object of this name has last changed.
    pub(crate) changed: BTreeMap<String, u64>,
    late_writes: Vec<LateWrite>,
    random: Random,
}

#[derive(Default)]
pub(crate) struct Bucket {
    pub(crate) objects: BTreeMap<String, Object>,
    /// The injected damage that the product has neither repaired nor deleted.
    pub(crate) damage: BTreeMap<String, Damage>,
    pub(crate) troubles: Vec<Trouble>,
    /// What a rollback returns to.
    pub(crate) snapshot: Option<BTreeMap<String, Object>>,
    /// The objects that have had their wrong answer.
    denied: BTreeSet<String>,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Object {
    pub(crate) bytes: Bytes,
    /// Reads of these bytes fail.
    pub(crate) bad_sector: Option<Range<u64>>,
}

pub(crate) struct Damage {
    pub(crate) original: Bytes,
    pub(crate) injected_ms: u64,
    /// Since when the product must know of it.
    pub(crate) known_ms: Option<u64>,
}

/// A fault that ends without a trace in the objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trouble {
    Outage,
    Slow,
    /// It takes this many bytes in all.
    Full(usize),
    /// Some writes and deletions take effect, but their answers are lost.
    LostAnswers,
    /// Some writes fail, and land later.
    LateWrites,
    /// Listings of this folder lack their last name.
    ShortListings(&'static str),
    /// Some reads answer that an existing object is missing.
    WrongAnswers,
}

struct LateWrite {
    due_ms: u64,
    url: String,
    name: String,
    bytes: Bytes,
}

impl Object {
    pub(crate) fn intact(bytes: Bytes) -> Self {
        Self {
            bytes,
            bad_sector: None,
        }
    }

    pub(crate) fn read(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        if range.end > self.bytes.len() as u64 {
            return Err(BackendError::Range(name.into(), range.end));
        }
        if (self.bad_sector.as_ref()).is_some_and(|bad| bad.start < range.end && range.start < bad.end) {
            return Err(BackendError::Unreadable(name.into(), "input/output error".into()));
        }
        Ok(self.bytes.slice(range.start as usize..range.end as usize))
    }

    pub(crate) fn read_all(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        match self.bytes.len() {
            length if length > max => Err(BackendError::TooLarge(name.into(), length as u64, max as u64)),
            length => self.read(name, 0..length as u64),
        }
    }
}

impl Bucket {
    pub(crate) fn pack_count(&self) -> usize {
        self.objects
            .keys()
            .filter(|name| name.starts_with(names::PACKS))
            .count()
    }

    pub(crate) fn used_bytes(&self) -> usize {
        let objects = self.objects.iter();
        objects
            .map(|(name, object)| repeatable_length(name, &object.bytes))
            .sum()
    }
}

/// An object's length, as far as the seed decides it. Catalogues and manifests hold certificates and real paths, which compress differently.
pub(crate) fn repeatable_length(name: &str, bytes: &[u8]) -> usize {
    match name.starts_with(names::CATALOGUE) || name.starts_with(names::POINTS) {
        true => bytes.len().min(REPEATABLE_BYTES),
        false => bytes.len(),
    }
}

impl Buckets {
    pub(crate) fn bucket(&mut self, url: &str) -> &mut Bucket {
        self.by_url.entry(url.to_owned()).or_default()
    }

    /// Replaces or removes an object behind the product's back.
    pub(crate) fn damage(&mut self, url: &str, name: &str, object: Option<Object>) {
        if let Some(before) = self.set(url, name, object) {
            let damage = self.bucket(url).damage.entry(name.to_owned()).or_insert(Damage {
                original: before.bytes,
                injected_ms: 0,
                known_ms: None,
            });
            (damage.injected_ms, damage.known_ms) = (now_ms(), None);
        }
    }

    fn write(&mut self, url: &str, name: &str, bytes: Option<Bytes>) {
        if let Some((_, point)) = names::parse_point(name) {
            self.manifests_ms.entry(point).or_insert_with(now_ms);
        }
        let damage = &mut self.bucket(url).damage;
        // A copy of damaged bytes is no repair.
        if bytes
            .as_ref()
            .is_none_or(|bytes| damage.get(name).is_some_and(|known| known.original == bytes))
        {
            damage.remove(name);
        }
        self.set(url, name, bytes.map(Object::intact));
    }

    fn set(&mut self, url: &str, name: &str, object: Option<Object>) -> Option<Object> {
        self.generation += 1;
        self.changed.insert(name.to_owned(), self.generation);
        let objects = &mut self.bucket(url).objects;
        match object {
            Some(object) => objects.insert(name.to_owned(), object),
            None => objects.remove(name),
        }
    }

    /// Whether a store has a trouble, and it strikes this request.
    fn strikes(&mut self, url: &str, trouble: Trouble) -> bool {
        self.bucket(url).troubles.contains(&trouble) && self.random.one_in(5)
    }
}

impl Stores {
    pub(super) fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(Buckets {
            by_url: BTreeMap::new(),
            manifests_ms: BTreeMap::new(),
            generation: 0,
            changed: BTreeMap::new(),
            late_writes: Vec::new(),
            random: Random::seeded(seed),
        })))
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Buckets> {
        self.0.lock().unwrap()
    }

    pub(super) fn land_late_writes(&self) {
        let mut buckets = self.lock();
        let due = Vec::from_iter(buckets.late_writes.extract_if(.., |write| write.due_ms <= now_ms()));
        for LateWrite { url, name, bytes, .. } in due {
            if !buckets.bucket(&url).objects.contains_key(&name) {
                trace::event(format_args!("{url} late put {name}"));
                buckets.write(&url, &name, Some(bytes));
            }
        }
    }
}

impl tresor_worker::home::Stores for Stores {
    fn open(&self, url: &str, _: bool) -> Result<OpenStore, BackendError> {
        let client = Client {
            stores: self.clone(),
            url: url.to_owned(),
        };
        Ok(OpenStore::simulated(url, move |_| client.clone(), None))
    }
}

/// A worker's access to one bucket.
#[derive(Clone)]
struct Client {
    stores: Stores,
    url: String,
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
        match self.stores.lock().bucket(&self.url).troubles.contains(&Trouble::Outage) {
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
        let object = bucket.objects.get(name).filter(|_| !is_denied);
        object.cloned().ok_or_else(|| BackendError::NotFound(name.into()))
    }

    async fn put(&self, name: &str, buffers: &[Bytes], may_replace: bool) -> Result<(), BackendError> {
        self.send("put", name).await?;
        let (mut buckets, bytes) = (self.stores.lock(), Bytes::from(buffers.concat()));
        let bucket = buckets.bucket(&self.url);
        if !may_replace && bucket.objects.contains_key(name) {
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
            });
            return Err(error);
        }
        buckets.write(&self.url, name, Some(bytes));
        match buckets.strikes(&self.url, Trouble::LostAnswers) {
            true => Err(unavailable("put", name)),
            false => Ok(()),
        }
    }

    async fn listing(&self, prefix: &str) -> Result<Vec<ListedObject>, BackendError> {
        self.send("list", prefix).await?;
        let mut buckets = self.stores.lock();
        let bucket = buckets.bucket(&self.url);
        let inside = bucket.objects.range(prefix.to_owned()..);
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
        self.get("get", name).await?.read_all(name, max)
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        self.get("get", name).await?.read(name, range)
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
        buckets.write(&self.url, name, None);
        match buckets.strikes(&self.url, Trouble::LostAnswers) {
            true => Err(unavailable("delete", name)),
            false => Ok(()),
        }
    }
}
