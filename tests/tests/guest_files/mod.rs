//! Single files are read from the disks of a machine whose power was cut, with everything that they had.
//!
//! The image that reads files makes the disks, too (`files-image/make`). `tree` has the files. Without QEMU or the image, the stories are skipped by name.

mod tree;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use futures::TryStreamExt as _;
use tempfile::TempDir;
use tresor_worker::guest_files::{
    Entries, Entry, FilesError, GuestPath, Image, OpenPoint, Tree, UnpackOptions, unpack,
};
use tresor_worker::nbd::server::{ExportError, Exported};
use tresor_worker::point_disk::{Piece, Stretch};
use zeroize::Zeroizing;

/// The disks that `files-image/make` fills, MiB.
const DISKS: [u64; 6] = [400, 200, 200, 96, 256, 64];

/// Seconds that the image may take to fill them.
const MAKING_MAX: &str = "180";

/// The folder with the image that reads files; none if nobody has made it on this machine.
pub(crate) fn image_folder() -> Option<PathBuf> {
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let cache = cache.or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache")))?;
    let folder = cache.join("tresor/files-image");
    folder.join("makers").is_file().then_some(folder)
}

/// The same, where QEMU can run it. Otherwise the story is named.
pub(crate) fn image_or_skipped() -> Option<PathBuf> {
    tresor_testkit::tier::assert_long("the image that reads files");
    let has_qemu = Command::new("qemu-system-x86_64").arg("--version").output().is_ok();
    let why = match image_folder() {
        Some(folder) if has_qemu => return Some(folder),
        Some(_) => "there is no qemu-system-x86_64",
        None => "`scripts/install-deps.sh files-image` makes the image",
    };
    tresor_testkit::needs::missing(format_args!("the image that reads files ({why})"));
    None
}

/// How blocks begin that cannot be read.
const SPOILED: &[u8] = b"SPOILED";

/// A file of this machine as a disk of a point.
struct FileDisk(File);

#[async_trait]
impl Exported for FileDisk {
    fn size(&self) -> u64 {
        self.0.metadata().unwrap().len()
    }

    async fn read(&self, offset: u64, length: u64) -> Result<Vec<Piece>, ExportError> {
        let mut bytes = vec![0; usize::try_from(length)?];
        self.0.read_exact_at(&mut bytes, offset)?;
        if bytes.chunks(4096).any(|block| block.starts_with(SPOILED)) {
            return Err("the backup is damaged here".into());
        }
        Ok(vec![Piece::Data(bytes.into())])
    }

    async fn stretches(&self, range: Range<u64>) -> Result<Vec<Stretch>, ExportError> {
        Ok(vec![Stretch {
            length: range.end.min(self.size()).saturating_sub(range.start),
            is_hole: false,
        }])
    }
}

/// The disks of a machine whose power was cut, and the files that it had.
struct Machine {
    folder: TempDir,
    files: BTreeMap<Vec<u8>, String>,
}

fn archive(folder: &Path, to: &Path) {
    let options = [
        "--create",
        "--format=posix",
        "--sparse",
        "--xattrs",
        "--xattrs-include=*",
        "--acls",
    ];
    let mut tar = Command::new("tar");
    tar.args(options)
        .arg("--numeric-owner")
        .arg("--file")
        .arg(to)
        .arg("--directory")
        .arg(folder);
    let made = tar.arg(".").output().unwrap();
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
}

impl Machine {
    /// Lets the image make the disks, and switches it off.
    fn with_power_cut(image: &Path) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let path = |name: &str| folder.path().join(name);
        let (tree, late) = (path("files"), path("late files"));
        for folder in [&tree, &late] {
            std::fs::create_dir(folder).unwrap();
        }
        tree::fill(&tree);
        tree::fill_late(&late);
        archive(&tree, &path("tree"));
        archive(&late, &path("late"));
        let mut files = tree::told(&tree);
        files.extend(tree::told(&late));

        // The kernel takes several archives in one.
        let tools = ["initrd", "makers"].map(|name| std::fs::read(image.join(name)).unwrap());
        std::fs::write(path("tools"), tools.concat()).unwrap();
        let mut disks = vec![String::from("tree"), String::from("late")];
        for (number, size) in DISKS.iter().enumerate() {
            let name = number.to_string();
            File::create(path(&name)).unwrap().set_len(size << 20).unwrap();
            disks.push(name);
        }
        let mut qemu = Command::new("timeout");
        qemu.args(["--kill-after=5", MAKING_MAX, "qemu-system-x86_64"])
            .args(["-nodefaults", "-no-reboot", "-display", "none", "-m", "1024"])
            // Not every KVM gets it to its end, and QEMU alone does.
            .args(["-machine", "pc,accel=tcg", "-cpu", "max"])
            .args([
                "-append",
                "console=ttyS0 quiet panic=-1 mitigations=off no_timer_check cryptomgr.notests noreplace-smp",
            ])
            .arg("-kernel")
            .arg(image.join("vmlinuz"))
            .arg("-initrd")
            .arg(path("tools"))
            .arg("-serial")
            .arg(format!("file:{}", path("console").display()));
        for name in &disks {
            let file = path(name).display().to_string();
            qemu.arg("-drive")
                .arg(format!("file={file},format=raw,if=none,id=disk-{name},cache=unsafe"))
                .arg("-device")
                .arg(format!("virtio-blk-pci,drive=disk-{name},serial={name}"));
        }
        let ended = qemu.stdin(Stdio::null()).output().unwrap();
        let said = std::fs::read(path("console")).unwrap_or_default();
        let said = String::from_utf8_lossy(&said);
        let is_made = said.lines().any(|line| line.trim() == "MADE");
        assert!(is_made, "{said}\n{}", String::from_utf8_lossy(&ended.stderr));
        Self { folder, files }
    }

    async fn open(&self, image: &Path, passphrase: &str) -> OpenPoint {
        let disk = |number: usize| {
            let file = File::open(self.folder.path().join(number.to_string())).unwrap();
            Arc::new(FileDisk(file)) as Arc<dyn Exported>
        };
        let names = (0..DISKS.len()).map(|number| format!("disk{number}")).collect();
        let disks = (0..DISKS.len()).map(disk).collect();
        let image = Image::in_folder(image).unwrap();
        let passphrases = vec![Zeroizing::new(passphrase.as_bytes().to_vec())];
        OpenPoint::of_disks(names, disks, &image, &passphrases).await.unwrap()
    }
}

fn at(path: &str) -> GuestPath {
    GuestPath::parse(path.as_bytes()).unwrap()
}

async fn all(entries: Entries) -> Vec<Entry> {
    let all: Vec<Vec<Entry>> = entries.try_collect().await.unwrap();
    all.into_iter().flatten().collect()
}

fn paths(entries: &[Entry]) -> Vec<String> {
    let mut paths: Vec<String> = entries.iter().map(|entry| entry.path.to_string()).collect();
    paths.sort();
    paths
}

/// Differences that a person can read, instead of two long maps.
fn assert_same(found: &BTreeMap<Vec<u8>, String>, expected: &BTreeMap<Vec<u8>, String>, place: &str) {
    let mut wrong = Vec::new();
    let names: BTreeSet<&Vec<u8>> = found.keys().chain(expected.keys()).collect();
    for name in names {
        let (found, expected) = (found.get(name), expected.get(name));
        if found != expected {
            let name = String::from_utf8_lossy(name);
            wrong.push(format!("{name}\n  has    {found:?}\n  wanted {expected:?}"));
        }
    }
    assert!(
        wrong.is_empty(),
        "{place}: {} files differ:\n{}",
        wrong.len(),
        wrong.join("\n")
    );
}

/// Files of Windows come with what Windows knows of them, and what it keeps elsewhere is an error with its name.
async fn assert_windows(point: &OpenPoint) {
    let windows = Tree::Volume(String::from("disk5"));
    let folder = at("/users and MORE");
    let found = all(point.list(&windows, &folder).await.unwrap()).await;
    assert_eq!((found[0].path.name(), found[0].size), ("Grüße.txt".as_bytes(), 6));
    let found = all(point.list(&windows, &at("/People")).await.unwrap()).await;
    assert_eq!(paths(&found), ["/People/Grüße.txt"], "a junction leads there");

    let to = tempfile::tempdir().unwrap();
    let files = point.archive(&windows, &folder).await.unwrap();
    let done = unpack(files, to.path(), UnpackOptions::default()).await.unwrap();
    let file = to.path().join("Users and more/Grüße.txt");
    assert_eq!(std::fs::read(&file).unwrap(), b"hello\n");
    if !done.lacking.contains("extended attributes") {
        let attribute = |name: &str| {
            let mut value = vec![0; 4096];
            let length = rustix::fs::getxattr(&file, name, &mut value[..]).unwrap();
            value[..length].to_vec()
        };
        assert_eq!(attribute("user.Zone.Identifier"), b"internet");
        assert_eq!(attribute("user.ntfs.attrib")[0] & 2, 2, "the file is hidden");
        assert!(attribute("user.ntfs.acl").len() > 20, "a list has an owner at least");
    }

    let to = tempfile::tempdir().unwrap();
    let files = point.archive(&windows, &at("/")).await.unwrap();
    let done = unpack(files, to.path(), UnpackOptions::default()).await;
    assert!(
        matches!(&done, Err(FilesError::OnlyWindows(names)) if names == "cloud.txt"),
        "{done:?}"
    );
    assert!(to.path().join("Users and more/Grüße.txt").is_file());
    let cloud = point.contents(&windows, &at("/cloud.txt")).await;
    assert!(matches!(cloud, Err(FilesError::OnlyWindows(_))));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long tier"]
async fn long_a_machine_whose_power_was_cut_gives_all_files_as_they_were() {
    let Some(image) = image_or_skipped() else {
        return;
    };
    let making = image.clone();
    let machine = tokio::task::spawn_blocking(move || Machine::with_power_cut(&making));
    let machine = machine.await.unwrap();
    let point = machine.open(&image, "secret").await;

    let mounted = |place: &str| {
        let is_there = |path: &GuestPath| path.to_string() == place;
        let volume = point
            .volumes()
            .iter()
            .find(|volume| volume.mounted.iter().any(is_there));
        volume.map(|volume| (volume.name.as_str(), volume.format.as_str()))
    };
    assert_eq!(mounted("/"), Some(("disk0/2", "ext4")), "{:?}", point.volumes());
    assert_eq!(mounted("/boot/efi"), Some(("disk0/1", "vfat")), "{:?}", point.volumes());
    assert_eq!(mounted("/srv"), Some(("vg-0/srv", "xfs")), "{:?}", point.volumes());
    assert_eq!(mounted("/secret"), Some(("disk3", "ext4")), "{:?}", point.volumes());
    assert_eq!(mounted("/data"), Some(("disk4", "btrfs")), "{:?}", point.volumes());
    // What an earlier use of the first disk has left there is no file system any more.
    assert!(
        point.volumes().iter().all(|volume| volume.name != "disk0"),
        "{:?}",
        point.volumes()
    );
    assert_eq!(
        point.complaint(),
        Some("paths lead to the system on disk0/2 only, and others are on disk4 in /@/.snapshots/2/snapshot")
    );

    let special = UnpackOptions {
        overwrite: false,
        special: true,
    };
    for place in ["/tree", "/srv/tree", "/secret/tree", "/data/tree"] {
        let to = tempfile::tempdir().unwrap();
        let files = point.archive(&Tree::Machine, &at(place)).await.unwrap();
        unpack(files, to.path(), special).await.unwrap();
        assert_same(&tree::told(&to.path().join("tree")), &machine.files, place);
    }

    // Nobody gets zeros in place of what cannot be read.
    let to = tempfile::tempdir().unwrap();
    let files = point.archive(&Tree::Machine, &at("/spoiled")).await.unwrap();
    let done = unpack(files, to.path(), special).await;
    assert!(
        matches!(&done, Err(FilesError::Incomplete(why)) if why.contains("Input/output error")),
        "{done:?}"
    );
    assert!(!to.path().join("spoiled/file").exists());
    assert!(point.room(&Tree::Machine, &at("/spoiled")).await.unwrap() >= 65536);

    let found = all(point.list(&Tree::Machine, &at("/boot/EFI/")).await.unwrap()).await;
    assert_eq!(paths(&found), ["/boot/EFI/loader.conf"]);
    let found = all(point.find(b"BOTTOM").await.unwrap()).await;
    assert_eq!(found.len(), 4, "{:?}", paths(&found));
    // The file system says which snapshot is in use, and the list of mounts may name another.
    for (place, release) in [("/data/etc/release", "2\n"), ("/before/etc/release", "1\n")] {
        let found = point.contents(&Tree::Machine, &at(place)).await.unwrap();
        let found: Vec<Bytes> = found.try_collect().await.unwrap();
        assert_eq!(found.concat(), release.as_bytes(), "{place}");
    }
    let to = tempfile::tempdir().unwrap();
    let files = point.archive(&Tree::Machine, &at("/boot/efi")).await.unwrap();
    unpack(files, to.path(), special).await.unwrap();
    assert_eq!(std::fs::read(to.path().join("efi/loader.conf")).unwrap(), b"boots\n");
    assert_windows(&point).await;

    let missing = point.list(&Tree::Machine, &at("/tree/nothing")).await;
    assert!(matches!(missing, Err(FilesError::Missing(_))));
    let circle = point.list(&Tree::Machine, &at("/tree/circle")).await;
    assert!(matches!(circle, Err(FilesError::Circle(_))));
}
