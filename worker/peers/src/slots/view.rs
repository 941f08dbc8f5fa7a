//! The newest slot map that this process knows.

use std::sync::Arc;

use tokio::sync::watch;
use tresor_worker_lease::port::Life;

use super::map::SlotMap;

#[derive(Debug, Clone)]
pub struct SlotMapView {
    pub life: Option<Life>,
    pub map: Arc<SlotMap>,
    /// Grows when vaults were added, claimed or removed.
    pub vaults: u64,
}

impl Default for SlotMapView {
    fn default() -> Self {
        Self {
            life: None,
            map: Arc::new(SlotMap::empty()),
            vaults: 0,
        }
    }
}

#[derive(Debug, Clone)]
pub struct SlotMapWatch(watch::Receiver<SlotMapView>);

impl SlotMapWatch {
    pub fn new(views: watch::Receiver<SlotMapView>) -> Self {
        Self(views)
    }

    pub fn map(&self) -> Arc<SlotMap> {
        Arc::clone(&self.0.borrow().map)
    }

    /// The newest view, marked as seen.
    pub(crate) fn latest(&mut self) -> SlotMapView {
        self.0.borrow_and_update().clone()
    }

    /// Waits for an unseen view. Never returns if the sender is dropped.
    pub async fn changed(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }

    /// Waits for a map with a newer grant.
    pub(crate) async fn newer_than(&mut self, version: u64) {
        if self.0.wait_for(|view| view.map.version > version).await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}
