//! Maps a VM's directories and storage pools to those of this site.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use tresor_proto::stored_texts::StoragePlace;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::VaultReader;
use tresor_worker_hypervisor::live::devices::Arrival;
use tresor_worker_hypervisor::live::domain::{self, Domain};
use tresor_worker_hypervisor::live::host_resources::{Pool, PoolKind};
use tresor_worker_hypervisor::live::volumes::{self, RecordedVolume};

use crate::{Result, SiteHost, Vm};

/// Marks the directories and volumes that failovers create.
const MARK: &str = ".tresor-";

pub(crate) fn is_ours(folder: &Path) -> bool {
    folder
        .file_name()
        .is_some_and(|name| name.to_string_lossy().contains(MARK))
}

/// The mapping of a disk: that of its longest directory, or else that of its pool.
fn mapped<'a>(disk: &RecordedVolume, storage: &'a BTreeMap<String, String>) -> Option<StoragePlace<'a>> {
    let by_directory = storage
        .iter()
        .rfind(|(from, _)| Path::new(&disk.path).starts_with(from));
    let by_pool = || storage.get_key_value(&StoragePlace::Pool(&disk.pool).text());
    by_directory.or_else(by_pool).map(|(_, to)| StoragePlace::of(to))
}

/// The directory that an image has at both sites if no mapping names another.
fn own_root(image: &Path) -> Option<&Path> {
    image.ancestors().skip(1).find(|folder| !is_ours(folder))
}

fn takes_files(folder: &Path) -> bool {
    folder.is_absolute() && !folder.starts_with("/dev")
}

fn plain(name: &str) -> String {
    name.chars()
        .take(24)
        .map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })
        .collect()
}

/// Where a disk goes on this host.
#[derive(Debug, Default)]
pub(crate) struct Target {
    /// The directory for its image. A disk in a pool has an image only while it streams.
    pub(crate) root: PathBuf,
    /// The pool for the volume of its replica.
    pub(crate) pool: Option<Pool>,
    /// It was a block device or a network disk.
    pub(crate) was_volume: bool,
    /// A mapping names `root`.
    pub(crate) is_mapped: bool,
    /// The id of its device at the other site, if other hosts could see that.
    pub(crate) original_id: String,
    /// Why its mapping does not work.
    pub(crate) problem: Option<String>,
}

/// Chooses the target of a disk whose definition names `image`. Pure.
fn target(
    image: &str,
    disk: &RecordedVolume,
    storage: &BTreeMap<String, String>,
    pools: &[Pool],
    otherwise: &Path,
) -> Target {
    let mut target = Target {
        root: otherwise.to_owned(),
        was_volume: !takes_files(Path::new(&disk.path)) && domain::volume(&disk.path).is_none(),
        original_id: disk.id.clone(),
        ..Target::default()
    };
    let place = mapped(disk, storage);
    let root = match place {
        None => own_root(Path::new(image)),
        Some(StoragePlace::Directory(folder)) => Some(Path::new(folder)),
        Some(StoragePlace::Pool(name)) => {
            let pool = pools.iter().find(|pool| pool.name == name);
            target.problem = match pool {
                None => Some(format!("libvirt has no storage pool {name}")),
                Some(pool) if !pool.is_active => Some(format!("storage pool {name} is not active")),
                Some(pool) if pool.kind == PoolKind::Fixed => {
                    Some(format!("Tresor cannot create volumes in storage pool {name}"))
                }
                Some(_) => None,
            };
            target.pool = pool
                .filter(|pool| matches!(pool.kind, PoolKind::Devices | PoolKind::Rbd))
                .cloned();
            pool.filter(|pool| pool.kind == PoolKind::Directory)
                .map(|pool| Path::new(&pool.path))
        }
    };
    if let Some(root) = root.filter(|root| takes_files(root)) {
        (target.root, target.is_mapped) = (root.to_owned(), place.is_some());
    }
    target
}

/// The targets of a point's disks.
#[derive(Debug)]
pub(crate) struct Layout(BTreeMap<String, Target>);

impl Layout {
    pub(crate) fn of(&self, disk: &str) -> &Target {
        &self.0[disk]
    }

    /// ◆ Each run and each replica has its own `id`, so a new image never meets the disks of an earlier copy.
    pub(crate) fn new_image(&self, vm: &Vm, disk: &str, id: u64) -> PathBuf {
        self.image(vm, disk, &suffix(vm, id))
    }

    /// The image of a run that has no id yet.
    pub(crate) fn future_image(&self, vm: &Vm, disk: &str) -> PathBuf {
        self.image(vm, disk, &format!("{MARK}*"))
    }

    fn image(&self, vm: &Vm, disk: &str, suffix: &str) -> PathBuf {
        self.of(disk)
            .root
            .join(format!("{}{suffix}/{}.qcow2", plain(&vm.name), plain(disk)))
    }
}

fn suffix(vm: &Vm, id: u64) -> String {
    format!("{MARK}{:08x}", id as u32 ^ u128::from_be_bytes(vm.item.0) as u32)
}

/// The name of a replica's volume. A disk that has grown gets a new one.
pub(crate) fn new_volume(vm: &Vm, (disk, size): (&str, u64), id: u64) -> String {
    format!(
        "{}-{}{}",
        plain(&vm.name),
        plain(disk),
        suffix(vm, id ^ (size >> 9).wrapping_mul(0x9e37_79b9) >> 8)
    )
}

impl SiteHost<'_> {
    /// The directory for the disks that have none of their own.
    pub(crate) fn default_root(&self) -> PathBuf {
        self.config.host.folders.with_file_name("images")
    }

    /// ◆ Each attempt of a start must find the same images. So an error of libvirt fails this, and never chooses another directory.
    pub(crate) async fn layout(
        &self,
        reader: &VaultReader,
        point: &Manifest,
        domain: Option<&Domain>,
    ) -> Result<Layout> {
        let (storage, recorded) = (&self.work.storage, volumes::recorded(reader, point).await?);
        let pools = match storage
            .values()
            .any(|to| matches!(StoragePlace::of(to), StoragePlace::Pool(_)))
        {
            true => self.config.hypervisor.pools().await?,
            false => Vec::new(),
        };
        let of_disk = |name: &String| {
            let defined = domain.and_then(|domain| domain.disk(name));
            let image = defined.and_then(|disk| disk.image.as_deref()).unwrap_or_default();
            let known = recorded.iter().find(|disk| disk.target == *name).cloned();
            let disk = known.unwrap_or_else(|| RecordedVolume {
                pool: domain::volume(image).unwrap_or_default().0.to_owned(),
                path: image.to_owned(),
                ..RecordedVolume::default()
            });
            let mut target = target(image, &disk, storage, &pools, &self.default_root());
            if Arrival::of(self.work, point.lineage.term).is_local {
                target.original_id.clear();
            }
            // The node of a device need not be in `/dev`.
            target.was_volume |= defined.is_some_and(|disk| !disk.is_file) && Path::new(image).is_absolute();
            // A volume has no LUKS header of ours, and the disk must not lose its encryption.
            target.pool.take_if(|_| defined.is_some_and(|disk| disk.is_encrypted));
            (name.clone(), target)
        };
        Ok(Layout(point.disks.iter().map(|disk| of_disk(&disk.name)).collect()))
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_worker_hypervisor::live::xml::Element;

    use super::*;

    fn place(image: &str, (pool, path): (&str, &str)) -> Target {
        let pairs = [
            ("/a", "/b"),
            ("/a/ssd", "/fast"),
            ("/dev/vg1", "/flat"),
            ("/c", "/dev/vg1"),
            ("pool:vg0", "pool:ceph"),
            ("pool:iscsi", "pool:files"),
            ("pool:old", "pool:none"),
        ];
        let pools = [
            "<pool type='rbd'><name>ceph</name><source><name>vms</name></source></pool>",
            "<pool type='dir'><name>files</name><target><path>/files</path></target></pool>",
        ];
        let disk = RecordedVolume {
            pool: pool.into(),
            path: if path.is_empty() { image } else { path }.into(),
            ..RecordedVolume::default()
        };
        let storage = pairs.map(|(from, to)| (from.to_owned(), to.to_owned())).into();
        let pools = pools.map(|pool| Pool::of(&Element::parse(pool).unwrap(), true));
        target(image, &disk, &storage, &pools, Path::new("/default"))
    }

    #[test]
    fn a_disk_goes_to_its_longest_mapping_or_keeps_its_directory() {
        for (image, root) in [
            ("/a/db.qcow2", "/b"),
            ("/a/ssd/db/vda.qcow2", "/fast"),
            ("/a/ssd2/db.qcow2", "/b"),
            ("/ab/db.qcow2", "/ab"),
            ("/srv/db.tresor-0000002a/vda.qcow2", "/srv"),
            ("/c/db.qcow2", "/default"),
            ("/dev/vg1/db", "/flat"),
            ("/dev/vg2/db", "/default"),
            ("rbd:vms/db", "/default"),
        ] {
            assert_eq!(place(image, ("", "")).root, Path::new(root), "{image}");
        }
    }

    #[test]
    fn a_disk_in_a_pool_follows_the_mapping_of_its_directory_or_of_its_pool() {
        let file = place("volume:default/db", ("default", "/a/db"));
        assert!(file.root == Path::new("/b") && !file.was_volume);
        let device = place("/dev/vg0/db", ("vg0", ""));
        assert!(device.was_volume && !device.is_mapped && device.pool.unwrap().name == "ceph");
        let lun = place("volume:iscsi/unit:0:0:1", ("iscsi", "/dev/disk/by-path/lun"));
        assert!(lun.was_volume && lun.is_mapped && lun.root == Path::new("/files"));
        assert_eq!(
            place("/dev/old/db", ("old", "")).problem.unwrap(),
            "libvirt has no storage pool none"
        );
    }
}
