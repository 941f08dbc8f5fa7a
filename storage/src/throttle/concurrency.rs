//! Limits the number of concurrent requests. The limit may change while they run.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::Notify;

use super::Throttle;

#[derive(Debug)]
pub(super) struct Concurrency {
    state: Mutex<State>,
    /// Held by the waiter at the head of the queue.
    turn: tokio::sync::Mutex<()>,
    /// Wakes the head of the queue.
    changed: Notify,
}

#[derive(Debug)]
struct State {
    used: u32,
    max: Option<u32>,
}

impl State {
    fn take(&mut self) -> bool {
        let fits = self.max.is_none_or(|max| self.used < max);
        if fits {
            self.used += 1;
        }
        fits
    }
}

impl Concurrency {
    pub(super) fn new(max: Option<u32>) -> Self {
        Self {
            state: Mutex::new(State { used: 0, max }),
            turn: tokio::sync::Mutex::new(()),
            changed: Notify::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn set(&self, max: Option<u32>) {
        self.state().max = max;
        self.changed.notify_one();
    }

    async fn take(&self) {
        {
            let mut state = self.state();
            if state.max.is_none() && state.take() {
                return;
            }
        }
        let _turn = self.turn.lock().await;
        while !self.state().take() {
            self.changed.notified().await;
        }
    }
}

/// One running request, which counts until it is dropped. Lowering the limit does not interrupt running requests.
#[derive(Debug)]
pub(super) struct InFlightRequest(Arc<Throttle>);

impl InFlightRequest {
    pub(super) async fn take(throttle: &Arc<Throttle>) -> Self {
        throttle.concurrency.take().await;
        Self(Arc::clone(throttle))
    }
}

impl Drop for InFlightRequest {
    fn drop(&mut self) {
        self.0.concurrency.state().used -= 1;
        self.0.concurrency.changed.notify_one();
    }
}
