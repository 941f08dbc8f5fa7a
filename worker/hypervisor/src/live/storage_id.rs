//! Identifies the storage of a VM's disks, so that two hosts can prove that they share it.
//!
//! ◆ A copy must never get the id of its original. Paths, contents and the UUIDs of local volumes prove nothing, because clones have them, too.
//! Shared storage without a proof only costs the operator a command.

use std::collections::BTreeSet;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use rustix::fs::{major, minor};
use tresor_worker_host::blocking::lock;

use super::bitmap_cleanup;
use super::domain::Domain;
use super::hypervisor::Hypervisor;
use super::plan::left_out;
use super::xml::Element;

/// How long a file system may take to describe an image.
const TIMEOUT: Duration = Duration::from_secs(5);
/// File systems whose inode numbers come from a server that the mount names.
const NETWORK_FILE_SYSTEMS: [&str; 6] = ["nfs", "nfs4", "ceph", "fuse.glusterfs", "lustre", "cifs"];
/// The kinds of WWID that are unique in the world.
const UNIQUE_WWIDS: [&str; 3] = ["naa.", "eui.", "uuid."];

/// Images whose file system has not answered in time. Each blocks one thread, and gets no second one.
static HUNG: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// The id of all disks that a backup reads. `None` if one of them has no identity.
pub(super) async fn of(hypervisor: &dyn Hypervisor, definition: &Element, domain: &Domain) -> Option<[u8; 16]> {
    let mut disks = BTreeSet::new();
    for (disk, element) in domain.disks.iter().zip(definition.child("devices")?.children("disk")) {
        if left_out(disk).is_some() {
            continue;
        }
        let identity = match element.attribute("type") {
            Some("network") => of_network_disk(element.child("source")?)?,
            _ => of_path_in_time(bitmap_cleanup::file(hypervisor, disk).await.ok()?).await?,
        };
        disks.insert(format!("{} {identity}\n", disk.target));
    }
    disks.first()?;
    let hash = blake3::derive_key("tresor 2026 storage of a VM", String::from_iter(disks).as_bytes());
    hash.first_chunk().copied()
}

pub(super) fn of_network_disk(source: &Element) -> Option<String> {
    let server = |host: &Element| {
        let name = host.attribute("name").filter(|name| !is_loopback(name))?;
        Some(format!("{name}:{} ", host.attribute("port").unwrap_or_default()))
    };
    let servers: BTreeSet<String> = source.children("host").map(server).collect::<Option<_>>()?;
    servers.first()?;
    let name = source.attribute("name").unwrap_or_default();
    Some(format!(
        "{} {}{name}",
        source.attribute("protocol")?,
        String::from_iter(servers)
    ))
}

fn is_loopback(server: &str) -> bool {
    let server = server.trim_start_matches(['/', '[']);
    ["localhost", "127.", "::1"]
        .iter()
        .any(|start| server.starts_with(start))
}

/// A hung mount must block neither the discovery of other VMs nor the runtime's pool of threads.
async fn of_path_in_time(path: PathBuf) -> Option<String> {
    if lock(&HUNG).contains(&path) {
        return None;
    }
    let (sender, mut receiver) = tokio::sync::oneshot::channel();
    let image = path.clone();
    std::thread::Builder::new()
        .spawn(move || sender.send(of_path(&image)))
        .ok()?;
    if let Ok(identity) = tokio::time::timeout(TIMEOUT, &mut receiver).await {
        return identity.ok()?;
    }
    lock(&HUNG).insert(path.clone());
    tokio::spawn(async move {
        let _ = receiver.await;
        lock(&HUNG).remove(&path);
    });
    None
}

fn of_path(path: &Path) -> Option<String> {
    let metadata = path.metadata().ok()?;
    let (device, inode) = match metadata.file_type().is_block_device() {
        true => (metadata.rdev(), 0),
        false => (metadata.dev(), metadata.ino()),
    };
    let device = format!("{}:{}", major(device), minor(device));
    let volume = of_block_device(&Path::new("/sys/dev/block").join(&device))
        .or_else(|| of_network_mount(&read(Path::new("/proc/self/mountinfo"))?, &device))
        // Under one kernel, the device's number is proof enough.
        .or_else(|| {
            Some(format!(
                "{} {device}",
                read(Path::new("/proc/sys/kernel/random/boot_id"))?
            ))
        })?;
    Some(format!("{volume} {inode}"))
}

/// The type and source of the network file system that has this device number (proc_pid_mountinfo(5)).
fn of_network_mount(mountinfo: &str, device: &str) -> Option<String> {
    let line = mountinfo.lines().find(|line| line.split(' ').nth(2) == Some(device))?;
    let mut fields = line.split_once(" - ")?.1.split(' ');
    let (kind, source) = (fields.next()?, fields.next()?);
    (NETWORK_FILE_SYSTEMS.contains(&kind) && !is_loopback(source)).then(|| format!("{kind} {source}"))
}

/// The WWIDs of the disks below a device, with the layers above them. `device` is its directory in sysfs.
fn of_block_device(device: &Path) -> Option<String> {
    if let Some(partition) = read(&device.join("partition")) {
        return Some(format!("{} part {partition}", of_block_device(&device.join(".."))?));
    }
    if let Some(uuid) = read(&device.join("dm/uuid")) {
        let below = device.join("slaves").read_dir().ok()?;
        // The paths of a multipath device have one WWID, however many a host has.
        let below: BTreeSet<String> = below
            .map(|entry| of_block_device(&entry.ok()?.path()))
            .collect::<Option<_>>()?;
        below.first()?;
        return Some(format!("{uuid} on {}", Vec::from_iter(below).join(" and ")));
    }
    let wwid = read(&device.join("wwid")).or_else(|| read(&device.join("device/wwid")))?;
    UNIQUE_WWIDS.iter().any(|kind| wwid.starts_with(kind)).then_some(wwid)
}

/// The id of a block device that outlasts a reboot, and whether it is unique among hosts.
pub(super) fn of_volume(device: &Path) -> Option<(String, bool)> {
    let unique = of_block_device(device);
    // The disks below a logical volume change with `pvmove` or a snapshot.
    if let Some(id) = read(&device.join("dm/uuid")).or(unique.clone()) {
        return Some((id, unique.is_some()));
    }
    if let Some(partition) = read(&device.join("partition")) {
        let (disk, _) = of_volume(&device.join(".."))?;
        return Some((format!("{disk} part {partition}"), false));
    }
    let names = ["wwid", "device/wwid", "serial", "loop/backing_file"];
    Some((names.iter().find_map(|name| read(&device.join(name)))?, false))
}

pub(super) fn read(path: &Path) -> Option<String> {
    let text = std::fs::read_to_string(path).ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn a_link_has_the_identity_of_its_image_and_a_copy_has_another() {
        let directory = tempfile::tempdir().unwrap();
        let [image, link, copy] = ["image", "link", "copy"].map(|name| directory.path().join(name));
        std::fs::write(&image, "disk").unwrap();
        std::os::unix::fs::symlink(&image, &link).unwrap();
        std::fs::copy(&image, &copy).unwrap();
        assert_eq!(of_path(&image).unwrap(), of_path(&link).unwrap());
        assert_ne!(of_path(&image).unwrap(), of_path(&copy).unwrap());
    }

    #[test]
    fn only_a_server_that_means_the_same_on_every_host_is_a_proof() {
        let mounts = "30 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n\
                      41 30 0:52 / /vms rw shared:7 - nfs4 filer:/vms rw,vers=4.2\n\
                      42 30 0:53 / /own rw - nfs4 localhost:/vms rw,vers=4.2";
        assert_eq!(of_network_mount(mounts, "0:52").unwrap(), "nfs4 filer:/vms");
        assert_eq!(of_network_mount(mounts, "0:53"), None);
        assert_eq!(of_network_mount(mounts, "8:1"), None);

        let disk = |hosts: &str| {
            let source = format!("<source protocol='rbd' name='vms/web'>{hosts}</source>");
            of_network_disk(&Element::parse(&source).unwrap())
        };
        assert_eq!(
            disk("<host name='a'/><host name='b'/>").unwrap(),
            disk("<host name='b'/><host name='a'/>").unwrap()
        );
        assert_ne!(disk("<host name='a'/>"), disk("<host name='b'/>"));
        for hosts in ["", "<host name='127.0.0.1'/>", "<host transport='unix' socket='/s'/>"] {
            assert_eq!(disk(hosts), None, "{hosts}");
        }
    }

    #[test]
    fn a_logical_volume_is_shared_only_on_the_same_disks() {
        let volume = |wwids: &[&str]| {
            let sysfs = tempfile::tempdir().unwrap();
            let disks = wwids
                .iter()
                .enumerate()
                .map(|(at, wwid)| (format!("slaves/sd{at}/device/wwid"), *wwid));
            for (name, text) in disks.chain([(String::from("dm/uuid"), "LVM-abc")]) {
                let path = sysfs.path().join(name);
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, text).unwrap();
            }
            of_block_device(sysfs.path())
        };
        assert_eq!(volume(&["naa.61"]).unwrap(), volume(&["naa.61", "naa.61"]).unwrap());
        assert_ne!(volume(&["naa.61"]), volume(&["naa.62"]));
        assert_eq!(volume(&["t10.ATA QEMU HARDDISK QM00001"]), None);
    }
}
