//! ◆ Makes sure that this host has a VM's current disks, before a backup reads them. The VM may have migrated since the last discovery.

use tresor_proto::v1::VmCopy;
use tresor_proto::v1::vm_copy::Activity;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::ItemId;
use tresor_worker_hypervisor::live::hypervisor::VmRunState;
use tresor_worker_hypervisor::live::{LiveError, discover};

use super::Machine;
use super::managed::ManagedBackup;
use crate::agent::calls::{CallRetryPolicy, repeat};
use crate::agent::job::Job;
use crate::agent::port::CallError;
use crate::agent::port::machine::VmLookupKey;

/// Whether this worker has to quiesce the guest. Fails if this host's copy must not be read, or if its manager is at work.
pub(super) async fn runs_here(job: &Job, machine: &mut Machine) -> Result<bool, LiveError> {
    let Some((id, config)) = machine.qemu() else {
        return Ok(false);
    };
    if !matches!(machine.how.at, VmLookupKey::Libvirt(_)) {
        return Ok(!matches!(config.hypervisor.state(*id).await, Ok(VmRunState::Off)));
    }
    let checked = async {
        let (state, copy) = discover::current_copy(config.hypervisor.as_ref(), *id).await?;
        let is_managed = confirm(job, machine.work.item, &copy).await?;
        Ok::<_, LiveError>((state != VmRunState::Off, is_managed))
    };
    // The leader needs a new report to place the next attempt.
    let (runs, is_managed) = checked.await.inspect_err(|_| job.processes.vms_changed.notify_one())?;
    if is_managed {
        machine.managed = Some(Box::pin(ManagedBackup::hold(job, machine.work.item)).await?.into());
    }
    Ok(runs)
}

/// Returns whether the VM has a manager with a provider.
async fn confirm(job: &Job, item: ItemId, copy: &VmCopy) -> Result<bool, LiveError> {
    let call = || job.coordinator.confirm_source(job.lease.id, item, copy);
    let answer = repeat(
        "confirm the VM's host",
        CallRetryPolicy::WORKING,
        &job.stop.token(),
        call,
    )
    .await;
    let (why, hint) = match answer.result {
        Ok(answer) if answer.refusal.is_empty() => return Ok(answer.is_managed),
        Ok(answer) => (answer.refusal, answer.hint),
        // An older leader records no locations, so only libvirt's word counts.
        Err(CallError::Refused {
            kind: Kind::Unsupported,
            ..
        }) => match copy.activity() {
            Activity::Migrated => (
                String::from("the VM has migrated to another host"),
                String::from("start a worker on that host"),
            ),
            _ => return Ok(false),
        },
        Err(error) => return Err(LiveError::NotBegun(format!("could not confirm the VM's host: {error}"))),
    };
    Err(LiveError::NotSource { why, hint })
}
