//! Every command for the state. Commands contain only values: whoever proposes one has drawn the random numbers, done
//! the computing and read the clock.
//!
//! New variants and tables come last, and old ones never change their meaning. So logs and rows of older programs stay readable.

use serde::{Deserialize, Serialize};
use tresor_proto::damage::Damage;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::ids::{
    Epoch, ItemId, JobId, MachineId, MemberId, PointId, PolicyId, TokenId, VaultId, WorkerId,
};

use super::channels::{ChannelSpec, SendOutcome, Telling};
use super::conditions::CONDITIONS_FORM;
use super::entry::Time;
use super::hosts::HOSTS_FORM;
use super::left_out::LEFT_OUT_FORM;
use super::limits::{LimitRule, LimitSubject};
use super::sign_ins::VISITS_FORM;

pub use super::admission::{ApiTokenSpec, JoinTokenSpec, WorkerFacts, WorkerSpec};
pub use super::backlog::{Copied, PackRun, PartPut, Placed};
pub use super::conditions::{Fault, Lifecycle, StoreFinding};
pub use super::groups::{MachinePoint, MachinesDone, Note, Together};
pub use super::items::{DiskSpec, ItemSpec};
pub use super::machines::{Hold, Hook, MachineAt, MachineSpec};
pub use super::outcome::{CommittedPoint, Completion, Examination, Failure, Outcome, VaultClaim};
pub use super::rules::RuleSpec;
pub use super::sign_ins::VisitSpec;
pub use super::stores::{FIRST_STORE, PackName, StoreChange, StoreSpec, StoreTask};
pub use super::sweeps::{
    Adoption, Freed, ListName, ListSaid, SWEEP_PARTS_MAX, Struck, SweepKind, SweepPart, SweepSpec, Swept,
};
pub use super::work::{JobSpec, MachineTarget, Made, Reach, RestoreTarget, Urgency, Work};

/// A request to change the state.
///
/// A variant's position is its number in the log, and [`CommandKind`] has the same numbers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, strum::EnumDiscriminants)]
#[strum_discriminants(name(CommandKind), derive(PartialOrd))]
pub enum Command {
    /// The first: makes the cluster.
    Found(Founding),
    /// From here on entries of this form may be written. Proposed by a leader that knows the form and has found that every member does: one that does
    /// not stops at the first entry of it.
    RaiseVersion {
        /// The form.
        to: u16,
    },
    /// The leader's wall clock stepped by more than an hour: retention and every expiry stop.
    StopExpiry {
        /// By how much it stepped, milliseconds.
        step: i64,
    },
    /// A person looked at the clocks: expiry goes on.
    ConfirmClock,
    /// A coordinator was given a number and a certificate.
    AddMember(MemberSpec),
    /// A coordinator is gone for good; its number is refused from here on.
    RemoveMember {
        /// Its number.
        member: MemberId,
    },

    /// Enters a vault; a worker will make or claim it.
    AddVault(VaultSpec),
    /// Forgets a vault that no item uses, and what is known of its points. Its objects stay. Answers with how many points and items went while there are
    /// more: then it is to be asked again.
    RemoveVault {
        /// The vault.
        vault: VaultId,
    },
    /// Makes a policy.
    CreatePolicy {
        /// Drawn by who proposes.
        policy: PolicyId,
        /// What it says, checked.
        spec: PolicySpec,
    },
    /// Changes a policy as a whole.
    UpdatePolicy {
        /// The policy.
        policy: PolicyId,
        /// The version that was read; another now refuses. 0: whatever it is.
        version: u64,
        /// What it says, checked.
        spec: PolicySpec,
    },
    /// Removes a policy that no item uses.
    RemovePolicy {
        /// The policy.
        policy: PolicyId,
    },
    /// Protects a machine.
    Protect {
        /// Drawn by who proposes.
        item: ItemId,
        /// What it is.
        spec: ItemSpec,
        /// Also if a machine of that name is protected in another vault.
        also: bool,
    },
    /// Changes an item as a whole. Of one that is not protected any more, the policy.
    UpdateItem {
        /// The item.
        item: ItemId,
        /// The version that was read; another now refuses. 0: whatever it is.
        version: u64,
        /// What it is.
        spec: ItemSpec,
    },
    /// No more backups of it; its points stay as their retention says.
    Unprotect {
        /// The item.
        item: ItemId,
    },

    /// Keeps a point whatever retention says, until released.
    Hold {
        /// The point.
        point: PointId,
        /// Why, for people.
        reason: String,
    },
    /// Ends a hold.
    Release {
        /// The point.
        point: PointId,
    },
    /// Hides points; each can be shown again until it is finally removed.
    HidePoints {
        /// The points.
        points: Vec<PointId>,
        /// Whether retention did (else a person).
        by_retention: bool,
    },
    /// Shows a hidden point again.
    ShowPoint {
        /// The point.
        point: PointId,
    },
    /// Gives up points whose time to be shown again has passed.
    GiveUpPoints {
        /// The points.
        points: Vec<PointId>,
    },
    /// Enters points found in a vault: of a catalogue, or of a home that the cluster took over.
    AdoptPoints {
        /// The vault.
        vault: VaultId,
        /// The points, with their items' names.
        points: Vec<AdoptedPoint>,
    },

    /// Queues a job.
    Enqueue(JobSpec),
    /// Gives a queued job to a worker: opens its session.
    Lease {
        /// The job.
        job: JobId,
        /// To whom.
        worker: WorkerId,
        /// The worker's life that asked. Another one now refuses.
        life: [u8; 16],
    },
    /// The worker was not heard of in time, or has a new life.
    ExpireLease {
        /// The job.
        job: JobId,
        /// The lease.
        epoch: Epoch,
        /// When it may be tried again; none: it has failed.
        retry_at: Option<Time>,
    },
    /// The attempt is done, and its point, if it made one, counts.
    Complete(Completion),
    /// The attempt failed.
    Fail {
        /// The job.
        job: JobId,
        /// The lease.
        epoch: Epoch,
        /// Why.
        failure: Failure,
        /// When it is tried again; none: the job has failed.
        retry_at: Option<Time>,
    },
    /// Nobody wants the job any more.
    Cancel {
        /// The job.
        job: JobId,
    },
    /// Queues a job that failed or was cancelled once more.
    Retry {
        /// The job.
        job: JobId,
    },

    /// A worker was given a number and a certificate.
    AddWorker(WorkerSpec),
    /// A worker's process has started, and says what it can do.
    Register {
        /// The worker.
        worker: WorkerId,
        /// Drawn by the process: its life.
        life: [u8; 16],
        /// What it can do.
        facts: WorkerFacts,
        /// The life that used the databases of its slots last, when they are as that one left them; none: there are none, or they are in doubt.
        kept_life: Option<[u8; 16]>,
    },
    /// A worker gets no new leases, or gets them again.
    Drain {
        /// The worker.
        worker: WorkerId,
        /// Whether it drains.
        drained: bool,
    },
    /// A worker is gone for good; its number is refused from here on.
    RemoveWorker {
        /// The worker.
        worker: WorkerId,
    },
    /// Gives slots of the index to workers; each grant has a new owner epoch.
    GrantSlots {
        /// The newest grant that was looked at: another one now refuses, so that nothing is granted twice for one reason.
        seen: u64,
        /// Slots and their owners.
        grants: Vec<(u16, WorkerId)>,
    },
    /// Damage was found in a vault: commits that did not look since are refused.
    ReportFindings {
        /// The vault.
        vault: VaultId,
        /// Points that it harms.
        harmed: Vec<PointId>,
    },

    /// Makes a token of a person or a program.
    CreateApiToken(ApiTokenSpec),
    /// Makes a token with which nodes join.
    CreateJoinToken(JoinTokenSpec),
    /// Ends a token of either kind.
    RevokeToken {
        /// The token.
        token: TokenId,
    },
    /// A thing that changes nothing was allowed and is worth remembering (a look at the audit trail, a control-plane backup).
    Note {
        /// What was done.
        action: String,
        /// To what.
        object: String,
    },
    /// Sets a rule of a limit; one of the same windows is replaced.
    SetLimit {
        /// What it binds.
        subject: LimitSubject,
        /// What it says, checked.
        rule: LimitRule,
    },
    /// Removes a limit, or one rule of it.
    RemoveLimit {
        /// What it binds.
        subject: LimitSubject,
        /// Of the rule; none: all rules.
        windows: Option<Vec<String>>,
    },
    /// Makes a channel of notifications.
    AddChannel(ChannelSpec),
    /// Removes a channel, and what waits for it.
    RemoveChannel {
        /// Its name.
        name: String,
    },
    /// Something is told: messages wait to be sent.
    Tell(Telling),
    /// What came of an attempt to send a message.
    NoteSent {
        /// Its number.
        message: u64,
        /// What came of it.
        outcome: SendOutcome,
    },
    /// Keeps what a worker logged of an attempt of its own.
    KeepLog {
        /// The job.
        job: JobId,
        /// The attempt's lease.
        epoch: Epoch,
        /// As the worker encoded it: at most `LOG_BYTES_MAX`.
        log: Vec<u8>,
    },
    /// A channel took a message that somebody tried it with: it is in no trouble any more.
    NoteTested {
        /// Its name.
        channel: String,
    },
    /// Workers have used newer certificates than before.
    NoteCertificates {
        /// Of each when it ends, Unix seconds.
        used: Vec<(WorkerId, i64)>,
    },
    /// An earlier command of a home had a clock that was ahead: the log's goes back to the present one. Nothing expires until another command has the same.
    TurnClockBack {
        /// The time now.
        to: Time,
    },
    /// Points get other dates, as their manifests say.
    DatePoints {
        /// The points, and when each was made.
        points: Vec<(PointId, Time)>,
    },
    /// A vault's store is found elsewhere: a home that it lies in was moved.
    MoveVault {
        /// The vault.
        vault: VaultId,
        /// Where it is now: one object_store URL without secrets.
        url: String,
    },
    /// After a time in which the cluster was off, its clocks have agreed for a day: expiry goes on.
    BelieveClock,

    /// As [`Self::Protect`], of a machine that may run. `spec` may name no disks: its worker finds them.
    ProtectMachine {
        /// Drawn by who proposes.
        item: ItemId,
        /// What it is.
        spec: ItemSpec,
        /// The machine, and how it is backed up.
        machine: MachineSpec,
        /// Also if the machine, or one of that name, is protected in another vault.
        also: bool,
    },
    /// As [`Self::UpdateItem`]; the item is this machine from here on. Its disks stay, so that each finds itself in earlier points by its path.
    SetMachine {
        /// The item.
        item: ItemId,
        /// The version that was read; another now refuses. 0: whatever it is.
        version: u64,
        /// What it is.
        spec: ItemSpec,
        /// The machine, and how it is backed up.
        machine: MachineSpec,
    },
    /// Makes a policy or changes it as a whole, and says whether its machines belong together.
    SetTogether {
        /// The policy.
        policy: PolicyId,
        /// The version that was read, as in [`Self::UpdatePolicy`]. None: the policy is made.
        version: Option<u64>,
        /// What it says, checked.
        spec: PolicySpec,
        /// How its machines are held; none: each is backed up by itself.
        together: Option<Together>,
    },
    /// Adds a rule that protects new machines.
    AddRule {
        /// Its name.
        name: String,
        /// What it says.
        spec: RuleSpec,
    },
    /// Removes a rule. What it has protected stays protected.
    RemoveRule {
        /// Its name.
        name: String,
    },
    /// Notes that somebody does not want a machine protected. An item has its files, and is unprotected right afterwards.
    DeclineMachine {
        /// The machine, as a worker sees it.
        machine: MachineId,
        /// The item.
        item: ItemId,
    },
    /// Begins a cycle that frees space in a vault. The number of this entry is its number.
    BeginSweep {
        /// The vault.
        vault: VaultId,
        /// How it goes.
        spec: SweepSpec,
    },
    /// Ends a cycle before its list counts.
    EndSweep {
        /// The vault.
        vault: VaultId,
        /// The cycle.
        begin: u64,
        /// Why it failed; empty: it did not.
        why: String,
    },
    /// From here on the list of a cycle counts: sessions that open later name it, and what it lets go is deleted.
    CountList {
        /// The vault.
        vault: VaultId,
        /// The cycle.
        begin: u64,
    },
    /// Says whether cycles free space in a vault, and what they spare.
    SetSweeping {
        /// The vault.
        vault: VaultId,
        /// Nothing is struck or deleted; none: as before.
        paused: Option<bool>,
        /// Packs that are younger stay, milliseconds; none: as before.
        min_age: Option<i64>,
    },
    /// Gives points up at once, because somebody wants their data to be deleted soon.
    ForgetPoints {
        /// The vault.
        vault: VaultId,
        /// The points.
        points: Vec<PointId>,
    },
    /// The manifests of points that were given up are deleted.
    DropGivenUp {
        /// The vault.
        vault: VaultId,
        /// The points.
        points: Vec<PointId>,
    },
    /// A vault lacks points that the log has. A former holder has given them up, or their own worker has deleted them because the log refused them.
    LosePoints {
        /// The vault.
        vault: VaultId,
        /// The points.
        points: Vec<PointId>,
    },
    /// Adds a store to a vault. The answer is its number.
    AddStore {
        /// The vault.
        vault: VaultId,
        /// The store.
        spec: StoreSpec,
    },
    /// Changes a store of a vault.
    SetStore {
        /// The vault.
        vault: VaultId,
        /// The store.
        store: u16,
        /// How.
        change: StoreChange,
    },
    /// Takes a store out of a vault. Answers with how many points it gave up while there are more: then it is to be asked again.
    RemoveStore {
        /// The vault.
        vault: VaultId,
        /// The store.
        store: u16,
        /// Its objects are deleted.
        deletes: bool,
        /// Points that are whole only there are given up.
        is_lost: bool,
    },
    /// Exchanges the roles of stores.
    TurnStores {
        /// The vault.
        vault: VaultId,
        /// Those to which backups write from then on, the main one first.
        to: Vec<u16>,
        /// This happens when they are level, and backups wait until then.
        waits: bool,
    },
    /// A store may lack something that the log believes to be there.
    DoubtStore {
        /// The vault.
        vault: VaultId,
        /// The store.
        store: u16,
        /// What was found.
        why: String,
        /// Where it is damaged.
        damage: Damage,
    },
    /// A copy job that runs says how far it is.
    NoteCopied {
        /// The job.
        job: JobId,
        /// The lease.
        epoch: Epoch,
        /// How far.
        copied: Copied,
    },
    /// Says in how many stores of a vault a point has to be whole to count.
    SetLeast {
        /// The vault.
        vault: VaultId,
        /// So many.
        least: u16,
    },
    /// A store has no manifests any more of points that were given up.
    NoteDeleted {
        /// The vault.
        vault: VaultId,
        /// The store.
        store: u16,
        /// The points.
        points: Vec<PointId>,
    },
    /// Somebody signs in with a browser.
    StartVisit(VisitSpec),
    /// Somebody signs out.
    EndVisit {
        /// The browser's number.
        visit: TokenId,
    },
    /// Says where items were backed up last whose jobs are forgotten soon.
    NoteHosts {
        /// The items, and the names of the workers.
        hosts: Vec<(ItemId, String)>,
    },
    /// A copy job leaves points out of its store, because some of their data are whole nowhere.
    LeaveOut {
        /// The job.
        job: JobId,
        /// Its attempt.
        epoch: Epoch,
        /// The points.
        points: Vec<PointId>,
    },
    /// A worker has found something out about a store.
    NoteStore {
        /// The vault.
        vault: VaultId,
        /// The store.
        store: u16,
        /// What it found.
        finding: StoreFinding,
    },
    /// A person says that the cluster key has a copy apart from the coordinators.
    ConfirmKeyCopy,
}

impl Command {
    /// A note for the audit trail.
    pub fn note(action: &str, object: impl Into<String>) -> Self {
        Self::Note {
            action: action.to_owned(),
            object: object.into(),
        }
    }

    /// The number of its kind: the variant's place, with which its encoding begins.
    pub fn kind(&self) -> u8 {
        CommandKind::from(self) as u8
    }

    /// The form of entries that knows this command: a member whose program knows only forms before it would stop at it. What a form has never changes; the
    /// first change after a version that people run begins the next one.
    pub fn form(&self) -> u16 {
        // The first command of each log version.
        const FIRSTS: [(CommandKind, u16); 10] = [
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
        ];
        match self {
            Self::Complete(completion) => completion.outcome.form(),
            Self::Enqueue(job) => job.work.profile().log_version,
            Self::CreatePolicy { spec, .. } | Self::UpdatePolicy { spec, .. } if joins_days(&spec.schedule) => 4,
            Self::AddChannel(spec) if spec.digest.iter().any(|digest| joins_days(&digest.schedule)) => 4,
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

/// Whether a schedule has the `+` of a cron line, which programs before the fourth form cannot read: they would leave its backups out.
fn joins_days(schedule: &str) -> bool {
    schedule.starts_with("cron ") && schedule.contains('+')
}

/// How a cluster begins.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Founding {
    /// Drawn; in every certificate.
    pub cluster: [u8; 16],
    /// For people.
    pub name: String,
    /// The authority's certificate, DER.
    pub ca_certificate: Vec<u8>,
    /// The authority's key, wrapped by the cluster key.
    pub ca_key: Vec<u8>,
    /// The first coordinator.
    pub member: MemberSpec,
    /// The first administrator's token, where one was asked for.
    pub admin: Option<ApiTokenSpec>,
}

/// A coordinator.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MemberSpec {
    /// Its number; 0: the index of the entry.
    pub member: MemberId,
    /// For people.
    pub name: String,
    /// `host:port` where other coordinators and workers reach it.
    pub address: String,
    /// The join token that it showed, used up by this.
    pub token: Option<TokenId>,
}

impl MemberSpec {
    /// Its number, where the entry `index` makes it.
    pub(super) fn number(&self, index: u64) -> MemberId {
        Some(self.member).filter(|id| id.0 != 0).unwrap_or(MemberId(index))
    }
}

/// How a vault comes to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VaultOrigin {
    /// It is made.
    Make,
    /// It is there, and is claimed for this cluster.
    TakeOver,
}

/// A vault.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct VaultSpec {
    /// Drawn by who proposes, or the id of the one that is taken over.
    pub vault: VaultId,
    /// Checked: 2–50 characters.
    pub name: String,
    /// Where it is: one object_store URL without secrets.
    pub url: String,
    /// The store's region label; may be empty.
    pub region: String,
    /// How disks are cut, by the profile's name.
    pub profile: String,
    /// Whether it is made or taken over.
    pub origin: VaultOrigin,
    /// The platform's key of it, wrapped by the cluster key. Empty for a vault of a home that no key file opens: commands lend its key.
    pub key: Vec<u8>,
}

/// What a policy says. The texts were checked by who proposed them, and are read again by who schedules.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct PolicySpec {
    /// Its name.
    pub name: String,
    /// When backups are due: `daily 02:00`, …; empty: never by themselves.
    pub schedule: String,
    /// The IANA time zone of the schedule, the windows and the retention.
    pub zone: String,
    /// When backups may run: `mon-fri 20:00-06:00`, …; none: always.
    pub windows: Vec<String>,
    /// Spread of the starts, milliseconds.
    pub jitter: i64,
    /// What is kept: `last 3, daily 7, …`; empty: everything.
    pub retention: String,
    /// Greater goes first. 0 is normal.
    pub priority: i32,
    /// How late a backup may be before it counts as late, milliseconds.
    pub late_after: i64,
}

/// A point that was in a vault before the cluster knew it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AdoptedPoint {
    /// The point.
    pub point: PointId,
    /// Its item.
    pub item: ItemId,
    /// The item's name.
    pub item_name: String,
    /// When it was made.
    pub time: Time,
    /// Until when it is to be kept.
    pub keep_until: Option<Time>,
    /// BLAKE3 of its manifest.
    pub manifest: [u8; 32],
    /// How consistent.
    pub consistency: Consistency,
    /// When it was hidden, if it was.
    pub hidden: Option<Time>,
}
