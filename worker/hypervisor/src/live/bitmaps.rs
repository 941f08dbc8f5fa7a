//! Changed block tracking (CBT) with QEMU's dirty bitmaps. It bypasses libvirt, whose checkpoints would hinder `undefine` and snapshots.
//!
//! ```text
//! 1 add the bitmap of the new point ▸ 2 the guard begins the backup job ▸ 3 copy the parent's bitmap ▸ 4 export the copy, and read it
//! ```
//! ◆ Keep this order. It needs no transaction, because both bitmaps cover a superset of the changes. If 1 followed 2, a write between them
//! would be missing in the next point. If 3 came before 2, it would be missing in this one.
//!
//! ◆ A bitmap tracks only the writes of its own QEMU. Sampling and the periodic full read detect other writers (`trust`).

use std::path::{Path, PathBuf};

use serde_json::json;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::MachineId;
use tresor_worker_host::blocking::blocking;
use tresor_worker_host::extent::Extent;

use super::domain::DomainDisk;
use super::hypervisor::{Hypervisor, HypervisorError};
use super::nodes::Nodes;
use super::{MachineConfig, bitmap_cleanup, source};

/// Our libvirt hook, and the link that it makes to itself whenever libvirt runs it.
const HOOK: &str = "/etc/libvirt/hooks/qemu.d/tresor";
const HOOK_HAS_RUN: &str = "/run/tresor-libvirt-hook";

/// Where a host keeps bitmaps. QEMU refuses to revert an image with a bitmap in it, and libvirt has stopped the machine by then.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Bitmaps {
    /// In local qcow2 files if our libvirt hook is active, which removes them before a revert. Else in memory.
    Auto,
    /// In QEMU's memory, so they end with its process.
    Memory,
    /// In the images that can hold them, and in memory for other disks.
    Images,
    /// No CBT. Every backup reads all disks, and libvirt does not taint the VMs.
    Off,
}

impl Bitmaps {
    /// Each mode with its name in the settings.
    pub const WORDS: [(Self, &str); 4] = [
        (Self::Auto, "auto"),
        (Self::Memory, "memory"),
        (Self::Images, "images"),
        (Self::Off, "off"),
    ];

    /// Whether a new bitmap goes into the image of a disk. The hook opens only plain files, and has no secrets.
    fn are_persistent(self, disk: &DomainDisk, is_hooked: bool) -> bool {
        let is_safe = is_hooked && disk.is_file && !disk.is_encrypted;
        disk.format == "qcow2" && (self == Self::Images || (self == Self::Auto && is_safe))
    }

    /// Whether the images of a stopped VM keep their bitmaps. After a host reboot, the hook may not have run yet.
    pub(super) fn stay_in_images(self) -> bool {
        self == Self::Images || (self == Self::Auto && [HOOK, HOOK_HAS_RUN].iter().any(|path| Path::new(path).exists()))
    }
}

pub(super) async fn nodes(hypervisor: &dyn Hypervisor, machine: MachineId) -> Result<Nodes, HypervisorError> {
    let answer = hypervisor.monitor(machine, "query-named-block-nodes", json!({ "flat": true }));
    Ok(Nodes::of(&answer.await?))
}

/// Step 1: adds a bitmap to a disk. If QEMU refuses, the next backup reads all of this disk.
/// ◆ Fails if QEMU does not answer. The bitmap might still be added after the job has begun, so this point must never be committed.
pub(super) async fn add(
    config: &MachineConfig,
    machine: MachineId,
    (nodes, disk): (&Nodes, &DomainDisk),
    name: &str,
) -> Result<(), HypervisorError> {
    let Some(node) = nodes.layers(disk).next() else {
        tracing::warn!(
            disk = disk.target,
            "cannot track the changes of a disk whose block node is unknown"
        );
        return Ok(());
    };
    // On shared storage the hook cannot remove the broken bitmap that a crash leaves.
    let image = PathBuf::from(disk.image.clone().unwrap_or_default());
    let is_hooked = config.hypervisor.qmp().is_none()
        && blocking(move || Path::new(HOOK_HAS_RUN).exists() && bitmap_cleanup::is_local(&image)).await;
    // Images in qcow2 version 2 refuse a persistent bitmap.
    let tries: &[bool] = match config.host.bitmaps.are_persistent(disk, is_hooked) {
        true => &[true, false],
        false => &[false],
    };
    for persistent in tries {
        let bitmap = json!({ "node": node, "name": name, "persistent": persistent });
        match config
            .hypervisor
            .monitor(machine, "block-dirty-bitmap-add", bitmap)
            .await
        {
            Err(HypervisorError::Refused { why, .. }) if *persistent => {
                tracing::info!(
                    disk = disk.target,
                    why,
                    "the image takes no bitmap, so it is kept in memory"
                );
            }
            Err(HypervisorError::Refused { why, .. }) => {
                tracing::warn!(disk = disk.target, why, "cannot track the changes of a disk");
            }
            added => return added.map(drop),
        }
    }
    Ok(())
}

/// Steps 3 and 4: reads the dirty extents of the bitmaps `since` on these nodes, while the job listens at `socket`.
///
/// The job's end removes the export. The caller then removes the bitmap `copy`.
pub(super) async fn read(
    hypervisor: &dyn Hypervisor,
    (machine, socket): (MachineId, &Path),
    (target, nodes): (&str, &[&str]),
    (since, copy): (&str, &str),
) -> Result<Vec<Extent>, String> {
    let top = nodes[0];
    let parts: Vec<_> = nodes
        .iter()
        .map(|node| json!({ "node": node, "name": since }))
        .collect();
    let actions = json!([
        { "type": "block-dirty-bitmap-add", "data": { "node": top, "name": copy, "disabled": true } },
        { "type": "block-dirty-bitmap-merge", "data": { "node": top, "target": copy, "bitmaps": parts } },
    ]);
    // ◆ This export shows the disk as it is now. Only the bitmap is read there, and data come from the job's own export.
    let name = format!("tresor-changes-{target}");
    let export = json!({ "type": "nbd", "id": name, "name": name, "node-name": top, "bitmaps": [copy] });
    for (command, arguments) in [
        ("transaction", json!({ "actions": actions })),
        ("block-export-add", export),
    ] {
        let sent = hypervisor.monitor(machine, command, arguments).await;
        sent.map_err(|error| chain(&error))?;
    }
    source::read_bitmap(socket, &name, copy)
        .await
        .map_err(|error| chain(&error))
}

/// Starts a bitmap on all disks of a VM that has not run yet.
pub async fn track(config: &MachineConfig, domain: &super::domain::Domain, name: &str) -> Result<(), HypervisorError> {
    if config.host.bitmaps != Bitmaps::Off {
        let nodes = nodes(config.hypervisor.as_ref(), domain.machine).await?;
        for disk in domain.disks.iter().filter(|disk| super::plan::left_out(disk).is_none()) {
            add(config, domain.machine, (&nodes, disk), name).await?;
        }
    }
    Ok(())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::live::domain::Domain;
    use crate::live::domain::tests::RUNNING;

    #[test]
    fn a_bitmap_goes_into_an_image_only_by_choice_or_where_the_hook_can_remove_it() {
        let disks = Domain::parse(RUNNING).unwrap().disks;
        let (file, raw) = (&disks[0], &disks[1]);
        let encrypted = &DomainDisk {
            is_encrypted: true,
            ..file.clone()
        };
        let device = &DomainDisk {
            is_file: false,
            ..file.clone()
        };
        for (bitmaps, is_hooked, persistent) in [
            (Bitmaps::Auto, false, [false; 4]),
            (Bitmaps::Auto, true, [true, false, false, false]),
            (Bitmaps::Memory, true, [false; 4]),
            (Bitmaps::Images, false, [true, true, true, false]),
        ] {
            let found = [file, encrypted, device, raw].map(|disk| bitmaps.are_persistent(disk, is_hooked));
            assert_eq!(found, persistent, "{bitmaps:?}, hook: {is_hooked}");
        }
    }
}
