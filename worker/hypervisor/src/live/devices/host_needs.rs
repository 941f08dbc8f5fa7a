//! What a VM needs from its host: files, directories and devices, and resources that no other VM may have.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::live::definition::BOOT_FILES;
use crate::live::xml::Element;

/// libvirt makes the directories below these by itself.
const OF_LIBVIRT: [&str; 3] = ["/var/lib/libvirt/qemu", "/run/libvirt", "/var/run/libvirt"];

/// Each needed path, with the element that needs it. Disks are left out.
pub fn paths(definition: &Element) -> BTreeMap<PathBuf, &str> {
    let mut all = BTreeMap::new();
    for file in BOOT_FILES.iter().filter_map(|path| definition.at(path)) {
        all.insert(PathBuf::from(file.text()), file.name.as_str());
    }
    for device in definition.children("devices").flat_map(Element::elements) {
        for path in of_device(device).into_iter().flatten() {
            all.entry(path).or_insert(device.name.as_str());
        }
    }
    all.retain(|path, _| path.is_absolute() && !OF_LIBVIRT.iter().any(|own| path.starts_with(own)));
    all
}

/// The resources that only one running VM of a host can have.
pub fn exclusive(definition: &Element) -> Vec<String> {
    let of_device = |device: &Element| {
        let value = |path, name| device.at(path)?.attribute(name);
        Some(match device.name.as_str() {
            "graphics" if device.attribute("autoport") != Some("yes") => {
                format!("port {}", device.attribute("port").filter(|port| *port != "-1")?)
            }
            "serial" if value("source", "mode") == Some("bind") => format!("port {}", value("source", "service")?),
            "vsock" if value("cid", "auto") != Some("yes") => format!("vsock address {}", value("cid", "address")?),
            "interface" => format!("interface {}", tap(device)?),
            "hostdev" if device.at("source/adapter").is_none() => host_device(device)?.display().to_string(),
            _ => return None,
        })
    };
    let devices = definition.children("devices").flat_map(Element::elements);
    devices.filter_map(of_device).collect()
}

/// The USB devices without which the VM does not start. Each has the values that files of its directory in `/sys` must have.
pub fn usb_devices(definition: &Element) -> Vec<[(&'static str, String); 2]> {
    let of_source = |source: &Element| {
        let id = |name| {
            Some(
                source
                    .child(name)?
                    .attribute("id")?
                    .trim_start_matches("0x")
                    .to_lowercase(),
            )
        };
        let number = |name| Some(source.child("address")?.attribute(name)?.to_owned());
        match id("vendor").zip(id("product")) {
            Some((vendor, product)) => Some([("idVendor", vendor), ("idProduct", product)]),
            None => Some([("busnum", number("bus")?), ("devnum", number("device")?)]),
        }
    };
    let devices = super::of_kind(definition, "hostdev").filter(|device| device.attribute("type") == Some("usb"));
    let sources = devices.filter_map(|device| device.child("source"));
    let needed = sources.filter(|source| source.attribute("startupPolicy") != Some("optional"));
    needed.filter_map(of_source).collect()
}

/// The name of the interface that libvirt must create for a card.
pub fn tap(card: &Element) -> Option<&str> {
    let target = card
        .child("target")
        .filter(|target| target.attribute("managed") != Some("no"))?;
    let is_chosen_anew = |name: &str| {
        ["vnet", "vif", "macvtap", "macvlan"]
            .iter()
            .any(|start| name.starts_with(start))
    };
    target.attribute("dev").filter(|name| !is_chosen_anew(name))
}

fn of_device(device: &Element) -> Vec<Option<PathBuf>> {
    let file = |path: &str, name: &str| device.at(path)?.attribute(name).map(PathBuf::from);
    let text = |path: &str| device.at(path).map(|part| PathBuf::from(part.text()));
    // QEMU creates such a file, but not its directory.
    let folder = |file: Option<PathBuf>| file?.parent().map(Path::to_owned);
    match device.name.as_str() {
        "serial" | "console" | "parallel" | "channel" => {
            let end = match (
                device.attribute("type"),
                device.child("source").and_then(|source| source.attribute("mode")),
            ) {
                (Some("file" | "pipe"), _) | (Some("unix"), Some("bind")) => folder(file("source", "path")),
                (Some("dev" | "unix"), _) if device.at("source/reconnect").is_none() => file("source", "path"),
                _ => None,
            };
            vec![end, folder(file("log", "file"))]
        }
        "filesystem" => vec![file("source", "dir"), file("source", "socket"), file("binary", "path")],
        "hostdev" => vec![host_device(device), file("rom", "file")],
        "interface" => vec![file("rom", "file"), file("script", "path")],
        "input" => vec![file("source", "evdev"), file("source", "dev")],
        "graphics" => vec![folder(file("listen", "socket")), file("gl", "rendernode")],
        "audio" => vec![folder(device.attribute("path").map(PathBuf::from))],
        "tpm" => vec![file("backend/device", "path")],
        "rng" => vec![text("backend")],
        "memory" => vec![text("source/path")],
        _ => Vec::new(),
    }
}

/// The entry in `/sys` of a PCI device, a mediated device or a SCSI adapter.
fn host_device(device: &Element) -> Option<PathBuf> {
    if let Some(adapter) = device
        .at("source/adapter")
        .and_then(|adapter| adapter.attribute("name"))
    {
        return Some(Path::new("/sys/class/scsi_host").join(adapter.strip_prefix("scsi_").unwrap_or(adapter)));
    }
    let address = device.at("source/address")?;
    let number = |name| u32::from_str_radix(address.attribute(name)?.strip_prefix("0x")?, 16).ok();
    Some(PathBuf::from(match device.attribute("type")? {
        "pci" => format!(
            "/sys/bus/pci/devices/{:04x}:{:02x}:{:02x}.{:x}",
            number("domain")?,
            number("bus")?,
            number("slot")?,
            number("function")?
        ),
        "mdev" => format!("/sys/bus/mdev/devices/{}", address.attribute("uuid")?),
        _ => return None,
    }))
}
