//! The mount table (proc_pid_mountinfo(5)): bind mounts, and the devices and images under mounted file systems.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::Metadata;
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use super::links::is_same_file;

pub(super) struct Mounts {
    table: Vec<Mount>,
    /// The directory of sysfs that lists block devices by number.
    devices: PathBuf,
    backing: OnceCell<Backing>,
}

#[derive(PartialEq, Eq)]
struct Mount {
    /// `MAJOR:MINOR`.
    device: String,
    /// The directory of the file system that appears at `point`.
    root: PathBuf,
    point: PathBuf,
    source: PathBuf,
    /// This describes the file system. A service's sandbox may still mount it read-only.
    is_writable: bool,
    /// `root` is a subvolume of Btrfs.
    is_subvolume: bool,
}

/// What writable file systems are stored on.
#[derive(Default)]
struct Backing {
    /// Directories of sysfs.
    devices: BTreeSet<PathBuf>,
    images: Vec<Metadata>,
}

impl Mounts {
    /// The mounts of this process; none without `/proc`.
    pub(super) fn read() -> Self {
        let table = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
        Self::parse(&table, Path::new("/sys/dev/block"))
    }

    pub(super) fn parse(table: &[u8], devices: &Path) -> Self {
        Self {
            table: table.split(|byte| *byte == b'\n').filter_map(Mount::parse).collect(),
            devices: devices.to_owned(),
            backing: OnceCell::new(),
        }
    }

    /// The paths at which other mounts show the same entry.
    pub(super) fn aliases(&self, path: &Path) -> Vec<PathBuf> {
        let Some(own) = self.mount_of(path) else {
            return Vec::new();
        };
        let within = own.root.join(path.strip_prefix(&own.point).unwrap_or(path));
        let alias = |other: &Mount| {
            let alias = other.point.join(within.strip_prefix(&other.root).ok()?);
            // A further mount may hide it.
            (self.mount_of(&alias) == Some(other)).then_some(alias)
        };
        let others = self
            .table
            .iter()
            .filter(|other| other.device == own.device && *other != own);
        others.filter_map(alias).collect()
    }

    /// Whether a file system is mounted at exactly this path.
    ///
    /// ◆ A service's sandbox binds each writable directory to itself. That is no mount: it shows what the file system above has there.
    pub(super) fn is_mounted(&self, point: &Path) -> bool {
        let above = point.parent().and_then(|parent| self.mount_of(parent));
        let shows_the_same = |mount: &Mount, above: &Mount| {
            let below = point.strip_prefix(&above.point).unwrap_or(point);
            mount.device == above.device && mount.root == above.root.join(below) && !mount.is_subvolume
        };
        let mut here = self.table.iter().filter(|mount| mount.point == point);
        above.is_none() || here.any(|mount| !above.is_some_and(|above| shows_the_same(mount, above)))
    }

    /// Whether two paths are in one file system. Touches neither.
    pub(super) fn share_device(&self, one: &Path, other: &Path) -> bool {
        let device = |path: &Path| self.mount_of(path).map(|mount| &mount.device);
        device(one) == device(other)
    }

    /// Whether a writable file system is stored on this device or image, also through partitions, LVM, RAID or loop devices.
    pub(super) fn rest_on(&self, file: &Metadata) -> bool {
        let backing = self.backing.get_or_init(|| self.find_backing());
        match self.sysfs_directory(file) {
            Some(device) => backing.devices.contains(&device),
            None => backing.images.iter().any(|image| is_same_file(image, file)),
        }
    }

    fn mount_of(&self, path: &Path) -> Option<&Mount> {
        let above = self.table.iter().filter(|mount| path.starts_with(&mount.point));
        above.max_by_key(|mount| mount.point.as_os_str().len())
    }

    fn sysfs_directory(&self, node: &Metadata) -> Option<PathBuf> {
        let number = node.file_type().is_block_device().then(|| node.rdev())?;
        let name = format!("{}:{}", rustix::fs::major(number), rustix::fs::minor(number));
        self.devices.join(name).canonicalize().ok()
    }

    fn find_backing(&self) -> Backing {
        let mut pending = Vec::new();
        for mount in self.table.iter().filter(|mount| mount.is_writable) {
            pending.extend(self.devices.join(&mount.device).canonicalize());
            // The number of a Btrfs mount names no device.
            if mount.source.starts_with("/dev") {
                pending.extend(
                    mount
                        .source
                        .metadata()
                        .ok()
                        .and_then(|node| self.sysfs_directory(&node)),
                );
            }
        }
        let mut backing = Backing::default();
        while let Some(device) = pending.pop() {
            if !backing.devices.insert(device.clone()) {
                continue;
            }
            if device.join("partition").exists() {
                pending.extend(device.parent().map(Path::to_owned));
            }
            let lower = device.join("slaves").read_dir().into_iter().flatten().flatten();
            pending.extend(lower.flat_map(|entry| entry.path().canonicalize()));
            let image = std::fs::read_to_string(device.join("loop/backing_file"));
            if let Ok(image) = image.and_then(|name| std::fs::metadata(name.trim_end_matches('\n'))) {
                pending.extend(self.sysfs_directory(&image));
                backing.images.push(image);
            }
        }
        backing
    }
}

impl Mount {
    fn parse(line: &[u8]) -> Option<Self> {
        let fields: Vec<&[u8]> = line.split(|byte| *byte == b' ').collect();
        let [_, _, device, root, point, .., source, options] = fields[..] else {
            return None;
        };
        Some(Self {
            device: String::from_utf8_lossy(device).into_owned(),
            root: unescape(root),
            point: unescape(point),
            source: unescape(source),
            is_writable: options.starts_with(b"rw"),
            is_subvolume: options
                .split(|byte| *byte == b',')
                .any(|option| option.strip_prefix(b"subvol=") == Some(root)),
        })
    }
}

/// Decodes octal escapes, such as `\040` for a space.
pub(super) fn unescape(mut field: &[u8]) -> PathBuf {
    let mut path = Vec::new();
    while let [first, rest @ ..] = field {
        let digits = rest.get(..3).filter(|_| *first == b'\\');
        let escaped = digits.and_then(|digits| u8::from_str_radix(&String::from_utf8_lossy(digits), 8).ok());
        path.push(escaped.unwrap_or(*first));
        field = if escaped.is_some() { &rest[3..] } else { rest };
    }
    OsString::from_vec(path).into()
}
