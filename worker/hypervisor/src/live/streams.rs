//! Interrupts the streaming of an instant recovery for a backup, because QEMU runs only one block job on an image.
//!
//! Otherwise a VM would have no backups for hours after a failover. A restarted stream skips what the image already has.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use serde_json::json;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tresor_vocabulary::ids::MachineId;
use tresor_worker_host::blocking::lock;

use super::hypervisor::{Hypervisor, HypervisorError};

const POLL: Duration = Duration::from_millis(100);
const POLLS: u32 = 300;

#[derive(Debug, Default)]
pub struct Streams(std::sync::Mutex<BTreeMap<MachineId, Weak<Mutex<()>>>>);

impl Streams {
    /// The lock that an instant recovery needs to start or end a stream.
    pub fn register(&self, machine: MachineId) -> Arc<Mutex<()>> {
        let mut all = lock(&self.0);
        all.retain(|_, turn| turn.strong_count() > 0);
        let turn = all.get(&machine).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(machine, Arc::downgrade(&turn));
        turn
    }

    /// Ends the VM's streams. None starts until the guard is dropped. If one stays, the backup reports QEMU's refusal.
    pub async fn pause(&self, hypervisor: &dyn Hypervisor, machine: MachineId) -> Option<OwnedMutexGuard<()>> {
        let turn = lock(&self.0).get(&machine)?.upgrade()?;
        let guard = turn.lock_owned().await;
        let _ = cancel(hypervisor, machine).await;
        Some(guard)
    }
}

/// Cancels Tresor's stream jobs in a running VM, and waits for their end.
pub(super) async fn cancel(hypervisor: &dyn Hypervisor, machine: MachineId) -> Result<(), HypervisorError> {
    for _ in 0..POLLS {
        let jobs = hypervisor.monitor(machine, "query-block-jobs", json!({})).await?;
        let jobs = jobs.as_array().map_or(&[][..], Vec::as_slice);
        let mut names = jobs.iter().filter_map(|job| job["device"].as_str());
        let Some(name) = names.find(|name| name.starts_with(&super::pull::job(""))) else {
            return Ok(());
        };
        // QEMU refuses this for a job that is already ending.
        let _ = hypervisor
            .monitor(machine, "block-job-cancel", json!({ "device": name }))
            .await;
        tokio::time::sleep(POLL).await;
    }
    Err(HypervisorError::Silent {
        doing: "end a stream job",
        after: POLL * POLLS,
    })
}
