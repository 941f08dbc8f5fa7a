//! Decides whether a QEMU survives the backup of a disk with an I/O thread.
//!
//! QEMU 7.2.22 aborts when an NBD client of such a disk disconnects. The fix came during version 8, and distributions backport it.
//! So the number of a version 8 or 9 proves nothing. A throw-away `qemu-storage-daemon` of the same build has the same NBD server, and is tried instead.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::sync::Mutex;
use std::time::Duration;

use serde::Deserialize;
use serde_json::{Value, json};
use tokio::io::BufReader;
use tokio::process::{ChildStdin, ChildStdout, Command};
use tresor_worker_disk::qemu::PrivateFolder;
use tresor_worker_host::blocking::lock;
use tresor_worker_lease::detached::lines;
use tresor_worker_nbd::{NbdClient, NbdOptions};

const DAEMON: &str = "qemu-storage-daemon";
/// Tests back up real VMs with I/O threads on this version.
const KNOWN_SAFE: u64 = 10;
/// Earlier versions have the race even where no assertion shows it, so a passed trial would prove too little.
const TRIED_FROM: u64 = 8;
const CONNECTIONS: usize = 50;
const TRIAL_TIMEOUT: Duration = Duration::from_secs(60);

/// The builds that have passed a trial in this process.
static PASSED: Mutex<BTreeSet<QemuBuild>> = Mutex::new(BTreeSet::new());

/// The answer to `query-version`.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub(super) struct QemuBuild {
    qemu: Version,
    /// The distribution's version, which tells builds with different patches apart.
    #[serde(default)]
    package: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct Version {
    major: u64,
    minor: u64,
    micro: u64,
}

impl fmt::Display for QemuBuild {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.qemu.major, self.qemu.minor, self.qemu.micro)
    }
}

pub(super) async fn is_safe(running: &QemuBuild) -> bool {
    is_safe_with(Path::new(DAEMON), running).await
}

async fn is_safe_with(daemon: &Path, running: &QemuBuild) -> bool {
    match running.qemu.major {
        KNOWN_SAFE.. => true,
        ..TRIED_FROM => false,
        _ if lock(&PASSED).contains(running) => true,
        _ => {
            let tried = async { tokio::time::timeout(TRIAL_TIMEOUT, trial(daemon)).await? };
            match tried.await {
                Ok(installed) if installed == *running => {
                    lock(&PASSED).insert(installed);
                    return true;
                }
                Ok(installed) => tracing::warn!(?installed, ?running, "the VM runs another build than {DAEMON}"),
                Err(error) => tracing::warn!(%error, "the trial of I/O threads with {DAEMON} has failed"),
            }
            false
        }
    }
}

/// Connects to an export in an I/O thread, and leaves in order or as a killed worker does. Returns the daemon's build if it survives.
async fn trial(daemon: &Path) -> io::Result<QemuBuild> {
    let folder = PrivateFolder::new()?;
    let mut child = Command::new(daemon)
        .args(["--object", "iothread,id=thread"])
        .args(["--blockdev", "null-co,node-name=disk,size=1048576"])
        .args(["--nbd-server", "addr.type=unix,addr.path=nbd"])
        .args([
            "--export",
            "nbd,id=export,node-name=disk,iothread=thread,fixed-iothread=on",
        ])
        .args(["--chardev", "stdio,id=qmp", "--monitor", "chardev=qmp"])
        .current_dir(&folder.0)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .kill_on_drop(true)
        .spawn()?;
    let pipes = child.stdin.take().zip(child.stdout.take());
    let (input, output) = pipes.ok_or(io::ErrorKind::BrokenPipe)?;
    let mut monitor = Monitor(input, BufReader::new(output));
    monitor.execute("qmp_capabilities").await?;
    let options = NbdOptions {
        export: String::from("disk"),
        ..NbdOptions::default()
    };
    for connection in 0..CONNECTIONS {
        let client = NbdClient::connect(&folder.0.join("nbd"), &options).await;
        let client = client.map_err(io::Error::other)?;
        if connection % 2 == 1 {
            client.disconnect_within(TRIAL_TIMEOUT).await;
        }
    }
    let build = serde_json::from_value(monitor.execute("query-version").await?)?;
    // The end of a backup stops the server, too.
    monitor.execute("nbd-server-stop").await?;
    Ok(build)
}

/// QMP on the daemon's standard input and output.
struct Monitor(ChildStdin, BufReader<ChildStdout>);

impl Monitor {
    async fn execute(&mut self, command: &str) -> io::Result<Value> {
        lines::write(&mut self.0, &json!({ "execute": command })).await?;
        while let Some(mut message) = lines::read::<Value>(&mut self.1).await? {
            if let Some(error) = message.get("error") {
                return Err(io::Error::other(error.to_string()));
            }
            if let Some(answer) = message.get_mut("return") {
                return Ok(answer.take());
            }
        }
        Err(io::Error::other("the daemon has ended"))
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_worker_disk::qemu::tool;

    use super::*;

    fn build(major: u64, package: &str) -> QemuBuild {
        serde_json::from_value(json!({"qemu": {"major": major, "minor": 2, "micro": 0}, "package": package})).unwrap()
    }

    /// A script with the daemon's monitor, and with `qemu-nbd` as its server. The installed daemon may be one that aborts.
    fn daemon(folder: &Path, major: u64, server_options: &str) -> std::path::PathBuf {
        let path = folder.join(format!("daemon-{major}{server_options}"));
        let version = json!({"return": {"qemu": {"major": major, "minor": 2, "micro": 0}, "package": "ours"}});
        let script = format!(
            "truncate -s 1M disk; qemu-nbd --fork --pid-file $PWD/pid -f raw -x disk -k $PWD/nbd -e 4 {server_options} disk\n\
             read -r line; echo '{{\"return\": {{}}}}'\n\
             read -r line; echo '{version}'\n\
             read -r line; kill $(cat pid); echo '{{\"return\": {{}}}}'"
        );
        tool::install(&path, &script);
        path
    }

    #[tokio::test]
    async fn versions_8_and_9_are_safe_only_if_the_same_build_survives_a_trial() {
        let folder = tempfile::tempdir().unwrap();
        let (survives, ends) = (daemon(folder.path(), 8, "--persistent"), daemon(folder.path(), 8, ""));
        let missing = folder.path().join("missing");
        assert!(!is_safe_with(&ends, &build(8, "ours")).await);
        assert!(!is_safe_with(&missing, &build(8, "ours")).await);
        assert!(!is_safe_with(&survives, &build(8, "an older package")).await);
        assert!(is_safe_with(&survives, &build(8, "ours")).await);

        assert!(!is_safe_with(&daemon(folder.path(), 7, "--persistent"), &build(7, "ours")).await);
        assert!(is_safe_with(&missing, &build(10, "ours")).await);
    }

    #[tokio::test]
    #[ignore = "long tier"]
    async fn long_the_installed_qemu_passes_the_trial_unless_it_is_the_version_that_aborts() {
        let printed = tool::output(DAEMON, ["--version"], TRIAL_TIMEOUT).await.unwrap().said;
        let aborts = String::from_utf8_lossy(&printed).contains("version 7.2.");
        let tried = trial(Path::new(DAEMON)).await;
        assert_eq!(tried.is_err(), aborts, "{tried:?}");
    }
}
