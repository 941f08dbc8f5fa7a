//! Counts the requests to each store for the life of the process. A store that is opened again continues its counters.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tresor_storage::backend::Counters;
use tresor_worker_host::blocking::lock;

use super::page::{Page, float, seconds};

/// Maximum number of stores with their own series. A vault has one, and a worker reaches tens. The rest are summed as [`OTHERS`].
const STORES_MAX: usize = 200;
const OTHERS: &str = "others";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Family {
    Requests,
    Micros,
    Errors,
    Bytes,
    Retries,
    InFlight,
}

/// A store's values, by family and label.
type Numbers = BTreeMap<(Family, &'static str), u64>;

#[derive(Debug, Default)]
struct Store {
    /// Counters that are still in use.
    open: Vec<Arc<Counters>>,
    /// The sums of counters that are no longer in use.
    closed: Numbers,
}

#[derive(Debug, Default)]
pub(super) struct Stores {
    stores: Mutex<BTreeMap<String, Store>>,
}

fn add(sum: &mut Numbers, counters: &Counters) {
    let (traffic, times) = (counters.snapshot(), counters.times());
    let numbers = [
        (Family::Requests, "put", traffic.puts),
        (Family::Requests, "get", traffic.gets),
        (Family::Requests, "head", traffic.heads),
        (Family::Requests, "list", traffic.lists),
        (Family::Requests, "delete", traffic.deletes),
        (Family::Micros, "put", times.put_micros),
        (Family::Micros, "get", times.get_micros),
        (Family::Micros, "head", times.head_micros),
        (Family::Micros, "delete", times.delete_micros),
        (Family::Errors, "missing", traffic.errors.missing),
        (Family::Errors, "exists", traffic.errors.exists),
        (Family::Errors, "malformed", traffic.errors.malformed),
        (Family::Errors, "denied", traffic.errors.denied),
        (Family::Errors, "full", traffic.errors.full),
        (Family::Errors, "unavailable", traffic.errors.unavailable),
        (Family::Errors, "refused", traffic.errors.refused),
        (Family::Errors, "abandoned", traffic.abandoned),
        (Family::Bytes, "put", traffic.bytes_put),
        (Family::Bytes, "got", traffic.bytes_got),
        (Family::Retries, "", traffic.retries),
        (Family::InFlight, "", times.in_flight),
    ];
    for (family, label, number) in numbers {
        *sum.entry((family, label)).or_default() += number;
    }
}

impl Store {
    /// Moves the values of unused counters into `closed`.
    fn fold(&mut self) {
        let closed = &mut self.closed;
        self.open.retain(|counters| {
            let is_open = Arc::strong_count(counters) > 1;
            if !is_open {
                add(closed, counters);
            }
            is_open
        });
    }
}

impl Stores {
    fn stores(&self) -> std::sync::MutexGuard<'_, BTreeMap<String, Store>> {
        lock(&self.stores)
    }

    /// Adds `counters` to the store's totals.
    pub(super) fn add(&self, url: &str, counters: &Arc<Counters>) {
        let mut stores = self.stores();
        let name = if stores.contains_key(url) || stores.len() < STORES_MAX {
            url
        } else {
            OTHERS
        };
        let store = stores.entry(name.to_owned()).or_default();
        store.fold();
        if !store.open.iter().any(|open| Arc::ptr_eq(open, counters)) {
            store.open.push(Arc::clone(counters));
        }
    }

    pub(super) fn urls(&self) -> Vec<String> {
        self.stores().keys().cloned().collect()
    }

    pub(super) fn show(&self, page: &Page) {
        let sums: Vec<(String, Numbers)> = {
            let mut stores = self.stores();
            let sums = stores.iter_mut().map(|(url, store)| {
                store.fold();
                let mut sums = store.closed.clone();
                store.open.iter().for_each(|counters| add(&mut sums, counters));
                (url.clone(), sums)
            });
            sums.collect()
        };
        let rows = |family: Family, scaled: fn(u64) -> f64| {
            sums.iter().flat_map(move |(url, sums)| {
                let rows = sums.iter().filter(move |((of, _), _)| *of == family);
                rows.map(move |((_, label), number)| ([url.as_str(), *label], scaled(*number)))
            })
        };
        let by_store = |family: Family| rows(family, float).map(|([url, _], number)| ([url], number));
        page.counts(
            "tresor_worker_store_requests_total",
            "Requests to a store, including repeated ones.",
            ["store", "operation"],
            rows(Family::Requests, float),
        );
        page.counts(
            "tresor_worker_store_request_seconds_total",
            "Seconds until the store answered, also with an error. Listings do not count.",
            ["store", "operation"],
            rows(Family::Micros, seconds),
        );
        page.counts(
            "tresor_worker_store_errors_total",
            "Requests with an error as their answer, by cause. `missing` and `exists` are normal, for instance when a worker looks for a claim.",
            ["store", "cause"],
            rows(Family::Errors, float),
        );
        page.counts(
            "tresor_worker_store_bytes_total",
            "Bytes of successful requests.",
            ["store", "direction"],
            rows(Family::Bytes, float),
        );
        page.counts(
            "tresor_worker_store_retries_total",
            "Requests that were repeated after an error.",
            ["store"],
            by_store(Family::Retries),
        );
        page.gauges(
            "tresor_worker_store_requests_in_flight",
            "Requests without an answer yet.",
            ["store"],
            by_store(Family::InFlight),
        );
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use bytes::Bytes;
    use tresor_storage::backend::{Backend as _, Memory, Metered};

    use super::*;

    async fn put(store: &Metered<Memory>, name: &str) {
        store.create(name, &[Bytes::from_static(b"1234")]).await.unwrap();
    }

    fn number(stores: &Stores, line: &str) -> Option<String> {
        let page = Page::default();
        stores.show(&page);
        let text = page.text();
        text.lines()
            .find_map(|found| found.strip_prefix(line)?.strip_prefix(' ').map(str::to_owned))
    }

    #[tokio::test]
    async fn a_store_that_is_opened_again_goes_on_counting() {
        let stores = Stores::default();
        let puts = r#"tresor_worker_store_requests_total{operation="put",store="file:///a"}"#;
        for round in 1..=3 {
            let counters = Arc::new(Counters::default());
            stores.add("file:///a", &counters);
            stores.add("file:///a", &counters);
            let store = Metered::new(Memory::new(), counters);
            put(&store, "a/b").await;
            put(&store, "a/c").await;
            assert_eq!(number(&stores, puts).unwrap(), (2 * round).to_string());
        }
        assert_eq!(number(&stores, puts).unwrap(), "6");
        let stores_open = stores.stores().values().map(|store| store.open.len()).sum::<usize>();
        assert_eq!(stores_open, 0, "what nobody counts in is kept as numbers");
    }

    #[tokio::test]
    async fn stores_beyond_the_bound_are_counted_together() {
        let stores = Stores::default();
        for n in 0..STORES_MAX + 3 {
            let counters = Arc::new(Counters::default());
            stores.add(&format!("s3://bucket-{n}"), &counters);
            put(&Metered::new(Memory::new(), counters), "a/b").await;
        }
        assert_eq!(stores.stores().len(), STORES_MAX + 1);
        let bytes = r#"tresor_worker_store_bytes_total{direction="put",store="others"}"#;
        assert_eq!(number(&stores, bytes).unwrap(), "12");
    }
}
