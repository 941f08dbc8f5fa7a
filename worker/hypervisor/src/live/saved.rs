//! Keeps restores away from the disks of saved machines.
//!
//! ◆ A saved VM is off, and no process holds its images. But it resumes with its file system caches, which would corrupt a restored disk.

use std::path::{Path, PathBuf};

use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::MachineId;
use tresor_worker_pipeline::restore::PlacedDisk;

use super::domain::Domain;
use super::hypervisor::{Hypervisor, HypervisorError};
use super::xml::Element;
use super::{LiveError, bitmap_cleanup};

/// Fails with [`LiveError::Saved`] if a saved VM uses a target. If libvirt does not answer, the restore continues: it may be repairing this host.
pub async fn refuse_their_disks(hypervisor: &dyn Hypervisor, disks: &[PlacedDisk<'_>]) -> Result<(), LiveError> {
    let targets: Vec<PathBuf> = disks
        .iter()
        .filter_map(|placed| placed.target.path.canonicalize().ok())
        .collect();
    if targets.is_empty() {
        return Ok(());
    }
    match user(hypervisor, &targets).await {
        Ok(None) => Ok(()),
        Ok(Some(name)) => Err(LiveError::Saved(name)),
        Err(error) => {
            tracing::warn!(error = chain(&error), "cannot tell whether a saved VM uses the targets");
            Ok(())
        }
    }
}

/// The name of a saved machine that has one of these files.
async fn user(hypervisor: &dyn Hypervisor, targets: &[PathBuf]) -> Result<Option<String>, LiveError> {
    let is_target = |path: &Path| path.canonicalize().is_ok_and(|path| targets.contains(&path));
    for machine in hypervisor.saved().await? {
        let domain = Domain::of(&definition(hypervisor, machine).await?)?;
        let images: Vec<&String> = domain
            .disks
            .iter()
            .flat_map(|disk| disk.image.iter().chain(&disk.below))
            .collect();
        for image in images {
            if bitmap_cleanup::resolve(hypervisor, image)
                .await
                .is_ok_and(|path| is_target(&path))
            {
                return Ok(Some(domain.name));
            }
        }
    }
    Ok(None)
}

/// The definition with which a saved machine will run. If its saved memory is damaged, libvirt starts it from the stored one.
pub(super) async fn definition(hypervisor: &dyn Hypervisor, machine: MachineId) -> Result<Element, HypervisorError> {
    match hypervisor.saved_domain(machine).await {
        Err(HypervisorError::Refused { why, .. }) => {
            tracing::warn!(%machine, why, "the saved memory of a VM cannot be read");
            hypervisor.domain(machine).await
        }
        found => found,
    }
}
