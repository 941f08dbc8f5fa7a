//! Keeps what a VM that replaces its original finds on the host: its networks, its media, and its shared and newer disks. Pure.

use std::path::Path;

use super::cards::has_network;
use super::disks::{avoid_conflicts, is_drive, is_shared_file};
use super::{Adapted, of_kind};
use crate::live::definition::{RestoredVmSpec, network, target, unplaced};
use crate::live::disk_identity;
use crate::live::domain::{Domain, image};
use crate::live::host_resources::Network;
use crate::live::xml::{Element, Node};

#[derive(Debug, Clone, Default)]
pub struct SameVm {
    pub networks: Vec<Network>,
    /// The VM's definition on this host, if it has one.
    pub present: Option<Element>,
    /// The disks of that definition that a person has excluded. ◆ No point has their data, so they stay.
    pub excluded: Vec<Element>,
}

impl SameVm {
    pub(super) fn adapt(&self, mut definition: Element, spec: &RestoredVmSpec<'_>) -> Adapted {
        let mut adapted = Adapted::default();
        let newer = self.newer_disks(&definition, spec, &mut adapted.findings.warnings);
        if let Some(all) = definition.child_mut("devices") {
            let mut devices = Vec::from_iter(all.elements().cloned());
            adapted
                .kept
                .extend(devices.iter().filter(|device| self.suits(device, spec)).cloned());
            for disk in &self.excluded {
                adapted.kept.push(put_back(disk, &mut devices));
            }
            for mut disk in newer {
                avoid_conflicts(&mut disk, &devices);
                adapted.kept.push(disk.clone());
                devices.push(disk);
            }
            all.nodes = devices.into_iter().map(Node::Element).collect();
        }
        Adapted { definition, ..adapted }
    }

    fn present(&self, kind: &'static str) -> impl Iterator<Item = &Element> {
        self.present.iter().flat_map(move |present| of_kind(present, kind))
    }

    /// Whether a device of the point stays as it is.
    fn suits(&self, device: &Element, spec: &RestoredVmSpec<'_>) -> bool {
        match device.name.as_str() {
            "interface" => {
                let is_mapped = network(device).is_some_and(|(_, name)| spec.networks.contains_key(&name));
                let is_present = self.present("interface").any(|card| network(card) == network(device));
                !is_mapped && (is_present || has_network(&self.networks, device))
            }
            "disk" if spec.disks.contains_key(target(device)) || image(device).is_none() => false,
            // ◆ The name of a device means the same disk only in the VM's own definition.
            "disk" => {
                is_shared_file(device, spec.exists) || self.present("disk").any(|disk| image(disk) == image(device))
            }
            _ => false,
        }
    }

    /// The disks that the VM has got since the point. One that is a disk of the point under another name would show its data twice.
    fn newer_disks(&self, point: &Element, spec: &RestoredVmSpec<'_>, warnings: &mut Vec<String>) -> Vec<Element> {
        let writable = |definition: Option<&Element>| {
            let domain = definition.and_then(|definition| Domain::of(definition).ok());
            domain.as_ref().map(disk_identity::writable).unwrap_or_default()
        };
        let now = writable(self.present.as_ref());
        let pairs = tresor_vocabulary::disk_record::pair(&writable(Some(point)), &now);
        let mut newer = Vec::new();
        for disk in self
            .present("disk")
            .filter(|disk| !is_drive(disk) && !self.excluded.contains(disk))
        {
            let (name, Some(path)) = (target(disk), image(disk)) else {
                continue;
            };
            let is_paired = now
                .iter()
                .zip(&pairs)
                .any(|(known, pair)| known.target == name && pair.is_some());
            let is_known = of_kind(point, "disk").any(|old| image(old).as_ref() == Some(&path));
            let is_written = spec.disks.values().any(|(restored, _)| restored == Path::new(&path));
            if !is_paired && !is_known && !is_written {
                warnings.push(format!("disk {name} ({path}) is not in the point, and stays as it is"));
                newer.push(disk.clone());
            }
        }
        newer
    }
}

/// Puts a present disk in the place of the point's disk with its target.
fn put_back(disk: &Element, devices: &mut Vec<Element>) -> Element {
    // The point's definition may give the disk's present address to another device.
    let is_taken = devices
        .iter()
        .any(|other| other.child("address") == disk.child("address") && target(other) != target(disk));
    let disk = if is_taken { unplaced(disk) } else { disk.clone() };
    match devices
        .iter_mut()
        .find(|old| old.name == "disk" && target(old) == target(&disk))
    {
        Some(old) => old.clone_from(&disk),
        None => devices.push(disk.clone()),
    }
    disk
}
