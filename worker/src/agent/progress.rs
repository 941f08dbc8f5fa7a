//! Reports the progress of an attempt, and tells the attempt to stop.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tresor_proto::v1::ServedDisk;
use tresor_storage::verify;
use tresor_worker_host::blocking::lock;
use tresor_worker_host::progress::{Progress, ProgressSnapshot};

use super::log::Log;
use super::port::{LeaseId, LeaseProgress};
use super::vaults::Meter;

/// How long a retried error is reported. A request that keeps failing has its next error within that time.
const RETRIED_SHOWN: Duration = Duration::from_secs(120);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum Stage {
    /// Waiting for an earlier attempt in this process to end.
    #[default]
    Waiting,
    /// Reading the vault's header and keys.
    Opening,
    /// Opening or rebuilding the index.
    Indexing,
    Reading,
    Writing,
    Verifying,
    /// Creating or claiming the vault.
    Claiming,
    Cataloguing,
    /// Running a step of garbage collection.
    Sweeping,
    /// Replicating to one store.
    Copying,
    /// Deleting the vault's data, or the garbage that a run found.
    Deleting,
    /// Clients read the point.
    Serving,
    /// The VM of an instant recovery has stopped, and its point is still served.
    VmDown,
    /// A drill's guest boots, and is checked.
    Booting,
    /// A drill keeps its VM for a person.
    Keeping,
    Reporting,
}

impl Stage {
    fn word(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Opening => "opening",
            Self::Indexing => "indexing",
            Self::Reading => "reading",
            Self::Writing => "writing",
            Self::Verifying => "verifying",
            Self::Claiming => "claiming",
            Self::Cataloguing => "cataloguing",
            Self::Sweeping => "sweeping",
            Self::Copying => "copying",
            Self::Deleting => "deleting",
            Self::Serving => "serving",
            Self::VmDown => tresor_proto::stored_texts::VM_DOWN,
            Self::Booting => "booting",
            Self::Keeping => "keeping",
            Self::Reporting => "reporting",
        }
    }
}

#[derive(Debug)]
enum ProgressSource {
    Pipeline(Arc<Progress>),
    Verify(Arc<verify::Progress>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Totals {
    pub(crate) pipeline: ProgressSnapshot,
    pub(crate) bytes_verified: u64,
    pub(crate) findings: u64,
}

impl Totals {
    pub(crate) fn add(&mut self, more: &Self) {
        self.pipeline.add(&more.pipeline);
        self.bytes_verified += more.bytes_verified;
        self.findings += more.findings;
    }
}

/// The progress of an attempt. Its tasks update it, and heartbeats read it.
#[derive(Debug, Default)]
pub(crate) struct Activity {
    stage: Mutex<Stage>,
    counted: Mutex<Vec<ProgressSource>>,
    served: Mutex<Vec<ServedDisk>>,
    pub(super) log: Arc<Log>,
    /// Counts the requests to the lease's vault, including those that open it.
    pub(crate) meter: OnceLock<Meter>,
    /// The same for a store that is being claimed, or for the source of a backup copy.
    pub(crate) other_meter: OnceLock<Meter>,
}

impl Activity {
    pub(crate) fn enter(&self, stage: Stage) {
        *lock(&self.stage) = stage;
        self.log.enter(stage.word());
    }

    /// Changes the stage only if it is `from`.
    pub(crate) fn advance(&self, from: Stage, to: Stage) {
        let present = *lock(&self.stage);
        if present == from {
            self.enter(to);
        }
    }

    /// Returns a new progress counter for all disks of a backup or restore.
    pub(crate) fn count(&self) -> Arc<Progress> {
        let progress = Arc::new(Progress::default());
        lock(&self.counted).push(ProgressSource::Pipeline(Arc::clone(&progress)));
        progress
    }

    pub(crate) fn count_verify(&self) -> Arc<verify::Progress> {
        let progress = Arc::new(verify::Progress::default());
        lock(&self.counted).push(ProgressSource::Verify(Arc::clone(&progress)));
        progress
    }

    /// Publishes the addresses of the disks that are currently exported.
    pub(crate) fn serve(&self, disks: Vec<ServedDisk>) {
        *lock(&self.served) = disks;
    }

    pub(crate) fn stage_word(&self) -> &'static str {
        lock(&self.stage).word()
    }

    pub(crate) fn totals(&self) -> Totals {
        let mut totals = Totals::default();
        for one in lock(&self.counted).iter() {
            match one {
                ProgressSource::Pipeline(progress) => totals.pipeline.add(&progress.snapshot()),
                ProgressSource::Verify(progress) => {
                    totals.bytes_verified += progress.bytes_all();
                    totals.findings += progress.snapshot().findings;
                }
            }
        }
        totals
    }

    /// The latest error after which a request to one of the attempt's stores was repeated.
    pub(crate) fn retried_error(&self) -> Option<String> {
        let meters = [&self.meter, &self.other_meter].into_iter().filter_map(OnceLock::get);
        let (at, error) = meters.filter_map(Meter::retried_error).max()?;
        (at.elapsed() < RETRIED_SHOWN).then_some(error)
    }

    pub(crate) fn report(&self, id: LeaseId) -> LeaseProgress {
        let mut report = LeaseProgress {
            id,
            stage: self.stage_word(),
            bytes_done: 0,
            bytes_total: 0,
            bytes_stored: 0,
            served: lock(&self.served).clone(),
            retried_error: self.retried_error().unwrap_or_default(),
        };
        for one in lock(&self.counted).iter() {
            let (done, total, stored) = match one {
                ProgressSource::Pipeline(progress) => {
                    let now = progress.snapshot();
                    (now.bytes_done, now.bytes_total, now.bytes_stored)
                }
                ProgressSource::Verify(progress) => {
                    let now = progress.snapshot();
                    (now.bytes_done, now.bytes_total, 0)
                }
            };
            report.bytes_done += done;
            report.bytes_total += total;
            report.bytes_stored += stored;
        }
        report
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StopCause {
    Cancelled,
    /// The coordinator says that the lease is over.
    NotHeld,
    /// The lease has expired by the worker's own clock, and the job must not continue without one.
    Expired,
    Stopping,
    /// A later attempt of the same job has come to this worker.
    Superseded,
    /// The detached process needs data that only a new lease carries.
    Renewed,
    /// The loan of the vault's key has ended.
    Locked,
    /// The attempt's store does not answer, and a restore from another vault needs its permit.
    Yielded,
}

/// Stops an attempt, once, and remembers why.
#[derive(Debug, Clone, Default)]
pub(crate) struct Stop {
    inner: Arc<StopInner>,
}

#[derive(Debug, Default)]
struct StopInner {
    token: CancellationToken,
    cause: OnceLock<StopCause>,
    deciding: AtomicBool,
    is_needed: AtomicBool,
    /// The job was cancelled, but the attempt continued because it is needed.
    was_cancelled: AtomicBool,
}

impl Stop {
    /// Stops the attempt, unless its report is in flight. Then the reply to the report decides, because "not held" in a heartbeat may only
    /// mean that the report was accepted.
    pub(crate) fn stop(&self, cause: StopCause) {
        if self.inner.deciding.load(Ordering::SeqCst) {
            return;
        }
        if cause == StopCause::Cancelled && self.inner.is_needed.load(Ordering::SeqCst) {
            self.inner.was_cancelled.store(true, Ordering::SeqCst);
            return;
        }
        // ◆ A VM that runs on the point may finish its copy. Otherwise it would lose its disks.
        if cause == StopCause::Locked && self.inner.is_needed.load(Ordering::SeqCst) {
            return;
        }
        if self.inner.cause.set(cause).is_ok() {
            self.inner.token.cancel();
        }
    }

    /// ◆ While a VM depends on the attempt, the attempt ignores cancellation. The coordinator repeats the cancellation in every heartbeat,
    /// so the attempt stops soon after the VM no longer needs it.
    pub(crate) fn set_needed(&self, is_needed: bool) {
        self.inner.is_needed.store(is_needed, Ordering::SeqCst);
    }

    /// Whether the job was cancelled while the attempt was needed.
    pub(crate) fn was_cancelled(&self) -> bool {
        self.inner.was_cancelled.load(Ordering::SeqCst)
    }

    /// Marks the report as in flight.
    pub(crate) fn begin_deciding(&self) {
        self.inner.deciding.store(true, Ordering::SeqCst);
    }

    /// Marks the report as answered, so that the attempt can be stopped again.
    pub(crate) fn end_deciding(&self) {
        self.inner.deciding.store(false, Ordering::SeqCst);
    }

    pub(crate) fn is_deciding(&self) -> bool {
        self.inner.deciding.load(Ordering::SeqCst)
    }

    pub(crate) fn cause(&self) -> Option<StopCause> {
        self.inner.cause.get().copied()
    }

    pub(crate) fn token(&self) -> CancellationToken {
        self.inner.token.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tresor_vocabulary::ids::{Epoch, JobId};

    const ID: LeaseId = LeaseId {
        job: JobId(1),
        epoch: Epoch(2),
    };

    #[test]
    fn parts_of_an_attempt_are_counted_together() {
        let activity = Activity::default();
        assert_eq!(activity.report(ID).stage, "waiting");
        activity.enter(Stage::Writing);
        let (first, second) = (activity.count(), activity.count());
        first.set_total(60);
        first.add_done(60);
        second.set_total(40);
        second.add_done(5);
        second.add_stored(7);
        let report = activity.report(ID);
        assert_eq!(report.stage, "writing");
        assert_eq!(
            (report.bytes_done, report.bytes_total, report.bytes_stored),
            (65, 100, 7)
        );
    }

    #[test]
    fn an_attempt_is_stopped_once_and_not_while_its_report_is_on_the_way() {
        let stop = Stop::default();
        stop.begin_deciding();
        stop.stop(StopCause::NotHeld);
        assert_eq!((stop.cause(), stop.token().is_cancelled()), (None, false));
        stop.end_deciding();
        stop.stop(StopCause::Cancelled);
        stop.stop(StopCause::NotHeld);
        assert_eq!(
            (stop.cause(), stop.token().is_cancelled()),
            (Some(StopCause::Cancelled), true)
        );
    }

    #[test]
    fn an_attempt_that_a_machine_needs_is_not_cancelled_but_stops_with_its_worker() {
        let stop = Stop::default();
        stop.set_needed(true);
        stop.stop(StopCause::Cancelled);
        assert_eq!((stop.cause(), stop.was_cancelled()), (None, true));
        stop.stop(StopCause::Stopping);
        assert_eq!(stop.cause(), Some(StopCause::Stopping));

        let stop = Stop::default();
        stop.set_needed(true);
        stop.stop(StopCause::Cancelled);
        stop.set_needed(false);
        stop.stop(StopCause::Cancelled);
        assert_eq!(stop.cause(), Some(StopCause::Cancelled));
    }
}
