//! Chooses a target for each disk of a point, and refuses wrong targets before anything changes.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use tresor_storage::manifest::{Manifest, ManifestDisk};
use tresor_storage::recipe::{NodeSource, Root, Tree};
use tresor_storage::vault::{VaultError, VaultReader};
use tresor_storage::{ErrorContext as _, Result};
use tresor_worker_disk::qemu::Secret;
use tresor_worker_disk::sink::{self, DiskSink, SinkError, SinkSpec};
use tresor_worker_disk::source::{DiskFormat, FormatHint, examine, other_by_name};

use super::targets::{DestinationKind, Target, plan_targets};
use super::{MERGE_GAP_LOCAL, MERGE_GAP_REMOTE};
use crate::error::WorkerError;
use crate::path_guard::{self, Write};
use tresor_worker_disk::nfs;

/// What to do with an existing target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Existing {
    Refuse,
    Overwrite,
    /// Write only the differences. The target must exist.
    InPlace,
}

impl Existing {
    /// Converts two mutually exclusive flags.
    pub fn of(overwrite: bool, in_place: bool) -> Self {
        match (overwrite, in_place) {
            (_, true) => Self::InPlace,
            (true, false) => Self::Overwrite,
            (false, false) => Self::Refuse,
        }
    }
}

/// A disk with its target.
#[derive(Debug, Clone)]
pub struct PlacedDisk<'a> {
    pub disk: &'a ManifestDisk,
    pub target: Target,
    pub exists: bool,
    /// The format that the file name suggests, if none is given and the name selects none. See [`refuse_wrong_names`].
    pub promises: Option<&'static str>,
    /// The passphrase of an encrypted target.
    pub secret: Option<Secret>,
}

/// The named disks, each once and in the point's order, or all if none is named. Fails with [`VaultError::NotThere`] for an unknown name.
pub fn choose_disks<'a>(manifest: &'a Manifest, names: &[String]) -> Result<Vec<&'a ManifestDisk>> {
    for name in names {
        if !manifest.disks.iter().any(|disk| disk.name == *name) {
            let there: Vec<&str> = manifest.disks.iter().map(|disk| disk.name.as_str()).collect();
            let missing = VaultError::NotThere("disk", name.clone());
            let doing = || format!("point {} has the disks {}", manifest.point, there.join(", "));
            return Err(missing).doing(doing);
        }
    }
    Ok(manifest
        .disks
        .iter()
        .filter(|disk| names.is_empty() || names.contains(&disk.name))
        .collect())
}

/// Chooses the target of each disk. Inspects the file system, and changes nothing.
pub fn place_disks<'a>(disks: Vec<&'a ManifestDisk>, to: &Path, format: Option<DiskFormat>) -> Vec<PlacedDisk<'a>> {
    let there = if to.is_dir() {
        DestinationKind::Folder
    } else {
        DestinationKind::Other
    };
    let names: Vec<&str> = disks.iter().map(|disk| disk.name.as_str()).collect();
    let targets = plan_targets(&names, to, there, format);
    let place = |(disk, mut target): (&'a ManifestDisk, Target)| {
        let exists = std::fs::symlink_metadata(&target.path).is_ok();
        // The name of a device says nothing about its format.
        let promises = other_by_name(&target.path).filter(|_| format.is_none() && !sink::is_device(&target.path));
        if promises.is_some() {
            target.format = DiskFormat::Raw;
        }
        PlacedDisk {
            disk,
            target,
            exists,
            promises,
            secret: None,
        }
    };
    disks.into_iter().zip(targets).map(place).collect()
}

/// Refuses, with [`SinkError::OtherFormat`], a target name that suggests the wrong format when none is given.
/// An image file that was backed up byte for byte, for lack of a declared format, may be restored under such a name.
pub async fn refuse_wrong_names(reader: &Arc<VaultReader>, placed: &[PlacedDisk<'_>]) -> Result<(), WorkerError> {
    for placed in placed {
        let Some(what) = placed.promises else { continue };
        let disk = placed.disk;
        let is_stored_file = disk.source_format == DiskFormat::Raw.name()
            && FormatHint::of(&first_bytes(reader, disk.root).await?).is_some();
        if !is_stored_file {
            let path = placed.target.path.clone();
            return Err(WorkerError::sink(&disk.name, SinkError::OtherFormat { path, what }));
        }
    }
    Ok(())
}

/// The first chunk of a disk: a few thousand bytes or more, unless the disk is smaller. Empty if the disk begins with a hole.
async fn first_bytes(reader: &Arc<VaultReader>, root: Root) -> Result<Bytes> {
    let source: Arc<dyn NodeSource> = Arc::clone(reader) as _;
    let leaf = Tree::new(root, reader.vault().ids.clone(), source).leaf(0).await?;
    match leaf.as_ref().and_then(|leaf| leaf.entries.first()?.part()) {
        Some(part) => reader.chunk_part(part).await,
        _ => Ok(Bytes::new()),
    }
}

/// Fails with [`SinkError::Exists`] or [`SinkError::Missing`] for the first target that conflicts with `existing`. Changes nothing.
/// Also refuses targets in Tresor's own data.
pub fn refuse_wrong_targets(placed: &[PlacedDisk<'_>], existing: Existing) -> Result<(), WorkerError> {
    refuse_own_data(placed, existing)?;
    for PlacedDisk {
        disk, target, exists, ..
    } in placed
    {
        let path = target.path.clone();
        let source = match (existing, exists) {
            (Existing::Refuse, true) => SinkError::Exists(path),
            (Existing::InPlace, false) => SinkError::Missing(path),
            _ => continue,
        };
        return Err(WorkerError::sink(&disk.name, source));
    }
    Ok(())
}

/// Refuses targets that the path guard protects.
fn refuse_own_data(placed: &[PlacedDisk<'_>], existing: Existing) -> Result<(), WorkerError> {
    let write = match existing {
        Existing::InPlace => Write::InPlace,
        Existing::Refuse | Existing::Overwrite => Write::Replace,
    };
    // The name of an RBD image is no path of this host.
    let is_remote = |placed: &PlacedDisk<'_>| placed.exists && placed.target.path.symlink_metadata().is_err();
    for PlacedDisk { disk, target, .. } in placed.iter().filter(|placed| !is_remote(placed)) {
        let check =
            |path: &Path| path_guard::check_target(path, write).map_err(|source| WorkerError::sink(&disk.name, source));
        check(&target.path)?;
        // ◆ A VMDK descriptor can name any file below its directory as an extent. The sink reports an unreadable image.
        if write == Write::InPlace
            && target.format == DiskFormat::Vmdk
            && let Ok(chain) = examine(&target.path, target.format, true, false)
        {
            chain.files.iter().try_for_each(|extent| check(&extent.path))?;
        }
    }
    Ok(())
}

/// Refuses a target in a missing directory. It is not created, because it may belong to an unmounted file system.
pub(super) fn refuse_missing_folder(placed: &[PlacedDisk<'_>], to: &Path) -> Result<(), WorkerError> {
    let to = std::path::absolute(to).unwrap_or_else(|_| to.to_owned());
    match (to.parent(), placed.first()) {
        (Some(above), Some(first)) if !above.exists() => {
            let missing = SinkError::NoFolder(above.to_owned());
            Err(WorkerError::sink(&first.disk.name, missing))
        }
        _ => Ok(()),
    }
}

/// Creates the target directory. Its parent must exist.
pub fn make_folder(placed: &[PlacedDisk<'_>], to: &Path) -> Result<(), SinkError> {
    let goes_inside = placed.iter().any(|placed| placed.target.path != to);
    if !goes_inside || to.is_dir() {
        return Ok(());
    }
    nfs::as_owner(to, || std::fs::create_dir(to)).map_err(|source| match (source.kind(), to.parent()) {
        (std::io::ErrorKind::NotFound, Some(above)) => SinkError::NoFolder(above.to_owned()),
        _ => SinkError::from_io("make directory", to, source),
    })
}

pub fn spec_of(placed: &PlacedDisk<'_>, overwrite: bool) -> SinkSpec {
    SinkSpec {
        path: placed.target.path.clone(),
        format: Some(placed.target.format),
        size: placed.disk.root.size,
        overwrite,
        durable: true,
        sector_size: placed.disk.sector_size,
        secret: placed.secret.clone(),
    }
}

/// Opens a target that is written as a whole.
pub(super) async fn open_target(placed: &PlacedDisk<'_>, existing: Existing) -> Result<Arc<dyn DiskSink>, WorkerError> {
    let spec = spec_of(placed, existing == Existing::Overwrite);
    let opened = sink::create(&spec).await;
    opened.map_err(|source| WorkerError::sink(&placed.disk.name, source))
}

/// The gap that is worth fetching from the store at `url`.
pub fn merge_gap(url: &str) -> u64 {
    if url.starts_with("file:") || url.starts_with("memory:") {
        MERGE_GAP_LOCAL
    } else {
        MERGE_GAP_REMOTE
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use tresor_storage::ids::{ChunkId, ClusterId, PartId, Writer};
    use tresor_vocabulary::causes::chain;
    use tresor_vocabulary::consistency::Consistency;
    use tresor_vocabulary::ids::{ItemId, PointId, SessionId, VaultId};

    fn manifest(disks: &[&str]) -> Manifest {
        let disk = |name: &&str| ManifestDisk {
            name: (*name).to_owned(),
            root: Root {
                id: ChunkId([0; 32]),
                size: 4096,
                depth: 0,
                child: None,
            },
            source_kind: String::new(),
            source_format: String::new(),
            sector_size: None,
        };
        Manifest {
            vault: VaultId([0; 16]),
            item: ItemId([0; 16]),
            item_name: String::from("web"),
            point: PointId([0; 16]),
            writer: Writer {
                cluster: ClusterId(0),
                session: SessionId(0),
                part: PartId(0),
            },
            parent: None,
            time: String::new(),
            keep_until: None,
            consistency: Consistency::Crash,
            consistency_reason: String::new(),
            live: false,
            disks: disks.iter().map(disk).collect(),
            attachments: Vec::new(),
            bytes_read: 0,
            bytes_new: 0,
            bytes_stored: 0,
            lineage: Default::default(),
        }
    }

    #[test]
    fn disks_are_chosen_by_name_and_a_wrong_name_says_which_there_are() {
        let manifest = manifest(&["vda", "vdb"]);
        let names = |names: &[&str]| -> Vec<String> { names.iter().map(|name| (*name).to_owned()).collect() };
        assert_eq!(choose_disks(&manifest, &[]).unwrap().len(), 2);
        let chosen = choose_disks(&manifest, &names(&["vdb", "vdb"])).unwrap();
        assert_eq!(
            chosen.iter().map(|disk| disk.name.as_str()).collect::<Vec<_>>(),
            ["vdb"]
        );
        let error = choose_disks(&manifest, &names(&["vdc"])).unwrap_err();
        assert!(
            error.is_missing() && chain(&error).contains("vda, vdb"),
            "{}",
            chain(&error)
        );
    }

    #[test]
    fn what_is_there_is_refused_replaced_or_needed() {
        let folder = tempfile::tempdir().unwrap();
        let manifest = manifest(&["vda", "vdb"]);
        let to = folder.path().join("web");
        let placed = |to: &Path| place_disks(choose_disks(&manifest, &[]).unwrap(), to, None);
        let fresh = placed(&to);
        refuse_wrong_targets(&fresh, Existing::Refuse).unwrap();
        assert!(refuse_wrong_targets(&fresh, Existing::InPlace).is_err());
        assert!(!to.exists(), "nothing is touched");
        make_folder(&fresh, &to).unwrap();
        make_folder(&fresh, &to).unwrap();
        std::fs::write(to.join("vdb.raw"), "x").unwrap();
        let second = placed(&to);
        assert_eq!(
            second.iter().map(|placed| placed.exists).collect::<Vec<_>>(),
            [false, true]
        );
        let error = refuse_wrong_targets(&second, Existing::Refuse).unwrap_err();
        assert!(
            matches!(&error, WorkerError::Sink { disk, .. } if disk == "vdb"),
            "{error}"
        );
        refuse_wrong_targets(&second, Existing::Overwrite).unwrap();
        assert!(
            refuse_wrong_targets(&second, Existing::InPlace).is_err(),
            "the other one is missing"
        );
        assert!(make_folder(&placed(&to.join("a/b")), &to.join("a/b")).is_err());
    }

    #[test]
    fn a_name_that_promises_something_else_chooses_no_format() {
        let manifest = manifest(&["vda"]);
        let place = |to: &str, format| {
            let disks = choose_disks(&manifest, &[]).unwrap();
            let placed = place_disks(disks, Path::new(to), format).remove(0);
            (placed.target.format, placed.promises.is_some())
        };
        for to in [
            "/t/disk.vdi",
            "/t/disk.ova",
            "/t/disk.raw.gz",
            "/t/disk.QED",
            "/t/disk.avhdx",
        ] {
            assert_eq!(place(to, None), (DiskFormat::Raw, true), "{to}");
            assert_eq!(place(to, Some(DiskFormat::Qcow2)), (DiskFormat::Qcow2, false), "{to}");
        }
        for to in ["/t/disk", "/t/disk.img", "/t/disk.raw", "/t/web.snap1", "/t/disk.0"] {
            assert_eq!(place(to, None), (DiskFormat::Raw, false), "{to}");
        }
    }

    #[test]
    fn gaps_are_worth_more_over_a_network() {
        assert!(merge_gap("s3://bucket/x") > merge_gap("file:///x"));
    }
}
