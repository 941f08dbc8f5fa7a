//! A store for write-order tests. A simulated crash may lose anything that was not synced.
//!
//! As on a disk, an object is visible once its put has begun, but durable only when the put has returned.
//! Each put takes a seeded number of scheduler turns, so puts that nobody awaited become durable out of order.
//! [`VolatileStore::crash`] then exposes a missing or early step.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;

use super::memory::{cut, join};
use super::random::Random;
use super::{Backend, BackendError, ListedObject, check_name, check_prefix};

/// Maximum scheduler turns until a put or a delete is durable.
const TURNS_MAX: u64 = 8;

#[derive(Debug)]
struct Object {
    bytes: Bytes,
    is_safe: bool,
}

#[derive(Debug)]
struct State {
    objects: BTreeMap<String, Object>,
    /// Objects whose deletion is not durable yet.
    leaving: BTreeMap<String, Bytes>,
    boots: u64,
    random: Random,
}

/// An in-memory store that tracks which objects are durable.
#[derive(Debug)]
pub struct VolatileStore {
    state: Mutex<State>,
}

impl VolatileStore {
    /// Creates an empty store. The seed decides how long puts take and what survives a crash.
    pub fn new(seed: u64) -> Self {
        let state = State {
            objects: BTreeMap::new(),
            leaving: BTreeMap::new(),
            boots: 0,
            random: Random::seeded(seed),
        };
        Self {
            state: Mutex::new(state),
        }
    }

    /// Simulates a power failure. Calls in flight fail, and each change that was not durable survives or not at random.
    pub fn crash(&self) {
        let State {
            objects,
            leaving,
            boots,
            random,
        } = &mut *self.lock();
        *boots += 1;
        objects.retain(|_, object| object.is_safe || random.chance(0.5));
        for (name, bytes) in std::mem::take(leaving) {
            if random.chance(0.5) {
                objects.entry(name).or_insert(Object { bytes, is_safe: true });
            }
        }
        for object in objects.values_mut() {
            object.is_safe = true;
        }
    }

    /// Names of the objects that are not durable yet.
    pub fn unsafe_names(&self) -> Vec<String> {
        self.lock()
            .objects
            .iter()
            .filter(|(_, object)| !object.is_safe)
            .map(|(name, _)| name.clone())
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn get(&self, operation: &'static str, name: &str) -> Result<Bytes, BackendError> {
        check_name(operation, name)?;
        let state = self.lock();
        state
            .objects
            .get(name)
            .map(|object| object.bytes.clone())
            .ok_or_else(|| BackendError::NotFound(name.into()))
    }

    /// Yields `turns` times, then completes the call. Fails if the store crashed meanwhile.
    async fn settle(
        &self,
        operation: &'static str,
        name: &str,
        boot: u64,
        turns: u64,
        end: impl FnOnce(&mut State) + Send,
    ) -> Result<(), BackendError> {
        for _ in 0..turns {
            tokio::task::yield_now().await;
        }
        let mut state = self.lock();
        if state.boots != boot {
            return Err(BackendError::refused(operation, name, "the store crashed on purpose"));
        }
        end(&mut state);
        Ok(())
    }
}

#[async_trait]
impl Backend for VolatileStore {
    async fn create(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        check_name("put", name)?;
        let (boot, turns) = {
            let mut state = self.lock();
            if state.objects.contains_key(name) {
                return Err(BackendError::Exists(name.into()));
            }
            state.objects.insert(
                name.into(),
                Object {
                    bytes: join(buffers),
                    is_safe: false,
                },
            );
            (state.boots, state.random.below(TURNS_MAX))
        };
        self.settle("put", name, boot, turns, |state| {
            if let Some(object) = state.objects.get_mut(name) {
                object.is_safe = true;
            }
        })
        .await
    }

    async fn overwrite(&self, name: &str, buffers: &[Bytes]) -> Result<(), BackendError> {
        check_name("put", name)?;
        let (boot, turns) = {
            let mut state = self.lock();
            (state.boots, state.random.below(TURNS_MAX))
        };
        let bytes = join(buffers);
        // The old object stays visible until the put completes.
        self.settle("put", name, boot, turns, |state| {
            state.objects.insert(name.into(), Object { bytes, is_safe: true });
        })
        .await
    }

    async fn read(&self, name: &str, max: usize) -> Result<Bytes, BackendError> {
        let bytes = self.get("read", name)?;
        BackendError::check_length(name, bytes.len() as u64, max)?;
        Ok(bytes)
    }

    async fn read_range(&self, name: &str, range: Range<u64>) -> Result<Bytes, BackendError> {
        cut(name, &self.get("read", name)?, &range)
    }

    async fn length(&self, name: &str) -> Result<u64, BackendError> {
        Ok(self.get("read", name)?.len() as u64)
    }

    fn list(&self, prefix: &str) -> BoxStream<'_, Result<ListedObject, BackendError>> {
        if let Err(error) = check_prefix(prefix) {
            return futures::stream::iter([Err(error)]).boxed();
        }
        let state = self.lock();
        let listed: Vec<_> = state
            .objects
            .iter()
            .filter(|(name, _)| name.starts_with(prefix))
            .map(|(name, object)| {
                Ok(ListedObject {
                    name: name.clone(),
                    length: object.bytes.len() as u64,
                })
            })
            .collect();
        futures::stream::iter(listed).boxed()
    }

    async fn delete(&self, name: &str) -> Result<(), BackendError> {
        check_name("delete", name)?;
        let (boot, turns) = {
            let mut state = self.lock();
            let Some(object) = state.objects.remove(name) else {
                return Ok(());
            };
            if object.is_safe {
                state.leaving.insert(name.into(), object.bytes);
            }
            (state.boots, state.random.below(TURNS_MAX))
        };
        self.settle("delete", name, boot, turns, |state| {
            state.leaving.remove(name);
        })
        .await
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::sync::Arc;

    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn what_was_waited_for_survives_and_what_was_not_may_be_lost() {
        let mut lost = 0;
        let mut kept = 0;
        for seed in 0..50 {
            let store = VolatileStore::new(seed);
            store.create("waited", &[Bytes::from_static(b"x")]).await.unwrap();
            let mut dropped = store.create("dropped", &[]);
            let finished = (&mut dropped).now_or_never().is_some();
            drop(dropped);
            store.length("dropped").await.unwrap();
            assert_eq!(store.unsafe_names().is_empty(), finished);
            store.crash();
            assert_eq!(store.read("waited", 1).await.unwrap(), "x");
            match store.length("dropped").await {
                Ok(_) => kept += 1,
                Err(_) => {
                    assert!(!finished);
                    lost += 1;
                }
            }
        }
        assert!(lost > 10 && kept > 10, "{lost} lost, {kept} kept");
    }

    #[tokio::test]
    async fn puts_that_are_not_waited_for_become_safe_in_another_order() {
        let mut reordered = false;
        for seed in 0..20 {
            let store = Arc::new(VolatileStore::new(seed));
            let tasks: Vec<_> = ["1", "2"]
                .map(|name| {
                    let store = store.clone();
                    tokio::spawn(async move { store.create(name, &[]).await })
                })
                .into();
            for _ in 0..4 {
                tokio::task::yield_now().await;
            }
            reordered |= store.unsafe_names() == ["1"];
            for task in tasks {
                task.await.unwrap().unwrap();
            }
            assert!(store.unsafe_names().is_empty());
        }
        assert!(reordered);
    }

    #[tokio::test]
    async fn a_call_under_way_at_the_crash_fails() {
        let mut failed = 0;
        for seed in 0..20 {
            let store = Arc::new(VolatileStore::new(seed));
            let task = tokio::spawn({
                let store = store.clone();
                async move { store.create("a", &[]).await }
            });
            tokio::task::yield_now().await;
            store.crash();
            failed += usize::from(task.await.unwrap().is_err());
        }
        assert!(failed > 5, "{failed}");
    }
}
