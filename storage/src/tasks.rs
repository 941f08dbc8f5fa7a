//! Runs tasks and blocking calls, and waits for them.

use tokio::task::JoinError;

/// Returns a joined task's result, or `None` if it was cancelled, as at runtime shutdown. Resumes the task's panic.
pub fn finished<T>(ended: Result<T, JoinError>) -> Option<T> {
    match ended {
        Ok(done) => Some(done),
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => None,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::finished;

    #[tokio::test]
    async fn a_task_that_was_stopped_has_come_to_nothing_and_a_panic_goes_on() {
        assert_eq!(finished(tokio::spawn(async { 1 }).await), Some(1));
        let stopped = tokio::spawn(std::future::pending::<()>());
        stopped.abort();
        assert_eq!(finished(stopped.await), None);
        let panics = tokio::spawn(async { finished::<()>(tokio::spawn(async { panic!("as asked") }).await) });
        assert!(panics.await.is_err_and(|error| error.is_panic()));
    }
}
