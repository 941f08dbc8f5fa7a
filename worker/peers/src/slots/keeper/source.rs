//! Provides the vaults, asks the log for new grants, and reports losses to it.

use async_trait::async_trait;
use tresor_proto::v1::{self, report_store_request::Finding};
use tresor_vocabulary::ids::VaultId;
use tresor_worker_lease::job_error::JobError;
use tresor_worker_lease::port::{CallError, IndexVaults, LeaseVault, Life};

use crate::slots::SharedResources;
use crate::vaults::SlotVault;

/// Supplies the vaults whose index this worker serves.
#[async_trait]
pub(crate) trait VaultSource: Send + Sync + 'static {
    async fn claimed(&self, life: Life) -> Result<IndexVaults, CallError>;

    async fn open(&self, vault: &LeaseVault) -> Result<SlotVault, JobError>;

    /// Asks the log to grant again, empty, the slots that `life` holds in map `version`.
    async fn renew(&self, life: Life, version: u64) -> Result<(), CallError>;

    /// Tells the log that a store has lost data, so that a verify finds the damaged points.
    async fn report_loss(&self, vault: VaultId, url: &str, loss: String) -> Result<(), CallError>;
}

#[async_trait]
impl VaultSource for SharedResources {
    async fn claimed(&self, life: Life) -> Result<IndexVaults, CallError> {
        self.coordinator.index_vaults(life).await
    }

    async fn open(&self, vault: &LeaseVault) -> Result<SlotVault, JobError> {
        Box::pin(self.vaults.open_for_slots(vault)).await
    }

    async fn renew(&self, life: Life, version: u64) -> Result<(), CallError> {
        self.coordinator.renew_slots(life, version).await
    }

    async fn report_loss(&self, vault: VaultId, url: &str, loss: String) -> Result<(), CallError> {
        let report = v1::ReportStoreRequest {
            vault: vault.0.to_vec().into(),
            url: url.to_owned(),
            finding: Some(Finding::Suspicion(loss)),
        };
        self.coordinator.report_store(&report).await
    }
}
