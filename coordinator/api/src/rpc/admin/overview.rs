//! Cluster-wide status and explanations, which [`crate::view`] computes.

use std::sync::Arc;

use tresor_proto::v1;
use tresor_vocabulary::zone;

use super::detached;
use crate::node::clock::DIFFERENCE_MS;
use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::refused::Answer;
use crate::view::explain::explain;
use crate::view::status::{CLOCK_MS, Census, ClusterView};

// A leader ignores a wall clock that is too far off. The status must report each such clock.
const _: () = assert!(CLOCK_MS <= DIFFERENCE_MS);

/// Maximum age of a cached census that console pages may use, in milliseconds.
pub(super) const RECENT_MS: u64 = 2000;

impl Services {
    /// A `brief` response may be up to two seconds old.
    pub(crate) async fn get_status(&self, _: &Caller, message: v1::GetStatusRequest) -> Answer<v1::StatusReport> {
        let census = self.census(if message.brief { RECENT_MS } else { 0 }).await?;
        let standing = self.handle.standing().await?;
        let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
        let (plans, able) = (self.plans(), self.looks.file_workers());
        self.look_long(move |services, state| {
            let seen = ClusterView {
                state,
                plans: &plans,
                presence: &presence,
                now: services.now(state),
                now_ms,
                coordinators: &services.coordinators(state, &standing),
            };
            let file_workers = detached::fit(state, &presence, &able, now_ms).map(|(_, row)| row.name.clone());
            v1::StatusReport {
                file_workers: file_workers.collect(),
                ..census.report(seen, message.brief)
            }
        })
        .await
    }

    /// The status of all items, cached for at most `age_ms`. It is never older than the latest change by a user.
    pub(super) async fn census(&self, age_ms: u64) -> Answer<Arc<Census>> {
        self.handle.barrier().await?;
        // Concurrent callers wait here and share the result.
        let mut kept = self.census.lock().await;
        let (audited, now_ms) = (
            self.handle.read(|state| state.marks().audit_next),
            self.clock.monotonic_ms(),
        );
        let is_recent =
            |census: &&Arc<Census>| census.audited == audited && now_ms.saturating_sub(census.made_ms) < age_ms;
        if let Some(census) = kept.as_ref().filter(is_recent) {
            return Ok(Arc::clone(census));
        }
        let standing = self.handle.standing().await?;
        let (presence, plans, before) = (self.presence(), self.plans(), kept.take());
        let made = self.look_long(move |services, state| {
            let seen = ClusterView {
                state,
                plans: &plans,
                presence: &presence,
                now: services.now(state),
                now_ms,
                coordinators: &services.coordinators(state, &standing),
            };
            let zone = zone::find(&services.zone).unwrap_or(jiff::tz::TimeZone::UTC);
            Arc::new(Census::of(seen, &zone, before.as_deref()))
        });
        let made = made.await?;
        *kept = Some(Arc::clone(&made));
        Ok(made)
    }

    pub(crate) async fn explain(&self, _: &Caller, message: v1::ExplainRequest) -> Answer<v1::ExplainResponse> {
        self.handle.barrier().await?;
        let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
        let plans = self.plans();
        let explained = self.handle.read(|state| {
            let seen = ClusterView {
                state,
                plans: &plans,
                presence: &presence,
                now: self.now(state),
                now_ms,
                coordinators: &[],
            };
            explain(seen, &message)
        })?;
        Ok(explained)
    }
}
