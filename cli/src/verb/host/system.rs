//! Looks at the real host, and runs its programs. These commands do one thing at a time, so the calls block.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use rustix::time::{ClockId, clock_gettime};
use tresor_cli_base::error::CliError;
use tresor_proto::tls::Identity;
use tresor_worker::live::FOLDERS;
use tresor_worker::path_guard;

use super::USER;
use super::plan::{DirectoryState, Host};
use super::unit::{Unit, UnitState};

pub(super) struct System {
    pub uid: u32,
    pub gid: u32,
}

impl System {
    /// Fails unless root runs this on a host with systemd and the package.
    pub(super) fn open() -> Result<Self, CliError> {
        if !Path::new("/run/systemd/system").exists() {
            return Err(CliError::usage_hint(
                "systemd does not run on this host",
                "start the processes yourself (docs/operations/cluster.md); `tresor status` names the faults of workers",
            ));
        }
        if !rustix::process::geteuid().is_root() {
            return Err(CliError::usage_hint("this command needs root", "run it with sudo"));
        }
        let id = |option| run("id", &[option, USER]).ok()?.parse().ok();
        match (id("-u"), id("-g"), run("systemctl", &["cat", "tresor-worker.service"])) {
            (Some(uid), Some(gid), Ok(_)) => Ok(Self { uid, gid }),
            _ => Err(CliError::usage_hint(
                "this host lacks Tresor's units or its user",
                "install the package or the tarball (docs/getting-started/install.md)",
            )),
        }
    }
}

/// Runs a program, and returns its output.
pub(super) fn run(program: &str, arguments: &[&str]) -> Result<String, CliError> {
    // `su` without a login shell leaves the system's programs out of PATH.
    finish(
        Command::new(program)
            .args(arguments)
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin"),
    )
}

pub(super) fn finish(command: &mut Command) -> Result<String, CliError> {
    let program = PathBuf::from(command.get_program());
    let output = command
        .stdin(Stdio::null())
        .output()
        .map_err(CliError::file("run", &program))?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(CliError::Process(
            format!("{} has failed", program.display()),
            None,
            text(&output.stderr).into(),
        )),
    }
}

/// The last lines that a unit's newest process has logged.
pub(super) fn last_log_lines(unit: Unit) -> String {
    let invocation = run(
        "systemctl",
        &["show", "--value", "--property=InvocationID", &unit.to_string()],
    );
    let filter = format!("_SYSTEMD_INVOCATION_ID={}", invocation.unwrap_or_default());
    let _ = run("journalctl", &["--sync"]);
    let lines = run("journalctl", &["--quiet", "--output=cat", "--lines=2", &filter]);
    lines.unwrap_or_default().replace('\n', "; ")
}

impl Host for System {
    fn read(&self, path: &Path) -> Option<String> {
        std::fs::read(path)
            .ok()
            .map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
    }

    fn directory(&self, path: &Path) -> DirectoryState {
        let is_empty = || {
            path.read_dir()
                .is_ok_and(|all| all.flatten().all(|entry| entry.file_name() == "lost+found"))
        };
        match path.metadata() {
            _ if path_guard::check_mounted(path).is_err() => DirectoryState::Unmounted,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => DirectoryState::Missing,
            Ok(found) if !found.is_dir() => DirectoryState::Missing,
            // A directory that everybody may write, such as /var/tmp, needs no other owner.
            Ok(found) if found.uid() == 0 && found.mode() & 0o002 == 0 && is_empty() => DirectoryState::Unused,
            _ => DirectoryState::InUse,
        }
    }

    /// Distributions differ, and `qemu.conf` can name any group. libvirt gives its directory of running VMs to that group.
    fn qemu_group(&self) -> Option<String> {
        run("getent", &["group", "libvirt"]).ok()?;
        let id = Path::new(FOLDERS).metadata().ok()?.gid().to_string();
        let entry = run("getent", &["group", &id]).unwrap_or(id);
        entry.split(':').next().map(str::to_owned)
    }

    fn is_in_libvirt_group(&self) -> bool {
        run("id", &["-nG", USER]).is_ok_and(|groups| groups.split(' ').any(|group| group == "libvirt"))
    }

    fn unit(&self, unit: Unit) -> UnitState {
        let shown = run("systemctl", &["show", &unit.to_string()]).unwrap_or_default();
        let property = |name: &str| {
            let value = shown
                .lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
            value.unwrap_or_default()
        };
        let started = property("ExecMainStartTimestampMonotonic")
            .parse()
            .ok()
            .map(Duration::from_micros);
        let program = std::fs::metadata(format!("/proc/{}/exe", property("MainPID")));
        let installed = std::fs::metadata("/usr/bin/tresor");
        UnitState {
            is_enabled: property("UnitFileState") == "enabled",
            is_active: property("ActiveState") == "active",
            has_failed: property("ActiveState") == "failed" || property("SubState").starts_with("auto-restart"),
            has_old_settings: started.is_some_and(|started| has_changed_since(unit, started)),
            has_old_program: matches!((program, installed), (Ok(old), Ok(new)) if old.ino() != new.ino()),
        }
    }

    fn joined(&self, unit: Unit) -> Option<String> {
        let identity = Identity::load(&unit.identity()).ok()??;
        Some(identity.ca().fingerprint().to_string())
    }
}

/// Whether a unit's settings are younger than its process. `started` is on the monotonic clock.
fn has_changed_since(unit: Unit, started: Duration) -> bool {
    let monotonic = Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default();
    let (running_for, now) = (
        monotonic.saturating_sub(started),
        SystemTime::from(jiff::Timestamp::now()),
    );
    let mut files = vec![unit.environment_file(), unit.drop_in_directory()];
    files.extend((unit != Unit::Console).then(|| "/etc/tresor/config.toml".into()));
    let drop_ins = unit.drop_in_directory().read_dir().into_iter().flatten().flatten();
    files.extend(drop_ins.map(|entry| entry.path()));
    let age = |path: &PathBuf| now.duration_since(path.metadata().ok()?.modified().ok()?).ok();
    files.iter().filter_map(age).any(|age| age < running_for)
}
