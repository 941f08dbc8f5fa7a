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
use crate::pack::Footer;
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
    pub(crate) async fn cache_recipes(&self, name: &str, footer: &Footer, pack: &[u8]) {
        let Some(CacheUse { cache, .. }) = &self.cache else {
            return;
        };
        for frame in footer.frames.iter().filter(|frame| frame.kind == FrameKind::Recipe) {
            let bytes = &pack[frame.offset as usize..][..frame.length as usize];
            cache
                .put(self.key(name, frame.offset), Bytes::copy_from_slice(bytes))
                .await;
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Mutex;

    use tresor_vocabulary::ids::SessionId;

    use super::*;
    use crate::backend::{Backend as _, Counters, Metered};
    use crate::ids::{Location, PartId, Writer};
    use crate::sweep::test_vault::{CLUSTER, TestVault};
    use crate::sweep::{Moved, put_moved, read_moved};
    use crate::vault::VaultReader;

    #[derive(Default)]
    struct Entries(Mutex<BTreeMap<MetadataKey, Bytes>>);

    #[async_trait]
    impl MetadataCache for Entries {
        async fn get(&self, key: MetadataKey) -> Option<Bytes> {
            self.0.lock().unwrap().get(&key).cloned()
        }

        async fn put(&self, key: MetadataKey, bytes: Bytes) {
            self.0.lock().unwrap().insert(key, bytes);
        }
    }

    struct Worker {
        stage: TestVault,
        entries: Arc<Entries>,
        counters: Arc<Counters>,
        vault: Arc<Vault>,
        leaf: Location,
    }

    impl Worker {
        async fn new() -> Self {
            let (stage, entries, counters) = (TestVault::new(), Arc::new(Entries::default()), Arc::default());
            let point = stage.back_up(1, &[1, 2], None).await;
            let leaf = stage.tree(&point).child(0, 0).await.unwrap().unwrap().hint;
            let vault = stage
                .vault
                .in_store(Arc::new(Metered::new(stage.store.clone(), Arc::clone(&counters))));
            let vault = Arc::new(vault.with_cache(Arc::clone(&entries) as _));
            Self {
                stage,
                entries,
                counters,
                vault,
                leaf,
            }
        }

        /// The bytes that reading the leaf takes from the store.
        async fn read(&self, vault: Arc<Vault>) -> crate::Result<u64> {
            let before = self.counters.snapshot().bytes_got;
            VaultReader::new(vault, None)
                .frame(FrameKind::Recipe, self.leaf)
                .await?;
            Ok(self.counters.snapshot().bytes_got - before)
        }

        async fn read_cached(&self) -> crate::Result<u64> {
            self.read(Vault::through_cache(&self.vault)).await
        }
    }

    #[tokio::test]
    async fn a_hit_reads_only_the_header_and_a_damaged_entry_is_replaced() {
        let worker = Worker::new().await;
        worker.read_cached().await.unwrap();
        assert_eq!(worker.read_cached().await.unwrap(), OBJECT_HEADER as u64);
        for entry in worker.entries.0.lock().unwrap().values_mut() {
            entry.truncate(entry.len() - 1);
        }
        assert!(worker.read_cached().await.unwrap() > u64::from(worker.leaf.frame_length));
        assert_eq!(worker.read_cached().await.unwrap(), OBJECT_HEADER as u64);
    }

    #[tokio::test]
    async fn the_cache_hides_neither_a_lost_pack_nor_damage_from_a_plain_reader() {
        let worker = Worker::new().await;
        worker.read_cached().await.unwrap();
        let (store, name) = (&worker.stage.store, names::pack(worker.leaf.pack));
        let mut pack = store.objects()[&name].to_vec();
        pack[worker.leaf.frame_offset as usize + 30] ^= 1;
        store.replace(&name, pack);
        assert!(worker.read(Arc::clone(&worker.vault)).await.unwrap_err().is_lost());
        store.delete(&name).await.unwrap();
        assert!(worker.read_cached().await.unwrap_err().is_missing());
    }

    #[tokio::test]
    async fn a_redirect_that_was_written_anew_is_read_anew() {
        let worker = Worker::new().await;
        let (cached, old) = (Vault::through_cache(&worker.vault), worker.leaf);
        for seq in [7, 8] {
            let mut moved = Moved::new(old.pack);
            moved.insert(
                old,
                Location {
                    pack: PackId { seq, ..old.pack },
                    ..old
                },
            );
            put_moved(&cached, Writer::new(CLUSTER, SessionId(9), PartId(1)), &moved)
                .await
                .unwrap();
            for _ in 0..2 {
                assert_eq!(read_moved(&cached, old.pack).await.unwrap(), moved);
            }
            worker.stage.store.delete(&names::moved(old.pack)).await.unwrap();
            assert!(read_moved(&cached, old.pack).await.unwrap_err().is_missing());
        }
    }
}
