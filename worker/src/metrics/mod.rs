//! Metrics of a worker for Prometheus. `docs/reference/metrics.md` explains them, and a test compares that page with this code.
//!
//! Nothing here runs for each chunk. Pipelines count each segment and frame, and stores count each request. A scrape puts these numbers together.
//! Labels are fixed strings or store URLs. There are at most as many URLs as vaults, and nothing grows with the number of items.

mod attempts;
mod disks;
mod machines;
mod page;
mod stores;

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tresor_proto::tls::SharedIdentity;
use tresor_storage::backend::Counters;
use tresor_worker_host::blocking::lock;
use tresor_worker_peers::slots::Slots;

use attempts::Attempts;
pub(crate) use attempts::{AttemptMetricsGuard, DONE, LOST, STOPPED};
use disks::Disks;
pub(crate) use disks::{FileSystemSpace, room_of};
pub(crate) use machines::CHANGES;
use machines::Machines;
use page::{Page, float};
use stores::Stores;

use crate::agent::Activity;
use crate::agent::vaults::{StoreMetrics, Vaults};

/// How often free disk space is measured.
const LOOK: Duration = Duration::from_secs(15);
/// The main loop runs at least every thirty seconds. After this long without an iteration, it counts as stalled.
const TURN_MAX: Duration = Duration::from_secs(120);
/// A worker is not ready after this long without a coordinator's reply. This is the term of a lease.
const SILENT_MAX: Duration = Duration::from_secs(30);

/// The state that a scrape reads while the agent runs.
#[derive(Clone)]
pub(crate) struct Sources {
    pub(crate) vaults: Arc<Vaults>,
    pub(crate) slots: Option<Arc<Slots>>,
    pub(crate) identity: Option<SharedIdentity>,
    pub(crate) permits: u32,
    pub(crate) region: String,
    pub(crate) version: String,
}

/// The metrics and health checks of one worker.
#[derive(Default)]
pub struct Metrics {
    attempts: Attempts,
    stores: Stores,
    disks: Disks,
    /// Signals a new store whose free space must be measured.
    new_store: Notify,
    pub(crate) machines: Machines,
    beats_heard: AtomicU64,
    beats_unheard: AtomicU64,
    drained: AtomicBool,
    /// The worker's name, once it is registered.
    registered: Mutex<Option<String>>,
    turned: Mutex<Option<Instant>>,
    heard: Mutex<Option<Instant>>,
    sources: Mutex<Option<Sources>>,
}

fn set<T>(place: &Mutex<Option<T>>, value: Option<T>) {
    *lock(place) = value;
}

fn get<T: Clone>(place: &Mutex<Option<T>>) -> Option<T> {
    lock(place).clone()
}

/// While this guard lives, scrapes read the worker's vaults and slots.
pub(crate) struct SourcesGuard(Arc<Metrics>);

impl Drop for SourcesGuard {
    fn drop(&mut self) {
        set(&self.0.sources, None);
    }
}

impl StoreMetrics for Metrics {
    fn add_store(&self, url: &str, counters: &Arc<Counters>) {
        self.stores.add(url, counters);
        self.new_store.notify_one();
    }

    fn room(&self, url: &str) -> Option<(u64, u64)> {
        self.disks.room(url).map(|room| (room.free, room.size))
    }
}

impl Metrics {
    pub(crate) fn begin(self: &Arc<Self>, work: &'static str, activity: &Arc<Activity>) -> AttemptMetricsGuard {
        AttemptMetricsGuard::begin(Arc::clone(self), work, Arc::clone(activity))
    }

    /// Lets scrapes read `sources` until the guard is dropped, even by an aborted task. The sources stay open until then.
    pub(crate) fn attached(self: &Arc<Self>, sources: Sources) -> SourcesGuard {
        set(&self.sources, Some(sources));
        SourcesGuard(Arc::clone(self))
    }

    pub(crate) fn turn(&self) {
        set(&self.turned, Some(Instant::now()));
    }

    /// Records the name under which the worker is registered, or `None` if it no longer is.
    pub(crate) fn note_registered(&self, name: Option<&str>) {
        set(&self.registered, name.map(str::to_owned));
        if name.is_some() {
            set(&self.heard, Some(Instant::now()));
        }
    }

    pub(crate) fn note_beat(&self, drained: bool) {
        self.beats_heard.fetch_add(1, Relaxed);
        self.drained.store(drained, Relaxed);
        set(&self.heard, Some(Instant::now()));
    }

    pub(crate) fn note_no_beat(&self) {
        self.beats_unheard.fetch_add(1, Relaxed);
    }

    pub(crate) async fn look_at_disks(self: Arc<Self>, folder: std::path::PathBuf, stop: CancellationToken) {
        loop {
            let (metrics, folder) = (Arc::clone(&self), folder.clone());
            let look = tresor_runtime::spawn_blocking(move || metrics.look(&folder));
            tokio::select! {
                // If a measurement hangs, wait for it. A second one would hang too.
                _ = look => {}
                () = stop.cancelled() => return,
            }
            tokio::select! {
                () = tokio::time::sleep(LOOK) => {}
                () = self.new_store.notified() => {}
                () = stop.cancelled() => return,
            }
        }
    }

    fn look(&self, folder: &Path) {
        self.disks.look(folder, &self.stores.urls());
    }

    /// The liveness check: whether the main loop is running. The error says why the worker should be restarted.
    pub fn is_alive(&self) -> Result<(), String> {
        match get(&self.turned).map(|turned| turned.elapsed()) {
            Some(still) if still > TURN_MAX => {
                Err(format!("the worker has made no progress for {} s", still.as_secs()))
            }
            _ => Ok(()),
        }
    }

    /// The readiness check: whether the worker is registered and a coordinator has answered recently. The error gives the reason.
    pub fn is_ready(&self) -> Result<(), String> {
        self.is_alive()?;
        if get(&self.registered).is_none() {
            return Err(String::from("no coordinator knows this worker yet"));
        }
        match get(&self.heard).map(|heard| heard.elapsed()) {
            Some(silent) if silent <= SILENT_MAX => Ok(()),
            Some(silent) => Err(format!("no coordinator has answered for {} s", silent.as_secs())),
            None => Err(String::from("no coordinator has answered yet")),
        }
    }

    /// All metrics, in Prometheus' text format (version 0.0.4).
    pub fn text(&self) -> String {
        let page = Page::default();
        self.show_standing(&page);
        self.attempts.show(&page);
        self.stores.show(&page);
        self.disks.show(&page);
        self.machines.show(&page);
        if let Some(sources) = get(&self.sources) {
            show_index(&page, &sources);
        }
        page.text()
    }

    fn show_standing(&self, page: &Page) {
        let name = get(&self.registered);
        page.gauge(
            "tresor_worker_registered",
            "1 while this worker is registered with a coordinator.",
            f64::from(u8::from(name.is_some())),
        );
        page.gauge(
            "tresor_worker_drained",
            "1 while this worker gets no new jobs.",
            f64::from(u8::from(self.drained.load(Relaxed))),
        );
        page.counts(
            "tresor_worker_beats_total",
            "Heartbeats, which renew leases, by whether a coordinator answered.",
            ["outcome"],
            [("heard", &self.beats_heard), ("unheard", &self.beats_unheard)]
                .map(|(outcome, count)| ([outcome], float(count.load(Relaxed)))),
        );
        if let Some(heard) = get(&self.heard) {
            page.gauge(
                "tresor_worker_coordinator_silent_seconds",
                "How long no coordinator has answered.",
                heard.elapsed().as_secs_f64(),
            );
        }
        let Some(sources) = get(&self.sources) else {
            return;
        };
        page.gauge(
            "tresor_worker_permits",
            "How many jobs this worker may run at a time.",
            f64::from(sources.permits),
        );
        if let Some(name) = name {
            page.gauges(
                "tresor_worker_info",
                "Always 1. The labels have the worker's name, region and version.",
                ["worker", "region", "version"],
                [([name.as_str(), &sources.region, &sources.version], 1.0)],
            );
        }
        if let Some(identity) = sources.identity {
            #[expect(clippy::cast_precision_loss, reason = "seconds since 1970 are small")]
            let ends = identity.current().validity().not_after as f64;
            page.gauge(
                "tresor_worker_certificate_end_timestamp_seconds",
                "When this worker's certificate ends.",
                ends,
            );
        }
    }
}

fn show_index(page: &Page, sources: &Sources) {
    let mut index = sources.vaults.index_numbers();
    if let Some(numbers) = sources.slots.as_ref().and_then(|slots| slots.numbers()) {
        index.add(&numbers.index);
        page.gauge(
            "tresor_worker_slots_held",
            "Slots of the index that belong to this worker.",
            float(numbers.held),
        );
        page.gauge(
            "tresor_worker_slots_filling",
            "Slots (counted for each vault) that this worker is still reading from the store. Until then it answers `new` for missing ids.",
            float(numbers.filling),
        );
        page.counts(
            "tresor_worker_slot_answers_total",
            "Ids that others looked up in this worker's slots, by answer. `not_held`: the slot belongs to another worker, or was granted again.",
            ["answer"],
            numbers.answers.map(|(answer, ids)| ([answer], float(ids))),
        );
        page.counts(
            "tresor_worker_slot_inserts_total",
            "Ids that others sent to this worker's slots, by outcome. `not_kept`: the worker cannot open the vault's store, or cannot write to its index.",
            ["outcome"],
            numbers.inserts.map(|(outcome, ids)| ([outcome], float(ids))),
        );
        page.count(
            "tresor_worker_slot_calls_refused_total",
            "Calls to this worker's slots that it refused, because their session had ended or belonged to another cluster.",
            float(numbers.refused),
        );
    }
    page.gauge(
        "tresor_worker_indexes_open",
        "Open index databases, one for each vault.",
        float(index.open),
    );
    page.gauge(
        "tresor_worker_index_entries",
        "Estimated number of entries in the open index databases.",
        float(index.entries),
    );
    page.gauges(
        "tresor_worker_index_memory_bytes",
        "Memory of the open index databases: cache (limited), memtables (limited), tables (of open files, outside the cache).",
        ["part"],
        [
            ("cache", index.cache),
            ("memtables", index.memtables),
            ("tables", index.tables),
        ]
        .map(|(part, bytes)| ([part], float(bytes))),
    );
    page.gauge(
        "tresor_worker_index_disk_bytes",
        "Size of the files of the open index databases.",
        float(index.disk),
    );
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn a_worker_is_ready_while_a_coordinator_hears_it() {
        let metrics = Metrics::default();
        assert!(
            metrics.is_alive().is_ok(),
            "one that has not begun yet is not to be killed"
        );
        assert!(metrics.is_ready().is_err());
        metrics.turn();
        metrics.note_registered(Some("w1"));
        assert!(metrics.is_ready().is_ok());
        set(&metrics.heard, Instant::now().checked_sub(SILENT_MAX + LOOK));
        assert!(
            metrics
                .is_ready()
                .unwrap_err()
                .contains("no coordinator has answered for")
        );
        metrics.note_beat(false);
        assert!(metrics.is_ready().is_ok());
        metrics.note_registered(None);
        assert!(metrics.is_ready().is_err());
    }

    #[test]
    fn a_loop_that_stands_still_is_seen() {
        let metrics = Metrics::default();
        metrics.turn();
        assert!(metrics.is_alive().is_ok());
        // On a host that has just booted, the monotonic clock does not reach back that far.
        if let Some(long_ago) = Instant::now().checked_sub(TURN_MAX + LOOK) {
            set(&metrics.turned, Some(long_ago));
            assert!(metrics.is_alive().unwrap_err().contains("no progress"));
        }
    }
}
