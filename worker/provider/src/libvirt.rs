//! Connects libvirt's RBD disks with the provider of their Ceph cluster.

use async_trait::async_trait;
use serde::Deserialize;
use tresor_vocabulary::ids::{ItemId, PointId};
use tresor_worker_hypervisor::live::job::LiveJob;
use tresor_worker_hypervisor::live::snapshot::NetworkDisks;
use tresor_worker_hypervisor::live::xml::Element;
use tresor_worker_hypervisor::live::{LiveConfig, LiveError};

use crate::backup::{self, BackupSpec};
use crate::config;

/// How the VMs of this host reach a Ceph cluster.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CephAccess {
    /// `HOST` or `HOST:PORT`, as in the definitions of VMs.
    monitors: Vec<String>,
    user: String,
    /// The UUID of the libvirt secret with the user's key.
    secret: String,
}

impl CephAccess {
    fn hosts(&self) -> impl Iterator<Item = Element> {
        self.monitors.iter().map(|monitor| {
            let host = |name: &str| Element::new("host").with("name", name.trim_matches(['[', ']']));
            match monitor.rsplit_once(':').filter(|_| !monitor.ends_with(']')) {
                Some((name, port)) => host(name).with("port", port),
                None => host(monitor),
            }
        })
    }

    /// The `<source>` of a disk with this image.
    pub fn source(&self, image: &str) -> Element {
        let auth = Element::new("auth")
            .with("username", &self.user)
            .holding(Element::new("secret").with("type", "ceph").with("uuid", &self.secret));
        self.hosts()
            .fold(
                Element::new("source").with("protocol", "rbd").with("name", image),
                Element::holding,
            )
            .holding(auth)
    }

    /// ◆ Two Ceph clusters can have images of one name, so a monitor must match.
    fn serves(&self, source: &Element) -> bool {
        source.children("host").any(|theirs| {
            self.hosts().any(|ours| {
                ["name", "port"]
                    .iter()
                    .all(|part| ours.attribute(part) == theirs.attribute(part))
            })
        })
    }
}

/// Reads the RBD images of a stopped VM. Their snapshots are temporary, because Ceph refuses to delete an image that has one.
pub struct RbdDisks<'a> {
    pub host: &'a LiveConfig,
    pub item: ItemId,
    pub point: PointId,
}

impl RbdDisks<'_> {
    /// The image of a `<disk>` as a provider's machine.
    fn machine(&self, disk: &Element) -> Option<String> {
        let source = disk
            .child("source")
            .filter(|source| source.attribute("protocol") == Some("rbd") && source.child("snapshot").is_none())?;
        let mut providers = config::all(&self.host.providers).into_iter();
        let provider = providers.find_map(|(name, config)| config.ok()?.libvirt?.serves(source).then_some(name))?;
        let image = source.attribute("name").filter(|name| !name.contains(','))?;
        Some(format!("{provider}:{image}"))
    }
}

#[async_trait]
impl NetworkDisks for RbdDisks<'_> {
    fn serves(&self, disk: &Element) -> bool {
        self.machine(disk).is_some()
    }

    async fn open(&self, disk: &Element) -> Result<Option<LiveJob>, LiveError> {
        let Some(machine) = self.machine(disk) else {
            return Ok(None);
        };
        backup::begin(
            self.host,
            BackupSpec {
                is_temporary: true,
                ..BackupSpec::new(machine, self.item, self.point)
            },
        )
        .await
        .map(Some)
    }
}
