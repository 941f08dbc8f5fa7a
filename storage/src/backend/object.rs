//! Uses cloud stores and similar ones through object_store: `s3://`, `az://`, `gs://`.
//!
//! object_store signs, connects and parses. Our own wrappers handle retries, concurrency and timeouts, so those of
//! object_store are off. TLS is rustls with aws-lc-rs. Its client reads the proxies from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.
//!
//! Where possible, the store checks uploads for corruption in transit. S3 requests are signed with the SHA-256 of their body, which every S3
//! store verifies. Amazon also gets this hash as a checksum, and so do stores with unsigned requests. Other S3 stores get `Content-MD5` if
//! they demand it (`response_class`). For Azure and Google, object_store sends no checksum, so only TLS and the read-back of trailers protect uploads.

mod versioned;

use std::ops::Range;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures::StreamExt;
use futures::stream::BoxStream;
use object_store::path::Path;
use object_store::{
    GetOptions, GetRange, GetResult, ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload,
};
use tresor_vocabulary::lock::LockPolicy;
use tresor_vocabulary::storage_class::{PACK_BYTES_MIN, StorageClass};

use super::metered::Counters;
use super::renewal::Client;
use super::response_class::refine;
use super::retry::{Retrier, RetryState};
use super::transport::PacedBody;
use super::version_client::PutLock;
use super::{
    Backend, BackendError, ListedObject, StoreConfig, check_name, check_prefix, delete_each, is_name, range_length,
};
use super::{Lock, Versions as _};
use crate::locks::is_locked_at_put;
use crate::throttle::{Direction, ThrottleChain};

/// What a vault asks of the objects that it puts into a bucket.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PutTerms {
    pub(super) lock: Option<LockPolicy>,
    pub(super) pack_class: Option<StorageClass>,
}

/// A store under a prefix of a bucket.
#[derive(Clone)]
pub struct ObjectBackend {
    client: Arc<Client>,
    /// Empty, or ends with a slash.
    prefix: String,
    mode: PutMode,
    /// Retries failed pages of listings.
    patience: Arc<Retrier>,
    pace: ThrottleChain,
    counters: Arc<Counters>,
    lock: Option<LockPolicy>,
    pack_class: Option<StorageClass>,
    /// The version that ranged reads get.
    version: Option<String>,
}

impl ObjectBackend {
    /// Object names are relative to `prefix`, which is empty or ends with a slash.
    /// The client's own retries must be off. Only pages of listings are retried here (see [`Backend::list`]), and `counters` counts those retries.
    pub(super) fn new(client: Client, prefix: String, config: &StoreConfig, counters: Arc<Counters>) -> Self {
        Self {
            client: Arc::new(client),
            prefix,
            mode: match config.overwrites {
                true => PutMode::Overwrite,
                false => PutMode::Create,
            },
            patience: Arc::new(Retrier::new(config.retry, Some(Arc::clone(&counters)))),
            counters,
            lock: None,
            pack_class: None,
            version: None,
            pace: ThrottleChain::default(),
        }
    }

    pub(super) fn paced(&self, pace: ThrottleChain, terms: PutTerms) -> Self {
        Self {
            pace,
            lock: terms.lock,
            pack_class: terms.pack_class,
            ..self.clone()
        }
    }

    fn refine(&self, operation: &'static str, name: &str, end: u64, error: &object_store::Error) -> BackendError {
        self.client.refine(refine(operation, name, end, error))
    }

    fn path(&self, operation: &'static str, name: &str) -> Result<Path, BackendError> {
        check_name(operation, name)?;
        Path::parse(format!("{}{name}", self.prefix)).map_err(|error| BackendError::refused(operation, name, error))
    }

    /// Strips our prefix from a listed object. Returns `None` for foreign keys, such as a directory marker that a web console made.
    fn listed(&self, prefix: &str, meta: &ObjectMeta) -> Option<ListedObject> {
        let name = meta.location.as_ref().strip_prefix(&self.prefix)?;
        let is_below = name.len() > prefix.len() && name.starts_with(prefix);
        (is_below && is_name(name) && !self.is_delete_marker(name, meta.size)).then(|| ListedObject {
            name: name.to_owned(),
            length: meta.size,
        })
    }

    async fn put(&self, name: &str, buffers: &[Bytes], mode: PutMode) -> Result<(), BackendError> {
        let path = self.path("put", name)?;
        // This clones `Bytes` handles, not the data.
        let payload: PutPayload = buffers.iter().filter(|buffer| !buffer.is_empty()).cloned().collect();
        let mut options = PutOptions {
            mode,
            ..PutOptions::default()
        };
        options.extensions.insert(PacedBody::new(payload.clone(), &self.pace));
        let is_large_pack = name.starts_with(crate::vault::names::PACKS) && payload.content_length() >= PACK_BYTES_MIN;
        if let Some(class) = self.pack_class.filter(|_| is_large_pack) {
            options
                .attributes
                .insert(object_store::Attribute::StorageClass, class.name().into());
        }
        if let Some(policy) = self.lock.filter(|_| is_locked_at_put(name)) {
            let lock = Lock::at(self.now().await?, policy);
            options.extensions.insert(PutLock(self.client.stores().versions, lock));
        }
        self.client
            .current()
            .put_opts(&path, payload, options)
            .await
            .map(drop)
            .map_err(|error| self.refine("put", name, 0, &error))
    }

    /// The client for batch deletes, and the size of a batch.
    fn batches(&self) -> Option<(Arc<dyn ObjectStore>, usize)> {
        self.client.stores().batches.filter(|_| !self.is_locked_azure())
    }

    async fn has_delete_marker(&self, name: &str) -> bool {
        match self.path("read", name) {
            Ok(path) if self.is_delete_marker(name, 0) => matches!(self.head(name, &path).await, Ok(0)),
            _ => false,
        }
    }

    async fn head(&self, name: &str, path: &Path) -> Result<u64, BackendError> {
        let store = self.client.current();
        let error = match store.head(path).await {
            Ok(meta) => return Ok(meta.size),
            Err(error) => self.refine("read", name, 0, &error),
        };
        if !matches!(error, BackendError::NotFound(..)) {
            return Err(error);
        }
        // A HEAD response has no body, so a missing bucket looks like a missing object. Reading a byte shows the difference.
        let options = GetOptions {
            range: Some(GetRange::Bounded(0..1)),
            ..GetOptions::default()
        };
        match store.get_opts(path, options).await {
            Ok(result) => Ok(result.meta.size),
            Err(error) => Err(self.refine("read", name, 1, &error)),
        }
    }
}

/// Reads a response body of exactly `length` bytes. Any other length counts as a broken connection.
/// Each received chunk waits for the job's limits before the next read, so backpressure throttles the store.
async fn collect(
    pace: &ThrottleChain,
    name: &str,
    end: u64,
    length: usize,
    result: GetResult,
) -> Result<Bytes, BackendError> {
    let pace = pace.of_request();
    let broken = |why: String| BackendError::unavailable("read", name, why);
    let mut stream = result.into_stream();
    let mut first = Bytes::new();
    let mut all = BytesMut::new();
    while let Some(chunk) = stream.next().await {
        let chunk = chunk.map_err(|error| refine("read", name, end, &error))?;
        if first.len() + all.len() + chunk.len() > length {
            return Err(broken(format!("more than the {length} bytes announced")));
        }
        pace.moved();
        pace.take(Direction::Download, chunk.len()).await;
        // Most small objects come in one chunk, which needs no copy.
        if first.is_empty() && all.is_empty() {
            first = chunk;
            continue;
        }
        if all.is_empty() {
            all.reserve(length);
            all.extend_from_slice(&std::mem::take(&mut first));
        }
        all.extend_from_slice(&chunk);
    }
    let bytes = if all.is_empty() { first } else { all.freeze() };
    if bytes.len() == length {
        Ok(bytes)
    } else {
        Err(broken(format!("{} bytes of {length}", bytes.len())))
    }
}

#[async_trait]
impl Backend for ObjectBackend {
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        let created = self.put(name, buffers, self.mode.clone()).await;
        if matches!(created, Err(BackendError::Exists(_))) && self.has_delete_marker(name).await {
            return Box::pin(self.put(name, buffers, PutMode::Overwrite)).await;
        }
        created
    }

    async fn overwrite(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        self.put(name, buffers, PutMode::Overwrite).await
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        let path = self.path("read", name)?;
        let result = self
            .client
            .current()
            .get_opts(&path, GetOptions::default())
            .await
            .map_err(|error| self.refine("read", name, 0, &error))?;
        let length = result.meta.size;
        if self.is_delete_marker(name, length) {
            return Err(BackendError::NotFound(name.into()));
        }
        // Dropping the response here closes the connection, so nothing more is read.
        BackendError::check_length(name, length, max)?;
        collect(&self.pace, name, length, length as usize, result).await
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        let path = self.path("read", name)?;
        let length = range_length(name, &range)?;
        let beyond = || BackendError::Range(name.into(), range.end);
        if length == 0 {
            // HTTP has no empty range, but we must still check that the offset is inside the object.
            return if range.end > self.head(name, &path).await? {
                Err(beyond())
            } else {
                Ok(Bytes::new())
            };
        }
        let options = GetOptions {
            range: Some(GetRange::Bounded(range.clone())),
            version: self.version.clone(),
            ..GetOptions::default()
        };
        let result = match self.client.current().get_opts(&path, options).await {
            Ok(result) => result,
            Err(error) => {
                let error = self.refine("read", name, range.end, &error);
                if matches!(error, BackendError::Range(..))
                    && self.version.is_none()
                    && self.has_delete_marker(name).await
                {
                    return Err(BackendError::NotFound(name.into()));
                }
                // Some stores answer a range that begins at the end as if it were inside, and object_store refuses that answer.
                let is_beyond = matches!(error, BackendError::Refused(..))
                    && self.head(name, &path).await.is_ok_and(|length| range.end > length);
                return Err(if is_beyond { beyond() } else { error });
            }
        };
        // Stores truncate a range at the object's end, and report success.
        if result.range != range {
            return Err(beyond());
        }
        collect(&self.pace, name, range.end, length, result).await
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        let path = self.path("read", name)?;
        match self.head(name, &path).await? {
            length if self.is_delete_marker(name, length) => Err(BackendError::NotFound(name.into())),
            length => Ok(length),
        }
    }

    /// Pages are sorted by name, so after a failed page the listing resumes after the last name.
    /// If names are not sorted (no known store does that), this returns the error.
    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        if let Err(error) = check_prefix(prefix) {
            return futures::stream::iter([Err(error)]).boxed();
        }
        let prefix = prefix.to_owned();
        let below = Path::from(format!("{}{prefix}", self.prefix));
        let state = Listing {
            pages: self.client.current().list(Some(&below)),
            last: None,
            is_sorted: true,
            tries: None,
        };
        futures::stream::unfold(Some((state, prefix, below)), move |state| async move {
            let (mut state, prefix, below) = state?;
            loop {
                match state.pages.next().await? {
                    Ok(meta) => {
                        state.tries = None;
                        state.is_sorted &= state.last.as_ref().is_none_or(|last| *last < meta.location);
                        let listed = self.listed(&prefix, &meta);
                        state.last = Some(meta.location);
                        if let Some(listed) = listed {
                            return Some((Ok(listed), Some((state, prefix, below))));
                        }
                    }
                    Err(error) => {
                        let error = self.refine("list", &prefix, 0, &error);
                        let Some(last) = state.last.clone().filter(|_| state.is_sorted) else {
                            return Some((Err(error), None));
                        };
                        let tries = state.tries.get_or_insert_with(|| self.patience.tries());
                        if let Err(error) = tries.again(error).await {
                            return Some((Err(error), None));
                        }
                        state.pages = self.client.current().list_with_offset(Some(&below), &last);
                    }
                }
            }
        })
        .boxed()
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        let path = self.path("delete", name)?;
        if self.is_locked_azure() {
            return Box::pin(self.delete_locked_blob(name)).await;
        }
        let deleted = self.client.current().delete(&path).await;
        match deleted.map_err(|error| self.refine("delete", name, 0, &error)) {
            Err(BackendError::NotFound(..)) => Ok(()),
            // Blobs keep their locks after the store's lock was turned off, or its vault was removed.
            Err(error) if self.is_azure() => Box::pin(self.delete_locked_blob(name)).await.or(Err(error)),
            result => result,
        }
    }

    fn deletes_at_once(&self) -> usize {
        self.batches().map_or(1, |(_, most)| most)
    }

    async fn delete_many(&self, names: &[String]) -> Result<(), BackendError> {
        let ([first, _, ..], Some((store, _))) = (names, self.batches()) else {
            return delete_each(self, names).await;
        };
        let paths: Result<Vec<Path>, BackendError> = names.iter().map(|name| self.path("delete", name)).collect();
        let paths = futures::stream::iter(paths?.into_iter().map(Ok));
        let mut answers = store.delete_stream(paths.boxed());
        let (mut count, mut failed) = (0, None);
        while let Some(answer) = answers.next().await {
            let name = names.get(count).unwrap_or(first);
            count += 1;
            match answer.map_err(|error| self.refine("delete", name, 0, &error)) {
                Ok(_) | Err(BackendError::NotFound(..)) => {}
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        match failed {
            // The answer does not say whether a lock was the cause.
            Some(error) if self.is_azure() => delete_each(self, names).await.or(Err(error)),
            Some(error) => Err(error),
            None if count == names.len() => Ok(()),
            // The store has no batch delete: "not found" referred to the request, not to an object.
            None => Err(BackendError::refused(
                "delete",
                first,
                "the store does not delete many objects at once",
            )),
        }
    }
}

struct Listing<'a> {
    pages: BoxStream<'static, object_store::Result<ObjectMeta>>,
    last: Option<Path>,
    is_sorted: bool,
    /// Retry state of the page that failed last.
    tries: Option<RetryState<'a>>,
}
