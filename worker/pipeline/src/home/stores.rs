//! Opens the store at a URL, with the settings for that store.

use tresor_storage::backend::{BackendError, OpenStore, StoreConfig, open};

/// Opens stores. Commands do it as their configuration says.
pub trait Stores: Send + Sync {
    /// Opens the store at `url`; with `create`, a local folder is made if need be.
    fn open(&self, url: &str, create: bool) -> Result<OpenStore, BackendError>;
}

/// Reaches every store in the same way.
#[derive(Debug, Clone, Default)]
pub struct StoreConfigs(StoreConfig);

impl Stores for StoreConfigs {
    fn open(&self, url: &str, create: bool) -> Result<OpenStore, BackendError> {
        let mut config = self.0.clone();
        config.create_root |= create;
        open(url, &config)
    }
}
