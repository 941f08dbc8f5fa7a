//! Opens the store at a URL, with the settings for that store.

use tresor_storage::backend::{BackendError, OpenStore, StoreConfig, open};

use super::connections::Connections;

/// Opens stores. Commands implement it with their configuration.
pub trait Stores: Send + Sync {
    /// Opens the store at `url`. With `create`, a missing local directory is created.
    fn open(&self, url: &str, create: bool) -> Result<OpenStore, BackendError>;

    /// As [`Self::open`], but a connection of the cluster replaces this process's settings for the store.
    #[doc(hidden)]
    fn open_connected(&self, url: &str, create: bool, connections: &Connections) -> Result<OpenStore, BackendError> {
        connections.open(url).unwrap_or_else(|| self.open(url, create))
    }
}

/// Uses one configuration for every store.
#[derive(Debug, Clone, Default)]
pub struct StoreConfigs(StoreConfig);

impl Stores for StoreConfigs {
    fn open(&self, url: &str, create: bool) -> Result<OpenStore, BackendError> {
        let mut config = self.0.clone();
        config.create_root |= create;
        open(url, &config)
    }
}
