//! Maps a VM's networks and directories to those of this site. Pure.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use tresor_proto::v1::{HostNetwork, SiteWork};
use tresor_worker_hypervisor::live::domain::Domain;
use tresor_worker_hypervisor::live::xml::{Element, Node};

use crate::{SiteHost, Vm};

/// Marks the directories that failovers create.
const MARK: &str = ".tresor-";

/// Connects each card to its network here. Returns the networks in use, and the MAC addresses of unmapped cards, which lose their source.
pub(crate) fn connect(domain: &mut Element, work: &SiteWork, term: u64) -> (BTreeMap<String, String>, Vec<String>) {
    // Each site has every second term. A point of this site already names its networks.
    let is_local = term > 0 && (term % 2 == work.term % 2) != work.standby;
    let (mut used, mut unmapped) = (BTreeMap::new(), Vec::new());
    for card in domain
        .children_mut("devices")
        .flat_map(|devices| devices.children_mut("interface"))
    {
        let value = |path, name: &str| card.at(path).and_then(|part| part.attribute(name));
        let is_in = |network: &Option<HostNetwork>| {
            network.as_ref().is_some_and(|network| {
                value("source", &network.kind) == Some(&network.name)
                    && value("vlan/tag", "id").unwrap_or("0") == network.vlan.to_string()
            })
        };
        let there = work.networks.iter().find(|pair| !is_local && is_in(&pair.there));
        let Some(here) = there
            .or_else(|| work.networks.iter().find(|pair| is_in(&pair.here)))
            .and_then(|pair| pair.here.as_ref())
        else {
            unmapped.push(value("mac", "address").unwrap_or_default().to_owned());
            card.drop_children(&["source"]);
            continue;
        };
        if card.attribute("type") != Some(&here.kind) {
            card.drop_children(&["virtualport"]);
        }
        card.drop_children(&["source", "vlan", "target"]);
        card.set("type", &here.kind);
        card.nodes
            .push(Node::Element(Element::new("source").with(&here.kind, &here.name)));
        card.nodes.extend((here.vlan != 0).then(|| {
            Node::Element(Element::new("vlan").holding(Element::new("tag").with("id", here.vlan.to_string())))
        }));
        used.insert(here.name.clone(), here.name.clone());
    }
    (used, unmapped)
}

pub(crate) fn is_ours(folder: &Path) -> bool {
    folder
        .file_name()
        .is_some_and(|name| name.to_string_lossy().contains(MARK))
}

/// The directory for an image: the longest mapping that fits, or else its own. A device or a network disk has none of its own.
fn root<'a>(image: &'a Path, storage: &'a BTreeMap<String, String>) -> Option<&'a Path> {
    let mapped = storage
        .iter()
        .rfind(|(from, _)| image.starts_with(from))
        .map(|(_, to)| Path::new(to));
    mapped
        .or_else(|| image.ancestors().skip(1).find(|folder| !is_ours(folder)))
        .filter(|folder| folder.is_absolute() && !folder.starts_with("/dev"))
}

fn plain(name: &str) -> String {
    name.chars()
        .take(24)
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
        .collect()
}

impl SiteHost<'_> {
    pub(crate) fn root(&self, domain: &Domain, disk: &str) -> PathBuf {
        let image = domain
            .disk(disk)
            .and_then(|disk| disk.image.as_deref())
            .unwrap_or_default();
        root(Path::new(image), &self.work.storage)
            .map_or_else(|| self.config.host.folders.with_file_name("images"), Path::to_owned)
    }

    /// ◆ Each run and each replica has its own `id`, so a new image never meets the disks of an earlier copy.
    pub(crate) fn new_image(&self, vm: &Vm, domain: &Domain, disk: &str, id: u64) -> PathBuf {
        let id = id as u32 ^ u128::from_be_bytes(vm.item.0) as u32;
        self.root(domain, disk)
            .join(format!("{}{MARK}{id:08x}/{}.qcow2", plain(&vm.name), plain(disk)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_card_needs_its_bridge_and_its_vlan_in_a_mapping() {
        let network = |kind: &str, name: &str, vlan| {
            Some(HostNetwork {
                kind: kind.into(),
                name: name.into(),
                vlan,
            })
        };
        let work = SiteWork {
            networks: vec![tresor_proto::v1::NetworkMapping {
                there: network("bridge", "br0", 10),
                here: network("network", "shop", 0),
            }],
            ..Default::default()
        };
        let card = |vlan| {
            format!(
                "<interface type='bridge'><mac address='m{vlan}'/><source bridge='br0'/><vlan><tag id='{vlan}'/></vlan></interface>"
            )
        };
        let mut domain =
            Element::parse(&format!("<domain><devices>{}{}</devices></domain>", card(10), card(20))).expect("XML");
        assert_eq!(connect(&mut domain, &work, 0).1, ["m20"]);
        assert_eq!(
            domain
                .at("devices/interface/source")
                .and_then(|source| source.attribute("network")),
            Some("shop")
        );
        assert!(domain.at("devices/interface/vlan").is_none() && !domain.to_string().contains("br0"));
    }

    #[test]
    fn the_longest_mapping_wins_and_our_directories_do_not_nest() {
        let storage = [("/srv", "/slow"), ("/srv/ssd", "/fast")]
            .map(|(from, to)| (from.to_owned(), to.to_owned()))
            .into();
        for (image, folder) in [
            ("/srv/ssd/a/b.raw", Some("/fast")),
            ("/srv/ssd2/b", Some("/slow")),
            ("/vm/db.tresor-1/vda.qcow2", Some("/vm")),
            ("/dev/vg/db", None),
            ("rbd:pool/db", None),
        ] {
            assert_eq!(root(Path::new(image), &storage), folder.map(Path::new));
        }
    }
}
