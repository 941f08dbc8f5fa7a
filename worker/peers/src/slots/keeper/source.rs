//! Provides the vaults, and asks the log for new grants.

use async_trait::async_trait;

use crate::job_error::JobError;
use crate::port::{CallError, IndexVaults, LeaseVault, Life};
use crate::slots::Works;
use crate::vaults::SlotVault;

/// Where the vaults come from whose chunks are answered for.
#[async_trait]
pub(crate) trait VaultSource: Send + Sync + 'static {
    async fn claimed(&self, life: Life) -> Result<IndexVaults, CallError>;

    async fn open(&self, vault: &LeaseVault) -> Result<SlotVault, JobError>;

    /// Asks that the slots which `life` has by the map `version` are granted to it again, to begin afresh.
    async fn renew(&self, life: Life, version: u64) -> Result<(), CallError>;
}

/// Those that the coordinator names, in their stores.
#[async_trait]
impl VaultSource for Works {
    async fn claimed(&self, life: Life) -> Result<IndexVaults, CallError> {
        self.coordinator.index_vaults(life).await
    }

    async fn open(&self, vault: &LeaseVault) -> Result<SlotVault, JobError> {
        Box::pin(self.vaults.open_for_slots(vault)).await
    }

    async fn renew(&self, life: Life, version: u64) -> Result<(), CallError> {
        self.coordinator.renew_slots(life, version).await
    }
}
