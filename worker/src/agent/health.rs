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
pub(super) async fn watch_disk(folder: PathBuf, faults: HostFaults) {
    loop {
        sleep(INTERVAL).await;
        let probed = folder.clone();
        let probe = async { alone(move || write_block(&probed)).await? };
        judge_disk(&folder, probe, &faults).await;
    }
}

async fn judge_disk(folder: &Path, probe: impl Future<Output = io::Result<()>>, faults: &HostFaults) {
    let (mut probe, folder) = (std::pin::pin!(probe), folder.display());
    let result = match timeout(DISK_TIMEOUT, &mut probe).await {
        Ok(result) => result,
        Err(_) => {
            let why = format!(
                "a write in {folder} has hung for more than {} s",
                DISK_TIMEOUT.as_secs()
            );
            faults.set(WorkerFaultKind::Disk, Err(why));
            probe.await
        }
    };
    let result = result.map_err(|error| format!("could not write in {folder}: {error}"));
    faults.set(WorkerFaultKind::Disk, result);
}

/// Writes one block to a file without a name, so that a crash leaves nothing behind.
fn write_block(folder: &Path) -> io::Result<()> {
    let mut file = tempfile::tempfile_in(folder)?;
    file.write_all(&[1; 4096])?;
    file.sync_data()
}

/// Reports for one incarnation of the worker, until the task is aborted.
pub(super) async fn report(coordinator: Arc<dyn Coordinator>, life: Life, faults: HostFaults, slots: Arc<Slots>) {
    let mut due = Instant::now();
    loop {
        sleep(TICK).await;
        let (faults, silence) = (faults.messages(), slots.shortest_silence());
        let is_urgent = silence.is_some_and(|silence| silence < NEW_SILENCE);
        if faults.is_empty() && silence.is_none() || !is_urgent && Instant::now() < due {
            continue;
        }
        due = Instant::now() + INTERVAL;
        let report = v1::ReportHealthRequest {
            life: life.0.to_vec().into(),
            faults,
            silent_peers: slots.probe_silent_peers().await,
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
        let faults = HostFaults::default();
        let hanging = async {
            sleep(DISK_TIMEOUT / 2).await;
            assert_eq!(faults.messages(), []);
            sleep(DISK_TIMEOUT).await;
            assert_eq!(faults.messages()[0].why, "a write in /data has hung for more than 15 s");
            Ok(())
        };
        judge_disk(Path::new("/data"), hanging, &faults).await;
        assert_eq!(faults.messages(), []);
    }

    #[tokio::test]
    async fn a_disk_has_a_fault_until_a_write_succeeds_and_the_probe_leaves_no_file() {
        let (faults, parent) = (HostFaults::default(), tempfile::tempdir().unwrap());
        let folder = parent.path().join("data");
        judge_disk(&folder, async { write_block(&folder) }, &faults).await;
        assert_eq!(faults.messages()[0].kind(), Some(WorkerFaultKind::Disk));

        std::fs::create_dir(&folder).unwrap();
        judge_disk(&folder, async { write_block(&folder) }, &faults).await;
        assert_eq!(faults.messages(), []);
        assert_eq!(std::fs::read_dir(&folder).unwrap().count(), 0);
    }
}
