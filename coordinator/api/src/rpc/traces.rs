//! Links a job to the trace of the command that started it, while this process remembers that trace. Otherwise each attempt has its own.
//!
//! Traces are not replicated, because nothing depends on them. After a leader change, attempts of older jobs get their own traces.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use tracing::Span;
use tresor_proto::trace::{self, Traceparent};
use tresor_vocabulary::ids::{Epoch, JobId};

/// Maximum remembered traces, some hundred bytes each; the oldest are evicted. Only the largest clusters queue more jobs.
const TRACES_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(crate) struct Traces {
    of: Mutex<BTreeMap<JobId, Traceparent>>,
}

impl Traces {
    /// Associates a job with the current call's trace, if there is one.
    pub(crate) fn note(&self, job: JobId) {
        let Some(here) = trace::current() else {
            return;
        };
        let mut of = self.of.lock().unwrap_or_else(PoisonError::into_inner);
        of.entry(job).or_insert(here);
        while of.len() > TRACES_MAX {
            of.pop_first();
        }
    }

    /// Returns the span of a granted lease, and the trace context for its attempt.
    pub(crate) fn leased(&self, cluster: &[u8], job: JobId, epoch: Epoch, worker: &str) -> (Span, Traceparent) {
        let asked = {
            let of = self.of.lock().unwrap_or_else(PoisonError::into_inner);
            of.get(&job).copied()
        };
        let own = own(cluster, job, epoch);
        // Not a child of the worker's call, which polls for any job.
        let span = tracing::info_span!(
            parent: None,
            "lease",
            job = job.0,
            epoch = epoch.0,
            worker,
            trace = tracing::field::Empty
        );
        if let Some(asked) = &asked {
            trace::adopt(&span, asked);
        }
        let here = trace::of(&span).or(asked).unwrap_or(own);
        span.record("trace", here.trace_id());
        (span, here)
    }
}

/// A deterministic, unique trace context for an attempt without a parent trace.
fn own(cluster: &[u8], job: JobId, epoch: Epoch) -> Traceparent {
    let mut hasher = blake3::Hasher::new_derive_key("tresor control v1 trace of an attempt");
    hasher.update(cluster);
    hasher.update(&job.0.to_le_bytes());
    hasher.update(&epoch.0.to_le_bytes());
    let hash = hasher.finalize();
    Traceparent::new(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    const TEXT: &str = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";

    #[test]
    fn an_attempt_is_in_the_trace_of_who_asked_for_its_job_or_in_one_of_its_own() {
        tracing::subscriber::with_default(tracing_subscriber::Registry::default(), || {
            let traces = Traces::default();
            let asked: Traceparent = TEXT.parse().unwrap();
            let call = tracing::info_span!("call");
            trace::adopt(&call, &asked);
            call.in_scope(|| traces.note(JobId(7)));
            let of = |job, epoch| traces.leased(b"cluster", JobId(job), Epoch(epoch), "w1").1;
            assert_eq!((of(7, 9), of(7, 12)), (asked, asked));
            let own = of(8, 20);
            assert_ne!(own.trace, asked.trace);
            assert_eq!(own, of(8, 20));
            assert_ne!(own.trace, of(8, 21).trace, "each attempt has its own");
        });
    }

    #[test]
    fn the_oldest_are_forgotten() {
        tracing::subscriber::with_default(tracing_subscriber::Registry::default(), || {
            let traces = Traces::default();
            let call = tracing::info_span!("call");
            trace::adopt(&call, &TEXT.parse().unwrap());
            call.in_scope(|| (0..TRACES_MAX as u64 + 5).for_each(|job| traces.note(JobId(job))));
            assert_eq!(traces.of.lock().unwrap().len(), TRACES_MAX);
            let of = |job| traces.leased(b"", JobId(job), Epoch(1), "w1").1.to_string();
            assert_ne!(of(4), TEXT);
            assert_eq!(of(5), TEXT);
        });
    }
}
