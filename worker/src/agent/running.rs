//! A running attempt, as the agent's loop knows it.

use std::sync::Arc;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::lease::LeaseClock;
use super::port::Work;
use super::progress::{Activity, Stop};
use super::work::{JobProfile, Mode};

pub(super) struct Running {
    pub(super) clock: LeaseClock,
    /// Whether it must end when its lease is over by our clock.
    pub(super) needs_lease: bool,
    /// Whether it takes no permit.
    pub(super) is_apart: bool,
    /// Whether its work goes on when this worker stops.
    pub(super) outlives_worker: bool,
    pub(super) activity: Arc<Activity>,
    pub(super) stop: Stop,
    pub(super) give_up: CancellationToken,
    /// Cancelled when its task has ended, however it did.
    pub(super) ended: CancellationToken,
}

/// The end of the agent's loop, once somebody stops it.
pub(super) struct Leaving {
    /// When attempts that still run are stopped.
    pub(super) stop_jobs: Instant,
    /// When reports that are not heard are given up.
    pub(super) leave: Instant,
}

/// Cancels a token when it is dropped: also a task that panics or is aborted has ended.
pub(super) struct Ended(pub(super) CancellationToken);

impl Drop for Ended {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl Running {
    /// An attempt at some work; none: the lease is given back.
    pub(super) fn new(clock: LeaseClock, work: Option<&Work>) -> Self {
        let stop = Stop::default();
        // An earlier attempt may have started the machine. This one finds out.
        stop.set_needed(matches!(work, Some(Work::Start(_))));
        let mode = work.map(|work| JobProfile::of(work).mode);
        Self {
            clock,
            needs_lease: mode == Some(Mode::NeedsLease),
            is_apart: matches!(mode, Some(Mode::Reader | Mode::Detached)),
            outlives_worker: mode == Some(Mode::Detached),
            activity: Arc::default(),
            stop,
            give_up: CancellationToken::new(),
            ended: CancellationToken::new(),
        }
    }

    /// Whether the end of its lease is watched: it must not go on without one, and was not stopped yet.
    pub(super) fn is_bound(&self) -> bool {
        self.needs_lease && self.stop.cause().is_none() && !self.stop.is_deciding()
    }
}
