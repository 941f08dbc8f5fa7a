//! Signals: the first one asks the job to stop cleanly, and the second one ends the process at once.

use std::time::{Duration, Instant};

use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::error::CliError;
use crate::exit::Code;
use crate::screen::Screen;

/// Handles SIGINT and SIGTERM until dropped. Before it exists, both end the process as usual: a waiting prompt leaves nothing to clean up.
pub struct Signals {
    task: JoinHandle<()>,
    /// Cancelled if the first signal is SIGTERM, before the listener's own token.
    pub terminated: CancellationToken,
}

impl Drop for Signals {
    fn drop(&mut self) {
        self.task.abort();
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReceivedSignal {
    /// SIGINT, from a user at the terminal.
    Interrupt,
    /// SIGTERM, from a program.
    Terminate,
}

/// Receives both signals. After [`Self::listen`] they no longer end the process.
pub struct Interrupts {
    interrupt: Signal,
    terminate: Signal,
}

impl Interrupts {
    pub fn listen() -> Result<Self, CliError> {
        let open = |kind| signal(kind).map_err(CliError::file("listen for", "signals"));
        Ok(Self {
            interrupt: open(SignalKind::interrupt())?,
            terminate: open(SignalKind::terminate())?,
        })
    }

    /// Waits for the next signal. Cancel safe.
    pub async fn next(&mut self) -> ReceivedSignal {
        tokio::select! {
            _ = self.interrupt.recv() => ReceivedSignal::Interrupt,
            _ = self.terminate.recv() => ReceivedSignal::Terminate,
        }
    }
}

/// Starts to listen. The first signal cancels the token.
pub fn listen(screen: &Screen, cancel: CancellationToken) -> Result<Signals, CliError> {
    let signals = Interrupts::listen()?;
    let screen = screen.clone();
    let terminated = CancellationToken::new();
    Ok(Signals {
        task: tokio::spawn(wait(signals, screen, cancel, terminated.clone())),
        terminated,
    })
}

/// Printed when a job in this process stops.
pub const STOPPING: &str = "stopping (press Ctrl-C again to stop at once)";

async fn wait(mut signals: Interrupts, screen: Screen, cancel: CancellationToken, terminated: CancellationToken) {
    if signals.next().await == ReceivedSignal::Terminate {
        terminated.cancel();
    }
    screen.note("stopping (press Ctrl-C again to stop at once)");
    cancel.cancel();
    end_at_next(signals).await;
}

/// Whether a signal only repeats the first one. `timeout` sends SIGTERM twice: to its child, and then to the process group.
fn is_duplicate(signal: ReceivedSignal, since_first: Duration) -> bool {
    signal == ReceivedSignal::Terminate && since_first < Duration::from_millis(500)
}

pub async fn end_at_next(mut signals: Interrupts) {
    let first = Instant::now();
    while is_duplicate(signals.next().await, first.elapsed()) {}
    #[expect(
        clippy::disallowed_methods,
        reason = "asked for twice: whatever hangs in an orderly end is not waited for"
    )]
    std::process::exit(i32::from(Code::Interrupted.number()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_immediate_second_sigterm_is_ignored() {
        assert!(is_duplicate(ReceivedSignal::Terminate, Duration::from_millis(20)));
        assert!(!is_duplicate(ReceivedSignal::Terminate, Duration::from_secs(1)));
        assert!(!is_duplicate(ReceivedSignal::Interrupt, Duration::ZERO));
    }
}
