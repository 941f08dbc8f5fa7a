//! Serves source workers, which have a vault's keys but no access to its stores.
//!
//! ```text
//! a source worker ▸ service ▸ clients: one for each lease ▸ grant: what the coordinators allow
//!                                                         ▸ reads: small objects and pieces
//!                                                         ▸ point_checks: whether a point is complete
//!                                                         ▸ writes: packs, index segments and manifests ▸ commit
//! ```
//! ◆ A source worker may be hostile. So a gateway believes nothing that it says, deletes nothing, and passes on no part of a pack.
//! It has only caches: the coordinators say what a lease allows, and the stores say what its session has written.

mod clients;
mod commit;
mod error;
mod findings;
mod grant;
mod point_checks;
mod reads;
mod service;
mod writes;

use std::sync::{Arc, OnceLock, Weak};

use tokio_util::sync::CancellationToken;
use tresor_worker_peers::slots::Slots;

pub(super) use self::service::GatewayService;
use super::port::{Coordinator, LeaseVault};
use super::store_reports::StoreReports;
use super::vaults::Vaults;

/// What a gateway shares with its worker.
struct Context {
    coordinator: Arc<dyn Coordinator>,
    vaults: Arc<Vaults>,
    /// Set once the listener runs. The slots own the listener, and that owns this.
    slots: OnceLock<Weak<Slots>>,
    stop: CancellationToken,
}

impl Context {
    fn slots(&self) -> Result<Arc<Slots>, error::GatewayError> {
        let slots = self.slots.get().and_then(Weak::upgrade);
        slots.ok_or_else(|| error::GatewayError::retry("this worker is starting or stopping"))
    }

    fn reports(&self, vault: &LeaseVault) -> StoreReports {
        StoreReports {
            coordinator: Arc::clone(&self.coordinator),
            vaults: Arc::clone(&self.vaults),
            vault: vault.id,
            url: vault.url.clone(),
            give_up: self.stop.clone(),
        }
    }
}
