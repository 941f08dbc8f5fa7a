//! Disks that are no files: block devices and RBD images.
//!
//! ◆ A volume is known by its id and never by its path, because a reboot or a person can give that path to another volume.

use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use rustix::fs::{major, minor};
use serde::{Deserialize, Serialize};
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::MachineId;
use tresor_worker_disk::qemu::{CephAccess, RbdImage};
use tresor_worker_disk::source::{BackingState, SourceError, look_below};
use tresor_worker_host::blocking::blocking;
use tresor_worker_pipeline::backup::attachments;

use super::bitmap_cleanup::resolve;
use super::domain::Domain;
use super::hypervisor::{Hypervisor, HypervisorError};
use super::plan::left_out;
use super::xml::Element;
use super::{LiveError, MachineConfig, secrets, storage_id};

const ATTACHMENT: &str = "volumes.json";
const CHAIN_MAX: usize = 64;
const CEPH_CONFIGURATION: &str = "/etc/ceph/ceph.conf";
/// A hung storage pool must not delay a backup for longer.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

/// Where a disk of a point was, as far as its definition does not say. Points store this as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RecordedVolume {
    pub target: String,
    /// The libvirt pool that had it, or empty.
    pub pool: String,
    pub path: String,
    /// The id of a device that other hosts could see, too. Empty for any other disk.
    pub id: String,
}

/// The attachment for the disks that are in a pool or on a shared device.
pub(super) async fn attachment(hypervisor: &dyn Hypervisor, domain: &Domain) -> Option<(String, Bytes)> {
    let record = async {
        let (pools, mut all) = (hypervisor.pools().await.unwrap_or_default(), Vec::new());
        for disk in &domain.disks {
            let Some(image) = disk.image.as_deref().filter(|_| left_out(disk).is_none()) else {
                continue;
            };
            let pool = pools
                .iter()
                .filter(|pool| pool.has(image))
                .max_by_key(|pool| pool.path.len());
            let path = resolve(hypervisor, image).await.unwrap_or_default();
            let device = path.starts_with("/dev").then(|| Volume::of_device(&path)).flatten();
            let id = device.filter(|device| device.is_shareable).map(|device| device.id);
            if pool.is_some() || id.is_some() {
                all.push(RecordedVolume {
                    target: disk.target.clone(),
                    pool: pool.map(|pool| pool.name.clone()).unwrap_or_default(),
                    path: path.to_string_lossy().into_owned(),
                    id: id.unwrap_or_default(),
                });
            }
        }
        all
    };
    let all = tokio::time::timeout(RECORD_TIMEOUT, record).await.unwrap_or_default();
    (!all.is_empty()).then(|| (ATTACHMENT.to_owned(), serde_json::json!(all).to_string().into()))
}

pub async fn recorded(reader: &VaultReader, point: &Manifest) -> tresor_storage::Result<Vec<RecordedVolume>> {
    let file = attachments::read(reader, point, ATTACHMENT).await?;
    Ok(file
        .and_then(|file| serde_json::from_slice(&file).ok())
        .unwrap_or_default())
}

/// The RBD image of a `<disk>`, with the user and the key that libvirt would give to QEMU. `None` for any other disk.
pub async fn rbd_image(
    config: &MachineConfig,
    machine: MachineId,
    disk: &Element,
) -> Result<Option<RbdImage>, LiveError> {
    let is_rbd = |source: &&Element| source.attribute("protocol") == Some("rbd") && source.child("snapshot").is_none();
    let Some(source) = disk.child("source").filter(is_rbd) else {
        return Ok(None);
    };
    let name = source.attribute("name").unwrap_or_default();
    let file = source.child("config").and_then(|config| config.attribute("file"));
    let mut access = CephAccess {
        configuration: std::fs::read_to_string(file.unwrap_or(CEPH_CONFIGURATION)).unwrap_or_default(),
        monitors: source.children("host").filter_map(monitor).collect(),
        user: None,
    };
    if let Some(auth) = source.child("auth").or(disk.child("auth")) {
        let secret = auth
            .child("secret")
            .and_then(|secret| secret.attribute("uuid").or(secret.attribute("usage")));
        let key = secrets::find(config, machine, secret.unwrap_or_default()).await;
        let key = key.map_err(|why| LiveError::Provider {
            kind: Kind::Denied,
            message: format!("the Ceph key of rbd:{name} is missing: {why}"),
            hint: String::new(),
        })?;
        let user = auth.attribute("username").unwrap_or_default();
        access.user = Some((user.to_owned(), BASE64_STANDARD.encode(key)));
    }
    RbdImage::new(name, &access).map(Some).map_err(LiveError::Secret)
}

fn monitor(host: &Element) -> Option<String> {
    Some(match (host.attribute("name")?, host.attribute("port")) {
        (name, None) => name.to_owned(),
        (name, Some(port)) if name.contains(':') => format!("[{name}]:{port}"),
        (name, Some(port)) => format!("{name}:{port}"),
    })
}

/// A volume as it is now.
#[derive(Debug, Clone)]
pub struct Volume {
    pub id: String,
    /// Its id means the same on every host.
    pub is_shareable: bool,
    pub size: u64,
    /// `EPOCH COUNT`. Within one epoch, a write changes the count. It may miss the writes of other hosts.
    pub stamp: Option<String>,
    pub rbd: Option<RbdImage>,
}

impl Volume {
    /// `None` for a file, and for a device without a lasting id.
    pub async fn of(
        config: &MachineConfig,
        machine: MachineId,
        disk: &Element,
        path: &Path,
    ) -> Result<Option<Self>, LiveError> {
        let Some(image) = rbd_image(config, machine, disk).await? else {
            return Ok(Self::of_device(path));
        };
        let status = image.status().await.map_err(|source| LiveError::Export {
            disk: path.display().to_string(),
            source: SourceError::Qemu {
                path: image.path(),
                source,
            },
        })?;
        let cluster = disk.child("source").and_then(storage_id::of_network_disk);
        Ok(Some(Self {
            id: format!("{} {}", cluster.unwrap_or_default(), status.id),
            is_shareable: true,
            size: status.size,
            stamp: Some(format!("rbd {}", status.modified)),
            rbd: Some(image),
        }))
    }

    fn of_device(path: &Path) -> Option<Self> {
        let number = path
            .metadata()
            .ok()
            .filter(|file| file.file_type().is_block_device())?
            .rdev();
        let device = PathBuf::from(format!("/sys/dev/block/{}:{}", major(number), minor(number)));
        let read = |name: &str| storage_id::read(&device.join(name));
        let (id, is_shareable) = storage_id::of_volume(&device)?;
        let stamp = || {
            let boot = storage_id::read(Path::new("/proc/sys/kernel/random/boot_id"))?;
            let stat = read("stat").filter(|_| read("queue/iostats").is_none_or(|counts| counts != "0"))?;
            // These are the sectors written and discarded. A device that is made anew has a new sequence number.
            let fields = Vec::from_iter(stat.split_whitespace());
            let (written, discarded) = (fields.get(6)?, fields.get(13)?);
            Some(format!(
                "{boot}/{} {written}+{discarded}",
                read("diskseq").unwrap_or_default()
            ))
        };
        Some(Self {
            id,
            is_shareable,
            size: read("size")?.parse::<u64>().ok()? * 512,
            stamp: stamp(),
            rbd: None,
        })
    }

    /// Whether the stamps prove a write. After a reboot they prove nothing.
    pub fn was_written_since(&self, stamp: Option<&str>) -> bool {
        let [now, then] = [self.stamp.as_deref(), stamp].map(|stamp| stamp?.split_once(' '));
        now.zip(then)
            .is_some_and(|(now, then)| now.0 == then.0 && now.1 != then.1)
    }
}

/// The name of a VM on this host that has an image as a disk or as a backing file. `except` does not count.
pub async fn user_of(
    hypervisor: &dyn Hypervisor,
    images: &[&Path],
    except: Option<MachineId>,
) -> Result<Option<(String, PathBuf)>, LiveError> {
    let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let images = Vec::from_iter(images.iter().map(|image| real(image)));
    for machine in hypervisor.machines().await? {
        let domain = match hypervisor.domain(machine).await {
            Err(HypervisorError::Gone { .. }) => continue,
            _ if Some(machine) == except => continue,
            definition => Domain::of(&definition?)?,
        };
        let names = Vec::from_iter(
            domain
                .disks
                .iter()
                .flat_map(|disk| disk.image.iter().chain(&disk.below)),
        );
        for name in names {
            let Ok(file) = resolve(hypervisor, name).await else {
                continue;
            };
            // A stopped VM may leave its chain to the headers. Only a rollback writes to images that can be backing files.
            let chain = match except {
                Some(_) => blocking(move || header_chain(file)).await,
                None => vec![file],
            };
            if let Some(file) = chain.iter().map(|file| real(file)).find(|file| images.contains(file)) {
                return Ok(Some((domain.name, file)));
            }
        }
    }
    Ok(None)
}

/// An image, and the backing files that the qcow2 headers name.
fn header_chain(top: PathBuf) -> Vec<PathBuf> {
    let below = |image: &PathBuf| match look_below(image) {
        Ok(BackingState::Named(name)) => Some(image.with_file_name("").join(name)),
        _ => None,
    };
    std::iter::successors(Some(top), below).take(CHAIN_MAX).collect()
}
