//! An LRU cache that fetches each value only once, even for concurrent callers.

use std::collections::{BTreeMap, HashMap};
use std::hash::Hash;
use std::sync::{Arc, Mutex};

use tokio::sync::OnceCell;

struct CacheEntry<V> {
    cell: Arc<OnceCell<V>>,
    weight: usize,
    /// The logical time of the last access.
    turn: u64,
}

struct State<K, V> {
    kept: HashMap<K, CacheEntry<V>>,
    /// Keys by the time of their last access.
    order: BTreeMap<u64, K>,
    turn: u64,
    weight: usize,
}

impl<K: Hash + Eq + Copy, V> State<K, V> {
    /// Returns the key's cell, and marks it as most recently used.
    fn cell(&mut self, key: K) -> Arc<OnceCell<V>> {
        self.turn += 1;
        let turn = self.turn;
        let kept = self.kept.entry(key).or_insert_with(|| CacheEntry {
            cell: Arc::new(OnceCell::new()),
            weight: 0,
            turn,
        });
        self.order.remove(&kept.turn);
        kept.turn = turn;
        self.order.insert(turn, key);
        Arc::clone(&kept.cell)
    }

    fn remove(&mut self, key: K) {
        if let Some(kept) = self.kept.remove(&key) {
            self.order.remove(&kept.turn);
            self.weight -= kept.weight;
        }
    }
}

/// Evicts the least recently used values when their total weight exceeds the bound.
pub(crate) struct Cache<K, V> {
    state: Mutex<State<K, V>>,
    weight_max: usize,
}

impl<K: Hash + Eq + Copy, V: Clone> Cache<K, V> {
    pub(crate) fn new(weight_max: usize) -> Self {
        let state = State {
            kept: HashMap::new(),
            order: BTreeMap::new(),
            turn: 0,
            weight: 0,
        };
        Self {
            state: Mutex::new(state),
            weight_max,
        }
    }

    /// Returns a cached value without fetching it or refreshing its age.
    pub(crate) fn peek(&self, key: K) -> Option<V> {
        let state = self.state.lock().expect("no panic while held");
        state.kept.get(&key)?.cell.get().cloned()
    }

    /// Returns a value, and fetches it on a miss. Errors are not cached.
    pub(crate) async fn get<E, F>(&self, key: K, weigh: impl Fn(&V) -> usize, fetch: impl FnOnce() -> F) -> Result<V, E>
    where
        F: Future<Output = Result<V, E>>,
    {
        let cell = self.state.lock().expect("no panic while held").cell(key);
        if let Some(value) = cell.get() {
            return Ok(value.clone());
        }
        let fetched = cell.get_or_try_init(fetch).await.cloned();
        let mut state = self.state.lock().expect("no panic while held");
        // Another cell may be in the map by now.
        let is_ours = |kept: &&mut CacheEntry<V>| Arc::ptr_eq(&kept.cell, &cell);
        match &fetched {
            Ok(value) => {
                let weight = weigh(value).max(1);
                // Count the size only once.
                if let Some(kept) = state.kept.get_mut(&key).filter(is_ours)
                    && kept.weight == 0
                {
                    kept.weight = weight;
                    state.weight += weight;
                }
                while state.weight > self.weight_max {
                    let Some((_, oldest)) = state.order.first_key_value() else {
                        break;
                    };
                    let oldest = *oldest;
                    state.remove(oldest);
                }
            }
            Err(_) => {
                let is_empty = state
                    .kept
                    .get_mut(&key)
                    .filter(is_ours)
                    .is_some_and(|_| cell.get().is_none());
                if is_empty {
                    state.remove(key);
                }
            }
        }
        fetched
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn values_are_fetched_once_and_what_was_not_asked_for_longest_goes() {
        let cache = Cache::new(10);
        let fetches = AtomicUsize::new(0);
        let get = async |key: u32| {
            let fetch = || async {
                fetches.fetch_add(1, Ordering::Relaxed);
                tokio::task::yield_now().await;
                Ok::<_, ()>(key)
            };
            cache.get(key, |_| 4, fetch).await
        };
        let all = futures::future::join_all((0..8).map(|_| get(1))).await;
        assert!(all.iter().all(|v| *v == Ok(1)));
        assert_eq!(fetches.load(Ordering::Relaxed), 1);
        for key in [2, 3] {
            assert_eq!(get(key).await, Ok(key));
        }
        assert_eq!((cache.peek(1), cache.peek(2)), (None, Some(2)));
        assert_eq!(get(1).await, Ok(1));
        assert_eq!(fetches.load(Ordering::Relaxed), 4, "1 was dropped when 3 came");
        for key in [3, 2, 3] {
            assert_eq!(get(key).await, Ok(key));
        }
        assert_eq!(
            fetches.load(Ordering::Relaxed),
            5,
            "3 was asked for after 1, and stayed"
        );
    }

    #[tokio::test]
    async fn an_error_is_not_kept() {
        let cache = Cache::new(10);
        assert_eq!(cache.get(1, |_: &u32| 1, || async { Err("no") }).await, Err("no"));
        assert_eq!(cache.get(1, |_| 1, || async { Ok::<_, &str>(7) }).await, Ok(7));
    }
}
