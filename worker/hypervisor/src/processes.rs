//! The registry of detached job processes on this host. Each outlives the worker that started it, and the next worker finds it here.
//!
//! ```text
//! FOLDER/apart/JOB-POINT/      one for each job; the point that it reads, in hexadecimal
//! FOLDER/apart/JOB-POINT/s     a socket, where the process listens to its worker
//! FOLDER/apart/JOB-POINT/need  what needs the point still, for people: a machine whose disk is not complete without it
//! ```
//! ◆ The directory is created before the process starts and removed after it ends, so no worker loses track of a process.
//! While it exists, no failure ends the job, and the log keeps the point. With a `need` file it outlasts its process, and the next attempt
//! starts another. With a VM's state file it stays until the log records the job's end.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::io::BufReader;
use tokio::net::UnixStream;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{JobId, PointId, hex, unhex};
use tresor_worker_host::blocking::lock;
use tresor_worker_lease::detached::lines;
use tresor_worker_lease::failure::Failure;
use tresor_worker_lease::port::{HeartbeatReply, LeaseId};
use tresor_worker_pipeline::control::ControlError;
use tresor_worker_pipeline::files;

use crate::live::instant_restore::{has_machine, is_needed};

const NEED: &str = "need";
/// Timeout for a process to exit.
const END_MAX: Duration = Duration::from_secs(20);

/// Identifies a process by job and point. The job id alone is ambiguous, because a log that lost its newest entries reuses ids.
pub type Process = (JobId, PointId);

/// A command from any worker, on its own connection. The process replies whether it will exit, and closes the connection when it has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProcessCommand {
    /// Its job has ended.
    End,
    /// The job is unknown. The process exits if no client is connected.
    EndIfUnused,
    /// The worker has restarted. The process repeats its initial reply instead, and closes the connection when it exits.
    Tell,
}

/// Jobs whose processes must stop.
#[derive(Debug)]
pub struct JobsToStop {
    ended: Vec<JobId>,
    unknown: Vec<JobId>,
}

impl JobsToStop {
    /// Extracts them from a coordinator's heartbeat reply; `None` if there are none.
    pub fn of(beat: &HeartbeatReply) -> Option<Self> {
        let is_any = !beat.ended.is_empty() || !beat.unknown.is_empty();
        is_any.then(|| Self {
            ended: beat.ended.clone(),
            unknown: beat.unknown.clone(),
        })
    }

    fn word(&self, (job, _): &Process) -> Option<ProcessCommand> {
        match self.ended.contains(job) {
            true => Some(ProcessCommand::End),
            false => self.unknown.contains(job).then_some(ProcessCommand::EndIfUnused),
        }
    }
}

/// The detached processes of one worker directory.
#[derive(Debug)]
pub struct Processes {
    folder: PathBuf,
    known: Mutex<BTreeSet<Process>>,
    pub streams: crate::live::streams::Streams,
    /// Wakes the VM inventory after a job has defined or removed a VM.
    pub vms_changed: Arc<tokio::sync::Notify>,
}

fn parse(name: &str) -> Option<Process> {
    let (job, point) = name.split_once('-')?;
    Some((JobId(job.parse().ok()?), PointId(unhex(point)?)))
}

/// Describes what still needs the point of the process with this directory. A VM that was removed with its disks needs nothing.
pub fn need_in(room: &Path) -> Option<String> {
    let need = match std::fs::read_to_string(room.join(NEED)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        // ◆ A read error, such as running out of file descriptors, must not release a VM's disk.
        Err(error) => return Some(format!("something that cannot be read ({error})")),
        Ok(need) => need,
    };
    is_needed(room).then_some(need)
}

/// Whether a socket error means that the process never started or has died, possibly during the connection.
pub fn is_dead(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, NotFound};
    matches!(
        error.kind(),
        NotFound | ConnectionRefused | ConnectionReset | BrokenPipe
    )
}

impl Processes {
    /// ◆ Makes a failure transient if the job's process still runs here, or its point is needed. Else the log would release the point beneath a VM.
    pub fn keep_open(&self, job: JobId, mut failure: Failure) -> Failure {
        if failure.kind != Kind::Lost && self.has(job) {
            failure.kind = Kind::Retry;
        }
        failure
    }

    /// Finds what earlier workers started. `folder` is the worker's.
    pub fn open(folder: &Path) -> Result<Self, ControlError> {
        let folder = folder.join("apart");
        let trouble = |error| files::trouble("could not read the directory", &folder, error);
        let mut known = BTreeSet::new();
        match std::fs::read_dir(&folder) {
            Ok(entries) => {
                for entry in entries {
                    let name = entry.map_err(trouble)?.file_name();
                    known.extend(name.to_str().and_then(parse));
                }
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(trouble(error)),
        }
        Ok(Self {
            folder,
            known: Mutex::new(known),
            streams: Default::default(),
            vms_changed: Arc::default(),
        })
    }

    fn room_of(&self, (job, point): &Process) -> PathBuf {
        self.folder.join(format!("{}-{}", job.0, hex(&point.0)))
    }

    /// The socket path of a process, which need not exist.
    pub fn socket(&self, process: &Process) -> PathBuf {
        self.room_of(process).join("s")
    }

    /// Registers a process before it starts, and returns its working directory. An existing directory is kept.
    pub fn begin(&self, process: Process) -> Result<PathBuf, ControlError> {
        let room = self.room_of(&process);
        files::make_folder(&room)?;
        lock(&self.known).insert(process);
        Ok(room)
    }

    /// Whether a job has a process, or needs another one.
    pub fn has(&self, job: JobId) -> bool {
        lock(&self.known).iter().any(|(known, _)| *known == job)
    }

    /// Durably records what needs the point of a process. Call this before the dependency begins. [`Self::release`] ends it.
    pub fn need(&self, process: &Process, what: &str) -> Result<(), ControlError> {
        files::replace(&self.room_of(process).join(NEED), what.as_bytes())
    }

    /// Notes that nothing needs the point of a process any more. So the process ends when it is told to.
    pub fn release(&self, process: &Process) -> Result<(), ControlError> {
        files::remove(&self.room_of(process).join(NEED))
    }

    pub fn need_of(&self, process: &Process) -> Option<String> {
        need_in(&self.room_of(process))
    }

    /// Forgets a process that has ended, with its folder, when nothing needs its point any more.
    pub fn forget(&self, process: &Process) {
        let room = self.room_of(process);
        match std::fs::remove_dir_all(&room) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                // The next worker tries it again.
                tracing::warn!(folder = %room.display(), %error, "could not remove the directory of a process that has ended");
            }
            _ => {
                lock(&self.known).remove(process);
            }
        }
    }

    /// All registered processes, which may include dead ones.
    pub fn all(&self) -> BTreeSet<Process> {
        lock(&self.known).clone()
    }

    /// Forgets dead processes, unless their point is still needed or they have a VM's state.
    pub(crate) async fn forget_dead(&self) {
        for process in self.all() {
            let found = UnixStream::connect(self.socket(&process)).await;
            let stays = || self.need_of(&process).is_some() || has_machine(&self.room_of(&process));
            if found.is_err_and(|error| is_dead(&error)) && !stays() {
                self.forget(&process);
            }
        }
    }

    /// The processes whose jobs have none of these leases.
    pub fn without(&self, leases: &[LeaseId]) -> Vec<Process> {
        let has_none = |(job, _): &Process| leases.iter().all(|lease| lease.job != *job);
        self.all().into_iter().filter(has_none).collect()
    }

    /// Ends those whose jobs are over.
    pub async fn end_all(self: Arc<Self>, over: JobsToStop) {
        for process in self.all() {
            if let Some(word) = over.word(&process) {
                self.end(process, word).await;
            }
        }
    }

    /// Asks a process to stop. If it does, and nothing needs its point, forgets it.
    pub async fn end(&self, process: Process, word: ProcessCommand) {
        if !self.stop(&process, word).await {
            return;
        }
        match self.need_of(&process) {
            None => self.forget(&process),
            Some(need) => {
                tracing::warn!(job = %process.0, need, "the process of a job is gone, but its point is needed still");
            }
        }
    }

    /// Like [`Self::end`], but keeps the directory. Returns whether the process is gone.
    pub async fn stop(&self, process: &Process, word: ProcessCommand) -> bool {
        match tokio::time::timeout(END_MAX, self.tell(process, word)).await {
            Ok(Ok(is_gone)) => return is_gone,
            Ok(Err(error)) => tracing::warn!(job = %process.0, %error, "could not end the process of a job"),
            Err(_) => tracing::warn!(job = %process.0, "the process of a job does not end; the worker asks again"),
        }
        false
    }

    /// Sends a command. Returns whether the process is gone.
    async fn tell(&self, process: &Process, word: ProcessCommand) -> io::Result<bool> {
        let (reader, mut writer) = match UnixStream::connect(self.socket(process)).await {
            Ok(stream) => stream.into_split(),
            Err(error) if is_dead(&error) => return Ok(true),
            Err(error) => return Err(error),
        };
        let mut reader = BufReader::new(reader);
        lines::write(&mut writer, &word).await?;
        if lines::read::<bool>(&mut reader).await? == Some(false) {
            return Ok(false);
        }
        while lines::read::<serde::de::IgnoredAny>(&mut reader).await?.is_some() {}
        Ok(true)
    }
}

/// The jobs whose processes have outlived the worker of this directory, or whose points are still needed. No worker may be using the directory.
pub async fn left(folder: &Path) -> Result<BTreeSet<JobId>, ControlError> {
    let processes = Processes::open(folder)?;
    processes.forget_dead().await;
    Ok(processes.all().into_iter().map(|(job, _)| job).collect())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tokio::net::UnixListener;

    use super::*;

    const PROCESS: Process = (JobId(7), PointId([5; 16]));

    #[tokio::test]
    async fn the_next_worker_finds_a_process_and_ends_it() {
        let folder = tempfile::tempdir().unwrap();
        let first = Processes::open(folder.path()).unwrap();
        assert!(first.all().is_empty());
        let room = first.begin(PROCESS).unwrap();
        let listener = UnixListener::bind(room.join("s")).unwrap();

        let next = Processes::open(folder.path()).unwrap();
        assert_eq!(next.all(), BTreeSet::from([PROCESS]));
        let works = async {
            for (word, ends) in [(ProcessCommand::EndIfUnused, false), (ProcessCommand::End, true)] {
                let (reader, mut writer) = listener.accept().await.unwrap().0.into_split();
                let said = lines::read::<ProcessCommand>(&mut BufReader::new(reader))
                    .await
                    .unwrap();
                assert_eq!(said, Some(word));
                lines::write(&mut writer, &ends).await.unwrap();
            }
        };
        let asks = async {
            next.end(PROCESS, ProcessCommand::EndIfUnused).await;
            assert_eq!(next.all(), BTreeSet::from([PROCESS]), "somebody uses it");
            next.end(PROCESS, ProcessCommand::End).await;
        };
        tokio::join!(works, asks);
        assert!(next.all().is_empty() && !room.exists());
    }

    #[test]
    fn what_cannot_be_read_may_need_the_point() {
        let folder = tempfile::tempdir().unwrap();
        let processes = Processes::open(folder.path()).unwrap();
        let room = processes.begin(PROCESS).unwrap();
        assert_eq!(processes.need_of(&PROCESS), None);
        std::fs::create_dir(room.join(NEED)).unwrap();
        assert!(processes.need_of(&PROCESS).is_some());
    }

    #[tokio::test]
    async fn a_process_that_died_is_forgotten() {
        let folder = tempfile::tempdir().unwrap();
        let processes = Processes::open(folder.path()).unwrap();
        let room = processes.begin(PROCESS).unwrap();
        drop(UnixListener::bind(room.join("s")).unwrap());
        processes.end(PROCESS, ProcessCommand::EndIfUnused).await;
        assert!(processes.all().is_empty() && !room.exists());
        // What needs the point outlasts the process.
        processes.begin(PROCESS).unwrap();
        processes.need(&PROCESS, "machine web").unwrap();
        processes.end(PROCESS, ProcessCommand::End).await;
        assert!(processes.has(PROCESS.0) && processes.need_of(&PROCESS).is_some());
        let other = (JobId(8), PROCESS.1);
        processes.begin(other).unwrap();
        let left = crate::processes::left(folder.path()).await.unwrap();
        assert_eq!(left, BTreeSet::from([PROCESS.0]));
        processes.forget(&PROCESS);
        // Other names in the folder are nobody's.
        std::fs::create_dir(folder.path().join("apart/7-nonsense")).unwrap();
        assert!(Processes::open(folder.path()).unwrap().all().is_empty());
    }
}
