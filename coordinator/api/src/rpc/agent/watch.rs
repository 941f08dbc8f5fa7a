//! Streams the slot map and limits to a worker whenever they change, and gives it the vaults for its slots.
//!
//! Every coordinator serves watches from its own state, to offload the leader of a thousand workers. A watch runs only when the caller reads,
//! and holds nothing while it waits. Keepalive pings tell each side if the other has vanished.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::Instant;
use tonic::Status;
use tresor_coordinator_leader::limits::{LimitPlans, is_host_of, running};
use tresor_coordinator_leader::placement::opens_store;
use tresor_coordinator_leader::shares::rounded_demand;
use tresor_coordinator_node::node::{Leadership, NodeError};
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::entry::{Actor, IdempotencyKey, Time};
use tresor_coordinator_state::limits::{LimitRates, LimitSubject};
use tresor_coordinator_state::rows::{Vault, VaultState};
use tresor_coordinator_state::{State, WORKERS_MAX};
use tresor_proto::damage::SPAN_BYTES;
use tresor_proto::v1;
use tresor_vocabulary::ids::{JobId, VaultId, WorkerId};
use tresor_vocabulary::values::AuditAction;

use super::super::refused::{Answer, Refused};
use super::contents::MessageStream;
use super::lease::vault_message;
use super::{AgentService, denied, report_parsing, slot_map};

/// Maximum watches per coordinator: two per worker, because its previous connection may still look alive. Each needs a few kilobytes.
const WATCHES_MAX: usize = 2 * WORKERS_MAX as usize;
/// Debounce time: hundreds of log entries may arrive per second, and each wakes all watchers. A new map must still arrive within a second.
const GATHER: Duration = Duration::from_millis(200);
/// The poll interval without new log entries. Leader loss and the time windows of limits produce no entry.
const TICK: Duration = Duration::from_secs(1);
/// Maximum bytes of known damage in one response, over all vaults: half of a worker's message limit.
const INDEX_DAMAGE_BYTES: usize = 4 << 20;
/// How long a coordinator without a leader keeps serving watches: two elections. It may be partitioned, and miss new grants.
const LEADERLESS: Duration = Duration::from_secs(10);

#[derive(Debug, Clone)]
pub(super) struct Watches {
    permits: Arc<Semaphore>,
    /// The last map sent. An older snapshot of the same version is safe to reuse, because it only reports fewer sessions as ended.
    told: Arc<Mutex<Option<Arc<v1::SlotMap>>>>,
    limits: Arc<Mutex<LimitCache>>,
    /// [`LEADERLESS`]; tests wait less.
    pub(super) leaderless: Duration,
}

impl Default for Watches {
    fn default() -> Self {
        Self {
            permits: Arc::new(Semaphore::new(WATCHES_MAX)),
            told: Arc::default(),
            limits: Arc::default(),
            leaderless: LEADERLESS,
        }
    }
}

impl Watches {
    /// The current map, built once for all watchers.
    fn map(&self, state: &State) -> v1::SlotMap {
        let version = state.marks().slot_map;
        let mut told = self.told.lock().unwrap_or_else(PoisonError::into_inner);
        let known = told.as_ref().filter(|map| map.version == version);
        let map = known.map_or_else(|| Arc::new(slot_map::message(state)), Arc::clone);
        *told = Some(Arc::clone(&map));
        drop(told);
        v1::SlotMap::clone(&map)
    }
}

/// The limits in effect, computed once for all watchers.
#[derive(Debug, Default)]
struct LimitCache {
    plans: LimitPlans,
    /// The log index and the second for which this cache is valid.
    of: Option<(u64, i64)>,
    rates: Arc<Vec<(LimitSubject, LimitRates)>>,
    jobs: u64,
}

impl Watches {
    /// The current rates, and a hash that changes with the jobs that run under them.
    fn in_force(&self, state: &State, now: Time) -> (Arc<Vec<(LimitSubject, LimitRates)>>, u64) {
        let mut in_force = self.limits.lock().unwrap_or_else(PoisonError::into_inner);
        let of = (state.marks().applied, now.0.div_euclid(1000));
        if in_force.of != Some(of) {
            in_force.of = Some(of);
            in_force.plans.refresh(state);
            let rates = in_force.plans.all(now.timestamp());
            in_force.rates = Arc::new(rates.map(|(subject, rates)| (subject.clone(), rates)).collect());
            in_force.jobs = jobs_number(state, &in_force.rates);
        }
        (Arc::clone(&in_force.rates), in_force.jobs)
    }

    /// Whether a job has its own limit now. Only the worker that runs the job receives that limit.
    pub(super) fn is_limited(&self, state: &State, job: JobId, now: Time) -> bool {
        let (rates, _) = self.in_force(state, now);
        let mut rates = rates.iter();
        rates.any(|(subject, rates)| *subject == LimitSubject::Job(job) && *rates != LimitRates::default())
    }

    /// The current limits that apply to a worker.
    fn limits(&self, state: &State, worker: WorkerId, now: Time) -> v1::Limits {
        let (rates, jobs) = self.in_force(state, now);
        let row = state.workers().get(&worker);
        let binds = |subject: &LimitSubject| match subject {
            LimitSubject::Store(_) => true,
            LimitSubject::Worker(id) => *id == worker,
            LimitSubject::Host(_) => row.is_some_and(|row| is_host_of(subject, row)),
            LimitSubject::Job(id) => {
                let attempt = state.jobs().get(id).and_then(|job| job.running());
                attempt.is_some_and(|attempt| attempt.worker == worker)
            }
        };
        let limits = rates.iter().filter(|(subject, _)| binds(subject));
        let leases = state
            .leases_of(worker)
            .filter_map(|id| state.jobs().get(&id)?.running());
        v1::Limits {
            limits: limits.map(|(subject, rates)| limit_message(subject, *rates)).collect(),
            jobs,
            lease: leases.map(|attempt| attempt.epoch.0).max().unwrap_or(0),
        }
    }

    /// A job's current limit, if it has one.
    pub(super) fn limit_of(&self, state: &State, job: JobId, now: Time) -> Option<v1::Limit> {
        let subject = LimitSubject::Job(job);
        state.limits().get(&subject)?;
        let mut in_force = self.limits.lock().unwrap_or_else(PoisonError::into_inner);
        in_force.plans.refresh(state);
        let rates = in_force.plans.rates(&subject, now.timestamp());
        drop(in_force);
        Some(limit_message(&subject, rates))
    }
}

fn limit_message(subject: &LimitSubject, rates: LimitRates) -> v1::Limit {
    v1::Limit {
        of: subject.to_string(),
        upload: rates.upload,
        download: rates.download,
        requests: rates.requests,
        concurrency: rates.concurrency.filter(|_| matches!(subject, LimitSubject::Job(_))),
    }
}

/// A hash of the demand under each limit that workers share. It changes only when the shares of uninvolved workers change.
fn jobs_number(state: &State, limits: &[(LimitSubject, LimitRates)]) -> u64 {
    let mut hasher = blake3::Hasher::new();
    for (subject, rates) in limits {
        if !rates.needs_shares() || !matches!(subject, LimitSubject::Store(_) | LimitSubject::Host(_)) {
            continue;
        }
        hasher.update(subject.to_string().as_bytes());
        hasher.update(&rounded_demand(running(state, subject).values().sum()).to_le_bytes());
    }
    let hash = hasher.finalize();
    u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

#[derive(PartialEq)]
struct SentVersions {
    /// The slot map's version.
    map: u64,
    vaults: u64,
    removals: u64,
    limits: v1::Limits,
}

struct WorkerWatch {
    service: AgentService,
    worker: WorkerId,
    life: [u8; 16],
    told: Option<SentVersions>,
    applied: watch::Receiver<u64>,
    leadership: watch::Receiver<Leadership>,
    leaderless_since: Option<Instant>,
    _permit: OwnedSemaphorePermit,
}

impl AgentService {
    /// Starts a watch for the worker's latest incarnation.
    pub(super) async fn watch(
        &self,
        worker: WorkerId,
        request: v1::WatchRequest,
    ) -> Answer<MessageStream<v1::WatchUpdate>> {
        let life = report_parsing::life(&request.life)?;
        let permits = Arc::clone(&self.watches.permits);
        let permit = permits
            .try_acquire_owned()
            .map_err(|_| Refused::Busy("too many workers are watching"))?;
        // This coordinator may not have applied the registration yet.
        self.services.handle.barrier().await?;
        self.check_life(worker, life)?;
        let mut applied = self.services.handle.applied();
        applied.mark_unchanged();
        let watching = WorkerWatch {
            service: self.clone(),
            worker,
            life,
            told: None,
            applied,
            leadership: self.services.handle.leadership(),
            leaderless_since: None,
            _permit: permit,
        };
        Ok(stream::unfold(Some(watching), step).boxed())
    }

    /// The claimed vaults and their keys, for slot owners and helpers. Audited once per incarnation, as each change refetches the same keys.
    pub(super) async fn index_vaults(
        &self,
        worker: WorkerId,
        request: v1::IndexVaultsRequest,
    ) -> Answer<v1::IndexVaultsResponse> {
        let life = report_parsing::life(&request.life)?;
        let handle = &self.services.handle;
        handle.barrier().await?;
        self.check_life(worker, life)?;
        let is_server = |state: &State| {
            let row = state.workers().get(&worker);
            row.is_some_and(|row| !row.facts.serves.is_empty())
        };
        if !handle.read(is_server) {
            return Err(denied(format!("worker {worker} answers for no slots of the index")));
        }
        let helped = match request.helps_with {
            Some(lease) => Some(self.lease_of(worker, lease).await?).filter(|lease| lease.work.is_some()),
            None => None,
        };
        let note = Command::audit_note(AuditAction::IndexKeys, format!("given to worker {worker}"));
        handle
            .change(Actor::Worker(worker), Some(note_key(worker, life)), note)
            .await?;
        let (mut rows, beyond): (Vec<_>, Vec<_>) = handle.read(|state| {
            // A worker without slots needs only the vault that it helps with.
            // A worker that reaches none of a vault's stores does not need its key.
            let has_slots = state.slots().values().any(|slot| slot.worker == worker);
            let is_needed = |id: &VaultId| helped.as_ref().map_or(has_slots, |lease| lease.vault == id.0[..]);
            let reaches = |id: &VaultId| {
                let row = state.workers().get(&worker);
                let mut urls = state.urls_of(*id);
                urls.any(|url| row.is_none_or(|row| opens_store(state, row, *id, url)))
            };
            let ready = |(id, row): (&VaultId, &Vault)| match row.state {
                VaultState::Ready(_) if is_needed(id) => {
                    let told = index_vault(state, *id, row);
                    Some((*id, row.spec.key.clone(), told, state.known_damage(*id)))
                }
                _ => None,
            };
            let ready = state.vaults().iter().filter_map(ready);
            // After recovery from a standalone node, the log may lack a vault's key.
            // A new leader that has yet to ask a key manager makes the worker retry.
            let is_lent = |id: &VaultId| state.managed_keys(*id).is_some_and(|keys| !keys.is_locked);
            ready.partition(|(id, key, ..)| reaches(id) && (!key.is_empty() || is_lent(id)))
        });
        // If many vaults are damaged, each gets a shorter list.
        let damaged = rows.iter().filter(|(.., damage)| !damage.is_empty()).count();
        let spans = INDEX_DAMAGE_BYTES / SPAN_BYTES / damaged.max(1);
        for (.., damage) in &mut rows {
            *damage = std::mem::take(damage).within(spans);
        }
        let vaults = rows.into_iter().map(|(id, key, mut told, damage)| {
            self.services.add_keys(&mut told);
            Ok(v1::LeaseVault {
                key: self.unwrap(id, &key)?,
                damage: damage.to_bytes().into(),
                ..told
            })
        });
        Ok(v1::IndexVaultsResponse {
            connections: None,
            vaults: vaults.collect::<Answer<_>>()?,
            beyond: beyond.into_iter().map(|(id, ..)| id.0.to_vec().into()).collect(),
        })
    }
}

/// A vault's details for the index, without its key and damage.
/// ◆ Helpers put packs with it, so it has all else that a lease has, including the locks.
fn index_vault(state: &State, id: VaultId, row: &Vault) -> v1::LeaseVault {
    v1::LeaseVault {
        damage: Default::default(),
        evicted: Default::default(),
        ..vault_message(state, id, row)
    }
}

/// Removed workers, whose certificates may still be valid.
fn removed(state: &State) -> v1::RemovedWorkers {
    let removed = state.workers().iter().filter(|(_, row)| row.removed);
    v1::RemovedWorkers {
        workers: removed.map(|(id, _)| id.0).collect(),
    }
}

/// The idempotency key of the audit entry for index keys, which is constant per incarnation.
fn note_key(worker: WorkerId, life: [u8; 16]) -> IdempotencyKey {
    let mut hasher = blake3::Hasher::new_derive_key("tresor control v1 keys given for the index");
    hasher.update(&worker.0.to_le_bytes());
    hasher.update(&life);
    *hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes")
}

async fn step(watching: Option<WorkerWatch>) -> Option<(Result<v1::WatchUpdate, Status>, Option<WorkerWatch>)> {
    let mut watching = watching?;
    match watching.next().await {
        Ok(update) => Some((Ok(update), Some(watching))),
        Err(refused) => Some((Err(watching.service.services.status(&refused)), None)),
    }
}

impl WorkerWatch {
    /// Waits for the next update.
    async fn next(&mut self) -> Answer<v1::WatchUpdate> {
        loop {
            if self.told.is_some() {
                self.rest().await?;
            }
            self.service.check_life(self.worker, self.life)?;
            if let Some(update) = self.look() {
                return Ok(update);
            }
        }
    }

    fn look(&mut self) -> Option<v1::WatchUpdate> {
        let AgentService { services, watches, .. } = &self.service;
        let told = self.told.as_ref();
        // Read the state only once, so that the map and the sessions are consistent.
        let (now, update) = services.handle.read(|state| {
            let now = SentVersions {
                map: state.marks().slot_map,
                vaults: state.marks().vaults,
                removals: state.marks().removals,
                limits: watches.limits(state, self.worker, services.now(state)),
            };
            let update = (told != Some(&now)).then(|| v1::WatchUpdate {
                slots: told.is_none_or(|told| told.map != now.map).then(|| watches.map(state)),
                vaults: now.vaults,
                removed: told
                    .is_none_or(|told| told.removals != now.removals)
                    .then(|| removed(state)),
                limited: told
                    .is_none_or(|told| told.removals != now.removals)
                    .then(|| super::trust::limited_workers(state))
                    .flatten(),
                limits: told
                    .is_none_or(|told| told.limits != now.limits)
                    .then(|| now.limits.clone()),
            });
            (now, update)
        });
        self.told = Some(now);
        update
    }

    /// Waits until there may be something new.
    async fn rest(&mut self) -> Answer<()> {
        let stopping = &self.service.stopping;
        tokio::select! {
            changed = self.applied.changed() => {
                changed.map_err(|_| NodeError::Stopping)?;
                tokio::time::sleep(GATHER).await;
                self.applied.mark_unchanged();
            }
            () = stopping.cancelled() => return Err(NodeError::Stopping.into()),
            () = tokio::time::sleep(TICK) => {}
        }
        // A stalled coordinator still believes in its last leader, but learns of no new slot map.
        if self.service.services.handle.stalled_for().is_some() {
            return Err(NodeError::NotLeader(None).into());
        }
        if self.leadership.borrow().leader.is_some() {
            self.leaderless_since = None;
            return Ok(());
        }
        let since = *self.leaderless_since.get_or_insert_with(Instant::now);
        if since.elapsed() < self.service.watches.leaderless {
            return Ok(());
        }
        Err(NodeError::NotLeader(None).into())
    }
}
