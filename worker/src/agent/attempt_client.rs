//! Calls the coordinator on behalf of an attempt, until the attempt is stopped.

use std::sync::Arc;

use tresor_worker_pipeline::error::WorkerError;

use super::calls::{CallRetryPolicy, repeat};
use super::job_error::JobError;
use super::port::{CallError, Coordinator, LeaseId};
use super::progress::Stop;

/// An attempt's handle to the coordinator. Clones act for the same attempt.
#[derive(Clone)]
pub(crate) struct AttemptClient {
    pub(crate) coordinator: Arc<dyn Coordinator>,
    pub(crate) lease: LeaseId,
    pub(crate) stop: Stop,
}

impl AttemptClient {
    /// Awaits `work` unless the attempt is stopped first. For work outside the pipelines, which handle cancellation themselves.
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
        let answer = repeat(doing, CallRetryPolicy::WORKING, &self.stop.token(), call).await;
        answer.result.map_err(|error| match self.stop.cause() {
            Some(_) => WorkerError::Interrupted.into(),
            None => JobError::of_call(doing, error),
        })
    }
}
