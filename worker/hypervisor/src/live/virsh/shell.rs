//! Keeps a few `virsh` shells open. A backup asks libvirt dozens of times, and starting `virsh` costs more than all its other work.
//!
//! A shell has no exit status for a command. So it runs only commands whose result is known without one:
//! - Queries are repeated alone after any error.
//! - The answer to a QMP command proves its result.
//! - The guard polls a backup job after its start and its abort, whatever these commands have reported.

use std::io;
use std::os::fd::OwnedFd;
use std::sync::Mutex;

use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tresor_vocabulary::ids::{hex, random_bytes};
use tresor_worker_host::blocking::lock;

const QUERIES: [&str; 16] = [
    "backup-dumpxml",
    "checkpoint-list",
    "domblkinfo",
    "domcapabilities",
    "dominfo",
    "domjobinfo",
    "domstate",
    "dumpxml",
    "list",
    "net-dumpxml",
    "net-list",
    "pool-dumpxml",
    "pool-list",
    "secret-dumpxml",
    "secret-list",
    "vol-path",
];
const JOB_COMMANDS: [&str; 2] = ["backup-begin", "domjobabort"];
const QMP: &str = "qemu-monitor-command";

/// Each idle shell needs about 3 MB of its own.
const IDLE_MAX: usize = 12;

#[derive(Debug, Default)]
pub(super) struct Shells(Mutex<Vec<Shell>>);

#[derive(Debug)]
struct Shell {
    child: Child,
    stream: BufReader<UnixStream>,
}

impl Shell {
    fn start(uri: &str) -> io::Result<Self> {
        let (near, far) = std::os::unix::net::UnixStream::pair()?;
        near.set_nonblocking(true)?;
        let far = OwnedFd::from(far);
        let mut command = Command::new("virsh");
        // Without a cache directory it saves no history.
        command
            .args(["-c", uri])
            .env("LC_ALL", "C")
            .env("TERM", "dumb")
            .env("XDG_CACHE_HOME", "/dev/null");
        let child = command
            .stdin(far.try_clone()?)
            .stdout(far.try_clone()?)
            .stderr(far)
            .kill_on_drop(true)
            .spawn()?;
        Ok(Self {
            child,
            stream: BufReader::new(UnixStream::from_std(near)?),
        })
    }

    /// Returns output and errors between two random marks. The shell echoes its input, where quotes split the marks.
    async fn run(&mut self, words: &[&str]) -> io::Result<String> {
        let mark = hex(&random_bytes::<8>());
        self.stream
            .write_all(format!("echo @''{mark}; '{}'; echo @''{mark}\n", words.join("' '")).as_bytes())
            .await?;
        let (mark, mut text) = (format!("@{mark}\n"), Vec::new());
        for _ in 0..2 {
            text.clear();
            while !text.ends_with(mark.as_bytes()) {
                if self.stream.read_until(b'\n', &mut text).await? == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
        }
        Ok(String::from_utf8_lossy(&text[..text.len() - mark.len()]).into_owned())
    }
}

impl Shells {
    /// `None`: the caller must run the command alone.
    pub(super) async fn ask(&self, uri: &str, words: &[&str]) -> Option<Result<String, String>> {
        let is_qmp = words.first() == Some(&QMP);
        let is_plain = words
            .iter()
            .flat_map(|word| word.bytes())
            .all(|byte| matches!(byte, b' '..=b'~') && byte != b'\'');
        let is_query = QUERIES.contains(words.first()?);
        if !is_plain || !(is_qmp || is_query || JOB_COMMANDS.contains(words.first()?)) {
            return None;
        }
        let mut idle = lock(&self.0).pop();
        // A QMP command cannot be repeated, so it needs a shell that has worked.
        let mut shell = idle
            .take_if(|shell| matches!(shell.child.try_wait(), Ok(None)))
            .or_else(|| (!is_qmp).then(|| Shell::start(uri).ok())?)?;
        let text = shell
            .run(words)
            .await
            .unwrap_or_else(|error| format!("error: virsh has ended: {error}"));
        if let Some(error) = text.lines().rev().find_map(|line| Some(line.split_once("error: ")?.1)) {
            // After a restart of libvirt, the shell reports its new connection as an error, and then runs the command.
            return (!is_query).then(|| {
                text.lines()
                    .find(|line| line.starts_with('{') || *line == "Backup started")
                    .map(str::to_owned)
                    .ok_or_else(|| error.to_owned())
            });
        }
        let mut idle = lock(&self.0);
        if idle.len() < IDLE_MAX {
            idle.push(shell);
        }
        Some(Ok(text))
    }
}
