//! All commands of the state machine. They hold only values: the proposer has already drawn random numbers and read the clock.
//!
//! New variants and tables come last, and old ones never change their meaning. So logs and rows of older programs stay readable.

use serde::{Deserialize, Serialize};
use tresor_coordinator_site::{SITES_FORM, SiteChange, StepSlot};
use tresor_proto::damage::Damage;
use tresor_vocabulary::ids::{
    Epoch, ItemId, JobId, MachineId, MemberId, PointId, PolicyId, TokenId, VaultId, WorkerId,
};
use tresor_vocabulary::lineage::Lineage;
use tresor_vocabulary::values::AuditAction;

use super::bounds::BOUNDS_FORM;
use super::channels::{ChannelSpec, NotificationBatch, ReportKey, SendOutcome};
use super::conditions::CONDITIONS_FORM;
use super::damage::DAMAGE_FORM;
use super::drills::DRILLS_FORM;
use super::entry::Time;
use super::extensions::Extension;
use super::hosts::HOSTS_FORM;
use super::key_slots::{KEYS_FORM, KeyChange};
use super::left_out::LEFT_OUT_FORM;
use super::limits::{LimitRule, LimitSubject};
use super::machines::PROVIDERS_FORM;
use super::observations::{OBSERVATIONS_FORM, Observation};
use super::sign_ins::VISITS_FORM;

pub use super::specs::{
    AdoptedPoint, BootstrapSpec, DiskSpec, ItemSpec, MemberSpec, PolicySpec, VaultOrigin, VaultSpec,
};

pub use super::backlog::{CopyProgress, ObjectPlacement, PackRun, PartUpload};
pub use super::conditions::{Fault, Lifecycle, StoreFinding};
pub use super::drills::{DrillChecks, DrillReport, DrillSchedule};
pub use super::groups::{GroupBackupResult, GroupQuiesce, MachinePoint, PointNote};
pub use super::machines::{Hook, MachineSpec, QuiesceMode, VmLocator};
pub use super::outcome::{CommittedPoint, Completion, Failure, Outcome, VaultClaim, VerifyOutcome};
pub use super::rules::RuleSpec;
pub use super::sign_ins::SignInSpec;
pub use super::stores::{FIRST_STORE, PackName, StoreChange, StoreSpec, StoreTask};
pub use super::sweeps::{
    Adoption, CondemnedBatch, FreedTotals, ListName, PackListSummary, SWEEP_PARTS_MAX, SweepKind, SweepPart,
    SweepPartResult, SweepSpec,
};
pub use super::work::{JobSpec, MachineTarget, MemberBackupCounts, RestoreTarget, StoreRequirement, Urgency, Work};
pub use tresor_coordinator_base::admission::{ApiTokenSpec, JoinTokenSpec, WorkerCapabilities, WorkerSpec};

#[doc(hidden)]
pub use crate::released::command::*;

/// A request to change the state.
///
/// A variant's position is its number in the log, and [`CommandKind`] has the same numbers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, strum::EnumDiscriminants)]
#[strum_discriminants(name(CommandKind), derive(PartialOrd, strum::VariantArray))]
pub enum Command {
    /// Bootstraps the cluster. It is the first command of a log.
    Found(BootstrapSpec),
    /// Allows entries of log version `to`. The leader first checks that every member supports it: any other would stop at the first such entry.
    RaiseVersion {
        to: u16,
    },
    /// The leader's wall clock stepped by more than an hour: retention and every expiry stop.
    StopExpiry {
        /// The size of the step, milliseconds.
        step: i64,
    },
    /// A user confirms that the clocks are right, and expiry resumes.
    ConfirmClock,
    /// Adds a coordinator that was issued an id and a certificate.
    AddMember(MemberSpec),
    /// Removes a coordinator permanently; its id is refused from now on.
    RemoveMember {
        member: MemberId,
    },

    /// Adds a vault; a worker will create or claim it.
    AddVault(VaultSpec),
    /// Forgets an unused vault and its points; its objects stay. While more remain, replies with the number of points and items dropped,
    /// and must be repeated.
    RemoveVault {
        vault: VaultId,
    },
    CreatePolicy {
        /// Random, drawn by the proposer.
        policy: PolicyId,
        spec: PolicySpec,
    },
    /// Replaces a policy's whole spec.
    UpdatePolicy {
        policy: PolicyId,
        /// The version that the caller read; a mismatch is refused. 0 skips the check.
        version: u64,
        spec: PolicySpec,
    },
    /// Removes a policy that no item uses.
    RemovePolicy {
        policy: PolicyId,
    },
    Protect {
        /// Random, drawn by the proposer.
        item: ItemId,
        spec: ItemSpec,
        /// Proceed even if an item of that name is protected in another vault.
        also: bool,
    },
    /// Replaces an item's whole spec. For an unprotected item, only the policy may change.
    UpdateItem {
        item: ItemId,
        /// The version that the caller read; a mismatch is refused. 0 skips the check.
        version: u64,
        spec: ItemSpec,
    },
    /// Stops an item's backups; retention still applies to its points.
    Unprotect {
        item: ItemId,
    },

    /// Places a legal hold: the point is kept regardless of retention until it is released.
    Hold {
        point: PointId,
        reason: String,
    },
    /// Releases a legal hold.
    Release {
        point: PointId,
    },
    /// Soft-deletes points; each can be undeleted until it is given up.
    HidePoints {
        points: Vec<PointId>,
        /// True for retention, false for a user's request.
        by_retention: bool,
    },
    /// Undeletes a soft-deleted point.
    ShowPoint {
        point: PointId,
    },
    /// Permanently gives up points whose undelete period has passed.
    GiveUpPoints {
        points: Vec<PointId>,
    },
    /// Adds points found in a vault, from a catalogue or from a home that the cluster took over.
    AdoptPoints {
        vault: VaultId,
        points: Vec<AdoptedPoint>,
    },

    Enqueue(JobSpec),
    /// Leases a queued job to a worker, and opens its session.
    Lease {
        job: JobId,
        worker: WorkerId,
        /// The worker incarnation that asked. The lease is refused if another one has registered since.
        life: [u8; 16],
    },
    /// Ends a lease because the worker's heartbeats timed out or the worker restarted.
    ExpireLease {
        job: JobId,
        epoch: Epoch,
        /// `None`: the job has failed permanently.
        retry_at: Option<Time>,
    },
    /// Completes an attempt, and commits its point if it made one.
    Complete(Completion),
    Fail {
        job: JobId,
        epoch: Epoch,
        failure: Failure,
        /// `None`: the job has failed permanently.
        retry_at: Option<Time>,
    },
    Cancel {
        job: JobId,
    },
    /// Requeues a failed or cancelled job.
    Retry {
        job: JobId,
    },

    /// Adds a worker that was issued an id and a certificate.
    AddWorker(WorkerSpec),
    /// A worker process has started, and reports its capabilities.
    Register {
        worker: WorkerId,
        /// The process's random incarnation id.
        life: [u8; 16],
        facts: WorkerCapabilities,
        /// The incarnation that last used the slot databases, if they are unchanged since; `None` if they are missing or untrusted.
        kept_life: Option<[u8; 16]>,
    },
    /// Stops or resumes new leases for a worker.
    Drain {
        worker: WorkerId,
        drained: bool,
    },
    /// Removes a worker permanently; its id is refused from now on.
    RemoveWorker {
        worker: WorkerId,
    },
    /// Gives slots of the index to workers; each grant has a new owner epoch.
    GrantSlots {
        /// The newest grant that the proposer saw. A mismatch is refused, so that nothing is granted twice for one reason.
        seen: u64,
        /// Slots and their owners.
        grants: Vec<(u16, WorkerId)>,
    },
    /// Reports damage in a vault. From now on, sessions that have not checked it cannot commit.
    ReportFindings {
        vault: VaultId,
        /// The corrupt points.
        harmed: Vec<PointId>,
    },

    CreateApiToken(ApiTokenSpec),
    CreateJoinToken(JoinTokenSpec),
    /// Revokes an API token or a join token.
    RevokeToken {
        token: TokenId,
    },
    /// Audits a permitted action that changes nothing, such as reading the audit trail or backing up the control plane.
    Note {
        action: String,
        object: String,
    },
    /// Sets one rule of a limit, replacing any rule with the same windows.
    SetLimit {
        subject: LimitSubject,
        rule: LimitRule,
    },
    /// Removes a limit, or one rule of it.
    RemoveLimit {
        subject: LimitSubject,
        /// Selects the rule; `None` removes all rules.
        windows: Option<Vec<String>>,
    },
    AddChannel(ChannelSpec),
    /// Removes a notification channel and its queued messages.
    RemoveChannel {
        name: String,
    },
    /// Queues notifications, and records what they report.
    Tell(NotificationBatch),
    /// Records the outcome of a delivery attempt.
    NoteSent {
        message: u64,
        outcome: SendOutcome,
    },
    /// Stores the job log of one of the worker's own attempts.
    KeepLog {
        job: JobId,
        epoch: Epoch,
        /// As the worker encoded it: at most `LOG_BYTES_MAX`.
        log: Vec<u8>,
    },
    /// A test message was delivered, which clears the channel's failure.
    NoteTested {
        channel: String,
    },
    /// Workers have used newer certificates than before.
    NoteCertificates {
        /// Each certificate's expiry, Unix seconds.
        used: Vec<(WorkerId, i64)>,
    },
    /// Sets the log's clock back after a home's command ran with a clock that was ahead. Nothing expires until another command confirms the time.
    TurnClockBack {
        to: Time,
    },
    /// Corrects the dates of points from their manifests.
    DatePoints {
        points: Vec<(PointId, Time)>,
    },
    /// Changes a vault's store URL after the home that contains it was moved.
    MoveVault {
        vault: VaultId,
        /// One object_store URL without secrets.
        url: String,
    },
    /// Resumes expiry after cluster downtime, once the clocks have agreed for a day.
    BelieveClock,

    /// Like [`Self::Protect`], for a VM that may be running. `spec` may name no disks: the worker discovers them.
    ProtectMachine {
        /// Random, drawn by the proposer.
        item: ItemId,
        spec: ItemSpec,
        machine: MachineSpec,
        /// Proceed even if this VM, or an item of that name, is protected in another vault.
        also: bool,
    },
    /// Like [`Self::UpdateItem`], and binds the item to this VM. Its disks stay, so that each is matched with earlier points by its path.
    SetMachine {
        item: ItemId,
        /// The version that the caller read; a mismatch is refused. 0 skips the check.
        version: u64,
        spec: ItemSpec,
        machine: MachineSpec,
    },
    /// Creates or replaces a policy, and sets whether its VMs form a consistency group.
    SetTogether {
        policy: PolicyId,
        /// The version that the caller read, as in [`Self::UpdatePolicy`]. `None` creates the policy.
        version: Option<u64>,
        spec: PolicySpec,
        /// How the group's VMs are quiesced; `None`: each is backed up separately.
        together: Option<GroupQuiesce>,
    },
    /// Adds a rule that protects new VMs automatically.
    AddRule {
        name: String,
        spec: RuleSpec,
    },
    /// Removes a rule. What it has protected stays protected.
    RemoveRule {
        name: String,
    },
    /// Excludes a VM from automatic protection. `item` covers its disk files, and is unprotected right afterwards.
    DeclineMachine {
        machine: MachineId,
        item: ItemId,
    },
    /// Starts a garbage collection run. This entry's index identifies the run.
    BeginSweep {
        vault: VaultId,
        spec: SweepSpec,
    },
    /// Ends a garbage collection run before its pack list takes effect.
    EndSweep {
        vault: VaultId,
        /// The index of the entry that started the run.
        begin: u64,
        /// The error; empty if the run did not fail.
        why: String,
    },
    /// Makes a run's pack list take effect: later sessions name it, and the packs that it marks as gone are deleted.
    CountList {
        vault: VaultId,
        /// The index of the entry that started the run.
        begin: u64,
    },
    /// Configures a vault's garbage collection.
    SetSweeping {
        vault: VaultId,
        /// While paused, nothing is condemned or deleted; `None`: unchanged.
        paused: Option<bool>,
        /// Younger packs are kept, milliseconds; `None`: unchanged.
        min_age: Option<i64>,
    },
    /// Gives points up without an undelete period, because a user wants their data purged soon.
    ForgetPoints {
        vault: VaultId,
        points: Vec<PointId>,
    },
    /// Reports that the manifests of given-up points are deleted.
    DropGivenUp {
        vault: VaultId,
        points: Vec<PointId>,
    },
    /// Drops points that the vault lacks. A former claim holder gave them up, or their worker deleted them because the log refused them.
    LosePoints {
        vault: VaultId,
        points: Vec<PointId>,
    },
    /// Adds a store to a vault, and replies with its number.
    AddStore {
        vault: VaultId,
        spec: StoreSpec,
    },
    SetStore {
        vault: VaultId,
        store: u16,
        change: StoreChange,
    },
    /// Removes a store from a vault. While more points remain to be given up, replies with the number given up, and must be repeated.
    RemoveStore {
        vault: VaultId,
        store: u16,
        /// Also delete the store's objects.
        deletes: bool,
        /// Give up the points that are complete only in this store.
        is_lost: bool,
    },
    /// Swaps the roles of stores (failover).
    TurnStores {
        vault: VaultId,
        /// The stores to which backups will write, the main one first.
        to: Vec<u16>,
        /// Swap only once these stores have caught up. Backups wait until then.
        waits: bool,
    },
    /// Marks a store for resync, because it may lack something that the log believes to be there.
    DoubtStore {
        vault: VaultId,
        store: u16,
        why: String,
        damage: Damage,
    },
    /// Records the progress of a running copy job.
    NoteCopied {
        job: JobId,
        epoch: Epoch,
        copied: CopyProgress,
    },
    /// Sets the write quorum: the number of stores in which a point must be complete to commit.
    SetLeast {
        vault: VaultId,
        least: u16,
    },
    /// Reports that one store has deleted the manifests of given-up points.
    NoteDeleted {
        vault: VaultId,
        store: u16,
        points: Vec<PointId>,
    },
    /// Signs a browser in to the console.
    StartVisit(SignInSpec),
    /// Signs a browser out.
    EndVisit {
        visit: TokenId,
    },
    /// Records where items were last backed up, before their jobs leave the job history.
    NoteHosts {
        hosts: Vec<(ItemId, String)>,
    },
    /// Records that a copy job leaves points out of its store, because no store has an intact copy of some of their data.
    LeaveOut {
        job: JobId,
        epoch: Epoch,
        points: Vec<PointId>,
    },
    /// Records a worker's report about a store's condition.
    NoteStore {
        vault: VaultId,
        store: u16,
        finding: StoreFinding,
    },
    /// A user confirms that the cluster key has a copy outside the coordinators.
    ConfirmKeyCopy,
    /// As `SetTogether`, and also replaces the policy's drills.
    SetPolicy {
        policy: PolicyId,
        version: Option<u64>,
        spec: PolicySpec,
        together: Option<GroupQuiesce>,
        drills: Option<DrillSchedule>,
    },
    /// Replaces an item's drill settings.
    SetItemDrills {
        item: ItemId,
        checks: DrillChecks,
        is_exempt: bool,
    },
    /// Records the result of a running drill.
    RecordDrill {
        job: JobId,
        epoch: Epoch,
        report: DrillReport,
    },
    /// Changes a vault's recovery plan, or one of its runs.
    Site {
        vault: VaultId,
        change: SiteChange,
    },
    /// Queues a job of a run's step, or a periodic job of a plan.
    QueueForSite {
        spec: JobSpec,
        step: Option<StepSlot>,
    },
    /// Adds a vault that another site holds. Its region names this site, or is empty.
    AddStandby(VaultSpec),
    /// Like `AdoptPoints`, with the lineage that each manifest has.
    AdoptTagged {
        vault: VaultId,
        points: Vec<(AdoptedPoint, Lineage)>,
    },
    /// Like `AddStore`, but the first copy starts at a set time.
    AddStoreAt {
        vault: VaultId,
        spec: StoreSpec,
        at: Time,
    },
    Keys {
        vault: VaultId,
        change: KeyChange,
    },
    /// Sets or ends the object locks of a store.
    SetLock {
        vault: VaultId,
        store: u16,
        policy: Option<tresor_vocabulary::lock::LockPolicy>,
    },
    Approval(super::approvals::ApprovalChange),
    /// Accepts the suspect change that followed the point `clean`.
    AcceptItem {
        item: ItemId,
        clean: PointId,
    },
    Access(super::access::AccessChange),
    Observe(Observation),
    /// An operator states which worker's host has the current disks of an item's VM.
    LocateItem {
        item: ItemId,
        worker: String,
    },
    AddEphemeralWorker(WorkerSpec),
    /// A running job changes its batches.
    Divide {
        job: JobId,
        epoch: Epoch,
        change: super::divisions::DivisionChange,
    },
    /// `None`: the default class of the bucket.
    SetStorageClass {
        vault: VaultId,
        store: u16,
        class: Option<tresor_vocabulary::storage_class::StorageClass>,
    },
    /// A command, and one more setting of its object.
    Extended(Box<Command>, Extension),
    /// A user gives data up, or waives the read that would prove them intact.
    AcceptRisk {
        vault: VaultId,
        risk: super::integrity::Risk,
    },
    /// `None`: the store has no prices.
    #[doc(hidden)]
    SetPrices {
        vault: VaultId,
        store: u16,
        pricing: Option<super::tagged::Tagged<super::costs::StorePricing>>,
    },
    #[doc(hidden)]
    MassRestore(super::mass_restores::MassChange),
    #[doc(hidden)]
    SetTrust {
        worker: WorkerId,
        trust: super::tagged::Tagged<super::trust::Trust>,
    },
    /// `None` removes the connection.
    #[doc(hidden)]
    SetConnection {
        url: String,
        connection: Option<super::tagged::Tagged<super::connections::Connection>>,
    },
    /// The IANA name of the cluster's time zone.
    #[doc(hidden)]
    SetZone(String),
}

impl Command {
    /// A note for the audit trail, about something that changes no row.
    pub fn audit_note(action: AuditAction, object: impl Into<String>) -> Self {
        Self::note(action.word(), object)
    }

    /// A note with any action. Reports count an unknown one as a change, so Tresor itself uses [`Self::audit_note`].
    pub fn note(action: &str, object: impl Into<String>) -> Self {
        Self::Note {
            action: action.to_owned(),
            object: object.into(),
        }
    }

    /// The variant's position. An extension does not count, so a retry finds its reply with or without one.
    pub fn kind(&self) -> u8 {
        match self {
            Self::Extended(command, _) => command.kind(),
            _ => CommandKind::from(self) as u8,
        }
    }

    /// The oldest log version that supports this command; a member with an older program would stop at it.
    /// A released log version never changes: the first change after a release starts the next one.
    pub fn form(&self) -> u16 {
        // The first command of each log version.
        const FIRSTS: [(CommandKind, u16); 15] = [
            (CommandKind::AddChannel, 2),
            (CommandKind::NoteTested, 3),
            (CommandKind::NoteCertificates, 4),
            (CommandKind::ProtectMachine, 5),
            (CommandKind::BeginSweep, 6),
            (CommandKind::AddStore, 7),
            (CommandKind::StartVisit, VISITS_FORM),
            (CommandKind::NoteHosts, HOSTS_FORM),
            (CommandKind::LeaveOut, LEFT_OUT_FORM),
            (CommandKind::NoteStore, CONDITIONS_FORM),
            (CommandKind::SetPolicy, DRILLS_FORM),
            (CommandKind::Site, SITES_FORM),
            (CommandKind::Keys, KEYS_FORM),
            (CommandKind::Observe, OBSERVATIONS_FORM),
            (CommandKind::AcceptRisk, DAMAGE_FORM),
        ];
        match self {
            // ◆ This entry changes what later ones may do, so an older member must stop at it.
            Self::RaiseVersion {
                to: to @ (BOUNDS_FORM | OBSERVATIONS_FORM | DAMAGE_FORM),
            } => *to,
            Self::Observe(
                Observation::ProtocolLevel(..)
                | Observation::Unaccounted(..)
                | Observation::StartPlans(..)
                | Observation::Traffic(..)
                | Observation::Progress(..)
                | Observation::Migrated(..)
                | Observation::Managed(..),
            )
            | Self::Extended(
                _,
                Extension::FoundBy(_) | Extension::Disks(_) | Extension::Trust(_) | Extension::Move(_),
            )
            | Self::NoteStore {
                finding: StoreFinding::Corrupt(_) | StoreFinding::RolledBack(_),
                ..
            } => DAMAGE_FORM,
            Self::Complete(completion) => completion.outcome.form(),
            Self::ProtectMachine { machine, .. } | Self::SetMachine { machine, .. } if !machine.at.is_qemu() => {
                PROVIDERS_FORM
            }
            Self::Enqueue(job) => job.work.profile().log_version,
            Self::QueueForSite { spec, .. } if spec.work.site().is_some() => spec.work.profile().log_version,
            Self::Site {
                change: SiteChange::ForgetOldDisks(_) | SiteChange::ForgetStandby,
                ..
            } => OBSERVATIONS_FORM,
            Self::CreatePolicy { spec, .. } | Self::UpdatePolicy { spec, .. } if joins_days(&spec.schedule) => 4,
            Self::AddChannel(spec) if spec.digest.iter().any(|digest| joins_days(&digest.schedule)) => 4,
            Self::Tell(telling)
                if telling
                    .told
                    .iter()
                    .any(|(of, _)| matches!(of, ReportKey::BackupCopy(_))) =>
            {
                OBSERVATIONS_FORM
            }
            Self::Tell(telling) if telling.told.iter().any(|(of, _)| of.is_warning()) => KEYS_FORM,
            Self::Tell(telling) if telling.is_of_outages() => CONDITIONS_FORM,
            Self::SetStore {
                change: StoreChange::Kept | StoreChange::ReadAloneEvery(_),
                ..
            } => CONDITIONS_FORM,
            _ => {
                let kind = CommandKind::from(self);
                let reached = FIRSTS.iter().rev().find(|(first, _)| kind >= *first);
                reached.map_or(1, |(_, version)| *version)
            }
        }
    }
}

/// Whether a cron schedule contains `+`. Programs before log version 4 cannot parse it, and would skip its backups.
fn joins_days(schedule: &str) -> bool {
    schedule.starts_with("cron ") && schedule.contains('+')
}
