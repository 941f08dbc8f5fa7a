//! The state of the control plane, as a pure value. The log's entries are applied to it one after another. Coordinators
//! that applied the same entries have the same state.
//!
//! [`State::apply`] uses no clock and no random numbers, and visits rows only in key order. All its other inputs are in the entry.
//! It returns a reply. [`State::take_changes`] returns the changed rows, which are stored in one batch with the entry's index.
//! A restart loads the rows.
//!
//! Read `entry` and `command` for the requests, `rows` for the data, and `reply` for the answers. Then read `jobs` and
//! `leases`, which make sure that nothing completes twice. `invariants` lists what is always true.
//!
//! # Log versions
//!
//! Entries and rows carry their log version (`form` in the code).
//!
//! | log version | first needed for |
//! |---|---|
//! | 5 | running VMs, rules, consistency groups |
//! | 6 | garbage collection |
//! | 7 | replication |
//! | 8 | NBD exports, file-level restore |
//! | 9 | console sign-ins |
//! | 10 | the hosts of items whose jobs are forgotten |
//! | 11 | points that a store lacks |
//! | 12 | store conditions: faulty claims, versioning, expiry rules, suspected losses |
//! | 13 | drills |
//! | 14 | site recovery |
//! | 15 | key slots, providers, object locks, approvals, the ransomware signal, tenants, old values in the audit trail |
//! | 16 | the locations of VMs, the hosts of workers, the owners of holds and of restored machines, the history of the clock, inherited protections, ephemeral workers, backups beside maintenance, the preflight of recovery plans, backup copies, storage classes, excluded disks, offers to tenants |
//! | 17 | damage tables, scrubs, points that a takeover has missed, the protocol levels of workers, the prices and traffic of stores, unfinished backups, mass restores, the trust of workers, unconfirmed moves of VMs, the connections of stores, the settings of moves, the time zone |
//!
//! The first store check raises the log to version 12, once all coordinators know it.
//!
//! # What the log keeps
//!
//! - Per slot: the owner, its incarnation (`life`, one run of its process), `owner_epoch` (the granting entry) and `since`. A registering worker
//!   names the incarnation that last used its databases, if they are unchanged.
//! - Per garbage collection run: the writing sessions that were open when it began. Entries and sessions share their numbers, so the log
//!   orders them without a clock.
//! - Per replica: its `backlog`. A copy job reports which stores' keys it knew; the row stays if none had the newest.
//! - Per attempt: a job log. It costs one more entry, usually some hundred bytes, and 30 bytes of memory.
//! - After a recovery: the lost cluster's coordinators and workers, because its jobs name them. They count against no bound.
#![allow(missing_docs, reason = "inner crate")]

pub mod archive;
pub mod command;
pub mod entry;
pub mod rows;

pub mod access;
#[doc(hidden)]
pub mod accounting;
mod actors;
mod adopt;
pub mod approvals;
mod audit;
pub mod backlog;
#[doc(hidden)]
pub mod backup_copies;
pub mod bounds;
pub mod certificates;
pub mod channels;
mod clock;
mod clock_events;
mod cluster;
pub mod conditions;
#[doc(hidden)]
pub mod connections;
#[doc(hidden)]
pub mod costs;
#[doc(hidden)]
pub mod damage;
mod dates;
mod decide;
mod deleted;
mod differences;
#[doc(hidden)]
pub mod disk_records;
#[doc(hidden)]
pub mod divisions;
pub mod drills;
mod ephemeral;
#[doc(hidden)]
pub mod extensions;
mod extract;
mod former_protections;
pub mod groups;
mod guarded;
mod hosts;
mod indexes;
#[doc(hidden)]
pub mod integrity;
pub(crate) mod invariants;
mod items;
mod jobs;
pub mod key_slots;
mod keys;
mod leases;
mod left_out;
pub mod limits;
pub mod locations;
pub mod locks;
pub mod logs;
pub mod machines;
#[doc(hidden)]
pub mod managed;
#[doc(hidden)]
pub mod mass_restores;
mod nodes;
pub mod observations;
mod outcome;
#[doc(hidden)]
pub mod owners;
mod points;
mod policies;
pub mod protections;
mod protocol_levels;
pub mod queue;
mod recover_cluster;
#[doc(hidden)]
mod released;
mod removals;
mod reply_cache;
pub mod rules;
#[doc(hidden)]
pub mod scrub;
mod settings;
pub mod sign_ins;
pub mod signal;
mod site_evidence;
mod site_points;
mod site_reversal;
mod site_runs;
mod sites;
mod slots;
mod specs;
#[doc(hidden)]
pub mod start_plans;
mod storage_classes;
mod store_membership;
mod store_roles;
mod store_sweeps;
pub mod stores;
mod subject;
mod sweep_runs;
pub mod sweeps;
mod tables;
#[doc(hidden)]
pub mod tagged;
mod tokens;
pub mod trial;
#[doc(hidden)]
pub mod trust;
#[doc(hidden)]
pub mod unfinished_backups;
mod vaults;
pub mod verify_results;
#[doc(hidden)]
pub mod vm_moves;
pub mod work;

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;

#[cfg(any(test, feature = "testing"))]
pub mod testing;

use tresor_vocabulary::ids::{
    ItemId, JobId, MachineId, MemberId, PointId, PolicyId, SessionId, TokenId, VaultId, WorkerId,
};

use backlog::BacklogRow;
use certificates::NewestCertificate;
use channels::{Channel, OutboxMessage, ReportKey, ReportRecord};
use conditions::Conditions;
use entry::{Actor, Entry, Time};
use error::LoadError;
use groups::{GroupQuiesce, PointNote};
use indexes::SecondaryIndexes;
use limits::{Limit, LimitSubject};
use machines::{ExcludedVm, Machine};
use rows::{
    AuditRecord, CachedReply, Cluster, GivenUp, Item, Job, LogCounters, Member, Point, Policy, Session, Slot, Token,
    Vault, Worker,
};
use rules::Rule;
use sign_ins::BrowserSignIn;
use stores::Stores;
use sweeps::{PurgeRequest, Sweep};
use table::{RowChange, Table};
use tagged::Tagged;
use verify_results::VerifyHistory;

pub use audit::VALUES_FORM;
pub use extract::RowSelector;
pub use points::UNDO_MS;
pub use recover_cluster::{FOUNDED_AGAIN, RecoverySpec};
pub use reply::Reply;
pub use slots::SLOTS;
pub use subject::Subject;
pub use texts::BATCH_MAX;
pub use tresor_coordinator_base::texts;
pub use tresor_coordinator_base::{error, reply, table};
pub use tresor_coordinator_site as site;

#[doc(hidden)]
pub use crate::released::root::*;

/// The log version until an entry raises it.
const FIRST_FORM: u16 = 1;
/// The most points per cluster: a year of daily points for 100,000 VMs. They take about 11 GB of memory (`tests/memory.rs`).
pub const POINTS_MAX: u64 = 40_000_000;
/// The most points per vault. They fit into its catalogue, and into the memory of a worker that lists them.
pub const VAULT_POINTS_MAX: u64 = 3_000_000;
/// The most items per cluster, including unprotected ones that still have points.
pub const ITEMS_MAX: u64 = 200_000;
/// The most given-up points on record. A full table refuses new ones; it never drops old ones, whose chunks may be under deletion.
pub const GIVEN_UP_MAX: usize = 1_000_000;
/// The most queued or running jobs: two per item.
pub const OPEN_JOBS_MAX: u64 = 2 * ITEMS_MAX;
/// The size of the job history. The oldest ended jobs are evicted first.
pub const ENDED_JOBS_MAX: usize = 100_000;
pub const ATTEMPTS_KEPT: usize = 8;
/// The most concurrent detached jobs per worker. Each may need 256 MiB, and a file-level restore more.
pub const DETACHED_MAX: u64 = 16;
/// The most vaults, and the most policies, per cluster.
pub const VAULTS_MAX: u64 = 1000;
/// The most workers, including removed ones: 10,000 hosts that are replaced four times.
pub const WORKERS_MAX: u64 = 50_000;
/// The most coordinators, including removed ones. Released log versions have this bound for workers, too.
pub const NODES_MAX: u64 = 10_000;
/// The most tokens, including revoked ones.
pub const TOKENS_MAX: u64 = 10_000;
/// The most audit entries in the state. The oldest are evicted first, and the chain starts at the oldest retained one.
pub const AUDIT_MAX: usize = 100_000;
/// The most replies that are cached for retried requests.
pub const ANSWERS_MAX: usize = 50_000;
/// How long a reply is cached at most, milliseconds. A client retries for minutes, not for days.
pub const ANSWERS_MS: i64 = 24 * 3600 * 1000;

/// The control plane's replicated state.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct State {
    cluster: Table<(), Cluster>,
    marks: Table<(), LogCounters>,
    members: Table<MemberId, Member>,
    vaults: Table<VaultId, Vault>,
    policies: Table<PolicyId, Policy>,
    items: Table<ItemId, Item>,
    points: Table<PointId, Point>,
    given_up: Table<PointId, GivenUp>,
    jobs: Table<JobId, Job>,
    workers: Table<WorkerId, Worker>,
    sessions: Table<SessionId, Session>,
    slots: Table<u16, Slot>,
    tokens: Table<TokenId, Token>,
    audit: Table<u64, AuditRecord>,
    answers: Table<u64, CachedReply>,
    limits: Table<LimitSubject, Limit>,
    channels: Table<String, Channel>,
    outbox: Table<u64, OutboxMessage>,
    told: Table<ReportKey, ReportRecord>,
    examined: Table<VaultId, VerifyHistory>,
    certificates: Table<WorkerId, NewestCertificate>,
    /// VM settings, for items that are VMs.
    machines: Table<ItemId, Machine>,
    declined: Table<MachineId, ExcludedVm>,
    rules: Table<String, Rule>,
    notes: Table<PointId, PointNote>,
    /// Policies whose VMs form a consistency group.
    together: Table<PolicyId, GroupQuiesce>,
    /// Garbage collection state, for vaults that have had a run.
    sweeps: Table<VaultId, Sweep>,
    /// Purge requests, by the entry that made them.
    forgotten: Table<u64, PurgeRequest>,
    /// Only replicated vaults have a row.
    stores: Table<VaultId, Stores>,
    /// The replication backlog, by vault and committing entry.
    owed: Table<(VaultId, u64), BacklogRow>,
    /// The stores that have deleted a given-up point's manifest.
    deleted: Table<PointId, Vec<u16>>,
    /// Browsers that are signed in.
    visits: Table<TokenId, BrowserSignIn>,
    /// Where items were last backed up, for jobs that have left the history or soon will.
    hosts: Table<ItemId, String>,
    /// The stores that lack a point because copy jobs left it out.
    left_out: Table<(VaultId, PointId), Vec<u16>>,
    conditions: Table<VaultId, Conditions>,
    /// When a person confirmed that the cluster key has a copy.
    key_copy: Table<(), Time>,
    policy_drills: Table<PolicyId, drills::PolicyDrills>,
    item_drills: Table<ItemId, drills::ItemDrills>,
    /// Vaults that have or had a recovery plan, and standby vaults.
    sites: Table<VaultId, site::Site>,
    /// A short point keeps its tag while it is given up.
    tags: Table<PointId, site::PointTag>,
    /// Successful replication jobs, which have a short history of their own.
    routine: Table<JobId, ()>,
    vault_keys: Table<VaultId, key_slots::VaultKeys>,
    /// Versioned and locked stores, by URL.
    locks: Table<VaultId, std::collections::BTreeMap<String, locks::StoreLocks>>,
    point_locks: Table<PointId, std::collections::BTreeMap<String, Time>>,
    approvals: Table<(), approvals::Approvals>,
    manual: Table<PointId, ()>,
    signals: Table<ItemId, signal::Signal>,
    token_access: Table<TokenId, access::TokenAccess>,
    provider: Table<(), access::Provider>,
    /// By the provider's group.
    grants: Table<String, access::Grant>,
    quotas: Table<VaultId, access::Quota>,
    locations: Table<ItemId, locations::VmLocation>,
    worker_hosts: Table<WorkerId, observations::WorkerObservations>,
    detached_reads: Table<WorkerId, std::collections::BTreeSet<PointId>>,
    /// Machines that providers have created in restores.
    restored: Table<MachineId, observations::RestoredVm>,
    /// The tenants that have placed holds. Other holds have no row.
    hold_owners: Table<PointId, access::Scope>,
    /// By the number of their audit entries.
    clock_events: Table<u64, clock_events::ClockEvent>,
    protections: Table<VaultId, protections::VaultProtections>,
    /// When items that had points got other disks or another VM.
    source_changes: Table<ItemId, entry::Time>,
    /// Ephemeral workers, and when they were removed.
    ephemeral: Table<WorkerId, Option<entry::Time>>,
    site_evidence: Table<VaultId, site::SiteEvidence>,
    divisions: Table<JobId, divisions::Division>,
    /// By the divided job, and that job's id for the batch.
    batches: Table<(JobId, u64), divisions::Batch>,
    policy_copies: Table<PolicyId, backup_copies::PolicyCopies>,
    /// By the copy item.
    copy_links: Table<ItemId, backup_copies::CopyLink>,
    origins: Table<PointId, backup_copies::Origin>,
    /// By the source item.
    pending_copies: Table<ItemId, backup_copies::PendingCopy>,
    storage_classes: Table<VaultId, storage_classes::StorageClasses>,
    /// The excluded disks of items that are VMs.
    exclusions: Table<ItemId, Vec<tresor_vocabulary::exclusion::DiskPattern>>,
    rule_options: Table<String, rules::RuleOptions>,
    /// The tenants that have added channels. Other channels have no row.
    channel_owners: Table<String, access::Scope>,
    damage: Table<VaultId, Tagged<damage::DamageTable>>,
    integrity: Table<VaultId, Tagged<integrity::Integrity>>,
    unaccounted: Table<VaultId, Tagged<accounting::Unaccounted>>,
    protocol_levels: Table<WorkerId, Tagged<protocol_levels::WorkerProtocol>>,
    /// Rows of removed vaults, which wait for a takeover.
    former_points: Table<(VaultId, PointId), Tagged<former_protections::FormerPoint>>,
    former_vaults: Table<VaultId, Tagged<former_protections::FormerVault>>,
    start_plans: Table<ItemId, Tagged<start_plans::StartPlan>>,
    disk_records: Table<ItemId, Tagged<tresor_vocabulary::disk_record::DiskRecord>>,
    prices: Table<VaultId, Tagged<costs::VaultPricing>>,
    /// By vault and day.
    traffic: Table<(VaultId, u64), Tagged<costs::VaultTraffic>>,
    unfinished_backups: Table<(VaultId, ItemId), Tagged<unfinished_backups::UnfinishedBackup>>,
    mass_restores: Table<u64, Tagged<mass_restores::MassRestore>>,
    /// By the mass restore, and the item's number in it.
    mass_items: Table<(u64, u64), Tagged<mass_restores::MassItem>>,
    /// Only join tokens and workers with limited trust have rows.
    token_trusts: Table<TokenId, Tagged<trust::Trust>>,
    worker_trusts: Table<WorkerId, Tagged<trust::Trust>>,
    vm_moves: Table<ItemId, Tagged<vm_moves::VmMoves>>,
    unconfirmed_points: Table<PointId, Tagged<vm_moves::UnconfirmedPoint>>,
    /// By URL.
    connections: Table<String, Tagged<connections::Connection>>,
    /// By the item that moves.
    move_settings: Table<ItemId, Tagged<owners::MoveSettings>>,
    settings: Table<(), Tagged<settings::ClusterSettings>>,
    managed: Table<ItemId, Tagged<managed::ManagedItem>>,
    /// The sizes of the job logs on disk.
    logs: logs::Logs,
    /// Secondary indexes.
    views: SecondaryIndexes,
    /// The working copy of the `marks` row, so that an entry writes that row only once.
    clock: LogCounters,
}

/// Appends all tables with their numbers to the arguments of a macro.
macro_rules! with_tables {
    ($with:ident, $($first:tt)*) => {
        $with!($($first)*
            (0, cluster) (1, marks) (2, members) (3, vaults) (4, policies) (5, items) (6, points) (7, given_up) (8, jobs) (9, workers)
            (10, sessions) (11, slots) (12, tokens) (13, audit) (14, answers) (15, limits)
            (16, channels) (17, outbox) (18, told) (20, examined) (21, certificates)
            (22, machines) (23, declined) (24, rules) (25, notes) (26, together)
            (27, sweeps) (28, forgotten) (29, stores) (30, owed) (31, deleted)
            (32, visits) (33, hosts) (34, left_out) (35, conditions) (36, key_copy)
            (37, policy_drills) (38, item_drills) (39, sites) (40, tags) (41, routine) (42, vault_keys)
            (43, locks) (44, point_locks) (45, approvals) (46, manual) (47, signals)
            (48, token_access) (49, provider) (50, grants) (51, quotas)
            (52, locations) (53, worker_hosts) (54, detached_reads) (55, restored) (56, hold_owners) (57, clock_events) (58, protections) (59, source_changes)
            (60, ephemeral) (61, site_evidence) (62, divisions) (63, batches)
            (64, policy_copies) (65, copy_links) (66, origins) (67, pending_copies) (68, storage_classes)
            (69, exclusions) (70, rule_options) (71, channel_owners)
            (72, damage) (73, integrity) (74, unaccounted) (75, protocol_levels)
            (76, former_points) (77, former_vaults) (78, disk_records) (79, start_plans)
            (80, prices) (81, traffic) (82, unfinished_backups) (83, mass_restores) (84, mass_items)
            (85, token_trusts) (86, worker_trusts) (87, vm_moves) (88, unconfirmed_points) (89, connections)
            (90, move_settings) (91, settings) (92, managed))
    };
}

macro_rules! table_numbers {
    ($(($number:literal, $field:ident))*) => { [$($number),*] };
}

/// The exclusive upper bound of table numbers. One of them is the job log table, whose rows are only on disk.
/// ◆ It follows from the list, because a cluster backup has only the tables below it.
const TABLES: u8 = {
    let numbers: &[u8] = &with_tables!(table_numbers,);
    numbers[numbers.len() - 1] + 1
};

/// Runs `$body` for every table of a state (`[&]` or `[&mut]`) with its number. A number is never given to another table.
macro_rules! each_table {
    ([$($borrow:tt)+] $state:expr, |$table:ident, $number:ident| $body:expr) => {
        with_tables!(each_table, @each [$($borrow)+] $state, $table, $number, $body,)
    };
    (@each $borrow:tt $state:expr, $table:ident, $number:ident, $body:expr, $(($n:literal, $field:ident))*) => {
        $({
            let $number: u8 = $n;
            let $table = each_table!(@field $borrow $state.$field);
            $body
        })*
    };
    (@field [$($borrow:tt)+] $field:expr) => { $($borrow)+ $field };
}

impl State {
    /// Loads the rows that [`Self::take_changes`] returned, in any order.
    pub fn load(rows: impl IntoIterator<Item = (u8, Vec<u8>, Vec<u8>)>) -> Result<Self, LoadError> {
        Self::load_rows(&mut rows.into_iter())
    }

    /// Not generic, so that the decoders of all rows are compiled once.
    fn load_rows(rows: &mut dyn Iterator<Item = (u8, Vec<u8>, Vec<u8>)>) -> Result<Self, LoadError> {
        let mut state = Self::default();
        for (number, key, value) in rows {
            if number == logs::LOGS_TABLE {
                state.logs.load(&key, &value)?;
                continue;
            }
            let mut found = false;
            each_table!([&mut] state, |table, n| if n == number {
                table.load(number, &key, &value)?;
                found = true;
            });
            if !found {
                return Err(LoadError::Table(number));
            }
        }
        state.clock = state.marks.get(&()).cloned().unwrap_or_default();
        state.views = SecondaryIndexes::of(&state);
        Ok(state)
    }

    /// Applies one entry. A refused entry changes only the clock, the audit trail and the requests for approval.
    ///
    /// # Panics
    /// If `index` is not greater than every earlier index. Job, lease and session numbers rely on that.
    pub fn apply(&mut self, index: u64, entry: &Entry) -> Reply {
        assert!(
            index > self.clock.applied,
            "entry {index} comes after entry {} of the log: each is applied once, in order",
            self.clock.applied
        );
        self.clock.applied = index;
        let before = self.clock.now;
        self.clock.now = before.max(entry.now);
        if let Some(reply) = entry.key.and_then(|key| self.remembered(key, &entry.command)) {
            self.keep_clock();
            return reply;
        }
        let what = audit::AuditDescription::of(self, entry);
        let reply = match self.decide_guarded(index, entry, before) {
            Ok(reply) => reply,
            Err(refusal) => Reply::Refused(refusal),
        };
        if let Some(what) = what {
            self.remember(what, &entry.actor, &reply);
        }
        if let (Some(key), false) = (entry.key, matches!(reply, Reply::Refused(_))) {
            self.remember_answer(key, &entry.command, reply.clone());
        }
        self.keep_clock();
        #[cfg(debug_assertions)]
        self.assert_invariants(index);
        reply
    }

    fn keep_clock(&mut self) {
        self.marks.insert((), self.clock.clone());
    }

    /// The rows that changed since the last call, as they are stored.
    pub fn take_changes(&mut self) -> Vec<RowChange> {
        let mut changes = Vec::new();
        each_table!([&mut] self, |table, n| table.collect_changes(n, &mut changes));
        self.logs.collect_changes(&mut changes);
        changes
    }

    /// The number of rows, without job logs.
    pub fn rows_count(&self) -> usize {
        let mut count = 0;
        each_table!([&] self, |table, _number| count += table.len());
        count
    }

    /// Visits every stored row except job logs, in table and key order. Rows are encoded one by one, since all at once would double the memory.
    pub fn each_row(&self, mut take: impl FnMut(RowChange)) {
        self.visit_rows(&mut take);
    }

    /// Not generic, so that the encoders of all rows are compiled once.
    fn visit_rows(&self, take: &mut dyn FnMut(RowChange)) {
        each_table!([&] self, |table, n| table.visit(n, take));
    }

    /// Collects the rows of [`Self::each_row`].
    pub fn all_rows(&self) -> Vec<RowChange> {
        let mut rows = Vec::new();
        self.each_row(|row| rows.push(row));
        rows
    }

    /// Copies the rows without the indexes, for reading while the state keeps changing.
    fn copy_of_rows(&self) -> Self {
        macro_rules! copy { ($(($n:literal, $field:ident))*) => { Self { $($field: self.$field.clone(),)* clock: self.clock.clone(), ..Self::default() } }; }
        with_tables!(copy,)
    }

    /// A table's rows after `key`, in order, until `bytes_max` is reached.
    fn rows_after(&self, table: u8, key: Option<&[u8]>, bytes_max: usize) -> Vec<RowChange> {
        let mut rows = Vec::new();
        each_table!([&] self, |rows_of, n| if n == table {
            rows = rows_of.after(n, key, bytes_max);
        });
        rows
    }

    /// A hash of all rows. Equal states have equal digests.
    pub fn digest(&self) -> [u8; 32] {
        let mut hasher = blake3::Hasher::new();
        self.each_row(|row| {
            let value = row.value.unwrap_or_default();
            hasher.update(&[row.table]);
            for part in [&row.key, &value] {
                hasher.update(&(part.len() as u64).to_le_bytes());
                hasher.update(part);
            }
        });
        *hasher.finalize().as_bytes()
    }
}

/// Whether an actor is a person or a program, whose every change is audited.
fn is_outside(actor: &Actor) -> bool {
    !matches!(actor, Actor::Cluster | Actor::Worker(_))
}
