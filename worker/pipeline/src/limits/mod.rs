//! Applies the limits that coordinators report to the jobs of this worker.
//!
//! Several workers share the limit of a store or host. This worker uses the share from the last heartbeat response.
//! The share expires one lease after that heartbeat was sent. (The leader's `shares` explains why the sum never exceeds the limit.)
//! Without a share, transfers wait until a coordinator answers, but jobs do not fail.
//! The worker reports everything that may transfer data (`uses`), so that it gets a share.

mod disks;
mod memory;
mod uses;

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tresor_storage::throttle::{Rates, Throttle, ThrottleChain};
use tresor_vocabulary::ids::{Epoch, JobId};
use tresor_worker_host::blocking::lock;

pub use disks::{paced_sink, paced_source};
pub use memory::{JOB_MEMORY, job_memory, permits_within};
use uses::{LimitedResource, Use, Uses};

#[doc(hidden)]
pub use crate::released::limits::*;

/// A whole limit. Shares are in millionths.
pub const WHOLE: u32 = 1_000_000;
/// The first pause between heartbeats while this worker waits for a share that others still hold.
pub const PENDING_PAUSE: Duration = Duration::from_millis(250);
/// That pause doubles this often.
const PENDING_DOUBLINGS: u32 = 3;
/// A holder of a whole limit would answer other workers' changes after this time. A holder of a tenth takes ten times as long.
/// So all holders together send at most 16 early heartbeats a second, however many they are.
const REBALANCE_PAUSE: Duration = Duration::from_micros(62_500);

/// The current limits that apply to this worker.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LimitsUpdate {
    /// Keyed by scope: `store URL`, `host NAME`, `worker NUMBER` or `job NUMBER`. Store and host limits cover all workers together.
    pub rates: BTreeMap<String, Rates>,
    /// Changes when shared limits must be divided anew.
    pub jobs: u64,
    /// The newest lease of this worker that these limits reflect.
    pub lease: Epoch,
}

/// A heartbeat's report on one limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ShareReport {
    /// The share in use, in millionths.
    pub share: u32,
    /// The number of local users of the limit.
    pub uses: u32,
}

/// The shares in a heartbeat response.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ShareGrants {
    /// Millionths, by the limit's scope.
    pub shares: BTreeMap<String, u32>,
    /// This worker is due a larger share, which others still hold.
    pub is_pending: bool,
}

pub struct Limits {
    state: Mutex<State>,
    uses: Arc<Uses>,
    /// Signals new limits.
    heard: watch::Sender<()>,
}

struct State {
    told: LimitsUpdate,
    shares: BTreeMap<String, u32>,
    /// When the shares expire.
    until: Instant,
    /// When the last answered heartbeat was sent.
    asked: Instant,
    /// The demand of other workers has changed since the last heartbeat began.
    is_unbalanced: bool,
    /// Consecutive answers that left this worker waiting for its share.
    pending: u32,
    worker: Arc<Throttle>,
    disks: Arc<Throttle>,
    stores: BTreeMap<String, Weak<Throttle>>,
    jobs: BTreeMap<JobId, Weak<JobThrottles>>,
    /// Limits that came with the leases of jobs. They count until the coordinator's report knows the lease.
    begun: BTreeMap<JobId, (Epoch, Rates)>,
}

/// The throttles for all of a job's store transfers. While this is held, the job counts as a user of these stores.
struct JobThrottles {
    throttle: Arc<Throttle>,
    /// By the URLs of stores.
    uses: Mutex<BTreeMap<String, Arc<Use>>>,
}

/// Whether workers share a limit.
fn is_shared(of: &str) -> bool {
    of.starts_with("store ") || of.starts_with("host ")
}

/// The URL prefixes that a limit can name: up to each slash, and the whole URL.
fn prefixes(url: &str) -> impl Iterator<Item = &str> {
    let url = url.trim_end_matches('/');
    let ends = url.match_indices('/').map(|(at, _)| at).chain([url.len()]);
    ends.map(move |end| &url[..end]).filter(|prefix| prefix.contains("://"))
}

impl Limits {
    pub fn new(now: Instant) -> Self {
        Self {
            state: Mutex::new(State {
                told: LimitsUpdate::default(),
                shares: BTreeMap::new(),
                until: now,
                asked: now,
                is_unbalanced: false,
                pending: 0,
                worker: Arc::default(),
                disks: Arc::default(),
                stores: BTreeMap::new(),
                jobs: BTreeMap::new(),
                begun: BTreeMap::new(),
            }),
            uses: Arc::default(),
            heard: watch::Sender::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// Applies new limits.
    pub fn take(&self, told: LimitsUpdate) {
        let mut state = self.state();
        let is_other = !told.rates.keys().eq(state.told.rates.keys());
        state.is_unbalanced |= told.jobs != state.told.jobs;
        state.shares.retain(|of, _| told.rates.contains_key(of));
        state.begun.retain(|_, (lease, _)| *lease > told.lease);
        state.told = told;
        state.apply();
        drop(state);
        self.heard.send_replace(());
        if is_other {
            self.uses.changed.notify_one();
        }
    }

    /// Registers a job with the limit that came with its lease.
    pub fn begin(&self, job: JobId, lease: Epoch, limit: Option<Rates>) {
        let mut state = self.state();
        state.begun.remove(&job);
        // The coordinator may know about the lease already, and then its answer counts.
        if let Some(rates) = limit.filter(|_| lease > state.told.lease) {
            state.begun.insert(job, (lease, rates));
        }
        state.apply();
    }

    /// Waits until a heartbeat is due. The users of shared limits have changed here, or other workers may need a part of our shares.
    pub async fn beat_is_due(&self) {
        let mut heard = self.heard.subscribe();
        loop {
            let rebalance = self.state().rebalance_at();
            tokio::select! {
                () = self.uses.changed.notified() => {
                    if self.state().told.rates.keys().any(|of| is_shared(of)) {
                        return;
                    }
                }
                () = tokio::time::sleep_until(rebalance.unwrap_or_else(Instant::now)), if rebalance.is_some() => {
                    self.state().is_unbalanced = false;
                    return;
                }
                _ = heard.changed() => {}
            }
        }
    }

    /// Waits until a job has a limit of its own.
    pub async fn job_is_limited(&self, job: JobId) {
        let mut heard = self.heard.subscribe();
        loop {
            if self.state().of_job(job) != Rates::NONE {
                return;
            }
            heard.changed().await.expect("its sender is borrowed");
        }
    }

    /// The share and the number of users of each limit, for the next heartbeat.
    pub fn shares(&self, now: Instant) -> BTreeMap<String, ShareReport> {
        self.expire(now);
        let mut state = self.state();
        state.is_unbalanced = false;
        let told = state.told.rates.keys().filter(|of| is_shared(of));
        let limits: BTreeSet<&String> = told.chain(state.shares.keys()).collect();
        let said = limits.into_iter().map(|of| {
            let said = ShareReport {
                share: state.shares.get(of).copied().unwrap_or(0),
                uses: self.uses.under(of),
            };
            (of.clone(), said)
        });
        said.filter(|(_, said)| *said != ShareReport::default()).collect()
    }

    /// Applies the shares of a heartbeat response. Returns the time of the next heartbeat, if the shares need an early one.
    pub fn answered(&self, given: ShareGrants, sent: Instant, lease: Duration, now: Instant) -> Option<Instant> {
        let mut state = self.state();
        let has_shrunk = state
            .shares
            .iter()
            .any(|(of, share)| given.shares.get(of).copied().unwrap_or(0) < *share);
        let pause = PENDING_PAUSE * (1 << state.pending.min(PENDING_DOUBLINGS));
        state.pending = if given.is_pending {
            state.pending.saturating_add(1)
        } else {
            0
        };
        state.shares = given.shares;
        state.asked = sent;
        state.until = sent + lease;
        state.apply();
        drop(state);
        self.expire(now);
        match (has_shrunk, given.is_pending) {
            // Report at once, so that the coordinator can give a freed share to other workers.
            (true, _) => Some(now),
            (false, true) => Some(now + pause),
            (false, false) => None,
        }
    }

    /// When the shares expire, unless a heartbeat renews them.
    pub fn until(&self) -> Option<Instant> {
        let state = self.state();
        (!state.shares.is_empty()).then_some(state.until)
    }

    /// Drops the shares if they have expired.
    pub fn expire(&self, now: Instant) {
        let mut state = self.state();
        if now >= state.until && !state.shares.is_empty() {
            tracing::warn!(
                "transfers under shared limits wait, because no coordinator has answered for the length of a lease"
            );
            state.shares.clear();
            state.apply();
        }
    }

    /// The throttles for a job's transfers to a store.
    pub fn pace(&self, job: JobId, url: &str) -> ThrottleChain {
        let mut state = self.state();
        state.jobs.retain(|_, of_job| of_job.strong_count() > 0);
        let kept = state.jobs.entry(job).or_default();
        let of_job = kept.upgrade().unwrap_or_else(|| {
            let new = Arc::new(JobThrottles {
                throttle: Arc::default(),
                uses: Mutex::default(),
            });
            *kept = Arc::downgrade(&new);
            new
        });
        let place = || self.uses.begin(LimitedResource::Store(url.to_owned()));
        lock(&of_job.uses).entry(url.to_owned()).or_insert_with(place);
        let shared = state.shared(url);
        state.apply();
        ThrottleChain::new(Arc::clone(&of_job.throttle), shared).keeping(of_job)
    }

    /// The throttles for filling index slots, which belongs to no job. Drop this afterwards, because it holds a share of the store's limits.
    pub fn pace_of_slots(&self, url: &str) -> ThrottleChain {
        let mut state = self.state();
        let shared = state.shared(url);
        state.apply();
        ThrottleChain::new(Arc::default(), shared).keeping(self.uses.begin(LimitedResource::Store(url.to_owned())))
    }

    /// The throttle for a job's reads and writes on this host's disks.
    pub fn disks(&self) -> ThrottleChain {
        let disks = Arc::clone(&self.state().disks);
        ThrottleChain::new(Arc::default(), [disks]).keeping(self.uses.begin(LimitedResource::Disks))
    }
}

impl State {
    /// When to ask whether other workers need a part of our shares. A worker without a share has nothing to give.
    fn rebalance_at(&self) -> Option<Instant> {
        let largest = self.shares.values().copied().max().filter(|_| self.is_unbalanced)?;
        Some(self.asked + REBALANCE_PAUSE * WHOLE.checked_div(largest)?)
    }
    /// The throttles that all transfers of this worker to a store share.
    fn shared(&mut self, url: &str) -> Vec<Arc<Throttle>> {
        self.stores.retain(|_, throttle| throttle.strong_count() > 0);
        let stores = prefixes(url).map(|prefix| {
            let kept = self.stores.entry(prefix.to_owned()).or_default();
            kept.upgrade().unwrap_or_else(|| {
                let new = Arc::new(Throttle::default());
                *kept = Arc::downgrade(&new);
                new
            })
        });
        std::iter::once(Arc::clone(&self.worker)).chain(stores).collect()
    }

    /// The job's own limit.
    fn of_job(&self, job: JobId) -> Rates {
        let begun = self.begun.get(&job).map(|(_, rates)| *rates);
        let told = || self.told.rates.get(&format!("job {job}")).copied();
        begun.or_else(told).unwrap_or(Rates::NONE)
    }

    /// Sets all throttles to the current limits and shares.
    fn apply(&self) {
        let mut worker = Rates::NONE;
        let mut disks = Rates::NONE;
        for (of, rates) in &self.told.rates {
            if of.starts_with("worker ") {
                worker = worker.min(*rates);
            } else if of.starts_with("host ") {
                disks = disks.min(self.share_of(of, *rates));
            }
        }
        self.worker.set(worker);
        self.disks.set(disks);
        for (prefix, throttle) in &self.stores {
            if let Some(throttle) = throttle.upgrade() {
                let of = format!("store {prefix}");
                let rates = self.told.rates.get(&of);
                throttle.set(rates.map_or(Rates::NONE, |rates| self.share_of(&of, *rates)));
            }
        }
        for (job, of_job) in &self.jobs {
            if let Some(of_job) = of_job.upgrade() {
                of_job.throttle.set(self.of_job(*job));
            }
        }
    }

    fn share_of(&self, of: &str, rates: Rates) -> Rates {
        let share = self.shares.get(of).copied().unwrap_or(0).min(WHOLE);
        // Round down, so that all shares together never exceed the limit.
        let part = |rate: u64| u64::try_from(u128::from(rate) * u128::from(share) / u128::from(WHOLE)).unwrap_or(0);
        Rates {
            upload: rates.upload.map(part),
            download: rates.download.map(part),
            requests: rates.requests.map(part),
            // The coordinator limits the number of jobs.
            concurrency: None,
        }
    }
}
