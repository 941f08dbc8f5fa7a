//! Prometheus metrics of a coordinator's requests and state. The leader also exports cluster-wide metrics.
//! `docs/reference/metrics.md` explains them, and a test compares that page with this code.
//!
//! Label values are fixed words, methods from the permission table, and names of vaults, policies, workers and coordinators.
//! Only a bounded number of names get series. Per-item series are opt-in, and also bounded.
//!
//! Read `fleet` (counted in steps between scrapes), `ended_jobs` (jobs), `state_gauges` (read at a scrape), then `metrics_collector`.

mod ended_jobs;
mod metrics_collector;
pub(super) mod process;
mod state_gauges;
mod stores;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prometheus::{IntCounter, IntCounterVec, Opts, Registry};
use tonic::Code;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_node::node::handle::NodeStatus;
use tresor_coordinator_state::State;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_view::metrics::{fleet, intruder, keys, page, sites};
use tresor_proto::tls::SharedIdentity;

use ended_jobs::EndedJobMetrics;
use page::{Page, encode, float, registered, seconds};

pub(crate) use metrics_collector::MetricsCollector;

#[doc(hidden)]
pub use crate::released::rpc_metrics::*;
// A released version had this path.
#[doc(hidden)]
pub use fleet::Fleet;

#[derive(Debug)]
pub struct Metrics {
    registry: Registry,
    requests: IntCounterVec,
    denied: IntCounterVec,
    forwarded: IntCounter,
    leader_changes: IntCounter,
    ended: Mutex<EndedJobMetrics>,
    shows_items: bool,
    fleet: Mutex<Option<Arc<Fleet>>>,
    room: Mutex<Option<DirectoryUsage>>,
}

/// Disk usage of the coordinator's directory and its file system, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DirectoryUsage {
    pub(crate) free: u64,
    pub(crate) size: u64,
    pub(crate) used: u64,
}

/// Sources of the certificate and disk metrics.
#[derive(Debug, Clone)]
pub struct MetricsContext {
    pub identity: SharedIdentity,
    /// The coordinator's directory. None disables the disk metrics.
    pub folder: Option<PathBuf>,
}

pub struct ScrapeInput<'s> {
    pub standing: &'s NodeStatus,
    pub(crate) is_leader: bool,
    pub(crate) has_leader: bool,
    pub presence: &'s Presence,
    pub now: Time,
    pub(crate) now_ms: u64,
    pub around: &'s MetricsContext,
}

/// Why the gate rejected a call before it reached a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DenialReason {
    Method,
    Nothing,
    Token,
    Certificate,
    /// Too many failed logins from the caller's address.
    Guesses,
    /// The caller is authenticated but lacks the permission.
    Role,
}

impl DenialReason {
    const ALL: [Self; 6] = [
        Self::Method,
        Self::Nothing,
        Self::Token,
        Self::Certificate,
        Self::Guesses,
        Self::Role,
    ];

    fn as_str(self) -> &'static str {
        match self {
            Self::Method => "method",
            Self::Nothing => "nothing_shown",
            Self::Token => "token",
            Self::Certificate => "certificate",
            Self::Guesses => "guesses",
            Self::Role => "role",
        }
    }
}

fn code_name(code: Code) -> &'static str {
    match code {
        Code::Ok => "ok",
        Code::Cancelled => "cancelled",
        Code::Unknown => "unknown",
        Code::InvalidArgument => "invalid_argument",
        Code::DeadlineExceeded => "deadline_exceeded",
        Code::NotFound => "not_found",
        Code::AlreadyExists => "already_exists",
        Code::PermissionDenied => "permission_denied",
        Code::ResourceExhausted => "resource_exhausted",
        Code::FailedPrecondition => "failed_precondition",
        Code::Aborted => "aborted",
        Code::OutOfRange => "out_of_range",
        Code::Unimplemented => "unimplemented",
        Code::Internal => "internal",
        Code::Unavailable => "unavailable",
        Code::DataLoss => "data_loss",
        Code::Unauthenticated => "unauthenticated",
    }
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    pub fn new() -> Self {
        let registry = Registry::new();
        let counts = |name: &str, help: &str, labels: &[&str]| {
            let options = Opts::new(format!("tresor_coordinator_{name}"), help);
            registered(&registry, IntCounterVec::new(options, labels))
        };
        let count =
            |name: &str, help: &str| registered(&registry, IntCounter::new(format!("tresor_coordinator_{name}"), help));
        let denied = counts(
            "requests_denied_total",
            "Calls that were refused before a service saw them, by reason.",
            &["reason"],
        );
        // Export zero from the start: Prometheus sees no increase in a series that begins at 1.
        for why in DenialReason::ALL {
            denied.with_label_values(&[why.as_str()]).inc_by(0);
        }
        Self {
            requests: counts(
                "requests_total",
                "Answered calls, by service, method and code. A stream counts by its beginning.",
                &["service", "method", "code"],
            ),
            denied,
            forwarded: count(
                "requests_forwarded_total",
                "Calls that this coordinator forwarded to the leader.",
            ),
            leader_changes: count(
                "leader_changes_total",
                "Elections of a new leader that this coordinator has seen.",
            ),
            ended: Mutex::new(EndedJobMetrics::new(&registry)),
            shows_items: false,
            fleet: Mutex::default(),
            room: Mutex::default(),
            registry,
        }
    }

    /// Enables per-item series, for at most `fleet::ITEM_SERIES_MAX` items.
    #[must_use]
    pub fn with_items(mut self, shows_items: bool) -> Self {
        self.shows_items = shows_items;
        self
    }

    /// Counts a response. `path` comes from the permission table.
    pub fn request(&self, path: &'static str, code: Code) {
        let (service, method) = path.trim_start_matches('/').split_once('/').unwrap_or(("", ""));
        let service = service.rsplit('.').next().unwrap_or(service);
        self.requests
            .with_label_values(&[service, method, code_name(code)])
            .inc();
    }

    pub(crate) fn denied(&self, why: DenialReason) {
        self.denied.with_label_values(&[why.as_str()]).inc();
    }

    pub(crate) fn forwarded(&self) {
        self.forwarded.inc();
    }

    /// Stores the latest count of all items. None on a follower.
    pub(crate) fn note_fleet(&self, fleet: Option<Fleet>) {
        *locked(&self.fleet) = fleet.map(Arc::new);
    }

    /// Renders all metrics in Prometheus' text format (version 0.0.4).
    pub fn text(&self, state: &State, seen: &ScrapeInput<'_>) -> String {
        let page = Page::default();
        state_gauges::show_raft(&page, seen.standing, seen.is_leader, seen.has_leader);
        state_gauges::show_state(&page, state);
        if seen.is_leader {
            state_gauges::show_members(&page, state, seen.standing);
            state_gauges::show_workers(&page, state, seen.presence, seen.now_ms);
            state_gauges::show_machines(&page, state, seen.presence, seen.now_ms);
            state_gauges::show_vaults(&page, state, seen.presence, seen.now);
            keys::show_keys(&page, state, seen.presence);
            intruder::show_intruder(&page, state, seen.now);
            sites::show_plans(
                &page,
                &tresor_coordinator_view::sites::all(state, seen.presence, (seen.now, seen.now_ms)),
            );
            state_gauges::show_channels(&page, state, seen.now);
            let fleet = locked(&self.fleet).clone();
            if let Some(fleet) = fleet {
                fleet.show(&page, seen.now);
            }
        }
        self.show_around(&page, seen.around);
        encode(&self.registry) + &page.text()
    }

    fn show_around(&self, page: &Page, around: &MetricsContext) {
        let identity = around.identity.current();
        let ends = |seconds_since: i64| seconds(seconds_since.saturating_mul(1000));
        page.gauge(
            "tresor_coordinator_certificate_end_timestamp_seconds",
            "When this coordinator's certificate ends.",
            ends(identity.validity().not_after),
        );
        page.gauge(
            "tresor_coordinator_authority_end_timestamp_seconds",
            "When the certificate of the cluster's CA ends.",
            ends(identity.ca().validity().not_after),
        );
        let Some(room) = *locked(&self.room) else { return };
        page.gauge(
            "tresor_coordinator_disk_free_bytes",
            "Free space on the file system of the coordinator's directory.",
            float(room.free),
        );
        page.gauge(
            "tresor_coordinator_disk_size_bytes",
            "Size of the file system of the coordinator's directory.",
            float(room.size),
        );
        page.gauge(
            "tresor_coordinator_store_bytes",
            "Size of the files of the coordinator's log and state.",
            float(room.used),
        );
    }

    #[cfg(test)]
    pub(crate) fn registry(&self) -> &Registry {
        &self.registry
    }
}

fn locked<T>(place: &Mutex<T>) -> MutexGuard<'_, T> {
    place.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_counted_under_its_service_method_and_code() {
        let metrics = Metrics::new();
        metrics.request("/tresor.v1.Admin/WhoAmI", Code::Ok);
        metrics.request("/tresor.v1.Admin/WhoAmI", Code::Ok);
        metrics.request("/tresor.v1.Join/Join", Code::Unauthenticated);
        metrics.denied(DenialReason::Guesses);
        let text = encode(&metrics.registry);
        for line in [
            r#"tresor_coordinator_requests_total{code="ok",method="WhoAmI",service="Admin"} 2"#,
            r#"tresor_coordinator_requests_total{code="unauthenticated",method="Join",service="Join"} 1"#,
            r#"tresor_coordinator_requests_denied_total{reason="guesses"} 1"#,
            "# TYPE tresor_coordinator_leader_changes_total counter",
        ] {
            assert!(text.contains(line), "{line}\nis not in\n{text}");
        }
    }

    #[test]
    fn what_raft_and_the_state_have_is_shown() {
        let standing = NodeStatus {
            term: 3,
            commit: 17,
            applied: 16,
            ..NodeStatus::default()
        };
        let page = Page::default();
        state_gauges::show_raft(&page, &standing, true, true);
        state_gauges::show_state(&page, &State::default());
        let text = page.text();
        for line in [
            "tresor_coordinator_term 3",
            "tresor_coordinator_commit_index 17",
            "tresor_coordinator_applied_index 16",
            "tresor_coordinator_is_leader 1",
            r#"tresor_coordinator_jobs{state="queued"} 0"#,
            "tresor_coordinator_points 0",
        ] {
            assert!(text.contains(line), "{line}\nis not in\n{text}");
        }
    }
}
