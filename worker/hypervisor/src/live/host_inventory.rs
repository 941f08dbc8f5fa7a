//! Lists what this host offers to VMs, and what its VMs use. People choose the mappings of plans and restores from these lists.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use tokio::time::Instant;
use tresor_proto::v1;
use tresor_vocabulary::trusted_program;
use tresor_worker_lease::port::machine::DiscoveredVm;

use super::definition::network;
use super::domain::volume;
use super::host_resources::{Network, Pool, PoolKind};
use super::hypervisor::Hypervisor;
use super::xml::Element;

/// The report of the VMs waits for the inventory, so a hung storage pool may delay it only this long.
const TIMEOUT: Duration = Duration::from_secs(3);
/// A little shorter than the pause between regular scans, so that each of those lists anew.
const LIST_PAUSE: Duration = Duration::from_secs(25);
/// Marks the directories that failovers create.
const FAILOVER_MARK: &str = ".tresor-";

/// The networks and pools of this host. Each listing starts several processes, so the reports of a busy host share one.
#[derive(Default)]
pub(super) struct HostListing {
    tried_at: Option<Instant>,
    /// `None` until libvirt has answered in time.
    found: Option<(Vec<Network>, Vec<Pool>)>,
}

impl HostListing {
    /// Runs `list` unless the last try is recent. After a timeout, the earlier result stays.
    async fn refresh(&mut self, list: impl Future<Output = (Vec<Network>, Vec<Pool>)>) {
        if self.tried_at.is_some_and(|at| at.elapsed() < LIST_PAUSE) {
            return;
        }
        self.tried_at = Some(Instant::now());
        if let Ok(found) = tokio::time::timeout(TIMEOUT, list).await {
            self.found = Some(found);
        }
    }

    pub(super) async fn inventory(
        &mut self,
        hypervisor: &dyn Hypervisor,
        hooks: &Path,
        machines: &[DiscoveredVm],
    ) -> Option<v1::HostInventory> {
        let list = async {
            let mut networks = hypervisor.networks().await;
            networks.retain(|network| !network.is_interface || may_be_bridge(&network.name));
            (networks, hypervisor.pools().await.unwrap_or_default())
        };
        self.refresh(list).await;
        let (networks, pools) = self.found.as_ref()?;
        let mut inventory = inventory(networks, pools, machines);
        inventory.offered.get_or_insert_default().hooks = trusted_program::names(hooks);
        Some(inventory)
    }
}

/// An Open vSwitch bridge has no type of its own in `/sys`, so this only rules interfaces out.
fn may_be_bridge(name: &str) -> bool {
    let device = Path::new("/sys/class/net").join(name);
    let event = std::fs::read_to_string(device.join("uevent")).unwrap_or_default();
    match event.lines().find_map(|line| line.strip_prefix("DEVTYPE=")) {
        Some(kind) => matches!(kind, "bridge" | "openvswitch"),
        None => {
            let is_port = ["vnet", "tap", "macvtap", "veth", "tunl", "sit"]
                .iter()
                .any(|kind| name.starts_with(kind));
            name != "lo" && !is_port && !device.join("device").exists()
        }
    }
}

/// The networks of a VM's cards, as a mapping names them.
pub(super) fn networks_of(definition: &Element) -> Vec<v1::HostNetwork> {
    let of_card = |card: &Element| {
        let (kind, name) = network(card).filter(|(kind, _)| *kind != "dev")?;
        let value = |path, name| card.at(path)?.attribute(name);
        Some(v1::HostNetwork {
            kind: kind.to_owned(),
            name,
            vlan: value("vlan/tag", "id").and_then(|id| id.parse().ok()).unwrap_or(0),
            portgroup: value("source", "portgroup").unwrap_or_default().to_owned(),
        })
    };
    let cards = definition
        .children("devices")
        .flat_map(|devices| devices.children("interface"));
    Vec::from_iter(BTreeSet::from_iter(cards.filter_map(of_card)))
}

/// The pools and the directories of a VM's disks. A pool of files counts as its directory.
fn storage_of(machine: &DiscoveredVm, pools: &[Pool]) -> (Vec<String>, Vec<String>) {
    let (mut in_pools, mut directories) = (BTreeSet::new(), BTreeSet::new());
    for image in machine.disk_names.iter().map(|disk| disk.path.as_str()) {
        let of_devices = pools
            .iter()
            .find(|pool| pool.kind != PoolKind::Directory && pool.has(image));
        if let Some(pool) = volume(image)
            .map(|(pool, _)| pool)
            .or(of_devices.map(|pool| pool.name.as_str()))
        {
            in_pools.insert(pool.to_owned());
        } else if image.starts_with('/') && !image.starts_with("/dev/") {
            let mut above = Path::new(image).ancestors().skip(1).map(Path::to_string_lossy);
            directories.extend(
                above
                    .find(|directory| !directory.contains(FAILOVER_MARK))
                    .map(String::from),
            );
        }
    }
    (Vec::from_iter(in_pools), Vec::from_iter(directories))
}

fn inventory(networks: &[Network], pools: &[Pool], machines: &[DiscoveredVm]) -> v1::HostInventory {
    let mut uses: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for machine in machines {
        let used = (machine.networks.clone(), storage_of(machine, pools));
        uses.entry(used).or_default().push(machine.machine.0.to_vec().into());
    }
    let choices = |network: &Network| {
        let groups = std::iter::once(String::new()).chain(network.portgroups.clone());
        Vec::from_iter(groups.map(|portgroup| v1::HostNetwork {
            kind: String::from(if network.is_interface { "bridge" } else { "network" }),
            name: network.name.clone(),
            vlan: 0,
            portgroup,
        }))
    };
    let usable = || {
        pools
            .iter()
            .filter(|pool| pool.is_active && pool.kind != PoolKind::Fixed)
    };
    let of_pools = usable()
        .filter(|pool| pool.kind == PoolKind::Directory)
        .map(|pool| pool.path.clone());
    let of_images = uses.keys().flat_map(|(_, (_, directories))| directories.clone());
    v1::HostInventory {
        offered: Some(v1::HostResources {
            networks: networks
                .iter()
                .filter(|network| network.is_active)
                .flat_map(choices)
                .collect(),
            pools: usable().map(|pool| pool.name.clone()).collect(),
            directories: Vec::from_iter(BTreeSet::from_iter(of_pools.chain(of_images))),
            ..Default::default()
        }),
        uses: Vec::from_iter(
            uses.into_iter()
                .map(|((networks, (pools, directories)), machines)| v1::ResourceUse {
                    machines,
                    resources: Some(v1::HostResources {
                        networks,
                        pools,
                        directories,
                        ..Default::default()
                    }),
                }),
        ),
    }
}

#[cfg(test)]
mod tests {
    use tresor_vocabulary::exclusion::DiskNames;
    use tresor_vocabulary::ids::MachineId;

    use super::*;
    use crate::live::hypervisor::VmRunState;

    fn parsed(text: &str) -> Element {
        Element::parse(text).expect("it is XML")
    }

    fn machine(number: u8, images: &[&str]) -> DiscoveredVm {
        let cards = "<domain><devices><interface type='bridge'><source bridge='br0'/><vlan><tag id='10'/></vlan></interface>\
            <interface type='direct'><source dev='eth0'/></interface></devices></domain>";
        let disk = |path: &&str| DiskNames {
            target: String::from("vda"),
            serial: String::new(),
            path: (*path).to_owned(),
        };
        DiscoveredVm {
            machine: MachineId([number; 16]),
            name: String::from("web"),
            state: VmRunState::Running,
            bytes: 0,
            disks: 1,
            disk_names: images.iter().map(disk).collect(),
            metadata: BTreeMap::new(),
            marked_by: Default::default(),
            missing_secret: None,
            copy: v1::VmCopy::default(),
            restored_from: None,
            networks: networks_of(&parsed(cards)),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn frequent_reports_share_one_listing_and_a_hung_one_keeps_the_last() {
        let (mut listing, calls) = (HostListing::default(), std::cell::Cell::new(0));
        let list = || async {
            calls.set(calls.get() + 1);
            (Vec::new(), Vec::new())
        };
        for _ in 0..3 {
            listing.refresh(list()).await;
        }
        assert_eq!(calls.get(), 1);
        tokio::time::advance(LIST_PAUSE).await;
        listing.refresh(std::future::pending()).await;
        assert!(listing.found.is_some());
        tokio::time::advance(LIST_PAUSE).await;
        listing.refresh(list()).await;
        assert_eq!(calls.get(), 2);
    }

    #[test]
    fn an_inventory_names_what_a_mapping_can_name() {
        let lvm = parsed("<pool type='logical'><name>vg0</name><target><path>/dev/vg0</path></target></pool>");
        let lan = parsed("<network><name>lan</name><portgroup name='dmz'/></network>");
        let networks = [
            Network::of(&lan, true),
            Network::of(&lan, false),
            Network::interface("br0"),
        ];
        let machines = [
            machine(1, &["/srv/ssd/web.qcow2"]),
            machine(2, &["/srv/ssd/db.tresor-0a1b/vda.qcow2"]),
            machine(3, &["/dev/vg0/mail", "/dev/sdb"]),
        ];
        let found = inventory(&networks, &[Pool::of(&lvm, true)], &machines);

        let offered = found.offered.expect("the host offers something");
        let names = offered
            .networks
            .iter()
            .map(|one| format!("{} {} {}", one.kind, one.name, one.portgroup));
        assert_eq!(
            Vec::from_iter(names),
            ["network lan ", "network lan dmz", "bridge br0 "]
        );
        assert_eq!(
            (offered.pools, offered.directories),
            (vec!["vg0".into()], vec!["/srv/ssd".into()])
        );

        let uses = found
            .uses
            .into_iter()
            .map(|one| (one.machines.len(), one.resources.unwrap_or_default()));
        let [(2, files), (1, volumes)] = &Vec::from_iter(uses)[..] else {
            panic!("the two VMs with files form one group");
        };
        assert_eq!((&*files.directories[0], &*volumes.pools[0]), ("/srv/ssd", "vg0"));
        assert_eq!((files.networks.len(), files.networks[0].vlan), (1, 10));
    }
}
