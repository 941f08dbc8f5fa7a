//! A site's connections to the two stores.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use tokio::sync::watch;
use tresor_storage::backend::{Backend, BackendError, ListedObject, OpenStore};
use tresor_worker::home::{StoreConfigs, Stores};

/// Requests to one store that do not arrive.
#[derive(Debug, Clone, Copy)]
pub(super) struct Block {
    /// How they begin, such as `put points/`.
    pub(super) requests: &'static str,
    /// They arrive when the block ends. Otherwise they fail.
    pub(super) is_late: bool,
}

#[derive(Debug, Default)]
pub(super) struct Link {
    /// By store.
    pub(super) blocks: watch::Sender<[Option<Block>; 2]>,
    /// The requests that were delayed.
    pub(super) late: AtomicU32,
}

pub(super) struct LinkedStores(pub(super) Arc<Link>);

impl Stores for LinkedStores {
    fn open(&self, url: &str, create: bool) -> Result<OpenStore, BackendError> {
        let (link, store) = (Arc::clone(&self.0), usize::from(url.ends_with("store-b")));
        let opened = StoreConfigs::default().open(url, create)?;
        Ok(opened.behind(move |inner| Linked {
            inner,
            link: Arc::clone(&link),
            store,
        }))
    }
}

struct Linked {
    inner: Arc<dyn Backend>,
    link: Arc<Link>,
    store: usize,
}

impl Linked {
    async fn reach(&self, verb: &'static str, name: &str) -> Result<&dyn Backend, BackendError> {
        let (request, mut blocks) = (format!("{verb} {name}"), self.link.blocks.subscribe());
        loop {
            let block = blocks.borrow_and_update()[self.store];
            match block.filter(|block| request.starts_with(block.requests)) {
                None => return Ok(&self.inner),
                Some(block) if block.is_late => self.link.late.fetch_add(1, Ordering::Relaxed),
                Some(_) => return Err(BackendError::Unavailable(verb, name.into(), "the link is cut".into())),
            };
            blocks.changed().await.unwrap();
        }
    }
}

#[async_trait]
impl Backend for Linked {
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        self.reach("put", name).await?.create(name, buffers).await
    }

    async fn overwrite(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        self.reach("put", name).await?.overwrite(name, buffers).await
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        self.reach("get", name).await?.read(name, max).await
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        self.reach("get", name).await?.read_range(name, range).await
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        self.reach("get", name).await?.length(name).await
    }

    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        let prefix = prefix.to_owned();
        let listing = async move {
            match self.reach("list", &prefix).await {
                Ok(store) => store.list(&prefix),
                Err(error) => stream::iter([Err(error)]).boxed(),
            }
        };
        stream::once(listing).flatten().boxed()
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        self.reach("delete", name).await?.delete(name).await
    }
}
