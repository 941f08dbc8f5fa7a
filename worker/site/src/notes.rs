//! What a host remembers of one VM, in `sites/ITEM/` of the worker's directory.
//!
//! One synced rename replaces the file, so each change is atomic. A file lock orders the jobs that change the VM or its images.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{File, TryLockError};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tresor_proto::v1::DevicePlan;
use tresor_vocabulary::ids::{ItemId, MachineId, PointId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_disk::source::DiskFormat;
use tresor_worker_hypervisor::live::domain;
use tresor_worker_hypervisor::live::xml::Element;
use tresor_worker_pipeline::files;

use crate::{Result, SiteHost, at, fail};

const FILE: &str = "notes.json";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Notes {
    /// The highest term of any job so far.
    pub(crate) term: u64,
    pub(crate) autostart: Option<Autostart>,
    pub(crate) replica: Option<Replica>,
    pub(crate) start: Option<Start>,
    /// Undefined copies whose disks stay, by term. A directory of that name has their definitions and other files.
    pub(crate) copies: BTreeMap<u64, StoppedCopy>,
    /// ◆ The nonces of the failovers that may no longer start the VM.
    pub(crate) withdrawn: BTreeSet<u64>,
    /// The snapshots that libvirt listed for the last undefined copy, and whether each was the current one.
    pub(crate) snapshots: Vec<(String, bool)>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Autostart {
    pub(crate) vault: VaultId,
    pub(crate) uuid: MachineId,
    /// The last boot of the host that needs no further start.
    pub(crate) boot: String,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Replica {
    /// Random. It names the directories of new images.
    pub(crate) id: u64,
    pub(crate) point: Option<(PointId, [u8; 32])>,
    pub(crate) images: BTreeMap<String, Image>,
    /// One sentence for each released image that is no part of the replica, and that Tresor leaves alone.
    #[serde(default)]
    pub(crate) leftovers: Vec<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Image {
    pub(crate) path: PathBuf,
    pub(crate) is_raw: bool,
    pub(crate) size: u64,
    /// The file's identity and times when it had the replica's point.
    pub(crate) stamp: Option<String>,
    /// The disk is the layer above this image, until the merge has ended.
    pub(crate) has_layer: bool,
    /// The file with its passphrase.
    pub(crate) secret: Option<PathBuf>,
    /// A `<disk>` with its type and source, unless a definition names it as a plain file.
    pub(crate) source: Option<String>,
    pub(crate) volume: Option<VolumeNote>,
}

/// An image that is a block device or an RBD image.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct VolumeNote {
    pub(crate) id: String,
    /// Other hosts could see it, too.
    pub(crate) is_shareable: bool,
    pub(crate) layer: PathBuf,
    /// Its pool and name, if this replica has created it. Otherwise it is a released disk of the VM.
    pub(crate) created: Option<(String, String)>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Start {
    pub(crate) term: u64,
    /// The promoted replica; `None`: the VM reads from the store.
    pub(crate) replica: Option<Replica>,
    pub(crate) has_run: bool,
    pub(crate) is_paused: bool,
    /// The point at which the VM's bitmaps start, and its definition then.
    pub(crate) tracked: Option<(PointId, String)>,
    /// Until the VM has started: its images, with the stamps of their content when it was defined.
    pub(crate) unwritten: Option<BTreeMap<PathBuf, Option<String>>>,
    /// The VM is undefined again, and another run may start it anew.
    pub(crate) is_withdrawn: bool,
    /// Why libvirt refused a start whose job goes on. The step's check reports it.
    pub(crate) refusal: Option<String>,
    /// The devices that the VM was defined without.
    pub(crate) lacks: Option<Vec<String>>,
    /// The devices that were mapped or dropped.
    pub(crate) devices: Option<Vec<DevicePlan>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct StoppedCopy {
    pub(crate) paths: Vec<String>,
    pub(crate) time: String,
    /// Set if the disks equal a released point. It has no images if they cannot be a replica.
    pub(crate) released: Option<Replica>,
    /// The term whose job tells the log of this copy.
    pub(crate) reported: Option<u64>,
}

pub(crate) struct Locked {
    pub(crate) notes: Notes,
    pub(crate) folder: PathBuf,
    _lock: File,
}

pub(crate) fn folder(worker: &Path, item: ItemId) -> PathBuf {
    worker.join("sites").join(item.to_string())
}

pub(crate) fn read(worker: &Path, item: ItemId) -> Result<Notes> {
    let path = folder(worker, item).join(FILE);
    files::read(&path)?.map_or(Ok(Notes::default()), |text| {
        serde_json::from_str(&text).map_err(|error| at(&path)(error.into()))
    })
}

pub(crate) fn stamp(path: &Path) -> Option<String> {
    let file = path.metadata().ok().filter(|file| file.is_file())?;
    Some(format!(
        "{}:{}:{}.{}",
        file.ino(),
        file.len(),
        file.ctime(),
        file.ctime_nsec()
    ))
}

/// As [`stamp`], but a new owner does not change it. libvirt changes the owner also in a start that fails.
pub(crate) fn content_stamp(path: &Path) -> Option<String> {
    let file = path.metadata().ok().filter(|file| file.is_file())?;
    Some(format!(
        "{}:{}:{}.{}",
        file.ino(),
        file.len(),
        file.mtime(),
        file.mtime_nsec()
    ))
}

/// Whether this host has undefined the VM before. The directories of such copies stay.
pub(crate) fn has_had_copy(worker: &Path, item: ItemId) -> bool {
    let mut entries = std::fs::read_dir(folder(worker, item)).into_iter().flatten().flatten();
    entries.any(|entry| entry.path().is_dir())
}

impl Start {
    pub(crate) fn is_of(&self, term: u64) -> bool {
        self.term == term && !self.is_withdrawn
    }
}

impl Image {
    pub(crate) fn new(path: PathBuf, format: DiskFormat, size: u64) -> Self {
        Self {
            stamp: stamp(&path),
            path,
            is_raw: format == DiskFormat::Raw,
            size,
            has_layer: false,
            secret: None,
            source: None,
            volume: None,
        }
    }

    pub(crate) fn secret(&self) -> Result<Option<tresor_worker_disk::qemu::Secret>> {
        Ok(tresor_worker_hypervisor::live::secrets::load(self.secret.as_deref())?)
    }

    pub(crate) fn is_unchanged(&self) -> bool {
        self.stamp.is_some() && self.stamp == stamp(&self.path)
    }

    pub(crate) fn format(&self) -> DiskFormat {
        if self.is_raw {
            DiskFormat::Raw
        } else {
            DiskFormat::Qcow2
        }
    }

    pub(crate) fn source(&self) -> Option<Element> {
        Element::parse(self.source.as_ref()?).ok()
    }

    /// The name by which a definition has it.
    pub(crate) fn name(&self) -> String {
        let named = self
            .source()
            .filter(|_| self.volume.is_some())
            .and_then(|disk| domain::image(&disk));
        named.unwrap_or_else(|| self.path.display().to_string())
    }

    pub(crate) fn layer(&self) -> PathBuf {
        if let Some(volume) = &self.volume {
            return volume.layer.clone();
        }
        let mut name = self.path.clone().into_os_string();
        name.push(".tresor-layer");
        name.into()
    }
}

impl Locked {
    pub(crate) fn save(&self) -> Result<()> {
        Ok(files::replace(
            &self.folder.join(FILE),
            &serde_json::to_vec(&self.notes)?,
        )?)
    }
}

impl SiteHost<'_> {
    /// ◆ Refuses a job of an earlier term. It would update, delete or fence what is now the live VM.
    pub(crate) async fn lock(&self, item: ItemId) -> Result<Locked> {
        let folder = folder(self.worker, item);
        files::make_folder(&folder)?;
        let lock = File::create(folder.join("lock")).map_err(at(&folder))?;
        loop {
            match lock.try_lock() {
                Ok(()) => break,
                Err(TryLockError::WouldBlock) => tokio::time::sleep(Duration::from_millis(50)).await,
                Err(TryLockError::Error(error)) => return Err(at(&folder)(error)),
            }
        }
        let mut locked = Locked {
            notes: read(self.worker, item)?,
            folder,
            _lock: lock,
        };
        if self.work.term < locked.notes.term && holds(Rule::Promoted) {
            return fail(format!("this host already knows term {}", locked.notes.term));
        }
        if self.work.term > locked.notes.term {
            locked.notes.term = self.work.term;
            locked.save()?;
        }
        Ok(locked)
    }
}
