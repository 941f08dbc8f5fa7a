//! Limits for bandwidth, request rate and concurrent requests. They may change while transfers run.
//!
//! A [`Throttle`] is one limit, shared by all jobs under it. A [`ThrottleChain`] is the chain of throttles that one job's transfers pass: its own and the
//! shared ones. Data is cut into slices of at most a fortieth of a second. Each slice is charged to the limit before it is sent, or before more
//! is received. So use stays close to the limit in any ten seconds, whatever the size of objects. A change applies from the next slice on.
//!
//! Each job queues its own slices, and only the first competes with other jobs. So jobs share a limit equally, however many requests each has.

mod bucket;
mod concurrency;
mod lane;
mod pace;
mod progress;

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;

use std::sync::{Mutex, PoisonError};

pub use bucket::{BURST, Bucket, NotYet};
pub use pace::{Permit, ThrottleChain};
pub(crate) use progress::Progress;

use concurrency::Concurrency;
use lane::Lane;

#[doc(hidden)]
pub use crate::released::throttle::*;

/// The direction of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// Into a store, or from a disk.
    Upload,
    /// From a store, or onto a disk.
    Download,
}

/// The limits of a throttle. `None` means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Hash)]
pub struct Rates {
    /// Upload bytes per second; 0 stops.
    pub upload: Option<u64>,
    /// Download bytes per second; 0 stops.
    pub download: Option<u64>,
    /// Thousandths of requests a second; 0 stops. Thousandths, because a limit is divided among workers.
    pub requests: Option<u64>,
    /// Concurrent requests; 0 stops.
    pub concurrency: Option<u32>,
}

impl Rates {
    /// Nothing is limited.
    pub const NONE: Self = Self {
        upload: None,
        download: None,
        requests: None,
        concurrency: None,
    };

    /// Whether any limit is 0.
    pub fn is_stopped(self) -> bool {
        [
            self.upload,
            self.download,
            self.requests,
            self.concurrency.map(u64::from),
        ]
        .contains(&Some(0))
    }

    /// The lower limit of both, field by field.
    #[must_use]
    pub fn min(self, other: Self) -> Self {
        fn lower<T: Ord>(a: Option<T>, b: Option<T>) -> Option<T> {
            a.into_iter().chain(b).min()
        }
        Self {
            upload: lower(self.upload, other.upload),
            download: lower(self.download, other.download),
            requests: lower(self.requests, other.requests),
            concurrency: lower(self.concurrency, other.concurrency),
        }
    }
}

/// The total traffic through a throttle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ThrottleCounters {
    /// Bytes uploaded.
    pub upload: u64,
    /// Bytes downloaded.
    pub download: u64,
    /// Requests started.
    pub requests: u64,
}

/// One limit: of a store, a worker, a host or a job.
#[derive(Debug)]
pub struct Throttle {
    rates: Mutex<Rates>,
    upload: Lane,
    download: Lane,
    requests: Lane,
    concurrency: Concurrency,
}

impl Throttle {
    /// Creates a throttle with these limits.
    pub fn new(rates: Rates) -> Self {
        Self {
            rates: Mutex::new(rates),
            upload: Lane::new(rates.upload),
            download: Lane::new(rates.download),
            requests: Lane::new(rates.requests),
            concurrency: Concurrency::new(rates.concurrency),
        }
    }

    /// Changes the limits, and wakes waiting transfers so that they apply the new rates.
    pub fn set(&self, rates: Rates) {
        let mut before = self.rates.lock().unwrap_or_else(PoisonError::into_inner);
        if *before == rates {
            return;
        }
        *before = rates;
        self.upload.set(rates.upload);
        self.download.set(rates.download);
        self.requests.set(rates.requests);
        self.concurrency.set(rates.concurrency);
    }

    /// The current limits.
    pub fn rates(&self) -> Rates {
        *self.rates.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The total traffic so far.
    pub fn passed(&self) -> ThrottleCounters {
        ThrottleCounters {
            upload: self.upload.passed(),
            download: self.download.passed(),
            requests: self.requests.passed() / REQUEST,
        }
    }

    fn lane(&self, direction: Direction) -> &Lane {
        match direction {
            Direction::Upload => &self.upload,
            Direction::Download => &self.download,
        }
    }
}

impl Default for Throttle {
    /// Limits nothing.
    fn default() -> Self {
        Self::new(Rates::NONE)
    }
}

/// Bucket units per request.
const REQUEST: u64 = 1000;
/// Largest slice. It costs a high limit no throughput, and lets a rate change apply soon.
const SLICE_MAX: usize = 256 << 10;
const SLICE_MIN: usize = 4 << 10;
/// Minimum slices per second, unless slices would fall below `SLICE_MIN`.
const SLICES_A_SECOND: u64 = 40;
