//! Finds and runs programs.

use std::ffi::OsStr;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Command;
use tresor_worker_host::blocking::blocking;

use super::{Cause, QemuError};
use crate::nfs::Owner;

/// The most bytes kept of a program's error output.
pub(super) const SAID_MAX: usize = 16 << 10;

/// Finds a program in `PATH`.
pub fn find(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH")?;
    std::env::split_paths(&path)
        .map(|folder| folder.join(program))
        .find(|file| {
            file.metadata()
                .is_ok_and(|found| found.is_file() && found.permissions().mode() & 0o111 != 0)
        })
}

/// The longest program output that is read. The largest VM definition has some hundred kilobytes.
const OUTPUT_MAX: u64 = 16 << 20;
/// The longest error message that is reported, in characters.
const COMPLAINT_MAX: usize = 500;

#[derive(Debug)]
pub struct Output {
    pub is_success: bool,
    /// The exit status as text.
    pub status: String,
    /// Standard output.
    pub said: Vec<u8>,
    /// Standard error.
    pub complained: Vec<u8>,
}

impl Output {
    /// The last line of standard error, or else the exit status.
    pub fn complaint(&self) -> String {
        let text = String::from_utf8_lossy(&self.complained);
        let last = text.lines().map(str::trim).rfind(|line| !line.is_empty());
        let last = last.unwrap_or(&self.status);
        let last = last.strip_prefix("error: ").unwrap_or(last);
        last.chars().filter(|c| !c.is_control()).take(COMPLAINT_MAX).collect()
    }
}

/// Runs a program to completion, whatever its exit status. Dropping the future kills it.
pub async fn output<I>(program: &'static str, arguments: I, timeout: Duration) -> Result<Output, QemuError>
where
    I: IntoIterator<Item: AsRef<OsStr>>,
{
    output_as(None, program, arguments, timeout).await
}

async fn output_as<I>(
    owner: Option<Owner>,
    program: &'static str,
    arguments: I,
    timeout: Duration,
) -> Result<Output, QemuError>
where
    I: IntoIterator<Item: AsRef<OsStr>>,
{
    let file = find(program).ok_or(QemuError::NotInstalled { program })?;
    let mut command = Command::new(file);
    command.args(arguments);
    if let Some(owner) = owner {
        owner.assign(command.as_std_mut());
    }
    match finish(command, timeout).await {
        Ok(Some(output)) => Ok(output),
        Ok(None) => Err(QemuError::TimedOut {
            program,
            what: "end",
            after: timeout,
        }),
        Err(source) => Err(QemuError::Start { program, source }),
    }
}

/// As [`output`], for any command. `None` means that it timed out and was killed.
pub async fn finish(mut command: Command, timeout: Duration) -> io::Result<Option<Output>> {
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .env("LC_ALL", "C")
        .kill_on_drop(true)
        .spawn()?;
    let (stdout, stderr) = (child.stdout.take(), child.stderr.take());
    let ran = async {
        // Output beyond the limit is not read, so the program fails to write it.
        let (said, complained) = tokio::try_join!(read_all(stdout), read_all(stderr))?;
        let status = child.wait().await?;
        Ok::<_, io::Error>(Output {
            is_success: status.success(),
            status: status.to_string(),
            said,
            complained,
        })
    };
    match tokio::time::timeout(timeout, ran).await {
        Ok(ran) => ran.map(Some),
        Err(_) => Ok(None),
    }
}

async fn read_all(from: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(from) = from {
        from.take(OUTPUT_MAX).read_to_end(&mut bytes).await?;
    }
    Ok(bytes)
}

/// Runs a program that has to succeed, and returns its standard output. Dropping the future kills it.
pub(super) async fn run<I>(program: &'static str, arguments: I, timeout: Duration) -> Result<Vec<u8>, QemuError>
where
    I: IntoIterator<Item: AsRef<OsStr>>,
{
    succeeded(program, output(program, arguments, timeout).await?)
}

/// As [`run`], for a program that opens this image.
pub(super) async fn run_on<I>(
    image: &Path,
    program: &'static str,
    arguments: I,
    timeout: Duration,
) -> Result<Vec<u8>, QemuError>
where
    I: IntoIterator<Item: AsRef<OsStr>>,
{
    run_on_chain(vec![image.to_owned()], program, arguments, timeout).await
}

pub(super) async fn run_on_chain<I>(
    chain: Vec<PathBuf>,
    program: &'static str,
    arguments: I,
    timeout: Duration,
) -> Result<Vec<u8>, QemuError>
where
    I: IntoIterator<Item: AsRef<OsStr>>,
{
    let owner = blocking(move || Owner::for_chain(&chain)).await;
    succeeded(program, output_as(owner, program, arguments, timeout).await?)
}

fn succeeded(program: &'static str, output: Output) -> Result<Vec<u8>, QemuError> {
    if output.is_success {
        return Ok(output.said);
    }
    let ToolDiagnostic { message, cause } = ToolDiagnostic::read(program, &output.complained, &output.status);
    Err(QemuError::Failed {
        program,
        message,
        cause,
    })
}

/// The extra line that QEMU prints after a lock error.
const LOCK_HINT: &str = "Is another process using the image";

/// The error that a failed program reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ToolDiagnostic {
    /// Its last error message with continuation lines, without the program's name and our `json:` node.
    pub(super) message: String,
    pub(super) cause: Cause,
}

impl ToolDiagnostic {
    /// Parses the end of a program's standard error; falls back to `status` if it is empty.
    pub(super) fn read(program: &str, said: &[u8], status: &str) -> Self {
        let text = String::from_utf8_lossy(said);
        let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
        // An error message begins with the program's name. Lines without the name belong to the message before.
        let own = |line: &str| line.strip_prefix(program)?.strip_prefix(": ").map(str::to_owned);
        let is_complaint = |line: &&str| own(line).is_some_and(|rest| !rest.starts_with("warning: "));
        let first = lines.iter().rposition(is_complaint);
        let first = first.unwrap_or(lines.len().saturating_sub(1));
        let Some(complaint) = lines.get(first) else {
            return Self {
                message: status.to_owned(),
                cause: Cause::Other,
            };
        };
        let complaint = own(complaint).unwrap_or_else(|| (*complaint).to_owned());
        let complaint = complaint.rsplit_once("}': ").map_or(&*complaint, |(_, rest)| rest);
        let more = lines[first + 1..]
            .iter()
            .filter(|line| own(line).is_none() && !line.starts_with(LOCK_HINT));
        let all = std::iter::once(complaint).chain(more.copied()).collect::<Vec<_>>();
        Self {
            message: all.join("; ").chars().filter(|c| !c.is_control()).take(500).collect(),
            cause: Cause::of(complaint),
        }
    }
}

/// Installs a shell script. A child process writes it, because a file that any of our threads has open for writing cannot be executed.
#[cfg(any(test, feature = "testing"))]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
pub fn install(path: &Path, script: &str) {
    use std::io::Write as _;
    let mut install = std::process::Command::new("install")
        .args(["-m", "755", "/dev/stdin"])
        .arg(path)
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let text = format!("#!/bin/sh\n{script}\n");
    install.stdin.take().unwrap().write_all(text.as_bytes()).unwrap();
    assert!(install.wait().unwrap().success());
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;

    fn read(said: &str) -> (String, Cause) {
        let ToolDiagnostic { message, cause } =
            ToolDiagnostic::read("qemu-nbd", said.as_bytes(), "signal: 9 (SIGKILL)");
        (message, cause)
    }

    #[test]
    fn a_message_is_the_last_complaint_without_noise() {
        let said =
            "warning\nqemu-nbd: Failed to blk_new_open 'json:{\"driver\":\"qcow2\"}': Image is not in qcow2 format\n\n";
        assert_eq!(read(said), (String::from("Image is not in qcow2 format"), Cause::Other));
        assert_eq!(read(" \n"), (String::from("signal: 9 (SIGKILL)"), Cause::Other));
        assert_eq!(read("Segmentation fault\n").0, "Segmentation fault");
        let warned = "qemu-nbd: Could not open '/a': Permission denied\nqemu-nbd: warning: something\n";
        assert_eq!(
            read(warned),
            (String::from("Could not open '/a': Permission denied"), Cause::Denied)
        );
    }

    #[test]
    fn a_lock_is_told_from_a_block() {
        let locked = "qemu-nbd: Failed to blk_new_open 'json:{}': Failed to get \"write\" lock\nIs another process using the image [/a.qcow2]?\n";
        assert_eq!(
            read(locked),
            (String::from("Failed to get \"write\" lock"), Cause::Locked)
        );
        let base = "qemu-nbd: Could not open '/b': No such file or directory\nCould not open backing image.\n";
        assert_eq!(
            read(base).0,
            "Could not open '/b': No such file or directory; Could not open backing image."
        );
        let truncated = "qemu-nbd: Failed to blk_new_open 'json:{}': block-vpc: free_data_block_offset points after the end of file. The image has been truncated.\n";
        assert_eq!(read(truncated).1, Cause::Other);
    }

    #[tokio::test]
    async fn a_program_that_fails_hangs_or_is_missing_has_its_own_error() {
        let ran = run("false", ["x"], Duration::from_secs(10)).await;
        assert!(matches!(ran, Err(QemuError::Failed { .. })));
        let ran = run("sleep", ["60"], Duration::from_millis(50)).await;
        assert!(matches!(ran, Err(QemuError::TimedOut { .. })));
        let ran = run("tresor-has-no-such-program", ["x"], Duration::from_secs(10))
            .await
            .unwrap_err();
        assert_eq!(ran.hint(), Some("install qemu-utils"));
    }
}
