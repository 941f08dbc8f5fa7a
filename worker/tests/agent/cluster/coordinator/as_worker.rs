//! What the coordinator in this process answers to one worker.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use tresor_proto::damage::Damage;
use tresor_proto::v1::{self, ReportStoreRequest, RestorePlan, UnfinishedDisk};
use tresor_storage::catalogue::SoftDeletion;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{ItemId, JobId, MachineId, PointId, SessionId, WorkerId};
use tresor_vocabulary::values::{BarrierAction, BarrierStep};
use tresor_worker::agent::Failure;
use tresor_worker::agent::port::machine::DiscoveredVm;
use tresor_worker::agent::port::store::{CopyJobResult, LeaseBacklogRow};
use tresor_worker::agent::port::sweep::ItemShare;
use tresor_worker::agent::port::{
    AdoptedPoint, CallError, CatalogueContent, Completion, Coordinator, Facts, HeartbeatReply, IndexVaults, LeaseId,
    LeaseProgress, Life, LoggedPoint, Offer, PeerLease, Registered, StoreSpace, WatchStream, WatchUpdate, Work,
};
use tresor_worker::limits::{ShareGrants, ShareReport, WHOLE};

use super::{AsWorker, Terms, fenced, unanswered};

impl AsWorker {
    fn check_life(&self, life: Life) -> Result<(), CallError> {
        match self.fake.state().lives.get(&self.name) {
            Some(known) if *known == life => Ok(()),
            _ => Err(fenced("another process is this worker now")),
        }
    }

    fn store_of(&self, lease: LeaseId) -> Result<u16, CallError> {
        match self.fake.job(lease.job).work {
            Work::Store(work) => Ok(work.store),
            _ => Err(fenced("the lease is for no store")),
        }
    }

    /// The answer, or that it is lost on the way.
    fn answer<T>(heard: bool, result: Result<T, CallError>) -> Result<T, CallError> {
        if heard { result } else { Err(unanswered()) }
    }
}

#[async_trait]
impl Coordinator for AsWorker {
    async fn register(&self, life: Life, facts: &Facts) -> Result<Registered, CallError> {
        let heard = self.fake.hear("register")?;
        assert_eq!(facts.host, self.name);
        let mut state = self.fake.state();
        state.lives.insert(self.name.clone(), life);
        state.registered.push((self.name.clone(), life));
        // Earlier lives of the worker lose their leases.
        for job in state.jobs.values_mut() {
            if job
                .running
                .as_ref()
                .is_some_and(|(worker, other, _)| *worker == self.name && *other != life)
            {
                job.running = None;
                job.waits = true;
            }
        }
        let Terms { lease, beat } = self.fake.shared.terms;
        Self::answer(
            heard,
            Ok(Registered {
                name: self.name.clone(),
                lease,
                beat,
            }),
        )
    }

    async fn next_lease(&self, life: Life, free: u32, wait: Duration, _: bool) -> Result<Option<Offer>, CallError> {
        if free == 0 {
            // Here is no work that needs no permit.
            // Real time: a long poll. No test depends on its length.
            tokio::time::sleep(wait.min(Duration::from_millis(300))).await;
            return Ok(None);
        }
        let heard = self.fake.hear("next_lease")?;
        self.check_life(life)?;
        // Short, so that tests see a worker come back often.
        let begin = tokio::time::Instant::now();
        loop {
            if self.fake.state().is_away {
                return Err(unanswered());
            }
            let (is_drained, is_spoilt) = {
                let state = self.fake.state();
                (state.drained.contains(&self.name), state.spoilt)
            };
            let lease = match is_drained {
                true => None,
                false => self.fake.grant(&self.name, life),
            };
            if let Some(lease) = lease {
                let offer = match is_spoilt {
                    true => Offer::Unreadable {
                        id: lease.id,
                        failure: Failure::new(Kind::Unsupported, "of tomorrow", ""),
                    },
                    false => Offer::Lease(Box::new(lease)),
                };
                return Self::answer(heard, Ok(Some(offer)));
            }
            if begin.elapsed() >= wait.min(Duration::from_millis(300)) {
                return Ok(None);
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    async fn report_drill(&self, _: LeaseId, _: &tresor_proto::v1::DrillReport) -> Result<(), CallError> {
        Ok(())
    }

    async fn note_files(&self, _: LeaseId, _: &str, _: Vec<String>) -> Result<(), CallError> {
        Ok(())
    }

    async fn report_look(&self, _: Life, _: u64, _: Option<&Failure>, _: Option<RestorePlan>) -> Result<(), CallError> {
        Ok(())
    }

    async fn beat(
        &self,
        life: Life,
        leases: Vec<LeaseProgress>,
        shares: BTreeMap<String, ShareReport>,
        _: Vec<StoreSpace>,
        _: Vec<(JobId, PointId)>,
        unfinished: Vec<UnfinishedDisk>,
    ) -> Result<HeartbeatReply, CallError> {
        let heard = self.fake.hear("beat")?;
        self.check_life(life)?;
        let mut state = self.fake.state();
        state.unfinished.insert(life, unfinished);
        let told = self.fake.shared.limits.borrow().clone();
        let has_job = state.jobs.values().any(|job| {
            let running = job.running.as_ref();
            running.is_some_and(|(worker, ..)| *worker == self.name)
        });
        // Who has no job of the log under a limit, and says of nobody that works there, gets none of it.
        let share = |of: &String| {
            let works = has_job || shares.get(of).is_some_and(|said| said.uses > 0);
            if works { WHOLE } else { 0 }
        };
        let mut answer = HeartbeatReply {
            limits: ShareGrants {
                shares: told.rates.keys().map(|of| (of.clone(), share(of))).collect(),
                is_pending: false,
            },
            drained: state.drained.contains(&self.name),
            ..HeartbeatReply::default()
        };
        for progress in leases {
            let id = progress.id;
            let job = state.jobs.get(&id.job);
            let held = job.is_some_and(|job| job.running == Some((self.name.clone(), life, id.epoch)));
            if held {
                answer.held.push(id);
                if job.is_some_and(|job| job.cancel) {
                    answer.cancelled.push(id);
                }
            }
            state.progress.insert(id, progress);
        }
        Self::answer(heard, Ok(answer))
    }

    async fn complete(&self, completion: &Completion) -> Result<(), CallError> {
        let heard = self.fake.hear("complete")?;
        Self::answer(heard, self.fake.apply(completion))
    }

    async fn fail(&self, lease: LeaseId, failure: &Failure) -> Result<(), CallError> {
        let heard = self.fake.hear("fail")?;
        Self::answer(heard, self.fake.end(lease, failure))
    }

    async fn report_log(&self, lease: LeaseId, log: Vec<u8>) -> Result<(), CallError> {
        let heard = self.fake.hear("report_log")?;
        let log = tresor_proto::attempt_log::decode(&log).unwrap();
        self.fake.state().logs.push((lease, log));
        Self::answer(heard, Ok(()))
    }

    async fn catalogue(&self, _: LeaseId) -> Result<CatalogueContent, CallError> {
        let heard = self.fake.hear("catalogue")?;
        let state = self.fake.state();
        let hidden = state.points.values().filter_map(|(_, point)| {
            let removed_at = point.hidden_at.clone()?;
            Some((
                point.point,
                SoftDeletion {
                    item: point.item,
                    removed_at,
                },
            ))
        });
        Self::answer(
            heard,
            Ok(CatalogueContent {
                overflow: state.overflow.clone(),
                protections: Vec::new(),
                hidden: hidden.collect(),
                written_at: String::from("2026-01-01T00:00:00Z"),
                state: state.catalogue_state.clone(),
                held: std::collections::BTreeMap::new(),
                damage: self.fake.vault().damage.as_ref().clone(),
                undated: state.undated.clone(),
                list: state.list.map(|list| list.id),
                stores: Vec::new(),
                site_record: Default::default(),
                term: 0,
            }),
        )
    }

    async fn points(&self, _: LeaseId, only: Option<PointId>) -> Result<Vec<LoggedPoint>, CallError> {
        let heard = self.fake.hear("points")?;
        let state = self.fake.state();
        let points = state.points.values().map(|(_, point)| point.clone());
        let points = points.filter(|point| only.is_none_or(|only| only == point.point));
        Self::answer(heard, Ok(points.collect()))
    }

    async fn adopt_points(&self, lease: LeaseId, points: &[AdoptedPoint]) -> Result<u64, CallError> {
        let heard = self.fake.hear("adopt_points")?;
        let mut state = self.fake.state();
        let running = state.jobs.get(&lease.job).and_then(|job| job.running.clone());
        if running.map(|(_, _, epoch)| epoch) != Some(lease.epoch) {
            return Err(fenced("the lease is over"));
        }
        if !state.undated.is_empty() {
            state
                .dated
                .extend(points.iter().map(|point| (point.point, point.time.clone())));
            if points.is_empty() {
                state.undated.clear();
            }
            return Self::answer(heard, Ok(0));
        }
        let mut entered = 0;
        let open = |point: &&AdoptedPoint| {
            let mut running = state.jobs.values().filter_map(|job| job.running.as_ref());
            running.any(|(_, _, epoch)| point.session == Some(SessionId(epoch.0)))
        };
        let points: Vec<&AdoptedPoint> = points.iter().filter(|point| !open(point)).collect();
        for point in points {
            state.index += 1;
            let index = state.index;
            let logged = LoggedPoint {
                point: point.point,
                item: point.item,
                manifest: point.manifest,
                hidden_at: point.hidden_at.clone(),
                given_up: None,
            };
            if state.points.insert(point.point, (index, logged)).is_none() {
                state.adopted.push(point.clone());
                entered += 1;
            }
        }
        Self::answer(heard, Ok(entered))
    }

    async fn points_of(&self, lease: LeaseId, share: ItemShare) -> Result<Vec<LoggedPoint>, CallError> {
        let heard = self.fake.hear("points_of")?;
        let is_for_store = self.store_of(lease).is_ok();
        let state = self.fake.state();
        let dropped = state.owed.dropped.iter().filter(|_| is_for_store);
        // The newest come first.
        let mut points: Vec<&(u64, LoggedPoint)> = state.points.values().collect();
        points.sort_by_key(|(index, _)| std::cmp::Reverse(*index));
        let points = points.into_iter().map(|(_, point)| point);
        let points = points.chain(&state.given_up).chain(dropped);
        let points = points.filter(|point| u32::from(point.item.0[0]) % share.parts.max(1) == share.number);
        Self::answer(heard, Ok(points.cloned().collect()))
    }

    async fn drop_points(&self, lease: LeaseId, points: &[PointId]) -> Result<(), CallError> {
        let heard = self.fake.hear("drop_points")?;
        let is_for_store = self.store_of(lease).is_ok();
        let mut state = self.fake.state();
        if is_for_store {
            state.owed.dropped.retain(|point| !points.contains(&point.point));
            return Self::answer(heard, Ok(()));
        }
        let dropped = state.given_up.extract_if(.., |point| points.contains(&point.point));
        let dropped: Vec<LoggedPoint> = dropped.collect();
        state.owed.dropped.extend(dropped);
        state.points.retain(|point, _| !points.contains(point));
        Self::answer(heard, Ok(()))
    }

    async fn owed(&self, lease: LeaseId, after: u64) -> Result<Vec<LeaseBacklogRow>, CallError> {
        let heard = self.fake.hear("owed")?;
        let store = self.store_of(lease)?;
        let state = self.fake.state();
        let mut rows = state.owed.to(store, after);
        for row in &mut rows {
            // Nobody shows points that were given up since. Their packs are copied all the same.
            row.points.retain(|logged| state.points.contains_key(&logged.point));
        }
        Self::answer(heard, Ok(rows))
    }

    async fn report_copied(&self, lease: LeaseId, copied: &CopyJobResult) -> Result<(), CallError> {
        let heard = self.fake.hear("report_copied")?;
        self.fake.take_copied(self.store_of(lease)?, copied);
        Self::answer(heard, Ok(()))
    }

    async fn doubt_store(&self, _: LeaseId, store: u16, why: &str, damage: &Damage) -> Result<(), CallError> {
        let heard = self.fake.hear("doubt_store")?;
        self.fake.state().owed.doubt(store, why, damage);
        Self::answer(heard, Ok(()))
    }

    async fn report_store(&self, _: &ReportStoreRequest) -> Result<(), CallError> {
        Self::answer(self.fake.hear("report_store")?, Ok(()))
    }

    /// This cluster's workers keep an index each.
    async fn watch(&self, life: Life) -> Result<WatchStream, CallError> {
        self.check_life(life)?;
        let limits = self.fake.shared.limits.subscribe();
        Ok(Box::pin(futures::stream::unfold(
            (limits, true),
            |(mut limits, is_first)| async move {
                if !is_first {
                    limits.changed().await.ok()?;
                }
                let update = WatchUpdate {
                    limits: Some(limits.borrow_and_update().clone()),
                    ..WatchUpdate::default()
                };
                Some((Ok(update), (limits, false)))
            },
        )))
    }

    async fn lease_of(&self, life: Life, _: LeaseId, _: WorkerId) -> Result<PeerLease, CallError> {
        self.check_life(life)?;
        Err(fenced("nobody reads for another here"))
    }

    async fn index_vaults(&self, life: Life) -> Result<IndexVaults, CallError> {
        self.check_life(life)?;
        Ok(IndexVaults::default())
    }

    /// Nobody has any here.
    async fn renew_slots(&self, life: Life, _: u64) -> Result<(), CallError> {
        self.check_life(life)
    }

    async fn report_providers(&self, _: v1::ReportProvidersRequest) -> Result<v1::ReportProvidersResponse, CallError> {
        Ok(Default::default())
    }

    /// Every checkpoint is needed.
    async fn report_machines(
        &self,
        life: Life,
        _: &[DiscoveredVm],
        _: u64,
    ) -> Result<Vec<(MachineId, ItemId)>, CallError> {
        self.check_life(life)?;
        Ok(Vec::new())
    }

    /// No worker has others to wait for here.
    async fn gather(&self, life: Life, _: LeaseId, reached: BarrierStep) -> Result<Option<BarrierAction>, CallError> {
        self.check_life(life)?;
        Ok(Some(match reached {
            BarrierStep::Ready => BarrierAction::Hold,
            BarrierStep::Held => BarrierAction::Begin,
            BarrierStep::Begun => BarrierAction::Release,
            BarrierStep::Released => BarrierAction::Together,
            BarrierStep::Loose => BarrierAction::Alone,
        }))
    }
}
