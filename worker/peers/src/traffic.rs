//! Counts the traffic of each task with each store, until the worker reports it.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tresor_proto::v1;
use tresor_storage::backend::{Counters, Metered, OpenStore, Traffic};
use tresor_vocabulary::ids::VaultId;
use tresor_vocabulary::values::TrafficTask;
use tresor_worker_host::blocking::lock;

#[derive(Default)]
struct Account {
    counters: Arc<Counters>,
    reported: Traffic,
}

/// Jobs share a store's own counters, so those cannot tell the tasks apart.
#[derive(Default)]
pub struct TrafficLedger(Mutex<BTreeMap<(VaultId, String, TrafficTask), Account>>);

impl TrafficLedger {
    /// A view of a store whose requests count for a task. `url` is the store's name in the log.
    pub(crate) fn count(&self, vault: VaultId, url: &str, task: TrafficTask, store: OpenStore) -> OpenStore {
        let counters = Arc::clone(&lock(&self.0).entry((vault, url.to_owned(), task)).or_default().counters);
        store.behind(move |inner| Metered::again(inner, Arc::clone(&counters)))
    }

    /// The traffic since the last call.
    pub fn take(&self) -> Vec<v1::ReportedTraffic> {
        let mut traffic = Vec::new();
        lock(&self.0).retain(|(vault, url, task), account| {
            // Ask this first: a view that is dropped later may still have counted a request.
            let is_in_use = Arc::strong_count(&account.counters) > 1;
            let now = account.counters.snapshot();
            let before = std::mem::replace(&mut account.reported, now);
            if now != before {
                traffic.push(v1::ReportedTraffic {
                    vault: vault.0.to_vec().into(),
                    url: url.clone(),
                    task: (*task).into(),
                    downloaded: now.bytes_got - before.bytes_got,
                    uploaded: now.bytes_put - before.bytes_put,
                    reads: now.gets + now.heads - before.gets - before.heads,
                    writes: now.puts + now.lists - before.puts - before.lists,
                });
            }
            is_in_use
        });
        traffic
    }
}
