//! The requests and bytes of one job.

use std::sync::Arc;

use tresor_storage::backend::{Counters, Traffic};
use tresor_vocabulary::counts::Requests;

/// Counts a job's store requests, as the shared counters minus their values at the job's start.
#[derive(Debug, Clone)]
pub struct Meter(Vec<(Arc<Counters>, Traffic)>);

impl Meter {
    pub fn begin(stores: Vec<Arc<Counters>>) -> Self {
        let stores = stores.into_iter().map(|counters| {
            let before = counters.snapshot();
            (counters, before)
        });
        Self(stores.collect())
    }

    /// Whether a store has refused to read an archived object since the job began.
    pub fn has_met_archived(&self) -> bool {
        let mut stores = self.0.iter();
        stores.any(|(counters, before)| counters.snapshot().errors.archived > before.errors.archived)
    }

    /// The latest error after which a request was repeated, and when it came. It may be older than the job.
    pub fn retried_error(&self) -> Option<(tokio::time::Instant, String)> {
        self.0.iter().filter_map(|(counters, _)| counters.retried_error()).max()
    }

    pub fn bytes_read(&self) -> u64 {
        let stores = self.0.iter();
        stores
            .map(|(counters, before)| counters.snapshot().bytes_got - before.bytes_got)
            .sum()
    }

    pub fn requests(&self) -> Requests {
        let mut requests = Requests::default();
        for (counters, before) in &self.0 {
            requests += Requests::from(counters.snapshot()).since((*before).into());
        }
        requests
    }
}
