//! Command payloads that add and register workers, and create API and join tokens.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::TokenId;

use super::Time;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct WorkerSpec {
    /// Unique; defaults to the host name.
    pub name: String,
    /// The join token that the worker presented. Joining consumes one use.
    pub token: Option<TokenId>,
}

/// The worker label whose value `off` keeps maintenance away.
const MAINTENANCE_LABEL: &str = "tresor.maintenance";

/// The capabilities that a worker process registers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerCapabilities {
    pub host: String,
    pub version: String,
    pub labels: BTreeMap<String, String>,
    /// The maximum number of concurrent jobs.
    pub permits: u32,
    /// Prefixes of the store URLs that it reaches; empty: all.
    pub stores: Vec<String>,
    /// The `host:port` at which other workers reach it; empty if it serves no index slots.
    pub serves: String,
    /// Whether it runs jobs.
    pub jobs: bool,
    /// May be empty.
    pub region: String,
}

impl WorkerCapabilities {
    /// Whether the worker's labels allow maintenance jobs.
    pub fn allows_maintenance(&self) -> bool {
        self.labels.get(MAINTENANCE_LABEL).is_none_or(|value| value != "off")
    }
}

impl Default for WorkerCapabilities {
    fn default() -> Self {
        Self {
            host: String::new(),
            version: String::new(),
            labels: BTreeMap::new(),
            permits: 0,
            stores: Vec::new(),
            serves: String::new(),
            jobs: true,
            region: String::new(),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ApiTokenSpec {
    /// Random.
    pub token: TokenId,
    pub name: String,
    /// `admin`, `operator`, `restorer`, `auditor` or `read-only`; validated.
    pub role: String,
    /// Hash of the secret.
    pub hash: [u8; 32],
    /// `None`: valid until revoked.
    pub expires: Option<Time>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JoinTokenSpec {
    /// Random.
    pub token: TokenId,
    /// `coordinator` or `worker`; validated.
    pub role: String,
    /// Hash of the secret.
    pub hash: [u8; 32],
    pub expires: Time,
    /// How many nodes may join with the token.
    pub uses: u32,
}
