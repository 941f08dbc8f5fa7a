//! Runs `qemu-nbd` and other child processes.
//!
//! The server must never outlive us, not even after `kill -9`, and no other process may connect to it:
//! - Before the program starts, we make the socket and queue our connections to it. Then we remove the socket's name,
//!   and pass the socket on as systemd does. So nobody else can ever connect, and nothing needs cleaning up.
//! - It runs without `--persistent`, so it ends with its last client.
//! - That rule counts only after the first handshake. So the child asks the kernel (`setpriv --pdeathsig`) to kill it
//!   together with the thread that started it. That thread does nothing else, and stays until the child has ended. If
//!   the parent died before the child could ask, the child sees another parent and ends by itself.
//! - util-linux before 2.33 and BusyBox cannot ask the kernel for that. Then a shell beside the child checks every second
//!   whether the child still has its parent, and kills it if not. It does so for as long as the handshake may take.

use std::ffi::OsString;
use std::io::{self, Read};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, lchown};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::Duration;

use rustix::process::{Pid, PidfdFlags, Signal};
use tokio::sync::watch;
use tresor_vocabulary::ids::{hex, random_bytes};

use super::tool::{self, SAID_MAX, ToolDiagnostic};
use super::{Cause, QemuError};
use crate::nfs::Owner;

const PROGRAM: &str = "qemu-nbd";

/// The environment for `qemu-nbd`. Without it, glibc returns each request's buffer to the kernel, and the page faults cost more than the copy.
#[doc(hidden)]
pub const REUSE_BUFFERS: [(&str, &str); 2] = [
    ("MALLOC_MMAP_THRESHOLD_", "33554432"),
    ("MALLOC_TRIM_THRESHOLD_", "67108864"),
];

/// The `setpriv` options that kill the child when the spawning thread exits.
const BIND: [&str; 3] = ["--pdeathsig", "KILL", "--"];

/// Exits if the parent is gone. Otherwise execs the program, with the socket from standard input as descriptor 3.
const START: &str =
    r#"test "$PPID" = "$1" || exit 0; shift; exec 3<&0 </dev/null; export LISTEN_PID=$$ LISTEN_FDS=1; exec "$@""#;

/// The same, with a background watchdog. It checks the process name first, because the PID may be reused after the program exits.
const START_WATCHED: &str = r#"test "$PPID" = "$1" || exit 0
exec 3<&0 </dev/null
(
    exec 3<&- >/dev/null 2>&1
    for _ in 1 2 3 4 5 6 7 8 9; do for _ in 1 2 3 4 5 6 7 8 9 10; do
        sleep 1
        read -r name </proc/$$/comm || exit
        case $name in sh | qemu-nbd) ;; *) exit ;; esac
        grep -q "^PPid:[^0-9]*$1\$" /proc/$$/status || { kill -KILL $$; exit; }
    done; done
) &
shift; export LISTEN_PID=$$ LISTEN_FDS=1; exec "$@""#;

/// The start of an unused UID range, according to systemd's list of UID ranges.
const STRANGERS: u32 = 0x7000_0000;

/// Exits if the parent is gone. Otherwise execs a program that needs no socket, with a file size limit of 4 GiB.
const START_PLAIN: &str = r#"test "$PPID" = "$1" || exit 0; shift; ulimit -f 8388608; exec "$@""#;

#[derive(Debug, Clone)]
pub struct ChildExit {
    program: &'static str,
    pub(super) is_success: bool,
    /// Its last error message, or its exit status.
    said: ToolDiagnostic,
}

impl ChildExit {
    pub fn is_success(&self) -> bool {
        self.is_success
    }

    pub fn into_error(self) -> QemuError {
        QemuError::Failed {
            program: self.program,
            message: self.said.message,
            cause: self.said.cause,
        }
    }
}

/// A running program, mostly `qemu-nbd`. Dropping it kills it.
#[derive(Debug)]
pub struct Server {
    process: OwnedFd,
    ended: watch::Receiver<Option<ChildExit>>,
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Server {
    /// Starts `qemu-nbd` with `arguments`, and opens `connections` to it. Blocks for some milliseconds.
    /// Bad arguments or a bad image show only when the connections close: see [`ended`](Self::ended).
    pub(super) fn start(
        owner: Option<Owner>,
        arguments: Vec<String>,
        connections: usize,
    ) -> Result<(Self, Vec<UnixStream>), QemuError> {
        let failed = |source| QemuError::Start {
            program: PROGRAM,
            source,
        };
        let file = tool::find(PROGRAM).ok_or(QemuError::NotInstalled { program: PROGRAM })?;
        let (listener, streams) = private_socket(connections).map_err(failed)?;

        let (mut command, start) = match binder() {
            Some(setpriv) => {
                let mut command = Command::new(setpriv);
                command.args(BIND).arg("/bin/sh");
                (command, START)
            }
            None => (Command::new("/bin/sh"), START_WATCHED),
        };
        command
            .args(["-c", start, "sh", &std::process::id().to_string()])
            .arg(file)
            .args(arguments);
        command.stdin(OwnedFd::from(listener)).envs(REUSE_BUFFERS);
        if let Some(owner) = owner {
            owner.assign(&mut command);
        }
        Ok((Self::bound(PROGRAM, command)?, streams))
    }

    /// Starts a program that gets no input, as the user `stranger`. Blocks for some milliseconds.
    /// Without a working `setpriv`, the program may outlive this process. So it has to exit by itself when its parent is gone.
    pub fn start_plain(
        program: &'static str,
        arguments: Vec<OsString>,
        stranger: SandboxUser,
    ) -> Result<Self, QemuError> {
        let file = tool::find(program).ok_or(QemuError::NotInstalled { program })?;
        let mut command = match binder() {
            Some(setpriv) => {
                let mut command = Command::new(setpriv);
                command.args(stranger.options()).args(BIND).arg("/bin/sh");
                command
            }
            None => Command::new("/bin/sh"),
        };
        command
            .args(["-c", START_PLAIN, "sh", &std::process::id().to_string()])
            .arg(file)
            .args(arguments)
            .stdin(Stdio::null());
        Self::bound(program, command)
    }

    /// Spawns a command from a dedicated thread, which lives as long as the command.
    fn bound(program: &'static str, mut command: Command) -> Result<Self, QemuError> {
        let failed = |source| QemuError::Start { program, source };
        command.stdout(Stdio::null()).stderr(Stdio::piped()).env("LC_ALL", "C");
        let (started_in, started) = std::sync::mpsc::sync_channel(1);
        let (ended_in, ended) = watch::channel(None);
        std::thread::Builder::new()
            .name(program.to_owned())
            .spawn(move || run(program, command, &started_in, &ended_in))
            .map_err(failed)?;
        let process = started
            .recv()
            .map_err(|_| failed(io::ErrorKind::Other.into()))?
            .map_err(failed)?;
        Ok(Self { process, ended })
    }

    /// Waits up to `within` for the program to exit.
    pub async fn ended(&self, within: Duration) -> Option<ChildExit> {
        let mut ended = self.ended.clone();
        // The sender is dropped only after it has reported the end.
        let waited = tokio::time::timeout(within, ended.wait_for(Option::is_some))
            .await
            .ok()?;
        waited.ok().and_then(|ended| ended.clone())
    }

    pub(super) fn is_running(&self) -> bool {
        self.ended.borrow().is_none()
    }

    /// Kills the program; does nothing if it has already exited.
    pub fn kill(&self) {
        let _ = rustix::process::pidfd_send_signal(&self.process, Signal::KILL);
    }
}

/// This host's `setpriv`, if it supports `--pdeathsig`. It is probed once per process.
fn binder() -> Option<&'static Path> {
    static BINDER: OnceLock<Option<PathBuf>> = OnceLock::new();
    let can_bind = |setpriv: &PathBuf| can(setpriv, &[]);
    BINDER.get_or_init(|| tool::find("setpriv").filter(can_bind)).as_deref()
}

/// Whether `setpriv` can start a program with these options.
fn can(setpriv: &Path, options: &[String]) -> bool {
    let mut trying = Command::new(setpriv);
    trying.args(options).args(BIND).args(["/bin/sh", "-c", ":"]);
    let tried = trying
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    tried.is_ok_and(|status| status.success())
}

/// The user for a program that parses untrusted data. Under root, this is a random unused UID, so a compromised program has no rights on this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SandboxUser(Option<u32>);

impl Default for SandboxUser {
    fn default() -> Self {
        Self::new()
    }
}

impl SandboxUser {
    /// Chooses a random UID. Blocks for some milliseconds.
    pub fn new() -> Self {
        let stranger = Self(Some(STRANGERS + (u32::from_be_bytes(random_bytes()) >> 8)));
        let is_root = rustix::process::geteuid().is_root();
        // A container may map only a few UIDs.
        match is_root && binder().is_some_and(|setpriv| can(setpriv, &stranger.options())) {
            true => stranger,
            false => Self(None),
        }
    }

    /// Whether it differs from this process's user.
    pub fn is_other(self) -> bool {
        self.0.is_some()
    }

    /// The `setpriv` options that switch to this user.
    fn options(self) -> Vec<String> {
        let Some(number) = self.0 else { return Vec::new() };
        // Join the group that may use KVM.
        let group = std::fs::metadata("/dev/kvm").ok().map(|found| found.gid());
        let groups = match group.filter(|group| *group != 0) {
            Some(group) => format!("--groups={group}"),
            None => String::from("--clear-groups"),
        };
        let (user, group) = (format!("--reuid={number}"), format!("--regid={number}"));
        vec![user, group, groups, String::from("--no-new-privs")]
    }

    /// Makes the user the owner of a directory and its current entries.
    pub fn own(self, folder: &Path) -> io::Result<()> {
        if self.is_other() {
            for entry in std::fs::read_dir(folder)? {
                lchown(entry?.path(), self.0, self.0)?;
            }
            lchown(folder, self.0, self.0)?;
        }
        Ok(())
    }
}

type Started = io::Result<OwnedFd>;

/// Spawns the child and waits for it; runs on a dedicated thread.
fn run(
    program: &'static str,
    mut command: Command,
    started: &std::sync::mpsc::SyncSender<Started>,
    ended: &watch::Sender<Option<ChildExit>>,
) {
    // Huge pages make guest memory much faster.
    let mut child = match crate::huge_pages::with_huge_pages(|| command.spawn()) {
        Ok(child) => child,
        Err(error) => {
            let _ = started.send(Err(error));
            return;
        }
    };
    // Close our copy of the listening socket, so that the connections break when the child exits.
    drop(command);
    let opened = rustix::process::pidfd_open(Pid::from_child(&child), PidfdFlags::empty());
    let unstoppable = opened.is_err();
    if started.send(opened.map_err(io::Error::from)).is_err() || unstoppable {
        let _ = child.kill();
    }
    let mut said = Vec::new();
    if let Some(stderr) = child.stderr.take() {
        read_last(stderr, &mut said);
    }
    let end = match child.wait() {
        Ok(status) => ChildExit {
            program,
            is_success: status.success(),
            said: ToolDiagnostic::read(program, &said, &format!("it ended ({status})")),
        },
        Err(error) => ChildExit {
            program,
            is_success: false,
            said: ToolDiagnostic {
                message: error.to_string(),
                cause: Cause::Other,
            },
        },
    };
    ended.send_replace(Some(end));
}

/// Reads to the end and keeps the last part.
fn read_last(mut from: impl Read, said: &mut Vec<u8>) {
    let mut piece = [0; 4096];
    loop {
        match from.read(&mut piece) {
            Ok(0) => return,
            Ok(count) => {
                said.extend_from_slice(&piece[..count]);
                if said.len() > 2 * SAID_MAX {
                    said.drain(..said.len() - SAID_MAX);
                }
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(_) => return,
        }
    }
}

/// An unlinked listening socket, with connections already in its backlog.
fn private_socket(connections: usize) -> io::Result<(UnixListener, Vec<UnixStream>)> {
    let folder = PrivateFolder::new()?;
    let name = folder.0.join("nbd");
    let listener = UnixListener::bind(&name)?;
    let streams = (0..connections)
        .map(|_| UnixStream::connect(&name))
        .collect::<io::Result<Vec<_>>>()?;
    for stream in &streams {
        stream.set_nonblocking(true)?;
    }
    Ok((listener, streams))
}

/// Unix socket paths have at most 107 bytes.
const SOCKET_FOLDER_MAX: usize = 60;

/// A temporary directory with mode 0700, removed on drop.
#[derive(Debug)]
pub struct PrivateFolder(pub PathBuf);

impl PrivateFolder {
    pub fn new() -> io::Result<Self> {
        let temporary = std::env::temp_dir();
        let parent = if temporary.as_os_str().len() > SOCKET_FOLDER_MAX {
            Path::new("/tmp")
        } else {
            &temporary
        };
        Self::within(parent)
    }

    /// Prefers `/var/tmp`, for large files, because other temporary directories may be in memory.
    pub fn on_disk() -> io::Result<Self> {
        Self::within(Path::new("/var/tmp")).or_else(|_| Self::new())
    }

    fn within(parent: &Path) -> io::Result<Self> {
        let path = parent.join(format!("tresor-{}", hex(&random_bytes::<8>())));
        std::fs::DirBuilder::new().mode(0o700).create(&path)?;
        Ok(Self(path))
    }
}

impl Drop for PrivateFolder {
    fn drop(&mut self) {
        // At worst, an empty temporary directory stays behind.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::os::fd::AsRawFd as _;

    use super::*;

    /// The value of a line in a file of `/proc`.
    fn told(path: &str, name: &str) -> String {
        let text = std::fs::read_to_string(path).unwrap();
        let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap();
        line.trim().to_owned()
    }

    #[test]
    fn a_guest_has_huge_pages_although_we_have_none() {
        rustix::thread::disable_transparent_huge_pages(true).unwrap();
        let server = Server::start_plain("sleep", vec![OsString::from("60")], SandboxUser(None)).unwrap();
        let id = told(&format!("/proc/self/fdinfo/{}", server.process.as_raw_fd()), "Pid:");
        let enabled = |id: &str| told(&format!("/proc/{id}/status"), "THP_enabled:");
        assert_eq!((enabled("self"), enabled(&id)), (String::from("0"), String::from("1")));
    }

    #[test]
    fn a_program_that_reads_what_is_foreign_has_no_rights_here() {
        let folder = PrivateFolder::new().unwrap();
        std::fs::write(folder.0.join("disk"), "").unwrap();
        let stranger = SandboxUser::new();
        stranger.own(&folder.0).unwrap();
        let user = stranger.0.unwrap_or(rustix::process::geteuid().as_raw());
        assert_eq!(std::fs::metadata(folder.0.join("disk")).unwrap().uid(), user);

        let server = Server::start_plain("sleep", vec![OsString::from("60")], stranger).unwrap();
        let id = told(&format!("/proc/self/fdinfo/{}", server.process.as_raw_fd()), "Pid:");
        // First it is `setpriv`, and then a shell. Its name tells nothing: it begins with that of our thread, which is "sleep", too.
        let command = || std::fs::read_to_string(format!("/proc/{id}/cmdline")).unwrap();
        tresor_testkit::wait::until("the program runs", || {
            command().split_terminator('\0').skip(1).eq(["60"])
        });
        let status = format!("/proc/{id}/status");
        let users = told(&status, "Uid:");
        assert!(
            users.split_whitespace().all(|found| found == user.to_string()),
            "{users}"
        );
        if stranger.is_other() {
            assert_eq!(told(&status, "CapPrm:").trim_start_matches('0'), "");
        }
    }
}
