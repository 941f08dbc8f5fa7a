//! The networks and storage pools of a host. Pure.

use std::path::Path;

use super::domain::volume;
use super::xml::{Element, Node};

/// A network of libvirt, or an interface of the host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Network {
    pub name: String,
    pub is_interface: bool,
    pub is_active: bool,
    pub portgroups: Vec<String>,
    /// A card in it takes a device of the host, or a port of a physical switch.
    pub is_direct: bool,
}

impl Network {
    pub fn of(definition: &Element, is_active: bool) -> Self {
        let forward = definition.child("forward");
        let is_routed = matches!(
            forward.and_then(|forward| forward.attribute("mode")),
            None | Some("nat" | "route" | "open")
        );
        let groups = definition
            .children("portgroup")
            .filter_map(|group| group.attribute("name"));
        Self {
            name: definition.child("name").map(Element::text).unwrap_or_default(),
            is_interface: false,
            is_active,
            portgroups: groups.map(str::to_owned).collect(),
            is_direct: !is_routed && definition.child("bridge").is_none(),
        }
    }

    pub fn interface(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            is_interface: true,
            is_active: true,
            ..Self::default()
        }
    }

    /// `kind` is the attribute by which a card names its network.
    pub fn find<'n>(all: &'n [Self], kind: &str, name: &str) -> Option<&'n Self> {
        all.iter()
            .find(|network| network.name == name && network.is_interface != (kind == "network"))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PoolKind {
    /// Its volumes are files.
    Directory,
    /// libvirt creates block devices of any name in it.
    Devices,
    Rbd,
    /// libvirt cannot create volumes in it, or not with a name of our choice.
    Fixed,
}

/// A storage pool of libvirt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pool {
    pub name: String,
    pub kind: PoolKind,
    pub is_active: bool,
    /// The directory of its volumes, or the name of its pool in Ceph.
    pub path: String,
    pub available: u64,
    source: Element,
}

impl Pool {
    pub fn of(definition: &Element, is_active: bool) -> Self {
        let text = |path| definition.at(path).map(Element::text).unwrap_or_default();
        let kind = match definition.attribute("type") {
            Some("dir" | "fs" | "netfs" | "vstorage") => PoolKind::Directory,
            Some("logical" | "zfs") => PoolKind::Devices,
            Some("rbd") => PoolKind::Rbd,
            _ => PoolKind::Fixed,
        };
        Self {
            name: text("name"),
            kind,
            is_active,
            path: text(if kind == PoolKind::Rbd {
                "source/name"
            } else {
                "target/path"
            }),
            available: text("available").parse().unwrap_or(0),
            source: definition.child("source").cloned().unwrap_or_default(),
        }
    }

    /// Whether a disk's image is in this pool.
    pub fn has(&self, image: &str) -> bool {
        match (volume(image), self.kind) {
            (Some((pool, _)), _) => pool == self.name,
            // Several such pools share one directory.
            (None, PoolKind::Fixed) => false,
            (None, PoolKind::Rbd) => image.starts_with(&format!("rbd:{}/", self.path)),
            (None, _) => !self.path.is_empty() && Path::new(image).starts_with(&self.path),
        }
    }

    /// A `<disk>` with the type and the source of a volume in this pool.
    pub fn disk(&self, volume: &str) -> Element {
        if self.kind != PoolKind::Rbd {
            let source = Element::new("source").with("pool", &self.name).with("volume", volume);
            return Element::new("disk").with("type", "volume").holding(source);
        }
        // QEMU's driver in libvirt takes no volume of such a pool.
        let mut source = Element::new("source")
            .with("protocol", "rbd")
            .with("name", format!("{}/{volume}", self.path));
        source
            .nodes
            .extend(self.source.children("host").cloned().map(Node::Element));
        if let Some(mut auth) = self.source.child("auth").cloned() {
            auth.attributes.retain(|(name, _)| name != "type");
            auth.children_mut("secret")
                .for_each(|secret| secret.set("type", "ceph"));
            source.nodes.push(Node::Element(auth));
        }
        Element::new("disk").with("type", "network").holding(source)
    }
}
