//! The calls that a worker makes to its coordinator, in the worker's own types.
//!
//! Each method makes one try of a call, with a deadline. The caller decides whether to repeat it
//! ([`CallError::Unanswered`]). Repeating a change is safe, because the coordinator recognises it by job and epoch.

pub mod detached;
pub mod guest;
pub mod machine;
pub mod store;
pub mod sweep;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use tresor_proto::damage::Damage;
use tresor_proto::trace::Traceparent;
use tresor_proto::v1;
pub use tresor_proto::v1::{Disk as WorkDisk, RegisterRequest as Facts};
use tresor_storage::backend::Placed;
use tresor_storage::catalogue::{Hidden, NamedStore};
use tresor_storage::ids::ListId;
use tresor_storage::keys::{Key, ObjectHash, PassphraseCost};
use tresor_storage::throttle::Rates;
use tresor_storage::vault::claim::ListedClaim;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure::Kind;
pub use tresor_vocabulary::ids::Life;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, MachineId, PointId, SessionId, VaultId, WorkerId};

use self::detached::{FilesWork, ServeWork};
use self::machine::{MachineTarget, MachineWork, MachinesMade, Next, Reached, SeenMachine};
use self::store::{Copied, OwedRow, StoreWork, VaultStore};
use self::sweep::{ItemShare, SweepWork, Swept};
use super::failure::Failure;
use crate::control::lists::LogLists;
use crate::limits::{LimitsTold, ShareSaid, SharesGiven};
use crate::slot_map::{IndexUse, SlotMap};

/// A lease: the job, and the fence of this attempt at it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct LeaseId {
    /// The job.
    pub job: JobId,
    /// The epoch: greater in a later lease of the job.
    pub epoch: Epoch,
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.job, self.epoch)
    }
}

/// A change of what concerns all work of a process.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct WatchUpdate {
    /// Who answers for which share of the index.
    pub slots: Option<SlotMap>,
    /// Grows when vaults were added, claimed or removed.
    pub vaults: u64,
    /// Workers that were taken out of the cluster.
    pub removed: Vec<u64>,
    /// What limits say now.
    pub limits: Option<LimitsTold>,
}

/// Changes as they come; whoever sends them may end at any time, and is asked again.
pub type WatchStream = BoxStream<'static, Result<WatchUpdate, CallError>>;

/// What a worker is told when it registers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registered {
    /// Its name in the cluster.
    pub name: String,
    /// How long a lease lasts after its renewal was sent.
    pub lease: Duration,
    /// How often to beat.
    pub beat: Duration,
}

/// What a worker may work on now.
#[derive(Debug)]
pub enum Offer {
    /// A lease.
    Lease(Box<Lease>),
    /// One that this program cannot read: of a later version, or malformed. It is reported, so that the job goes elsewhere.
    Unreadable {
        /// The lease.
        id: LeaseId,
        /// What is wrong with it.
        failure: Failure,
    },
    /// No work yet, but disks to look at, of an item that is about to be protected.
    Look(Box<v1::Look>),
}

/// The right to one attempt at a job, with all that it needs.
#[derive(Debug, Clone)]
pub struct Lease {
    /// Which.
    pub id: LeaseId,
    /// The session that was opened with it.
    pub session: SessionId,
    /// The number of the newest list of packs that counted when it was opened; 0: there was none.
    pub start_epoch: u64,
    /// From 1.
    pub attempt: u32,
    /// How long it lasts after its renewal was sent.
    pub term: Duration,
    /// The vault.
    pub vault: LeaseVault,
    /// The number of the vault's newest findings.
    pub findings: u64,
    /// What to do.
    pub work: Work,
    /// The trace that it belongs to, if it was said.
    pub trace: Option<Traceparent>,
    /// The job's own limit as the lease was given.
    pub limit: Option<Rates>,
}

impl Lease {
    /// The id of its trace; may be empty.
    pub fn trace_id(&self) -> String {
        self.trace.map(|trace| trace.trace_id()).unwrap_or_default()
    }
}

/// What a worker has to know of a vault. The key stays in memory.
#[derive(Debug, Clone)]
pub struct LeaseVault {
    /// The vault.
    pub id: VaultId,
    /// Its name, for people.
    pub name: String,
    /// Its store.
    pub url: String,
    /// The store's region label; may be empty.
    pub region: String,
    /// The name of a profile, of a vault to be made.
    pub profile: String,
    /// The secret of the platform's key slot.
    pub key: Key,
    /// The cluster's claim; none before the vault is claimed.
    pub claim: Option<ListedClaim>,
    /// The BLAKE3 of the vault's header; none before the vault is claimed.
    pub header: Option<ObjectHash>,
    /// Where verifies have found damage: nothing is to rely on what lies there.
    pub damage: Arc<Damage>,
    /// The part of that which is no damage: packs that a cycle deletes without a list.
    pub evicted: Damage,
    /// What the log knows of its lists of packs.
    pub lists: LogLists,
    /// All of its stores, if it has several. [`Self::url`] is that of the main one.
    pub stores: Vec<VaultStore>,
}

/// The claimed vaults, for who answers for slots of the index.
#[derive(Debug, Clone, Default)]
pub struct IndexVaults {
    /// Those whose stores it reaches, with what opens them.
    pub vaults: Vec<LeaseVault>,
    /// The others: it keeps nothing of them.
    pub beyond: BTreeSet<VaultId>,
}

/// What a lease is for.
#[derive(Debug, Clone, PartialEq)]
pub enum Work {
    /// A recovery point is made.
    Backup(BackupWork),
    /// A point's disks are written.
    Restore(RestoreWork),
    /// What is stored is proved.
    Verify(VerifyWork),
    /// The vault is made, or claimed for the cluster.
    Claim {
        /// Its first key slot, if it is made; none: it is there.
        make: Option<FirstSlot>,
    },
    /// A part of a cycle, which frees the space of what no point needs.
    Sweep(SweepWork),
    /// One of several stores is seen to.
    Store(StoreWork),
    /// Disks of a point are served.
    Serve(ServeWork),
    /// Files of a point are read.
    Files(FilesWork),
    /// A machine is defined with a point's disks and started at once. The disks are written while it runs.
    Start(RestoreWork),
    /// Any other kind. Its job reads and checks the message itself.
    Plain(v1::lease::Work),
}

impl Work {
    /// The item's name, of a backup.
    pub fn item(&self) -> Option<&str> {
        match self {
            Self::Backup(work) => Some(&work.item_name),
            _ => None,
        }
    }
}

/// The key slot with which a vault is made. The lease has its secret.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FirstSlot {
    /// The secret is with a cluster.
    Cluster,
    /// It is in the key file of a home.
    Home,
    /// It follows from a passphrase.
    Passphrase {
        /// The salt.
        salt: [u8; 16],
        /// What Argon2id cost.
        cost: PassphraseCost,
    },
}

/// A point to be made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupWork {
    /// The item.
    pub item: ItemId,
    /// Its name.
    pub item_name: String,
    /// Its disks.
    pub disks: Vec<WorkDisk>,
    /// The item's newest visible point, which the session pins, with the BLAKE3 of its manifest.
    pub parent: Option<(PointId, [u8; 32])>,
    /// Findings say that the parent is harmed: nothing of it is inherited.
    pub parent_harmed: bool,
    /// Until when the point is to be kept, RFC 3339; none: by retention.
    pub keep_until: Option<String>,
    /// Disks may change while they are read; the point is marked.
    pub allow_live: bool,
    /// Images may have backing files outside of their folder.
    pub allow_backing: bool,
    /// Other workers that may read ranges of large disks.
    pub helpers: Vec<v1::Helper>,
    /// The item is a machine, which may run. Then `disks` says where its disks were before it was one: so each finds itself in earlier points.
    pub machine: Option<MachineWork>,
    /// Other machines of its group on this host, which belong to the same job. None of them has others itself.
    pub together: Vec<BackupWork>,
}

/// What another worker has the lease of: a backup, or a job that sees to a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OthersLease {
    /// Its session.
    pub session: SessionId,
    /// The number of the newest list of packs that counted when that was opened.
    pub start_epoch: u64,
    /// The vault.
    pub vault: VaultId,
    /// The claim that it writes under.
    pub claim: ListedClaim,
    /// What is backed up; none: the job sees to a store.
    pub work: Option<BackupWork>,
    /// The stores of the vault, as that lease has them.
    pub stores: Vec<VaultStore>,
}

/// Disks to be written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreWork {
    /// The point.
    pub point: PointId,
    /// Its item.
    pub item: ItemId,
    /// The BLAKE3 of its manifest.
    pub manifest: [u8; 32],
    /// The disk's name; empty: all disks.
    pub disk: String,
    /// A file for one disk, a folder for several.
    pub path: String,
    /// Their format; empty: by the extension.
    pub format: String,
    /// A target that is there is replaced.
    pub overwrite: bool,
    /// A target that is there is compared, and only what differs is written.
    pub in_place: bool,
    /// A machine to define with these disks, which go into a folder.
    pub machine: Option<MachineTarget>,
}

/// What is to be proved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VerifyWork {
    /// The point; none: the vault as a whole.
    pub point: Option<PointId>,
    /// The point's item and the BLAKE3 of its manifest, where they were given.
    pub expected: Option<(ItemId, [u8; 32])>,
    /// `names`, `checks`, `contents`, `recipes` or `all`.
    pub level: String,
}

/// How far an attempt is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseProgress {
    /// The lease.
    pub id: LeaseId,
    /// What it does now, in a word.
    pub stage: &'static str,
    /// Bytes dealt with.
    pub bytes_done: u64,
    /// Of so many; 0 while not known.
    pub bytes_total: u64,
    /// Bytes put or fetched.
    pub bytes_stored: u64,
    /// Of a job that serves a point: its disks.
    pub served: Vec<v1::ServedDisk>,
}

/// How full the store of a vault is, if it can tell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreRoom {
    /// The vault's URL.
    pub url: String,
    /// Free bytes.
    pub free: u64,
    /// All bytes.
    pub size: u64,
}

/// What a beat is answered with.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Beat {
    /// Leases of the request that go on.
    pub held: Vec<LeaseId>,
    /// Those of them that nobody wants any more.
    pub cancelled: Vec<LeaseId>,
    /// The worker gets no new leases.
    pub drained: bool,
    /// What the worker acts on of limits that it shares with others.
    pub limits: SharesGiven,
    /// Jobs whose processes go on here without a lease, and which have ended.
    pub ended: Vec<JobId>,
    /// Those of them that the log does not know, or no more.
    pub unknown: Vec<JobId>,
    /// Stores whose claims the worker is to read now.
    pub claim_checks: Vec<v1::ClaimCheck>,
}

/// The good end of an attempt.
#[derive(Debug, Clone, PartialEq)]
pub struct Completion {
    /// The lease.
    pub id: LeaseId,
    /// Its session.
    pub session: SessionId,
    /// What it took.
    pub counts: Counts,
    /// What was made.
    pub outcome: Outcome,
    /// Where all that was put is, in a vault with several stores.
    pub placed: Option<Placed>,
    /// What was made in detail, as it travels: for whoever waits for the job, and for no decision.
    pub report: Option<v1::Report>,
}

/// What a good attempt leaves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// A point that shall count.
    Point(Box<PointMade>),
    /// What a verify found.
    Findings(Findings),
    /// The vault is made or claimed.
    Claimed(Claimed),
    /// Nothing but numbers.
    Nothing,
    /// Points of items that are machines.
    Machines(MachinesMade),
    /// What a part of a cycle did.
    Swept(Swept),
    /// How far a store is.
    Copied(Copied),
}

/// A point whose manifest and all that it needs are durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PointMade {
    /// The point.
    pub point: PointId,
    /// When its disks were read, RFC 3339.
    pub time: String,
    /// The BLAKE3 of its manifest.
    pub manifest: [u8; 32],
    /// How consistent it is.
    pub consistency: Consistency,
    /// The number of the newest findings that were looked at.
    pub findings_seen: u64,
    /// Points that were found harmed on the way, on which this one does not rest.
    pub harmed: Vec<PointId>,
    /// What it stands on where workers share the index.
    pub index: IndexUse,
}

/// What is wrong with a vault.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Findings {
    /// Points that cannot be restored whole.
    pub harmed: Vec<PointId>,
    /// Objects in which something is wrong.
    pub count: u64,
    /// The first of them, a line each.
    pub what: Vec<String>,
    /// Where damage was found in packs.
    pub damage: Damage,
    /// Whether that is all there is: then what was known to be damaged and is not in it is whole.
    pub damage_is_all: bool,
}

/// A claim on the vault for the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claimed {
    /// The claim.
    pub claim: ListedClaim,
    /// The BLAKE3 of the vault's header.
    pub header: ObjectHash,
    /// Points that were not adopted, because their manifests cannot be read.
    pub points_unreadable: u64,
    /// Where the vault's newest catalogue says that damage was found.
    pub damage: Damage,
    /// ◆ The list of packs that this catalogue names. The cluster goes by it.
    pub list: Option<ListId>,
    /// The stores that it names.
    pub stores: Vec<NamedStore>,
}

/// What a catalogue shall say.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CatalogueContent {
    /// Hidden points of the vault.
    pub hidden: BTreeMap<PointId, Hidden>,
    /// When that was so, RFC 3339.
    pub written_at: String,
    /// What the coordinator knows of the vault, as it encodes it.
    pub state: Bytes,
    /// Held points, with the reasons.
    pub held: BTreeMap<PointId, String>,
    /// Where damage is known.
    pub damage: Damage,
    /// Points whose manifests are to be handed over before the catalogue is put: the log may have wrong dates of them.
    pub undated: Vec<LoggedPoint>,
    /// The list of packs that counts.
    pub list: Option<ListId>,
    /// All stores of the vault, if it has several.
    pub stores: Vec<NamedStore>,
}

/// A point as the log has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedPoint {
    /// The point.
    pub point: PointId,
    /// Its item.
    pub item: ItemId,
    /// The BLAKE3 of its manifest.
    pub manifest: [u8; 32],
    /// When it was hidden, RFC 3339; none: visible.
    pub hidden_at: Option<String>,
    /// The log gave it up, and only its name is known. Then this is the entry by which people asked that its data be deleted soon, or 0.
    pub given_up: Option<u64>,
}

/// A point found in a vault, which the log does not know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdoptedPoint {
    /// The point.
    pub point: PointId,
    /// Its item.
    pub item: ItemId,
    /// The item's name.
    pub item_name: String,
    /// When it was made, RFC 3339.
    pub time: String,
    /// Until when it is to be kept, RFC 3339.
    pub keep_until: Option<String>,
    /// Why it was held, if it was.
    pub held: Option<String>,
    /// The BLAKE3 of its manifest.
    pub manifest: [u8; 32],
    /// How consistent it is.
    pub consistency: Consistency,
    /// When it was hidden, RFC 3339; none: visible.
    pub hidden_at: Option<String>,
    /// Its session, if the cluster gave the number. While that is open, the log leaves the point out, because the session may still commit it.
    pub session: Option<SessionId>,
}

/// Why a call gave nothing.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// Nobody answered in time, or who answered cannot yet: the same may be asked again. Whether a change was made is not known.
    #[error("no answer from a coordinator: {0}")]
    Unanswered(String),
    /// It will not be done as asked. This try changed nothing; an earlier one of the same change may have.
    #[error("{why}")]
    Refused {
        /// What helps. [`Kind::Fenced`]: the lease, or the life, is over.
        kind: Kind,
        /// Why, for people.
        why: String,
        /// What to do, for people; may be empty.
        hint: String,
    },
    /// Slots of the index were granted anew since they answered. Nothing was changed; after they were asked again the same may be reported again, under the same lease.
    #[error("{0}")]
    Moved(String),
    /// The answer makes no sense to this program.
    #[error("the coordinator gave an invalid answer: {0}")]
    Unreadable(String),
}

impl CallError {
    /// What helps.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Unanswered(_) | Self::Moved(_) => Kind::Retry,
            Self::Refused { kind, .. } => *kind,
            Self::Unreadable(_) => Kind::Unsupported,
        }
    }
}

/// A coordinator, or any of several that are as good. Calls of a life are refused as fenced when it is not the worker's last, and those
/// that report on a lease when that is over.
#[async_trait]
pub trait Coordinator: Send + Sync + 'static {
    /// Says that a process has started and what it can do, but for the life in `facts`; its earlier lives lose their leases.
    async fn register(&self, life: Life, facts: &Facts) -> Result<Registered, CallError>;

    /// Waits at most `wait` for work. Dropped half way, a lease may have been given that nobody heard of: it runs out.
    /// `files` says whether this worker can do file-level restores.
    async fn next_lease(&self, life: Life, free: u32, wait: Duration, files: bool) -> Result<Option<Offer>, CallError>;

    /// Sends a heartbeat. It renews this worker's leases, and reports their progress. It also reports the share of each
    /// limit that the worker uses, and for how much work, and how full stores are. `apart` has the jobs, with the points that they read,
    /// whose processes go on here without a lease. `unfinished` has the disks here that a restore in place has not finished.
    async fn beat(
        &self,
        life: Life,
        leases: Vec<LeaseProgress>,
        shares: BTreeMap<String, ShareSaid>,
        rooms: Vec<StoreRoom>,
        apart: Vec<(JobId, PointId)>,
        unfinished: Vec<v1::UnfinishedDisk>,
    ) -> Result<Beat, CallError>;

    /// Ends an attempt well. Its point counts when this returns well.
    async fn complete(&self, completion: &Completion) -> Result<(), CallError>;

    /// Ends an attempt that failed.
    async fn fail(&self, lease: LeaseId, failure: &Failure) -> Result<(), CallError>;

    /// Tells what a look found: why a person has to be asked first, if so; or what a restore would do. Nothing depends on it.
    async fn report_look(
        &self,
        life: Life,
        look: u64,
        asks: Option<&Failure>,
        plan: Option<v1::RestorePlan>,
    ) -> Result<(), CallError>;

    /// Keeps what was logged of an attempt, as [`attempt_log`](tresor_proto::attempt_log) encodes it. Nothing depends on it.
    async fn report_log(&self, lease: LeaseId, log: Vec<u8>) -> Result<(), CallError>;

    /// What the catalogue of a lease shall say.
    async fn catalogue(&self, lease: LeaseId) -> Result<CatalogueContent, CallError>;

    /// Points of the lease's vault as the log has them: all, or `only` that one if it is there. Answered also after the lease has ended.
    async fn points(&self, lease: LeaseId, only: Option<PointId>) -> Result<Vec<LoggedPoint>, CallError>;

    /// Points of some items of the lease's vault, all of each item as the log had them at one moment. Those that were given up are among them, as long as their
    /// manifests may be there.
    async fn points_of(&self, lease: LeaseId, share: ItemShare) -> Result<Vec<LoggedPoint>, CallError>;

    /// Enters points found in the vault; those that are known are left. Returns how many were entered.
    ///
    /// For a catalogue: says what the manifests of [`CatalogueContent::undated`] say, and with no points that these were all.
    async fn adopt_points(&self, lease: LeaseId, points: &[AdoptedPoint]) -> Result<u64, CallError>;

    /// Says that points were given up and their manifests are deleted: the log forgets them. For a claim: the former holder of the vault gave them up.
    async fn drop_points(&self, lease: LeaseId, points: &[PointId]) -> Result<(), CallError>;

    /// What the store of a lease lacks of later entries than `after`, in their order. Not all of it at once: an empty answer says that there is no more.
    async fn owed(&self, lease: LeaseId, after: u64) -> Result<Vec<OwedRow>, CallError>;

    /// Says how far a job is that copies to a store, and goes on.
    async fn report_copied(&self, lease: LeaseId, copied: &Copied) -> Result<(), CallError>;

    /// Says that a store of the lease's vault may lack something that the log believes to be there, and where damage was found in it.
    async fn doubt_store(&self, lease: LeaseId, store: u16, why: &str, damage: &Damage) -> Result<(), CallError>;

    /// Reports what this worker has found out about a store.
    async fn report_store(&self, report: &v1::ReportStoreRequest) -> Result<(), CallError>;

    /// What concerns all work of the process, as it changes.
    async fn watch(&self, life: Life) -> Result<WatchStream, CallError>;

    /// What a job is about that another worker has the lease of.
    async fn lease_of(&self, life: Life, lease: LeaseId, holder: WorkerId) -> Result<OthersLease, CallError>;

    /// All vaults that are claimed, with what opens them: for who answers for slots of the index.
    async fn index_vaults(&self, life: Life) -> Result<IndexVaults, CallError>;

    /// Asks that all slots which `life` has by the map `version` are granted to it again, to begin afresh: something of what it answered for is gone. The map
    /// tells when it is done.
    async fn renew_slots(&self, life: Life, version: u64) -> Result<(), CallError>;

    /// Says which machines the hypervisor has: all of them. Returns the checkpoints that no backup needs any more, by machine and item.
    ///
    /// # Errors
    /// [`Kind::Unsupported`], when the coordinator is of an earlier version: it gives no leases of machines.
    async fn report_machines(
        &self,
        life: Life,
        machines: &[SeenMachine],
    ) -> Result<Vec<(MachineId, ItemId)>, CallError>;

    /// Brings the machines of a lease to one moment with others of their group. None: not all are as far; the same is to be asked again.
    ///
    /// Every error but [`CallError::Unanswered`] means [`Next::Alone`].
    ///
    /// # Errors
    /// Fenced, when the lease is over.
    async fn gather(&self, life: Life, lease: LeaseId, reached: Reached) -> Result<Option<Next>, CallError>;

    /// Says who reads which files of a point that the lease has opened, for the audit trail. Nothing is handed over before this returned well.
    ///
    /// # Errors
    /// Fenced, when the lease is over.
    async fn note_files(&self, lease: LeaseId, by: &str, paths: Vec<String>) -> Result<(), CallError>;
}
