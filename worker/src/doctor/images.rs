//! Reads real images as a backup would, and writes a file as a restore would.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};

use futures::future::join_all;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::durable::folder_of;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::{hex, random_bytes};
use tresor_worker_disk::sink::{self, SinkError};
use tresor_worker_disk::{nfs, qemu};
use tresor_worker_host::blocking::alone;
use tresor_worker_hypervisor::live::domain::{Domain, Medium};
use tresor_worker_hypervisor::live::hypervisor::Hypervisor;
use tresor_worker_hypervisor::live::{LiveConfig, define};

use super::{Check, Finding};

/// A host may have hundreds of VMs, and each costs a call to libvirt.
const MACHINES_MAX: usize = 64;
const IMAGES_MAX: usize = 8;

struct Image {
    path: PathBuf,
    is_qcow2: bool,
}

pub(super) fn nfs_cure() -> &'static str {
    match nfs::may_change_id() {
        false => "run `tresor setup --nfs`",
        true => {
            "with root_squash, give the directory and its images to QEMU's user; all users must be able to search the directories above"
        }
    }
}

/// QEMU reads the disks of a running VM for us. So a missing right would show only once a VM is off.
pub(super) async fn read_some(host: Option<&LiveConfig>) -> Vec<Finding> {
    let Some(hypervisor) = host.and_then(|host| host.hypervisor.as_deref()) else {
        return Vec::new();
    };
    let images = one_of_each_directory(hypervisor).await;
    let faults = Vec::from_iter(join_all(images.iter().map(read)).await.into_iter().flatten());
    match (&images[..], faults.is_empty()) {
        ([], _) => Vec::new(),
        ([only], true) => vec![Check::Images.ok(format!("it reads {}", only.path.display()))],
        (_, true) => vec![Check::Images.ok(format!("it reads {}", human::many(images.len(), "image")))],
        (_, false) => faults,
    }
}

/// Another check reports a libvirt that does not answer.
async fn one_of_each_directory(hypervisor: &dyn Hypervisor) -> Vec<Image> {
    let mut images = BTreeMap::new();
    for machine in hypervisor
        .machines()
        .await
        .unwrap_or_default()
        .into_iter()
        .take(MACHINES_MAX)
    {
        let domain = hypervisor
            .domain(machine)
            .await
            .ok()
            .and_then(|domain| Domain::of(&domain).ok());
        // A drill has unlinked its overlays.
        for disk in domain
            .filter(|_| !tresor_proto::drill::is_drill(machine))
            .into_iter()
            .flat_map(|domain| domain.disks)
        {
            let path = disk
                .image
                .filter(|path| disk.medium == Medium::Disk && path.starts_with('/'));
            if let Some(path) = path.map(PathBuf::from) {
                let is_qcow2 = disk.format == "qcow2";
                images
                    .entry(folder_of(&path).to_owned())
                    .or_insert(Image { path, is_qcow2 });
            }
        }
    }
    images.into_values().take(IMAGES_MAX).collect()
}

/// Takes no lock, so the image's VM can run or start meanwhile.
async fn read(image: &Image) -> Option<Finding> {
    let path = image.path.clone();
    let first_sector = move || {
        let read = nfs::open(&path).and_then(|mut file| file.read(&mut [0; 512]));
        (read, nfs::is_on_nfs(&path))
    };
    let (read, is_on_nfs) = alone(first_sector).await.unwrap_or_else(|error| (Err(error), false));
    let message = |why: String| format!("it cannot read {}: {why}", image.path.display());
    match read.map_err(|error| error.kind()) {
        // That VM cannot start either, which is no fault of this service.
        Err(kind @ io::ErrorKind::NotFound) => Some(Check::Images.warning(
            message(kind.to_string()),
            "mount its file system, or correct the VM's definition",
        )),
        Err(kind @ io::ErrorKind::PermissionDenied) if is_on_nfs => {
            Some(Check::Images.failed(message(kind.to_string()), nfs_cure()))
        }
        Err(kind) => Some(Check::Images.failed(
            message(kind.to_string()),
            "check its storage, and that no drop-in takes away the unit's rights",
        )),
        Ok(_) if !image.is_qcow2 => None,
        // The header of a running VM's image may change during the read, so this only warns.
        Ok(_) => {
            let error = qemu::contents(&image.path).await.err()?;
            Some(Check::Images.warning(
                message(chain(&error)),
                "check the image with `qemu-img check` while its VM is off",
            ))
        }
    }
}

/// Creates a directory, and in it a file that is locked, synced and renamed. Removes both again.
pub(super) fn write_like_a_restore(directory: &Path) -> io::Result<()> {
    let probe = directory.join(format!(".tresor-doctor-{}", hex(&random_bytes::<4>())));
    let written = define::make_folder(&probe)
        .and_then(|()| sink::make_file(&probe.join("disk.raw"), |mut file| file.write_all(&[1; 4096])));
    let _ = nfs::remove_dir_all(&probe);
    written.map_err(|error| match error {
        SinkError::Denied { .. } => io::ErrorKind::PermissionDenied.into(),
        SinkError::ReadOnly { .. } => io::ErrorKind::ReadOnlyFilesystem.into(),
        SinkError::Full { .. } => io::ErrorKind::StorageFull.into(),
        SinkError::Missing(_) | SinkError::NoFolder(_) => io::ErrorKind::NotFound.into(),
        other => io::Error::other(other),
    })
}
