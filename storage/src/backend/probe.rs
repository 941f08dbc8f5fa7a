//! Probes a store's capabilities before a vault relies on it.

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::join;
use tresor_vocabulary::ids::{hex, random_bytes};

use super::{Backend, BackendError, ListedObject, delete_if_allowed};

/// The capabilities that the probe observed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoreCapabilities {
    /// The store refuses to create over an existing object and keeps its bytes. Without this, only unique names protect objects.
    pub create_only: bool,
    /// The store lists an object right after storing it. Without this, a vault is not safe here.
    pub lists_fresh: bool,
    /// A ranged read returns exactly the requested bytes.
    pub ranged_reads: bool,
    /// Deletes work and are idempotent. This is false with object lock, or with credentials that may not delete.
    pub deletes: bool,
}

/// Prefix of the probe's objects. A killed probe may leave some behind, and they are never important.
const FOLDER: &str = "probe/";

/// Probes the store with two small objects of random names, and removes them. Independent requests run concurrently, to hide latency.
///
/// Wrong behaviour shows in the result. A failed request is an error: no permission to put or read, no bucket, no space, no connection.
pub async fn probe(backend: &dyn Backend) -> Result<StoreCapabilities, BackendError> {
    let folder = format!("{FOLDER}{}/", hex(&random_bytes::<16>()));
    let (kept, deleted) = (format!("{folder}object"), format!("{folder}deleted"));
    let (keeps, deletes) = join(keeps(backend, &folder, &kept), deletes(backend, &deleted)).await;
    if keeps.is_err() || deletes.is_err() {
        // Ignore cleanup errors: the relevant error is already known. At most a few bytes stay below `probe/`.
        let _ = join(backend.delete(&kept), backend.delete(&deleted)).await;
    }
    let abilities = keeps?;
    let deletes = deletes?;
    Ok(StoreCapabilities { deletes, ..abilities })
}

/// Probes create-only puts, listing after a write, and ranged reads.
async fn keeps(backend: &dyn Backend, folder: &str, name: &str) -> Result<StoreCapabilities, BackendError> {
    let first = Bytes::from_static(b"the first object of this name");
    let second = Bytes::from_static(b"another one, of other length, that must not replace it");

    backend.create(name, std::slice::from_ref(&first)).await?;
    let again = backend.create(name, std::slice::from_ref(&second));
    let list = || backend.list(folder).try_collect::<Vec<_>>();
    let (again, listed) = join(again, list()).await;
    let refused = match again {
        Ok(()) => false,
        Err(BackendError::Exists(..)) => true,
        Err(error) => return Err(error),
    };
    let shows = |listed: &[ListedObject], bytes: &Bytes| {
        let is_it = |item: &ListedObject| item.name == name && item.length == bytes.len() as u64;
        listed.iter().any(is_it)
    };
    // A store may overwrite in place. Then the concurrent listing may have seen a truncated object, and is repeated.
    let lists_fresh = shows(&listed?, &first) || (!refused && shows(&list().await?, &second));
    // For the same reason, the reads wait until the put has ended.
    let (stored, part) = join(backend.read(name, second.len()), backend.read_range(name, 4..9)).await;
    let stored = stored?;
    let ranged_reads = match part {
        Ok(part) => [&first, &second].iter().any(|bytes| bytes.get(4..9) == Some(&part[..])),
        Err(BackendError::Range(..) | BackendError::Refused(..)) => false,
        Err(error) => return Err(error),
    };
    delete_if_allowed(backend, name).await?;
    Ok(StoreCapabilities {
        create_only: refused && stored == first,
        lists_fresh,
        ranged_reads,
        deletes: false,
    })
}

/// Whether an object can be deleted, and deleted again.
async fn deletes(backend: &dyn Backend, name: &str) -> Result<bool, BackendError> {
    let bytes = Bytes::from_static(b"an object that goes again");
    backend.create(name, std::slice::from_ref(&bytes)).await?;
    if !delete_if_allowed(backend, name).await? {
        return Ok(false);
    }
    match backend.length(name).await {
        Err(BackendError::NotFound(..)) => Ok(backend.delete(name).await.is_ok()),
        Ok(_) => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::ops::Range;

    use async_trait::async_trait;
    use futures::stream::BoxStream;
    use futures::{FutureExt, StreamExt};

    use super::*;
    use crate::backend::Memory;
    use crate::backend::faulty::{CallKind, Fault, Faulty, Rule};
    use crate::backend::high_latency::HighLatency;

    /// Answers 200 to a create-only put and overwrites; lists nothing; ignores ranges; deletes nothing.
    #[derive(Default)]
    struct Careless(Memory);

    #[async_trait]
    impl Backend for Careless {
        async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
            self.0.replace(name, buffers.concat());
            Ok(())
        }
        async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
            self.0.read(name, max).await
        }
        async fn read_range(&self, name: &str, _: Range<u64>) -> Result<Bytes, BackendError> {
            self.0.read(name, usize::MAX).await
        }
        async fn length(&self, name: &str) -> Result<u64, BackendError> {
            self.0.length(name).await
        }
        fn list(&self, _: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
            futures::stream::empty().boxed()
        }
        async fn delete(&self, _: &str) -> Result<(), BackendError> {
            Ok(())
        }
    }

    /// Truncates an object before it writes the new bytes, as `rclone serve s3` does.
    #[derive(Default)]
    struct InPlace(Memory);

    #[async_trait]
    impl Backend for InPlace {
        async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
            self.0.replace(name, Vec::new());
            tokio::task::yield_now().await;
            self.0.replace(name, buffers.concat());
            Ok(())
        }
        async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
            self.0.read(name, max).await
        }
        async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
            self.0.read_range(name, range).await
        }
        async fn length(&self, name: &str) -> Result<u64, BackendError> {
            self.0.length(name).await
        }
        fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
            let prefix = prefix.to_owned();
            async move { self.0.list(&prefix) }.flatten_stream().boxed()
        }
        async fn delete(&self, name: &str) -> Result<(), BackendError> {
            self.0.delete(name).await
        }
    }

    #[tokio::test]
    async fn a_store_that_overwrites_in_place_can_hold_a_vault() {
        let found = probe(&InPlace::default()).await.unwrap();
        assert!(
            found.lists_fresh && found.ranged_reads && !found.create_only,
            "{found:?}"
        );
    }

    #[tokio::test]
    async fn an_honest_store_can_everything_and_is_left_empty() {
        let memory = Memory::new();
        let abilities = probe(&memory).await.unwrap();
        assert_eq!(
            abilities,
            StoreCapabilities {
                create_only: true,
                lists_fresh: true,
                ranged_reads: true,
                deletes: true
            }
        );
        assert!(memory.objects().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_is_far_away_is_asked_several_things_at_once() {
        let far = HighLatency::new(Memory::new());
        probe(&far).await.unwrap();
        assert_eq!(far.turns(), 4);
    }

    #[tokio::test]
    async fn a_careless_store_is_seen_through() {
        let abilities = probe(&Careless::default()).await.unwrap();
        assert_eq!(
            abilities,
            StoreCapabilities {
                create_only: false,
                lists_fresh: false,
                ranged_reads: false,
                deletes: false
            }
        );
    }

    #[tokio::test]
    async fn a_store_that_does_not_list_what_it_just_stored_is_found() {
        let store = Faulty::new(Memory::new(), 1).rule(Rule::always(Fault::Short).on(CallKind::List));
        assert!(!probe(&store).await.unwrap().lists_fresh);
    }

    #[tokio::test]
    async fn a_store_that_refuses_to_delete_is_one_that_cannot() {
        // Google denies it, Azure refuses it.
        for fault in [Fault::Denied, Fault::Refused] {
            let store = Faulty::new(Memory::new(), 1).rule(Rule::always(fault).on(CallKind::Delete));
            let abilities = probe(&store).await.unwrap();
            assert!(!abilities.deletes && abilities.create_only, "{abilities:?}");
        }
        let silent = Faulty::new(Memory::new(), 1).rule(Rule::always(Fault::Unavailable).on(CallKind::Delete));
        assert!(matches!(probe(&silent).await, Err(BackendError::Unavailable(..))));
    }

    #[tokio::test]
    async fn a_denied_probe_is_an_error_and_leaves_nothing() {
        for on in [CallKind::Put, CallKind::Read, CallKind::Length, CallKind::List] {
            let store = Faulty::new(Memory::new(), 1).rule(Rule::always(Fault::Denied).on(on));
            assert!(matches!(probe(&store).await, Err(BackendError::Denied(..))), "{on:?}");
            assert!(store.inner().objects().is_empty(), "{on:?}");
        }
    }
}
