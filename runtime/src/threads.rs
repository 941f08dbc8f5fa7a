//! Blocking calls. In the simulation they are ordinary tasks, so that the seed decides their order.

use tokio::sync::mpsc::{self, Receiver, Sender};
use tokio::task::JoinHandle;

use crate::is_simulated;

/// A simulated sender cannot wait for its receiver, so its channel must hold all messages. Simulated data are small.
const SIMULATED_CAPACITY: usize = 1 << 16;

/// Runs a call on the blocking pool.
#[track_caller]
pub fn spawn_blocking<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    #[cfg(feature = "simulation")]
    if is_simulated() {
        return tokio::spawn(async move { call() });
    }
    tokio::task::spawn_blocking(call)
}

/// A channel from a blocking call to a task.
pub fn blocking_channel<T>(capacity: usize) -> (Sender<T>, Receiver<T>) {
    mpsc::channel(if is_simulated() { SIMULATED_CAPACITY } else { capacity })
}

/// Sends from a blocking call, through a [`blocking_channel`]. Returns false if the receiver has gone.
pub fn blocking_send<T>(sender: &Sender<T>, message: T) -> bool {
    if is_simulated() {
        assert!(sender.capacity() > 0, "a simulated channel holds all messages");
        return sender.try_send(message).is_ok();
    }
    sender.blocking_send(message).is_ok()
}
