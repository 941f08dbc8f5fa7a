//! The settings of an agent.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tresor_worker_drill::DrillConfig;
use tresor_worker_hypervisor::live::LiveConfig;
use tresor_worker_lease::detached::DetachedLauncher;
use tresor_worker_peers::slots::{Slots, SlotsConfig};
use tresor_worker_pipeline::backup::Effort;

use super::lease_stores::Reach;
use super::port::Facts;
use crate::metrics::Metrics;

/// Maximum number of concurrent jobs. Each may use a few hundred megabytes.
pub const PERMITS_MAX: u32 = 64;

/// The settings of a worker's agent.
#[derive(Clone)]
pub struct AgentConfig {
    /// The worker's directory, with a lock and the chunk indexes. Only one process may use it.
    pub folder: PathBuf,
    /// The host name used in claims and in the registration.
    pub host: String,
    /// The program and its version.
    pub version: String,
    /// Labels, by which items choose their workers.
    pub labels: BTreeMap<String, String>,
    /// Number of concurrent jobs, 1 to [`PERMITS_MAX`].
    pub permits: u32,
    /// Prefixes of the store URLs that this worker can reach; empty means all.
    pub reaches: Vec<String>,
    /// How much of the host's resources one job uses.
    pub effort: Effort,
    /// How long running jobs may continue after a shutdown request. Zero stops them at once. The next attempt reuses what they stored.
    pub finish_time: Duration,
    /// Whether the worker runs jobs. Otherwise it only serves index slots.
    pub jobs: bool,
    /// The worker's region, for display and job placement; may be empty.
    pub region: String,
    /// Settings for the shared index. With `None` the worker keeps its own index.
    pub slots: Option<SlotsConfig>,
    /// The metrics that the agent updates.
    pub metrics: Arc<Metrics>,
    /// Settings for backups of this host's VMs. With `None` the worker sees no VMs.
    pub machines: Option<LiveConfig>,
    /// How to spawn processes that outlive the worker. With `None` the worker does no detached work that needs one.
    pub apart: Option<DetachedLauncher>,
    /// Settings for drills. With `None` the worker runs none.
    pub drills: Option<DrillConfig>,
    /// The most jobs that fit into memory. Backups and restores run beside maintenance, so the permits alone allow up to twice their number.
    pub jobs_max: u32,
    /// If this is cancelled before the shutdown, the worker hands its index slots over. Otherwise it keeps them for a restart.
    pub hand_over: CancellationToken,
    /// Whether the worker has joined with [`Membership::join_ephemeral`](super::Membership::join_ephemeral).
    pub is_ephemeral: bool,
    /// The socket at which the worker answers `tresor doctor`.
    #[doc(hidden)]
    pub doctor_socket: Option<PathBuf>,
    /// The bound of the cache of recipes and manifests in the worker's directory.
    #[doc(hidden)]
    pub metadata_cache_bytes: u64,
}

impl AgentConfig {
    /// It holds the recipes of one to three TB of data.
    #[doc(hidden)]
    pub const METADATA_CACHE_BYTES: u64 = 4 << 30;

    /// One job at a time on all cores, named after this host.
    pub fn new(folder: impl Into<PathBuf>) -> Self {
        Self {
            folder: folder.into(),
            host: tresor_worker_pipeline::home::host_name(),
            version: format!("tresor {}", tresor_vocabulary::build_info::describe()),
            labels: BTreeMap::new(),
            permits: 1,
            reaches: Vec::new(),
            effort: Effort::default(),
            finish_time: Duration::ZERO,
            jobs: true,
            region: String::new(),
            slots: None,
            metrics: Arc::default(),
            machines: None,
            apart: None,
            drills: None,
            jobs_max: u32::MAX,
            hand_over: CancellationToken::new(),
            is_ephemeral: false,
            doctor_socket: None,
            metadata_cache_bytes: Self::METADATA_CACHE_BYTES,
        }
    }

    pub(super) fn reach(&self) -> Reach {
        Reach {
            region: self.region.clone(),
            stores: self.reaches.clone(),
        }
    }

    pub(super) fn facts(&self, slots: Option<&Slots>) -> Facts {
        Facts {
            host: self.host.clone(),
            version: self.version.clone(),
            labels: self.labels.clone(),
            permits: self.permits,
            stores: self.reaches.clone(),
            serves: slots.and_then(Slots::serves).unwrap_or_default().to_owned(),
            no_jobs: !self.jobs,
            region: self.region.clone(),
            kept_life: slots
                .and_then(Slots::kept_life)
                .map(|life| life.0.to_vec().into())
                .unwrap_or_default(),
            lists: true,
            copies: true,
            key_loans: true,
            protocol_level: tresor_proto::protocol_level::CURRENT,
            ..Facts::default()
        }
    }
}
