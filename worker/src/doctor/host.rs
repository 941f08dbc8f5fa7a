//! The checks that need only this host: directories, tools, libvirt, scratch space, drills and file-level restore.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use futures::future::{BoxFuture, join_all};
use rustix::thread::CapabilitySet;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::{human, shell};
use tresor_worker_disk::nfs;
use tresor_worker_disk::qemu::tool;
use tresor_worker_drill::{DrillConfig, lab, probe};
use tresor_worker_host::blocking::alone;
use tresor_worker_hypervisor::live::hypervisor::Hypervisor;
use tresor_worker_hypervisor::live::{LiveConfig, LiveError, scratch_space};
use tresor_worker_mount::guest_files;
use tresor_worker_pipeline::{files, path_guard};

use super::{Check, Expectations, Finding, images};
use crate::agent::{AgentConfig, write_block};

const SET_UP_HYPERVISOR: &str = "run `tresor setup hypervisor`";

/// The checks of a guard or an export process.
pub fn of_helper(host: LiveConfig, expected: Expectations) -> BoxFuture<'static, Vec<Finding>> {
    Box::pin(async move {
        let checks = [
            Check::Libvirt.in_time(Box::pin(libvirt(Some(&host), &expected))),
            Check::Restores.in_time(Box::pin(restore_directories(&expected))),
        ];
        join_all(checks).await.concat()
    })
}

/// The checks of a worker, or of a standalone node.
pub(crate) async fn of_worker(config: &AgentConfig, expected: &Expectations) -> Vec<Finding> {
    let host = config.machines.as_ref();
    let checks = [
        Check::Stores.in_time(Box::pin(store_directories(expected))),
        Check::Disk.in_time(Box::pin(own_disk(&config.folder))),
        Check::Tools.in_time(Box::pin(async { vec![image_tools(expected)] })),
        Check::Libvirt.in_time(Box::pin(libvirt(host, expected))),
        Check::Images.in_time(Box::pin(images::read_some(host))),
        Check::Scratch.in_time(Box::pin(live_backups(host))),
        Check::Restores.in_time(Box::pin(restore_directories(expected))),
        Check::Scratch.in_time(Box::pin(all_writable(
            Check::Scratch,
            expected.scratch_directory.as_slice(),
            "--scratch-dir",
        ))),
        Check::Libvirt.in_time(Box::pin(closed_to_qemu(host, expected))),
        Check::Drills.in_time(Box::pin(drills(config.drills.as_ref(), expected))),
        Check::Drills.in_time(Box::pin(paused_vm(config.drills.as_ref(), expected))),
        Check::Files.in_time(Box::pin(file_level_restore())),
    ];
    join_all(checks).await.concat()
}

/// Writes a block, as the worker's disk condition does. `option` is that of `tresor setup` which grants such a directory.
pub(crate) async fn writable(check: Check, directory: &Path, option: Option<&str>) -> Finding {
    let (probed, name) = (directory.to_owned(), directory.display().to_string());
    let probe = move || match path_guard::check_mounted(&probed) {
        Err(unmounted) => Err(unmounted),
        Ok(()) if check == Check::Restores => Ok((images::write_like_a_restore(&probed), nfs::is_on_nfs(&probed))),
        Ok(()) => Ok((write_block(&probed), false)),
    };
    let (error, is_on_nfs) = match alone(probe).await {
        Ok(Ok((Ok(()), _))) => return check.ok(format!("it can write in {name}")),
        Ok(Ok((Err(error), is_on_nfs))) => (error, is_on_nfs),
        Ok(Err(unmounted)) => {
            return check.failed(
                format!("it cannot write in {name}: {unmounted}"),
                "mount it; the service resumes by itself",
            );
        }
        Err(error) => (error, false),
    };
    let word = shell::word(&name);
    let cure = match (error.kind(), option) {
        (io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded, _) => String::from("free space there"),
        (io::ErrorKind::NotFound, _) => String::from("mount or create the directory, and restart the service"),
        (io::ErrorKind::PermissionDenied, _) if is_on_nfs => images::nfs_cure().to_owned(),
        (io::ErrorKind::PermissionDenied, _) if check != Check::Restores => {
            String::from("let the service's user write there; on shared storage it needs the same uid on every host")
        }
        (io::ErrorKind::ReadOnlyFilesystem | io::ErrorKind::PermissionDenied, Some(option)) => {
            format!("check the mount, run `tresor setup {option} {word}`, and restart the service")
        }
        (io::ErrorKind::ReadOnlyFilesystem, None) => {
            format!("check the mount, and allow it with ReadWritePaths={word} in a drop-in of the unit")
        }
        _ => String::from("check the file system and its disk"),
    };
    check.failed(format!("it cannot write in {name}: {}", error.kind()), cure)
}

async fn all_writable(check: Check, directories: &[PathBuf], option: &str) -> Vec<Finding> {
    join_all(directories.iter().map(|path| writable(check, path, Some(option)))).await
}

async fn own_disk(folder: &Path) -> Vec<Finding> {
    vec![writable(Check::Disk, folder, None).await]
}

async fn store_directories(expected: &Expectations) -> Vec<Finding> {
    all_writable(Check::Stores, &expected.store_directories, "--store-dir").await
}

async fn restore_directories(expected: &Expectations) -> Vec<Finding> {
    all_writable(Check::Restores, &expected.restore_directories, "--restore-dir").await
}

fn image_tools(expected: &Expectations) -> Finding {
    let cure = "install qemu-utils; RHEL calls it qemu-img";
    match ["qemu-img", "qemu-nbd"]
        .into_iter()
        .find(|program| tool::find(program).is_none())
    {
        None => Check::Tools.ok("qemu-img and qemu-nbd are installed"),
        Some(program) if expected.libvirt => Check::Tools.failed(format!("{program} is missing"), cure),
        Some(program) => Check::Tools.warning(format!("{program} is missing, so qcow2 images do not work"), cure),
    }
}

/// Lists the VMs, as the worker's hypervisor condition does.
async fn libvirt(host: Option<&LiveConfig>, expected: &Expectations) -> Vec<Finding> {
    let Some(hypervisor) = host.and_then(|host| host.hypervisor.as_deref()) else {
        let unused = Check::Libvirt.failed("it does not use libvirt", SET_UP_HYPERVISOR);
        return Vec::from_iter(expected.libvirt.then_some(unused));
    };
    vec![match hypervisor.machines().await {
        Ok(machines) => Check::Libvirt.ok(format!("libvirt lists {}", human::many(machines.len(), "VM"))),
        Err(error) => Check::Libvirt.failed(
            chain(&error),
            format!("if `virsh list` works for root, {SET_UP_HYPERVISOR}; otherwise start libvirt"),
        ),
    }]
}

/// What the backup of a running VM needs besides a connection to libvirt.
async fn live_backups(host: Option<&LiveConfig>) -> Vec<Finding> {
    let Some((host, hypervisor)) = host.and_then(|host| Some((host, host.hypervisor.as_deref()?))) else {
        return Vec::new();
    };
    let failed = |check: Check, error: LiveError| check.failed(chain(&error), error.hint().unwrap_or_default());
    let access = match hypervisor.can_back_up().await {
        Ok(true) => socket_access(&host.folders),
        Ok(false) => failed(Check::Libvirt, LiveError::Unable),
        Err(error) => {
            let message = format!("live backups are not checked: {}", chain(&error));
            return vec![Check::Libvirt.failed(message, "`virsh domcapabilities` must work for the user tresor")];
        }
    };
    let space = scratch(host, hypervisor).await;
    vec![access, space.unwrap_or_else(|error| failed(Check::Scratch, error))]
}

/// QEMU's NBD sockets are open to its user and group. libvirt gives its directory of running VMs to both.
fn socket_access(folder: &Path) -> Finding {
    let owner = match folder.metadata() {
        Ok(owner) => owner,
        Err(error) => {
            let message = format!("could not find QEMU's group from {}: {error}", folder.display());
            return Check::Libvirt.warning(message, "back up a running VM to test the access");
        }
    };
    let mut groups = rustix::process::getgroups().unwrap_or_default();
    groups.push(rustix::process::getegid());
    let may_connect = groups.iter().any(|group| group.as_raw() == owner.gid())
        || rustix::process::geteuid().as_raw() == owner.uid()
        || rustix::thread::capabilities(None).is_ok_and(|own| own.effective.contains(CapabilitySet::DAC_OVERRIDE));
    match may_connect {
        true => Check::Libvirt.ok("libvirt supports live backups, and the service may use QEMU's sockets"),
        false => Check::Libvirt.failed(
            format!("it may not use QEMU's sockets, which belong to group {}", owner.gid()),
            SET_UP_HYPERVISOR,
        ),
    }
}

/// QEMU runs as another user, and must enter the directories of scratch files and restored disks. An ACL may allow more, so this only warns.
async fn closed_to_qemu(host: Option<&LiveConfig>, expected: &Expectations) -> Vec<Finding> {
    let Some(host) = host.filter(|host| host.hypervisor.is_some()) else {
        return Vec::new();
    };
    let directories = Vec::from_iter(host.scratch.iter().chain(&expected.restore_directories).cloned());
    let libvirt = host.folders.clone();
    let warning = move |directory: &PathBuf| {
        let qemu = libvirt.metadata().ok().filter(|qemu| qemu.uid() != 0)?;
        let is_closed = |found: std::fs::Metadata| {
            let bit = match (found.uid() == qemu.uid(), found.gid() == qemu.gid()) {
                (true, _) => 0o100,
                (false, true) => 0o010,
                (false, false) => 0o001,
            };
            found.mode() & bit == 0
        };
        let closed = directory
            .ancestors()
            .find(|above| above.metadata().is_ok_and(is_closed))?;
        Some(Check::Libvirt.warning(
            format!("QEMU's user may not reach the files in {}", directory.display()),
            format!("run `chmod a+x {}`", closed.display()),
        ))
    };
    alone(move || directories.iter().filter_map(warning).collect())
        .await
        .unwrap_or_default()
}

/// Applies a backup's own rule to the largest VM.
async fn scratch(host: &LiveConfig, hypervisor: &dyn Hypervisor) -> Result<Finding, LiveError> {
    let folder = host.scratch.clone().unwrap_or_else(|| host.folders.clone());
    let measured = folder.clone();
    let free = alone(move || files::free(&measured)).await.flatten();
    let free = free.map_err(|source| LiveError::Scratch {
        folder: folder.clone(),
        source,
    })?;
    let mut largest = 0;
    for machine in hypervisor.machines().await? {
        // A VM may have been removed meanwhile.
        largest = largest.max(hypervisor.sizes(machine).await.unwrap_or_default().values().sum());
    }
    let (name, has) = (folder.display(), human::size(free));
    Ok(
        match scratch_space::check_before(&folder, free, &[largest], host.scratch_free, host.job_max) {
            Ok(_) => Check::Scratch.ok(format!("{name} has {has} free")),
            Err(short) => Check::Scratch.failed(
                format!(
                    "{name} has {has} free, but the largest VM needs {}",
                    human::size(short.need)
                ),
                "free space there, or run `tresor setup --scratch-dir DIR`",
            ),
        },
    )
}

async fn drills(config: Option<&DrillConfig>, expected: &Expectations) -> Vec<Finding> {
    let Some(config) = config.filter(|config| config.memory > 0) else {
        return Vec::new();
    };
    let cure = "install dnsmasq and iproute2, and allow user namespaces, on Ubuntu with `apparmor_parser --replace /etc/apparmor.d/tresor-lab` (docs/guides/drills.md); or set machines.drill_memory = \"0%\"";
    let lab = match lab::probe(config).await {
        Ok(()) => Check::Drills.ok("an isolated network starts"),
        Err(why) if expected.libvirt => Check::Drills.failed(why, cure),
        Err(why) => Check::Drills.warning(why, cure),
    };
    vec![lab, writable(Check::Drills, &config.folder, None).await]
}

/// Instant recoveries and failovers need the same, but this probe uses the directory of drills.
async fn paused_vm(config: Option<&DrillConfig>, expected: &Expectations) -> Vec<Finding> {
    let Some(config) = config.filter(|config| expected.libvirt && config.memory > 0) else {
        return Vec::new();
    };
    vec![match probe::start_paused_vm(config).await {
        Ok(domain_type) => Check::Drills.ok(format!("a paused VM of type {domain_type} starts from an export")),
        Err(error) => Check::Drills.failed(
            format!("no VM starts from an export: {error}"),
            "check that libvirt starts other VMs, and look for denials of AppArmor or SELinux with `journalctl --grep denied`",
        ),
    }]
}

async fn file_level_restore() -> Vec<Finding> {
    if let Err(error) = guest_files::image() {
        let cure =
            "for file-level restores on this host, install the package tresor-files-image (docs/guides/files.md)";
        return vec![Check::Files.warning(chain(&error), cure)];
    }
    vec![match guest_files::probe().await {
        Ok(()) => Check::Files.ok("the image is installed, and QEMU starts"),
        Err(why) => Check::Files.failed(
            format!("QEMU does not start: {why}"),
            "install the package tresor-files-image, which has a drop-in for QEMU, and restart the service",
        ),
    }]
}
