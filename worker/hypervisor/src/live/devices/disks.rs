//! Keeps, saves or gives back the disks and media that no point has, such as read-only and shared disks.

use std::path::Path;

use tresor_vocabulary::disk_record::STAND_IN;

use crate::live::definition::{IMAGE, target};
use crate::live::xml::Element;

use super::replace_parts;
use super::saved::Saved;
use super::site::Adapter;

fn source<'d>(disk: &'d Element, name: &str) -> Option<&'d str> {
    disk.child("source")?.attribute(name)
}

/// The path or name of a disk's image. `None` for an empty drive.
fn image(disk: &Element) -> Option<&str> {
    ["file", "dev", "dir", "volume", "name", "protocol"]
        .iter()
        .find_map(|name| source(disk, name))
}

pub(super) fn is_drive(disk: &Element) -> bool {
    matches!(disk.attribute("device"), Some("cdrom" | "floppy"))
}

/// ◆ Away from its own definition, a VM gets only a file that it does not write, or that is meant to be shared.
pub(super) fn is_shared_file(disk: &Element, exists: fn(&str) -> bool) -> bool {
    let is_harmless = ["readonly", "shareable", "transient"]
        .iter()
        .any(|flag| disk.child(flag).is_some());
    let needs_secret = disk.child("encryption").or(disk.at("source/encryption")).is_some();
    is_harmless && !needs_secret && source(disk, "file").is_some_and(exists)
}

/// Whether a failover has made this disk for an excluded one. The next failover makes a new one, because its data are stale by then.
fn is_stand_in(disk: &Element) -> bool {
    let parts = source(disk, "file").and_then(|path| path.rsplit_once('/'));
    parts.is_some_and(|(folder, name)| name.starts_with(STAND_IN) && folder.contains(".tresor-"))
}

fn lack(disk: &Element) -> String {
    let what = if is_drive(disk) { "the medium of drive" } else { "disk" };
    let (target, image) = (target(disk), image(disk).unwrap_or_default());
    format!("{what} {target} is missing, because neither the point nor this host has {image}")
}

/// Gives up a returning disk's name, address, alias or boot order, if people have given that to another device meanwhile.
pub(super) fn avoid_conflicts(disk: &mut Element, devices: &[Element]) {
    let bus = |disk: &Element| {
        disk.child("target")
            .and_then(|target| target.attribute("bus"))
            .map(str::to_owned)
    };
    for name in ["address", "alias", "boot"] {
        // Each bus counts its own drives.
        let is_of_bus = disk.child(name).and_then(|part| part.attribute("type")) == Some("drive");
        if devices
            .iter()
            .any(|other| other.child(name) == disk.child(name) && (!is_of_bus || bus(other) == bus(disk)))
        {
            disk.drop_children(&[name]);
        }
    }
    let is_taken = |name: &str| {
        devices
            .iter()
            .any(|other| other.name == "disk" && target(other) == name)
    };
    if is_taken(target(disk)) {
        let prefix = String::from_iter(target(disk).chars().take(2));
        let names = ["", "a", "b"]
            .iter()
            .flat_map(|first| ('a'..='z').map(move |last| format!("{first}{last}")));
        let free = names.map(|name| format!("{prefix}{name}")).find(|name| !is_taken(name));
        if let Some((name, target)) = free.zip(disk.child_mut("target")) {
            target.set("dev", name);
        }
    }
}

impl Adapter<'_> {
    pub(super) fn adapt_disks(&mut self, devices: &mut Vec<Element>) {
        let own = self.take_own("disk");
        let sources = self.take_own("source");
        self.adapted.kept.extend(sources.into_iter().map(|saved| saved.part));
        for (position, disk) in devices.iter().enumerate().filter(|(_, device)| device.name == "disk") {
            if self.arrival.disks.iter().any(|name| name == target(disk)) {
                self.save_source(position, disk);
            } else if let Some(warning) = self.empty_warning(disk).filter(|_| is_stand_in(disk)) {
                self.adapted.findings.lacks.push(warning);
            } else if let Some(image) = image(disk) {
                if self.arrival.is_local && self.has_own_image(disk) {
                    self.adapted.kept.push(disk.clone());
                } else if is_shared_file(disk, self.exists) {
                    self.adapted.kept.push(disk.clone());
                    let warning = format!(
                        "disk {} uses this host's {image}, which is not replicated",
                        target(disk)
                    );
                    self.adapted.findings.warnings.push(warning);
                } else {
                    self.adapted
                        .findings
                        .lacks
                        .push(self.empty_warning(disk).unwrap_or_else(|| lack(disk)));
                    self.save(position, disk);
                }
            }
        }
        for saved in own.into_iter().filter(|saved| !is_stand_in(&saved.part)) {
            self.give_back(saved, devices);
        }
    }

    /// `None` unless the disk is excluded.
    fn empty_warning(&self, disk: &Element) -> Option<String> {
        Some(
            self.arrival
                .excluded
                .iter()
                .find(|excluded| excluded.name == target(disk))?
                .empty_warning(),
        )
    }

    /// A restored disk gets a plain source. Its security labels return if the VM starts from the same file again.
    fn save_source(&mut self, position: usize, disk: &Element) {
        let Some(mut source) = disk
            .child("source")
            .filter(|source| source.attribute("file").is_some())
            .cloned()
        else {
            return;
        };
        source
            .attributes
            .retain(|(name, _)| matches!(name.as_str(), "file" | "startupPolicy"));
        let is_plain = source.attributes.len() == 1 && source.nodes.is_empty();
        if !is_plain && source.elements().all(|part| part.name == "seclabel") {
            match self.arrival.is_local {
                true => self.adapted.kept.push(source),
                false => self.save(position, &source),
            }
        }
    }

    /// Whether this host has an image that the VM had at this site. ◆ On another host, a name such as `/dev/sdb` means another disk.
    fn has_own_image(&self, disk: &Element) -> bool {
        let is_of_host = source(disk, "dev").is_some_and(|path| Path::new(path).parent() == Some(Path::new("/dev")));
        let path = ["file", "dev", "dir"].iter().find_map(|name| source(disk, name));
        path.is_none_or(self.exists) && (self.arrival.is_former_host || !is_of_host)
    }

    fn give_back(&mut self, mut saved: Saved, devices: &mut Vec<Element>) {
        let is_same_drive = |other: &Element| is_drive(other) && target(other) == target(&saved.part);
        let drive = devices.iter().position(is_same_drive).filter(|_| is_drive(&saved.part));
        // People may have removed the drive, or changed its medium, or attached the disk again.
        let is_replaced = match drive {
            Some(at) => self.adapted.kept.contains(&devices[at]),
            None => {
                is_drive(&saved.part)
                    || self
                        .adapted
                        .kept
                        .iter()
                        .any(|kept| kept.child("source") == saved.part.child("source"))
            }
        };
        if is_replaced {
            return;
        }
        if !self.has_own_image(&saved.part) {
            self.adapted.findings.lacks.push(lack(&saved.part));
            return self.saved.push(saved);
        }
        // ◆ An excluded disk takes its place back from the empty one that the VM had at the other site.
        let stands_in = |other: &Element| {
            other.name == "disk" && target(other) == target(&saved.part) && !self.adapted.kept.contains(other)
        };
        if let Some((warning, at)) = self.empty_warning(&saved.part).zip(devices.iter().position(stands_in)) {
            self.adapted.findings.lacks.retain(|lack| *lack != warning);
            devices.remove(at);
            saved.position = at;
        }
        let at = drive.unwrap_or(saved.position.min(devices.len()));
        match drive {
            Some(_) => replace_parts(&mut devices[at], &saved.part, |name| {
                IMAGE.contains(&name) || name == "driver"
            }),
            None => {
                avoid_conflicts(&mut saved.part, devices);
                devices.insert(at, saved.part);
            }
        }
        self.adapted.kept.push(devices[at].clone());
    }
}
