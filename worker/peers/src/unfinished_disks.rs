//! Probes, for heartbeats, which disks on this host an interrupted in-place restore has left unfinished, and which partial files wait for a restore.
//!
//! Such a disk may be on a dead server, where every access hangs. So a heartbeat waits only briefly, and no probe starts while another hangs.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::timeout;
use tresor_proto::v1;
use tresor_vocabulary::ids::PointId;
use tresor_worker_disk::partial_files::IdlePartialFile;
use tresor_worker_disk::unfinished::{Entry, UnfinishedDisks};
use tresor_worker_host::blocking::alone;

/// How long a heartbeat waits for one probe. A lease lasts thirty times as long.
const PATIENCE: Duration = Duration::from_secs(1);
/// Most disks per heartbeat, oldest first. A path may have 4 KiB.
const DISKS_MAX: usize = 64;

/// Probes the worker's list of unfinished disks, and the disks themselves.
#[derive(Debug, Default)]
pub(crate) struct UnfinishedDiskProbe {
    notes: ProbeRunner,
    disks: ProbeRunner,
    partial_files: ProbeRunner,
}

impl UnfinishedDiskProbe {
    /// The listed disks that are still unfinished. If a disk does not answer, the list is trusted.
    pub(crate) async fn disks(&self, list: UnfinishedDisks) -> Vec<v1::UnfinishedDisk> {
        let notes = list.clone();
        let noted = self.notes.call(move || (notes.noted(), notes.has_partial_files()));
        let (mut found, has_partial_files) = noted.await.unwrap_or_default();
        let mut partial = Vec::new();
        if has_partial_files {
            let list = list.clone();
            partial = self
                .partial_files
                .call(move || list.partial_files())
                .await
                .unwrap_or_default();
        }
        if !found.is_empty() {
            found = self.disks.call(move || list.all()).await.unwrap_or(found);
        }
        let disks = found.into_iter().filter_map(message);
        disks
            .chain(partial.iter().map(partial_message))
            .take(DISKS_MAX)
            .collect()
    }
}

/// Makes calls that may hang, one at a time.
#[derive(Debug, Default)]
struct ProbeRunner {
    turn: Arc<Mutex<()>>,
}

impl ProbeRunner {
    /// Returns `None` if the call times out, or if an earlier one still hangs.
    async fn call<T: Send + 'static>(&self, call: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let turn = Arc::clone(&self.turn).try_lock_owned().ok()?;
        let call = alone(move || {
            let _turn = turn;
            call()
        });
        timeout(PATIENCE, call).await.ok()?.ok()
    }
}

fn message(entry: Entry) -> Option<v1::UnfinishedDisk> {
    let point: PointId = entry.mark.point.parse().ok()?;
    Some(v1::UnfinishedDisk {
        point: point.0.to_vec().into(),
        format: entry.format_to_name().unwrap_or_default().to_owned(),
        path: entry.path,
        item: entry.item,
        disk: entry.disk,
        since: entry.mark.since,
        ..Default::default()
    })
}

fn partial_message(file: &IdlePartialFile) -> v1::UnfinishedDisk {
    v1::UnfinishedDisk {
        path: file.target.display().to_string(),
        partial_file: file.path.display().to_string(),
        bytes: file.bytes,
        ..Default::default()
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use rustix::fs::{CWD, FileType, Mode, mknodat};
    use tresor_storage::chunk::IdKeys;
    use tresor_storage::keys::Keyring;

    use super::*;
    use tresor_worker_disk::unfinished::Mark;

    #[tokio::test]
    async fn a_disk_that_does_not_answer_is_told_by_its_note_and_only_one_look_hangs() {
        let home = tempfile::tempdir().unwrap();
        let (looks, list) = (UnfinishedDiskProbe::default(), UnfinishedDisks::of(home.path()));
        assert_eq!(looks.disks(list.clone()).await, []);
        // Opening a pipe blocks until it has a writer, like opening a file on a dead server.
        let pipe = home.path().join("web.raw");
        mknodat(CWD, &pipe, FileType::Fifo, Mode::RUSR | Mode::WUSR, 0).unwrap();
        let entry = Entry {
            mark: Mark::new(PointId([7; 16]), &IdKeys::new(&Keyring::generate())),
            path: pipe.display().to_string(),
            format: String::from("qcow2"),
            disk: String::from("vda"),
            item: String::from("web"),
        };
        list.enter(&entry, b"edges").unwrap();
        let expected = message(entry).unwrap();
        assert_eq!(expected.point, [7; 16].as_slice());
        assert_eq!(expected.format, "qcow2", "the path tells another format");
        for _ in 0..2 {
            assert_eq!(looks.disks(list.clone()).await, std::slice::from_ref(&expected));
            assert!(looks.disks.turn.try_lock().is_err(), "the first look still hangs");
        }
        // Unblock the probe.
        drop(std::fs::File::options().write(true).open(&pipe).unwrap());
        let _turn = looks.disks.turn.lock().await;
    }
}
