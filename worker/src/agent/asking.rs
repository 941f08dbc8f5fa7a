//! Asks the coordinator on behalf of an attempt, until somebody stops it.

use std::sync::Arc;

use super::calls::{Patience, repeat};
use super::job_error::JobError;
use super::port::{CallError, Coordinator, LeaseId};
use super::progress::Stop;
use crate::error::WorkerError;

/// What it takes to ask for an attempt. Clones ask for the same one.
#[derive(Clone)]
pub(crate) struct Asking {
    pub(crate) coordinator: Arc<dyn Coordinator>,
    pub(crate) lease: LeaseId,
    pub(crate) stop: Stop,
}

impl Asking {
    /// Waits for `work` unless the attempt is stopped before; for what no pipeline steers.
    pub(crate) async fn unless_stopped<T, E: Into<JobError>>(
        &self,
        work: impl Future<Output = Result<T, E>>,
    ) -> Result<T, JobError> {
        let token = self.stop.token();
        tokio::select! {
            biased;
            () = token.cancelled() => Err(WorkerError::Interrupted.into()),
            done = work => done.map_err(Into::into),
        }
    }

    pub(crate) async fn ask<T, F>(&self, doing: &'static str, call: impl Fn() -> F) -> Result<T, JobError>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        let answer = repeat(doing, Patience::WORKING, &self.stop.token(), call).await;
        answer.result.map_err(|error| match self.stop.cause() {
            Some(_) => WorkerError::Interrupted.into(),
            None => JobError::of_call(doing, error),
        })
    }
}
