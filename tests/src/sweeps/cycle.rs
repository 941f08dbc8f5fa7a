//! What a leader and its workers do to free space, a step at a time.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use futures::TryStreamExt as _;
use tokio_util::task::AbortOnDropHandle;
use tresor_coordinator::state::command::{
    AdoptedPoint as LogPoint, Command, CondemnedBatch, FIRST_STORE, Failure, FreedTotals, Outcome, PackListSummary,
    StoreFinding, SweepKind, SweepPart, SweepPartResult, SweepSpec, Work,
};
use tresor_coordinator::state::entry::Actor;
use tresor_coordinator::state::work::SweepJob;
use tresor_coordinator::state::{Reply, State};
use tresor_proto::damage::Damage;
use tresor_storage::backend::ListedObject;
use tresor_storage::catalogue::{CATALOGUES_KEPT, CatalogueId};
use tresor_storage::ids::ListId;
use tresor_storage::vault::{Vault, names};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::{ItemId, PointId, SessionId};
use tresor_worker::WorkerError;
use tresor_worker::agent::port::sweep::{ItemShare, SweepJobResult as Done};
use tresor_worker::agent::port::{self, AdoptedPoint, LoggedPoint};
use tresor_worker::backup::Steering;
use tresor_worker::control::ControlError;
use tresor_worker::control::catalogue::read_newest;
use tresor_worker::control::stores::check_claims;
use tresor_worker::sweep::{Evictor, SweepEngine, SweepPort, evict, run_part};

use super::cluster::{Cluster, EFFORT, Lease};
use super::late::{Gate, Late, LateStore};
use super::log::Refused;
use super::stores::{main_of, placed, relying};

/// A cycle whose steps are jobs of their own, so that something can happen between them. It moves nothing, and no other one follows it at once.
pub const STILL: SweepSpec = SweepSpec {
    kind: SweepKind::Daily,
    marks: 1,
    moves: 1,
    ripe: u64::MAX,
    young: 0,
    moves_max: 0,
    is_urgent: false,
    reuses_marks: false,
};

/// How often a part may fail. After a log fell back, the first try may meet objects that have its number.
pub const TRIES: u32 = 3;

/// What is to be done next.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Due {
    /// No cycle runs.
    Nothing,
    /// The cycle saw too little, and ends.
    Ends,
    /// Its list is to count.
    Counts,
    /// A copy job has to do something first.
    Waits,
    /// Workers do one of these.
    Parts(Vec<SweepPart>),
}

/// What a part does slowly.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Slow {
    /// Nothing.
    Nothing,
    /// It waits before it hands over points that it found.
    Finds,
    /// It waits before it puts the catalogue that names the list.
    Catalogue,
    /// Its store hears late that objects of this folder are to be deleted.
    Deletes(&'static str),
    /// It evicts packs, as in a full store, and is then interrupted.
    Evicts,
}

/// Points of some items, the newest of each first, and those that were given up. A store names only those of them that it may still show.
pub(super) fn points_of(state: &State, share: ItemShare, store: Option<u16>) -> Vec<LoggedPoint> {
    let is_of_share = |item: ItemId| {
        share.parts == 0 || u128::from_be_bytes(item.0) % u128::from(share.parts) == u128::from(share.number)
    };
    let items = state.items().iter().map(|(item, _)| *item);
    let points = items
        .filter(|item| is_of_share(*item) && state.copy_link(*item).is_none())
        .flat_map(|item| state.points_of(item));
    let points = points.filter_map(|point| logged(state, point));
    let given_up = state.given_up().iter().map(|(point, row)| {
        let mut requests = state.forgotten().iter();
        let request = requests.find(|(_, row)| row.points.contains(point));
        LoggedPoint {
            point: *point,
            item: row.item,
            manifest: [0; 32],
            hidden_at: None,
            given_up: Some(request.map_or(0, |(entry, _)| *entry)),
        }
    });
    let is_shown = |point: &LoggedPoint| store.is_none_or(|store| state.may_show(store, point.point));
    let given_up =
        given_up.filter(|point| is_of_share(point.item) && state.copy_link(point.item).is_none() && is_shown(point));
    points.chain(given_up).collect()
}

/// A point as workers hear of it.
pub(super) fn logged(state: &State, point: PointId) -> Option<LoggedPoint> {
    let row = state.points().get(&point)?;
    Some(LoggedPoint {
        point,
        item: row.item,
        manifest: row.manifest,
        hidden_at: row.hidden.map(|hidden| hidden.to_string()),
        given_up: None,
    })
}

/// What a worker says, for the log.
fn said(done: Done) -> SweepPartResult {
    let list = done.list.map(|said| PackListSummary {
        stored: said.numbers.stored,
        needed: said.numbers.needed,
        struck: said
            .numbers
            .struck
            .iter()
            .map(|struck| CondemnedBatch {
                at: struck.at,
                packs: struck.packs,
                bytes: struck.bytes,
            })
            .collect(),
        gone: said.numbers.gone,
        moved: said.bytes_moved,
        forgotten: said.numbers.forgotten,
        has_marks: said.has_marks,
    });
    let freed = done.freed.map(|freed| FreedTotals {
        packs: freed.packs,
        bytes: freed.bytes,
        points: freed.points,
        damage: freed.damage,
    });
    SweepPartResult {
        counts: done.counts,
        list,
        freed,
    }
}

#[async_trait]
impl Evictor for Cluster {
    async fn fence(&self, packs: &Damage) -> Result<(), ControlError> {
        let note = Command::NoteStore {
            vault: self.ground.stage.id(),
            store: FIRST_STORE,
            finding: StoreFinding::Evicting(packs.clone()),
        };
        self.log.asks(Actor::Worker(self.worker), note).unwrap();
        Ok(())
    }

    async fn freed(&self, _: u64) {}
}

impl Cluster {
    /// Its indexes hear of the newest list.
    pub async fn hears_of_list(&self) {
        for index in 0..self.indexes.len() {
            self.index_hears_of_list(index).await;
        }
    }

    /// One of its indexes hears of the newest list.
    ///
    /// # Panics
    /// If the list cannot be read, unless the log knows that the main store lacks it.
    pub async fn index_hears_of_list(&self, index: usize) {
        let known = self.vault_now();
        let Some(list) = known.lists.newest else { return };
        // A failover to a lagging store abandons the newest list, and nobody replicates it. A worker's index then keeps its older list.
        let is_abandoned = self.log.read(|state| state.keeps_all(self.ground.stage.id()));
        match list.read(&self.vault_for(None, &known)).await {
            Err(error) if error.is_missing() && list.counted != 0 && is_abandoned => {}
            read => self.indexes[index].go_by(Some(read.unwrap())),
        }
    }

    /// Whether workers write for this log. ◆ They do not if it is an older copy of itself: then the store has lists or catalogues that it does not know.
    ///
    /// # Errors
    /// Why they do not.
    pub async fn is_newest(&self) -> Result<(), String> {
        let (stage, cluster) = (&self.ground.stage, self.claim.cluster);
        let session = SessionId(self.log.number());
        let catalogues = stage.names(names::CATALOGUE);
        let catalogues = catalogues.iter().filter_map(|name| names::parse_catalogue(name));
        let later = catalogues
            .filter(|(of, index)| *of == cluster && *index > session.0)
            .count();
        if later > 0 {
            return Err(format!("{later} catalogues are newer"));
        }
        let lists = self.vault_now().lists;
        let checked = lists.check(&stage.vault, cluster, session).await;
        checked.map_err(|error| error.to_string())
    }

    /// What is to be done next in the cycle that runs.
    pub fn due(&self) -> Due {
        let vault = self.ground.stage.id();
        self.log.read(|state| {
            let row = state.sweeps().get(&vault);
            match row.and_then(|row| row.cycle.as_ref()) {
                None => Due::Nothing,
                Some(cycle) if cycle.is_void && !cycle.has_counted => Due::Ends,
                Some(cycle) if cycle.listed.is_some() && state.store_in_doubt(vault).is_some() => Due::Waits,
                Some(cycle) if cycle.listed.is_some() => Due::Counts,
                Some(cycle) if cycle.has_counted && state.main_lacks(vault) => Due::Waits,
                Some(_) => Due::Parts(row.map(|row| row.due()).unwrap_or_default()),
            }
        })
    }

    /// Begins a cycle. If it is to use the marks of the one before, it does so only if they still count.
    ///
    /// # Errors
    /// What the log says.
    pub fn begins_cycle(&self, spec: SweepSpec) -> Result<u64, Refused> {
        let vault = self.ground.stage.id();
        let has_marks = self
            .log
            .read(|state| state.sweeps().get(&vault).is_some_and(|row| row.marks.is_some()));
        let spec = SweepSpec {
            reuses_marks: spec.reuses_marks && has_marks,
            ..spec
        };
        self.log.makes(Command::BeginSweep { vault, spec })
    }

    /// Begins a part of the cycle that runs.
    ///
    /// # Errors
    /// If the log gives no lease.
    pub fn begins_part(self: &Arc<Self>, part: SweepPart, slow: Slow) -> Result<Part, Refused> {
        let begin = self.vault_now().lists.cycle;
        let lease = self.begins_job(Work::Sweep(SweepJob { begin, part }))?;
        let received = self.received(lease);
        let port::Work::Sweep(work) = received.work else {
            panic!("the lease is for other work: {:?}", received.work);
        };
        let lists = received.vault.lists.clone();

        let memory = self.ground.stage.memory.clone();
        let store = match slow {
            Slow::Deletes(folder) => Some(Arc::new(LateStore::new(memory, Late::Deletes(folder)))),
            Slow::Nothing | Slow::Finds | Slow::Catalogue | Slow::Evicts => None,
        };
        let vault = self.vault_for(store.as_ref(), &received.vault);
        let gate = Arc::new(Gate::new(false));
        let engine = SweepEngine {
            port: Arc::new(Port {
                cluster: Arc::clone(self),
                vault: Arc::clone(&vault),
                lease,
                is_deleting: part == SweepPart::Delete,
                slow,
                gate: Arc::clone(&gate),
            }),
            index: relying(&vault, Arc::clone(&self.indexes[0]) as _),
            vault: Arc::clone(&vault),
            claim: self.claim,
            session: lease.session,
            list: lists.newest,
            damage: received.vault.damage,
            spill: std::env::temp_dir(),
            effort: EFFORT,
        };
        let cluster = Arc::clone(self);
        let task = tokio::spawn(async move {
            let ours = cluster.claim.cluster;
            lists.check(&engine.vault, ours, lease.session.session).await?;
            cluster.looks_for_newest(&engine.vault).await?;
            if slow == Slow::Evicts {
                Box::pin(evict(&engine, &work, (&BTreeSet::new(), &Damage::default()), &*cluster)).await?;
                return Err(WorkerError::Interrupted);
            }
            Box::pin(run_part(&engine, &work, Steering::default())).await
        });
        Ok(Part {
            cluster: Arc::clone(self),
            vault,
            lease,
            gate,
            store,
            task: AbortOnDropHandle::new(task),
        })
    }

    /// Does the next step of the cycle that runs.
    ///
    /// # Errors
    /// Why a part failed.
    pub async fn does_next(self: &Arc<Self>) -> Result<(), String> {
        let vault = self.ground.stage.id();
        let begin = self.vault_now().lists.cycle;
        match self.due() {
            Due::Nothing | Due::Waits => {}
            Due::Ends => {
                let why = String::new();
                self.log.does(Command::EndSweep { vault, begin, why });
            }
            Due::Counts => {
                self.log.does(Command::CountList { vault, begin });
            }
            Due::Parts(parts) => {
                let part = self.begins_part(parts[0], Slow::Nothing);
                part.map_err(|refused| refused.why)?.ends().await?;
            }
        }
        Ok(())
    }

    /// Ends the cycle that runs, and those that follow it at once, unless they wait for a copy job.
    ///
    /// # Panics
    /// If a part fails again and again for another reason.
    pub async fn ends_cycle(self: &Arc<Self>) {
        let mut failures = 0;
        while !matches!(self.due(), Due::Nothing | Due::Waits) {
            let done = self.does_next().await;
            failures = if done.is_ok() || self.due() == Due::Ends {
                0
            } else {
                failures + 1
            };
            assert!(failures < TRIES, "{done:?}");
        }
    }

    /// Begins a cycle and ends it.
    ///
    /// # Panics
    /// If the log does not let it begin, or it fails.
    pub async fn frees_space(self: &Arc<Self>, spec: SweepSpec) {
        self.begins_cycle(spec).unwrap();
        self.ends_cycle().await;
    }

    /// Begins a cycle, and marks what the points need.
    ///
    /// # Panics
    /// As [`Self::frees_space`].
    pub async fn marks(self: &Arc<Self>, spec: SweepSpec) {
        self.begins_cycle(spec).unwrap();
        let is_marking = |part: &SweepPart| matches!(part, SweepPart::Names | SweepPart::Mark { .. });
        while let Due::Parts(parts) = self.due()
            && parts.iter().all(is_marking)
        {
            self.does_next().await.unwrap();
        }
    }

    /// Begins a cycle and does all of it but the last part. This only begins.
    ///
    /// # Panics
    /// As [`Self::frees_space`].
    pub async fn begins_to_delete(self: &Arc<Self>, slow: Slow) -> Part {
        self.begins_cycle(STILL).unwrap();
        while self.due() != Due::Parts(vec![SweepPart::Delete]) {
            self.does_next().await.unwrap();
        }
        self.begins_part(SweepPart::Delete, slow).unwrap()
    }

    /// Enters points that were found in the vault. Returns how many the log did not know.
    ///
    /// # Errors
    /// What the log says.
    ///
    /// # Panics
    /// If the log answers something else.
    pub fn adopts(&self, found: &[AdoptedPoint]) -> Result<u64, Refused> {
        let now = self.log.now();
        let points = found.iter().map(|found| LogPoint {
            point: found.point,
            item: found.item,
            item_name: found.item_name.clone(),
            time: found.time.parse().map_or(now, |time: jiff::Timestamp| time.into()),
            keep_until: None,
            manifest: found.manifest,
            consistency: found.consistency,
            hidden: found.hidden_at.as_ref().map(|_| now),
        });
        let command = Command::AdoptPoints {
            vault: self.ground.stage.id(),
            points: points.collect(),
        };
        match self.log.asks(Actor::Worker(self.worker), command)? {
            Reply::Changed(count) => Ok(count),
            other => panic!("changed nothing: {other:?}"),
        }
    }

    /// A worker hands points over that it has found. Those whose sessions are open commit them themselves.
    pub(super) fn takes_in(
        &self,
        Lease { job, epoch, session }: Lease,
        found: &[AdoptedPoint],
    ) -> Result<u64, ControlError> {
        let vault = self.ground.stage.id();
        let unknown = self.log.read(|state| {
            let running = state.jobs().get(&job).and_then(|job| job.running());
            running.filter(|attempt| attempt.epoch == epoch)?;
            // The points are in the store that was the main one then.
            if state.is_of_former_main(vault, session.session) {
                return None;
            }
            let may_commit = |found: &&AdoptedPoint| {
                let maker = found.session;
                maker.is_some_and(|session| state.may_commit(session, found.item))
            };
            let unknown = found.iter().filter(|found| !may_commit(found));
            Some(unknown.cloned().collect::<Vec<_>>())
        });
        let unknown = unknown.ok_or_else(|| Refused {
            kind: Kind::Fenced,
            why: String::from("the lease is over, or another store is the main one since"),
        })?;
        match unknown.is_empty() {
            true => Ok(0),
            false => Ok(self.adopts(&unknown)?),
        }
    }

    /// A worker has failed. Returns why.
    pub(super) fn hears_of_failure(&self, lease: Lease, error: &WorkerError) -> String {
        let failure = Failure {
            kind: error.kind(),
            message: error.to_string(),
            hint: String::new(),
        };
        let failed = Command::Fail {
            job: lease.job,
            epoch: lease.epoch,
            failure,
            retry_at: None,
        };
        // The log may have ended this attempt itself.
        let _ = self.log.asks(Actor::Worker(self.worker), failed);
        format!("{error:?}")
    }
}

/// A part of a cycle that a worker does.
pub struct Part {
    cluster: Arc<Cluster>,
    vault: Arc<Vault>,
    lease: Lease,
    gate: Arc<Gate>,
    store: Option<Arc<LateStore>>,
    task: AbortOnDropHandle<Result<Done, WorkerError>>,
}

impl Part {
    /// Waits until it is slow.
    pub async fn is_late(&self) {
        match &self.store {
            Some(store) => store.gate.is_reached().await,
            None => self.gate.is_reached().await,
        }
    }

    /// It goes on.
    pub fn arrives(&self) {
        self.gate.open();
        if let Some(store) = &self.store {
            store.gate.open();
        }
    }

    /// Its lease runs out. The worker does not hear of it yet.
    pub fn runs_out(&self) {
        self.cluster.runs_out(self.lease.job, self.lease.epoch);
    }

    /// Waits for its end, and tells the log.
    ///
    /// # Errors
    /// Why it failed, or what the log says.
    ///
    /// # Panics
    /// If the worker panics.
    pub async fn ends(self) -> Result<(), String> {
        let Self {
            cluster,
            vault,
            lease,
            task,
            ..
        } = self;
        match task.await.unwrap() {
            Ok(mut done) => {
                // The agent does the same, because earlier log versions refuse a deletion without totals.
                if cluster.due() == Due::Parts(vec![SweepPart::Delete]) && !cluster.log.read(State::has_damage_tables) {
                    done.freed.get_or_insert_default();
                }
                let told = cluster.ends(lease, placed(&vault, Outcome::Swept(said(done))));
                // A worker whose report is refused sends no more heartbeats, so its lease expires.
                let is_held = |state: &State| state.leases().any(|job| job == lease.job);
                if told.is_err() && cluster.log.read(is_held) {
                    cluster.runs_out(lease.job, lease.epoch);
                }
                told.map(|_| ()).map_err(|refused| refused.why)
            }
            Err(error) => Err(cluster.hears_of_failure(lease, &error)),
        }
    }
}

/// What a part asks its cluster.
struct Port {
    cluster: Arc<Cluster>,
    vault: Arc<Vault>,
    lease: Lease,
    is_deleting: bool,
    slow: Slow,
    /// Where it waits before it asks something.
    gate: Arc<Gate>,
}

impl Port {
    /// Waits here if it is slow at this.
    async fn is_slow(&self, at: Slow) {
        if self.slow == at {
            self.gate.pass().await;
        }
    }

    /// The newest ones of this cluster stay.
    async fn delete_old_catalogues(&self) -> Result<(), ControlError> {
        let main = main_of(&self.vault);
        let listed: Result<Vec<ListedObject>, _> = main.list(names::CATALOGUE).try_collect().await;
        let listed = listed.map_err(tresor_storage::Error::from)?;
        let is_ours = |name: &String| {
            let parsed = names::parse_catalogue(name);
            parsed.is_some_and(|(cluster, _)| cluster == self.cluster.claim.cluster)
        };
        let ours: Vec<String> = listed.into_iter().map(|listed| listed.name).filter(is_ours).collect();
        for name in &ours[..ours.len().saturating_sub(CATALOGUES_KEPT)] {
            let deleted = main.delete(name).await;
            deleted.map_err(tresor_storage::Error::from)?;
        }
        Ok(())
    }

    async fn is_named(&self, list: ListId) -> Result<bool, ControlError> {
        let main = self.vault.in_store(main_of(&self.vault));
        Ok(read_newest(&main).await?.catalogue.list == Some(list))
    }
}

#[async_trait]
impl SweepPort for Port {
    fn has_lagging_replica(&self) -> bool {
        self.cluster.log.read(|state| state.has_lagging_replica(self.vault.id))
    }

    fn move_sizes(&self) -> tresor_worker::sweep::MoveSizes {
        self.cluster.move_sizes()
    }

    async fn points(&self, share: ItemShare) -> Result<Vec<LoggedPoint>, ControlError> {
        let points = self.cluster.log.read(|state| {
            let row = state.stores().get(&self.vault.id);
            let main = row.map(|row| row.main).filter(|_| self.is_deleting);
            points_of(state, share, main)
        });
        Ok(points)
    }

    async fn adopt(&self, found: &[AdoptedPoint]) -> Result<u64, ControlError> {
        self.is_slow(Slow::Finds).await;
        self.cluster.takes_in(self.lease, found)
    }

    async fn put_catalogue(&self, list: ListId) -> Result<(), ControlError> {
        self.is_slow(Slow::Catalogue).await;
        if self.is_named(list).await? {
            return Ok(());
        }
        let id = CatalogueId {
            cluster: self.cluster.claim.cluster,
            index: self.lease.session.session.0,
        };
        let catalogue = self.cluster.catalogue(Some(list));
        let sealed = catalogue.seal(&self.vault.keyring, self.vault.id, id)?;
        let put = self.vault.backend.create(&id.object_name(), &[sealed]).await;
        put.map_err(tresor_storage::Error::from)?;
        self.delete_old_catalogues().await?;
        match self.is_named(list).await? {
            true => Ok(()),
            false => Err(ControlError::Unanswered(String::from("there is a newer catalogue"))),
        }
    }

    async fn dropped(&self, points: &[PointId]) -> Result<(), ControlError> {
        let (vault, points) = (self.vault.id, points.to_vec());
        let worker = Actor::Worker(self.cluster.worker);
        let command = match self.is_deleting {
            true => {
                self.cluster.ground.is_over(points.iter().copied());
                Command::DropGivenUp { vault, points }
            }
            // A backup deleted their manifests while they were handed over. Nobody was promised these points.
            false => Command::LosePoints { vault, points },
        };
        self.cluster.log.asks(worker, command)?;
        Ok(())
    }

    async fn check_claim(&self) -> Result<(), ControlError> {
        check_claims(&self.vault, self.cluster.claim).await
    }

    async fn doubt(&self, store: u16, why: &str) -> Result<(), ControlError> {
        Ok(self.cluster.hears_of_doubt(store, why)?)
    }
}
