//! Recognises the domains of platforms that manage libvirt, such as OpenStack's Nova.
//!
//! ◆ Such a definition is a disposable copy of the manager's database. The manager replaces it at the VM's next start, with its own disks.
//! So a restore that redefined the VM would report success, and the guest would run on its old data.

use std::path::Path;

use tresor_vocabulary::failure::Kind;

use super::attached::DEFINITION;
use super::domain::{Domain, DomainDisk};
use super::plan::left_out;
use super::xml::{Element, Node};
use super::{LiveError, origin};

/// Marks a definition that has a manager's metadata only because its point had them.
const UNMANAGED: &str = "tresor-unmanaged:copy";
/// libvirt keeps one element of metadata for each namespace.
const NAMESPACE: (&str, &str) = ("xmlns:tresor-unmanaged", "urn:tresor:unmanaged");

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Manager {
    pub(super) name: &'static str,
    /// The namespace of its metadata, without a version.
    namespace: &'static str,
    /// The SMBIOS product of its versions that write no metadata.
    product: Option<&'static str>,
    /// The child of its metadata that has its own name for the VM.
    vm_name: Option<&'static str>,
    /// Whether it keeps working beside a domain that it does not know.
    tolerates_others: bool,
}

static MANAGERS: [Manager; 5] = [
    // Nova inspects the images of every domain. One that it cannot read stops it from creating servers on that host.
    Manager {
        name: "Nova",
        namespace: "http://openstack.org/xmlns/libvirt/nova/",
        product: None,
        vm_name: Some("name"),
        tolerates_others: false,
    },
    Manager {
        name: "oVirt",
        namespace: "http://ovirt.org/vm/",
        product: None,
        vm_name: None,
        tolerates_others: true,
    },
    Manager {
        name: "CloudStack",
        namespace: "http://cloudstack.apache.org/instance",
        product: Some("CloudStack KVM Hypervisor"),
        vm_name: Some("name"),
        tolerates_others: true,
    },
    Manager {
        name: "OpenNebula",
        namespace: "http://opennebula.org/xmlns/libvirt/",
        product: None,
        vm_name: Some("name"),
        tolerates_others: true,
    },
    Manager {
        name: "KubeVirt",
        namespace: "http://kubevirt.io",
        product: None,
        vm_name: None,
        tolerates_others: true,
    },
];

/// The manager that has defined this domain. A restored copy of a managed VM has none.
pub(super) fn of(definition: &Element, domain: &Domain) -> Option<&'static Manager> {
    named_in(definition).filter(|_| !is_restored(definition, domain))
}

/// The name of a domain's manager, if it has one.
pub fn name(definition: &Element) -> Option<&'static str> {
    Some(of(definition, &Domain::of(definition).ok()?)?.name)
}

/// Whether Nova has made this image to start a broken VM from.
#[doc(hidden)]
pub fn is_rescue_image(image: &str) -> bool {
    image.ends_with("disk.rescue")
}

/// Keeps a restored copy of a managed VM from passing for the manager's own.
pub(super) fn mark_unmanaged(definition: &mut Element) {
    if named_in(definition).is_none() {
        return;
    }
    if definition.child("metadata").is_none() {
        definition.nodes.push(Node::Element(Element::new("metadata")));
    }
    for metadata in definition.children_mut("metadata") {
        metadata.drop_children(&[UNMANAGED]);
        let mark = Element::new(UNMANAGED).with(NAMESPACE.0, NAMESPACE.1);
        metadata.nodes.push(Node::Element(mark));
    }
}

fn named_in(definition: &Element) -> Option<&'static Manager> {
    let entries = definition.children("sysinfo").filter_map(|info| info.child("system"));
    let mut entries = entries.flat_map(|system| system.children("entry"));
    let product = entries.find(|entry| entry.attribute("name") == Some("product"));
    let product = product.map(Element::text);
    MANAGERS.iter().find(|manager| {
        manager.metadata(definition).is_some() || manager.product.is_some() && manager.product == product.as_deref()
    })
}

fn is_restored(definition: &Element, domain: &Domain) -> bool {
    let is_marked = definition
        .child("metadata")
        .and_then(|all| all.child(UNMANAGED))
        .is_some();
    is_marked || origin::of(definition, domain).is_some() || domain.disks.iter().any(is_restored_image)
}

/// Earlier versions set no mark. But they named each image after its disk, as no manager does, and saved the definition beside it.
fn is_restored_image(disk: &DomainDisk) -> bool {
    let image = disk.image.as_deref().filter(|_| disk.is_file).map(Path::new);
    image.is_some_and(|image| {
        image.file_stem().is_some_and(|stem| *stem == *disk.target) && image.with_file_name(DEFINITION).exists()
    })
}

impl Manager {
    fn metadata<'d>(&self, definition: &'d Element) -> Option<&'d Element> {
        let all = definition.child("metadata")?;
        all.elements().find(|part| {
            let declaration = match part.name.split_once(':') {
                Some((prefix, _)) => format!("xmlns:{prefix}"),
                None => String::from("xmlns"),
            };
            let mut scopes = [*part, all, definition].into_iter();
            let namespace = scopes.find_map(|scope| scope.attribute(&declaration));
            namespace.is_some_and(|namespace| namespace.starts_with(self.namespace))
        })
    }

    /// The name that the manager's users know the VM by.
    pub(super) fn name_of(&self, definition: &Element) -> Option<String> {
        let mut parts = self.metadata(definition)?.elements();
        let name = parts.find(|part| part.name.rsplit(':').next() == self.vm_name)?;
        Some(name.text()).filter(|name| !name.is_empty())
    }

    /// Refuses to replace the definition of one of the manager's VMs, and names the restore that works.
    pub(super) fn refusal(&self, domain: &Domain) -> LiveError {
        let (manager, vm) = (self.name, &domain.name);
        let mut disks = domain.disks.iter().filter(|disk| left_out(disk).is_none());
        let file = disks.find(|disk| disk.is_file);
        let hint = match file.and_then(|disk| Some((disk, disk.image.as_ref()?))) {
            Some((disk, path)) => format!(
                "stop the VM in {manager}, and replace each disk's file: `tresor restore POINT --disk {} --to HOST:{path} --format {} --overwrite`",
                disk.target, disk.format
            ),
            None => self.import_hint(),
        };
        let message = format!("{manager} manages VM {vm}, and would discard the restored disks at its next start");
        refusal(message, hint)
    }

    /// Checks that a new, lasting domain may stand beside the manager's. Returns the warning for it.
    pub(super) fn admit_other(&self) -> Result<String, LiveError> {
        let manager = self.name;
        if self.tolerates_others {
            return Ok(format!(
                "{manager} manages this host and does not know the restored VM; it may stop the VM, and does not count its resources"
            ));
        }
        Err(refusal(
            format!("{manager} manages this host, and a VM that it does not know can stop it from creating servers"),
            format!("restore the VM on a host without {manager}; or {}", self.import_hint()),
        ))
    }

    fn import_hint(&self) -> String {
        format!(
            "restore its disks with `tresor restore POINT --to HOST:DIRECTORY/`, and import those images into {}",
            self.name
        )
    }
}

fn refusal(message: String, hint: String) -> LiveError {
    let kind = Kind::Invalid;
    LiveError::Provider { kind, message, hint }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_vocabulary::ids::{ItemId, MachineId};

    use super::*;

    const NOVA: &str = "<metadata><n:instance xmlns:n='http://openstack.org/xmlns/libvirt/nova/1.1'><n:name>web</n:name></n:instance></metadata>";

    fn definition(inside: &str, image: &str) -> Element {
        let uuid = MachineId([7; 16]);
        let disk = format!(
            "<disk type='file' device='disk'><driver type='qcow2'/><source file='{image}'/><target dev='vda'/></disk>"
        );
        let text = format!(
            "<domain xmlns:ovirt-vm='http://ovirt.org/vm/1.0'><name>i-1</name><uuid>{uuid}</uuid>{inside}<devices>{disk}</devices></domain>"
        );
        Element::parse(&text).unwrap()
    }

    fn manager(definition: &Element) -> Option<&'static Manager> {
        of(definition, &Domain::of(definition).unwrap())
    }

    #[test]
    fn each_manager_is_known_by_its_namespace_whatever_the_prefix() {
        for (inside, expected, name) in [
            (NOVA, Some("Nova"), Some("web")),
            ("<metadata><ovirt-vm:vm/></metadata>", Some("oVirt"), None),
            (
                "<metadata><c:instance xmlns:c='http://cloudstack.apache.org/instance'><c:name>db</c:name></c:instance></metadata>",
                Some("CloudStack"),
                Some("db"),
            ),
            (
                "<sysinfo><system><entry name='product'>CloudStack KVM Hypervisor</entry></system></sysinfo>",
                Some("CloudStack"),
                None,
            ),
            (
                "<metadata><one:vm xmlns:one='http://opennebula.org/xmlns/libvirt/1.0'><one:name><![CDATA[mail]]></one:name></one:vm></metadata>",
                Some("OpenNebula"),
                Some("mail"),
            ),
            (
                "<metadata><kubevirt xmlns='http://kubevirt.io'/></metadata>",
                Some("KubeVirt"),
                None,
            ),
            (
                "<metadata><nova:instance xmlns:nova='urn:other'/></metadata>",
                None,
                None,
            ),
            ("", None, None),
        ] {
            let definition = definition(inside, "/vm/disk");
            let found = manager(&definition);
            assert_eq!(found.map(|manager| manager.name), expected, "{inside}");
            assert_eq!(found.and_then(|manager| manager.name_of(&definition)).as_deref(), name);
        }
    }

    #[test]
    fn a_restored_copy_of_a_managed_vm_has_no_manager() {
        let (mut marked, mut clone) = (definition(NOVA, "/vm/disk"), definition(NOVA, "/vm/disk"));
        mark_unmanaged(&mut marked);
        origin::mark(&mut clone, ItemId([1; 16]));
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join(DEFINITION), "").unwrap();
        let of_earlier_version = definition(NOVA, folder.path().join("vda.qcow2").to_str().unwrap());
        assert_eq!([&marked, &clone, &of_earlier_version].map(manager), [None; 3]);
        let beside_a_dump = definition(NOVA, folder.path().join("disk").to_str().unwrap());
        assert!(manager(&beside_a_dump).is_some());

        let mut plain = definition("", "/vm/disk");
        mark_unmanaged(&mut plain);
        assert_eq!(plain, definition("", "/vm/disk"));
    }

    #[test]
    fn only_nova_refuses_a_domain_beside_its_own() {
        let refusing = MANAGERS.iter().filter(|manager| manager.admit_other().is_err());
        assert_eq!(Vec::from_iter(refusing.map(|manager| manager.name)), ["Nova"]);
    }
}
