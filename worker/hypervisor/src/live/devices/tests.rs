use std::collections::BTreeMap;

use tresor_proto::v1::{HostNetwork, NetworkMapping};
use tresor_worker_hypervisor::live::definition::{RestoredVmSpec, renew_keeping};
use tresor_worker_hypervisor::live::instant_restore::definition::stand;

use super::*;

const UUID: &str = "4dea22b3-1d52-d8f3-2516-782e98ab3fa0";
const DEVICES: &str = "
<disk type='file' device='disk'><driver name='qemu' type='qcow2' error_policy='report'/><source file='/a/vda'><seclabel relabel='no'/></source><target dev='vda'/></disk>
<disk type='file' device='disk'><source file='/a/ro'/><target dev='vdb'/><readonly/><address type='pci' slot='5'/></disk>
<disk type='block' device='disk'><source dev='/dev/sdq'/><target dev='vdc'/><shareable/></disk>
<disk type='file' device='disk'><source file='/both/tools'/><target dev='vdd'/><readonly/></disk>
<disk type='file' device='cdrom'><source file='/a/iso'/><target dev='sda'/><readonly/></disk>
<interface type='bridge'><mac address='m1'/><source bridge='br0'/><vlan><tag id='10'/></vlan><virtualport type='openvswitch'/></interface>
<interface type='bridge'><mac address='m2'/><source bridge='br0'/><vlan><tag id='20'/></vlan><filterref filter='clean'/><model type='e1000'/></interface>
<interface type='user'><mac address='m3'/></interface>";

fn vm(devices: &str) -> Element {
    let text = format!("<domain><name>db</name><uuid>{UUID}</uuid><devices>{devices}</devices></domain>");
    Element::parse(&text).unwrap()
}

/// Starts a point of `term` at a site. Returns the definition that libvirt gets, and what the VM lacks.
fn arrive(definition: &Element, site: &str, term: u64, change: impl Fn(&mut Arrival<'_>)) -> (Element, Vec<String>) {
    let network = |kind: &str, name: &str, vlan| {
        let (kind, name) = (kind.into(), name.into());
        Some(HostNetwork {
            kind,
            name,
            vlan,
            portgroup: String::new(),
        })
    };
    let (mut here, mut there, is_a) = (network("bridge", "br0", 10), network("network", "shop", 0), site == "a");
    if !is_a {
        std::mem::swap(&mut here, &mut there);
    }
    let work = SiteWork {
        site: site.into(),
        other_site: if is_a { "b" } else { "a" }.into(),
        term: if is_a { 4 } else { 3 },
        was_first_primary: is_a,
        networks: vec![NetworkMapping { here, there }],
        ..Default::default()
    };
    let mut arrival = Arrival {
        excluded: Vec::new(),
        work: &work,
        term,
        disks: vec!["vda"],
        networks: vec![String::from("br0")],
        is_former_host: is_a,
        exists: if is_a {
            |_| true
        } else {
            |path| !path.starts_with("/a/")
        },
    };
    change(&mut arrival);
    let adapted = adapt(definition.clone(), &arrival);
    let image = |disk: &&str| ((*disk).to_owned(), (format!("/{site}/{disk}").into(), "qcow2"));
    let spec = RestoredVmSpec {
        name: "db",
        machine: UUID.parse().unwrap(),
        same_identity: true,
        networks: &BTreeMap::new(),
        disks: arrival.disks.iter().map(image).collect(),
        variables: None,
        firmware: None,
        tpm_file: None,
        exists: arrival.exists,
    };
    (
        renew_keeping(&adapted.definition, &spec, &adapted.kept).0,
        adapted.lacks,
    )
}

/// libvirt gives the children of each device its own order.
fn sorted(definition: &Element) -> String {
    let mut definition = definition.clone();
    for device in &mut definition.child_mut("devices").unwrap().nodes {
        let Node::Element(device) = device else { continue };
        device.nodes.sort_by_key(|node| format!("{node:?}"));
    }
    definition.to_string()
}

fn devices(definition: &Element) -> String {
    definition.child("devices").unwrap().to_string()
}

fn at_b() -> Element {
    arrive(&vm(DEVICES), "b", 0, |_| {}).0
}

#[test]
fn the_other_site_names_each_device_that_it_cannot_offer() {
    let (there, lacks) = arrive(&vm(DEVICES), "b", 0, |_| {});
    let expected = ["card m2", "card m3", "disk vdb", "disk vdc", "the medium of drive sda"];
    assert!(
        lacks.len() == 5 && lacks.iter().zip(expected).all(|(lack, name)| lack.starts_with(name)),
        "{lacks:?}"
    );
    let devices = devices(&there);
    assert!(
        devices.contains("network='shop'") && devices.contains("/both/tools"),
        "{devices}"
    );
    for gone in ["br0", "vlan", "/dev/sdq", "/a/"] {
        assert!(!devices.contains(gone), "{gone}: {devices}");
    }
}

#[test]
fn a_round_trip_and_a_point_of_this_site_both_give_the_definition_back() {
    for (came, term) in [(at_b(), 3), (vm(DEVICES), 0), (vm(DEVICES), 2)] {
        let (back, lacks) = arrive(&came, "a", term, |_| {});
        assert_eq!((sorted(&back), lacks), (sorted(&vm(DEVICES)), Vec::new()));
    }
}

#[test]
fn what_people_changed_at_the_other_site_comes_along() {
    let added = "<disk type='file' device='disk'><source file='/b/new'/><target dev='vdb'/><address type='pci' slot='5'/></disk></devices>";
    let text = at_b()
        .to_string()
        .replacen("e1000", "virtio", 1)
        .replace("</devices>", added);
    let mut there = Element::parse(&text).unwrap();
    let nodes = &mut there.child_mut("devices").unwrap().nodes;
    nodes.retain(|node| !format!("{node:?}").contains("m3"));

    let back = arrive(&there, "a", 3, |arrival| arrival.disks.push("vdb"))
        .0
        .to_string();
    for kept in ["virtio", "filterref", "/a/vdb", "/a/ro", "dev='vde'"] {
        assert!(back.contains(kept), "{kept}: {back}");
    }
    assert!(!back.contains("m3") && back.matches("slot='5'").count() == 1, "{back}");
}

#[test]
fn another_host_gets_no_device_by_an_unstable_name_and_keeps_it_for_later() {
    let (rebuilt, lacks) = arrive(&at_b(), "a", 3, |arrival| {
        arrival.is_former_host = false;
        arrival.networks.clear();
    });
    assert!(lacks.len() == 2 && !devices(&rebuilt).contains("/dev/sdq"), "{lacks:?}");
    let (back, lacks) = arrive(&arrive(&rebuilt, "b", 2, |_| {}).0, "a", 3, |_| {});
    assert!(lacks.is_empty() && devices(&back).contains("/dev/sdq") && devices(&back).contains("filterref"));
}

#[test]
fn a_clone_gets_no_disk_of_its_original() {
    let clone = Element::parse(&at_b().to_string().replacen(UUID, &UUID.replace('4', "5"), 1)).unwrap();
    assert!(!arrive(&clone, "a", 3, |_| {}).0.to_string().contains("/dev/sdq"));
}

#[test]
fn streaming_leaves_no_error_policy_behind() {
    let mut definition = vm(DEVICES);
    streaming::save_policies(&mut definition, &["vda"]);
    stand(&mut definition, "/socket", &["vda"]);
    assert!(devices(&definition).contains("rerror_policy='stop'"));
    assert_eq!(sorted(&arrive(&definition, "a", 0, |_| {}).0), sorted(&vm(DEVICES)));
    assert!(streaming::restore_policies(&mut definition) && !streaming::restore_policies(&mut definition));
    assert!(!definition.to_string().contains("'stop'"));
}

#[test]
fn a_start_needs_the_directories_of_its_logs_and_its_host_devices() {
    let definition = vm("
<serial type='pty'><source path='/dev/pts/9'/><log file='/var/log/consoles/web.log'/></serial>
<channel type='unix'><source mode='bind' path='/var/lib/libvirt/qemu/channel/target/1/agent'/></channel>
<filesystem type='mount'><source dir='/srv/share'/><target dir='/in/guest'/></filesystem>
<hostdev type='pci'><source><address domain='0x0000' bus='0x3b' slot='0x00' function='0x1'/></source></hostdev>");
    let needed = host_paths::needed(&definition);
    assert_eq!(
        Vec::from_iter(needed.keys().map(|path| path.to_str().unwrap())),
        ["/srv/share", "/sys/bus/pci/devices/0000:3b:00.1", "/var/log/consoles"]
    );
}
