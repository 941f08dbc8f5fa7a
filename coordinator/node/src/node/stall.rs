//! Tells other threads when the node's thread is stuck, as on a hung disk. That thread cannot report it itself.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// When the node's thread began its current work. Clones share that time.
///
/// An idle thread is never stalled, so a process that was suspended between two steps does not look stuck when it resumes.
#[derive(Debug, Clone, Default)]
pub(crate) struct StallDetector(Arc<Mutex<Option<Instant>>>);

impl StallDetector {
    pub(crate) fn begin_work(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    pub(crate) fn end_work(&self) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    pub(crate) fn stalled_for(&self) -> Duration {
        let since = *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }
}
