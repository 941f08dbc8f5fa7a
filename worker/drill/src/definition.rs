//! Builds the libvirt definition of a drill's VM. Pure.
//!
//! ◆ The VM has no interface on its host, and all its elements come from lists of allowed ones. It has the addresses of a production VM,
//! so one frame on a host's bridge could divert production traffic. libvirt's isolated networks still reach their host.

use tresor_proto::v1::LabCard;
use tresor_worker_hypervisor::live::xml::{Element, Node};

/// Top-level elements that describe only the guest.
const DOMAIN: &[&str] = &[
    "name",
    "uuid",
    "genid",
    "memory",
    "maxMemory",
    "vcpu",
    "vcpus",
    "os",
    "sysinfo",
    "features",
    "cpu",
    "clock",
    "pm",
];
const DISK: &[&str] = &[
    "source", "target", "address", "boot", "serial", "wwn", "vendor", "product", "blockio", "geometry", "readonly",
];
const AGENT: &str = "org.qemu.guest_agent.0";
/// The bytes of a disk that [`Firmware::of`] examines: two sectors of 4 KiB.
pub(crate) const HEAD: u64 = 8192;

/// What can boot a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Firmware {
    Bios,
    Uefi,
}

impl Firmware {
    pub(crate) fn of(head: &[u8]) -> Option<Self> {
        let has_code = head.get(510..512)? == [0x55, 0xaa] && head[..440].iter().any(|byte| *byte != 0);
        let has_gpt = [512, 4096].iter().any(|&at| head.get(at..at + 8) == Some(b"EFI PART"));
        // Windows has boot code in its protective MBR too, but never boots from GPT without UEFI.
        let is_windows = head.starts_with(&[0x33, 0xc0, 0x8e, 0xd0]);
        match (has_code, has_gpt) {
            (_, true) if !has_code || is_windows => Some(Self::Uefi),
            (true, _) => Some(Self::Bios),
            (false, _) => None,
        }
    }
}

/// Whether only the code in a boot sector can start the VM.
pub(crate) fn needs_boot_sector(domain: &Element) -> bool {
    matches!(attribute(domain, "os/type", "arch"), Some("x86_64" | "i686"))
        && attribute(domain, "os", "firmware") != Some("efi")
        && ["os/kernel", "os/loader"].iter().all(|path| domain.at(path).is_none())
}

/// The VM's memory in bytes. libvirt always writes KiB.
pub(crate) fn memory(domain: &Element) -> Option<u64> {
    domain.child("memory")?.text().parse::<u64>().ok()?.checked_mul(1024)
}

pub(crate) fn has_agent(domain: &Element) -> bool {
    devices(domain).any(|device| attribute(device, "target", "name") == Some(AGENT))
}

/// The VM's cards. A card's network is named after its network in production.
pub(crate) fn cards(domain: &Element) -> Vec<LabCard> {
    let card = |card: &Element| {
        let sources = ["network", "bridge", "dev"].into_iter();
        let source = sources.filter_map(|kind| attribute(card, "source", kind)).take(1);
        let parts = source
            .chain(attribute(card, "source", "portgroup"))
            .chain(attribute(card, "vlan/tag", "id"));
        LabCard {
            mac: attribute(card, "mac", "address")
                .unwrap_or_default()
                .to_ascii_lowercase(),
            network: parts.collect::<Vec<_>>().join("."),
        }
    };
    devices(domain)
        .filter(|device| device.name == "interface")
        .map(card)
        .collect()
}

/// The name of the nth disk of a default VM: `vda`, …, `vdz`, `vdaa`.
pub(crate) fn default_target(number: usize) -> String {
    let letters = (number / 26).checked_sub(1).into_iter().chain([number]);
    "vd".chars()
        .chain(letters.map(|letter| char::from(b'a' + (letter % 26) as u8)))
        .collect()
}

/// A plain VM for a point that has only disks.
pub(crate) struct DefaultVm<'a> {
    pub(crate) domain_type: &'a str,
    pub(crate) memory: u64,
    /// The sector size of each disk.
    pub(crate) sectors: Vec<u32>,
    /// The disk to boot from.
    pub(crate) boot: (usize, Firmware),
    /// The end of the card's MAC address.
    pub(crate) mac: [u8; 3],
}

impl DefaultVm<'_> {
    pub(crate) fn definition(&self) -> Element {
        let disk = |(number, sector): (usize, &u32)| {
            let boot = if number == self.boot.0 { "<boot order='1'/>" } else { "" };
            let sectors = format!("<blockio logical_block_size='{sector}' physical_block_size='{sector}'/>");
            format!(
                "<disk device='disk'><target dev='{}' bus='virtio'/>{sectors}{boot}</disk>",
                default_target(number)
            )
        };
        let disks: String = self.sectors.iter().enumerate().map(disk).collect();
        let os = match self.boot.1 {
            Firmware::Bios => "<os><type arch='x86_64' machine='pc'>hvm</type></os>",
            Firmware::Uefi => {
                "<os firmware='efi'><type arch='x86_64' machine='q35'>hvm</type>
                <firmware><feature enabled='no' name='enrolled-keys'/></firmware></os>"
            }
        };
        let (memory, [a, b, c]) = (self.memory >> 10, self.mac);
        let text = format!(
            "<domain><memory>{memory}</memory><vcpu>2</vcpu>{os}<features><acpi/><apic/></features><cpu mode='maximum'/>
            <devices>{disks}<interface><mac address='52:54:00:{a:02x}:{b:02x}:{c:02x}'/></interface><serial/><rng model='virtio'/>
            <channel><target type='virtio' name='{AGENT}'/></channel></devices></domain>"
        );
        Element::parse(&text)
            .expect("only numbers vary")
            .with("type", self.domain_type)
    }
}

/// Gives a VM with automatic UEFI firmware an `<nvram>`. Otherwise libvirt would keep its variables in a file that nobody removes.
pub(crate) fn with_variables(mut domain: Element) -> Element {
    let is_uefi = attribute(&domain, "os", "firmware") == Some("efi")
        && attribute(&domain, "os/loader", "stateless") != Some("yes");
    if let Some(os) = domain
        .child_mut("os")
        .filter(|os| is_uefi && os.child("nvram").is_none())
    {
        os.nodes.push(Node::Element(Element::new("nvram")));
    }
    domain
}

/// Reduces a restored definition to what a drill allows. Each card connects to its loopback port, in the order of [`cards`].
pub(crate) fn isolate(restored: &Element, ports: &[u16]) -> Element {
    let mut domain = copy(restored, &["type"], DOMAIN);
    // Other kinds of system information can name files of the host.
    domain.nodes.retain(|node| !matches!(node, Node::Element(info) if info.name == "sysinfo" && info.attribute("type") != Some("smbios")));
    for cpus in domain.children_mut("vcpu") {
        // Pinned cores belong to the production VM.
        cpus.attributes.retain(|(name, _)| name == "current");
    }
    let mut ports = ports.iter();
    let allowed = devices(restored).filter_map(|device| match device.name.as_str() {
        "interface" => Some(card(device, *ports.next()?)),
        _ => allowed(device),
    });
    // The display has no listener; `virt-viewer --attach` reaches it. libvirt adds a video card if there is none.
    let display = Element::new("graphics")
        .with("type", "vnc")
        .holding(Element::new("listen").with("type", "none"));
    domain.holding(allowed.chain([display]).fold(Element::new("devices"), Element::holding))
}

fn card(card: &Element, port: u16) -> Element {
    // A passed-through card has no model.
    let model = attribute(card, "model", "type").unwrap_or("virtio");
    copy(card, &[], &["mac", "address", "acpi"])
        .with("type", "client")
        .holding(Element::new("model").with("type", model))
        .holding(
            Element::new("source")
                .with("address", "127.0.0.1")
                .with("port", port.to_string()),
        )
        .holding(Element::new("rom").with("enabled", "no"))
}

/// The guest's side of an allowed device, with a harmless backend.
fn allowed(device: &Element) -> Option<Element> {
    let is_of = |types: &[&str]| device.attribute("type").is_some_and(|found| types.contains(&found));
    Some(match device.name.as_str() {
        "disk" if device.child("source").is_none() => copy(device, &["type", "device"], DISK),
        // The overlay is thrown away, so it needs no flushes.
        "disk" => copy(device, &["type", "model"], DISK).with("device", "disk").holding(
            Element::new("driver")
                .with("name", "qemu")
                .with("type", "qcow2")
                .with("cache", "unsafe"),
        ),
        "controller" => copy(
            device,
            &["type", "index", "model", "ports"],
            &["model", "target", "master", "address"],
        ),
        "input" if is_of(&["mouse", "keyboard", "tablet"]) => copy(device, &["type", "bus"], &["address"]),
        "hub" | "memballoon" => copy(device, &["type", "model"], &["address"]),
        "iommu" => copy(device, &["model"], &["driver", "address"]),
        "video" => copy(device, &[], &["address"]).holding(copy(device.child("model")?, &["type", "primary"], &[])),
        "rng" => copy(device, &["model"], &["address"]).holding(Element::new("backend").with("model", "builtin")),
        "serial" | "console" => copy(device, &[], &["target", "address"]).with("type", "pty"),
        "channel" if attribute(device, "target", "name") == Some(AGENT) => {
            copy(device, &[], &["target", "address"]).with("type", "unix")
        }
        "tpm" if attribute(device, "backend", "type") == Some("emulator") => {
            copy(device, &["model"], &[]).holding(copy(
                device.child("backend")?,
                &["type", "version"],
                &["source", "encryption"],
            ))
        }
        _ => return None,
    })
}

/// Copies an element with only the named attributes and children.
fn copy(element: &Element, attributes: &[&str], children: &[&str]) -> Element {
    let mut copy = element.clone();
    copy.attributes.retain(|(name, _)| attributes.contains(&name.as_str()));
    copy.nodes
        .retain(|node| matches!(node, Node::Element(child) if children.contains(&child.name.as_str())));
    copy
}

fn attribute<'e>(element: &'e Element, path: &str, name: &str) -> Option<&'e str> {
    element.at(path)?.attribute(name)
}

fn devices(domain: &Element) -> impl Iterator<Item = &Element> {
    domain.child("devices").into_iter().flat_map(Element::elements)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn a_drill_keeps_its_macs_and_shares_nothing_with_production() {
        let production = "<domain type='kvm' xmlns:q='x'><name>web</name><memory>1024</memory><vcpu cpuset='PROD'>2</vcpu>
<metadata><owner>PROD</owner></metadata><memoryBacking><hugepages size='PROD'/></memoryBacking><seclabel label='PROD'/>
<sysinfo type='fwcfg'><entry file='PROD'/></sysinfo><on_crash>PROD</on_crash><q:commandline><q:arg value='PROD'/></q:commandline>
<devices><emulator>PROD</emulator>
<interface type='bridge'><mac address='52:54:00:00:00:0A'/><source bridge='PROD'/><vlan><tag id='7'/></vlan><target dev='PROD'/>
  <script path='PROD'/><virtualport type='PROD'/><model type='e1000'/></interface>
<interface type='hostdev' managed='PROD'><mac address='52:54:00:00:00:0b'/><source><address bus='PROD'/></source></interface>
<disk type='file' device='lun' rawio='PROD'><driver iothread='PROD'/><source file='/overlay'/><target dev='sda'/></disk>
<hostdev type='PROD'/><filesystem type='PROD'/><shmem name='PROD'/><vsock model='PROD'/><future kind='PROD'/><lease key='PROD'/>
<input type='evdev'><source dev='PROD'/></input><graphics type='vnc' port='PROD'/><watchdog action='PROD'/>
<video><model type='virtio'><acceleration rendernode='PROD'/></model></video>
<serial type='tcp'><source host='PROD'/><log file='PROD'/></serial><rng model='virtio'><backend model='egd'>PROD</backend></rng>
<channel type='unix'><source path='PROD'/><target type='virtio' name='org.qemu.guest_agent.0'/></channel>
<channel type='unix'><target type='guestfwd' address='PROD'/></channel>
<tpm><backend type='passthrough'><device path='PROD'/></backend></tpm></devices></domain>";
        let production = Element::parse(production).unwrap();
        let drill = isolate(&production, &[7001, 7002]);
        assert!(!drill.to_string().contains("PROD"), "{drill}");
        assert!(has_agent(&drill) && memory(&drill) == Some(1 << 20));
        let ends: Vec<_> = devices(&drill)
            .take(2)
            .map(|card| {
                (
                    card.attribute("type").unwrap(),
                    attribute(card, "source", "port").unwrap(),
                )
            })
            .collect();
        assert_eq!(ends, [("client", "7001"), ("client", "7002")]);
        let macs: Vec<_> = cards(&drill).into_iter().map(|card| card.mac).collect();
        assert_eq!(macs, ["52:54:00:00:00:0a", "52:54:00:00:00:0b"]);
        assert_eq!(cards(&production)[0].network, "PROD.7");
    }

    #[test]
    fn the_first_sectors_choose_the_firmware() {
        let mut head = vec![0; HEAD as usize];
        head[510..512].copy_from_slice(&[0x55, 0xaa]);
        assert_eq!((Firmware::of(&head), Firmware::of(&[])), (None, None));
        head[512..520].copy_from_slice(b"EFI PART");
        assert_eq!(Firmware::of(&head), Some(Firmware::Uefi));
        head[0] = 0xeb;
        assert_eq!(Firmware::of(&head), Some(Firmware::Bios));
        assert_eq!([0, 25, 26, 52].map(default_target), ["vda", "vdz", "vdaa", "vdba"]);
    }
}
