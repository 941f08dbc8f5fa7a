//! Passes objects on, where no worker reaches both stores between which a job copies.
//!
//! ```text
//! agent/places: a store that this worker does not reach ▸ remote ▸ (gRPC, mutual TLS) ▸ service (a worker that reaches it) ▸ the store
//! ```
//! The worker with the lease reaches the store that it fills, and writes only there. Objects that it is passed are checked like all others that it copies.

mod remote;
mod service;

use std::time::Duration;

use tresor_storage::backend::{FlightBounds, OpenStore, StoreConfig};
use tresor_vocabulary::ids::WorkerId;

use self::remote::RemoteRelay;
use crate::port::LeaseId;
use crate::port::store::VaultStore;
use crate::slots::peers::TlsDial;

pub(crate) use service::RelayService;

/// How long nothing may come of an object. The other worker may have to wait for its share of a limit.
const SILENCE: Duration = Duration::from_secs(600);

/// The stores that others read for the job with this lease, by number.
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

/// What the first piece of an object says.
mod found {
    pub(crate) const THERE: &str = "there";
    pub(crate) const MISSING: &str = "missing";
    pub(crate) const SHORT: &str = "short";
    pub(crate) const LARGE: &str = "large";
}
