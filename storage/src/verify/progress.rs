//! The progress of a verify, and a way to stop it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The phase of a verify.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Phase {
    /// Objects are listed and index segments read; totals are not known.
    #[default]
    Names,
    /// Objects are read; progress counts stored bytes.
    Objects,
    /// Recipes are walked; progress counts disk bytes, including holes.
    Recipes,
    /// The verify looks for recovery points that the damage affects; progress counts disk bytes.
    Harm,
}

/// Counters that a verify updates and other tasks may read.
#[derive(Debug, Default)]
pub struct Progress {
    now: Mutex<ProgressSnapshot>,
    /// Bytes of objects and disks processed in all phases. The other totals restart with each phase.
    bytes_all: AtomicU64,
    stopped: AtomicBool,
}

/// A snapshot of [`Progress`]; totals refer to the current phase.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ProgressSnapshot {
    /// The current phase.
    pub phase: Phase,
    /// Objects (disks, when recipes are walked) of this phase; 0 while not known.
    pub objects_total: u64,
    /// Objects processed in this phase.
    pub objects_done: u64,
    /// Bytes of this phase; 0 while not known.
    pub bytes_total: u64,
    /// Bytes processed in this phase.
    pub bytes_done: u64,
    /// Spots with findings so far, in all phases.
    pub findings: u64,
}

impl Progress {
    /// Asks the verify to stop soon. It reports its findings so far, marked as incomplete.
    pub fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    /// Whether a stop was requested.
    pub fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Relaxed)
    }

    pub(super) fn now(&self) -> MutexGuard<'_, ProgressSnapshot> {
        // A panic elsewhere cannot leave a number half written.
        self.now.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A copy of the current counters.
    pub fn snapshot(&self) -> ProgressSnapshot {
        *self.now()
    }

    /// Bytes of objects and disks processed so far, in all phases.
    pub fn bytes_all(&self) -> u64 {
        self.bytes_all.load(Ordering::Relaxed)
    }

    pub(crate) fn begin(&self, phase: Phase, objects: u64, bytes: u64) {
        let mut now = self.now();
        *now = ProgressSnapshot {
            phase,
            objects_total: objects,
            bytes_total: bytes,
            findings: now.findings,
            ..ProgressSnapshot::default()
        };
    }

    pub(super) fn add_total(&self, objects: u64, bytes: u64) {
        let mut now = self.now();
        now.objects_total += objects;
        now.bytes_total += bytes;
    }

    /// Counts progress for which this worker has read nothing.
    pub(super) fn skip(&self, objects: u64, bytes: u64) {
        let mut now = self.now();
        now.objects_done += objects;
        now.bytes_done += bytes;
    }

    pub(crate) fn add_done(&self, objects: u64, bytes: u64) {
        self.skip(objects, bytes);
        self.bytes_all.fetch_add(bytes, Ordering::Relaxed);
    }
}
