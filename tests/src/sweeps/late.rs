//! What comes late: a gate where something waits until the story goes on, a store behind one, and names in listings.

use std::collections::BTreeSet;
use std::ops::Range;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::BoxStream;
use tokio::sync::watch;
use tresor_storage::backend::{Backend, BackendError, ListedObject, Memory};

/// Where something waits until the story goes on.
#[derive(Debug)]
pub struct Gate {
    is_open: watch::Sender<bool>,
    waiting: watch::Sender<u64>,
}

impl Gate {
    /// Makes one.
    pub fn new(is_open: bool) -> Self {
        Self {
            is_open: watch::Sender::new(is_open),
            waiting: watch::Sender::new(0),
        }
    }

    /// Lets everything pass from now on.
    pub fn open(&self) {
        self.is_open.send_replace(true);
    }

    /// Waits until the gate is open.
    pub async fn pass(&self) {
        let mut is_open = self.is_open.subscribe();
        if !*is_open.borrow() {
            self.waiting.send_modify(|waiting| *waiting += 1);
        }
        // This gate has the sender, so it lasts longer.
        let _ = is_open.wait_for(|is_open| *is_open).await;
    }

    /// Waits until something waits here.
    pub async fn is_reached(&self) {
        let _ = self.waiting.subscribe().wait_for(|waiting| *waiting > 0).await;
    }
}

/// What a store is told late.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Late {
    /// Objects that are put into a folder.
    Puts(&'static str),
    /// That objects of a folder are to be deleted.
    Deletes(&'static str),
}

/// A store that hears some things only when its gate opens.
#[derive(Debug)]
pub struct LateStore {
    inner: Memory,
    late: Late,
    /// Where they wait.
    pub gate: Gate,
}

impl LateStore {
    /// Wraps a store.
    pub fn new(inner: Memory, late: Late) -> Self {
        Self {
            inner,
            late,
            gate: Gate::new(false),
        }
    }
}

#[async_trait]
impl Backend for LateStore {
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        if let Late::Puts(folder) = self.late
            && name.starts_with(folder)
        {
            self.gate.pass().await;
        }
        self.inner.create(name, buffers).await
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        self.inner.read(name, max).await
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
        if let Late::Deletes(folder) = self.late
            && name.starts_with(folder)
        {
            self.gate.pass().await;
        }
        self.inner.delete(name).await
    }
}

/// A store whose listings of a folder lack what came since it was wrapped.
pub(super) struct OldListing {
    inner: Memory,
    folder: &'static str,
    known: BTreeSet<String>,
}

impl OldListing {
    /// Wraps a store.
    pub(super) fn new(inner: Memory, folder: &'static str) -> Self {
        let known = inner.objects().into_keys().collect();
        Self { inner, folder, known }
    }
}

#[async_trait]
impl Backend for OldListing {
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        self.inner.create(name, buffers).await
    }

    async fn overwrite(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        self.inner.overwrite(name, buffers).await
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        self.inner.read(name, max).await
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        self.inner.read_range(name, range).await
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        self.inner.length(name).await
    }

    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        let listed = self.inner.list(prefix).filter(|listed| {
            let is_new = |name: &String| name.starts_with(self.folder) && !self.known.contains(name);
            let is_hidden = listed.as_ref().is_ok_and(|listed| is_new(&listed.name));
            std::future::ready(!is_hidden)
        });
        listed.boxed()
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        self.inner.delete(name).await
    }
}
