//! Making disks and looking at them with QEMU's own tools.

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use bytes::BytesMut;
use rustix::fs::{CWD, FileType, Mode};
use tresor_testkit::wait::Wait;
use tresor_worker::source::{DiskFormat, DiskSource, Extent, SourceSpec};

/// A folder on a real file system.
pub(crate) fn folder() -> tempfile::TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap()
}

/// Runs a program that must succeed.
pub(crate) fn run(program: &str, arguments: &[&str]) -> String {
    let output = Command::new(program)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{program} {arguments:?}: {}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

/// Bytes that look random and are the same each time.
pub(crate) fn noise(seed: u64, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new()
        .update(&seed.to_le_bytes())
        .finalize_xof()
        .fill(&mut bytes);
    bytes
}

/// A sparse raw disk: noise, zeros and text. Gives its bytes too.
pub(crate) fn raw_disk(path: &Path, size: usize) -> Vec<u8> {
    let mut bytes = vec![0; size];
    for (seed, (start, length)) in [
        (0, 70_000),
        (size / 3, 1 << 20),
        (size / 2 + 777, 5000),
        (size - 1234, 1234),
    ]
    .into_iter()
    .enumerate()
    {
        bytes[start..start + length].copy_from_slice(&noise(seed as u64 + 1, length));
    }
    let start = size / 4;
    bytes[start..start + 300_000].fill(b'x');
    let mut file = fs::File::create(path).unwrap();
    file.set_len(size as u64).unwrap();
    for (i, block) in bytes.chunks(4096).enumerate() {
        if block.iter().any(|b| *b != 0) {
            std::os::unix::fs::FileExt::write_all_at(&file, block, i as u64 * 4096).unwrap();
        }
    }
    file.flush().unwrap();
    file.sync_all().unwrap();
    bytes
}

/// Makes a snapshot as ESXi does, `esxi-000001.vmdk`: a description, and a part that has a header and an empty directory. Gives the bytes of the disk, 1 MiB,
/// which are in the image below.
pub(crate) fn esxi_snapshot(folder: &Path) -> Vec<u8> {
    let description = |id: &str, parent: &str, kind: &str, hint: &str, extent: &str| {
        format!(
            "# Disk DescriptorFile\nversion=1\nCID={id}\nparentCID={parent}\ncreateType=\"{kind}\"\n{hint}\
             # Extent description\nRW 2048 {extent}\n\n# The Disk Data Base\n#DDB\n"
        )
    };
    let base = description("0172e8a4", "ffffffff", "vmfs", "", "VMFS \"esxi-flat.vmdk\"");
    let hint = "parentFileNameHint=\"esxi.vmdk\"\n";
    let extent = "VMFSSPARSE \"esxi-000001-delta.vmdk\"";
    let snapshot = description("8f67ca74", "0172e8a4", "vmfsSparse", hint, extent);
    let mut delta = b"COWD".to_vec();
    for word in [1_u32, 3, 2048, 1, 4, 1, 5, 1, 255, 63] {
        delta.extend(word.to_le_bytes());
    }
    delta.resize(5 * 512, 0);
    let disk = noise(1, 1 << 20);
    fs::write(folder.join("esxi.vmdk"), base).unwrap();
    fs::write(folder.join("esxi-flat.vmdk"), &disk).unwrap();
    fs::write(folder.join("esxi-000001.vmdk"), snapshot).unwrap();
    fs::write(folder.join("esxi-000001-delta.vmdk"), delta).unwrap();
    disk
}

pub(crate) fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// All bytes of a source, read by extents in pieces of an odd size; gives what was read as well.
pub(crate) async fn read_all(source: &dyn DiskSource) -> (Vec<u8>, u64) {
    let mut bytes = vec![0; source.size() as usize];
    let mut read = 0;
    for extent in source.allocated(Extent::new(0, u64::MAX)).await.unwrap() {
        let mut at = extent.offset;
        while at < extent.end() {
            let length = (extent.end() - at).min(1_000_003);
            let piece = source.read(at, BytesMut::zeroed(length as usize)).await.unwrap();
            bytes[at as usize..(at + length) as usize].copy_from_slice(&piece);
            at += length;
            read += length;
        }
    }
    (bytes, read)
}

/// A disk as its name says, or as somebody has to say whose images are called `.vdi`.
pub(crate) fn spec(path: &Path) -> SourceSpec {
    SourceSpec {
        format: path
            .extension()
            .is_some_and(|extension| extension == "vdi")
            .then_some(DiskFormat::Vdi),
        ..SourceSpec::new(path)
    }
}

/// What QEMU reads from an image.
pub(crate) fn converted(image: &Path, format: &str) -> Vec<u8> {
    let raw = image.with_extension("converted");
    run(
        "qemu-img",
        &["convert", "-f", format, "-O", "raw", text(image), text(&raw)],
    );
    let bytes = fs::read(&raw).unwrap();
    fs::remove_file(raw).unwrap();
    bytes
}

/// Processes of this program that have a word in their arguments.
pub(crate) fn processes(program: &str, word: &str) -> Vec<i32> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").unwrap().flatten() {
        let Ok(pid) = entry.file_name().to_string_lossy().parse::<i32>() else {
            continue;
        };
        let Ok(line) = fs::read(entry.path().join("cmdline")) else {
            continue;
        };
        let line = String::from_utf8_lossy(&line).into_owned();
        let mut words = line.split('\0');
        if words.next().is_some_and(|first| first.ends_with(program)) && line.contains(word) {
            found.push(pid);
        }
    }
    found
}

/// Waits until something holds.
pub(crate) fn eventually(what: &str, mut holds: impl FnMut() -> bool) {
    Wait::within(Duration::from_secs(20)).poll(what, || holds().then_some(()));
}

/// A program that has an image open for writing, as a VM would.
pub(crate) struct Holder(Child);

impl Holder {
    pub(crate) fn of(image: &Path, format: &str) -> Self {
        let socket = PathBuf::from(format!("{}.sock", image.display()));
        let is_file = fs::metadata(image).unwrap().is_file();
        let driver = if is_file { "file" } else { "host_device" };
        let child = Command::new("qemu-storage-daemon")
            .arg("--blockdev")
            .arg(format!(
                "driver={format},node-name=disk,file.driver={driver},file.filename={}",
                image.display()
            ))
            .arg("--nbd-server")
            .arg(format!("addr.type=unix,addr.path={}", socket.display()))
            .args(["--export", "type=nbd,id=e,node-name=disk,writable=on"])
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        let holder = Self(child);
        // The daemon listens before its export locks the image, but it greets only afterwards.
        eventually("the daemon takes the image", || {
            let connected = std::os::unix::net::UnixStream::connect(&socket);
            connected.is_ok_and(|mut daemon| std::io::Read::read_exact(&mut daemon, &mut [0]).is_ok())
        });
        holder
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A file system of its own, gone when dropped.
pub(crate) struct SmallDisk(pub(crate) PathBuf);

impl SmallDisk {
    /// One of 256 MiB that can clone files; none as below.
    pub(crate) fn or_skipped_with_clones(folder: PathBuf) -> Option<Self> {
        let image = folder.with_extension("btrfs");
        fs::File::create(&image).unwrap().set_len(256 << 20).unwrap();
        fs::create_dir(&folder).unwrap();
        let commands: [&[&str]; 2] = [
            &["mkfs.btrfs", "-q", text(&image)],
            &["mount", "-o", "loop", text(&image), text(&folder)],
        ];
        for command in commands {
            let ran = Command::new(command[0]).args(&command[1..]).output();
            if !ran.is_ok_and(|output| output.status.success()) {
                tresor_testkit::needs::missing(format_args!("a mounted Btrfs ({} failed)", command[0]));
                return None;
            }
        }
        Some(Self(folder))
    }

    /// One of 4 MiB for a test, or none where nothing can be mounted: then the test is named as one that did not run.
    pub(crate) fn or_skipped(folder: PathBuf) -> Option<Self> {
        fs::create_dir(&folder).unwrap();
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=4m", "tresor", text(&folder)])
            .output();
        if mounted.is_ok_and(|output| output.status.success()) {
            return Some(Self(folder));
        }
        tresor_testkit::needs::missing("the right to mount");
        None
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let unmount = |options: &[&str]| {
            let ran = Command::new("umount").args(options).arg(&self.0).output();
            ran.is_ok_and(|output| output.status.success())
        };
        // The kernel closes the files of a process that has ended a moment later, when io_uring held them.
        for _ in 0..1000 {
            if unmount(&[]) {
                return;
            }
            // Real time: cleanup, which asserts nothing.
            std::thread::sleep(Duration::from_millis(20));
        }
        unmount(&["--lazy"]);
    }
}

/// A loop device over a file, given back when dropped.
pub(crate) struct Loop(pub(crate) String);

impl Loop {
    /// One for a test, or none where there are no loop devices, or not for us: then the test is named as one that did not run.
    pub(crate) fn or_skipped(path: &Path) -> Option<Self> {
        let made = Command::new("losetup").args(["--find", "--show", text(path)]).output();
        let why = match made {
            Ok(made) if made.status.success() => {
                return Some(Self(String::from_utf8(made.stdout).unwrap().trim().to_owned()));
            }
            Ok(made) => String::from_utf8_lossy(&made.stderr).trim().to_owned(),
            Err(error) => error.to_string(),
        };
        tresor_testkit::needs::missing(format_args!("a loop device ({why})"));
        None
    }

    /// Another file of the same device in a folder. libvirt makes such a one for each disk of a machine. Locks on one are not seen on the other.
    pub(crate) fn other_name(&self, folder: &Path) -> PathBuf {
        let node = folder.join("node");
        let number = fs::metadata(&self.0).unwrap().rdev();
        rustix::fs::mknodat(CWD, &node, FileType::BlockDevice, Mode::RUSR | Mode::WUSR, number).unwrap();
        node
    }
}

impl Drop for Loop {
    fn drop(&mut self) {
        run("losetup", &["--detach", &self.0]);
    }
}
