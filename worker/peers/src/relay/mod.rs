//! Relays objects between workers when no worker reaches both stores of a copy job.
//!
//! ```text
//! agent/places: a store that this worker does not reach ▸ remote ▸ (gRPC, mutual TLS) ▸ service (a worker that reaches it) ▸ the store
//! ```
//! The lease holder reaches the target store, and writes only there. It verifies relayed objects like all others that it copies.

mod remote;
mod service;

use std::time::Duration;

use tresor_storage::backend::{FlightBounds, OpenStore, StoreConfig};
use tresor_vocabulary::ids::WorkerId;
use tresor_worker_lease::port::LeaseId;
use tresor_worker_lease::port::store::VaultStore;

use self::remote::RemoteRelay;
use crate::slots::peers::TlsDial;

pub(crate) use service::RelayService;

/// Idle timeout for a relayed object. The relaying worker may have to wait for its share of a limit.
const SILENCE: Duration = Duration::from_secs(600);

/// The stores, by number, that other workers relay for the job with this lease.
pub fn relayed(dial: &TlsDial, lease: LeaseId, stores: &[VaultStore]) -> Vec<(u16, OpenStore)> {
    let config = StoreConfig {
        bounds: FlightBounds {
            deadline: SILENCE,
            ..FlightBounds::default()
        },
        ..StoreConfig::default()
    };
    let relayed = stores.iter().filter_map(|store| {
        let ways = store.relays.iter().filter_map(|helper| {
            let channel = dial.channel(WorkerId(helper.worker), &helper.serves)?;
            Some((helper.name.clone(), channel))
        });
        let relay = RemoteRelay::new(lease, store.number, ways)?;
        Some((store.number, OpenStore::relayed(&store.url, relay, &config)))
    });
    relayed.collect()
}

/// The values of `found` in an object's first message.
mod found {
    pub(crate) const THERE: &str = "there";
    pub(crate) const MISSING: &str = "missing";
    pub(crate) const SHORT: &str = "short";
    pub(crate) const LARGE: &str = "large";
    /// Released workers take this for an unreachable store.
    pub(crate) const UNREADABLE: &str = "unreadable";
}
