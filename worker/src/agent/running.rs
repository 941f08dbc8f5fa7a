//! A running attempt, as the agent's loop knows it.

use std::sync::Arc;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tresor_proto::v1::lease::Work as Message;
use tresor_vocabulary::ids::VaultId;

use super::lease::LeaseClock;
use super::port::{Lease, Work};
use super::progress::{Activity, Stop};
use super::vaults::Vaults;
use super::work::{JobProfile, Mode};

pub(super) struct RunningAttempt {
    pub(super) clock: LeaseClock,
    /// The vaults whose keys the attempt uses.
    pub(super) vaults: Vec<VaultId>,
    /// Whether the attempt must stop when its lease expires by our clock.
    pub(super) needs_lease: bool,
    /// Whether the attempt needs no permit.
    pub(super) is_detached: bool,
    /// Whether a backup or a restore may start on the attempt's permit.
    pub(super) shares_permit: bool,
    pub(super) outlives_worker: bool,
    /// Whether the attempt leaves partial files, unless its job was cancelled.
    pub(super) is_restore: bool,
    pub(super) activity: Arc<Activity>,
    pub(super) stop: Stop,
    pub(super) give_up: CancellationToken,
    /// Cancelled when the attempt's task has ended for any reason.
    pub(super) ended: CancellationToken,
}

/// The deadlines of a shutdown.
pub(super) struct ShutdownDeadlines {
    /// When attempts that still run are stopped.
    pub(super) stop_jobs: Instant,
    /// When unacknowledged reports are abandoned.
    pub(super) leave: Instant,
}

/// Cancels a token on drop, so that a task also signals its end when it panics or is aborted.
pub(super) struct TaskEndGuard(pub(super) CancellationToken);

impl Drop for TaskEndGuard {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl RunningAttempt {
    /// `work` is `None` for a lease that is declined.
    pub(super) fn new(clock: LeaseClock, work: Option<&Work>) -> Self {
        let stop = Stop::default();
        // An earlier attempt may have started the VM, so treat this one as needed until it finds out.
        let mode = work.map(|work| JobProfile::of(work).mode);
        let is_failover = matches!(work, Some(Work::Plain(Message::Site(_)))) && mode == Some(Mode::Detached);
        let is_slow_vm = matches!(work, Some(Work::Backup(work)) if work.machine.as_ref().is_some_and(|vm| vm.is_slow));
        stop.set_needed(is_failover || matches!(work, Some(Work::Start(_))));
        Self {
            clock,
            vaults: Vec::new(),
            needs_lease: matches!(mode, Some(Mode::NeedsLease | Mode::Urgent)),
            is_detached: matches!(mode, Some(Mode::Reader | Mode::Urgent | Mode::Detached)),
            shares_permit: is_slow_vm
                || matches!(
                    work,
                    Some(
                        Work::Verify(_)
                            | Work::Sweep(_)
                            | Work::Store(_)
                            | Work::Plain(
                                Message::Delete(_) | Message::Locks(_) | Message::Batch(_) | Message::BackupCopy(_)
                            )
                    )
                ),
            is_restore: matches!(work, Some(Work::Restore(_))),
            outlives_worker: mode == Some(Mode::Detached),
            activity: Arc::default(),
            stop,
            give_up: CancellationToken::new(),
            ended: CancellationToken::new(),
        }
    }

    /// Records the loans of a lease's keys.
    pub(super) fn borrow_keys(&mut self, lease: &Lease, vaults: &Vaults, now: Instant) {
        // A job that needs no key gets zeros. A key job may use a recovery kit, and ends with its lease.
        let is_key_job = matches!(lease.work, Work::Plain(Message::Keys(_)));
        for vault in std::iter::once(&lease.vault).chain(lease.source.as_deref()) {
            if !is_key_job && *vault.key.expose() != [0; 32] {
                self.vaults.push(vault.id);
            }
            vaults.loans.extend(vault.id, vault.keys.loan, now);
        }
    }

    pub(super) fn has_expired_key(&self, vaults: &Vaults, now: Instant) -> bool {
        self.vaults
            .iter()
            .any(|vault| vaults.loans.left(*vault, now).is_some_and(|left| left.is_zero()))
    }

    /// Whether the lease's expiry must be watched: the attempt needs its lease, and has not been stopped.
    pub(super) fn is_bound(&self) -> bool {
        self.needs_lease && self.stop.cause().is_none() && !self.stop.is_deciding()
    }
}
