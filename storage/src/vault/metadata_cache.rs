//! The port to a worker's cache of recipe frames, manifests, redirects and pack lists. Entries are encrypted as in the store.
//!
//! ◆ A cache never proves that a store has something. Three rules ensure that:
//! 1. Only [`Vault::through_cache`] reads it. Callers use that to learn what an object says, never whether it is intact.
//! 2. Each hit reads the object's header from the store. A lost object is therefore still missing.
//! 3. The header has a random salt. So an entry cannot stand in for another object of the same name, such as a redirect written anew.
//!
//! An entry is authenticated like the store's own bytes. A damaged one is a miss.

use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;

use super::{Vault, names};
use crate::ids::PackId;
use crate::pack::FinishedPack;
use crate::seal::{FrameKind, OBJECT_HEADER};

/// Names an object, or a frame of a pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct MetadataKey(pub [u8; 16]);

/// A cache may drop or damage any entry. It reports no errors, because they only cost time.
#[async_trait]
pub trait MetadataCache: Send + Sync + 'static {
    /// The bytes that were last put, if they are still there.
    async fn get(&self, key: MetadataKey) -> Option<Bytes>;

    /// Adds or replaces an entry, if there is room.
    async fn put(&self, key: MetadataKey, bytes: Bytes);
}

/// A vault's use of a cache.
#[derive(Clone)]
pub(super) struct CacheUse {
    pub(super) cache: Arc<dyn MetadataCache>,
    /// Otherwise the vault only adds the recipes that it writes.
    pub(super) is_read: bool,
}

impl Vault {
    fn key(&self, name: &str, offset: u32) -> MetadataKey {
        let hash = blake3::hash(&[&self.id.0[..], &offset.to_le_bytes(), name.as_bytes()].concat());
        MetadataKey(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
    }

    fn cache_to_read(&self) -> Option<&dyn MetadataCache> {
        let usage = self.cache.as_ref().filter(|usage| usage.is_read)?;
        Some(usage.cache.as_ref())
    }

    /// A small object from the cache, if the store has an object of this name with the same header.
    pub(super) async fn cached_object(&self, name: &str) -> Option<Bytes> {
        let cached = self.cache_to_read()?.get(self.key(name, 0)).await?;
        let header = self.backend.read_range(name, 0..OBJECT_HEADER as u64).await.ok()?;
        cached.starts_with(&header).then_some(cached)
    }

    /// A recipe frame from the cache. The caller opens it with the keys from the pack's header in the store.
    pub(super) async fn cached_frame(&self, pack: PackId, offset: u32) -> Option<Bytes> {
        self.cache_to_read()?.get(self.key(&names::pack(pack), offset)).await
    }

    /// Caches what was read and authenticated, at an offset of an object.
    pub(super) async fn cache_read(&self, name: &str, offset: u32, bytes: &Bytes) {
        if let Some(cache) = self.cache_to_read() {
            cache.put(self.key(name, offset), bytes.clone()).await;
        }
    }

    /// Caches the recipe frames of a new pack, because the next backup and the next garbage collection will read them.
    pub(super) async fn cache_recipes(&self, pack: &FinishedPack) {
        let Some(CacheUse { cache, .. }) = &self.cache else {
            return;
        };
        for frame in pack
            .footer
            .frames
            .iter()
            .filter(|frame| frame.kind == FrameKind::Recipe)
        {
            let bytes = &pack.object[frame.offset as usize..][..frame.length as usize];
            cache
                .put(self.key(&pack.name, frame.offset), Bytes::copy_from_slice(bytes))
                .await;
        }
    }
}
