//! A host with a real libvirt and a real guest, played in namespaces of its own: `scripts/machines/host.sh`. Programs run there with the rights that the shipped units
//! give.
//!
//! Without root, or without the packages of `scripts/install-deps.sh machines`, stories on it are skipped by name.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tresor_testkit::wait::Wait;

use super::program::{Process, Ran, program, show_log};

/// Whose rights a worker has, of the files in `deploy/systemd`; and one that restores on its host.
pub(super) const WORKER: &[&str] = &["tresor-worker.service", "examples/machines.conf"];
pub(super) const RESTORING: &[&str] = &[
    "tresor-worker.service",
    "examples/machines.conf",
    "examples/restore-here.conf",
];
/// Where the guest's disks are. The host has it to itself.
pub(super) const IMAGES: &str = "/var/lib/libvirt/images";
/// Longest that a guest may take to start: a minute without KVM on two busy cores, and others have slower ones.
pub(super) const BOOT_MAX: Duration = Duration::from_secs(300);

/// A host with libvirt.
pub(super) struct Host {
    /// The first process of its namespaces, from outside. All others end with it.
    init: Process,
    pub(super) folder: tempfile::TempDir,
    /// How long guests were held while their backups began, milliseconds.
    pub(super) held: RefCell<Vec<u64>>,
}

impl Drop for Host {
    fn drop(&mut self) {
        // All processes of the namespaces end with their first one, and `unshare` ends after them. So nobody writes into the folder when that is removed.
        if let Some(first) = child_of(self.init.id()) {
            let _ = kill(first, Signal::SIGKILL);
            let begun = Instant::now();
            // Real time: cleanup, which asserts nothing.
            while self.init.ended().is_none() && begun.elapsed() < Duration::from_secs(10) {
                std::thread::sleep(Duration::from_millis(20));
            }
        }
        if std::thread::panicking() {
            show_log("the host", &self.folder.path().join("log.txt"));
            show_log("the guest", &self.path(&format!("{IMAGES}/console.log")));
        }
    }
}

/// The child of a process that has one.
fn child_of(process: u32) -> Option<Pid> {
    let children = std::fs::read_to_string(format!("/proc/{process}/task/{process}/children")).ok()?;
    children.split_whitespace().next()?.parse().ok().map(Pid::from_raw)
}

/// Asks again until there is an answer. Each look at a machine takes time of the processor that the machine needs, so there are few.
pub(super) fn until_the_host<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let wait = Wait::within(BOOT_MAX).every(Duration::from_millis(500));
    loop {
        if let Some(seen) = look() {
            return seen;
        }
        wait.block(format!("waited {} s for this: {what}", BOOT_MAX.as_secs()));
    }
}

/// All words that a setting has in these files of `deploy/systemd`.
fn shipped(files: &[&str], setting: &str) -> BTreeSet<String> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/systemd");
    let mut words = BTreeSet::new();
    for file in files {
        let text = std::fs::read_to_string(folder.join(file)).unwrap();
        let lines = text
            .lines()
            .filter_map(|line| line.strip_prefix(setting)?.strip_prefix('='));
        words.extend(lines.flat_map(str::split_whitespace).map(str::to_owned));
    }
    assert!(!words.is_empty(), "{files:?} have no {setting}");
    words
}

/// The folder with the kernel of guests, or why there is none.
fn guest() -> Result<PathBuf, String> {
    for program in [
        "qemu-system-x86_64",
        "libvirtd",
        "virsh",
        "unshare",
        "nsenter",
        "setpriv",
    ] {
        let found = Command::new(program).arg("--version").output();
        found.map_err(|error| format!("{program}: {error}"))?;
    }
    let cache = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let home = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache"));
    let folder = cache.or_else(home).unwrap_or_default().join("tresor/guest");
    match folder.join("guest.sh").is_file() {
        true => Ok(folder),
        false => Err(format!("there is no guest in {}", folder.display())),
    }
}

/// A text that a program must say.
pub(super) fn said(command: &mut Command) -> String {
    let Output { status, stdout, stderr } = command.output().unwrap();
    let (stdout, stderr) = (String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
    assert!(status.success(), "{command:?}: {stdout}{stderr}");
    stdout.into_owned()
}

impl Host {
    pub(super) fn or_skipped() -> Option<Self> {
        Self::in_namespaces(&[])
    }

    /// `more` are further options of `unshare`.
    pub(super) fn in_namespaces(more: &[&str]) -> Option<Self> {
        if !tresor_testkit::needs::root() {
            return None;
        }
        match guest() {
            Ok(guest) => Some(Self::start(&guest, more)),
            Err(why) => {
                tresor_testkit::needs::missing(format_args!("a host for VMs ({why})"));
                None
            }
        }
    }

    fn start(guest: &Path, more: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/machines/host.sh");
        let mut unshare = Command::new("unshare");
        unshare
            .args(["--mount", "--pid", "--fork", "--kill-child", "--mount-proc"])
            .args(more)
            .arg(script.canonicalize().unwrap())
            .arg(folder.path())
            .arg(program())
            .stdin(Stdio::null());
        let init = Process::start(unshare, &folder.path().join("log.txt"));
        let mut host = Self {
            folder,
            init,
            held: RefCell::default(),
        };
        let socket = host.path("/run/libvirt/libvirt-sock");
        // ◆ Only from then on `inside` is inside: before, it could ask the libvirt of this machine.
        until_the_host("libvirt listens", || {
            let ended = host.init.ended();
            assert!(ended.is_none(), "the host has ended: {ended:?}");
            socket.exists().then_some(())
        });
        until_the_host("libvirt answers", || {
            let asked = host.inside("virsh", &["list"]).output().unwrap();
            asked.status.success().then_some(())
        });
        for file in ["vmlinuz", "initrd.gz"] {
            std::fs::copy(guest.join(file), host.path(IMAGES).join(file)).unwrap();
        }
        host
    }

    /// A path of the host, from outside. Of `/var`, `/run` and `/etc` only: the rest is that of this machine.
    pub(super) fn path(&self, inside: &str) -> PathBuf {
        let inside = inside.trim_start_matches("/var/").trim_start_matches('/');
        self.folder.path().join(inside)
    }

    /// A program on the host, as root.
    pub(super) fn inside(&self, program: &str, arguments: &[&str]) -> Command {
        let spaces = format!("/proc/{}/ns", self.init.id());
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--mount={spaces}/mnt"))
            .arg(format!("--net={spaces}/net"))
            .arg(format!("--pid={spaces}/pid_for_children"))
            .arg(program)
            .args(arguments)
            .stdin(Stdio::null())
            .env("LC_ALL", "C")
            .env("LIBVIRT_DEFAULT_URI", "qemu:///system");
        command
    }

    /// Runs a script as root, in the folder of the images.
    pub(super) fn sh(&self, script: &str) -> String {
        said(&mut self.inside("sh", &["-ec", &format!("cd {IMAGES}; {script}")]))
    }

    pub(super) fn virsh(&self, arguments: &[&str]) -> String {
        said(&mut self.inside("virsh", &[&["-q"], arguments].concat()))
    }

    /// The product, with the user, the groups, the rights and the environment that these files give to a service.
    pub(super) fn tresor(&self, files: &[&str], arguments: &[&str]) -> Command {
        let rights = shipped(files, "AmbientCapabilities").into_iter();
        let rights = rights.map(|name| format!("+{}", name.trim_start_matches("CAP_").to_lowercase()));
        let rights = rights.collect::<Vec<_>>().join(",");
        let groups = shipped(files, "SupplementaryGroups").into_iter().collect::<Vec<_>>();
        let rights = [
            format!("--groups={}", groups.join(",")),
            format!("--bounding-set=-all,{rights}"),
            format!("--inh-caps={rights}"),
            format!("--ambient-caps={rights}"),
        ];
        let [groups, bounding, inheritable, ambient] = rights.each_ref().map(String::as_str);
        let user = [
            "--reuid=tresor",
            "--regid=tresor",
            groups,
            bounding,
            inheritable,
            ambient,
            "--no-new-privs",
            "sh",
            "-c",
            "umask 077; exec \"$@\"",
            "sh",
            "/run/tresor",
        ];
        let mut command = self.inside("setpriv", &[&user[..], arguments].concat());
        command
            .env_clear()
            .env("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
            .env("TRESOR_HOME", "/var/lib/tresor")
            .env("HOME", "/var/lib/tresor")
            .env("TMPDIR", "/run/tresor-worker");
        for setting in shipped(files, "Environment") {
            if let Some((name, value)) = setting.split_once('=').filter(|(_, value)| !value.contains('%')) {
                command.env(name, value);
            }
        }
        command
    }

    pub(super) fn json(&self, files: &[&str], arguments: &[&str]) -> serde_json::Value {
        let arguments = [&["--json"], arguments].concat();
        let ran = Ran::new(&arguments, self.tresor(files, &arguments).output().unwrap());
        assert_eq!(ran.code, 0, "{ran}");
        ran.value()
    }

    /// Backs the guest up. Answers the point, and how each disk was read.
    pub(super) fn back_up(&self, named: [&str; 2]) -> (String, Vec<String>) {
        let made = self.json(WORKER, &[&["backup"], &named[..]].concat());
        let log = self.json(WORKER, &["job", "show", &made["job"].to_string(), "--log"]);
        let at = |what: &str| {
            let lines = log["attempts"][0]["lines"].as_array().unwrap();
            let line = lines
                .iter()
                .find(|line| line["text"].as_str().unwrap().starts_with(what));
            line.map(|line| milliseconds(line["time"].as_str().unwrap()))
        };
        let begun = at("the backup job has begun").unwrap_or_else(|| panic!("{log}"));
        self.held
            .borrow_mut()
            .extend(at("the guest is held").map(|held| begun.saturating_sub(held)));
        let disks = made["disks"].as_array().unwrap().iter();
        let read = disks.map(|disk| disk["read"].as_str().unwrap().to_owned());
        (made["point"].as_str().unwrap().to_owned(), read.collect())
    }

    /// Restores a disk of a point, as a raw image.
    pub(super) fn restore(&self, point: &str, disk: &str) -> PathBuf {
        let back = format!("/var/lib/tresor/{disk}.raw");
        let to = ["restore", point, "--disk", disk, "--to", &back, "--overwrite"];
        self.json(WORKER, &to);
        self.path(&back)
    }

    /// What a file of the guest has in it, on a disk of a point.
    pub(super) fn file_in(&self, point: &str, disk: &str, file: &str) -> String {
        let back = self.restore(point, disk);
        said(Command::new("debugfs").args(["-R", &format!("cat {file}")]).arg(back))
    }

    /// A program that runs as QEMU does. What it makes, its group may change.
    pub(super) fn as_qemu(&self, program: &str, arguments: &[&str]) -> Command {
        let user = [
            "--reuid=libvirt-qemu",
            "--regid=libvirt-qemu",
            "--clear-groups",
            "sh",
            "-c",
            "umask 007; exec \"$@\"",
            "sh",
            program,
        ];
        self.inside("setpriv", &[&user[..], arguments].concat())
    }

    /// Defines the guest with two disks, starts it, and waits for its agent.
    pub(super) fn start_guest(&self) {
        for target in ["vda", "vdb"] {
            let raw = self.path(IMAGES).join(target);
            File::create(&raw).unwrap().set_len(256 << 20).unwrap();
            said(Command::new("mke2fs").args(["-q", "-t", "ext4"]).arg(&raw));
            let image = raw.with_extension("qcow2");
            said(
                Command::new("qemu-img")
                    .args(["convert", "-O", "qcow2"])
                    .args([&raw, &image]),
            );
            std::fs::remove_file(raw).unwrap();
        }
        // It belongs to QEMU's user from then on.
        File::create(self.path(&format!("{IMAGES}/console.log"))).unwrap();
        std::fs::write(self.path("/run/web.xml"), definition()).unwrap();
        self.virsh(&["define", "/run/web.xml"]);
        self.virsh(&["start", "web"]);
        self.until_it_answers("web");
    }

    pub(super) fn until_it_answers(&self, machine: &str) {
        until_the_host(&format!("the agent of {machine} answers"), || {
            let ping = ["-q", "qemu-agent-command", machine, "{\"execute\":\"guest-ping\"}"];
            let asked = self.inside("virsh", &ping).output().unwrap();
            asked.status.success().then_some(())
        });
    }

    /// Processes of the host that were started with these words in a row, from outside.
    pub(super) fn running(&self, words: &[&str]) -> Vec<Pid> {
        let space = |path: String| std::fs::read_link(path).ok();
        let ours = space(format!("/proc/{}/ns/pid_for_children", self.init.id()));
        let words = format!("\0{}\0", words.join("\0"));
        let processes = std::fs::read_dir("/proc").unwrap().flatten();
        let numbers = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
        let is_meant = |number: &i32| {
            let command = std::fs::read(format!("/proc/{number}/cmdline")).unwrap_or_default();
            String::from_utf8_lossy(&command).contains(&words) && space(format!("/proc/{number}/ns/pid")) == ours
        };
        numbers.filter(is_meant).map(Pid::from_raw).collect()
    }

    /// How often the guest has told of a freeze or a thaw.
    pub(super) fn told(&self, what: &str) -> usize {
        let console = std::fs::read(self.path(&format!("{IMAGES}/console.log"))).unwrap_or_default();
        let what = format!("hook: {what}");
        String::from_utf8_lossy(&console).matches(&what).count()
    }

    pub(super) fn is_frozen(&self) -> bool {
        let status = ["qemu-agent-command", "web", "{\"execute\":\"guest-fsfreeze-status\"}"];
        self.virsh(&status).contains("frozen")
    }

    pub(super) fn has_job(&self) -> bool {
        !self.virsh(&["domjobinfo", "web"]).contains("None")
    }
}

/// A machine with two disks.
fn definition() -> String {
    let disk = |target: &str| {
        format!(
            "<disk type='file' device='disk'><driver name='qemu' type='qcow2' discard='unmap'/>
<source file='{IMAGES}/{target}.qcow2'/><target dev='{target}' bus='virtio'/></disk>"
        )
    };
    format!(
        "<domain type='qemu'><name>web</name><memory unit='MiB'>160</memory><vcpu>1</vcpu>
<os><type arch='x86_64' machine='pc'>hvm</type><kernel>{IMAGES}/vmlinuz</kernel><initrd>{IMAGES}/initrd.gz</initrd>
<cmdline>console=ttyS0 quiet panic=-1 no_timer_check cryptomgr.notests noreplace-smp</cmdline></os><features><acpi/></features>
<devices>{}{}<serial type='file'><source path='{IMAGES}/console.log'/></serial>
<channel type='unix'><target type='virtio' name='org.qemu.guest_agent.0'/></channel><memballoon model='none'/></devices></domain>",
        disk("vda"),
        disk("vdb")
    )
}

/// The time of day in a time as logs have it: `2026-03-10T12:01:10.000Z`.
fn milliseconds(time: &str) -> u64 {
    let (_, clock) = time.split_once('T').unwrap();
    let number = |from: usize, length: usize| clock[from..from + length].parse::<u64>().unwrap();
    ((number(0, 2) * 60 + number(3, 2)) * 60 + number(6, 2)) * 1000 + number(9, 3)
}

/// Kills the program that `nsenter` runs, and nothing else.
pub(super) fn kill_inside(mut nsenter: Child) {
    kill(child_of(nsenter.id()).unwrap(), Signal::SIGKILL).unwrap();
    nsenter.wait().unwrap();
}
