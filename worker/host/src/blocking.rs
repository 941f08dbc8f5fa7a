//! Runs blocking calls on other threads, and locks short-lived mutexes.

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;
use tresor_storage::tasks::finished;

/// Locks a mutex and ignores poisoning. No code under these locks panics halfway through an update.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Runs `call` on the blocking pool, in the caller's span. A panic propagates. If the future is dropped, the call still runs to its end.
pub async fn blocking<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> T {
    let span = tracing::Span::current();
    match finished(tresor_runtime::spawn_blocking(move || span.in_scope(call)).await) {
        Some(value) => value,
        // The runtime is shutting down, and nobody waits for this any more.
        None => std::future::pending().await,
    }
}

/// Runs `call` on a new thread, and blocks until that has ended. So the call may change its thread's credentials. A panic propagates.
pub fn on_own_thread<T: Send>(call: impl FnOnce() -> T + Send) -> T {
    let span = tracing::Span::current();
    let ended = std::thread::scope(|scope| scope.spawn(|| span.in_scope(call)).join());
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Like [`blocking`], but on a dedicated thread, so that a call that hangs does not starve the pool. Fails if no thread can be spawned.
pub async fn alone<T: Send + 'static>(call: impl FnOnce() -> T + Send + 'static) -> std::io::Result<T> {
    if tresor_runtime::is_simulated() {
        return Ok(blocking(call).await);
    }
    let span = tracing::Span::current();
    let (tell, told) = oneshot::channel();
    let call = move || {
        // The caller may have stopped waiting.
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
