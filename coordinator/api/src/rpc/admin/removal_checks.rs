//! Checks stores before a request gives up a copy, or relies on one.
//!
//! ◆ Only a check that was queued for this very request counts. Its key is derived from the request's key, so a retry finds the same jobs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tresor_coordinator_leader::placement::has_worker;
use tresor_coordinator_state::command::{Command, CommandKind as Kind, StoreFinding, StoreTask, Work};
use tresor_coordinator_state::entry::{Actor, IdempotencyKey};
use tresor_coordinator_state::integrity::Risk;
use tresor_coordinator_state::rows::{Job, JobState};
use tresor_coordinator_state::work::StoreJob;
use tresor_coordinator_state::{BATCH_MAX, State};
use tresor_coordinator_view::convert;
use tresor_coordinator_view::error::found;
use tresor_proto::damage::Damage;
use tresor_vocabulary::ids::{JobId, PointId, VaultId};
use tresor_vocabulary::rule::{Rule, holds};

use super::stores::key_for;
use crate::rpc::caller::Caller;
use crate::rpc::context::{Services, changed, made_before};
use crate::rpc::refused::{Answer, Refused};

/// How many times, and at what interval, a call polls its checks. After that, the caller must retry.
const POLLS: u32 = 150;
const POLL_PAUSE: Duration = Duration::from_millis(20);
/// A check is cancelled if no worker can take it after this many milliseconds. The workers of a lost site never come back.
const NO_WORKER_MS: i64 = 60_000;

/// The finished check jobs, by store.
#[derive(Debug, Default)]
pub(super) struct StoreChecks {
    vault: Option<VaultId>,
    jobs: BTreeMap<u16, (JobId, Job)>,
}

impl Services {
    /// Records whether a request waives its read. Each request does that, so that no waiver outlives a failed command.
    pub(super) async fn set_waiver(&self, caller: &Caller, vault: VaultId, risk: Risk) -> Answer<()> {
        if self
            .handle
            .read(|state| state.has_damage_tables() && state.is_new_risk(vault, risk))
        {
            self.handle
                .change(caller.actor.clone(), None, Command::AcceptRisk { vault, risk })
                .await?;
        }
        Ok(())
    }

    /// Runs a check job on each store. Fails with [`Refused::Checking`] while a check is queued or running.
    pub(super) async fn check_stores(
        &self,
        caller: &Caller,
        key: &IdempotencyKey,
        vault: VaultId,
        stores: Vec<u16>,
        task: StoreTask,
    ) -> Answer<StoreChecks> {
        let mut queued = BTreeMap::new();
        for store in stores {
            let key = key_for(key, store);
            let earlier = self.handle.read(|state| {
                let is_ours = made_before(state, Kind::Enqueue, &key).is_some();
                state.open_store_job(vault, store, task).filter(|_| !is_ours)
            });
            if let Some(job) = earlier {
                // Cancel another request's check. By the time of the retry, it has ended or no worker has it.
                self.handle
                    .change_if_due(Actor::Cluster, Command::Cancel { job })
                    .await?;
                if self
                    .handle
                    .read(|state| state.open_store_job(vault, store, task).is_some())
                {
                    tokio::time::sleep(POLL_PAUSE * POLLS).await;
                    return Err(Refused::Checking);
                }
            }
            let made = self.enqueue(caller, key, None, 1, |_| {
                Ok((vault, Work::Store(StoreJob { store, task })))
            });
            queued.insert(store, changed!(Job, made.await?)?);
        }
        for job in queued.values().copied() {
            let is_stranded = self.handle.read(|state| {
                let row = state
                    .jobs()
                    .get(&job)
                    .filter(|row| matches!(row.state, JobState::Queued { .. }));
                let late = row.filter(|row| self.now(state).since(row.created) >= NO_WORKER_MS);
                late.is_some_and(|row| !has_worker(state, &self.known(), row, self.clock.monotonic_ms()))
            });
            if is_stranded {
                self.handle
                    .change_if_due(Actor::Cluster, Command::Cancel { job })
                    .await?;
            }
        }
        for _ in 0..POLLS {
            let jobs: Answer<BTreeMap<_, _>> = self.handle.read(|state| {
                let row = |id: &JobId| Ok::<_, Refused>((*id, found(state.jobs().get(id), "job", id)?.clone()));
                queued.iter().map(|(store, id)| Ok((*store, row(id)?))).collect()
            });
            let jobs: BTreeMap<u16, (JobId, Job)> = jobs?;
            if jobs.values().all(|(_, job)| job.state.is_final()) {
                let vault = Some(vault);
                return Ok(StoreChecks { vault, jobs });
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
        Err(Refused::Checking)
    }

    /// Marks incomplete stores as needing a resync, so that copy jobs fill them again.
    pub(super) async fn doubt_incomplete(&self, checked: &StoreChecks) -> Answer<()> {
        let incomplete = checked.jobs.iter().filter(|(_, (_, job))| job.findings > 0);
        for (store, (id, job)) in incomplete {
            let doubt = Command::DoubtStore {
                vault: job.spec.vault,
                store: *store,
                why: format!("job {id} found that it cannot restore all points"),
                damage: Damage::default(),
            };
            self.handle.change_if_due(Actor::Cluster, doubt).await?;
        }
        Ok(())
    }

    /// ◆ Marks points that no checked store can restore. This precedes the removal, because a retry after the removal checks nothing.
    pub(super) async fn note_damaged(&self, checked: &StoreChecks, damaged: &[PointId]) -> Answer<()> {
        let store = checked
            .jobs
            .keys()
            .copied()
            .find(|store| checked.has_ended_well(*store));
        let Some((vault, store)) = checked.vault.zip(store).filter(|_| !damaged.is_empty()) else {
            return Ok(());
        };
        for points in damaged.chunks(BATCH_MAX) {
            let harmed = points.to_vec();
            self.handle
                .change(Actor::Cluster, None, Command::ReportFindings { vault, harmed })
                .await?;
        }
        // A verify finds the lost packs, so that backups store their data again.
        let finding = StoreFinding::Suspicion(String::from("some points are complete in no remaining store"), None);
        self.handle
            .change_if_due(Actor::Cluster, Command::NoteStore { vault, store, finding })
            .await?;
        Ok(())
    }

    /// ◆ Refuses to remove a store that restores a point which the `remaining` stores cannot restore. Returns the points that no store restores.
    ///
    /// Their checks excuse a point that is marked as damaged. But the leaving store may have been unreachable when that mark was set.
    pub(super) async fn refuse_only_intact_copy(
        &self,
        caller: &Caller,
        key: &IdempotencyKey,
        remaining: &StoreChecks,
        leaving: u16,
    ) -> Answer<Vec<PointId>> {
        let Some(vault) = remaining.vault.filter(|_| !remaining.jobs.is_empty()) else {
            return Ok(Vec::new());
        };
        let url = self.handle.read(|state| {
            let store = state.stores().get(&vault)?.stores.get(&leaving)?;
            let has_damage = state.points_in(vault).harmed > 0 || state.has_lost_data(vault);
            (store.stays() && has_damage && holds(Rule::LastCopy)).then(|| store.url.clone())
        });
        let Some(url) = url else { return Ok(Vec::new()) };
        let needed = self.whole_nowhere(remaining, leaving)?;
        if needed.is_empty() {
            return Ok(needed);
        }
        let own = self
            .check_stores(caller, key, vault, vec![leaving], StoreTask::Check)
            .await?;
        let damaged_there = BTreeSet::from_iter(self.whole_nowhere(&own, leaving)?);
        let may_be_intact = |point: &&PointId| !own.has_ended_well(leaving) || !damaged_there.contains(point);
        match needed.iter().find(may_be_intact) {
            Some(point) => Err(Refused::held(
                format!("store {url} may have the last intact copy of point {point}, so nothing was changed"),
                "repair the other stores with `tresor vault verify --level all`, or say that the store is lost",
            )),
            None => Ok(needed),
        }
    }

    /// Points that the log would keep without store `lost`, although no checked store can restore them.
    pub(super) fn whole_nowhere(&self, checked: &StoreChecks, lost: u16) -> Answer<Vec<PointId>> {
        let mut harmed: BTreeMap<u16, BTreeSet<PointId>> = BTreeMap::new();
        for (store, (id, job)) in checked.jobs.iter().filter(|(store, _)| checked.has_ended_well(**store)) {
            let epoch = job.attempts.last().map(|attempt| attempt.epoch);
            let report = epoch.and_then(|epoch| self.known().report(*id, epoch));
            let Some(verify) = report.as_ref().and_then(|report| report.verify.as_ref()) else {
                return Err(Refused::held(
                    "the leader no longer has the result of the check",
                    "run the command again",
                ));
            };
            let points = verify.points_harmed.iter();
            harmed.insert(
                *store,
                points.filter_map(|point| PointId::from_slice(point).ok()).collect(),
            );
        }
        let Some(vault) = checked.vault else {
            return Ok(Vec::new());
        };
        Ok(self.handle.read(|state| {
            let counts = |store: u16| {
                state
                    .stores()
                    .get(&vault)
                    .and_then(|row| row.stores.get(&store))
                    .is_some_and(|row| row.counts())
            };
            let is_whole = |point: &PointId| {
                let mut stores = harmed.iter();
                stores.any(|(store, harmed)| {
                    !harmed.contains(point) && (!counts(*store) || state.restores(vault, *store, *point))
                })
            };
            let given_up: BTreeSet<PointId> = state.short_without(vault, lost, true).collect();
            let doubtful: BTreeSet<PointId> = harmed
                .values()
                .flatten()
                .copied()
                .chain(state.lacked_points(vault))
                .collect();
            let left = doubtful
                .into_iter()
                .filter(|point| state.points().contains(point) && !given_up.contains(point));
            left.filter(|point| !is_whole(point)).collect()
        }))
    }
}

impl StoreChecks {
    /// Whether the check could read the store, even if objects are missing.
    pub(super) fn has_ended_well(&self, store: u16) -> bool {
        self.jobs
            .get(&store)
            .is_some_and(|(_, job)| matches!(job.state, JobState::Done { .. }))
    }

    /// Whether the store has everything that the log expects.
    pub(super) fn has_passed(&self, store: u16) -> bool {
        self.has_ended_well(store) && self.jobs.get(&store).is_some_and(|(_, job)| job.findings == 0)
    }

    /// Whether there were checks, and none could read its store.
    pub(super) fn saw_nothing(&self) -> bool {
        !self.jobs.is_empty() && !self.jobs.keys().any(|store| self.has_ended_well(*store))
    }

    /// The error for the first store that failed its check.
    pub(super) fn refusal(&self, state: &State) -> Option<Refused> {
        let (store, (id, job)) = self.jobs.iter().find(|(store, _)| !self.has_passed(**store))?;
        let vault = convert::vault_name(state, job.spec.vault);
        let url = &state.stores().get(&job.spec.vault)?.stores.get(store)?.url;
        if self.has_ended_well(*store) {
            return Some(Refused::held(
                format!("store {url} cannot restore all points that it should have, so nothing was changed (job {id})"),
                format!(
                    "replication fills it again; repeat this when `tresor vault store list {vault}` calls it whole"
                ),
            ));
        }
        let failure = job.attempts.last().and_then(|attempt| attempt.failure.as_ref());
        let why = failure.map_or(
            "its job was cancelled, or no worker of this version reaches the store",
            |failure| &failure.message,
        );
        let hint = failure
            .map(|failure| failure.hint.as_str())
            .filter(|hint| !hint.is_empty());
        Some(Refused::held(
            format!("nothing was changed, because store {url} could not be checked: {why}"),
            hint.map_or_else(|| String::from("repeat this when that store answers"), str::to_owned),
        ))
    }
}
