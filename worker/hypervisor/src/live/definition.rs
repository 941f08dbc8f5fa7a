//! Builds the libvirt definition of a restored VM. Pure.
//!
//! The new VM uses the restored disks and can run beside the old one, because they share no host resource. Each omission gives a warning.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use tresor_vocabulary::ids::MachineId;

use super::domain::{Domain, DomainError, controller, is_same_disk, writable_firmware};
use super::xml::{Element, Node};

#[doc(hidden)]
pub use crate::released::live_definition::*;

/// The requested properties of the new VM.
#[derive(Debug, Clone)]
pub struct RestoredVmSpec<'a> {
    pub name: &'a str,
    pub machine: MachineId,
    /// The VM replaces the old one, so it keeps what only one VM can have, such as MAC addresses and host devices.
    pub same_identity: bool,
    /// The host's network for each network of the point.
    pub networks: &'a BTreeMap<String, String>,
    /// The image of each disk by its target, and its format.
    pub disks: BTreeMap<String, (PathBuf, &'static str)>,
    /// The file with the firmware variables. With `None` the VM gets fresh ones.
    pub variables: Option<&'a Path>,
    /// Its own copy of a firmware that the guest writes to.
    pub firmware: Option<&'a Path>,
    /// The file with the state of its TPM, if that keeps it in one file.
    pub tpm_file: Option<&'a Path>,
    /// Whether this host has a file.
    pub exists: fn(&str) -> bool,
}

/// Elements of a network card that the guest sees. All others configure the host side.
#[doc(hidden)]
pub const CARD: [&str; 7] = ["mac", "model", "address", "alias", "boot", "mtu", "rom"];

/// Elements that locate and open a disk's image. The restore writes what the guest saw, so no backing chain or old secret remains.
#[doc(hidden)]
pub const IMAGE: [&str; 5] = ["source", "backingStore", "mirror", "auth", "encryption"];

/// Files that the host gives to a machine when it starts.
#[doc(hidden)]
pub const BOOT_FILES: [&str; 5] = ["os/loader", "os/kernel", "os/initrd", "os/dtb", "os/acpi/table"];

/// Attributes by which a device refers to a host resource.
const OF_HOST: [&str; 7] = ["path", "file", "dir", "dev", "evdev", "socket", "service"];

/// The stored definition with the disks that the VM ran with, because the point has those. Also returns the other differences as warnings.
pub fn as_it_ran(stored: &Element, running: &Element) -> Result<(Element, Vec<String>), DomainError> {
    let (kept, ran) = (Domain::of(stored)?, Domain::of(running)?);
    let (mut domain, mut notes) = (stored.clone(), Vec::new());
    let (Some(devices), Some(had)) = (domain.child_mut("devices"), running.child("devices")) else {
        return Ok((domain, notes));
    };
    for (element, disk) in had.children("disk").zip(&ran.disks) {
        let other = kept.disk(&disk.target);
        if super::plan::left_out(disk).is_some() && other.is_some()
            || other.is_some_and(|other| is_same_disk(other, disk))
        {
            continue;
        }
        if let Some(image) = other.and_then(|other| other.image.as_ref()) {
            let target = &disk.target;
            notes.push(format!("disk {target} is the one that the VM ran with; the point does not have {image}, which was to take its place"));
        }
        if controller(element, devices).is_none() {
            devices
                .nodes
                .extend(controller(element, had).map(unplaced).map(Node::Element));
        }
        let mut new = unplaced(element);
        let old = devices.children_mut("disk").find(|old| target(old) == disk.target);
        match old {
            // The disk keeps its address and boot order.
            Some(old) => {
                new.drop_children(&["address"]);
                let place = old
                    .elements()
                    .filter(|part| matches!(part.name.as_str(), "address" | "boot"));
                new.nodes.extend(place.cloned().map(Node::Element));
                *old = new;
            }
            None => devices.nodes.push(Node::Element(new)),
        }
    }
    let kinds: BTreeSet<&str> = had.elements().map(|device| device.name.as_str()).collect();
    for kind in kinds {
        let lacking = match kind {
            "interface" => {
                let is_stored = |card: &&Element| {
                    devices
                        .children(kind)
                        .any(|stored| stored.child("mac") == card.child("mac"))
                };
                had.children(kind).filter(|card| !is_stored(card)).count()
            }
            _ => had
                .children(kind)
                .count()
                .saturating_sub(devices.children(kind).count()),
        };
        if lacking > 0 {
            notes.push(format!(
                "the VM lacks {lacking} <{kind}> that the old one had only while it ran"
            ));
        }
    }
    Ok((domain, notes))
}

/// Strips a live device of its PCI address, boot order and I/O thread. The stored definition may lack them or assign them to another device.
pub(super) fn unplaced(device: &Element) -> Element {
    let mut device = device.clone();
    if device.child("address").and_then(|address| address.attribute("type")) != Some("drive") {
        device.drop_children(&["address"]);
    }
    device.drop_children(&["alias", "boot"]);
    for driver in device.children_mut("driver") {
        driver.attributes.retain(|(name, _)| name != "iothread");
        driver.drop_children(&["iothreads"]);
    }
    device
}

#[doc(hidden)]
pub fn target(disk: &Element) -> &str {
    let target = disk.child("target").and_then(|target| target.attribute("dev"));
    target.unwrap_or_default()
}

/// The first host resource that a device refers to.
fn of_host(device: &Element) -> Option<String> {
    let named = OF_HOST
        .iter()
        .find_map(|name| device.attribute(name))
        .map(str::to_owned);
    let named = named.or_else(|| (device.name == "path").then(|| device.text()));
    // A target is the guest's side.
    named.or_else(|| device.elements().filter(|part| part.name != "target").find_map(of_host))
}

/// Returns the new definition, and warnings for the operator.
pub fn renew(before: &Element, wishes: &RestoredVmSpec<'_>) -> (Element, Vec<String>) {
    renew_keeping(before, wishes, &[])
}

/// As [`renew`]. The devices in `kept` stay as they are, and so does a disk's `<source>` there if it names the restored image.
#[doc(hidden)]
pub fn renew_keeping(before: &Element, wishes: &RestoredVmSpec<'_>, kept: &[Element]) -> (Element, Vec<String>) {
    let mut domain = before.clone();
    let mut notes = Vec::new();
    let uuid = wishes.machine.to_string();
    domain.attributes.retain(|(name, _)| name != "id");
    say(&mut domain, "name", wishes.name);
    say(&mut domain, "uuid", &uuid);
    if let Some(generation) = domain.child_mut("genid") {
        // ◆ A new generation id tells Windows that the VM was rolled back. Otherwise domain controllers would reuse numbers.
        *generation = Element::new("genid");
    }
    for system in domain
        .children_mut("sysinfo")
        .flat_map(|info| info.children_mut("system"))
    {
        // libvirt refuses a VM whose SMBIOS UUID differs from its own.
        let is_uuid = |entry: &&mut Element| entry.attribute("name") == Some("uuid");
        for entry in system.children_mut("entry").filter(is_uuid) {
            entry.nodes = vec![Node::Text(uuid.clone())];
        }
    }
    if let Some(nvram) = domain.child_mut("os").and_then(|os| os.child_mut("nvram")) {
        nvram.attributes.retain(|(name, _)| name != "type");
        let path = wishes.variables.map(|path| path.to_string_lossy().into_owned());
        if path.is_none() {
            notes.push(String::from("the VM's firmware begins with new settings"));
        }
        nvram.nodes = path.into_iter().map(Node::Text).collect();
    }
    match (wishes.firmware, domain.child_mut("os"), writable_firmware(before)) {
        (Some(own), Some(os), _) => say(os, "loader", &own.to_string_lossy()),
        (None, _, Some(old)) => notes.push(format!(
            "the VM writes to the old one's firmware {}, which is not in the point",
            old.text()
        )),
        _ => {}
    }
    let cards = before
        .children("devices")
        .flat_map(|devices| devices.children("interface"));
    let had: Vec<String> = cards.filter_map(|card| Some(network(card)?.1)).collect();
    for name in wishes.networks.keys().filter(|name| !had.contains(name)) {
        notes.push(format!("the old VM had no card in network {name}"));
    }
    for file in BOOT_FILES.iter().filter_map(|path| domain.at(path)).map(Element::text) {
        if !file.is_empty() && !(wishes.exists)(&file) {
            notes.push(format!(
                "the VM needs {file}, which is neither in the point nor on this host"
            ));
        }
    }
    // Raw QEMU options may open any host resource: an image, a tap device, a port. Their XML namespace prefix is arbitrary.
    let is_options = |element: &Element| element.name.ends_with(":commandline");
    if let Some(options) = before.elements().find(|element| is_options(element)) {
        let words: Vec<&str> = options.elements().filter_map(|word| word.attribute("value")).collect();
        let words = words.join(" ");
        notes.push(match wishes.same_identity {
            true => format!("the point has nothing of what these options of QEMU name: {words}"),
            false => format!("the VM does not have the old one's own options of QEMU: {words}"),
        });
        domain
            .nodes
            .retain(|node| wishes.same_identity || !matches!(node, Node::Element(element) if is_options(element)));
    }
    if let Some(devices) = domain.child_mut("devices") {
        devices.nodes.retain_mut(|node| match node {
            Node::Element(device) => kept.contains(device) || keeps(device, wishes, &mut notes),
            Node::Text(_) => true,
        });
        for source in devices.children_mut("disk").filter_map(|disk| disk.child_mut("source")) {
            let is_same = |old: &&Element| old.name == "source" && old.attribute("file") == source.attribute("file");
            if let Some(old) = kept.iter().find(is_same) {
                source.clone_from(old);
            }
        }
    }
    (domain, notes)
}

/// Replaces the text of an element in `of`.
fn say(of: &mut Element, name: &str, text: &str) {
    let text = vec![Node::Text(text.to_owned())];
    match of.child_mut(name) {
        Some(child) => child.nodes = text,
        None => of.nodes.push(Node::Element(Element {
            nodes: text,
            ..Element::new(name)
        })),
    }
}

/// Adapts a device to the new VM. Returns `false` if the device must be dropped.
fn keeps(device: &mut Element, wishes: &RestoredVmSpec<'_>, notes: &mut Vec<String>) -> bool {
    match device.name.as_str() {
        "emulator" => return (wishes.exists)(&device.text()),
        "disk" => return keeps_disk(device, wishes, notes),
        "interface" => change_card(device, wishes, notes),
        "tpm" if device.at("backend").and_then(|backend| backend.attribute("type")) == Some("emulator") => {
            for backend in device.children_mut("backend") {
                // Without a source, libvirt finds the state by the VM's UUID.
                backend.drop_children(&["source"]);
                let source = |file: &Path| {
                    Element::new("source")
                        .with("type", "file")
                        .with("path", file.to_string_lossy())
                };
                backend.nodes.extend(wishes.tpm_file.map(source).map(Node::Element));
            }
        }
        "memory" if wishes.same_identity => notes.extend(
            of_host(device)
                .map(|file| format!("the persistent memory in {file} is not in the point, and stays as it is")),
        ),
        _ if wishes.same_identity => {}
        "graphics" => {
            device
                .attributes
                .retain(|(name, _)| !matches!(name.as_str(), "port" | "tlsPort" | "websocket" | "socket"));
            device.set("autoport", "yes");
            for listen in device.children_mut("listen") {
                listen.attributes.retain(|(name, _)| name != "socket");
            }
        }
        // The CID must be unique on the host.
        "vsock" => device
            .children_mut("cid")
            .for_each(|cid| *cid = Element::new("cid").with("auto", "yes")),
        // Sound cards refer to this backend, so keep it but mute it.
        "audio" if of_host(device).is_some() => {
            notes.push(String::from("the VM's sound does not reach the host"));
            *device = Element::new("audio")
                .with("id", device.attribute("id").unwrap_or("1"))
                .with("type", "none");
        }
        // These lead to the machine's own display.
        "channel" if matches!(device.attribute("type"), Some("spiceport" | "qemu-vdagent")) => {}
        "serial" | "console" | "parallel" | "channel" => {
            // libvirt creates the socket of such a channel itself, as for the guest agent.
            let gets_socket = device.name == "channel" && device.attribute("type") == Some("unix");
            if !gets_socket && device.child("source").is_some() {
                let repeats_port = device.name == "console"
                    && device.child("target").and_then(|target| target.attribute("type")) != Some("virtio");
                if let Some(end) = of_host(device).filter(|_| !repeats_port && device.attribute("type") != Some("pty"))
                {
                    notes.push(format!(
                        "a <{}> of the VM leads to a new terminal, and not to {end}",
                        device.name
                    ));
                }
                device.set("type", "pty");
            }
            if let Some(log) = device
                .child("log")
                .and_then(of_host)
                .filter(|_| device.name != "console")
            {
                notes.push(format!("a <{}> of the VM is not logged to {log}", device.name));
            }
            device.drop_children(&["source", "protocol", "log"]);
        }
        // ◆ This includes unknown device kinds: two VMs must never share a device's host resource.
        kind => {
            let shared = of_host(device);
            if shared.is_some() || matches!(kind, "hostdev" | "filesystem" | "shmem" | "lease") {
                let what = shared.or_else(|| device.attribute("type").or(device.attribute("name")).map(str::to_owned));
                notes.push(format!(
                    "the VM does not have the old one's <{kind}> ({})",
                    what.unwrap_or_default()
                ));
                return false;
            }
        }
    }
    true
}

fn keeps_disk(disk: &mut Element, wishes: &RestoredVmSpec<'_>, notes: &mut Vec<String>) -> bool {
    let target = target(disk).to_owned();
    let had_medium = disk.child("source").is_some_and(|source| {
        source.attribute("name").is_some() || source.attribute("volume").is_some() || of_host(source).is_some()
    });
    let is_drive = matches!(disk.attribute("device"), Some("cdrom" | "floppy"));
    disk.drop_children(&IMAGE);
    disk.set("type", "file");
    match wishes.disks.get(&target) {
        Some((image, format)) => {
            if disk.child("driver").is_none() {
                disk.nodes
                    .push(Node::Element(Element::new("driver").with("name", "qemu")));
            }
            if let Some(driver) = disk.child_mut("driver") {
                driver.set("type", *format);
                if *format != "qcow2" {
                    driver.drop_children(&["metadata_cache"]);
                }
            }
            let source = Element::new("source").with("file", image.to_string_lossy());
            disk.nodes.push(Node::Element(source));
            true
        }
        None if is_drive => {
            notes
                .extend(had_medium.then(|| format!("drive {target} is empty, because its medium is not in the point")));
            true
        }
        None => {
            notes.push(format!("the VM does not have disk {target}, which is not in the point"));
            false
        }
    }
}

/// The attribute by which a card names its network, and that name.
#[doc(hidden)]
pub fn network(card: &Element) -> Option<(&'static str, String)> {
    let source = card.child("source")?;
    ["network", "bridge", "dev"]
        .into_iter()
        .find_map(|kind| Some((kind, source.attribute(kind)?.to_owned())))
}

fn change_card(card: &mut Element, wishes: &RestoredVmSpec<'_>, notes: &mut Vec<String>) {
    if !wishes.same_identity {
        if card.child("portForward").is_some() {
            notes.push(String::from(
                "a network card does not get the ports of the host that were forwarded to the old one",
            ));
        }
        card.drop_children(&["mac", "target", "portForward"]);
        if card.attribute("type") == Some("ethernet") {
            card.drop_children(&["source", "script", "downscript"]);
        }
        for backend in card.children_mut("backend") {
            backend.attributes.retain(|(name, _)| name != "logFile");
        }
        // These name one port of a switch. libvirt makes new ones.
        for parameters in card
            .children_mut("virtualport")
            .flat_map(|port| port.children_mut("parameters"))
        {
            parameters
                .attributes
                .retain(|(name, _)| !matches!(name.as_str(), "interfaceid" | "instanceid"));
        }
    }
    let network = network(card);
    let here = network
        .as_ref()
        .and_then(|(kind, name)| Some((*kind, wishes.networks.get(name)?)));
    if let (Some((kind, here)), Some(source)) = (here, card.child_mut("source")) {
        source.set(kind, here);
        return;
    }
    // A disconnected card needs no network on this host, so the VM can start.
    if !matches!(card.attribute("type"), Some("user" | "ethernet")) {
        card.set("type", "ethernet");
        card.nodes
            .retain(|node| matches!(node, Node::Element(part) if CARD.contains(&part.name.as_str())));
    }
    card.drop_children(&["link"]);
    let link = Element::new("link").with("state", "down");
    card.nodes.push(Node::Element(link));
    notes.push(match network {
        Some((_, name)) => format!(
            "a network card is not connected without --network {name}=NETWORK: the old VM had it in network {name}"
        ),
        None => String::from("a network card is not connected"),
    });
}

/// The bytes of memory that a VM needs; 0 if its definition does not say.
#[doc(hidden)]
pub fn memory(definition: &Element) -> u64 {
    let kibibytes = definition
        .child("memory")
        .and_then(|memory| memory.text().parse::<u64>().ok());
    kibibytes.unwrap_or(0) << 10
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;
    use crate::live::domain::tests::RUNNING;

    const NEW: MachineId = MachineId([0x11; 16]);

    fn wishes(networks: &BTreeMap<String, String>) -> RestoredVmSpec<'_> {
        let image = |name: &str| (name.to_owned(), (PathBuf::from(format!("/new/{name}.qcow2")), "qcow2"));
        RestoredVmSpec {
            name: "web-2",
            machine: NEW,
            same_identity: false,
            networks,
            disks: ["vda", "vdb", "vdc"].map(image).into(),
            variables: Some(Path::new("/new/nvram")),
            firmware: None,
            tpm_file: None,
            exists: |_| true,
        }
    }

    fn devices(inside: &str) -> Element {
        let text = format!("<domain><name>web</name><uuid>{NEW}</uuid><devices>{inside}</devices></domain>");
        Element::parse(&text).unwrap()
    }

    #[test]
    fn a_machine_finds_its_restored_disks_and_nothing_of_the_old_one() {
        let networks = BTreeMap::new();
        let (new, notes) = renew(&Element::parse(RUNNING).unwrap(), &wishes(&networks));
        let domain = Domain::of(&new).unwrap();
        assert_eq!(
            (domain.name.as_str(), domain.machine, domain.number),
            ("web-2", NEW, None)
        );
        assert_eq!(domain.variables, Some(PathBuf::from("/new/nvram")));
        let disks = domain.disks.iter();
        let disks = disks.map(|disk| (disk.target.as_str(), disk.format.as_str(), disk.image.as_deref()));
        assert_eq!(
            disks.collect::<Vec<_>>(),
            [
                ("vda", "qcow2", Some("/new/vda.qcow2")),
                ("vdb", "qcow2", Some("/new/vdb.qcow2")),
                ("vdc", "qcow2", Some("/new/vdc.qcow2")),
                ("sda", "", None),
            ],
            "the shared disk is not in the point, and the drive is empty"
        );
        assert!(domain.disks.iter().all(|disk| disk.below.is_empty()));
        assert_eq!(notes, ["the VM does not have disk vdd, which is not in the point"]);
        assert!(!new.to_string().contains("/vm/"), "{new}");
    }

    #[test]
    fn a_card_is_in_the_network_that_was_named_and_else_in_none() {
        let cards = devices(
            "<interface type='network'><mac address='52:54:00:00:00:01'/><source network='lan'/><model type='virtio'/></interface>
<interface type='bridge'><mac address='52:54:00:00:00:02'/><source bridge='br9'/><target dev='web9'/><model type='e1000'/></interface>",
        );
        let networks = BTreeMap::from([(String::from("lan"), String::from("test"))]);
        let (new, notes) = renew(&cards, &wishes(&networks));
        let found: Vec<String> = new
            .child("devices")
            .unwrap()
            .elements()
            .map(ToString::to_string)
            .collect();
        let plain = |text: &str| text.split('\n').map(str::trim).collect::<String>();
        assert_eq!(
            plain(&found[0]),
            "<interface type='network'><source network='test'/><model type='virtio'/></interface>"
        );
        assert_eq!(
            plain(&found[1]),
            "<interface type='ethernet'><model type='e1000'/><link state='down'/></interface>"
        );
        assert!(notes.len() == 1 && notes[0].ends_with("in network br9"), "{notes:?}");
        let same = RestoredVmSpec {
            same_identity: true,
            ..wishes(&networks)
        };
        let text = renew(&cards, &same).0.to_string();
        assert!(
            text.contains("52:54:00:00:00:01") && text.contains("52:54:00:00:00:02"),
            "{text}"
        );
    }

    #[test]
    fn two_machines_share_no_port_no_socket_and_no_device() {
        let old = devices(
            "<emulator>/old/qemu</emulator><graphics type='vnc' port='5901' autoport='no'/>
<serial type='tcp'><source mode='bind' host='0.0.0.0' service='4555'/><protocol type='telnet'/><target port='0'/></serial>
<channel type='unix'><source mode='bind' path='/run/agent'/><target type='virtio' name='org.qemu.guest_agent.0'/></channel>
<serial type='pty'><log file='/var/log/old'/><target port='1'/></serial><vsock model='virtio'><cid auto='no' address='33'/></vsock>
<graphics type='vnc' socket='/run/vnc'><listen type='socket' socket='/run/vnc'/></graphics>
<hostdev mode='subsystem' type='pci'/><filesystem type='mount'><source dir='/srv'/></filesystem>
<memory model='nvdimm' access='shared'><source><path>/pmem</path></source></memory><shmem name='common'/>
<memory model='dimm'><source><nodemask>0</nodemask></source></memory><rng><backend model='random'>/dev/urandom</backend></rng>
<tpm><backend type='passthrough'><device path='/dev/tpm0'/></backend></tpm><future><source socket='/run/future'/></future>",
        );
        let networks = BTreeMap::new();
        let wishes = RestoredVmSpec {
            exists: |_| false,
            ..wishes(&networks)
        };
        let (new, notes) = renew(&old, &wishes);
        let text = new.to_string();
        for gone in [
            "/old/qemu",
            "5901",
            "4555",
            "telnet",
            "/run/agent",
            "/var/log",
            "33",
            "/run/vnc",
            "hostdev",
            "/srv",
            "/pmem",
            "common",
            "/dev/tpm0",
            "future",
        ] {
            assert!(!text.contains(gone), "{gone} in {text}");
        }
        for kept in ["org.qemu.guest_agent.0", "'dimm'", "/dev/urandom"] {
            assert!(text.contains(kept), "no {kept} in {text}");
        }
        assert_eq!(notes.len(), 8, "{notes:?}");
        let same = RestoredVmSpec {
            same_identity: true,
            ..wishes
        };
        assert!(renew(&old, &same).0.to_string().contains("5901"));
    }

    #[test]
    fn a_machine_gets_no_switch_port_and_no_qemu_options_of_the_old_one() {
        let mut old = devices(
            "<interface type='bridge'><source bridge='br9'/><virtualport type='openvswitch'><parameters interfaceid='77' profileid='p'/></virtualport></interface>",
        );
        let card = Element::new("qemu:arg").with("value", "tap,ifname=tap9");
        old = old.holding(Element::new("qemu:commandline").holding(card));
        let networks = BTreeMap::from([(String::from("br9"), String::from("br9"))]);
        for same_identity in [false, true] {
            let (new, notes) = renew(
                &old,
                &RestoredVmSpec {
                    same_identity,
                    ..wishes(&networks)
                },
            );
            let text = new.to_string();
            assert!(text.contains("profileid='p'"), "{text}");
            assert_eq!(
                ["interfaceid", "tap9"].map(|shared| text.contains(shared)),
                [same_identity; 2]
            );
            assert!(notes.len() == 1 && notes[0].ends_with("tap,ifname=tap9"), "{notes:?}");
        }
    }

    #[test]
    fn a_medium_or_a_kernel_that_is_missing_gets_a_warning_and_a_tpm_finds_its_file() {
        let old = devices(
            "<disk device='cdrom'><source file='/a.iso'/><target dev='sda'/></disk><disk device='cdrom'><target dev='sdb'/></disk>
<tpm><backend type='emulator'><source type='file' path='/old/tpm'/></backend></tpm>",
        );
        let old = old.holding(Element::new("os").holding(Element::new("kernel").saying("/boot/k")));
        let networks = BTreeMap::new();
        let wishes = RestoredVmSpec {
            exists: |_| false,
            tpm_file: Some(Path::new("/new/tpm.state")),
            ..wishes(&networks)
        };
        let (new, notes) = renew(&old, &wishes);
        assert!(
            notes.len() == 2 && notes[0].contains("/boot/k") && notes[1].contains("sda is empty"),
            "{notes:?}"
        );
        assert_eq!(
            Domain::of(&new).unwrap().tpm,
            Some(crate::live::domain::TpmState::File("/new/tpm.state".into()))
        );
    }

    #[test]
    fn a_machine_gets_the_disks_that_it_ran_with_and_hears_of_other_hot_plugged_devices() {
        let disk = |target: &str, image: &str, more: &str| {
            format!("<disk type='file'><source file='{image}'/><target dev='{target}' bus='scsi'/>{more}</disk>")
        };
        let stored = devices(
            &[
                disk("sda", "/a", "<serial>stored</serial>"),
                disk("sdb", "/next", "<boot order='1'/>"),
            ]
            .concat(),
        );
        let running = [
            &disk("sda", "/a", "<serial>running</serial>"),
            &disk("sdb", "/b", ""),
            &disk(
                "sdc",
                "/c",
                "<address type='drive' controller='1'/><alias name='scsi1'/><driver iothread='2'/>",
            ),
            "<controller type='scsi' index='1' model='virtio-scsi'><address type='pci' slot='9'/></controller><interface/>",
        ];
        let (merged, notes) = as_it_ran(&stored, &devices(&running.concat())).unwrap();
        let images: Vec<_> = Domain::of(&merged)
            .unwrap()
            .disks
            .into_iter()
            .filter_map(|disk| disk.image)
            .collect();
        assert_eq!(images, ["/a", "/b", "/c"]);
        let text = merged.to_string();
        assert!(
            text.contains("stored")
                && text.contains("virtio-scsi")
                && !text.contains("slot")
                && !text.contains("alias"),
            "{text}"
        );
        assert!(
            notes.len() == 2 && notes[0].contains("/next") && notes[1].contains("1 <interface>"),
            "{notes:?}"
        );
        assert!(
            text.contains("<boot order='1'/>") && !text.contains("iothread"),
            "{text}"
        );
        assert_eq!(as_it_ran(&stored, &stored).unwrap(), (stored, Vec::new()));
    }

    #[test]
    fn a_machine_gets_its_own_writable_firmware_and_keeps_what_its_sound_card_refers_to() {
        let loader = Element::new("loader").with("type", "pflash").saying("/old/flash");
        let old = devices("<audio id='2' type='alsa'><output dev='hw:0'/></audio>")
            .holding(Element::new("os").holding(loader));
        let networks = BTreeMap::new();
        let own = RestoredVmSpec {
            firmware: Some(Path::new("/new/firmware")),
            ..wishes(&networks)
        };
        let text = renew(&old, &own).0.to_string();
        assert!(
            text.contains("<audio id='2' type='none'/>") && text.contains(">/new/firmware<"),
            "{text}"
        );
        assert!(renew(&old, &wishes(&networks)).1[0].contains("/old/flash"));
    }

    #[test]
    fn the_firmware_and_windows_see_the_new_identity() {
        let old = "<domain><name>dc</name><uuid>u</uuid><genid>43dc0cf8-809b-4adb-9bea-a9abb5f3d90e</genid>
<os><nvram type='file' template='/t'><source file='/old/nvram'/></nvram></os>
<sysinfo type='smbios'><system><entry name='serial'>7</entry><entry name='uuid'>u</entry></system></sysinfo></domain>";
        let networks = BTreeMap::new();
        let wishes = RestoredVmSpec {
            variables: None,
            ..wishes(&networks)
        };
        let (new, notes) = renew(&Element::parse(old).unwrap(), &wishes);
        let text = new.to_string();
        assert!(
            text.contains("<genid/>") && text.contains("<nvram template='/t'/>"),
            "{text}"
        );
        assert!(text.contains(&format!("<entry name='uuid'>{NEW}</entry>")), "{text}");
        assert!(text.contains("<entry name='serial'>7</entry>"), "{text}");
        assert_eq!(notes, ["the VM's firmware begins with new settings"]);
    }
}
