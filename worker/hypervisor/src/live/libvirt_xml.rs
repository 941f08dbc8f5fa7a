//! Builds libvirt's backup and checkpoint XML. Pure.

use std::path::Path;

use tresor_vocabulary::ids::MachineId;

use super::name;
use super::plan::Plan;
use super::xml::Element;

/// A pull backup of all planned disks at one point in time. It is always a full one, because libvirt knows nothing of our bitmaps.
pub fn backup(plan: &Plan, machine: MachineId, socket: &Path, scratch: &Path, draw: [u8; 8]) -> Element {
    let mut disks = Element::new("disks");
    for disk in &plan.disks {
        let file = scratch.join(name::scratch_name(machine, draw, &disk.target));
        let order = Element::new("disk")
            .with("name", &disk.target)
            .with("backup", "yes")
            .with("type", "file")
            .with("backupmode", "full")
            .with("exportname", &disk.target);
        disks = disks.holding(order.holding(Element::new("scratch").with("file", file.to_string_lossy())));
    }
    for (target, _) in &plan.left_out {
        disks = disks.holding(Element::new("disk").with("name", target).with("backup", "no"));
    }
    let server = Element::new("server")
        .with("transport", "unix")
        .with("socket", socket.to_string_lossy());
    Element::new("domainbackup")
        .with("mode", "pull")
        .holding(server)
        .holding(disks)
}

/// Describes a checkpoint for a bitmap that the images of a disk have.
pub fn redefinition(bitmap: &str, target: &str) -> Element {
    let disk = Element::new("disk").with("name", target).with("checkpoint", "bitmap");
    Element::new("domaincheckpoint")
        .holding(Element::new("name").saying(bitmap))
        // libvirt requires a time, and nothing depends on it.
        .holding(Element::new("creationTime").saying("1"))
        .holding(Element::new("disks").holding(disk.with("bitmap", bitmap)))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;
    use crate::live::plan::{DiskPlan, DiskReadMode, FullReadReason, LeftOut};

    const MACHINE: MachineId = MachineId([9; 16]);

    fn plan() -> Plan {
        let disk = |target: &str, reading| DiskPlan {
            target: target.to_owned(),
            reading,
        };
        let changes = DiskReadMode::Changes {
            since: String::from("tresor-1-2"),
        };
        let all = |why| DiskReadMode::All { why };
        Plan {
            disks: vec![
                disk("vda", changes),
                disk("vdb", all(FullReadReason::BitmapGone)),
                disk("vdc", all(FullReadReason::NoBitmaps)),
            ],
            left_out: vec![(String::from("sda"), LeftOut::Removable)],
        }
    }

    #[test]
    fn each_disk_is_ordered_in_full_and_nothing_is_left_to_defaults() {
        let order = backup(&plan(), MACHINE, Path::new("/d/s"), Path::new("/scratch"), [1; 8]);
        assert_eq!(order.attribute("mode"), Some("pull"));
        assert!(
            order.child("incremental").is_none(),
            "it would fail disks without a bitmap"
        );
        let disks = order.child("disks").unwrap();
        let modes = disks.elements().map(|disk| {
            let said = |name| disk.attribute(name).unwrap_or("-");
            [
                said("name"),
                said("backup"),
                said("backupmode"),
                said("incremental"),
                said("exportbitmap"),
            ]
            .join(" ")
        });
        assert_eq!(
            modes.collect::<Vec<_>>(),
            [
                "vda yes full - -",
                "vdb yes full - -",
                "vdc yes full - -",
                "sda no - - -",
            ]
        );
        let files = disks
            .elements()
            .filter_map(|disk| disk.child("scratch")?.attribute("file"));
        let files: Vec<&str> = files.collect();
        assert_eq!(files.len(), 3);
        assert!(
            files[0].ends_with("-0101010101010101-vda.scratch") && files[0].starts_with("/scratch/tresor-"),
            "{files:?}"
        );
    }

    #[test]
    fn a_checkpoint_is_redefined_with_what_libvirt_needs() {
        let order = redefinition("tresor-1-2", "vda").to_string();
        assert_eq!(
            order.replace("\n", "").replace("  ", ""),
            "<domaincheckpoint><name>tresor-1-2</name><creationTime>1</creationTime><disks><disk name='vda' checkpoint='bitmap' bitmap='tresor-1-2'/></disks></domaincheckpoint>"
        );
    }
}
