//! Adds, changes and removes a vault's stores, and fails over between them.

use tresor_coordinator_leader::copies;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, CommandKind as Kind, StoreChange, StoreSpec, StoreTask, Work};
use tresor_coordinator_state::entry::IdempotencyKey;
use tresor_coordinator_state::integrity::Risk;
use tresor_coordinator_state::rows::{Job, VaultState};
use tresor_coordinator_state::stores::{Store, Stores};
use tresor_coordinator_state::work::StoreJob;
use tresor_coordinator_view::error::{found, shown};
use tresor_coordinator_view::{convert, fields, resolve, stores};
use tresor_proto::v1;
use tresor_vocabulary::ids::{JobId, PointId, VaultId};
use tresor_vocabulary::level::Level;
use tresor_vocabulary::values::{StoreAction, StoreRole};

use super::removal_checks::StoreChecks;
use super::sweeps::check_ready;
use crate::rpc::caller::Caller;
use crate::rpc::context::{Services, changed, made_before};
use crate::rpc::refused::{Answer, Refused};

/// Maximum length of a region label, in bytes.
const REGION_MAX: usize = 64;
/// Maximum points listed in a response.
const POINTS_NAMED: usize = 100;

fn role(text: &str) -> Answer<Option<bool>> {
    match StoreRole::of(text) {
        Some(role) => Ok(Some(role == StoreRole::Follows)),
        None if text.is_empty() => Ok(None),
        None => Err(Refused::invalid("role", "must be direct or follows")),
    }
}

/// Derives a per-store idempotency key from the request's key.
pub(super) fn key_for(key: &IdempotencyKey, number: u16) -> IdempotencyKey {
    let mut hasher = blake3::Hasher::new_derive_key("tresor 2026 a request for each store");
    hasher.update(key).update(&number.to_le_bytes());
    *hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes")
}

impl Services {
    /// The response names the job that copies to the new store.
    pub(crate) async fn add_store(&self, caller: &Caller, message: v1::AddStoreRequest) -> Answer<v1::Store> {
        let url = fields::store_url("url", &message.url)?;
        let region = fields::line("region", message.region, REGION_MAX)?;
        let role = role(&message.role)?;
        let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
        let kind = if message.at.is_empty() {
            Kind::AddStore
        } else {
            Kind::AddStoreAt
        };
        let add = self.change(caller, kind, &message.idempotency_key, |state| {
            let vault = resolve::vault(state, &message.vault)?;
            check_ready(
                &copies::unready(state, &presence, now_ms),
                "replicate a vault to several stores",
            )?;
            let is_memory = |url: &str| url.starts_with("memory:");
            if is_memory(&url) && !state.urls_of(vault).all(is_memory) {
                return Err(Refused::invalid(
                    "url",
                    "must be a directory or a bucket: a store in memory loses everything when its process ends",
                ));
            }
            let replaces = resolve::named(&message.replaces, |name| resolve::store(state, vault, name))?;
            let spec = StoreSpec {
                follows: role.unwrap_or_else(|| tresor_coordinator_view::stores::follows(state, vault, &url, &region)),
                url: url.clone(),
                region,
                replaces,
            };
            Ok(match fields::future("at", &message.at, self.now(state))? {
                Some(at) => Command::AddStoreAt { vault, spec, at },
                None => Command::AddStore { vault, spec },
            })
        });
        let vault = changed!(Vault, add.await?)?;
        let replaced = self.handle.read(|state| {
            state
                .stores()
                .get(&vault)?
                .stores
                .values()
                .find(|store| store.url == url)?
                .replaces
        });
        if let Some(old) = replaced {
            self.set_waiver(caller, vault, Risk::UnreadSurvivor(old, message.skip_read))
                .await?;
        }
        self.copy_what_is_due(vault).await?;
        self.store_now(vault, &url)
    }

    /// Accepts only one change per request.
    pub(crate) async fn set_store(&self, caller: &Caller, message: v1::SetStoreRequest) -> Answer<v1::Store> {
        let role = role(&message.role)?;
        let read_every = fields::span("read_every", &message.read_every)?;
        let drained = match message.action() {
            Some(StoreAction::Drain) => Some(true),
            Some(StoreAction::Fill) => Some(false),
            None if message.action.is_empty() => None,
            None => return Err(Refused::invalid("action", "must be drain or fill")),
        };
        let changes = [
            role.map(StoreChange::Follows),
            drained.map(StoreChange::Drained),
            read_every.map(StoreChange::ReadEvery),
        ];
        let mut changes = changes.into_iter().flatten();
        let (change, rest) = (changes.next(), changes.count() + usize::from(message.least > 0));
        let key = &message.idempotency_key;
        let set = match change {
            Some(change) if rest == 0 => {
                let set = self.change(caller, Kind::SetStore, key, |state| {
                    let vault = resolve::vault(state, &message.vault)?;
                    if let (StoreChange::ReadEvery(ms), true) =
                        (change, state.stores().get(&vault).is_none_or(Stores::is_alone))
                    {
                        let (store, change) = (
                            resolve::store(state, vault, &message.store)?,
                            StoreChange::ReadAloneEvery(ms),
                        );
                        return Ok(Command::SetStore { vault, store, change });
                    }
                    let store = one_of_several(state, vault, &message.store)?;
                    let is_going = !state.stores_of(vault).iter().any(|(number, _)| *number == store);
                    let change = if is_going && change == StoreChange::Drained(false) {
                        StoreChange::Kept
                    } else {
                        change
                    };
                    if let StoreChange::Follows(true) | StoreChange::Drained(true) = change {
                        check_least(state, vault, |number, other| number != store && !other.follows)?;
                    }
                    Ok(Command::SetStore { vault, store, change })
                });
                set.await?
            }
            None if message.least > 0 => {
                let least = u16::try_from(message.least).unwrap_or(u16::MAX);
                let set = self.change(caller, Kind::SetLeast, key, |state| {
                    let vault = resolve::vault(state, &message.vault)?;
                    if let Some(row) = state.stores().get(&vault) {
                        check_written(least, row.written(|_, store| !store.follows))?;
                    }
                    Ok(Command::SetLeast { vault, least })
                });
                set.await?
            }
            _ => return Err(Refused::invalid("action", "must say one change")),
        };
        let vault = changed!(Vault, set)?;
        self.copy_what_is_due(vault).await?;
        match message.store.as_str() {
            "" => Ok(v1::Store::default()),
            _ if !self.handle.read(|state| state.stores().contains(&vault)) => Ok(v1::Store::default()),
            name => self.store_now(vault, name),
        }
    }

    /// The points of a lost store are given up in batches.
    pub(crate) async fn remove_store(
        &self,
        caller: &Caller,
        message: v1::RemoveStoreRequest,
    ) -> Answer<v1::RemoveStoreResponse> {
        let (deletes, is_lost) = (message.delete_data, message.lost);
        let (checked, damaged) = self.check_remaining(caller, &message).await?;
        let damaged_points = self
            .handle
            .read(|state| some_named(state, &damaged).take(POINTS_NAMED).collect());
        let found = v1::RemoveStoreResponse {
            damaged: damaged.len() as u64,
            damaged_points,
            ..v1::RemoveStoreResponse::default()
        };
        if message.dry_run {
            return self.look(|state| try_removal(state, &message, found)).await;
        }
        let only_asks = self.handle.read(|state| {
            let vault = resolve::vault(state, &message.vault).ok()?;
            let store = resolve::store(state, vault, &message.store).ok()?;
            Some(self.lacks_approval(
                state,
                caller,
                Command::RemoveStore {
                    vault,
                    store,
                    deletes,
                    is_lost,
                },
            ))
        });
        if only_asks != Some(true) {
            self.note_damaged(&checked, &damaged).await?;
        }
        let (mut given_up, mut named, mut taken) = (0, Vec::new(), None);
        let mut removes = |state: &State| -> Answer<Command> {
            let vault = resolve::vault(state, &message.vault)?;
            let store = one_of_several(state, vault, &message.store)?;
            // ◆ The log does not check the current contents of the other stores.
            let points = state.check_removal_with(vault, store, is_lost, &|other| checked.has_passed(other))?;
            given_up += points.len();
            let room = POINTS_NAMED - named.len();
            named.extend(some_named(state, &points).take(room));
            taken = Some(store);
            Ok(Command::RemoveStore {
                vault,
                store,
                deletes,
                is_lost,
            })
        };
        let key = &message.idempotency_key;
        let vault = changed!(Vault, self.change(caller, Kind::RemoveStore, key, &mut removes).await?)?;
        let is_left = |state: &State| {
            let number = resolve::store(state, vault, &message.store).ok()?;
            let store = state.stores().get(&vault)?.stores.get(&number)?;
            store.stays().then_some(())
        };
        while self.handle.read(is_left).is_some() {
            let next = self.handle.read(&mut removes)?;
            self.handle.change(caller.actor.clone(), None, next).await?;
        }
        self.want_no_more_than_are_left(caller, vault).await?;
        self.copy_what_is_due(vault).await?;
        let job = self.handle.read(|state| {
            let number = resolve::store(state, vault, &message.store).ok()?;
            state.open_store_job(vault, number, StoreTask::Empty)
        });
        if let Some(store) = taken.filter(|_| deletes && job.is_none()) {
            self.handle.read(|state| check_deletion(state, vault, store))?;
        }
        Ok(v1::RemoveStoreResponse {
            given_up: given_up as u64,
            job: job.map_or(0, |JobId(job)| job),
            points: named,
            ..found
        })
    }

    /// ◆ Checks the stores that would remain. Also returns the points that none of them can restore, beyond those that the log gives up.
    async fn check_remaining(
        &self,
        caller: &Caller,
        message: &v1::RemoveStoreRequest,
    ) -> Answer<(StoreChecks, Vec<PointId>)> {
        let key = match fields::key(&message.idempotency_key) {
            // A dry run has never required an idempotency key.
            Err(_) if message.dry_run => tresor_vocabulary::ids::random_bytes(),
            key => key?,
        };
        let asked = self.look(|state| {
            if made_before(state, Kind::RemoveStore, &key).is_some() {
                return Ok(None);
            }
            let vault = resolve::vault(state, &message.vault)?;
            let store = one_of_several(state, vault, &message.store)?;
            state.check_removal(vault, store, message.lost)?;
            let is_plain_trial = message.dry_run && !message.lost;
            Ok((!is_plain_trial).then(|| (vault, store, state.stores_to_check(vault, store, message.lost))))
        });
        let Some((vault, store, others)) = asked.await? else {
            return Ok(Default::default());
        };
        if !message.lost {
            self.set_waiver(caller, vault, Risk::UnreadSurvivor(store, message.skip_read))
                .await?;
        }
        // A lost store leaves no choice. The job that deletes a store's data reads the survivor itself, just before.
        let task = match message.lost || message.delete_data {
            true => StoreTask::Check,
            false => self.handle.read(|state| state.check_before_removal(vault, store)),
        };
        let checked = self.check_stores(caller, &key, vault, others, task).await?;
        let refusal = self.handle.read(|state| {
            let is_enough = match message.lost {
                true => !checked.saw_nothing(),
                false => state
                    .check_removal_with(vault, store, false, &|other| checked.has_passed(other))
                    .is_ok(),
            };
            checked.refusal(state).filter(|_| !is_enough)
        });
        if !message.lost {
            self.doubt_incomplete(&checked).await?;
        }
        if let Some(refusal) = refusal {
            return Err(refusal);
        }
        if !message.lost {
            let mut damaged = self.refuse_only_intact_copy(caller, &key, &checked, store).await?;
            // ◆ The store's verify results leave with it. They may be the only sign that these points are damaged.
            self.handle
                .read(|state| damaged.retain(|point| state.points().get(point).is_some_and(|row| !row.harmed)));
            return Ok((checked, damaged));
        }
        let mut damaged = self.whole_nowhere(&checked, store)?;
        // The checks of older workers read no chunks, so they miss corruption that a verify has found.
        self.handle
            .read(|state| damaged.extend(state.repairable_from(vault, store)));
        damaged.sort_unstable();
        damaged.dedup();
        Ok((checked, damaged))
    }

    /// Lowers the write quorum to the number of remaining synchronous stores. Removing a store implies consent to that.
    async fn want_no_more_than_are_left(&self, caller: &Caller, vault: VaultId) -> Answer<()> {
        let fewer = self.handle.read(|state| {
            let row = state.stores().get(&vault)?;
            let left = u16::try_from(row.written(|_, store| !store.follows)).ok()?;
            (row.least > left).then_some(left)
        });
        if let Some(least) = fewer {
            let command = Command::SetLeast { vault, least };
            self.handle.change(caller.actor.clone(), None, command).await?;
        }
        Ok(())
    }

    pub(crate) async fn accept_loss(&self, caller: &Caller, message: v1::AcceptLossRequest) -> Answer<v1::Vault> {
        let build = |state: &State| {
            Ok(Command::AcceptRisk {
                vault: resolve::vault(state, &message.vault)?,
                risk: Risk::Loss,
            })
        };
        let id = changed!(
            Vault,
            self.change(caller, Kind::AcceptRisk, &message.idempotency_key, build)
                .await?
        )?;
        let presence = self.presence();
        self.handle.read(|state| {
            Ok(convert::vault(
                state,
                &presence,
                id,
                found(state.vaults().get(&id), "vault", id)?,
            ))
        })
    }

    pub(crate) async fn verify_store(&self, caller: &Caller, message: v1::VerifyStoreRequest) -> Answer<v1::Job> {
        let key = fields::key(&message.idempotency_key)?;
        let level = match message.level.as_str() {
            "" => Level::Checks,
            word => Level::of(word).ok_or_else(|| fields::not_one_of("level", word, &Level::ALL.map(Level::word)))?,
        };
        let of = |state: &State| -> Answer<(VaultId, Option<u16>)> {
            let vault = resolve::vault(state, &message.vault)?;
            let store = resolve::store(state, vault, &message.store)?;
            let is_only = state.stores().get(&vault).is_none_or(Stores::is_alone);
            Ok((vault, (!is_only).then_some(store)))
        };
        match self.look(of).await? {
            (vault, Some(store)) => self.verify_in(caller, key, (vault, store), level).await,
            (vault, None) => {
                let of_vault = v1::StartVerifyRequest {
                    idempotency_key: message.idempotency_key,
                    vault: vault.to_string(),
                    level: level.word().to_owned(),
                    ..v1::StartVerifyRequest::default()
                };
                self.start_verify(caller, of_vault).await
            }
        }
    }

    /// Queues a verify of a store, or returns the equal job that is already open.
    async fn verify_in(
        &self,
        caller: &Caller,
        key: IdempotencyKey,
        (vault, store): (VaultId, u16),
        level: Level,
    ) -> Answer<v1::Job> {
        let task = StoreTask::Verify(level);
        if let Some(job) = self.handle.read(|state| state.open_store_job(vault, store, task)) {
            return self.job_now(job);
        }
        let what = |_: &State| Ok((vault, Work::Store(StoreJob { store, task })));
        let made = self.enqueue(caller, key, None, 0, what).await?;
        self.job_of(made, "verify")
    }

    /// Verifies all stores of a vault. Returns the job of the main store, or none if the vault has only one.
    pub(super) async fn verify_stores(
        &self,
        caller: &Caller,
        key: &IdempotencyKey,
        vault: VaultId,
        level: Level,
    ) -> Answer<Option<v1::Job>> {
        let stores: Option<Vec<u16>> = self.handle.read(|state| {
            let row = state.stores().get(&vault).filter(|row| !row.is_alone())?;
            let others = row
                .stores
                .iter()
                .filter(|(number, store)| **number != row.main && store.stays());
            let others = others.map(|(number, _)| *number);
            Some(std::iter::once(row.main).chain(others).collect())
        });
        let mut first = None;
        for store in stores.into_iter().flatten() {
            let job = self
                .verify_in(caller, key_for(key, store), (vault, store), level)
                .await?;
            first.get_or_insert(job);
        }
        Ok(first)
    }

    pub(crate) async fn fail_over(
        &self,
        caller: &Caller,
        message: v1::FailOverRequest,
    ) -> Answer<v1::FailOverResponse> {
        let presence = self.presence();
        let (vault, to, only_there, points) = self
            .look(|state| {
                let vault = resolve::vault(state, &message.vault)?;
                let row = found(state.stores().get(&vault), "vault with several stores", &message.vault)?;
                let to = stores_named(state, vault, row, &message.to)?;
                check_target(state, &presence, vault, (&to, !message.now))?;
                let only_there = |point| !to.iter().any(|store| state.restores(vault, *store, point));
                let lacked = state.lacked_points(vault);
                let lacked = lacked.filter_map(|point| Some((point, state.points().get(&point)?)));
                let lacking: Vec<_> = lacked.filter(|(point, _)| only_there(*point)).collect();
                let named = lacking.iter().take(POINTS_NAMED);
                let named: Vec<_> = named.map(|(id, point)| convert::point(state, *id, point)).collect();
                let away = row.stores.get(&row.main).filter(|main| main.away.is_some());
                if let Some(main) = away.filter(|_| !message.now && !message.dry_run) {
                    return Err(Refused::held(
                        format!(
                            "store {} does not answer, so nobody can copy the rest from there",
                            main.url
                        ),
                        "say that it is to happen now: --now",
                    ));
                }
                Ok((vault, to, lacking.len() as u64, named))
            })
            .await?;
        if !message.dry_run {
            let waits = !message.now;
            let key = fields::key(&message.idempotency_key)?;
            let is_done =
                |state: &State| is_claiming(state, vault) || made_before(state, Kind::TurnStores, &key).is_some();
            // An immediate failover skips the check: the user has no better store, and gives up no copy.
            if waits && !self.handle.read(is_done) {
                let counting = self.handle.read(|state| {
                    let counts = |number: &u16| {
                        state
                            .stores()
                            .get(&vault)
                            .and_then(|row| row.stores.get(number))
                            .is_some_and(Store::counts)
                    };
                    to.iter().copied().filter(counts).collect()
                });
                let checked = self
                    .check_stores(caller, &key, vault, counting, StoreTask::Check)
                    .await?;
                self.doubt_incomplete(&checked).await?;
                if let Some(refusal) = self.handle.read(|state| checked.refusal(state)) {
                    return Err(refusal);
                }
            }
            let turn = self.change(caller, Kind::TurnStores, &message.idempotency_key, |_| {
                Ok(Command::TurnStores { vault, to, waits })
            });
            turn.await?;
            self.copy_what_is_due(vault).await?;
        }
        let waits = |state: &State| state.stores().get(&vault).is_some_and(|row| !row.turning.is_empty());
        Ok(v1::FailOverResponse {
            only_there,
            points,
            waits: self.handle.read(waits),
        })
    }

    /// Runs a vault's due replication steps now, instead of on the leader's next pass.
    pub(super) async fn copy_what_is_due(&self, vault: VaultId) -> Answer<()> {
        self.known().want_space(vault);
        let (presence, now_ms) = (self.presence(), self.clock.monotonic_ms());
        let due = |state: &State| copies::due_in(state, &presence, vault, (self.now(state), now_ms));
        self.do_what_is_due(self.handle.read(due)).await
    }

    fn store_now(&self, vault: VaultId, name: &str) -> Answer<v1::Store> {
        self.handle.read(|state| {
            let number = resolve::store(state, vault, name)?;
            Ok(found(stores::message(state, vault, number), "store", name)?)
        })
    }
}

/// Resolves a store name, and rejects a vault's only store.
fn one_of_several(state: &State, vault: VaultId, name: &str) -> Answer<u16> {
    let store = resolve::store(state, vault, name)?;
    match state.stores().get(&vault).is_none_or(Stores::is_alone) {
        true => Err(Refused::held(
            format!("vault {} has only this store", convert::vault_name(state, vault)),
            "`tresor vault store add` adds another one",
        )),
        false => Ok(store),
    }
}

/// Checks that a job deletes the store's data, after a removal that requested it.
///
/// The leader may concurrently remove the same store, because another one replaces it. The log then drops the store, and no job deletes anything.
pub(super) fn check_deletion(state: &State, vault: VaultId, store: u16) -> Answer<()> {
    let task = StoreTask::Empty;
    let row = state.stores().get(&vault);
    let is_known = row.is_some_and(|row| row.stores.contains_key(&store));
    // Store numbers are never reused.
    let deletes = |job: &Job| job.spec.vault == vault && job.spec.work == Work::Store(StoreJob { store, task });
    if is_known || state.jobs().values().any(deletes) {
        return Ok(());
    }
    Err(Refused::held(
        "the store was taken out without its data at the same moment, so they stay there",
        "add it again, and then remove it with --delete-data",
    ))
}

/// Dry run: lists the points that the store's removal would give up.
fn try_removal(
    state: &State,
    message: &v1::RemoveStoreRequest,
    found: v1::RemoveStoreResponse,
) -> Answer<v1::RemoveStoreResponse> {
    let vault = resolve::vault(state, &message.vault)?;
    let store = one_of_several(state, vault, &message.store)?;
    state.check_removal(vault, store, message.lost)?;
    let points: Vec<PointId> = state.short_without(vault, store, message.lost).collect();
    Ok(v1::RemoveStoreResponse {
        given_up: points.len() as u64,
        points: some_named(state, &points).take(POINTS_NAMED).collect(),
        ..found
    })
}

fn some_named(state: &State, points: &[PointId]) -> impl Iterator<Item = v1::Point> {
    let rows = points.iter().filter_map(move |id| Some((*id, state.points().get(id)?)));
    rows.map(move |(id, point)| convert::point(state, id, point))
}

/// Resolves stores by URL, number or region. A region selects all of its stores that can take backups now.
fn stores_named(state: &State, vault: VaultId, row: &Stores, names: &[String]) -> Answer<Vec<u16>> {
    let is_claiming = is_claiming(state, vault);
    let can_lead = |(_, store): &(u16, &Store)| store.is_present() || is_claiming;
    let mut all = Vec::new();
    for name in names {
        let is_in = |(_, store): &(u16, &Store)| !name.is_empty() && store.region == *name;
        let mut in_region: Vec<(u16, &Store)> = row.taking().filter(is_in).collect();
        if in_region.is_empty() {
            all.push(resolve::store(state, vault, name)?);
            continue;
        }
        // If none can, keep them all, so that the later check reports why.
        if in_region.iter().any(can_lead) {
            in_region.retain(can_lead);
        }
        all.extend(in_region.iter().map(|(number, _)| *number));
    }
    let mut seen = std::collections::BTreeSet::new();
    all.retain(|number| seen.insert(*number));
    Ok(all)
}

/// Whether the vault is being claimed. Its points are then read from the named store, whatever the log knew about that store.
fn is_claiming(state: &State, vault: VaultId) -> bool {
    let row = state.vaults().get(&vault);
    row.is_some_and(|row| row.state == VaultState::Claiming)
}

/// Checks that backups could continue in the failover targets. The log checks only that they are in sync.
fn check_target(state: &State, presence: &Presence, vault: VaultId, (to, waits): (&[u16], bool)) -> Answer<()> {
    let Some(row) = state.stores().get(&vault).filter(|_| !is_claiming(state, vault)) else {
        return Ok(());
    };
    for store in to.iter().filter_map(|number| row.stores.get(number)) {
        let why = store.failing.as_ref().map(|failing| &failing.newest.failure.message);
        let why = why.map(|why| format!(": {}", shown(why))).unwrap_or_default();
        if store.away.is_some() {
            return Err(Refused::held(
                format!("store {} does not answer{why}", store.url),
                "wait until it does, or name another store; `tresor vault store list` says which ones answer",
            ));
        }
        if waits && copies::needs_person(store, presence) {
            return Err(Refused::held(
                format!("store {} cannot be filled now{why}", store.url),
                "repair that first, or do not wait until it has everything: --now",
            ));
        }
    }
    check_least(state, vault, |number, _| to.contains(&number))
}

/// Checks that the write quorum can be met if these stores are the synchronous ones. Otherwise no backup could commit.
fn check_least(state: &State, vault: VaultId, is_direct: impl Fn(u16, &Store) -> bool) -> Answer<()> {
    match state.stores().get(&vault) {
        Some(row) => check_written(row.least, row.written(is_direct)),
        None => Ok(()),
    }
}

fn check_written(least: u16, written: usize) -> Answer<()> {
    if usize::from(least) <= written {
        return Ok(());
    }
    Err(Refused::held(
        format!("backups would write to {written} of the stores, and would have to be in {least} to count"),
        "let them write to another store (`--role direct`), or accept fewer (`--least`): `tresor vault store set`",
    ))
}
