//! The settings that commands carry: of the cluster, its coordinators, vaults, policies and items.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::admission::ApiTokenSpec;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::ids::{ItemId, MemberId, PointId, PolicyId, TokenId, VaultId};

use super::entry::Time;

/// The parameters for bootstrapping a cluster.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BootstrapSpec {
    /// The random cluster id, which is in every certificate.
    pub cluster: [u8; 16],
    pub name: String,
    /// The CA certificate, DER.
    pub ca_certificate: Vec<u8>,
    /// The CA key, wrapped by the cluster key.
    pub ca_key: Vec<u8>,
    /// The first coordinator.
    pub member: MemberSpec,
    /// The first administrator's token, where one was asked for.
    pub admin: Option<ApiTokenSpec>,
}

/// A coordinator.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MemberSpec {
    /// 0: use the entry's index as the id.
    pub member: MemberId,
    pub name: String,
    /// `host:port` where other coordinators and workers reach it.
    pub address: String,
    /// The join token that the coordinator presented. Joining consumes one use.
    pub token: Option<TokenId>,
}

impl MemberSpec {
    /// The member's id if the entry at `index` adds it.
    pub fn number(&self, index: u64) -> MemberId {
        Some(self.member).filter(|id| id.0 != 0).unwrap_or(MemberId(index))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VaultOrigin {
    Make,
    /// The vault exists, and is claimed for this cluster.
    TakeOver,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VaultSpec {
    /// Random for a new vault, or the id of the one that is taken over.
    pub vault: VaultId,
    /// Checked: 2–50 characters.
    pub name: String,
    /// One object_store URL without secrets.
    pub url: String,
    /// The store's region label; may be empty.
    pub region: String,
    /// The name of the chunking profile.
    pub profile: String,
    pub origin: VaultOrigin,
    /// The platform's key for the vault, wrapped by the cluster key. Empty if a key manager or a home's command supplies the key.
    pub key: Vec<u8>,
}

/// A policy's settings. The proposer has validated the texts, and the scheduler parses them again.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PolicySpec {
    pub name: String,
    /// When backups are due: `daily 02:00`, …; empty: manual backups only.
    pub schedule: String,
    /// The IANA time zone of the schedule, the windows and the retention.
    pub zone: String,
    /// When backups may run: `mon-fri 20:00-06:00`, …; none: always.
    pub windows: Vec<String>,
    /// The spread of start times, milliseconds.
    pub jitter: i64,
    /// What is kept: `last 3, daily 7, …`; empty: everything.
    pub retention: String,
    /// Higher runs first. 0 is normal.
    pub priority: i32,
    /// How long a backup may be overdue before it counts as late, milliseconds.
    pub late_after: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSpec {
    pub name: String,
    pub path: String,
    /// `raw`, `qcow2`, …; empty: by the extension.
    pub format: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ItemSpec {
    pub name: String,
    pub vault: VaultId,
    pub policy: Option<PolicyId>,
    /// The host (a worker's name) that reaches its disks; empty: any worker that matches the labels.
    pub host: String,
    /// Labels that a worker must have.
    pub worker_labels: BTreeMap<String, String>,
    /// Labels for users to organize items.
    pub labels: BTreeMap<String, String>,
    pub disks: Vec<DiskSpec>,
    /// Disks may change while they are read; points are marked.
    pub allow_live: bool,
    /// Images may have backing files outside their directory.
    pub allow_backing: bool,
}

impl ItemSpec {
    /// The spec of an item that only has points.
    pub(crate) fn named(name: String, vault: VaultId) -> Self {
        Self {
            name,
            vault,
            policy: None,
            host: String::new(),
            worker_labels: BTreeMap::new(),
            labels: BTreeMap::new(),
            disks: Vec::new(),
            allow_live: false,
            allow_backing: false,
        }
    }
}

/// A point that was in a vault before the cluster knew it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AdoptedPoint {
    pub point: PointId,
    pub item: ItemId,
    pub item_name: String,
    pub time: Time,
    pub keep_until: Option<Time>,
    /// BLAKE3 of its manifest.
    pub manifest: [u8; 32],
    pub consistency: Consistency,
    /// When the point was soft-deleted, if it was.
    pub hidden: Option<Time>,
}
