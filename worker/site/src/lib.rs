//! Site recovery on one host: warm replicas, the start of a VM in a failover, and the fencing of its old copy.
//!
//! Begin with `notes`, which has all that a host remembers of a VM. Every task looks at what is there first, so it can be repeated.

#![allow(missing_docs, reason = "inner crate")]

mod autostart;
mod checks;
mod error;
mod fence;
mod inspect;
mod mapping;
mod notes;
mod promote;
mod rehearsed;
mod replica;
mod snapshots;
mod sources;
mod volumes;
mod withdraw;

use std::path::Path;
use std::sync::Arc;

use error::{at, fail};
use futures::future::join_all;
use tresor_proto::site::{SiteOperation, SiteTask, UNCONFIRMED};
use tresor_proto::v1;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::exclusion::DiskPattern;

use tresor_vocabulary::ids::{ItemId, MachineId, PointId, VaultId};
use tresor_worker_hypervisor::live::{self, MachineConfig};

use tresor_worker_pipeline::control::manifests::read_logged;

pub use autostart::guests_service;
pub use checks::run_hook;
pub use error::SiteError;
#[doc(hidden)]
pub use inspect::missing_data;
pub use promote::{Promotion, started_from};

type Result<T> = std::result::Result<T, SiteError>;

#[derive(Debug, Clone)]
pub struct Vm {
    pub item: ItemId,
    pub name: String,
    pub uuid: MachineId,
    /// The point, and the hash of its manifest.
    pub point: Option<(PointId, [u8; 32])>,
    pub excluded_disks: Vec<DiskPattern>,
}

impl Vm {
    pub fn of(message: &v1::SiteMachine) -> Result<Self> {
        Ok(Self {
            item: ItemId(message.item[..].try_into()?),
            name: message.name.clone(),
            excluded_disks: DiskPattern::parse_known(&message.exclude_disks),
            uuid: MachineId(message.uuid[..].try_into()?),
            point: message.point[..]
                .try_into()
                .ok()
                .map(PointId)
                .zip(message.manifest[..].try_into().ok()),
        })
    }

    /// Parses a definition of this VM, and marks its excluded disks.
    fn domain(&self, definition: &live::xml::Element) -> Result<live::domain::Domain> {
        let mut domain = live::domain::Domain::of(definition)?;
        // Patterns that match all disks mark none. They must not stop the fencing of a VM.
        _ = live::excluded::mark(&mut domain, &self.excluded_disks);
        Ok(domain)
    }

    async fn manifest(&self, reader: &VaultReader) -> Result<Manifest> {
        let Some((point, hash)) = &self.point else {
            return fail("its point is gone");
        };
        Ok(read_logged(reader.vault(), self.item, *point, hash).await?)
    }

    fn report(&self) -> v1::SiteMachineReport {
        v1::SiteMachineReport {
            item: self.item.0.to_vec().into(),
            ..Default::default()
        }
    }
}

/// A host during one job.
#[derive(Clone)]
pub struct SiteHost<'a> {
    pub config: MachineConfig,
    /// The worker's directory.
    pub worker: &'a Path,
    pub hooks: &'a Path,
    pub vault: VaultId,
    pub work: &'a v1::SiteWork,
}

impl SiteHost<'_> {
    /// Runs a task for all VMs side by side. One VM's failure stops no other.
    pub async fn each(
        &self,
        task: SiteTask,
        vms: &[Vm],
        reader: Option<&Arc<VaultReader>>,
    ) -> Result<Vec<v1::SiteMachineReport>> {
        let defined = self.config.hypervisor.machines().await?;
        let operation = &self.work.operation(task);
        // Each host is asked to fence all VMs of the plan.
        let is_for_all = matches!(operation, SiteOperation::Fence { .. } | SiteOperation::Evict);
        let vms: Vec<&Vm> = vms
            .iter()
            .filter(|vm| !is_for_all || defined.contains(&vm.uuid) || notes::folder(self.worker, vm.item).exists())
            .collect();
        let mut tasks: Vec<futures::future::BoxFuture<'_, Result<v1::SiteMachineReport>>> = Vec::new();
        for vm in &vms {
            tasks.push(Box::pin(async move {
                match (operation, reader) {
                    (SiteOperation::Fence { spare, also_running }, _) => self.fence(vm, spare, *also_running).await,
                    (SiteOperation::Stop, _) => self.stop(vm).await,
                    (SiteOperation::Restart { power_on }, _) => self.restart(vm, *power_on).await,
                    (SiteOperation::Discard { delete_images }, _) => self.discard(vm, *delete_images).await,
                    (SiteOperation::Withdraw, _) => self.withdraw(vm).await,
                    (SiteOperation::Evict, _) => self.evict(vm).await,
                    (SiteOperation::CheckErrors, _) => self.check_errors(vm).await,
                    (SiteOperation::Retire, Some(reader)) => self.retire(vm, reader).await,
                    (SiteOperation::Check { checks }, Some(reader)) => self.check(vm, reader, Some(checks)).await,
                    (SiteOperation::ReadAddresses, Some(reader)) => self.check(vm, reader, None).await,
                    _ => fail("the lease does not fit its task"),
                }
            }));
        }
        let done = join_all(tasks).await;
        let failures = vms
            .iter()
            .zip(&done)
            .filter_map(|(vm, done)| Some((vm.name.as_str(), done.as_ref().err()?)));
        match SiteError::of_all(failures) {
            Some(error) => Err(error),
            None => done.into_iter().collect(),
        }
    }

    /// Ends the rehearsals on this host, before a real start.
    pub async fn cancel_rehearsals(&self) -> live::rehearsal::RealStart {
        live::rehearsal::Rehearsals::of(&self.config, self.worker)
            .cancel()
            .await
    }

    /// ◆ The host may have lost power since the run began, and the other site may have taken the VMs back meanwhile.
    fn check_confirmed(&self) -> Result<()> {
        if self.work.unconfirmed {
            return fail(UNCONFIRMED);
        }
        Ok(())
    }

    async fn is_defined(&self, vm: &Vm) -> Result<bool> {
        Ok(self.config.hypervisor.machines().await?.contains(&vm.uuid))
    }

    async fn is_off(&self, vm: &Vm) -> Result<bool> {
        Ok(self.config.hypervisor.state(vm.uuid).await? == live::hypervisor::VmRunState::Off)
    }
}
