//! Extracts what a backup needs from libvirt's definition of a VM. Pure.

use std::path::PathBuf;

use tresor_vocabulary::ids::MachineId;

use super::xml::{Element, XmlError};

#[doc(hidden)]
pub use crate::released::live_domain::*;

/// Maximum depth to which a backing chain is read.
const CHAIN_MAX: usize = 256;
/// Name prefix of images in storage pools.
const VOLUME: &str = "volume:";
/// Characters of a domain's name that appear in its directory name.
const FOLDER_NAME_MAX: usize = 20;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DomainError {
    #[error(transparent)]
    Xml(#[from] XmlError),
    #[error("the VM's definition has no valid {what}")]
    Lacks {
        /// `name`, `uuid`, …
        what: &'static str,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Medium {
    Disk,
    /// A removable medium, such as a CD.
    Removable,
    /// A host device that the guest accesses directly.
    HostDevice,
}

/// What a guest sees when a write fails, according to the disk's `error_policy`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteErrorPolicy {
    /// The VM pauses if space runs out, and retries on resume. Other errors reach the guest, unless the policy is `stop`.
    Pauses,
    /// The guest gets an error.
    IsTold,
    /// The write is silently lost.
    IsDeceived,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DomainDisk {
    /// The target device, such as `vda`. It is the only name that every disk has.
    pub target: String,
    pub medium: Medium,
    /// `qcow2`, `raw`, …; empty if unspecified.
    pub format: String,
    /// The image's path, or its name on a server. `None` for an empty drive.
    pub image: Option<String>,
    /// The backing images, the nearest first. The definition of a stopped VM may leave them to the image's header.
    pub below: Vec<String>,
    pub formats_below: Vec<String>,
    /// The definition ends the backing chain explicitly.
    pub is_chain_closed: bool,
    /// Name prefixes of QEMU's block nodes for the image and its backing images. Only a running VM has them.
    pub nodes: Vec<String>,
    /// Its image is a regular file that the definition names by its path.
    pub is_file: bool,
    /// QEMU decrypts one of its images.
    pub is_encrypted: bool,
    /// The UUID or usage of the libvirt secret of each image, from the top.
    pub secrets: Vec<Option<String>>,
    /// The guest sees only a slice of one of its images.
    pub is_sliced: bool,
    /// It or its controller has an I/O thread.
    pub has_io_thread: bool,
    /// Bytes of a logical sector, if the definition names them.
    pub sector_size: Option<u32>,
    pub is_read_only: bool,
    /// Other VMs write to it, too.
    pub is_shared: bool,
    /// The guest's writes are discarded when the VM stops.
    pub is_transient: bool,
    /// What happens if a write fails, for example because a backup's scratch space is full.
    pub failing: WriteErrorPolicy,
    /// Empty if the definition gives none.
    pub serial: String,
    /// A user has excluded it. The definition does not say so: see `excluded::mark`.
    pub is_excluded: bool,
}

/// A VM as libvirt defines it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Domain {
    pub machine: MachineId,
    pub name: String,
    /// libvirt's domain id, while the VM runs.
    pub number: Option<u32>,
    pub disks: Vec<DomainDisk>,
    /// A guest agent channel exists. For a running VM, libvirt does not report it as disconnected.
    pub has_agent: bool,
    /// The NVRAM file with the firmware variables.
    pub variables: Option<PathBuf>,
    /// The image of its firmware, if the guest writes to that.
    pub firmware: Option<PathBuf>,
    /// `None` if the VM has no emulated TPM.
    pub tpm: Option<TpmState>,
    /// The UUID of the libvirt secret that encrypts the TPM's state.
    pub tpm_secret: Option<String>,
    /// Files of the host that the guest uses as persistent memory.
    pub persistent_memory: Vec<String>,
}

/// Where an emulated TPM keeps its state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum TpmState {
    /// In libvirt's default directory for the VM.
    Usual,
    Folder(PathBuf),
    /// In this file or device, whose format differs from that of the files in a directory.
    File(PathBuf),
}

impl Domain {
    pub fn parse(text: &str) -> Result<Self, DomainError> {
        Self::of(&Element::parse(text)?)
    }

    pub fn of(domain: &Element) -> Result<Self, DomainError> {
        let lacks = |what| DomainError::Lacks { what };
        if domain.name != "domain" {
            return Err(lacks("domain"));
        }
        let text = |name| domain.child(name).map(Element::text).filter(|text| !text.is_empty());
        let machine = text("uuid").and_then(|uuid| uuid.parse().ok());
        let none = Element::default();
        let devices = domain.child("devices").unwrap_or(&none);
        let disks = devices.children("disk").map(|found| disk(found, devices));
        let memory = devices.children("memory").filter_map(|memory| memory.at("source/path"));
        let agent = |channel: &Element| {
            channel.child("target").is_some_and(|target| {
                let is_gone = target.attribute("state") == Some("disconnected");
                target.attribute("name") == Some("org.qemu.guest_agent.0") && !is_gone
            })
        };
        Ok(Self {
            machine: machine.ok_or(lacks("uuid"))?,
            name: text("name").ok_or(lacks("name"))?,
            number: domain.attribute("id").and_then(|id| id.parse().ok()),
            disks: disks.collect::<Result<_, _>>()?,
            has_agent: devices.children("channel").any(agent),
            variables: variables(domain),
            firmware: writable_firmware(domain).map(|loader| loader.text().into()),
            tpm: devices.children("tpm").find_map(tpm),
            tpm_secret: devices
                .children("tpm")
                .find_map(|tpm| Some(tpm.at("backend/encryption")?.attribute("secret")?.to_owned())),
            persistent_memory: memory.map(Element::text).collect(),
        })
    }

    /// libvirt's directory for a running VM, where AppArmor lets it create files: `domain-NUMBER-NAME`, with the name's first 20 characters.
    pub fn folder_name(&self) -> Option<String> {
        let name: String = self.name.chars().take(FOLDER_NAME_MAX).collect();
        self.number.map(|number| format!("domain-{number}-{name}"))
    }

    pub fn disk(&self, target: &str) -> Option<&DomainDisk> {
        self.disks.iter().find(|disk| disk.target == target)
    }
}

/// Whether two definitions of one target mean the same disk: the same image, or an overlay was added or removed since.
///
/// ◆ A point's bitmaps have the same name on all disks of a VM. After two disks swap targets, each has an intact bitmap of the other's changes.
/// A shared template does not make two disks the same, so only the top images count.
pub fn is_same_disk(before: &DomainDisk, now: &DomainDisk) -> bool {
    let (Some(old), Some(new)) = (&before.image, &now.image) else {
        return false;
    };
    old == new || now.below.contains(old) || before.below.contains(new)
}

fn disk(disk: &Element, devices: &Element) -> Result<DomainDisk, DomainError> {
    let target = disk.child("target").and_then(|target| target.attribute("dev"));
    let layers = std::iter::successors(Some(disk), |layer| layer.child("backingStore"));
    let layers: Vec<&Element> = layers.take(CHAIN_MAX).collect();
    // The last layer of a closed chain is an empty element.
    let below = || layers[1..].iter().map_while(|layer| Some((*layer, image(layer)?)));
    let has = |path| layers.iter().any(|layer| layer.at(path).is_some());
    let format = |layer: &Element| Some(layer.child("format")?.attribute("type")?.to_owned());
    let sector_size = disk.child("blockio").and_then(|io| io.attribute("logical_block_size"));
    Ok(DomainDisk {
        target: target.ok_or(DomainError::Lacks { what: "disk target" })?.to_owned(),
        medium: match (disk.attribute("type"), disk.attribute("device")) {
            // QEMU passes their requests on to another program, and has no backups of them.
            (Some("vhostuser" | "vhostvdpa"), _) | (_, Some("lun")) => Medium::HostDevice,
            (_, None | Some("disk")) => Medium::Disk,
            (_, Some(_)) => Medium::Removable,
        },
        format: disk
            .child("driver")
            .and_then(|driver| driver.attribute("type"))
            .unwrap_or_default()
            .to_owned(),
        image: image(disk),
        below: below().map(|(_, image)| image).collect(),
        formats_below: below().map(|(layer, _)| format(layer).unwrap_or_default()).collect(),
        is_chain_closed: below().count() + 1 < layers.len(),
        nodes: layers.iter().map_while(|layer| node(layer)).collect(),
        is_file: disk.attribute("type") == Some("file"),
        is_encrypted: has("encryption") || has("source/encryption"),
        secrets: layers.iter().map(|layer| secret(layer)).collect(),
        is_sliced: has("source/slices"),
        has_io_thread: has_io_thread(disk) || controller(disk, devices).is_some_and(has_io_thread),
        sector_size: sector_size.and_then(|size| size.parse().ok()),
        is_read_only: disk.child("readonly").is_some(),
        is_shared: disk.child("shareable").is_some(),
        is_transient: disk.child("transient").is_some(),
        serial: disk.child("serial").map(Element::text).unwrap_or_default(),
        is_excluded: false,
        failing: match disk.child("driver").and_then(|driver| driver.attribute("error_policy")) {
            Some("ignore") => WriteErrorPolicy::IsDeceived,
            Some("report") => WriteErrorPolicy::IsTold,
            _ => WriteErrorPolicy::Pauses,
        },
    })
}

fn secret(layer: &Element) -> Option<String> {
    let secret = layer.at("source/encryption/secret").or(layer.at("encryption/secret"))?;
    secret
        .attribute("uuid")
        .or(secret.attribute("usage"))
        .map(str::to_owned)
}

/// The name prefix of a layer's block nodes. libvirt derives it from the layer's index, and `bare` gives the full name.
fn node(layer: &Element) -> Option<String> {
    let said = |name| layer.attribute(name).or_else(|| layer.child("source")?.attribute(name));
    let indexed = said("index").map(|index| format!("libvirt-{index}"));
    indexed.or_else(|| said("node").map(str::to_owned))
}

/// The controller of a SCSI disk.
pub(super) fn controller<'a>(disk: &Element, devices: &'a Element) -> Option<&'a Element> {
    let bus = disk.child("target")?.attribute("bus").filter(|bus| *bus == "scsi");
    let index = disk
        .child("address")
        .and_then(|address| address.attribute("controller"));
    let mut controllers = devices.children("controller");
    controllers.find(|found| bus.is_some() && found.attribute("type") == bus && found.attribute("index") == index)
}

fn has_io_thread(device: &Element) -> bool {
    let driver = device.child("driver");
    driver.is_some_and(|driver| driver.attribute("iothread").is_some() || driver.child("iothreads").is_some())
}

fn tpm(tpm: &Element) -> Option<TpmState> {
    let backend = tpm.child("backend");
    let backend = backend.filter(|backend| backend.attribute("type") == Some("emulator"))?;
    let said = |name| backend.child("source")?.attribute(name);
    Some(match (said("type"), said("path")) {
        (Some("file"), Some(path)) => TpmState::File(path.into()),
        (_, Some(path)) => TpmState::Folder(path.into()),
        (_, None) => TpmState::Usual,
    })
}

/// The name of the image of a disk or backing layer.
#[doc(hidden)]
pub fn image(of: &Element) -> Option<String> {
    let source = of.child("source")?;
    let said = |name: &str| source.attribute(name).filter(|value| !value.is_empty());
    match of.attribute("type") {
        Some("network") => Some(format!("{}:{}", said("protocol")?, said("name").unwrap_or_default())),
        Some("volume") => Some(format!("{VOLUME}{}/{}", said("pool")?, said("volume")?)),
        Some("nvme") => {
            let address = source.child("address")?;
            let parts = ["domain", "bus", "slot", "function"].map(|part| address.attribute(part).unwrap_or_default());
            Some(format!("nvme:{}/{}", parts.join(":"), said("namespace")?))
        }
        // `file`, `block`, `dir`, and kinds of later versions that have a path.
        _ => ["file", "dev", "dir", "path"]
            .into_iter()
            .find_map(said)
            .map(str::to_owned),
    }
}

/// Splits the name of a pool image into pool and volume.
#[doc(hidden)]
pub fn volume(image: &str) -> Option<(&str, &str)> {
    image.strip_prefix(VOLUME)?.split_once('/')
}

pub fn writable_firmware(domain: &Element) -> Option<&Element> {
    let is_writable =
        |loader: &&Element| loader.attribute("type") == Some("pflash") && loader.attribute("readonly") != Some("yes");
    domain
        .at("os/loader")
        .filter(is_writable)
        .filter(|loader| !loader.text().is_empty())
}

/// The file with the firmware's variables: a text in older definitions, a source like that of a disk in newer ones.
fn variables(domain: &Element) -> Option<PathBuf> {
    let nvram = domain.at("os/nvram")?;
    let path = Some(nvram.text()).filter(|path| !path.is_empty());
    path.or_else(|| image(nvram)).map(PathBuf::from)
}

#[cfg(test)]
pub(super) mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;

    /// A running machine with one disk of each kind.
    pub(in crate::live) const RUNNING: &str = "<domain type='kvm' id='7'>
  <name>web server of the first floor</name>
  <uuid>4dea22b3-1d52-d8f3-2516-782e98ab3fa0</uuid>
  <os><type arch='x86_64'>hvm</type><nvram template='/usr/share/OVMF/OVMF_VARS.fd'>/var/lib/libvirt/qemu/nvram/web_VARS.fd</nvram></os>
  <devices>
    <disk type='file' device='disk'>
      <driver name='qemu' type='qcow2' discard='unmap'/>
      <source file='/vm/web.snap1' index='3'/>
      <backingStore type='file' index='2'>
        <format type='qcow2'/><source file='/vm/web.qcow2'/>
        <backingStore type='file' index='1'><format type='qcow2'/><source file='/vm/template.qcow2'/><backingStore/></backingStore>
      </backingStore>
      <target dev='vda' bus='virtio'/>
    </disk>
    <disk type='block' device='disk'><driver name='qemu' type='raw'/><source dev='/dev/vg/data'/><target dev='vdb'/></disk>
    <disk type='network' device='disk'>
      <driver name='qemu' type='raw'/><source protocol='rbd' name='pool/logs'><host name='ceph'/></source><target dev='vdc'/>
    </disk>
    <disk type='file' device='disk'>
      <driver name='qemu' type='qcow2'/><source file='/vm/common.qcow2'/><target dev='vdd'/><shareable/>
    </disk>
    <disk type='file' device='cdrom'><target dev='sda' bus='sata'/><readonly/></disk>
    <channel type='unix'><target type='virtio' name='org.qemu.guest_agent.0' state='connected'/></channel>
    <tpm model='tpm-crb'><backend type='emulator' version='2.0'/></tpm>
  </devices>
</domain>";

    #[test]
    fn every_kind_of_disk_has_a_name_and_an_image() {
        let domain = Domain::parse(RUNNING).unwrap();
        assert_eq!(domain.machine.to_string(), "4dea22b3-1d52-d8f3-2516-782e98ab3fa0");
        let images = domain
            .disks
            .iter()
            .map(|disk| (disk.target.as_str(), disk.image.as_deref()));
        assert_eq!(
            images.collect::<Vec<_>>(),
            [
                ("vda", Some("/vm/web.snap1")),
                ("vdb", Some("/dev/vg/data")),
                ("vdc", Some("rbd:pool/logs")),
                ("vdd", Some("/vm/common.qcow2")),
                ("sda", None),
            ]
        );
        assert_eq!(domain.disks[0].below, ["/vm/web.qcow2", "/vm/template.qcow2"]);
        assert!(domain.disks[3].is_shared && domain.disks[4].is_read_only);
        assert_eq!(domain.disks[4].medium, Medium::Removable);
        assert_eq!(domain.disks[0].nodes, ["libvirt-3", "libvirt-2", "libvirt-1"]);
        assert!(domain.disks[0].is_chain_closed && !domain.disks[1].is_chain_closed);
        assert!(domain.has_agent && domain.tpm == Some(TpmState::Usual));
        let silent = RUNNING.replace("state='connected'", "state='disconnected'");
        assert!(!Domain::parse(&silent).unwrap().has_agent);
        let variables = domain.variables.unwrap();
        assert_eq!(variables, PathBuf::from("/var/lib/libvirt/qemu/nvram/web_VARS.fd"));
    }

    #[test]
    fn a_disk_without_a_file_is_no_empty_drive_and_one_of_another_program_is_told() {
        let disk = |text: &str| disk(&Element::parse(text).unwrap(), &Element::default()).unwrap();
        let nvme = disk(
            "<disk type='nvme' device='disk'><driver name='qemu' type='raw'/><target dev='vda'/>
<source type='pci' namespace='1'><address domain='0x0000' bus='0x01' slot='0x00' function='0x0'/></source></disk>",
        );
        assert_eq!(
            (nvme.medium, nvme.image.as_deref()),
            (Medium::Disk, Some("nvme:0x0000:0x01:0x00:0x0/1"))
        );
        let pooled = disk("<disk type='volume'><source pool='fast' volume='a/b'/><target dev='vda'/></disk>");
        assert_eq!(volume(&pooled.image.unwrap()), Some(("fast", "a/b")));
        let other = disk("<disk type='vhostuser'><source type='unix' path='/run/spdk'/><target dev='vdb'/></disk>");
        assert_eq!(other.medium, Medium::HostDevice);
    }

    #[test]
    fn a_disk_says_what_a_failed_write_does_to_its_guest() {
        for (policy, failing) in [
            ("", WriteErrorPolicy::Pauses),
            ("error_policy='stop'", WriteErrorPolicy::Pauses),
            ("error_policy='enospace'", WriteErrorPolicy::Pauses),
            ("error_policy='report'", WriteErrorPolicy::IsTold),
            ("error_policy='ignore'", WriteErrorPolicy::IsDeceived),
        ] {
            let text = format!("<disk type='file'><driver name='qemu' {policy}/><target dev='vda'/></disk>");
            assert_eq!(
                disk(&Element::parse(&text).unwrap(), &Element::default())
                    .unwrap()
                    .failing,
                failing,
                "{policy}"
            );
        }
    }

    #[test]
    fn an_io_thread_is_found_on_a_disk_and_on_its_controller() {
        let scsi = |index: u32| format!("<target dev='sda' bus='scsi'/><address type='drive' controller='{index}'/>");
        for (inside, has) in [
            (
                String::from("<target dev='vda' bus='virtio'/><driver iothread='1'/>"),
                true,
            ),
            (String::from("<target dev='vda'/><driver><iothreads/></driver>"), true),
            (String::from("<target dev='vda' bus='virtio'/><driver/>"), false),
            (scsi(0), false),
            (scsi(1), true),
        ] {
            let controllers = "<controller type='scsi' index='0'/>
<controller type='scsi' index='1'><driver iothread='1'/></controller>";
            let text = RUNNING.replace("<devices>", &format!("<devices><disk>{inside}</disk>{controllers}"));
            assert_eq!(Domain::parse(&text).unwrap().disks[0].has_io_thread, has, "{inside}");
        }
    }

    #[test]
    fn the_folder_of_a_domain_is_named_as_libvirt_does() {
        let domain = Domain::parse(RUNNING).unwrap();
        assert_eq!(domain.folder_name().as_deref(), Some("domain-7-web server of the fi"));
        let off = Domain::parse(&RUNNING.replace(" id='7'", "")).unwrap();
        assert_eq!(off.folder_name(), None);
    }

    #[test]
    fn a_snapshot_above_a_disk_is_the_same_disk_and_a_swapped_one_is_not() {
        let disk = |image: &str, below: &[&str]| DomainDisk {
            image: Some(image.to_owned()),
            below: below.iter().map(|image| (*image).to_owned()).collect(),
            ..Domain::parse(RUNNING).unwrap().disks[0].clone()
        };
        let web = disk("/vm/web", &["/vm/template"]);
        assert!(is_same_disk(&web, &web));
        let above = disk("/vm/web.snap1", &["/vm/web", "/vm/template"]);
        assert!(is_same_disk(&web, &above), "a snapshot was taken");
        assert!(is_same_disk(&above, &web), "it was committed");
        let data = disk("/vm/data", &["/vm/template"]);
        assert!(!is_same_disk(&web, &data), "one template does not make one disk");
        let empty = DomainDisk {
            image: None,
            ..web.clone()
        };
        assert!(!is_same_disk(&empty, &empty));
    }

    #[test]
    fn a_definition_without_a_name_or_a_uuid_is_none() {
        for wrong in [
            "<domain/>",
            "<network><name>a</name></network>",
            "<domain><name>a</name><uuid>b</uuid></domain>",
            "no XML",
        ] {
            assert!(Domain::parse(wrong).is_err(), "{wrong}");
        }
    }
}
