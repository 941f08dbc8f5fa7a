//! Finds the guest's mount point for each file system, from its `fstab` or its drive letters. Pure.

use std::collections::BTreeSet;
use std::iter;

use tresor_vocabulary::escaped::escaped;

use super::path::GuestPath;
use super::registry::Drive;
use super::wire::Device;

/// Subvolumes of btrfs that systems use as their roots.
const ROOTS: [&str; 5] = ["", "@", "root", "@rootfs", "nixos/current-system"];
/// The root of a fresh system that snapshots itself. Later the file system names the snapshot in use, but an older image does not report that.
const FIRST_SNAPSHOT: &str = "@/.snapshots/1/snapshot";
const FSTAB: &str = "/etc/fstab";
const HIVE: &str = "/Windows/System32/config/SYSTEM";
/// Most systems or mounts that a warning names.
const NAMED_MAX: usize = 5;
/// Deepest stack of volumes, arrays and encrypted devices.
const LAYERS_MAX: usize = 8;

/// An operating system that may be on a device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct System {
    pub(super) device: usize,
    /// Its root directory in the image.
    pub(super) root: String,
    /// Its `fstab` or registry hive.
    pub(super) file: String,
}

impl System {
    pub(super) fn is_windows(&self) -> bool {
        self.file.ends_with(HIVE)
    }
}

/// A directory of the image, and its mount point in the guest.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct GuestMount {
    pub(super) device: usize,
    pub(super) folder: Vec<u8>,
    pub(super) at: GuestPath,
}

/// A subvolume of the file system in `folder`.
fn within(folder: &str, subvolume: &str) -> String {
    match subvolume.trim_matches('/') {
        "" => folder.to_owned(),
        subvolume => format!("{folder}/{subvolume}"),
    }
}

/// The first disk that a device is on. An older image does not report this for volumes and arrays.
fn first_disk(devices: &[Device], device: &Device) -> usize {
    let below = |device: &&Device| devices.iter().find(|other| other.name == device.below);
    let mut layers = iter::successors(Some(device), below).take(LAYERS_MAX);
    layers.find_map(|device| device.disk).unwrap_or(0)
}

/// Possible system roots, the most likely first. Guests boot from their first disk, and use the default btrfs subvolume unless they name another.
pub(super) fn candidates(devices: &[Device]) -> Vec<System> {
    let (mut found, mut seen) = (Vec::new(), BTreeSet::new());
    for (number, device) in devices.iter().enumerate() {
        let Some(folder) = &device.folder else { continue };
        let is_btrfs = device.format == "btrfs";
        // Count a file system that spans several disks once.
        if is_btrfs && !device.uuid.is_empty() && !seen.insert(&device.uuid) {
            continue;
        }
        let roots: Vec<&str> = match device.subvolume.as_deref() {
            _ if !is_btrfs => vec![""],
            Some(default) => {
                let others = ROOTS.into_iter().filter(|root| *root != default);
                iter::once(default).chain(others).collect()
            }
            None => ROOTS.into_iter().chain([FIRST_SNAPSHOT]).collect(),
        };
        let file = if device.format == "ntfs" { HIVE } else { FSTAB };
        for root in roots {
            let root = within(folder, root);
            found.push(System {
                device: number,
                file: format!("{root}{file}"),
                root,
            });
        }
    }
    found.sort_by_cached_key(|system| first_disk(devices, &devices[system.device]));
    found
}

/// The system that the first system's `fstab` names as root, if that is another subvolume of the same file system. That guest ignores the default.
pub(super) fn named_root<'a>(devices: &[Device], systems: &'a [System], fstab: &[u8]) -> Option<&'a System> {
    let first = systems.first().filter(|system| !system.is_windows())?;
    let device = &devices[first.device];
    let is_root = |line: &Line| line.at.parts().is_empty() && means(&line.what, device);
    let subvolume = lines(fstab).into_iter().find(is_root)?.subvolume?;
    let root = within(device.folder.as_deref()?, &subvolume);
    systems
        .iter()
        .find(|system| system.device == first.device && system.root == root && *system != first)
}

/// A warning if there is more than one system. `disks` are the names of the point's disks.
pub(super) fn several((devices, disks): (&[Device], &[String]), systems: &[System], chosen: &System) -> Option<String> {
    let place = |system: &System| {
        let device = &devices[system.device];
        let name = name_of(devices, device, disks);
        let folder = device.folder.as_deref().unwrap_or_default();
        match system.root.strip_prefix(folder).unwrap_or_default() {
            "" => escaped(name.as_bytes()),
            root => escaped(format!("{name} in {root}").as_bytes()),
        }
    };
    let others = systems.iter().filter(|system| *system != chosen);
    let others: Vec<String> = others.take(NAMED_MAX).map(place).collect();
    (!others.is_empty()).then(|| {
        let (chosen, others) = (place(chosen), others.join(", "));
        format!("paths lead to the system on {chosen} only, and others are on {others}")
    })
}

/// A line of an `fstab`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Line {
    what: String,
    at: GuestPath,
    /// The btrfs subvolume; empty for the top level. None: the default subvolume.
    subvolume: Option<String>,
    /// Its type and its options.
    words: Vec<String>,
}

impl Line {
    fn says(&self, words: &[&str]) -> bool {
        self.words.iter().any(|word| words.contains(&word.as_str()))
    }

    fn is_bind(&self) -> bool {
        self.says(&["bind", "rbind"])
    }
}

/// Decodes `\040`, as `fstab` writes a space.
fn decoded(word: &str) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut rest = word.as_bytes();
    while let Some((first, more)) = rest.split_first() {
        let code = more
            .get(..3)
            .filter(|code| code.iter().all(|byte| (b'0'..b'8').contains(byte)));
        let code = code.and_then(|code| u8::from_str_radix(std::str::from_utf8(code).ok()?, 8).ok());
        match code.filter(|_| *first == b'\\') {
            Some(byte) => {
                bytes.push(byte);
                rest = &more[3..];
            }
            None => {
                bytes.push(*first);
                rest = more;
            }
        }
    }
    bytes
}

fn lines(fstab: &[u8]) -> Vec<Line> {
    let text = String::from_utf8_lossy(fstab);
    let lines = text.lines().filter_map(|line| {
        let mut words = line.split_whitespace();
        let what = words.next().filter(|word| !word.starts_with('#'))?;
        let at = words.next().filter(|at| at.starts_with('/'))?;
        let (kind, options) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
        let subvolume = options.split(',').find_map(|option| match option {
            "subvolid=0" | "subvolid=5" => Some(""),
            option => option.strip_prefix("subvol="),
        });
        Some(Line {
            what: String::from_utf8_lossy(&decoded(what)).into_owned(),
            at: GuestPath::parse(&decoded(at)).ok()?,
            subvolume: subvolume.map(str::to_owned),
            words: kind.split(',').chain(options.split(',')).map(str::to_owned).collect(),
        })
    });
    lines.collect()
}

/// The disk and partition numbers of a name such as `/dev/sda1` or `/dev/nvme0n1p2`. The point's disks are in the guest's order.
fn numbered(what: &str) -> Option<(usize, Option<u32>)> {
    let name = what.strip_prefix("/dev/")?;
    let numbers = |rest: &str, between: &str| {
        let (disk, partition) = rest
            .split_once('p')
            .map_or((rest, None), |(disk, part)| (disk, Some(part)));
        let disk = disk.strip_suffix(between)?.parse().ok()?;
        Some((disk, partition.map(str::parse).transpose().ok()?))
    };
    if let Some(rest) = name.strip_prefix("nvme") {
        return numbers(rest, "n1");
    }
    if let Some(rest) = name.strip_prefix("mmcblk") {
        return numbers(rest, "");
    }
    let rest = ["sd", "vd", "hd", "xvd"]
        .iter()
        .find_map(|kind| name.strip_prefix(kind))?;
    let letter = rest.bytes().next().filter(u8::is_ascii_lowercase)?;
    let partition = match &rest[1..] {
        "" => None,
        number => Some(number.parse().ok()?),
    };
    Some((usize::from(letter - b'a'), partition))
}

/// Whether a name in `/dev` refers to this LVM volume or array.
fn is_volume(what: &str, volume: &str) -> bool {
    if let Some((group, name)) = volume.split_once('/') {
        let mapped = format!("{}-{}", group.replace('-', "--"), name.replace('-', "--"));
        return what.strip_prefix("/dev/") == Some(volume)
            || what.strip_prefix("/dev/mapper/") == Some(mapped.as_str());
    }
    // Arrays are called HOST:NAME.
    let name = volume.rsplit(':').next().unwrap_or(volume);
    let found = what.strip_prefix("/dev/md/").or_else(|| what.strip_prefix("/dev/md"));
    found == Some(name)
}

/// Whether the first field of an `fstab` line refers to `device`.
fn means(what: &str, device: &Device) -> bool {
    let tagged = |tag: &str, folder: &str| {
        let value = what.strip_prefix(tag).map(|value| value.trim_matches('"'));
        let value = value.or_else(|| what.strip_prefix("/dev/disk/")?.strip_prefix(folder));
        value.filter(|value| !value.is_empty())
    };
    let same = |wanted: Option<&str>, value: &str| wanted.is_some_and(|wanted| wanted.eq_ignore_ascii_case(value));
    let is_numbered = device
        .disk
        .is_some_and(|disk| numbered(what) == Some((disk, device.partition)));
    same(tagged("UUID=", "by-uuid/"), &device.uuid)
        || same(tagged("PARTUUID=", "by-partuuid/"), &device.partition_uuid)
        || tagged("LABEL=", "by-label/") == Some(device.label.as_str())
        || device.volume.as_deref().is_some_and(|volume| is_volume(what, volume))
        || is_numbered
}

/// The mounts of a Linux guest, the root first. `root` is the root's device and its directory in the image.
pub(super) fn of_linux(devices: &[Device], root: (usize, &str), fstab: &[u8]) -> Vec<GuestMount> {
    let place = |line: Line| {
        let found = |device: &Device| device.folder.is_some() && means(&line.what, device);
        let device = devices.iter().position(found)?;
        let subvolume = line.subvolume.or_else(|| devices[device].subvolume.clone());
        let folder = within(devices[device].folder.as_deref()?, &subvolume.unwrap_or_default());
        Some(GuestMount {
            device,
            folder: folder.into_bytes(),
            at: line.at,
        })
    };
    let is_root = |line: &Line| line.at.parts().is_empty();
    let mut places: Vec<GuestMount> = lines(fstab)
        .into_iter()
        .filter(|line| !is_root(line))
        .filter_map(place)
        .collect();
    // Mount parents before their children.
    places.sort_by_key(|place| place.at.parts().len());
    let root = GuestMount {
        device: root.0,
        folder: root.1.as_bytes().to_vec(),
        at: GuestPath::default(),
    };
    std::iter::once(root).chain(places).collect()
}

/// The bind mounts of an `fstab`, in its order, as source and target.
pub(super) fn binds(fstab: &[u8]) -> Vec<(GuestPath, GuestPath)> {
    let lines = lines(fstab).into_iter().filter(Line::is_bind);
    lines
        .filter_map(|line| Some((GuestPath::parse(line.what.as_bytes()).ok()?, line.at)))
        .collect()
}

/// A warning if an `fstab` has mounts that `places` lacks, such as a network share.
pub(super) fn unmounted(fstab: &[u8], places: &[GuestMount]) -> Option<String> {
    let has_files = |line: &Line| {
        (line.what.contains(['/', '=']) || line.says(&["overlay"]))
            && !line.says(&["noauto", "swap", "proc", "tmpfs", "devpts", "sysfs"])
    };
    let is_missing = |line: &Line| !line.is_bind() && !places.iter().any(|place| place.at == line.at);
    let missing = lines(fstab)
        .into_iter()
        .filter(|line| has_files(line) && is_missing(line));
    let missing: Vec<String> = missing
        .take(NAMED_MAX)
        .map(|line| format!("{} at {}", escaped(line.what.as_bytes()), line.at))
        .collect();
    (!missing.is_empty()).then(|| format!("paths do not lead to these mounts of the VM: {}", missing.join(", ")))
}

/// The drives of a Windows guest. `system` is the device with Windows, which is C: unless the registry says otherwise.
pub(super) fn of_windows(devices: &[Device], system: usize, drives: &[(char, Drive)]) -> Vec<GuestMount> {
    let means = |drive: &Drive, device: &Device| match drive {
        Drive::Gpt(id) => device.partition_uuid.eq_ignore_ascii_case(id),
        Drive::Dos { signature, offset } => {
            let table = format!("{signature:08x}-");
            device.offset == *offset && device.partition_uuid.to_ascii_lowercase().starts_with(&table)
        }
    };
    let mut letters: Vec<(char, usize)> = Vec::new();
    for (letter, drive) in drives {
        let device = devices
            .iter()
            .position(|device| device.folder.is_some() && means(drive, device));
        letters.extend(device.map(|device| (*letter, device)));
    }
    if !letters
        .iter()
        .any(|(letter, device)| *letter == 'C' || *device == system)
    {
        letters.push(('C', system));
    }
    let place = |(letter, device): (char, usize)| {
        Some(GuestMount {
            device,
            folder: devices[device].folder.clone()?.into_bytes(),
            at: GuestPath::default().join(format!("{letter}:").as_bytes()),
        })
    };
    letters.into_iter().filter_map(place).collect()
}

/// Translates the target of a Windows link, which the image gives below its own directory for the drive. `drives` maps those to the caller's paths.
pub(super) fn led_by_drive(target: &[u8], drives: &[(&str, GuestPath)]) -> Option<Vec<u8>> {
    drives.iter().find_map(|(folder, at)| {
        let rest = target.strip_prefix(folder.as_bytes())?;
        matches!(rest, [] | [b'/', ..]).then(|| [&at.to_bytes(), rest].concat())
    })
}

/// A device's display name: disk and partition number, or the volume's name. `disks` are the names of the point's disks.
pub(super) fn name_of(devices: &[Device], device: &Device, disks: &[String]) -> String {
    if let Some(volume) = &device.volume {
        return volume.clone();
    }
    // An unlocked device takes the name of its encrypted container.
    let locked = device.unlocked.as_ref();
    let locked = locked.and_then(|locked| devices.iter().find(|device| device.name == *locked));
    if let Some(locked) = locked.filter(|locked| locked.unlocked.is_none()) {
        return name_of(devices, locked, disks);
    }
    match (device.disk.and_then(|disk| disks.get(disk)), device.partition) {
        (Some(disk), Some(partition)) => format!("{disk}/{partition}"),
        (Some(disk), None) => disk.clone(),
        (None, _) => device.name.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn device(name: &str, disk: usize, partition: u32, format: &str) -> Device {
        Device {
            name: name.to_owned(),
            disk: Some(disk),
            partition: Some(partition).filter(|number| *number > 0),
            format: format.to_owned(),
            has_files: true,
            folder: Some(format!("/v/{name}")),
            ..Device::default()
        }
    }

    fn shown(devices: &[Device], places: &[GuestMount]) -> Vec<String> {
        let text = |place: &GuestMount| {
            let folder = String::from_utf8_lossy(&place.folder);
            format!("{} {folder} {}", devices[place.device].name, place.at)
        };
        places.iter().map(text).collect()
    }

    #[test]
    fn a_linux_machine_mounts_what_its_fstab_names_in_any_way() {
        let volume = |name: &str, volume: &str| Device {
            disk: None,
            partition: None,
            volume: Some(volume.to_owned()),
            ..device(name, 0, 0, "xfs")
        };
        let devices = [
            Device {
                uuid: String::from("AB-12"),
                ..device("vda1", 0, 1, "vfat")
            },
            device("vda2", 0, 2, "ext4"),
            volume("dm-0", "debian-vg/root"),
            volume("dm-1", "debian-vg/home"),
            volume("md127", "host:data"),
            Device {
                label: String::from("my disk"),
                ..device("vdb", 1, 0, "ext4")
            },
        ];
        let fstab = [
            "# comment",
            "/dev/mapper/debian--vg-root / xfs defaults 0 0",
            "UUID=ab-12 /boot/efi vfat umask=0077 0 1",
            "/dev/sda2 /boot ext4 defaults 0 2",
            "/dev/debian-vg/home /home xfs",
            r"/dev/md/data /srv/with\040space ext4",
            "LABEL=none /nowhere ext4",
            "none /tmp tmpfs",
            "/dev/sda9 none swap sw",
            "/dev/vdb /data ext4",
        ]
        .join("\n");
        let places = of_linux(&devices, (2, "/v/dm-0"), fstab.as_bytes());
        assert_eq!(
            shown(&devices, &places),
            [
                "dm-0 /v/dm-0 /",
                "vda2 /v/vda2 /boot",
                "dm-1 /v/dm-1 /home",
                "vdb /v/vdb /data",
                "vda1 /v/vda1 /boot/efi",
                "md127 /v/md127 /srv/with space",
            ]
        );
        let by_label = of_linux(&devices, (2, "/v/dm-0"), br"LABEL=my\040disk /data ext4");
        assert_eq!(shown(&devices, &by_label)[1], "vdb /v/vdb /data");
    }

    #[test]
    fn bind_mounts_are_followed_and_mounts_that_the_point_lacks_are_named() {
        let fstab = b"/dev/vda1 / ext4\n/data/www /var/www none bind\nnas:/home /home nfs rw\nUUID=9 /old xfs rw\n\
            tmpfs /tmp tmpfs\nproc /proc proc\n/dev/sr0 /media/cd iso9660 user,noauto\n";
        let binds: Vec<String> = binds(fstab).iter().map(|(from, at)| format!("{from} {at}")).collect();
        assert_eq!(binds, ["/data/www /var/www"]);
        let places = of_linux(&[device("vda1", 0, 1, "ext4")], (0, "/v/vda1"), fstab);
        let said = unmounted(fstab, &places).unwrap_or_default();
        assert!(said.ends_with(": nas:/home at /home, UUID=9 at /old"), "{said}");
    }

    /// Where systems are looked for on a btrfs file system with this default subvolume.
    fn roots(default: Option<&str>) -> (Device, Vec<System>) {
        let device = Device {
            uuid: String::from("11"),
            subvolume: default.map(str::to_owned),
            ..device("vda1", 0, 1, "btrfs")
        };
        let systems = candidates(std::slice::from_ref(&device));
        (device, systems)
    }

    #[test]
    fn subvolumes_are_folders_of_one_file_system() {
        let (device, systems) = roots(Some(""));
        let files: Vec<&str> = systems.iter().map(|system| system.file.as_str()).collect();
        assert_eq!(files[..2], ["/v/vda1/etc/fstab", "/v/vda1/@/etc/fstab"]);
        let fstab = b"UUID=11 / btrfs subvol=@ 0 0\nUUID=11 /home btrfs defaults,subvol=/@home 0 0\nUUID=11 /all btrfs subvolid=5\n";
        let devices = [device];
        let places = of_linux(&devices, (0, "/v/vda1/@"), fstab);
        assert_eq!(
            shown(&devices, &places),
            ["vda1 /v/vda1/@ /", "vda1 /v/vda1/@home /home", "vda1 /v/vda1 /all"]
        );
    }

    #[test]
    fn a_system_that_was_set_back_is_the_one_that_its_file_system_names() {
        let snapshot = "@/.snapshots/7/snapshot";
        let (device, systems) = roots(Some(snapshot));
        assert_eq!(systems[0].root, format!("/v/vda1/{snapshot}"));
        let is_first = |system: &System| system.root.contains("/1/");
        assert!(!systems.iter().any(is_first), "{systems:?}");
        // An older image does not say which one that is.
        assert!(roots(None).1.iter().any(is_first));

        let devices = [device];
        // Without a subvolume, a machine gets the default one.
        let places = of_linux(
            &devices,
            (0, &systems[0].root),
            b"UUID=11 / btrfs\nUUID=11 /again btrfs\n",
        );
        assert_eq!(places[1].folder, systems[0].root.as_bytes());
        assert_eq!(named_root(&devices, &systems, b"UUID=11 / btrfs defaults 0 0\n"), None);
        // Debian names it when it starts, whatever the default is.
        let named = named_root(&devices, &systems, b"UUID=11 / btrfs subvol=@rootfs 0 0\n");
        assert_eq!(named.map(|system| system.root.as_str()), Some("/v/vda1/@rootfs"));
    }

    #[test]
    fn of_several_systems_the_one_on_the_first_disk_is_used_and_the_others_are_named() {
        let old = Device {
            disk: None,
            partition: None,
            volume: Some(String::from("old/root")),
            below: String::from("vdb"),
            ..device("dm-0", 0, 0, "ext4")
        };
        let member = Device {
            folder: None,
            ..device("vdb", 1, 0, "LVM2_member")
        };
        let devices = [old, device("vda1", 0, 1, "ext4"), member];
        let systems = candidates(&devices);
        let order: Vec<usize> = systems.iter().map(|system| system.device).collect();
        assert_eq!(order, [1, 0]);
        let disks = [String::from("system"), String::from("data")];
        let said = several((&devices, &disks), &systems, &systems[0]).unwrap_or_default();
        assert!(
            said.contains("on system/1 only") && said.ends_with("on old/root"),
            "{said}"
        );
        assert_eq!(several((&devices, &disks), &systems[..1], &systems[0]), None);
    }

    #[test]
    fn disks_are_counted_as_the_machine_counts_them() {
        for (name, found) in [
            ("/dev/sda", Some((0, None))),
            ("/dev/vdb2", Some((1, Some(2)))),
            ("/dev/nvme1n1p3", Some((1, Some(3)))),
            ("/dev/nvme0n1", Some((0, None))),
            ("/dev/mmcblk0p1", Some((0, Some(1)))),
            ("/dev/sdX", None),
            ("/dev/nvmeXn1", None),
            ("UUID=1", None),
        ] {
            assert_eq!(numbered(name), found, "{name}");
        }
    }

    #[test]
    fn windows_has_drive_letters() {
        let devices = [
            Device {
                partition_uuid: String::from("deadbeef-01"),
                offset: 1 << 20,
                ..device("vda1", 0, 1, "ntfs")
            },
            Device {
                partition_uuid: String::from("04030201-0605"),
                ..device("vdb1", 1, 1, "ntfs")
            },
        ];
        let drives = [
            ('D', Drive::Gpt(String::from("04030201-0605"))),
            (
                'C',
                Drive::Dos {
                    signature: 0xdead_beef,
                    offset: 1 << 20,
                },
            ),
            ('E', Drive::Gpt(String::from("gone"))),
        ];
        let places = of_windows(&devices, 0, &drives);
        assert_eq!(shown(&devices, &places), ["vdb1 /v/vdb1 /D:", "vda1 /v/vda1 /C:"]);
        // A registry that cannot be read.
        assert_eq!(shown(&devices, &of_windows(&devices, 0, &[])), ["vda1 /v/vda1 /C:"]);
    }

    #[test]
    fn links_of_windows_lead_to_its_drives() {
        let drives = [("/v/1", GuestPath::default().join(b"C:"))];
        let led = |target: &[u8]| {
            let path = led_by_drive(target, &drives);
            path.map(|path| String::from_utf8_lossy(&path).into_owned())
        };
        assert_eq!(led(b"/v/1/Users").as_deref(), Some("/C:/Users"));
        assert_eq!(led(b"/v/1").as_deref(), Some("/C:"));
        assert_eq!(led(b"/v/10/Users"), None);
        assert_eq!(led(b"Users"), None);
    }

    #[test]
    fn people_know_devices_by_disk_and_partition_or_by_volume() {
        let disks = [String::from("system"), String::from("data")];
        let locked = Device {
            folder: None,
            ..device("vda3", 0, 3, "crypto_LUKS")
        };
        let inside = Device {
            name: String::from("dm-0"),
            disk: None,
            partition: None,
            unlocked: Some(String::from("vda3")),
            ..Device::default()
        };
        let volume = Device {
            volume: Some(String::from("vg/root")),
            ..inside.clone()
        };
        let devices = [locked, device("vdb", 1, 0, "ext4"), inside, volume];
        let names: Vec<String> = devices.iter().map(|device| name_of(&devices, device, &disks)).collect();
        assert_eq!(names, ["system/3", "data", "system/3", "vg/root"]);
    }
}
