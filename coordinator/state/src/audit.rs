//! The audit trail. It records every change by a user, program or joining node, and every restore.
//! It also records what the cluster itself soft-deletes, gives up or protects.
//!
//! Each entry's hash covers the previous one, so a changed, dropped or inserted entry breaks the chain from there on.
//! The trail is bounded: it starts at the oldest retained entry, whose `previous` hash is the anchor.
//! Members of two versions must write the same texts, or their chains diverge. So a text may change only with a new log version.

use tresor_coordinator_base::reply::Reply;
use tresor_coordinator_base::texts::shortened;
use tresor_proto::stored_texts;
use tresor_vocabulary::ids::{ItemId, PointId, VaultId, WorkerId};
use tresor_vocabulary::values::AuditAction;

use super::mass_restores::MassChange;

use super::command::{Command, ItemSpec, StoreChange, StoreFinding, SweepKind, Work};
use super::differences::{differences, of_item, of_limit, of_policy};
use super::entry::{Actor, Entry};
use super::extensions::Extension;
use super::limits::LimitSubject;
use super::rows::AuditRecord;
use super::{AUDIT_MAX, State, is_outside};

/// The BLAKE3 key derivation context for entry hashes.
const CONTEXT: &str = "tresor 2026 audit trail entry";
/// The first log version whose entries have old and new values.
pub const VALUES_FORM: u16 = 15;
/// Longest text of an object or outcome, bytes.
const TEXT_MAX: usize = 512;

/// The first entry whose hash chain check fails.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the chain of the audit trail breaks at entry {seq}")]
pub struct AuditBroken {
    pub seq: u64,
}

/// The audit text of a log entry. It is built before the entry is applied, because the object may be gone afterwards.
pub(super) struct AuditDescription {
    action: AuditAction,
    object: String,
}

impl AuditDescription {
    /// Describes an event that is not a log entry.
    pub(super) fn new(action: AuditAction, object: &str) -> Self {
        Self {
            action,
            object: shortened(object, TEXT_MAX),
        }
    }

    /// Returns `None` if the entry is not audited.
    pub(super) fn of(state: &State, entry: &Entry) -> Option<Self> {
        let by_cluster = match &entry.command {
            Command::HidePoints { .. } | Command::GiveUpPoints { .. } | Command::StopExpiry { .. } => true,
            Command::TurnClockBack { .. } | Command::BelieveClock => true,
            Command::DatePoints { points } => !points.is_empty(),
            // A note exists only for the audit trail, so it is recorded for every actor.
            Command::Note { .. } => true,
            // A scheduled drill gets one entry, which has its result.
            Command::Enqueue(job) if matches!(job.work, Work::Drill(_)) => false,
            Command::Enqueue(job) => job.work.restore().is_some() || job.work.is_detached(),
            Command::Extended(_, Extension::FoundBy(_) | Extension::Disks(_)) => false,
            Command::MassRestore(MassChange::QueueNext(id)) if state.mass_items_without_job(*id) == 0 => return None,
            Command::MassRestore(_) => true,
            // Also when an auto-protection rule did it.
            Command::ProtectMachine { .. } | Command::Extended(..) => true,
            // Changes to a vault's stores are audited even if the cluster made them.
            Command::SetStore { .. } | Command::TurnStores { .. } | Command::RemoveStore { .. } => true,
            Command::DoubtStore { .. } | Command::Access(_) => true,
            Command::RemoveWorker { worker } => state.is_ephemeral(*worker),
            Command::Keys { change, .. } => matches!(change, super::key_slots::KeyChange::Lock(_)),
            Command::NoteStore { finding, .. } => matches!(finding, StoreFinding::Access(_) | StoreFinding::Evicted(_)),
            _ => false,
        };
        if !is_outside(&entry.actor) && !by_cluster {
            return None;
        }
        let (action, object) = describe(state, &entry.command);
        let values = (state.clock.form >= VALUES_FORM).then(|| changed_values(state, &entry.command));
        Some(Self::new(action, &(object + &values.flatten().unwrap_or_default())))
    }
}

/// The old and new values of a command that replaces settings.
fn changed_values(state: &State, command: &Command) -> Option<String> {
    let item = |id, spec, machine: Option<_>| {
        let policy = |spec: &ItemSpec| {
            spec.policy
                .and_then(|id| state.policies.get(&id))
                .map_or("", |row| &row.spec.name)
        };
        let (old, known) = (&state.items.get(id)?.spec, state.machines.get(id).map(|row| &row.spec));
        Some(differences(
            of_item(old, policy(old), known),
            of_item(spec, policy(spec), machine.or(known)),
        ))
    };
    match command {
        Command::UpdatePolicy { policy, spec, .. }
        | Command::SetTogether { policy, spec, .. }
        | Command::SetPolicy { policy, spec, .. } => Some(differences(
            of_policy(&state.policies.get(policy)?.spec),
            of_policy(spec),
        )),
        Command::UpdateItem { item: id, spec, .. } => item(id, spec, None),
        Command::Extended(command, _) => changed_values(state, command),
        Command::SetMachine {
            item: id,
            spec,
            machine,
            ..
        } => item(id, spec, Some(machine)),
        Command::SetLimit { subject, rule } => {
            let old = state
                .limits
                .get(subject)
                .and_then(|limit| limit.rules.iter().find(|old| old.windows == rule.windows));
            Some(differences(
                of_limit(old.map(|old| old.rates).unwrap_or_default()),
                of_limit(rule.rates),
            ))
        }
        _ => None,
    }
}

pub(super) fn item_name(state: &State, id: ItemId) -> String {
    let name = state.items.get(&id).map(|item| item.spec.name.clone());
    format!("item {}", name.unwrap_or_else(|| id.to_string()))
}

pub(super) fn point_name(state: &State, id: PointId) -> String {
    match state.points.get(&id) {
        Some(point) => format!("point {id} of {}", item_name(state, point.item)),
        None => format!("point {id}"),
    }
}

pub(super) fn points_names(state: &State, points: &[PointId]) -> String {
    // Name only the start of a long list, since an id alone takes 32 bytes. Each point's row has the time of its soft delete or give-up.
    let names = points.iter().take(TEXT_MAX / 32).map(|point| point_name(state, *point));
    format!("{}: {}", points.len(), names.collect::<Vec<_>>().join(", "))
}

pub(super) fn vault_name(state: &State, id: VaultId) -> String {
    let name = state.vaults.get(&id).map(|vault| vault.spec.name.clone());
    format!("vault {}", name.unwrap_or_else(|| id.to_string()))
}

pub(super) fn store_name(state: &State, vault: VaultId, number: u16) -> String {
    let store = state.stores.get(&vault).and_then(|row| row.stores.get(&number));
    let url = store.map_or_else(|| number.to_string(), |store| store.url.clone());
    format!("store {url} of {}", vault_name(state, vault))
}

fn worker_name(state: &State, id: WorkerId) -> &str {
    state.workers.get(&id).map_or("?", |worker| &worker.name)
}

fn limit_name(state: &State, subject: &LimitSubject, windows: Option<&[String]>) -> String {
    let name = match subject {
        LimitSubject::Worker(id) => match state.workers().get(id) {
            Some(worker) => format!("worker {} ({id})", worker.name),
            None => subject.to_string(),
        },
        _ => subject.to_string(),
    };
    match windows {
        None | Some([]) => name,
        Some(windows) => format!("{name}, {}", windows.join("; ")),
    }
}

pub(super) fn describe(state: &State, command: &Command) -> (AuditAction, String) {
    match command {
        Command::Found(founding) => (AuditAction::FoundCluster, founding.name.clone()),
        Command::Site { vault, change } => (change.audit_action(), vault_name(state, *vault)),
        Command::QueueForSite { spec, .. } => spec.work.kind().audit_entry(state, spec.vault),
        Command::Keys { vault, change } => change.audit(state, *vault),
        Command::AddStandby(spec) => (AuditAction::AddStandby, format!("vault {} at {}", spec.name, spec.url)),
        Command::AdoptTagged { vault, .. } => (AuditAction::AdoptPoints, vault_name(state, *vault)),
        Command::RaiseVersion { to } => (AuditAction::RaiseVersion, to.to_string()),
        Command::StopExpiry { step } => (AuditAction::StopExpiry, format!("the clock stepped by {step} ms")),
        Command::ConfirmClock => (AuditAction::ConfirmClock, String::new()),
        Command::AddMember(spec) => (
            AuditAction::AddCoordinator,
            format!("{} at {}", spec.name, spec.address),
        ),
        Command::RemoveMember { member } => {
            let name = state.members().get(member).map_or("?", |member| &member.name);
            (AuditAction::RemoveCoordinator, format!("{name} ({member})"))
        }
        Command::AddVault(spec) => (AuditAction::AddVault, format!("{} at {}", spec.name, spec.url)),
        Command::RemoveVault { vault } => (AuditAction::RemoveVault, vault_name(state, *vault)),
        Command::CreatePolicy { spec, .. } => (AuditAction::CreatePolicy, spec.name.clone()),
        Command::UpdatePolicy { spec, .. } => (AuditAction::ChangePolicy, spec.name.clone()),
        Command::RemovePolicy { policy } => {
            let name = state.policies().get(policy).map(|policy| policy.spec.name.clone());
            (AuditAction::RemovePolicy, name.unwrap_or_else(|| policy.to_string()))
        }
        Command::Protect { spec, .. } | Command::ProtectMachine { spec, .. } => (
            AuditAction::ProtectItem,
            format!("{} in {}", spec.name, vault_name(state, spec.vault)),
        ),
        Command::UpdateItem { spec, .. } | Command::SetMachine { spec, .. } => {
            (AuditAction::ChangeItem, spec.name.clone())
        }
        Command::Unprotect { item } => (AuditAction::UnprotectItem, item_name(state, *item)),
        Command::Hold { point, reason } => (
            AuditAction::HoldPoint,
            format!("{}: {reason}", point_name(state, *point)),
        ),
        Command::Release { point } => (AuditAction::ReleasePoint, point_name(state, *point)),
        Command::HidePoints { points, .. } => (AuditAction::RemovePoints, points_names(state, points)),
        Command::ShowPoint { point } => (AuditAction::UndeletePoint, point_name(state, *point)),
        Command::GiveUpPoints { points } => (AuditAction::GiveUpPoints, points_names(state, points)),
        Command::AdoptPoints { vault, points } => (
            AuditAction::AdoptPoints,
            format!("{} in {}", points.len(), vault_name(state, *vault)),
        ),
        Command::Enqueue(spec) => spec.work.kind().audit_entry(state, spec.vault),
        Command::Lease { job, .. } => (AuditAction::Lease, format!("job {job}")),
        Command::ExpireLease { job, .. } => (AuditAction::ExpireLease, format!("job {job}")),
        Command::Complete(completion) => (AuditAction::Complete, format!("job {}", completion.job)),
        Command::Fail { job, .. } => (AuditAction::Fail, format!("job {job}")),
        Command::Cancel { job } => (AuditAction::CancelJob, job.to_string()),
        Command::Retry { job } => (AuditAction::RetryJob, job.to_string()),
        Command::AddWorker(spec) => (AuditAction::AddWorker, spec.name.clone()),
        Command::AddEphemeralWorker(spec) => (AuditAction::AddWorker, format!("{} (ephemeral)", spec.name)),
        Command::Register { worker, .. } => (AuditAction::RegisterWorker, worker.to_string()),
        Command::Drain { worker, drained } => {
            let action = if *drained {
                AuditAction::DrainWorker
            } else {
                AuditAction::UndrainWorker
            };
            (action, worker_name(state, *worker).to_owned())
        }
        Command::RemoveWorker { worker } => {
            let name = worker_name(state, *worker);
            (AuditAction::RemoveWorker, format!("{name} ({worker})"))
        }
        Command::GrantSlots { grants, .. } => (AuditAction::GrantSlots, grants.len().to_string()),
        Command::ReportFindings { vault, .. } => (AuditAction::ReportFindings, vault_name(state, *vault)),
        Command::CreateApiToken(spec) => (
            AuditAction::CreateToken,
            format!("{} ({}), {}", spec.name, spec.role, spec.token),
        ),
        Command::CreateJoinToken(spec) => (AuditAction::CreateJoinToken, format!("{} ({})", spec.token, spec.role)),
        Command::RevokeToken { token } => (AuditAction::RevokeToken, token.to_string()),
        Command::StartVisit(spec) => (AuditAction::SignIn, spec.from.clone()),
        Command::EndVisit { visit } => {
            let from = state.visits.get(visit).map(|visit| visit.from.clone());
            (AuditAction::SignOut, from.unwrap_or_default())
        }
        Command::Note { action, object } => (AuditAction::Note, stored_texts::note_object(action, object)),
        Command::SetLimit { subject, rule } => (AuditAction::SetLimit, limit_name(state, subject, Some(&rule.windows))),
        Command::RemoveLimit { subject, windows } => {
            (AuditAction::RemoveLimit, limit_name(state, subject, windows.as_deref()))
        }
        Command::AddChannel(spec) => (AuditAction::AddChannel, format!("{} to {}", spec.name, spec.target)),
        Command::RemoveChannel { name } => (AuditAction::RemoveChannel, name.clone()),
        Command::Tell(telling) => (AuditAction::Tell, telling.messages.len().to_string()),
        Command::NoteSent { message, .. } => (AuditAction::NoteSent, message.to_string()),
        Command::KeepLog { job, .. } => (AuditAction::KeepLog, format!("job {job}")),
        Command::NoteTested { channel } => (AuditAction::NoteTested, channel.clone()),
        Command::NoteCertificates { used } => (AuditAction::NoteCertificates, used.len().to_string()),
        Command::TurnClockBack { to } => (AuditAction::TurnClockBack, format!("to {to}")),
        Command::MoveVault { vault, url } => (
            AuditAction::MoveVault,
            format!("{} to {url}", vault_name(state, *vault)),
        ),
        Command::BelieveClock => (AuditAction::BelieveClock, String::new()),
        Command::SetTogether {
            version: None, spec, ..
        } => (AuditAction::CreatePolicy, spec.name.clone()),
        Command::SetTogether { spec, .. } => (AuditAction::ChangePolicy, spec.name.clone()),
        Command::AddRule { name, .. } => (AuditAction::AddRule, name.clone()),
        Command::RemoveRule { name } => (AuditAction::RemoveRule, name.clone()),
        Command::DeclineMachine { machine, item } => (
            AuditAction::DeclineMachine,
            format!("{machine} of {}", item_name(state, *item)),
        ),
        Command::BeginSweep { vault, spec } => match spec.kind {
            SweepKind::Dry => (AuditAction::TryToFreeSpace, vault_name(state, *vault)),
            SweepKind::Daily | SweepKind::Now | SweepKind::Again => (AuditAction::FreeSpace, vault_name(state, *vault)),
        },
        Command::EndSweep { vault, begin, .. } => {
            let what = format!("{}, cycle {begin}", vault_name(state, *vault));
            (AuditAction::StopFreeingSpace, what)
        }
        Command::CountList { vault, begin } => {
            let what = format!("{}, cycle {begin}", vault_name(state, *vault));
            (AuditAction::CountListOfPacks, what)
        }
        Command::SetSweeping { vault, paused, min_age } => {
            let paused = paused.map(|paused| if paused { ", paused" } else { ", resumed" });
            let min_age = min_age.map(|age| format!(", spares packs of {} hours", age / 3_600_000));
            let vault = vault_name(state, *vault);
            let what = format!("{vault}{}{}", paused.unwrap_or(""), min_age.unwrap_or_default());
            (AuditAction::SetFreeingOfSpace, what)
        }
        Command::ForgetPoints { points, .. } => (AuditAction::ForgetPoints, points_names(state, points)),
        Command::DropGivenUp { points, .. } => (AuditAction::DropPoints, points.len().to_string()),
        Command::LosePoints { points, .. } => (AuditAction::LosePoints, points_names(state, points)),
        Command::AddStore { vault, spec } | Command::AddStoreAt { vault, spec, .. } => (
            AuditAction::AddStore,
            format!("{} to {}", spec.url, vault_name(state, *vault)),
        ),
        Command::SetStore { vault, store, change } => {
            let change = match change {
                StoreChange::Follows(true) => "follows",
                StoreChange::Follows(false) => "takes backups",
                StoreChange::Drained(true) => "takes nothing new",
                StoreChange::Drained(false) => "takes everything again",
                StoreChange::Away(true) => "does not answer",
                StoreChange::Away(false) => "answers again",
                StoreChange::ReadEvery(_) | StoreChange::ReadAloneEvery(_) => "is read at other times",
                StoreChange::Kept => "stays in the vault",
            };
            (
                AuditAction::ChangeStore,
                format!("{} {change}", store_name(state, *vault, *store)),
            )
        }
        Command::RemoveStore {
            vault,
            store,
            deletes,
            is_lost,
        } => {
            let deletes = if *deletes { ", and delete its data" } else { "" };
            let is_lost = if *is_lost { ", which is lost" } else { "" };
            (
                AuditAction::RemoveStore,
                format!("{}{is_lost}{deletes}", store_name(state, *vault, *store)),
            )
        }
        Command::TurnStores { vault, to, waits } => {
            let names: Vec<String> = to.iter().map(|store| store_name(state, *vault, *store)).collect();
            let waits = if *waits {
                ", as soon as they have everything"
            } else {
                ""
            };
            (AuditAction::FailOver, format!("to {}{waits}", names.join(", ")))
        }
        Command::DoubtStore { vault, store, why, .. } => (
            AuditAction::DoubtStore,
            format!("{}: {why}", store_name(state, *vault, *store)),
        ),
        Command::NoteStore { vault, store, finding } => {
            let what = match finding {
                StoreFinding::Access(Some((fault, why))) => format!(" is {}: {why}", fault.word()),
                StoreFinding::Access(None) => String::from(" has our claim again"),
                StoreFinding::Evicted(bytes) => format!(" was full: {bytes} bytes were deleted without a list"),
                _ => String::new(),
            };
            (
                AuditAction::NoteStore,
                format!("{}{what}", store_name(state, *vault, *store)),
            )
        }
        Command::SetPolicy {
            version, spec, drills, ..
        } => {
            let action = if version.is_some() {
                AuditAction::ChangePolicy
            } else {
                AuditAction::CreatePolicy
            };
            let drills = if drills.is_some() { "with" } else { "without" };
            (action, format!("{}, {drills} drills", spec.name))
        }
        Command::SetItemDrills {
            item,
            checks,
            is_exempt,
        } => {
            let exempt = if *is_exempt { ", exempt" } else { "" };
            (
                AuditAction::SetDrills,
                format!(
                    "{}{exempt}, checks [{}]",
                    item_name(state, *item),
                    checks.checks.join(", ")
                ),
            )
        }
        Command::RecordDrill { job, .. } => (AuditAction::RecordDrill, format!("job {job}")),
        Command::Access(change) => state.audit_access(change),
        Command::Approval(change) => state.audit_approval(change),
        Command::AcceptItem { clean, .. } => (
            AuditAction::AcceptChange,
            format!("after {}", point_name(state, *clean)),
        ),
        Command::SetLock { vault, store, policy } => {
            let mode = |is_governance| if is_governance { "governance" } else { "compliance" };
            let period = |seconds: i64| {
                if seconds % 86_400 == 0 {
                    format!("{}d", seconds / 86_400)
                } else {
                    format!("{seconds}s")
                }
            };
            let lock = policy.map_or(String::from("off"), |lock| {
                format!("{}, {}", period(lock.period), mode(lock.is_governance))
            });
            (
                AuditAction::SetLocks,
                format!("{}: {lock}", store_name(state, *vault, *store)),
            )
        }
        Command::ConfirmKeyCopy => (AuditAction::ConfirmKeyCopy, String::new()),
        Command::Extended(command, extension) => {
            let (action, object) = describe(state, command);
            (action, object + &state.describe_extension(command, extension))
        }
        Command::SetStorageClass { vault, store, class } => (
            AuditAction::SetStorageClass,
            format!(
                "{}: {}",
                store_name(state, *vault, *store),
                class.map_or("default", |class| class.name())
            ),
        ),
        Command::SetPrices { vault, store, pricing } => {
            let prices = pricing
                .as_ref()
                .map_or_else(|| String::from("off"), |pricing| pricing.prices.to_string());
            let budget = pricing.as_ref().and_then(|pricing| pricing.maintenance_budget);
            let budget = budget.map(|budget| format!("; budget for maintenance {budget}"));
            let store = store_name(state, *vault, *store);
            (
                AuditAction::SetPrices,
                format!("{store}: {prices}{}", budget.unwrap_or_default()),
            )
        }
        Command::SetZone(zone) => (
            AuditAction::SetZone,
            format!("{} -> {zone}", state.zone().unwrap_or("none")),
        ),
        Command::MassRestore(change) => state.describe_mass_change(change),
        Command::SetConnection { url, connection: None } => (AuditAction::RemoveConnection, url.clone()),
        Command::SetConnection {
            url,
            connection: Some(connection),
        } => (AuditAction::SetConnection, state.describe_connection(url, connection)),
        Command::SetTrust { worker, trust } => {
            let (before, after) = (state.describe_trust(state.trust(*worker)), state.describe_trust(trust));
            let name = worker_name(state, *worker);
            (AuditAction::SetTrust, format!("{name} from [{before}] to [{after}]"))
        }
        Command::AcceptRisk { vault, risk } => risk.audit_entry(state, *vault),
        Command::Divide { job, .. } => (AuditAction::DivideJob, format!("job {job}")),
        Command::NoteCopied { job, .. } => (AuditAction::NoteCopied, format!("job {job}")),
        Command::NoteDeleted { points, .. } => (AuditAction::NoteDeleted, points.len().to_string()),
        Command::Observe(_) => (AuditAction::RecordObservation, String::new()),
        Command::LocateItem { item, worker } => (
            AuditAction::LocateItem,
            format!("{} on {worker}", item_name(state, *item)),
        ),
        Command::NoteHosts { hosts } => (AuditAction::NoteHosts, hosts.len().to_string()),
        Command::LeaveOut { points, .. } => (AuditAction::LeaveOut, points.len().to_string()),
        Command::SetLeast { vault, least } => (
            AuditAction::SetCopies,
            format!("{least} at least in {}", vault_name(state, *vault)),
        ),
        Command::DatePoints { points } => {
            let points: Vec<_> = points.iter().map(|(point, _)| *point).collect();
            (AuditAction::DatePoints, points_names(state, &points))
        }
    }
}

/// Hashes an entry's sequence number, its length-prefixed fields, and the previous hash.
fn chain(seq: u64, entry: &AuditRecord) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new_derive_key(CONTEXT);
    hasher.update(&entry.previous);
    hasher.update(&seq.to_le_bytes());
    hasher.update(&entry.time.0.to_le_bytes());
    for text in [&entry.actor.to_string(), &entry.action, &entry.object, &entry.outcome] {
        hasher.update(&(text.len() as u64).to_le_bytes());
        hasher.update(text.as_bytes());
    }
    *hasher.finalize().as_bytes()
}

impl State {
    pub(super) fn remember(&mut self, what: AuditDescription, actor: &Actor, reply: &Reply) {
        let outcome = match reply {
            Reply::Refused(refusal) => format!("refused: {}", refusal.code()),
            Reply::Made(number) => format!("done: {number}"),
            Reply::Changed(count) => format!("done: {count}"),
            Reply::Done | Reply::Item(_) | Reply::Leased { .. } => String::from("done"),
        };
        let seq = self.clock.audit_next;
        let mut entry = AuditRecord {
            time: self.clock.now,
            actor: actor.clone(),
            action: what.action.into(),
            object: what.object,
            outcome: shortened(&outcome, TEXT_MAX),
            previous: self.clock.audit_head,
            hash: [0; 32],
        };
        entry.hash = chain(seq, &entry);
        self.clock.audit_head = entry.hash;
        self.clock.audit_next += 1;
        self.note_clock_event(seq, &entry);
        self.audit.insert(seq, entry);
        for _ in 0..self.audit.len().saturating_sub(AUDIT_MAX).min(2) {
            if let Some((&oldest, _)) = self.audit.first() {
                self.audit.remove(&oldest);
            }
        }
    }

    /// Verifies the chain from the oldest retained entry to the newest, and that no entry was dropped early.
    pub fn verify_audit(&self) -> Result<(), AuditBroken> {
        let start = match self.audit.first() {
            Some((&first, entry)) if self.audit.len() >= AUDIT_MAX => (first, entry.previous),
            // Nothing was dropped yet, so the chain starts at entry 0.
            _ => (0, [0; 32]),
        };
        let (mut next, mut head) = start;
        for (&seq, entry) in self.audit.iter() {
            if seq != next || entry.previous != head || chain(seq, entry) != entry.hash {
                return Err(AuditBroken { seq: next });
            }
            (next, head) = (seq + 1, entry.hash);
        }
        if (next, head) != (self.clock.audit_next, self.clock.audit_head) {
            return Err(AuditBroken { seq: next });
        }
        Ok(())
    }
}
