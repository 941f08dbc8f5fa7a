//! Shares a worker's permits between its jobs and ranges of other workers' jobs. A range takes a permit because it may need a job's memory.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tresor_worker_host::blocking::lock;

#[derive(Debug, Default)]
struct State {
    permits: u32,
    jobs: u32,
    /// Ranges being read, in the order in which they came.
    ranges: BTreeMap<u64, CancellationToken>,
    next: u64,
    is_closed: bool,
}

/// The pool of permits. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct PermitPool {
    state: Arc<Mutex<State>>,
    left: Arc<Notify>,
}

/// The permit for one range, returned on drop.
#[derive(Debug)]
pub struct RangePermit {
    desk: PermitPool,
    number: u64,
    /// Cancelled when a job needs the permit, or the worker stops.
    pub cancel: CancellationToken,
}

impl PermitPool {
    pub fn new(permits: u32) -> Self {
        let desk = Self::default();
        lock(&desk.state).permits = permits;
        desk
    }

    /// A permit for a range. None if all are taken.
    pub fn take(&self) -> Option<RangePermit> {
        let mut state = lock(&self.state);
        let taken = state.jobs as usize + state.ranges.len();
        if state.is_closed || taken >= state.permits as usize {
            return None;
        }
        let number = state.next;
        state.next += 1;
        let cancel = CancellationToken::new();
        state.ranges.insert(number, cancel.clone());
        Some(RangePermit {
            desk: self.clone(),
            number,
            cancel,
        })
    }

    /// Sets the number of running jobs, and cancels the newest ranges above the permits.
    /// Jobs come first, because a lease was promised a permit, and the requesting worker can read a range itself.
    pub fn set_jobs(&self, jobs: u32) {
        let mut state = lock(&self.state);
        state.jobs = jobs;
        let over = (state.jobs as usize + state.ranges.len()).saturating_sub(state.permits as usize);
        for cancel in state.ranges.values().rev().take(over) {
            cancel.cancel();
        }
    }

    pub fn ranges(&self) -> u32 {
        u32::try_from(lock(&self.state).ranges.len()).unwrap_or(u32::MAX)
    }

    /// Waits until a range has returned its permit.
    pub async fn left(&self) {
        self.left.notified().await;
    }

    /// Refuses new ranges, and cancels the running ones.
    pub fn close(&self) {
        let mut state = lock(&self.state);
        state.is_closed = true;
        for cancel in state.ranges.values() {
            cancel.cancel();
        }
    }
}

impl Drop for RangePermit {
    fn drop(&mut self) {
        lock(&self.desk.state).ranges.remove(&self.number);
        self.desk.left.notify_one();
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn ranges_take_what_jobs_leave_and_give_way_to_jobs() {
        let desk = PermitPool::new(3);
        desk.set_jobs(1);
        let (first, second) = (desk.take().unwrap(), desk.take().unwrap());
        assert!(desk.take().is_none(), "three work here");
        desk.set_jobs(2);
        assert!(second.cancel.is_cancelled() && !first.cancel.is_cancelled());
        drop(second);
        assert!(desk.take().is_none(), "its place is a job's now");
        desk.set_jobs(1);
        assert!(desk.take().is_some());
        assert_eq!(desk.ranges(), 1);
    }

    #[test]
    fn a_worker_that_stops_reads_no_ranges() {
        let desk = PermitPool::new(1);
        let seat = desk.take().unwrap();
        desk.close();
        assert!(seat.cancel.is_cancelled());
        drop(seat);
        assert!(desk.take().is_none());
    }
}
