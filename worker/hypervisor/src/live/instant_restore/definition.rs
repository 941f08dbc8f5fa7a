//! Edits a VM's definition for the time in which a recovery point backs its disks. Pure.

use super::overlay::RECONNECT;
use crate::live::xml::{Element, Node};

/// Backs each of `targets` with the NBD export of the same name at `socket`. I/O errors pause the VM, so the guest never sees a server outage.
pub fn stand(domain: &mut Element, socket: &str, targets: &[&str]) {
    let devices = domain.child_mut("devices");
    for disk in devices.into_iter().flat_map(|devices| devices.children_mut("disk")) {
        let target = disk.child("target").and_then(|target| target.attribute("dev"));
        let target = target.filter(|target| targets.contains(target)).map(str::to_owned);
        let Some(target) = target else { continue };
        if let Some(driver) = disk.child_mut("driver") {
            driver.set("error_policy", "stop");
            driver.set("rerror_policy", "stop");
        }
        let host = Element::new("host").with("transport", "unix").with("socket", socket);
        let source = Element::new("source")
            .with("protocol", "nbd")
            .with("name", target)
            .holding(host)
            .holding(Element::new("reconnect").with("delay", RECONNECT.to_string()));
        let below = Element::new("backingStore")
            .with("type", "network")
            .holding(Element::new("format").with("type", "raw"))
            .holding(source)
            .holding(Element::new("backingStore"));
        disk.drop_children(&["backingStore"]);
        disk.nodes.push(Node::Element(below));
    }
}

/// Removes the backing stores served at `socket`. Returns whether there were any; libvirt normally removes them itself after streaming.
pub(super) fn let_go(domain: &mut Element, socket: &str) -> bool {
    remove_served(domain, |served| served == socket)
}

/// Removes the backing stores that any recovery point serves.
pub fn remove_points(domain: &mut Element) {
    remove_served(domain, |served| served.contains(&format!("/{}", super::SOCKET_PREFIX)));
}

fn remove_served(domain: &mut Element, is_wanted: impl Fn(&str) -> bool) -> bool {
    let stands = |disk: &Element| {
        let host = disk.at("backingStore/source/host");
        host.and_then(|host| host.attribute("socket")).is_some_and(&is_wanted)
    };
    let mut is_changed = false;
    let devices = domain.child_mut("devices");
    for disk in devices.into_iter().flat_map(|devices| devices.children_mut("disk")) {
        if stands(disk) {
            disk.drop_children(&["backingStore"]);
            is_changed = true;
        }
    }
    is_changed
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::live::domain::Domain;

    #[test]
    fn a_disk_stands_on_its_point_until_it_is_let_go() {
        let before = "<domain><name>web</name><uuid>4dea22b3-1d52-d8f3-2516-782e98ab3fa0</uuid><devices>
<disk type='file' device='disk'><driver name='qemu' type='qcow2'/><source file='/vm/vda.qcow2'/><target dev='vda'/></disk>
<disk type='file' device='cdrom'><target dev='sda'/></disk></devices></domain>";
        let mut domain = Element::parse(before).unwrap();
        stand(&mut domain, "/vm/s", &["vda", "vdb"]);
        let parsed = Domain::of(&domain).unwrap();
        assert_eq!(parsed.disks[0].below, ["nbd:vda"]);
        assert!(parsed.disks[1].below.is_empty());
        let text = domain.to_string();
        assert!(
            text.contains("rerror_policy='stop'") && text.contains("socket='/vm/s'"),
            "{text}"
        );

        assert!(!let_go(&mut domain, "/vm/other"));
        assert!(let_go(&mut domain, "/vm/s"));
        assert!(Domain::of(&domain).unwrap().disks[0].below.is_empty());
        assert!(!let_go(&mut domain, "/vm/s"));
    }
}
