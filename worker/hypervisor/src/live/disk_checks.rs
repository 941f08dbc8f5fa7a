//! Refuses live backups that could harm a guest, and warns of lesser risks.

use serde_json::json;
use tresor_vocabulary::ids::MachineId;

use super::LiveError;
use super::domain::{DomainDisk, WriteErrorPolicy};
use super::hypervisor::Hypervisor;
use super::io_threads::{self, QemuBuild};

/// ◆ No disconnect order avoids QEMU's abort, because a killed worker disconnects too. The running QEMU is asked: it may predate the installed one.
pub(super) async fn refuse_io_threads(
    hypervisor: &dyn Hypervisor,
    machine: MachineId,
    disks: &[&DomainDisk],
) -> Result<(), LiveError> {
    let Some(disk) = disks.iter().find(|disk| disk.has_io_thread) else {
        return Ok(());
    };
    let version = hypervisor.monitor(machine, "query-version", json!({})).await?;
    let running: QemuBuild = serde_json::from_value(version).unwrap_or_default();
    match Box::pin(io_threads::is_safe(&running)).await {
        true => Ok(()),
        false => Err(LiveError::IoThread {
            disk: disk.target.clone(),
            version: running.to_string(),
        }),
    }
}

/// Warnings about the scratch files of these disks.
///
/// ◆ With a full scratch file, QEMU fails writes that would succeed without the backup. If the guest got no error, the backup would cause data loss.
pub(super) fn warnings(disks: &[&DomainDisk], has_luks: bool) -> Result<Vec<String>, LiveError> {
    let mut warnings = Vec::new();
    for disk in disks {
        if disk.is_encrypted && !has_luks {
            warnings.push(format!(
                "{} is encrypted, but its scratch file holds plain text on the host during each backup",
                disk.target
            ));
        }
        match disk.failing {
            WriteErrorPolicy::Pauses => {}
            WriteErrorPolicy::IsTold => warnings.push(format!(
                "{} has error_policy='report', so its guest gets errors if the scratch space of a backup is full",
                disk.target
            )),
            WriteErrorPolicy::IsDeceived => return Err(LiveError::Lossy(disk.target.clone())),
        }
    }
    for warning in &warnings {
        tracing::warn!("{warning}");
    }
    Ok(warnings)
}
