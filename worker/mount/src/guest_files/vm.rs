//! Runs the image in a helper VM that has a point's disks and no network.
//!
//! The VM reads its disks over NBD from this process. Its writes, such as journal replays, go to throwaway overlays.
//! If this process is root, QEMU runs as a separate user that owns only this VM's directories.

use std::ffi::OsString;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use serde_json::json;
use tokio::io::AsyncReadExt as _;
use tokio::net::{UnixListener, UnixStream};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::AbortOnDropHandle;
use tresor_worker_disk::qemu::{PrivateFolder, QemuError, SandboxUser, Server, tool};
use tresor_worker_disk::source::DiskFormat;
use tresor_worker_host::blocking::{blocking, lock};
use tresor_worker_nbd::server::{self, Export, Exported, Listener, ServerLimits};

use super::error::FilesError;
use super::image::Image;
use super::monitor::{Halt, halted};

/// QEMU in `PATH`, and where RHEL and its relatives keep it.
const PROGRAMS: [&str; 2] = ["qemu-system-x86_64", "/usr/libexec/qemu-kvm"];
const SANDBOX: &str = "on,obsolete=deny,elevateprivileges=deny,spawn=deny,resourcecontrol=deny";
const KVM: &str = "/dev/kvm";
/// One port for each concurrent request, and one for cancelling requests.
pub(super) const PORTS: usize = 5;
/// The timer check is off, because the kernel panics if a busy host delays it. Skipping cipher self-tests and lock patching saves boot time.
const KERNEL_OPTIONS: &str =
    "console=ttyS0 quiet panic=-1 mitigations=off no_timer_check cryptomgr.notests noreplace-smp";
/// Timeout for QEMU to connect to its sockets, which it does before the VM boots.
const START_MAX: Duration = Duration::from_secs(60);
/// Bytes of console output that are kept.
const WORDS_MAX: usize = 4 << 10;

/// The QEMU of this host.
pub(super) fn program() -> Result<&'static str, QemuError> {
    let found = PROGRAMS.into_iter().find(|program| tool::find(program).is_some());
    found.ok_or(QemuError::NotInstalled { program: PROGRAMS[0] })
}

/// Starts QEMU with its sandbox and accelerator, but without a guest. A unit's restrictions can forbid both.
#[doc(hidden)]
pub async fn probe() -> Result<(), String> {
    let program = program().map_err(|error| error.to_string())?;
    let options = "-nodefaults -no-user-config -display none -S -machine pc,accel=kvm:tcg -monitor stdio";
    let script = format!("echo quit | {program} {options} -sandbox {SANDBOX}");
    match tool::output("sh", ["-c", &script], START_MAX).await {
        Ok(output) if output.is_success => Ok(()),
        Ok(output) => Err(output.complaint()),
        Err(error) => Err(error.to_string()),
    }
}

/// Memory of the VM in MiB.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Memory {
    /// Enough for all file systems.
    Usual = 384,
    /// LUKS may need a gigabyte to check a passphrase.
    Unlocks = 1536,
}

/// QEMU's accelerator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum QemuAccelerator {
    /// KVM if this user may use it, otherwise TCG.
    Processor,
    /// Emulation with TCG.
    Qemu,
}

/// Set when KVM has failed to run a VM, for the rest of this process's life.
static HAS_FAILED: AtomicBool = AtomicBool::new(false);

impl QemuAccelerator {
    /// Chooses the accelerator for the next VM. Blocks for some milliseconds.
    pub(super) fn next() -> Self {
        let is_closed = || {
            std::fs::metadata(KVM).is_ok_and(|kvm| is_for_root(kvm.mode(), kvm.gid())) && SandboxUser::new().is_other()
        };
        Self::with(Path::new(KVM), HAS_FAILED.load(Ordering::Relaxed) || is_closed())
    }

    /// Without access to KVM, QEMU would fall back by itself. But the short boot timeout of KVM would apply, and a busy host would boot twice.
    fn with(kvm: &Path, has_failed: bool) -> Self {
        match has_failed || File::options().read(true).write(true).open(kvm).is_err() {
            true => Self::Qemu,
            false => Self::Processor,
        }
    }

    /// Disables KVM for all later VMs of this process.
    pub(super) fn note_failure() {
        HAS_FAILED.store(true, Ordering::Relaxed);
    }

    /// The boot timeout. A boot usually takes two seconds with KVM, and half a minute without.
    pub(super) fn boot_max(self) -> Duration {
        match self {
            Self::Processor => Duration::from_secs(60),
            Self::Qemu => Duration::from_secs(5 * 60),
        }
    }
}

/// Whether a device with this mode and group is closed to a [`SandboxUser`], who gets the device's group unless that is root's.
fn is_for_root(mode: u32, group: u32) -> bool {
    let allowed = if group == 0 { mode } else { mode >> 3 };
    allowed & 0o6 != 0o6
}

/// A running helper VM. Dropping this value stops it.
pub(super) struct Vm {
    server: Arc<Server>,
    /// Why QEMU paused the VM, if it did.
    halt: Arc<OnceLock<Halt>>,
    _monitor: AbortOnDropHandle<()>,
    words: Arc<Mutex<Vec<u8>>>,
    _console: AbortOnDropHandle<()>,
    _disks: DropGuard,
    _folder: PrivateFolder,
    /// The directory of the overlays.
    images: Mutex<Option<PrivateFolder>>,
}

/// QEMU's arguments. Its sockets are in `folder`, and its overlays in `images`.
fn arguments(
    image: &Image,
    (folder, images): (&Path, &Path),
    sector_sizes: &[Option<u32>],
    (memory, runner): (Memory, QemuAccelerator),
) -> Option<Vec<OsString>> {
    let within = |name: &str| folder.join(name).to_str().map(str::to_owned);
    // QEMU options escape a comma by doubling it.
    let option = |name: &str| within(name).map(|path| path.replace(',', ",,"));
    let mut words: Vec<String> = [
        "-nodefaults",
        "-no-user-config",
        "-no-reboot",
        "-display",
        "none",
        "-sandbox",
        SANDBOX,
        "-machine",
        match runner {
            QemuAccelerator::Processor => "pc,usb=off,accel=kvm:tcg",
            QemuAccelerator::Qemu => "pc,usb=off,accel=tcg",
        },
        // With shadow page tables, KVM does not support `cmpxchg16b`, which Linux uses if the CPU offers it.
        "-cpu",
        "max,cx16=off",
        "-smp",
        match runner {
            QemuAccelerator::Processor => "2",
            // Each vCPU is a QEMU thread. On a busy host, one would spin until the other is scheduled.
            QemuAccelerator::Qemu => "1",
        },
    ]
    .map(str::to_owned)
    .into();
    let mut add = |name: &str, value: String| words.extend([name.to_owned(), value]);
    add("-append", format!("{KERNEL_OPTIONS} tresor_ports={PORTS}"));
    add("-m", (memory as u32).to_string());
    add("-kernel", image.kernel.to_str()?.to_owned());
    add("-initrd", image.tools.to_str()?.to_owned());
    add("-chardev", format!("socket,id=console,path={}", option("console")?));
    add("-serial", String::from("chardev:console"));
    add("-chardev", format!("socket,id=monitor,path={}", option("monitor")?));
    add("-mon", String::from("chardev=monitor,mode=control"));
    add("-device", format!("virtio-serial-pci,max_ports={}", PORTS + 1));
    for port in 0..PORTS {
        add(
            "-chardev",
            format!("socket,id=port{port},path={}", option(&format!("port{port}"))?),
        );
        add(
            "-device",
            format!("virtserialport,chardev=port{port},name=tresor.{port}"),
        );
    }
    for (disk, sector_size) in sector_sizes.iter().enumerate() {
        let (vault, file, overlay) = (format!("vault{disk}"), format!("file{disk}"), format!("disk{disk}"));
        let socket = json!({ "type": "unix", "path": within("disks")? });
        let nodes = [
            json!({ "driver": "nbd", "node-name": vault, "server": socket, "export": disk.to_string(), "read-only": true }),
            json!({ "driver": "file", "node-name": file, "filename": images.join(format!("{disk}.qcow2")).to_str()? }),
            json!({ "driver": "qcow2", "node-name": overlay, "file": file, "backing": vault }),
        ];
        for node in nodes {
            add("-blockdev", node.to_string());
        }
        let sectors = sector_size.map(|size| format!(",logical_block_size={size},physical_block_size={size}"));
        add(
            "-device",
            format!(
                "virtio-blk-pci,drive={overlay},serial={disk}{}",
                sectors.unwrap_or_default()
            ),
        );
    }
    Some(words.into_iter().map(OsString::from).collect())
}

impl Vm {
    /// Starts the VM. Also returns the host's ends of its ports.
    pub(super) async fn start(
        image: &Image,
        disks: Vec<Arc<dyn Exported>>,
        (memory, runner): (Memory, QemuAccelerator),
    ) -> Result<(Self, Vec<UnixStream>), FilesError> {
        let (folder, images) = (PrivateFolder::new()?, PrivateFolder::on_disk()?);
        for (number, disk) in disks.iter().enumerate() {
            let overlay = images.0.join(format!("{number}.qcow2"));
            tresor_worker_disk::qemu::create(&overlay, DiskFormat::Qcow2, disk.size(), None).await?;
        }
        let sector_sizes: Vec<_> = disks.iter().map(|disk| disk.sector_size()).collect();
        let exports = disks.into_iter().enumerate();
        let exports = exports.map(|(number, disk)| Export::new(number.to_string(), disk));
        let serving = server::Server::new(exports.collect(), ServerLimits::default());
        let listener = Listener::Unix(UnixListener::bind(folder.0.join("disks"))?);
        let stop = CancellationToken::new();
        tokio::spawn({
            let stop = stop.clone();
            async move { serving.run(listener, stop).await }
        });
        let disks = stop.drop_guard();

        let bind = |name: String| UnixListener::bind(folder.0.join(name));
        let (console, monitor) = (bind(String::from("console"))?, bind(String::from("monitor"))?);
        let ports = (0..PORTS).map(|port| bind(format!("port{port}")));
        let ports = ports.collect::<Result<Vec<_>, _>>()?;
        let (image, sockets, files) = (image.clone(), folder.0.clone(), images.0.clone());
        let server = blocking(move || {
            let stranger = SandboxUser::new();
            let image = if stranger.is_other() {
                image.copied(&files)?
            } else {
                image
            };
            let arguments = arguments(&image, (&sockets, &files), &sector_sizes, (memory, runner));
            let arguments = arguments.ok_or(QemuError::Name)?;
            stranger.own(&sockets)?;
            stranger.own(&files)?;
            Ok::<_, FilesError>(Server::start_plain(program()?, arguments, stranger)?)
        });
        let server = Arc::new(server.await?);
        let connecting = async {
            let ((console, _), (monitor, _)) = (console.accept().await?, monitor.accept().await?);
            let mut streams = Vec::with_capacity(PORTS);
            for port in &ports {
                streams.push(port.accept().await?.0);
            }
            Ok::<_, FilesError>((console, monitor, streams))
        };
        let (console, monitor, streams) = tokio::select! {
            connected = connecting => connected?,
            ended = server.ended(START_MAX) => return Err(match ended {
                Some(ended) => ended.into_error().into(),
                None => FilesError::Silent,
            }),
        };
        let words = Arc::new(Mutex::new(Vec::new()));
        let listening = tokio::spawn(listen(console, Arc::clone(&words)));
        let halt = Arc::default();
        let watching = tokio::spawn(watch(monitor, Arc::downgrade(&server), Arc::clone(&halt)));
        let vm = Self {
            server,
            halt,
            _monitor: AbortOnDropHandle::new(watching),
            words,
            _console: AbortOnDropHandle::new(listening),
            _disks: disks,
            _folder: folder,
            images: Mutex::new(Some(images)),
        };
        Ok((vm, streams))
    }

    /// Unlinks the overlays once the VM works and QEMU has them open. Their space is then freed when QEMU exits, however this process ends.
    pub(super) fn has_begun(&self) {
        drop(lock(&self.images).take());
    }

    pub(super) fn end(&self) {
        self.server.kill();
    }

    pub(super) async fn has_ended(&self) -> bool {
        self.server.ended(Duration::ZERO).await.is_some()
    }

    /// The last line on the console.
    pub(super) fn last_words(&self) -> String {
        let words = String::from_utf8_lossy(&lock(&self.words)).into_owned();
        let last = words.lines().map(str::trim).rfind(|line| !line.is_empty());
        let last = last.unwrap_or_default();
        last.chars().filter(|letter| !letter.is_control()).collect()
    }

    /// Why the VM no longer answers.
    pub(super) async fn why(&self) -> FilesError {
        match self.halt.get() {
            Some(Halt::Full) => return io::Error::from(io::ErrorKind::StorageFull).into(),
            Some(Halt::GaveUp) => return FilesError::Ended(String::from("KVM cannot run it on")),
            None => {}
        }
        match self.server.ended(Duration::from_millis(500)).await {
            // The VM has powered off, or its kernel panicked.
            Some(ended) if ended.is_success() => FilesError::Ended(self.last_words()),
            Some(ended) => ended.into_error().into(),
            None => FilesError::Silent,
        }
    }
}

/// Kills the VM if QEMU pauses it.
async fn watch(monitor: UnixStream, server: Weak<Server>, halt: Arc<OnceLock<Halt>>) {
    let Some(found) = halted(monitor).await else { return };
    if found == Halt::GaveUp {
        QemuAccelerator::note_failure();
    }
    // Only this task sets it.
    let _ = halt.set(found);
    if let Some(server) = server.upgrade() {
        server.kill();
    }
}

/// Keeps the tail of the VM's console output.
async fn listen(mut console: UnixStream, words: Arc<Mutex<Vec<u8>>>) {
    let mut piece = [0; 1024];
    while let Ok(length @ 1..) = console.read(&mut piece).await {
        let mut words = lock(&words);
        words.extend_from_slice(&piece[..length]);
        let too_many = words.len().saturating_sub(WORDS_MAX);
        words.drain(..too_many);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_has_no_network_and_each_disk_its_throw_away_image() {
        let image = Image {
            kernel: "/image/vmlinuz".into(),
            tools: "/image/initrd".into(),
        };
        let folders = (Path::new("/tmp/a,b"), Path::new("/var/tmp/c"));
        let words = arguments(
            &image,
            folders,
            &[None, Some(4096)],
            (Memory::Usual, QemuAccelerator::Qemu),
        )
        .expect("it is text");
        let words: Vec<&str> = words.iter().filter_map(|word| word.to_str()).collect();
        let all = words.join(" ");
        assert!(!all.contains("net"), "{all}");
        assert!(all.contains("path=/tmp/a,,b/port0") && all.contains("-m 384"), "{all}");
        assert!(!all.contains("kvm"), "{all}");
        assert!(
            all.contains("serial=0 ") && all.contains("serial=1,logical_block_size=4096"),
            "{all}"
        );
        let ports = words.iter().filter(|word| word.starts_with("virtserialport")).count();
        assert!(all.contains(&format!(" tresor_ports={ports} ")), "{all}");
        let nodes = words.iter().filter(|word| word.starts_with('{'));
        let nodes: Vec<serde_json::Value> = nodes.map(|node| serde_json::from_str(node).expect("a node")).collect();
        assert_eq!(nodes.len(), 6);
        assert_eq!(nodes[0]["read-only"], true);
        assert_eq!(nodes[5]["backing"], "vault1");
        assert_eq!(nodes[4]["filename"], "/var/tmp/c/1.qcow2");
    }

    #[test]
    fn a_host_without_kvm_gives_its_first_machine_the_time_that_software_needs() {
        let (there, missing) = (Path::new("/dev/null"), Path::new("/dev/null/kvm"));
        assert_eq!(QemuAccelerator::with(there, false), QemuAccelerator::Processor);
        assert_eq!(QemuAccelerator::with(there, true), QemuAccelerator::Qemu);
        assert_eq!(QemuAccelerator::with(missing, false), QemuAccelerator::Qemu);
        for (mode, group, is_closed) in [
            (0o600, 0, true),
            (0o660, 0, true),
            (0o666, 0, false),
            (0o660, 104, false),
            (0o600, 104, true),
        ] {
            assert_eq!(is_for_root(mode, group), is_closed, "{mode:o} {group}");
        }
    }
}
