use std::collections::BTreeMap;

use crate::live::excluded::ExcludedDisk;
use crate::live::host_resources::Network;
use crate::live::instant_restore::definition::stand;
use tresor_proto::v1::{HostNetwork, NetworkMapping, SiteWork};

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
fn arrive(definition: &Element, site: &str, term: u64, change: impl Fn(&mut Arrival)) -> (Element, Vec<String>) {
    let plan = plan_at(definition, site, term, change);
    (plan.definition, plan.findings.lacks)
}

fn spec<'a>(folder: &str, disks: &[String], networks: &'a BTreeMap<String, String>) -> RestoredVmSpec<'a> {
    let image = |disk: &String| (disk.clone(), (format!("/{folder}/{disk}").into(), "qcow2"));
    RestoredVmSpec {
        name: "db",
        machine: UUID.parse().unwrap(),
        same_identity: true,
        networks,
        disks: disks.iter().map(image).collect(),
        variables: None,
        firmware: None,
        tpm_file: None,
        exists: match folder {
            "a" => |_| true,
            _ => |path| !path.starts_with("/a/"),
        },
    }
}

fn plan_at(definition: &Element, site: &str, term: u64, change: impl Fn(&mut Arrival)) -> Plan {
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
        disks: vec![String::from("vda")],
        networks: vec![Network::interface("br0")],
        is_former_host: is_a,
        ..Arrival::of(&work, term)
    };
    change(&mut arrival);
    let networks = BTreeMap::new();
    let mut spec = spec(site, &arrival.disks, &networks);
    let empty = |disk: &ExcludedDisk| {
        (
            disk.name.clone(),
            (format!("/{site}/db.tresor-1/empty-1.qcow2").into(), "qcow2"),
        )
    };
    spec.disks.extend(arrival.excluded.iter().map(empty));
    plan(definition, &Destination::Site(arrival), &spec, &Sources::new())
}

/// The devices that a plan does not leave the same.
fn changes(plan: &Plan) -> Vec<String> {
    let changed = plan.devices.iter().filter(|device| device.fate != "same");
    Vec::from_iter(changed.map(|DevicePlan { device, fate, detail }| format!("{device} {fate}: {detail}")))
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

    let back = arrive(&there, "a", 3, |arrival| arrival.disks.push("vdb".into()))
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
    let needed = host_needs::paths(&definition);
    assert_eq!(
        Vec::from_iter(needed.keys().map(|path| path.to_str().unwrap())),
        ["/srv/share", "/sys/bus/pci/devices/0000:3b:00.1", "/var/log/consoles"]
    );
}

#[test]
fn a_plan_names_each_device_that_differs() {
    assert_eq!(
        changes(&plan_at(&vm(DEVICES), "b", 0, |_| {})),
        [
            "disk vda mapped: /b/vda",
            "disk vdb dropped: neither the point nor this host has /a/ro",
            "disk vdc dropped: neither the point nor this host has /dev/sdq",
            "drive sda dropped: neither the point nor this host has /a/iso",
            "card m1 mapped: network shop",
            "card m2 dropped: no mapping has bridge br0",
            "card m3 dropped: no mapping has its network",
        ]
    );
    assert_eq!(changes(&plan_at(&vm(DEVICES), "a", 0, |_| {})), [""; 0]);
}

#[test]
fn the_same_vm_keeps_what_its_host_has_and_a_clone_gets_no_network() {
    let newer = "<disk type='file' device='disk'><source file='/a/newer'/><target dev='vde'/></disk>";
    let host = SameVm {
        networks: vec![Network::interface("br0")],
        present: Some(vm(&format!("{DEVICES}{newer}"))),
        excluded: Vec::new(),
    };
    let networks = BTreeMap::new();
    let spec = spec("new", &[String::from("vda")], &networks);
    let changes = |destination| changes(&plan(&vm(DEVICES), &destination, &spec, &Sources::new()));
    assert_eq!(
        changes(Destination::SameVm(host.clone())),
        ["disk vda mapped: /new/vda", "disk vde mapped: /a/newer"]
    );
    // On another host, the name of a device may mean another disk.
    let elsewhere = changes(Destination::SameVm(SameVm { present: None, ..host })).join("\n");
    assert!(
        elsewhere.contains("vdc dropped") && !elsewhere.contains("card"),
        "{elsewhere}"
    );
    assert_eq!(
        changes(Destination::Isolated)
            .concat()
            .matches("a clone gets no network")
            .count(),
        3
    );
}

#[test]
fn a_mapping_keeps_a_port_group_and_a_trunk_or_is_a_problem() {
    let card = |inside: &str| {
        vm(&format!(
            "<interface type='network'><mac address='m1'/>{inside}</interface>"
        ))
    };
    let side = |portgroup: &str, vlan| {
        Some(HostNetwork {
            kind: "network".into(),
            name: "prod".into(),
            vlan,
            portgroup: portgroup.into(),
        })
    };
    let arrive = |definition: &Element, groups: &[&str], mappings: &[(&str, u32, &str, u32)]| {
        let plan = plan_at(definition, "b", 0, |arrival| {
            let portgroups = groups.iter().map(ToString::to_string).collect();
            arrival.networks = vec![Network {
                name: "prod".into(),
                is_active: true,
                portgroups,
                ..Network::default()
            }];
            let pair = |&(from, old, to, new): &_| NetworkMapping {
                there: side(from, old),
                here: side(to, new),
            };
            arrival.mappings = mappings.iter().map(pair).collect();
        });
        (changes(&plan).concat(), plan.findings.problems.concat())
    };
    let (dmz, plain) = (card("<source network='prod' portgroup='dmz'/>"), ("", 0, "", 0));
    assert_eq!(arrive(&dmz, &["office", "dmz"], &[plain]), Default::default());
    assert!(
        arrive(&dmz, &["office"], &[plain])
            .1
            .contains("port group dmz, which network prod lacks")
    );
    assert_eq!(
        arrive(&dmz, &["outer"], &[plain, ("dmz", 0, "outer", 0)]),
        ("card m1 mapped: network prod, port group outer".into(), String::new())
    );
    let trunk = card("<source network='prod'/><vlan trunk='yes'><tag id='10'/><tag id='20'/></vlan>");
    assert_eq!(arrive(&trunk, &[], &[("", 10, "", 10)]), Default::default());
    assert!(arrive(&trunk, &[], &[("", 10, "", 30)]).1.contains("VLAN trunk"));
}

#[test]
fn each_failover_gives_an_excluded_disk_a_new_empty_one() {
    let own = vm(&format!(
        "{DEVICES}<disk type='file' device='disk'><source file='/a/scratch'/><target dev='vdx'/></disk>"
    ));
    let exclude = |arrival: &mut Arrival| {
        arrival.excluded = vec![ExcludedDisk {
            name: "vdx".into(),
            position: 1,
            size: 1 << 20,
            sector_size: None,
        }];
    };
    let there = arrive(&own, "b", 0, exclude).0;
    let (back, lacks) = arrive(&there, "a", 3, exclude);
    assert!(
        lacks.is_empty() && !back.to_string().contains("empty-1"),
        "{lacks:?} {back}"
    );
    let again = plan_at(&back, "b", 2, exclude);
    assert!(changes(&again).contains(&"disk vdx mapped: an empty disk".into()));
}

#[test]
fn a_disk_that_has_left_its_volume_is_known_as_one_on_its_way_back() {
    let there = plan_at(&vm(DEVICES), "b", 0, |arrival| arrival.volumes = vec!["vda".into()]);
    let back = plan_at(&there.definition, "a", 3, |_| {});
    assert_eq!([there.findings.volumes, back.findings.volumes], [["vda"]; 2]);
    assert!(plan_at(&back.definition, "b", 2, |_| {}).findings.volumes.is_empty());
}
