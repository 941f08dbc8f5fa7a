//! Agents at work for a coordinator: leases taken, lost, repeated and given back, on real stores.

mod cluster;
mod disks;
mod ends;
mod jobs;
mod keys;
mod limits;
mod sharing;
mod stores;
mod sweeps;
mod takeover;

use std::path::{Path, PathBuf};
use std::time::Duration;

use tresor_storage::bounds::SEGMENT;
use tresor_storage::keys::Key;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{ItemId, JobId, PointId, VaultId};
use tresor_worker::agent::port::{FirstSlot, LeaseVault, Work};
use tresor_worker::agent::{self, AgentConfig, AgentError};

use cluster::coordinator::{Terms, Trouble};
use cluster::{Cluster, until};

use crate::disks::noise;

const ITEM: ItemId = ItemId([5; 16]);
const SIZE: usize = 3 * SEGMENT as usize + 5000;

/// Leases so short that a test can wait for their end.
const SHORT: Terms = Terms {
    lease: Duration::from_millis(1500),
    beat: Duration::from_millis(100),
};

/// Sets the agent's clock forward in small steps until a condition holds. Returns by how much. The test's runtime must have one thread.
async fn clock_runs_until(what: &str, holds: impl FnMut() -> bool) -> Duration {
    tokio::time::pause();
    let begun = tokio::time::Instant::now();
    until(what, holds).await;
    let passed = begun.elapsed();
    tokio::time::resume();
    passed
}

/// Sets the agent's clock forward by more than a lease.
async fn lease_runs_out() {
    tokio::time::pause();
    tokio::time::sleep(Terms::default().lease + Duration::from_secs(1)).await;
    tokio::time::resume();
}
