//! Finds processes that have a block device open for writing.
//!
//! Locks on a device are visible only through the same node in `/dev`, and libvirt gives each VM its own `/dev`.
//! But all these nodes have the same device number, so this module scans the open files of all processes.
//! If it cannot see all processes, it reports that, because a running VM might then use the device unnoticed.
//!
//! A program such as `qemu-nbd --connect` or `nbd-client` keeps its network disk (`/dev/nbd0`) open for writing while the disk is attached.
//! It provides the device and does not use it. The kernel tells which of its threads does so (`pid_show` in `drivers/block/nbd.c` of Linux).

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, major, minor};

/// The initial PID namespace, which sees all processes: `PROC_PID_INIT_INO` of Linux (`include/linux/proc_ns.h`).
const ALL_PROCESSES: &str = "pid:[4026531836]";
/// Disk management tools open devices briefly. Only a program that still has the device open after this many scans counts as a user.
const LOOKS: u32 = 10;
const BETWEEN_LOOKS: Duration = Duration::from_millis(100);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Users {
    /// No other process has it open for writing.
    None,
    /// A process has it open for writing: a phrase that names it.
    Writer(String),
    /// No writer was found, but not all processes were visible.
    Unknown,
}

/// Finds processes that have this device, one of its partitions or its parent disk open for writing. Takes a second if there is one.
pub(crate) fn look(device: u64) -> Users {
    let all = Path::new("/sys/dev/block");
    let devices = related(all, (major(device), minor(device)));
    let servers = servers(all, &devices);
    for _ in 1..LOOKS {
        match look_once(Path::new("/proc"), &devices, &servers) {
            Users::Writer(_) => std::thread::sleep(BETWEEN_LOOKS),
            seen => return seen,
        }
    }
    look_once(Path::new("/proc"), &devices, &servers)
}

/// A device, its partitions, and the disk that it is a partition of.
fn related(devices: &Path, device: (u32, u32)) -> BTreeSet<(u32, u32)> {
    let mut related = BTreeSet::from([device]);
    let Ok(folder) = devices.join(format!("{}:{}", device.0, device.1)).canonicalize() else {
        return related;
    };
    let is_partition = |folder: &Path| folder.join("partition").exists();
    if is_partition(&folder) {
        related.extend(folder.parent().and_then(number));
    }
    for entry in fs::read_dir(&folder).into_iter().flatten().flatten() {
        if is_partition(&entry.path()) {
            related.extend(number(&entry.path()));
        }
    }
    related
}

/// The major and minor number of the device with this sysfs directory.
fn number(folder: &Path) -> Option<(u32, u32)> {
    let text = fs::read_to_string(folder.join("dev")).ok()?;
    let (major, minor) = text.trim().split_once(':')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

/// The threads that serve these devices, if they are NBD devices.
fn servers(all: &Path, devices: &BTreeSet<(u32, u32)>) -> Vec<String> {
    let thread = |(major, minor): &(u32, u32)| fs::read_to_string(all.join(format!("{major}:{minor}/pid"))).ok();
    let threads = devices.iter().filter_map(thread);
    threads.map(|thread| thread.trim().to_owned()).collect()
}

fn look_once(processes: &Path, devices: &BTreeSet<(u32, u32)>, servers: &[String]) -> Users {
    let space = fs::read_link(processes.join("self/ns/pid"));
    let mut is_all = space.is_ok_and(|space| space == Path::new(ALL_PROCESSES));
    // If other users' processes are hidden, PID 1 is hidden, too.
    is_all &= processes.join("1").exists();
    for entry in fs::read_dir(processes).into_iter().flatten().flatten() {
        let Some(process) = entry.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else {
            continue;
        };
        let has_thread = |thread: &String| entry.path().join("task").join(thread).exists();
        if process == std::process::id() || servers.iter().any(has_thread) {
            continue;
        }
        match writes_to(&entry.path(), devices) {
            Ok(false) => {}
            Ok(true) => {
                let name = fs::read_to_string(entry.path().join("comm")).unwrap_or_default();
                let name = name.trim();
                return Users::Writer(format!("process {process} ({name}) has it open for writing"));
            }
            Err(error) if has_ended(&error) => {}
            Err(_) => is_all = false,
        }
    }
    if is_all { Users::None } else { Users::Unknown }
}

/// Whether the error means that the process exited during the scan.
fn has_ended(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(rustix::io::Errno::SRCH.raw_os_error())
}

fn writes_to(process: &Path, devices: &BTreeSet<(u32, u32)>) -> io::Result<bool> {
    for file in fs::read_dir(process.join("fd"))? {
        let file: PathBuf = file?.path();
        // Stat the open file itself, even if it was renamed. Do not wait for an unresponsive file server.
        let found = rustix::fs::statx(
            CWD,
            &file,
            AtFlags::STATX_DONT_SYNC,
            StatxFlags::TYPE | StatxFlags::MODE,
        );
        let Ok(found) = found else {
            // The file was closed, or only its owner may stat it (FUSE), so it is no device. But an unreadable link leaves this process unknown:
            // `CAP_DAC_READ_SEARCH` shows the list of open files, and not the files.
            if is_refused(&file) {
                return Err(io::ErrorKind::PermissionDenied.into());
            }
            continue;
        };
        let is_device = FileType::from_raw_mode(u32::from(found.stx_mode)) == FileType::BlockDevice;
        if !is_device || !devices.contains(&(found.stx_rdev_major, found.stx_rdev_minor)) {
            continue;
        }
        let Some(number) = file.file_name() else { continue };
        let facts = fs::read_to_string(process.join("fdinfo").join(number)).unwrap_or_default();
        if is_for_writing(&facts) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether reading a link is denied. Linux also denies it while the process exits, so read again to see whether the process is gone.
fn is_refused(link: &Path) -> bool {
    let is_denied = fs::read_link(link).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied);
    is_denied && !fs::read_link(link).is_err_and(|error| has_ended(&error))
}

/// Whether a file is open for writing. `/proc/PID/fdinfo` has `flags:` with the flags of `open(2)` as an octal number.
fn is_for_writing(facts: &str) -> bool {
    let flags = facts.lines().find_map(|line| line.strip_prefix("flags:"));
    let flags = flags.and_then(|flags| u32::from_str_radix(flags.trim(), 8).ok());
    // The two lowest bits: 0 to read, 1 to write, 2 for both.
    flags.is_some_and(|flags| flags & 3 != 0)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn who_reads_a_device_is_told_from_who_writes_to_it() {
        assert!(!is_for_writing("pos:\t0\nflags:\t0100000\nmnt_id:\t25\n"));
        assert!(is_for_writing("pos:\t0\nflags:\t0100001\nmnt_id:\t25\n"));
        assert!(is_for_writing("pos:\t0\nflags:\t02140002\nmnt_id:\t25\n"));
        assert!(!is_for_writing(""));
    }

    #[test]
    fn a_disk_is_used_with_its_partitions_and_a_partition_with_its_disk() {
        let folder = tempfile::tempdir().unwrap();
        let devices = folder.path();
        for (name, number, partition) in [
            ("sda", "8:0", false),
            ("sda/sda1", "8:1", true),
            ("sda/sda2", "8:2", true),
        ] {
            let device = devices.join(name);
            fs::create_dir(&device).unwrap();
            fs::write(device.join("dev"), format!("{number}\n")).unwrap();
            if partition {
                fs::write(device.join("partition"), "1\n").unwrap();
            }
            std::os::unix::fs::symlink(name, devices.join(number)).unwrap();
        }
        fs::create_dir(devices.join("sda/queue")).unwrap();
        assert_eq!(related(devices, (8, 0)), BTreeSet::from([(8, 0), (8, 1), (8, 2)]));
        assert_eq!(related(devices, (8, 1)), BTreeSet::from([(8, 0), (8, 1)]));
        assert_eq!(related(devices, (253, 7)), BTreeSet::from([(253, 7)]));
    }

    #[test]
    fn who_answers_for_a_network_disk_is_nobody_who_uses_it() {
        let folder = tempfile::tempdir().unwrap();
        let at = |path: &str| folder.path().join(path);
        fs::create_dir_all(at("devices/43:0")).unwrap();
        fs::write(at("devices/43:0/pid"), "5000001\n").unwrap();
        let device = BTreeSet::from([(43, 0)]);
        let servers = servers(&at("devices"), &device);
        assert_eq!(servers, ["5000001"]);
        // An unreadable process gives `Unknown`. The process with the serving thread is skipped.
        fs::create_dir_all(at("processes/self/ns")).unwrap();
        std::os::unix::fs::symlink(ALL_PROCESSES, at("processes/self/ns/pid")).unwrap();
        fs::create_dir_all(at("processes/1/fd")).unwrap();
        fs::create_dir_all(at("processes/5000000/task/5000001")).unwrap();
        fs::write(at("processes/5000000/fd"), "no folder").unwrap();
        let look = |servers: &[String]| look_once(&at("processes"), &device, servers);
        assert_eq!(look(&[]), Users::Unknown);
        assert_eq!(look(&servers), Users::None);
    }

    #[test]
    fn who_may_not_see_all_processes_does_not_know() {
        let folder = tempfile::tempdir().unwrap();
        let processes = folder.path();
        let nothing = BTreeSet::from([(8, 0)]);
        fs::create_dir_all(processes.join("self/ns")).unwrap();
        fs::create_dir_all(processes.join("1/fd")).unwrap();
        let space = processes.join("self/ns/pid");
        std::os::unix::fs::symlink(ALL_PROCESSES, &space).unwrap();
        assert_eq!(look_once(processes, &nothing, &[]), Users::None);
        // In a container there are other processes.
        fs::remove_file(&space).unwrap();
        std::os::unix::fs::symlink("pid:[4026532201]", &space).unwrap();
        assert_eq!(look_once(processes, &nothing, &[]), Users::Unknown);
        fs::remove_file(&space).unwrap();
        std::os::unix::fs::symlink(ALL_PROCESSES, &space).unwrap();
        // A unit with ProtectProc=invisible sees its own alone.
        fs::rename(processes.join("1"), processes.join("77")).unwrap();
        assert_eq!(look_once(processes, &nothing, &[]), Users::Unknown);
    }

    /// Set for a process that may list the open files of others and not look at them.
    const ONLY_LISTS: &str = "TRESOR_TEST_ONLY_LISTS_FILES";

    #[test]
    fn who_may_only_list_the_open_files_of_others_does_not_know() {
        if std::env::var_os(ONLY_LISTS).is_some() {
            let seen = look_once(Path::new("/proc"), &BTreeSet::new(), &[]);
            assert_eq!(seen, Users::Unknown);
            return;
        }
        let run = |program: &[&str]| {
            let mut command = std::process::Command::new("setpriv");
            command.args(["--reuid", "65534", "--regid", "65534", "--clear-groups"]);
            command.args(["--inh-caps", "+dac_read_search", "--ambient-caps", "+dac_read_search"]);
            // The shell finds the program with the capability that it has by then.
            command.args(["/bin/sh", "-c", r#"exec "$0" "$@""#]).args(program);
            command.env(ONLY_LISTS, "1").output().unwrap()
        };
        let this = std::env::current_exe().unwrap();
        let this = this.to_str().unwrap();
        if !run(&[this, "--list"]).status.success() {
            tresor_testkit::needs::missing("the right to grant capabilities");
            return;
        }
        let name = "source::device_users::tests::who_may_only_list_the_open_files_of_others_does_not_know";
        let ran = run(&[this, "--exact", name]);
        let said = String::from_utf8_lossy(&ran.stdout);
        assert!(ran.status.success() && said.contains("1 passed"), "{said}");
    }
}
