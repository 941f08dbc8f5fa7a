//! Hooks: host programs that quiesce applications before a guest is frozen or paused, and release them afterwards.
//!
//! An item names a hook and never carries a command. ◆ The right to edit items must not allow arbitrary code on a host.
//! So a hook runs only if nobody but root can change or replace it.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::process::{ChildStderr, Command};
use tresor_worker_disk::qemu::tool::Output;

/// The default hook directory.
pub const FOLDER: &str = "/etc/tresor/hooks";
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// Bytes kept from the end of a hook's stderr, where it says why it failed.
const COMPLAINT_MAX: usize = 16 << 10;
/// How long to drain stderr after a hook has exited.
const LAST_WORDS_MAX: Duration = Duration::from_millis(500);

/// Runs a hook with the arguments `before` or `after` and the VM's UUID. The error is a message for the operator.
pub async fn run(
    folder: &Path,
    name: &str,
    phase: &str,
    machine: impl ToString,
    limit: Duration,
) -> Result<(), String> {
    let mut command = command(&program(folder, name)?);
    command.args([phase, &machine.to_string()]);
    match finish(command, limit).await {
        Ok(Some(output)) if output.is_success => Ok(()),
        Ok(Some(output)) => Err(format!("{name} {phase} failed: {}", output.complaint())),
        Ok(None) => Err(format!("{name} {phase} took longer than {limit:?}")),
        Err(error) => Err(format!("could not start {name}: {error}")),
    }
}

/// A command without the worker's environment. A hook can leave state for its next run in `TMPDIR`.
pub fn command(program: &Path) -> Command {
    let mut command = Command::new(program);
    command.env_clear().env("PATH", PATH).env("LC_ALL", "C");
    command.env("TMPDIR", std::env::temp_dir()).current_dir("/");
    command
}

/// Waits for a hook to exit. `None` means that it timed out, and its process group was killed.
///
/// This waits for the first process, not for EOF. A hook may leave a child that keeps a database quiesced and also holds the pipe open.
pub async fn finish(mut command: Command, limit: Duration) -> io::Result<Option<Output>> {
    let mut child = command
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true)
        .spawn()?;
    let group = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
    let mut pipe = child.stderr.take();
    let mut complained = Vec::new();
    let ended = async {
        loop {
            tokio::select! {
                status = child.wait() => return status,
                () = hear(&mut pipe, &mut complained), if pipe.is_some() => pipe = None,
            }
        }
    };
    let Ok(status) = tokio::time::timeout(limit, ended).await else {
        if let Some(group) = group {
            // It may have ended just now.
            let _ = kill_process_group(group, Signal::KILL);
        }
        return Ok(None);
    };
    let status = status?;
    let _ = tokio::time::timeout(LAST_WORDS_MAX, hear(&mut pipe, &mut complained)).await;
    Ok(Some(Output {
        is_success: status.success(),
        status: status.to_string(),
        said: Vec::new(),
        complained,
    }))
}

/// Reads a pipe to EOF and keeps the tail. Cancel safe.
async fn hear(pipe: &mut Option<ChildStderr>, kept: &mut Vec<u8>) {
    let Some(pipe) = pipe else { return };
    let mut part = [0; 4096];
    while let Ok(length @ 1..) = pipe.read(&mut part).await {
        kept.extend_from_slice(&part[..length]);
        kept.drain(..kept.len().saturating_sub(COMPLAINT_MAX));
    }
}

/// The file of a hook, if only root can change it.
pub fn program(folder: &Path, name: &str) -> Result<PathBuf, String> {
    tresor_vocabulary::trusted_program::find("hook", folder, name)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::os::unix::fs::{chown, symlink};

    use super::*;
    use tresor_vocabulary::ids::MachineId;
    use tresor_worker_disk::qemu::tool::install;

    const LIMIT: Duration = Duration::from_secs(20);

    #[test]
    fn a_hook_is_a_name_in_its_folder_and_no_path() {
        for name in ["", "../sh", "/bin/sh", ".hidden", "a/b"] {
            let refused = program(Path::new("/etc/tresor/hooks"), name).unwrap_err();
            assert!(refused.ends_with("is not the name of a hook"), "{refused}");
        }
    }

    #[tokio::test]
    async fn a_hook_hears_what_is_about_to_happen_and_tells_why_it_failed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("database");
        install(&path, "[ \"$1\" = before ] || { echo \"$1 $2$HOME\" >&2; exit 3; }");
        let machine = MachineId([0x11; 16]);
        let run = |phase| run(folder.path(), "database", phase, machine, LIMIT);
        if !tresor_testkit::needs::root() {
            // Then the folder is not root's.
            assert!(run("before").await.unwrap_err().contains("other than root"));
            return;
        }
        run("before").await.unwrap();
        let failed = run("after").await.unwrap_err();
        assert_eq!(failed, format!("database after failed: after {machine}"));
    }

    #[test]
    fn a_link_to_a_good_program_counts_only_where_nobody_else_can_change_it() {
        if !tresor_testkit::needs::root() {
            return;
        }
        let folder = tempfile::tempdir().unwrap();
        symlink("/bin/true", folder.path().join("true")).unwrap();
        program(folder.path(), "true").unwrap();
        chown(folder.path(), Some(1), None).unwrap();
        let refused = program(folder.path(), "true").unwrap_err();
        assert!(refused.contains("other than root"), "{refused}");
    }

    /// Runs a script as a hook does, which writes the number of a process that it leaves into its first argument.
    async fn leave(script: &str, limit: Duration) -> (Option<Output>, Pid) {
        let folder = tempfile::tempdir().unwrap();
        let (program, left) = (folder.path().join("hook"), folder.path().join("left"));
        install(&program, script);
        let mut command = Command::new(program);
        command.arg(&left);
        let ended = finish(command, limit).await.unwrap();
        let left = std::fs::read_to_string(left).unwrap();
        (ended, Pid::from_raw(left.trim().parse().unwrap()).unwrap())
    }

    fn runs(process: Pid) -> bool {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", process.as_raw_nonzero()));
        // One that nobody has buried yet does not run.
        stat.is_ok_and(|stat| !stat.contains(") Z"))
    }

    #[tokio::test]
    async fn a_hook_may_leave_a_process_that_keeps_its_application_quiet() {
        let wait = tresor_testkit::wait::Wait::within(LIMIT);
        let script = "sleep 600 & echo $! >\"$1\"; echo done >&2";
        let (ended, left) = leave(script, tresor_testkit::wait::limit(LIMIT)).await;
        let ended = ended.unwrap();
        assert!(ended.is_success);
        wait.check("the hook ends");
        assert_eq!(ended.complained, b"done\n");
        assert!(runs(left));
        rustix::process::kill_process(left, Signal::KILL).unwrap();
    }

    #[tokio::test]
    #[ignore = "long tier"]
    async fn long_a_hook_that_takes_too_long_is_killed_with_all_that_it_began() {
        let (ended, left) = leave("sleep 60 & echo $! >\"$1\"; wait", Duration::from_secs(2)).await;
        assert!(ended.is_none());
        while runs(left) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }
}
