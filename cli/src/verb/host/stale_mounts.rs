//! Restarts a service whose sandbox has kept a file system that the host has unmounted.
//!
//! The kernel unmounts the sandbox's copy only if nothing is mounted below it, and systemd binds each writable directory there.
//! The service would keep a disk busy that its operator wants to unplug, and restore files that the host cannot see.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use rustix::process::{Signal, getpid, kill_process};
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Answer;

const INTERVAL: Duration = Duration::from_secs(1);

/// Runs a service. Under systemd, a stale mount stops it in order, with an error that makes systemd start it again.
pub(crate) async fn restarting(mut service: LocalBoxFuture<'_, Result<Answer, CliError>>) -> Result<Answer, CliError> {
    if tresor_worker::doctor::socket_of_service().is_none() {
        return service.await;
    }
    let point = tokio::select! {
        ended = &mut service => return ended,
        point = first_stale() => point,
    };
    // After SIGINT a worker keeps its index slots.
    let _ = kill_process(getpid(), Signal::INT);
    service.await?;
    let why = format!("the host has unmounted {point}");
    Err(CliError::Process(
        String::from("the service must start again"),
        None,
        why.into(),
    ))
}

async fn first_stale() -> String {
    let read = || {
        mounts(&String::from_utf8_lossy(
            &std::fs::read("/proc/self/mountinfo").unwrap_or_default(),
        ))
    };
    let mut before = read();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let now = read();
        if let Some(point) = stale(&before, &now) {
            return point.to_owned();
        }
        before = now;
    }
}

/// By their ids and mount points: whether each mount follows one of the host (`master:N` in proc_pid_mountinfo(5)).
type Mounts = BTreeMap<(String, String), bool>;

fn mounts(table: &str) -> Mounts {
    let mount = |line: &str| {
        let fields = Vec::from_iter(line.split(' ').take_while(|field| *field != "-"));
        let [id, _, _, _, point, _, tags @ ..] = &fields[..] else {
            return None;
        };
        Some((
            ((*id).to_owned(), (*point).to_owned()),
            tags.iter().any(|tag| tag.starts_with("master:")),
        ))
    };
    table.lines().filter_map(mount).collect()
}

/// A mount that has outlived its original, and has another mount below it. A new sandbox has none, so the service cannot restart in a loop.
fn stale<'m>(before: &Mounts, now: &'m Mounts) -> Option<&'m str> {
    let orphans = now
        .iter()
        .filter(|(mount, follows)| !**follows && before.get(*mount) == Some(&true));
    let has_one_below = |point: &&str| {
        now.keys()
            .any(|(_, other)| other.strip_prefix(*point).is_some_and(|rest| rest.starts_with('/')))
    };
    orphans.map(|((_, point), _)| point.as_str()).find(has_one_below)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mount_is_stale_when_it_loses_its_original() {
        let table = |tags: &str| {
            mounts(&format!(
                "1 0 8:1 / / ro shared:9 master:1 - ext4 /dev/sda1 rw\n\
                 2 1 8:17 / /mnt/usb ro shared:10{tags} - ext4 /dev/sdb1 rw\n\
                 3 2 8:17 /stores /mnt/usb/stores rw shared:11{tags} - ext4 /dev/sdb1 rw\n"
            ))
        };
        let (mounted, unmounted) = (table(" master:2"), table(""));
        assert_eq!(stale(&mounted, &unmounted), Some("/mnt/usb"));
        assert_eq!(stale(&mounted, &mounted), None);
        // The host's own mount is private.
        assert_eq!(stale(&unmounted, &unmounted), None);
    }
}
