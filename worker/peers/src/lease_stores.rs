//! Opens the stores of a vault that a lease names.
//!
//! A single store is used directly. [`Copies`] combines several stores into one backend, once per attempt, since it tracks the attempt's writes.
//! That backend includes stores that this worker cannot reach. Other workers relay them for a job that maintains a store ([`crate::relay`]).
//! For all other jobs such a store is unavailable, so that its objects are never considered missing.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};
use tresor_storage::backend::{Copies, Counters, KnownPacks, Member, OpenStore};
use tresor_storage::throttle::ThrottleChain;
use tresor_vocabulary::causes::chain;
use tresor_worker_lease::port::LeaseVault;
use tresor_worker_lease::port::store::{LeaseStoreState, VaultStore};
use tresor_worker_pipeline::objects::{Objects, UnavailableStore};

/// Timeout for opening a store that the log considers offline. No backup needs such a store, and a copy job has opened it just before.
const AWAY_PATIENCE: Duration = Duration::from_secs(1);

/// This worker's region and reachable stores.
#[derive(Debug, Clone, Default)]
pub struct Reach {
    /// May be empty.
    pub region: String,
    /// URL prefixes of the reachable stores. Empty: all.
    pub stores: Vec<String>,
}

impl Reach {
    pub fn reaches(&self, url: &str) -> bool {
        self.stores.is_empty() || self.stores.iter().any(|prefix| url.starts_with(prefix.as_str()))
    }
}

/// One of several stores, and the result of opening it.
#[derive(Clone)]
pub struct MemberStore {
    store: VaultStore,
    opened: Result<OpenStore, String>,
    /// How long this store alone delayed the attempt.
    held_up: Duration,
    /// Other workers relay the store to this one.
    is_relayed: bool,
}

/// The stores of a vault.
#[derive(Clone)]
pub enum LeaseStores {
    One(OpenStore),
    /// The nearest first.
    Several {
        places: Vec<MemberStore>,
        main: u16,
        known: Arc<KnownPacks>,
    },
}

impl LeaseStores {
    /// Opens all stores of a vault that has several, at the same time.
    ///
    /// ◆ A directory on a dead share hangs. So once one store is open, the others get only [`Copies::PATIENCE`].
    /// The attempt continues without the late ones, as if they were offline. If no store opens, returns the main store's error.
    pub async fn open<E, F>(
        lease: &LeaseVault,
        reach: &Reach,
        known: &Arc<KnownPacks>,
        open: impl Fn(String) -> F,
    ) -> Result<Self, E>
    where
        E: std::error::Error + 'static,
        F: Future<Output = Result<OpenStore, E>>,
    {
        let stores = lease.stores.iter();
        let stores = stores.filter(|store| store.standing != LeaseStoreState::Going);
        let mut places: Vec<MemberStore> = stores.map(MemberStore::beyond).collect();
        let reached = places.iter().enumerate();
        let reached = reached.filter(|(_, place)| reach.reaches(&place.store.url));
        let mut late: BTreeSet<usize> = reached.map(|(at, _)| at).collect();
        let opening = late.iter().map(|&at| {
            let opened = open(places[at].store.url.clone());
            async move { (at, opened.await) }
        });
        let mut opening: FuturesUnordered<_> = opening.collect();
        let (mut first, mut failed) = (None::<Instant>, None);
        loop {
            let next = match first {
                None => opening.next().await,
                Some(first) => {
                    let patience = late.iter().map(|at| places[*at].patience()).max();
                    let until = first + patience.unwrap_or_default();
                    timeout_at(until, opening.next()).await.unwrap_or_default()
                }
            };
            let Some((at, opened)) = next else { break };
            late.remove(&at);
            let place = &mut places[at];
            place.held_up = first.map_or(Duration::ZERO, |first| first.elapsed());
            place.opened = opened.map_err(|error| {
                let why = chain(&error);
                if failed.is_none() || place.store.url == lease.url {
                    failed = Some(error);
                }
                why
            });
            if place.opened.is_ok() {
                first.get_or_insert_with(Instant::now);
            }
        }
        for at in late {
            let place = &mut places[at];
            tracing::warn!(
                store = place.store.url,
                "going on without a store whose directory does not answer"
            );
            place.opened = Err(String::from("its directory does not answer"));
        }
        if let Some(error) = failed
            && places.iter().all(|place| place.opened.is_err())
        {
            return Err(error);
        }
        let main = places.iter().find(|place| place.store.url == lease.url);
        let main = main.or(places.first()).map_or(0, |place| place.store.number);
        places.sort_by_cached_key(|place| place.distance(reach));
        let known = Arc::clone(known);
        Ok(Self::Several { places, main, known })
    }

    /// Adds the stores, by number, that other workers relay.
    pub fn relay(&mut self, relayed: Vec<(u16, OpenStore)>) {
        let Self::Several { places, .. } = self else { return };
        for (number, store) in relayed {
            let shut = |place: &&mut MemberStore| place.store.number == number && place.opened.is_err();
            if let Some(place) = places.iter_mut().find(shut) {
                place.opened = Ok(store);
                place.is_relayed = true;
            }
        }
    }

    /// Replaces each open store by a view of it. `view` also gets the store's URL in the lease, which is `url` for a single store.
    pub(crate) fn wrap(&mut self, url: &str, view: impl Fn(&str, OpenStore) -> OpenStore) {
        match self {
            Self::One(store) => *store = view(url, store.clone()),
            Self::Several { places, .. } => {
                for place in places {
                    if let Ok(store) = &mut place.opened {
                        *store = view(&place.store.url, store.clone());
                    }
                }
            }
        }
    }

    /// The main store's canonical URL. `url` is the lease's.
    pub fn url(&self, url: &str) -> String {
        let open = match self {
            Self::One(store) => Some(store),
            Self::Several { places, main, .. } => {
                let main = places.iter().find(|place| place.store.number == *main);
                main.and_then(|place| place.opened.as_ref().ok())
            }
        };
        open.map_or_else(|| url.to_owned(), |store| store.url.clone())
    }

    fn stores(&self) -> Vec<&OpenStore> {
        match self {
            Self::One(store) => vec![store],
            Self::Several { places, .. } => places.iter().filter_map(|place| place.opened.as_ref().ok()).collect(),
        }
    }

    pub fn counters(&self) -> Vec<Arc<Counters>> {
        let stores = self.stores().into_iter();
        stores.map(|store| Arc::clone(&store.counters)).collect()
    }

    /// Builds the backend for an attempt. `pace` gives the bandwidth limit for a store's URL.
    pub(crate) fn for_attempt(&self, url: &str, pace: impl Fn(&str) -> ThrottleChain) -> Objects {
        let (places, main, known) = match self {
            Self::One(store) => {
                let backend = store.throttled(pace(url)).backend;
                return Objects { backend, copies: None };
            }
            Self::Several { places, main, known } => (places, *main, known),
        };
        let members = places.iter().map(|place| Member {
            number: place.store.number,
            backend: match &place.opened {
                // The relaying worker applies the store's limits. Only the job's and this worker's limits remain.
                Ok(store) if place.is_relayed => store.throttled(pace("")).backend,
                Ok(store) => store.throttled(pace(&place.store.url)).backend,
                Err(why) => Arc::new(UnavailableStore(why.clone())),
            },
            writes: place.store.is_written(),
        });
        let least = places.iter().filter(|place| place.store.is_needed).count();
        let copies = Copies::new(members.collect(), main, anchor(places, main), Arc::clone(known)).needing(least);
        for place in places {
            copies.was_held_up(place.store.number, place.held_up);
        }
        let copies = Arc::new(copies);
        Objects {
            backend: Arc::clone(&copies) as _,
            copies: Some(copies),
        }
    }
}

impl MemberStore {
    /// A store that is not opened yet, and so counts as unreachable.
    fn beyond(store: &VaultStore) -> Self {
        Self {
            store: store.clone(),
            opened: Err(String::from("this worker does not reach the store")),
            held_up: Duration::ZERO,
            is_relayed: false,
        }
    }

    fn patience(&self) -> Duration {
        match self.store.is_away {
            true => AWAY_PATIENCE,
            false => Copies::PATIENCE,
        }
    }

    /// The sort key for reads: stores in this region first, then by latency.
    fn distance(&self, reach: &Reach) -> (bool, bool, bool, u64) {
        let Ok(open) = &self.opened else {
            return (true, true, true, 0);
        };
        let (times, asked) = (open.counters.times(), open.counters.snapshot());
        let took = times.get_micros.checked_div(asked.gets).unwrap_or(0);
        (false, self.store.is_away, self.store.region != reach.region, took)
    }
}

/// The store in which this attempt's point will surely be complete: one that has its parent, preferably the main store.
fn anchor(places: &[MemberStore], main: u16) -> u16 {
    let written = places.iter().filter(|place| place.store.is_written());
    let best = written.max_by_key(|place| {
        let store = &place.store;
        let is_open = place.opened.is_ok();
        (is_open, store.has_parent, store.number == main, Reverse(store.number))
    });
    best.map_or(main, |place| place.store.number)
}

#[cfg(test)]
mod tests {
    use tresor_storage::backend::{StoreConfig, open};
    use tresor_storage::keys::Key;
    use tresor_vocabulary::ids::VaultId;

    use super::*;
    use tresor_worker_pipeline::control::lists::LogLists;

    fn place(number: u16, url: &str, change: impl FnOnce(&mut VaultStore)) -> MemberStore {
        let mut store = VaultStore {
            number,
            url: url.to_owned(),
            region: String::new(),
            is_direct: true,
            standing: LeaseStoreState::Counts,
            since: 0,
            is_away: false,
            last: None,
            has_parent: true,
            damage: Arc::default(),
            relays: Vec::new(),
            is_needed: false,
        };
        change(&mut store);
        let opened = open(url, &StoreConfig::default()).map_err(|error| error.to_string());
        MemberStore {
            opened,
            ..MemberStore::beyond(&store)
        }
    }

    /// Opens the stores of a vault. Those whose names begin with `dead` never answer. Returns how long that took, and whether each of them is open.
    async fn opens(stores: &[(&str, bool)]) -> (Duration, Vec<(u16, bool)>) {
        let stores = stores.iter().zip(0..).map(|((url, is_away), number)| {
            let change = |store: &mut VaultStore| store.is_away = *is_away;
            place(number, url, change).store
        });
        let lease = LeaseVault {
            gateways: None,
            locks: Default::default(),
            storage_classes: Default::default(),
            integrity: None,
            keys: Default::default(),
            id: VaultId([1; 16]),
            name: String::from("main"),
            url: String::from("memory://dead-main"),
            region: String::new(),
            profile: String::new(),
            key: Key::from_bytes([2; 32]),
            claim: None,
            header: None,
            damage: Arc::default(),
            evicted: tresor_proto::damage::Damage::default(),
            lists: LogLists::default(),
            stores: stores.collect(),
        };
        let answers = |url: String| async move {
            match url.contains("dead") {
                true => std::future::pending().await,
                false => open(&url, &StoreConfig::default()),
            }
        };
        let begun = Instant::now();
        let places = LeaseStores::open(&lease, &Reach::default(), &Arc::default(), answers).await;
        let Ok(LeaseStores::Several { places, .. }) = places else {
            panic!("one store can be opened")
        };
        let mut open: Vec<(u16, bool)> = places
            .iter()
            .map(|place| (place.store.number, place.opened.is_ok()))
            .collect();
        open.sort_unstable();
        (begun.elapsed(), open)
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_whose_folder_does_not_answer_holds_an_attempt_up_for_ten_seconds() {
        let (took, open) = opens(&[("memory://dead-main", false), ("memory://opens-b", false)]).await;
        assert_eq!((took.as_secs(), open), (10, vec![(0, false), (1, true)]));
    }

    #[tokio::test(start_paused = true)]
    async fn a_store_that_is_away_holds_an_attempt_up_for_a_second() {
        let (took, open) = opens(&[("memory://opens-c", false), ("memory://dead-c", true)]).await;
        assert_eq!((took.as_secs(), open), (1, vec![(0, true), (1, false)]));
    }

    #[test]
    fn the_anchor_has_the_parent_and_is_the_main_store_if_it_can_be() {
        let (a, b) = ("memory://anchor-a", "memory://anchor-b");
        let both = [place(0, a, |_| ()), place(1, b, |_| ())];
        assert_eq!((anchor(&both, 0), anchor(&both, 1)), (0, 1));
        let behind = [place(0, a, |store| store.has_parent = false), place(1, b, |_| ())];
        assert_eq!(anchor(&behind, 0), 1);
        let follows = [
            place(0, a, |store| store.has_parent = false),
            place(1, b, |store| store.is_direct = false),
        ];
        assert_eq!(anchor(&follows, 0), 0);
    }

    #[test]
    fn readers_ask_first_what_is_near_and_last_what_is_shut() {
        let reach = Reach {
            region: String::from("eu-1"),
            stores: vec![String::from("memory://near")],
        };
        assert!(reach.reaches("memory://nearer") && !reach.reaches("memory://far"));
        let near = place(2, "memory://near", |store| store.region = String::from("eu-1"));
        let far = place(0, "memory://far", |_| ());
        let mut shut = near.clone();
        shut.opened = Err(String::from("no"));
        assert!(near.distance(&reach) < far.distance(&reach));
        assert!(far.distance(&reach) < shut.distance(&reach));
    }
}
