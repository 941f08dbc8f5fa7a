//! The requests and bytes of one job.

use std::sync::Arc;

use tokio::time::Instant;
use tresor_storage::backend::{Counters, Traffic};
use tresor_vocabulary::counts::Requests;

/// Counts a job's store requests, as the shared counters minus their values at the job's start.
#[derive(Debug, Clone)]
pub struct Meter {
    stores: Vec<(Arc<Counters>, Traffic)>,
    begun: Instant,
}

impl Meter {
    pub fn begin(stores: Vec<Arc<Counters>>) -> Self {
        let stores = stores.into_iter().map(|counters| {
            let before = counters.snapshot();
            (counters, before)
        });
        Self {
            stores: stores.collect(),
            begun: Instant::now(),
        }
    }

    /// Whether a store has refused to read an archived object since the job began.
    pub fn has_met_archived(&self) -> bool {
        let mut stores = self.stores.iter();
        stores.any(|(counters, before)| counters.snapshot().errors.archived > before.errors.archived)
    }

    /// The latest error after which a request was repeated, and when it came. Errors from before the job do not count.
    pub fn retried_error(&self) -> Option<(Instant, String)> {
        let errors = self.stores.iter().filter_map(|(counters, _)| counters.retried_error());
        errors.filter(|(at, _)| *at >= self.begun).max()
    }

    pub fn bytes_read(&self) -> u64 {
        let stores = self.stores.iter();
        stores
            .map(|(counters, before)| counters.snapshot().bytes_got - before.bytes_got)
            .sum()
    }

    pub fn requests(&self) -> Requests {
        let mut requests = Requests::default();
        for (counters, before) in &self.stores {
            requests += Requests::from(counters.snapshot()).since((*before).into());
        }
        requests
    }
}
