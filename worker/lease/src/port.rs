//! The calls that a worker makes to its coordinator, in the worker's own types.
//!
//! Each method makes one try of a call, with a deadline. The caller decides whether to repeat it
//! ([`CallError::Unanswered`]). Repeating a change is safe, because the coordinator recognises it by job and epoch.

mod call_error;
mod coordinator;
pub mod detached;
pub mod guest;
pub mod machine;
mod points;
pub mod store;
pub mod sweep;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::lineage::Lineage;
use tresor_vocabulary::storage_class::StorageClass;
use tresor_vocabulary::values::{BarrierAction, BarrierStep};
use tresor_worker_pipeline::control::lists::LogLists;
use tresor_worker_pipeline::home::Connections;
use tresor_worker_pipeline::limits::{LimitsUpdate, ShareGrants, ShareReport};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use tresor_proto::damage::Damage;
use tresor_proto::trace::Traceparent;
use tresor_proto::v1;
pub use tresor_proto::v1::{Disk as WorkDisk, RegisterRequest as Facts};
use tresor_storage::backend::AttemptPlacement;
use tresor_storage::catalogue::NamedStore;
use tresor_storage::ids::ListId;
use tresor_storage::keys::{Key, ManagedSecret, ObjectHash, PassphraseCost, Unlock};
use tresor_storage::throttle::Rates;
use tresor_storage::vault::claim::ListedClaim;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure::Kind;
pub use tresor_vocabulary::ids::Life;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, MachineId, PointId, SessionId, VaultId, WorkerId};

pub use self::call_error::CallError;
pub use self::coordinator::Coordinator;
use self::detached::{FilesWork, ServeWork};
use self::machine::{DiscoveredVm, MachineTarget, MachineWork, VmBackupResults};
pub use self::points::{AdoptedPoint, CatalogueContent, LoggedPoint};
use self::store::{CopyJobResult, LeaseBacklogRow, StoreWork, VaultStore};
use self::sweep::{ItemShare, SweepJobResult, SweepWork};
use super::failure::Failure;
use crate::slot_map::{IndexUse, SlotMap};

#[doc(hidden)]
pub use crate::released::port::*;

/// Identifies a lease: the job, and the fencing token of this attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LeaseId {
    pub job: JobId,
    /// Greater in each later lease of the job.
    pub epoch: Epoch,
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.job, self.epoch)
    }
}

/// A cluster change that affects all jobs of a worker.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WatchUpdate {
    pub slots: Option<SlotMap>,
    /// Grows when vaults are added, claimed or removed.
    pub vaults: u64,
    /// Workers that were removed from the cluster.
    pub removed: Vec<u64>,
    /// `None`: the update says nothing of trust. `Some(None)`: all workers have full trust.
    #[doc(hidden)]
    pub limited: Option<Option<v1::LimitedWorkers>>,
    /// The limits now in effect.
    pub limits: Option<LimitsUpdate>,
}

/// The coordinator may end this stream at any time. The worker then subscribes again.
pub type WatchStream = BoxStream<'static, Result<WatchUpdate, CallError>>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registered {
    /// The worker's name in the cluster.
    pub name: String,
    /// How long a lease lasts after its renewal was sent.
    pub lease: Duration,
    /// The heartbeat interval.
    pub beat: Duration,
}

#[derive(Debug)]
pub enum Offer {
    Lease(Box<Lease>),
    /// A lease that is malformed or of a newer version. The worker reports it, so that the job goes to another worker.
    Unreadable {
        id: LeaseId,
        failure: Failure,
    },
    /// No job, but a request to probe the disks of an item that is about to be protected.
    Look(Box<v1::Look>),
}

/// The right to one attempt at a job, with all that it needs.
#[derive(Debug, Clone)]
pub struct Lease {
    pub id: LeaseId,
    /// The session that was opened with the lease.
    pub session: SessionId,
    /// The number of the pack list in effect when the session opened; 0: none.
    pub start_epoch: u64,
    /// Counts from 1.
    pub attempt: u32,
    /// How long the lease lasts after its renewal was sent.
    pub term: Duration,
    pub vault: LeaseVault,
    /// The vault that a backup copy reads.
    pub source: Option<Box<LeaseVault>>,
    /// The number of the vault's newest damage report.
    pub findings: u64,
    pub work: Work,
    pub trace: Option<Traceparent>,
    /// The job's own limit when the lease was granted.
    pub limit: Option<Rates>,
}

impl Lease {
    /// Empty if the lease has no trace.
    pub fn trace_id(&self) -> String {
        self.trace.map(|trace| trace.trace_id()).unwrap_or_default()
    }
}

/// What a worker has to know of a vault. The key stays in memory.
#[derive(Debug, Clone)]
pub struct LeaseVault {
    pub id: VaultId,
    pub name: String,
    pub url: String,
    /// The store's region label; may be empty.
    pub region: String,
    /// The profile's name, for a vault that is to be created.
    pub profile: String,
    /// The secret of the platform's key slot.
    pub key: Key,
    pub keys: LeaseKeys,
    /// The cluster's claim; none before the vault is claimed.
    pub claim: Option<ListedClaim>,
    /// The BLAKE3 of the vault's header; none before the vault is claimed.
    pub header: Option<ObjectHash>,
    /// Damage that verifies have found. No backup may rely on data there.
    pub damage: Arc<Damage>,
    /// The part of `damage` that is not corrupt: packs that garbage collection deletes without a pack list.
    pub evicted: Damage,
    /// The log's records of the vault's pack lists.
    pub lists: LogLists,
    /// All stores, if the vault has several. [`Self::url`] is that of the main store.
    pub stores: Vec<VaultStore>,
    /// The stores whose puts are locked, by URL.
    pub locks: std::collections::BTreeMap<String, tresor_vocabulary::lock::LockPolicy>,
    /// The storage classes for packs, by URL.
    pub storage_classes: BTreeMap<String, StorageClass>,
    /// `None` until the log has damage tables.
    #[doc(hidden)]
    pub integrity: Option<Box<v1::LeaseIntegrity>>,
    /// Set for a source worker, which opens no store itself.
    #[doc(hidden)]
    pub gateways: Option<Box<v1::GatewayRoute>>,
}

/// The claimed vaults, for a worker that owns index slots.
#[derive(Debug, Clone, Default)]
pub struct IndexVaults {
    /// Vaults whose stores the worker reaches, with their keys.
    pub vaults: Vec<LeaseVault>,
    /// The other vaults. The worker keeps nothing of them.
    pub beyond: BTreeSet<VaultId>,
}

#[derive(Debug, Clone, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "a worker has one for each running job")]
pub enum Work {
    Backup(BackupWork),
    Restore(RestoreWork),
    Verify(VerifyWork),
    /// Creates the vault, or claims it for the cluster.
    Claim {
        /// The first key slot of a new vault; none: the vault exists.
        make: Option<FirstSlot>,
        /// The highest term that the cluster knows.
        term: u64,
    },
    /// A part of a garbage collection run.
    Sweep(SweepWork),
    /// A task on one store of a replicated vault.
    Store(StoreWork),
    /// An NBD export.
    Serve(ServeWork),
    /// A file-level restore.
    Files(FilesWork),
    /// Instant recovery: starts a VM at once, and writes its disks while it runs.
    Start(RestoreWork),
    /// Any other kind. Its job reads and checks the message itself.
    Plain(v1::lease::Work),
}

impl Work {
    /// The item's name, for a backup.
    pub fn item(&self) -> Option<&str> {
        match self {
            Self::Backup(work) => Some(&work.item_name),
            _ => None,
        }
    }
}

/// What a lease says about a vault's keys, besides one secret.
#[derive(Debug, Clone, Default)]
pub struct LeaseKeys {
    /// The secrets that the cluster holds. During a rotation, only the store knows which one opens the vault.
    pub own: Vec<Key>,
    /// How long the keys may be used, if a key manager lends them.
    pub loan: Option<Duration>,
    /// The newest key generation that the cluster knows, or 0.
    pub generation: u32,
}

impl LeaseVault {
    /// The secrets to try. One that a home has derived from a passphrase opens its slot like any other.
    pub fn unlocks(&self) -> Vec<Unlock> {
        let others = self.keys.own.iter().filter(|key| **key != self.key);
        [&self.key]
            .into_iter()
            .chain(others)
            .cloned()
            .map(Unlock::Slot)
            .collect()
    }
}

/// The key slot of a new vault. The lease has its secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FirstSlot {
    /// A key manager has wrapped the secret.
    Managed(ManagedSecret),
    /// A cluster keeps the secret.
    Cluster,
    /// The secret is in a home's key file.
    Home,
    /// The secret is derived from a passphrase.
    Passphrase {
        salt: [u8; 16],
        /// The Argon2id parameters.
        cost: PassphraseCost,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupWork {
    pub item: ItemId,
    pub item_name: String,
    pub disks: Vec<WorkDisk>,
    /// The item's newest visible point, which the session pins, with the BLAKE3 of its manifest.
    pub parent: Option<(PointId, [u8; 32])>,
    /// The parent is known to be damaged, so the backup inherits nothing from it.
    pub parent_harmed: bool,
    /// Until when the point is to be kept, RFC 3339; none: by retention.
    pub keep_until: Option<String>,
    /// Disks may change while they are read; the point is marked.
    pub allow_live: bool,
    /// Images may have backing files outside their directory.
    pub allow_backing: bool,
    /// Other workers that may read ranges of large disks.
    pub helpers: Vec<v1::Helper>,
    /// Set if the item is a VM, which may be running. `disks` then has the paths from before it became one, to match disks in earlier points.
    pub machine: Option<MachineWork>,
    /// Other VMs of the consistency group on this host, which belong to the same job. Their own `together` is empty.
    pub together: Vec<BackupWork>,
    pub lineage: Lineage,
}

/// Another worker's lease, for a backup or a store task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerLease {
    pub session: SessionId,
    /// The number of the pack list in effect when the session opened.
    pub start_epoch: u64,
    pub vault: VaultId,
    /// The claim that the lease writes under.
    pub claim: ListedClaim,
    /// None for a store task.
    pub work: Option<BackupWork>,
    /// The vault's stores, as that lease lists them.
    pub stores: Vec<VaultStore>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreWork {
    pub point: PointId,
    pub item: ItemId,
    /// The BLAKE3 of the point's manifest.
    pub manifest: [u8; 32],
    /// The disk's name; empty: all disks.
    pub disk: String,
    /// A file for one disk, a directory for several.
    pub path: String,
    /// Empty: by the extension.
    pub format: String,
    /// An existing target is replaced.
    pub overwrite: bool,
    /// An existing target is compared, and only the differences are written.
    pub in_place: bool,
    /// Encrypted disks are written as plain text.
    pub decrypt: bool,
    /// The intact rest of a damaged disk is restored.
    pub allow_damage: bool,
    /// An earlier attempt may have completed some files.
    pub is_repeated: bool,
    /// A VM to define with these disks, which go into a directory.
    pub machine: Option<MachineTarget>,
    /// The item's present patterns.
    pub excluded_disks: Vec<DiskPattern>,
    /// For a restore through a provider.
    #[doc(hidden)]
    pub origin: v1::RestoreOrigin,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifyWork {
    /// None: the whole vault.
    pub point: Option<PointId>,
    /// The point's item and the BLAKE3 of its manifest, if the lease has them.
    pub expected: Option<(ItemId, [u8; 32])>,
    /// `names`, `checks`, `contents`, `recipes` or `all`.
    pub level: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseProgress {
    pub id: LeaseId,
    pub stage: &'static str,
    pub bytes_done: u64,
    /// 0 while unknown.
    pub bytes_total: u64,
    /// Bytes uploaded or downloaded.
    pub bytes_stored: u64,
    /// The disks of an NBD export.
    pub served: Vec<v1::ServedDisk>,
    /// The latest error after which a request to a store was repeated; empty: none lately.
    pub retried_error: String,
}

/// A store's capacity, if the store reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreSpace {
    /// The vault's URL.
    pub url: String,
    /// In bytes, like `size`.
    pub free: u64,
    pub size: u64,
}

/// The response to a heartbeat.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HeartbeatReply {
    /// The leases in the request that are still valid.
    pub held: Vec<LeaseId>,
    /// The held leases whose jobs were cancelled.
    pub cancelled: Vec<LeaseId>,
    /// The worker gets no new leases.
    pub drained: bool,
    /// The worker's shares of the limits that it has in common with other workers.
    pub limits: ShareGrants,
    /// Jobs that have ended, but whose detached processes still run here.
    pub ended: Vec<JobId>,
    /// Jobs of detached processes that the log does not know, or no longer knows.
    pub unknown: Vec<JobId>,
    /// Stores whose claims the worker must read now.
    pub claim_checks: Vec<v1::ClaimCheck>,
    /// The remaining loans of the keys that key managers lend.
    pub key_loans: Vec<(VaultId, Duration)>,
    /// A held lease whose store does not answer, while a restore needs its permit.
    pub yields: Option<LeaseId>,
}

/// The report of a successful attempt.
#[derive(Debug, Clone, PartialEq)]
pub struct Completion {
    pub id: LeaseId,
    pub session: SessionId,
    pub counts: Counts,
    pub outcome: Outcome,
    /// Where the attempt wrote, in a replicated vault.
    pub placed: Option<AttemptPlacement>,
    /// The detailed result in wire form, for a user who waits for the job. No decision depends on it.
    pub report: Option<v1::Report>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    Slots(v1::SlotListing),
    /// The encoded result of a batch.
    Batch(Bytes),
    /// A point to commit.
    Point(Box<PointMade>),
    /// The result of a verify.
    Findings(Findings),
    Claimed(Claimed),
    /// The attempt reports only its counts.
    Nothing,
    /// The points of VM backups.
    Machines(VmBackupResults),
    /// The result of one part of a garbage collection run.
    Swept(SweepJobResult),
    /// A store's replication progress.
    Copied(CopyJobResult),
    Site(Box<v1::SiteReport>, Option<Claimed>),
}

/// A point whose manifest and data are durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PointMade {
    pub point: PointId,
    /// When the disks were read, RFC 3339.
    pub time: String,
    /// The BLAKE3 of the manifest.
    pub manifest: [u8; 32],
    pub consistency: Consistency,
    /// The number of the newest damage report that the backup has taken into account.
    pub findings_seen: u64,
    /// Points that the backup found damaged. This point does not depend on them.
    pub harmed: Vec<PointId>,
    /// The index slots that the point relies on, if workers share the index.
    pub index: IndexUse,
}

/// The errors that a verify found.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Findings {
    /// Points that cannot be fully restored.
    pub harmed: Vec<PointId>,
    /// The number of objects with errors.
    pub count: u64,
    /// The first of those objects, one line each.
    pub what: Vec<String>,
    pub damage: Damage,
    /// Whether `damage` is complete. If so, known damage that it omits has been repaired.
    pub damage_is_all: bool,
    #[doc(hidden)]
    pub reading: Option<Box<v1::StoreReading>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claimed {
    pub claim: ListedClaim,
    /// The BLAKE3 of the vault's header.
    pub header: ObjectHash,
    /// Points that were not adopted, because their manifests cannot be read.
    pub points_unreadable: u64,
    /// The damage that the vault's newest catalogue records.
    pub damage: Damage,
    /// ◆ The pack list that this catalogue names. The cluster adopts it.
    pub list: Option<ListId>,
    /// The stores that this catalogue names.
    pub stores: Vec<NamedStore>,
}
