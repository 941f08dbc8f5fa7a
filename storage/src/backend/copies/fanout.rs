//! Tracks one request to several stores, and drops the stores that answer too late.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::Instant;

use super::delay_budget::PATIENCE;
use super::{Copies, Member};

/// Minimum wait for a late store, so that a nearly spent budget does not cause many tiny waits.
const WAIT_MIN: Duration = Duration::from_millis(10);

pub(super) struct FanoutRequest<'a> {
    copies: &'a Copies,
    /// Stores that have not answered.
    waiting: BTreeSet<u16>,
    /// No store has answered yet.
    is_open: bool,
}

impl<'a> FanoutRequest<'a> {
    pub(super) fn new(copies: &'a Copies, members: &[Member]) -> Self {
        copies.state().holdup.ask(Instant::now());
        Self {
            copies,
            waiting: members.iter().map(|member| member.number).collect(),
            is_open: true,
        }
    }

    pub(super) fn answered(&mut self, number: u16, is_good: bool) {
        self.waiting.remove(&number);
        let (mut state, now) = (self.copies.state(), Instant::now());
        if !self.is_open {
            state.holdup.settle(now, number);
        } else if is_good {
            self.is_open = false;
            state.holdup.answer(now, self.waiting.iter().copied());
        }
    }

    /// Time until the late stores are checked again. `None` if no store is late, or none has answered.
    pub(super) fn patience(&self) -> Option<Duration> {
        let late = self.waiting.iter().filter(|number| !self.copies.is_needed(**number));
        let (state, now) = (self.copies.state(), Instant::now());
        let left = late.map(|number| state.holdup.left(now, *number));
        let shortest = left.min().filter(|_| !self.is_open)?;
        Some(shortest.max(WAIT_MIN))
    }

    pub(super) fn dismiss_late(&self) {
        for number in self.waiting.iter().filter(|number| !self.copies.is_needed(**number)) {
            let left = self.copies.state().holdup.left(Instant::now(), *number);
            if left.is_zero() {
                let why = format!("it has held the others up for {} s", PATIENCE.as_secs());
                self.copies.dismiss(*number, &why);
            }
        }
    }
}

impl Drop for FanoutRequest<'_> {
    fn drop(&mut self) {
        let (mut state, now) = (self.copies.state(), Instant::now());
        match self.is_open {
            true => state.holdup.answer(now, []),
            false => self.waiting.iter().for_each(|number| state.holdup.settle(now, *number)),
        }
    }
}
