//! Finds the faults of this worker's host, and reports them with the peers that do not answer. A healthy worker sends nothing.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tresor_proto::v1;
use tresor_vocabulary::ids::WorkerId;
use tresor_vocabulary::values::WorkerFaultKind;
use tresor_worker_host::blocking::{alone, lock};
use tresor_worker_peers::slots::Slots;

use super::port::{Coordinator, Life};

/// The interval of disk probes, and of reports about lasting faults. The leader forgets a fault after three intervals.
const INTERVAL: Duration = Duration::from_secs(10);
/// How often the worker looks for new faults. It reports a newly silent peer at this rate, because backups wait for that owner.
const TICK: Duration = Duration::from_secs(2);
/// How long a silent peer counts as new.
const NEW_SILENCE: Duration = Duration::from_secs(30);
/// A disk that needs longer for one block counts as hung. A busy hypervisor's disk can take seconds.
const DISK_TIMEOUT: Duration = Duration::from_secs(15);
/// The same while other workers' backups wait for the index on that disk.
const AWAITED_DISK_TIMEOUT: Duration = Duration::from_secs(5);

/// The present faults of this host, with their reasons. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct HostFaults(Arc<Mutex<BTreeMap<WorkerFaultKind, String>>>);

impl HostFaults {
    /// Records the result of a check, and logs when a fault begins or ends.
    pub(super) fn set(&self, kind: WorkerFaultKind, result: Result<(), String>) {
        let mut faults = lock(&self.0);
        match result {
            Ok(()) if faults.remove(&kind).is_some() => tracing::info!(%kind, "a fault of this host has ended"),
            Ok(()) => {}
            Err(why) => {
                if !faults.contains_key(&kind) {
                    tracing::warn!(%kind, why, "this host has a fault");
                }
                faults.insert(kind, why);
            }
        }
    }

    fn messages(&self) -> Vec<v1::WorkerFault> {
        let faults = lock(&self.0);
        let message = |(kind, why): (&WorkerFaultKind, &String)| v1::WorkerFault {
            kind: (*kind).into(),
            why: why.clone(),
        };
        faults.iter().map(message).collect()
    }
}

/// Probes the disk with the worker's data for ever. Only one probe runs at a time, so a hung disk blocks one thread.
pub(super) async fn watch_disk(folder: PathBuf, faults: HostFaults, slots: Arc<Slots>) {
    let mut due = Instant::now() + INTERVAL;
    loop {
        sleep(TICK).await;
        if Instant::now() < due && !slots.has_running_calls() {
            continue;
        }
        due = Instant::now() + INTERVAL;
        let probed = folder.clone();
        let probe = async { alone(move || write_block(&probed)).await? };
        judge_disk(&folder, probe, &faults, || slots.has_running_calls()).await;
    }
}

async fn judge_disk(
    folder: &Path,
    probe: impl Future<Output = io::Result<()>>,
    faults: &HostFaults,
    is_awaited: impl Fn() -> bool,
) {
    let (mut probe, folder) = (std::pin::pin!(probe), folder.display());
    let began = Instant::now();
    let result = loop {
        if let Ok(result) = timeout(Duration::from_secs(1), &mut probe).await {
            break result;
        }
        let limit = if is_awaited() {
            AWAITED_DISK_TIMEOUT
        } else {
            DISK_TIMEOUT
        };
        if began.elapsed() >= limit {
            let why = format!("a write in {folder} has hung for more than {} s", limit.as_secs());
            faults.set(WorkerFaultKind::Disk, Err(why));
            break probe.await;
        }
    };
    let result = result.map_err(|error| format!("could not write in {folder}: {error}"));
    faults.set(WorkerFaultKind::Disk, result);
}

/// Writes one block to a file without a name, so that a crash leaves nothing behind.
pub(crate) fn write_block(folder: &Path) -> io::Result<()> {
    let mut file = tempfile::tempfile_in(folder)?;
    file.write_all(&[1; 4096])?;
    file.sync_data()
}

/// Reports for one incarnation of the worker, until the task is aborted.
pub(super) async fn report(coordinator: Arc<dyn Coordinator>, life: Life, faults: HostFaults, slots: Arc<Slots>) {
    let (mut due, mut reported) = (Instant::now(), 0);
    loop {
        sleep(TICK).await;
        let (faults, silence, unopened) = (faults.messages(), slots.shortest_silence(), slots.unopened_vaults());
        let has_new_fault = std::mem::replace(&mut reported, faults.len()) < faults.len();
        let is_urgent = has_new_fault || silence.is_some_and(|silence| silence < NEW_SILENCE);
        let is_healthy = faults.is_empty() && silence.is_none() && unopened.is_empty();
        if is_healthy || !is_urgent && Instant::now() < due {
            continue;
        }
        due = Instant::now() + INTERVAL;
        let report = v1::ReportHealthRequest {
            life: life.0.to_vec().into(),
            faults,
            silent_peers: slots.probe_silent_peers().await,
            unopened_vaults: unopened.iter().map(|vault| vault.0.to_vec().into()).collect(),
        };
        match coordinator.report_health(&report).await {
            Ok(answer) => answer
                .gone
                .into_iter()
                .for_each(|peer| slots.stop_probing(WorkerId(peer))),
            Err(error) => tracing::debug!(%error, "could not report the faults of this host"),
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_disk_has_a_fault_while_a_write_hangs() {
        for (is_awaited, limit) in [(false, DISK_TIMEOUT), (true, AWAITED_DISK_TIMEOUT)] {
            let faults = HostFaults::default();
            let hanging = async {
                sleep(limit / 2).await;
                assert_eq!(faults.messages(), []);
                sleep(limit).await;
                let why = format!("a write in /data has hung for more than {} s", limit.as_secs());
                assert_eq!(faults.messages()[0].why, why);
                Ok(())
            };
            judge_disk(Path::new("/data"), hanging, &faults, || is_awaited).await;
            assert_eq!(faults.messages(), []);
        }
    }

    #[tokio::test]
    async fn a_disk_has_a_fault_until_a_write_succeeds_and_the_probe_leaves_no_file() {
        let (faults, parent) = (HostFaults::default(), tempfile::tempdir().unwrap());
        let folder = parent.path().join("data");
        judge_disk(&folder, async { write_block(&folder) }, &faults, || false).await;
        assert_eq!(faults.messages()[0].kind(), Some(WorkerFaultKind::Disk));

        std::fs::create_dir(&folder).unwrap();
        judge_disk(&folder, async { write_block(&folder) }, &faults, || false).await;
        assert_eq!(faults.messages(), []);
        assert_eq!(std::fs::read_dir(&folder).unwrap().count(), 0);
    }
}
