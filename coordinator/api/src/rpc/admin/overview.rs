//! Cluster-wide status and explanations, which [`tresor_coordinator_view`] computes.

use std::sync::Arc;

use tresor_coordinator_node::node::clock::DIFFERENCE_MS;
use tresor_coordinator_state::access::Scope;
use tresor_coordinator_view::explain::explain;
use tresor_coordinator_view::status::{CLOCK_MS, Census, ClusterView};
use tresor_proto::v1;
use tresor_vocabulary::zone;

use super::detached;
use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::refused::Answer;

// A leader ignores a wall clock that is too far off. The status must report each such clock.
const _: () = assert!(CLOCK_MS <= DIFFERENCE_MS);

/// Maximum age of a cached census that console pages may use, in milliseconds.
pub(super) const RECENT_MS: u64 = 2000;
/// The most scopes with a cached census.
const SCOPES_MAX: usize = 32;

impl Services {
    /// A `brief` response may be up to two seconds old.
    pub(crate) async fn get_status(&self, caller: &Caller, message: v1::GetStatusRequest) -> Answer<v1::StatusReport> {
        let census = self
            .census(&caller.scope, if message.brief { RECENT_MS } else { 0 })
            .await?;
        let standing = self.handle.standing().await?;
        let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
        let (plans, able, is_limited) = (self.plans(), self.looks.file_workers(), caller.scope.is_limited());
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
                // A limited caller learns only that some worker reads files.
                file_workers: if is_limited {
                    file_workers.take(1).map(|_| "a worker".into()).collect()
                } else {
                    file_workers.collect()
                },
                ..census.report(seen, message.brief)
            }
        })
        .await
    }

    /// The status of a scope's items, cached for at most `age_ms`. It is never older than the latest change by a user.
    pub(super) async fn census(&self, scope: &Scope, age_ms: u64) -> Answer<Arc<Census>> {
        self.handle.barrier().await?;
        // Concurrent callers wait here and share the result.
        let mut kept = self.census.lock().await;
        let (audited, now_ms) = (
            self.handle.read(|state| state.marks().audit_next),
            self.clock.monotonic_ms(),
        );
        let is_recent =
            |census: &&Arc<Census>| census.audited == audited && now_ms.saturating_sub(census.made_ms) < age_ms;
        if let Some(census) = kept.get(scope).filter(is_recent) {
            return Ok(Arc::clone(census));
        }
        let standing = self.handle.standing().await?;
        let (presence, plans, before) = (self.presence(), self.plans(), kept.remove(scope));
        let of = scope.clone();
        let made = self.look_long(move |services, state| {
            let seen = ClusterView {
                state,
                plans: &plans,
                presence: &presence,
                now: services.now(state),
                now_ms,
                coordinators: &services.coordinators(state, &standing),
            };
            let zone = zone::find(state.default_zone(None, &services.zone)).unwrap_or(jiff::tz::TimeZone::UTC);
            Arc::new(Census::of(seen, &of, &zone, before.as_deref()))
        });
        let made = made.await?;
        if kept.len() >= SCOPES_MAX {
            let oldest = kept.values().map(|census| census.made_ms).min();
            kept.retain(|_, census| Some(census.made_ms) != oldest);
        }
        kept.insert(scope.clone(), Arc::clone(&made));
        Ok(made)
    }

    pub(crate) async fn explain(&self, caller: &Caller, message: v1::ExplainRequest) -> Answer<v1::ExplainResponse> {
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
            explain(seen, &caller.scope, &message)
        })?;
        Ok(explained)
    }
}
