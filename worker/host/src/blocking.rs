//! Runs blocking calls on other threads. Also has locks that nobody holds for long.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;
use tresor_storage::tasks::finished;

/// What a mutex guards, also after a panic: nothing under these locks panics half way.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `call` on a thread that may block, inside the span of who asks. If the future is dropped the call still ends, unheard.
///
/// # Panics
/// If the call panics.
pub async fn blocking<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
    let span = tracing::Span::current();
    match finished(tokio::task::spawn_blocking(move || span.in_scope(call)).await) {
        Some(value) => value,
        // The runtime is shutting down, and nobody waits for this any more.
        None => std::future::pending().await,
    }
}

/// As [`blocking`], on a thread of its own. This is for a call that may hang: on the threads for all blocking calls it would hold up others.
///
/// # Errors
/// The system's, if there is no room for a thread.
///
/// # Panics
/// If the call panics.
pub async fn alone<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> std::io::Result<T> {
    let span = tracing::Span::current();
    let (tell, told) = oneshot::channel();
    let call = move || {
        // Perhaps nobody wants to know any more.
        let _ = tell.send(span.in_scope(call));
    };
    let thread = std::thread::Builder::new().name(String::from("alone")).spawn(call)?;
    match told.await {
        Ok(value) => Ok(value),
        Err(_) => match thread.join() {
            Err(panic) => std::panic::resume_unwind(panic),
            Ok(()) => unreachable!("it has told, or has crashed"),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_call_that_hangs_holds_up_no_task() {
        let (go, wait) = std::sync::mpsc::sync_channel::<u8>(1);
        let waits = alone(move || wait.recv().ok());
        // Both are on one thread. So the call would never get its answer there.
        let (heard, sent) = tokio::join!(waits, async { go.send(7) });
        assert!(sent.is_ok() && heard.is_ok_and(|heard| heard == Some(7)));
    }
}
