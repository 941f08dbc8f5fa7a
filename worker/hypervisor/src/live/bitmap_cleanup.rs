//! Finds and removes our bitmaps, and the checkpoints that earlier versions made. Nothing without our name is touched.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde_json::json;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::{ItemId, MachineId, PointId};
use tresor_worker_disk::qemu::Qcow2Metadata;
use tresor_worker_disk::source::{DiskFormat, SourceError};
use tresor_worker_disk::{qemu, source};
use tresor_worker_host::blocking::blocking;

use super::bitmaps::{self, Bitmaps};
use super::domain::{Domain, DomainDisk, volume};
use super::hypervisor::{Hypervisor, HypervisorError, VmRunState};
use super::plan::left_out;
use super::{LiveError, name};

/// Maximum depth to which a backing chain is followed.
const CHAIN_MAX: usize = 64;
/// File systems that only one host can mount, by their numbers in statfs(2): ext2 to ext4, XFS, Btrfs, ZFS, tmpfs and overlayfs.
const LOCAL: [u32; 6] = [0xef53, 0x5846_5342, 0x9123_683e, 0x2fc1_2fc1, 0x0102_1994, 0x794c_7630];

/// Selects the bitmaps to remove.
#[derive(Debug, Clone, Copy)]
pub enum BitmapSelector<'a> {
    All,
    /// Those of an item, except that of one point.
    ///
    /// ◆ The kept point is the one that the lease names. If a commit's outcome is unknown, both bitmaps stay until the next lease settles it.
    OfItem(ItemId, Option<PointId>),
    /// Those of these points of an item.
    OfPoints(ItemId, &'a [PointId]),
}

impl BitmapSelector<'_> {
    fn has(self, bitmap: &str) -> bool {
        name::parse_bitmap(bitmap).is_some_and(|(item, point)| match self {
            Self::All => true,
            Self::OfItem(of, kept) => item == of && Some(point) != kept,
            Self::OfPoints(of, points) => item == of && points.contains(&point),
        })
    }
}

/// The result of a cleanup.
#[derive(Debug, Default, Serialize)]
pub struct Cleanup {
    pub removed: Vec<String>,
    /// What may be left, and why.
    pub failed: Vec<String>,
}

impl Cleanup {
    fn note(&mut self, what: String, done: Result<(), impl std::error::Error + 'static>) {
        match done {
            Ok(()) => self.removed.push(what),
            Err(error) => self.failed.push(format!("{what}: {}", chain(&error))),
        }
    }

    /// Removes bitmaps from a machine, and all our checkpoints: no backup needs those. A failure does not stop the rest.
    pub async fn machine(
        &mut self,
        hypervisor: &dyn Hypervisor,
        bitmaps: Bitmaps,
        machine: MachineId,
        which: BitmapSelector<'_>,
    ) {
        if let Err(error) = self.try_machine(hypervisor, bitmaps, machine, which).await {
            self.failed.push(chain(&error));
        }
    }

    /// Removes all our bitmaps and checkpoints from every VM of a host.
    #[doc(hidden)]
    pub async fn host(&mut self, hypervisor: &dyn Hypervisor) -> Result<(), HypervisorError> {
        for machine in hypervisor.machines().await? {
            let domain = hypervisor
                .domain(machine)
                .await
                .ok()
                .and_then(|xml| Domain::of(&xml).ok());
            let name = domain.map_or_else(|| machine.to_string(), |domain| domain.name);
            // Asking QEMU would taint VMs that nobody has backed up. An untainted VM has only the bitmaps that its images list.
            let bitmaps = match hypervisor.is_tainted(machine).await {
                Ok(false) if !has_image_bitmap(hypervisor, machine).await => Bitmaps::Off,
                _ => Bitmaps::Auto,
            };
            let mut one = Self::default();
            one.machine(hypervisor, bitmaps, machine, BitmapSelector::All).await;
            self.removed
                .extend(one.removed.iter().map(|what| format!("{what} (VM {name})")));
            self.failed
                .extend(one.failed.iter().map(|why| format!("VM {name}: {why}")));
        }
        Ok(())
    }

    async fn try_machine(
        &mut self,
        hypervisor: &dyn Hypervisor,
        bitmaps: Bitmaps,
        machine: MachineId,
        which: BitmapSelector<'_>,
    ) -> Result<(), LiveError> {
        let checkpoints = self.checkpoints(hypervisor, machine).await?;
        let domain = Domain::of(&hypervisor.domain(machine).await?)?;
        if hypervisor.state(machine).await? == VmRunState::Off {
            for disk in qcow2_disks(&domain) {
                self.image(&file(hypervisor, disk).await?, which).await;
            }
        } else if bitmaps == Bitmaps::Off && hypervisor.qmp().is_none() {
            // Only QEMU knows which disk has which bitmap, and with CBT off it must not be queried.
            let names = in_images(&domain).await.into_iter().chain(checkpoints);
            let names: BTreeSet<String> = names.filter(|name| which.has(name)).collect();
            for name in names {
                for disk in qcow2_disks(&domain) {
                    let removed = hypervisor.remove_bitmap(machine, &disk.target, &name).await;
                    self.removed
                        .extend(removed.ok().map(|()| format!("bitmap {name} of {}", disk.target)));
                }
            }
        } else {
            self.running(hypervisor, &domain, which).await?;
        }
        Ok(())
    }

    /// Removes our checkpoints from libvirt's list, and returns their names. Their bitmaps stay.
    pub(super) async fn checkpoints(
        &mut self,
        hypervisor: &dyn Hypervisor,
        machine: MachineId,
    ) -> Result<Vec<String>, HypervisorError> {
        let mut names = hypervisor.checkpoints(machine).await?;
        names.retain(|name| BitmapSelector::All.has(name));
        for name in &names {
            self.note(format!("checkpoint {name}"), hypervisor.forget(machine, name).await);
        }
        Ok(names)
    }

    async fn running(
        &mut self,
        hypervisor: &dyn Hypervisor,
        domain: &Domain,
        which: BitmapSelector<'_>,
    ) -> Result<(), LiveError> {
        let machine = domain.machine;
        let nodes = bitmaps::nodes(hypervisor, machine).await?;
        // QEMU cannot change a read-only backing image. libvirt can, and removes the bitmap from all images of the disk.
        let mut in_backing = BTreeSet::new();
        let chosen: Vec<_> = nodes.bitmaps().filter(|(_, name, _)| which.has(name)).collect();
        for (node, name, bitmap) in chosen {
            let found = domain
                .disks
                .iter()
                .find_map(|disk| Some((&disk.target, nodes.layers(disk).position(|layer| layer == node)?)));
            match found {
                Some((target, 1..)) if bitmap.is_persistent => drop(in_backing.insert((target, name))),
                found => {
                    let arguments = json!({ "node": node, "name": name });
                    let removed = hypervisor
                        .monitor(machine, "block-dirty-bitmap-remove", arguments)
                        .await;
                    let place = found.map_or(node, |(target, _)| target);
                    self.note(format!("bitmap {name} of {place}"), removed.map(drop));
                }
            }
        }
        for (target, name) in in_backing {
            let removed = hypervisor.remove_bitmap(machine, target, name).await;
            self.note(format!("bitmap {name} below {target}"), removed);
        }
        Ok(())
    }

    /// Removes bitmaps from a qcow2 image that no machine uses, and from its backing images.
    pub async fn image(&mut self, image: &Path, which: BitmapSelector<'_>) {
        // The bitmaps of a running QEMU are not in the file yet.
        let path = image.to_owned();
        let examined = blocking(move || source::examine(&path, DiskFormat::Qcow2, false, true).map(drop)).await;
        if let Err(error @ SourceError::InUse { .. }) = examined {
            return self.failed.push(format!("{error}; name its VM with --machine"));
        }
        let mut next = Some(image.to_owned());
        for _ in 0..CHAIN_MAX {
            let Some(image) = next.take() else { return };
            match qemu::contents(&image).await {
                Ok(contents) => {
                    self.bitmaps_of(&image, &contents, which).await;
                    next = contents.backing;
                }
                Err(error) => self.failed.push(format!("{}: {}", image.display(), chain(&error))),
            }
        }
    }

    /// Removes the bitmaps that would make QEMU refuse a revert or resize. Our libvirt hook calls this before a VM starts and after it stops.
    ///
    /// It must not ask libvirt, which waits for the hook.
    pub async fn obstacles(&mut self, domain: &Domain) {
        for image in qcow2_files(domain) {
            let contents = qemu::contents(&image).await.unwrap_or_default();
            if contents.has_snapshots || contents.is_in_use {
                self.bitmaps_of(&image, &contents, BitmapSelector::All).await;
            }
        }
    }

    /// ◆ QEMU flags the bitmaps of an open image as in use, and a crash leaves that flag. Its locks tell the two apart only within one host.
    /// On shared storage the VM may run elsewhere, as during a migration, and a write would corrupt its image.
    async fn bitmaps_of(&mut self, image: &Path, contents: &Qcow2Metadata, which: BitmapSelector<'_>) {
        let is_local = is_local(image);
        let chosen: Vec<&String> = contents.bitmaps.iter().filter(|name| which.has(name)).collect();
        for name in chosen {
            let what = format!("bitmap {name} in {}", image.display());
            if contents.is_in_use && !is_local {
                let remedy = "if none does, run `qemu-img bitmap --remove IMAGE BITMAP`";
                self.failed
                    .push(format!("{what}: another host may use the image; {remedy}"));
            } else {
                self.note(what, qemu::remove_bitmap(image, name).await);
            }
        }
    }

    /// Logs the failures. The next backup tries again.
    pub(super) fn log(self, machine: MachineId) {
        for why in self.failed {
            tracing::warn!(%machine, why, "could not remove a bitmap that no backup needs; `tresor worker clean` removes it");
        }
    }
}

/// Whether an image is a file that no other host can use.
pub(super) fn is_local(image: &Path) -> bool {
    image.is_file() && rustix::fs::statfs(image).is_ok_and(|found| LOCAL.contains(&(found.f_type as u32)))
}

/// Removes bitmaps that no backup needs any more, and logs what is left.
pub(super) async fn tidy(hypervisor: &dyn Hypervisor, bitmaps: Bitmaps, machine: MachineId, which: BitmapSelector<'_>) {
    let mut cleanup = Cleanup::default();
    cleanup.machine(hypervisor, bitmaps, machine, which).await;
    cleanup.log(machine);
}

/// The bitmaps in a VM's top images as of their last close. An image that only QEMU may read, which is common, yields none.
pub(super) async fn in_images(domain: &Domain) -> Vec<String> {
    let mut found = Vec::new();
    for image in qcow2_files(domain) {
        found.extend(qemu::contents(&image).await.unwrap_or_default().bitmaps);
    }
    found
}

/// Whether a VM's images list one of our bitmaps, or cannot be asked.
async fn has_image_bitmap(hypervisor: &dyn Hypervisor, machine: MachineId) -> bool {
    let Some(domain) = hypervisor
        .domain(machine)
        .await
        .ok()
        .and_then(|xml| Domain::of(&xml).ok())
    else {
        return true;
    };
    qcow2_files(&domain).len() < qcow2_disks(&domain).len()
        || in_images(&domain)
            .await
            .iter()
            .any(|name| BitmapSelector::All.has(name))
}

fn qcow2_disks(domain: &Domain) -> Vec<&DomainDisk> {
    let disks = domain.disks.iter();
    disks
        .filter(|disk| left_out(disk).is_none() && disk.format == "qcow2")
        .collect()
}

fn qcow2_files(domain: &Domain) -> Vec<PathBuf> {
    let images = qcow2_disks(domain)
        .into_iter()
        .filter_map(|disk| disk.image.as_deref().map(PathBuf::from));
    images.filter(|image| image.is_absolute()).collect()
}

/// The local path of a disk's image, or its name if it is remote.
pub(super) async fn file(hypervisor: &dyn Hypervisor, disk: &DomainDisk) -> Result<PathBuf, HypervisorError> {
    resolve(hypervisor, disk.image.as_deref().unwrap_or_default()).await
}

/// The same for any image of a definition.
pub async fn resolve(hypervisor: &dyn Hypervisor, image: &str) -> Result<PathBuf, HypervisorError> {
    match volume(image) {
        Some((pool, volume)) => hypervisor.volume(pool, volume).await,
        None => Ok(PathBuf::from(image)),
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::live::domain::tests::RUNNING;

    const ITEM: ItemId = ItemId([1; 16]);
    const POINT: PointId = PointId([2; 16]);

    fn qemu_img(words: &str, folder: &Path) {
        let ran = Command::new("qemu-img")
            .args(words.split(' '))
            .current_dir(folder)
            .status();
        assert!(ran.unwrap().success(), "{words}");
    }

    async fn bitmaps(image: &Path) -> Vec<String> {
        qemu::contents(image).await.unwrap().bitmaps
    }

    #[test]
    fn only_the_chosen_bitmaps_of_ours_go() {
        let other = PointId([3; 16]);
        let names = [
            name::bitmap(ITEM, other),
            name::bitmap(ITEM, POINT),
            name::bitmap(ItemId([9; 16]), POINT),
            String::from("virtnbdbackup.0"),
        ];
        for (which, go) in [
            (BitmapSelector::All, [true, true, true, false]),
            (BitmapSelector::OfItem(ITEM, None), [true, true, false, false]),
            (BitmapSelector::OfItem(ITEM, Some(POINT)), [true, false, false, false]),
            (BitmapSelector::OfPoints(ITEM, &[POINT]), [false, true, false, false]),
        ] {
            assert_eq!(names.each_ref().map(|name| which.has(name)), go, "{which:?}");
        }
    }

    #[tokio::test]
    async fn the_hook_clears_an_image_with_snapshots_and_a_person_clears_its_whole_chain() {
        let folder = tempfile::tempdir().unwrap();
        let (top, base) = (folder.path().join("a,b"), folder.path().join("base"));
        let ours = name::bitmap(ITEM, POINT);
        for words in [
            "create -q -f qcow2 base 1M",
            "create -q -f qcow2 -F qcow2 -b base a,b",
            &format!("bitmap --add base {ours}"),
            &format!("bitmap --add a,b {ours}"),
            "bitmap --add a,b theirs",
        ] {
            qemu_img(words, folder.path());
        }
        let mut domain = Domain::parse(&RUNNING.replace("/vm/web.snap1", top.to_str().unwrap())).unwrap();
        domain.disks.truncate(1);
        let mut cleanup = Cleanup::default();
        cleanup.obstacles(&domain).await;
        assert_eq!(bitmaps(&top).await.len(), 2, "nothing can be reverted");
        qemu_img("snapshot -c one a,b", folder.path());
        cleanup.obstacles(&domain).await;
        assert_eq!(bitmaps(&top).await, ["theirs"]);
        assert_eq!(bitmaps(&base).await, [ours]);
        cleanup.image(&top, BitmapSelector::All).await;
        assert!(bitmaps(&base).await.is_empty());
        assert_eq!((cleanup.removed.len(), &cleanup.failed[..]), (2, &[][..]));
        assert_eq!(qemu::contents(&top).await.unwrap().backing, Some(base));
        cleanup.image(&folder.path().join("none"), BitmapSelector::All).await;
        assert_eq!(cleanup.failed.len(), 1);
    }
}
