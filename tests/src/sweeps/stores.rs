//! A vault in several stores: the stores, and the jobs that copy to one of them.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use tokio_util::task::AbortOnDropHandle;
use tresor_coordinator::state::State;
use tresor_coordinator::state::command::{
    Command, CopyProgress as LogCopied, FIRST_STORE, ObjectPlacement, Outcome, PackName, PackRun, PartUpload,
    StoreSpec, StoreTask, Work,
};
use tresor_coordinator::state::entry::Actor;
use tresor_coordinator::state::work::StoreJob;
use tresor_proto::damage::Damage;
use tresor_storage::backend::{
    AttemptPlacement as Where, Backend, Copies, Member, Memory, PackRun as Run, WriterOutput as Put,
};
use tresor_storage::batches::Divider;
use tresor_storage::ids::{ClusterId, PackId, PartId, Writer};
use tresor_storage::index::ChunkIndex;
use tresor_storage::vault::{Vault, VaultReader, names};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{ItemId, PointId, VaultId};
use tresor_worker::WorkerError;
use tresor_worker::agent::port::store::{CopyJobResult, LeaseBacklogRow, LeaseStoreState, StoreWork};
use tresor_worker::agent::port::sweep::ItemShare;
use tresor_worker::agent::port::{self, AdoptedPoint, LeaseVault, LoggedPoint};
use tresor_worker::backup::Steering;
use tresor_worker::control::ControlError;
use tresor_worker::copies::{CopyEngine, CopyPort, run_copy};
use tresor_worker::index::Relying;

use super::cluster::{Cluster, Lease, first_of};
use super::cycle::{logged, points_of};
use super::faults::Place;
use super::late::{Gate, LateStore};
use super::log::Refused;

/// Rows that a copy job hears of if nothing stops it.
pub const ALL_ROWS: usize = usize::MAX;

/// The store that has everything that is in one store alone.
pub(super) fn main_of(vault: &Vault) -> Arc<dyn Backend> {
    match vault.copies() {
        Some(copies) => Arc::clone(&copies.main().backend),
        None => Arc::clone(&vault.backend),
    }
}

/// An index for somebody who writes to the vault.
pub(super) fn relying(vault: &Vault, index: Arc<dyn ChunkIndex>) -> Arc<dyn ChunkIndex> {
    match vault.copies() {
        Some(copies) => Arc::new(Relying::new(index, Arc::clone(copies))),
        None => index,
    }
}

/// What the log hears at the end of a job that worked with the vault: in several stores also where its objects are.
pub(super) fn placed(vault: &Vault, outcome: Outcome) -> Outcome {
    let Some(copies) = vault.copies() else { return outcome };
    let placed = copies.placed();
    let part = |put: &Put| PartUpload {
        part: put.writer.part.0,
        packs: put.packs,
        segments: put.segments,
    };
    let run = |run: &Run| PackRun {
        first: pack_name(run.first),
        count: run.count,
    };
    Outcome::Placed {
        outcome: Box::new(outcome),
        placed: ObjectPlacement {
            whole_in: placed.whole_in.iter().copied().collect(),
            parts: placed.parts.iter().map(part).collect(),
            relies: placed.relies.iter().map(run).collect(),
        },
    }
}

fn pack_name(pack: PackId) -> PackName {
    PackName {
        cluster: pack.writer.cluster.0,
        session: pack.writer.session,
        part: pack.writer.part.0,
        pack: pack.seq,
    }
}

pub(super) fn pack_id(name: PackName) -> PackId {
    let writer = Writer::new(ClusterId(name.cluster), name.session, PartId(name.part));
    PackId::new(writer, name.pack)
}

/// The next rows that a store lacks after an entry, `max` at most.
fn owed(state: &State, target: (VaultId, u16), lease: Lease, after: u64, max: usize) -> Vec<LeaseBacklogRow> {
    let rows = state.owed_to_session(target, lease.session.session, after).take(max);
    let rows = rows.map(|(index, row)| {
        let part = |put: &PartUpload| Put {
            writer: Writer::new(ClusterId(row.cluster), row.session, PartId(put.part)),
            packs: put.packs,
            segments: put.segments,
        };
        let run = |run: &PackRun| Run {
            first: pack_id(run.first),
            count: run.count,
        };
        LeaseBacklogRow {
            index,
            points: row.points.iter().filter_map(|point| logged(state, *point)).collect(),
            placed: Where {
                whole_in: row.placed.whole_in.iter().copied().collect(),
                parts: row.placed.parts.iter().map(part).collect(),
                relies: row.placed.relies.iter().map(run).collect(),
            },
            is_list: row.is_list,
        }
    });
    rows.collect()
}

/// What the log hears of a copy.
fn said(copied: &CopyJobResult) -> LogCopied {
    LogCopied {
        done: copied.reached.done,
        level: copied.reached.level,
        passed: copied.reached.passed,
        swept: copied.reached.swept,
        is_compared: copied.is_compared,
        last: copied.last.map(pack_name),
        lost: copied.lost.clone(),
        harmed: copied.harmed.clone(),
        mended: copied.mended.clone(),
    }
}

impl Cluster {
    /// The vault as workers open it for one attempt. The first store may hear something late.
    pub(super) fn vault_for(&self, late: Option<&Arc<LateStore>>, known: &LeaseVault) -> Arc<Vault> {
        let (ground, vault) = (&self.ground, &self.ground.stage.vault);
        let backend = |number: u16| match late.filter(|_| number == FIRST_STORE) {
            Some(store) => Arc::clone(store) as Arc<dyn Backend>,
            None => ground.backend(number),
        };
        let first = vault.in_store(backend(FIRST_STORE));
        let Some(main) = known.stores.iter().find(|store| store.url == known.url) else {
            return Arc::new(first);
        };
        let staying = known
            .stores
            .iter()
            .filter(|store| store.standing != LeaseStoreState::Going);
        let members = staying.clone().map(|store| Member {
            number: store.number,
            backend: backend(store.number),
            writes: store.is_written(),
        });
        let written = staying.filter(|store| store.is_written());
        let anchor = written.max_by_key(|store| (store.has_parent, store.number == main.number, Reverse(store.number)));
        let copies = Copies::new(
            members.collect(),
            main.number,
            anchor.unwrap_or(main).number,
            Arc::default(),
        );
        Arc::new(first.in_copies(Arc::new(copies)))
    }

    /// Adds a store to the vault, and copies to it what there is. Returns its number.
    ///
    /// # Panics
    /// If the log refuses it, or the copy fails.
    pub async fn adds_store(self: &Arc<Self>, follows: bool) -> u16 {
        let count = self.ground.places.lock().unwrap().len();
        let spec = StoreSpec {
            url: format!("memory://copy-{count}"),
            region: String::new(),
            follows,
            replaces: None,
        };
        let vault = self.ground.stage.id();
        let store = self.log.makes(Command::AddStore { vault, spec }).unwrap();
        let store = u16::try_from(store).unwrap();
        let place = Place::new(Memory::new());
        self.ground.places.lock().unwrap().insert(store, place);
        self.copies_to(store).await.unwrap();
        store
    }

    /// A worker says that a store may lack something.
    ///
    /// # Errors
    /// If no other store is whole.
    pub fn hears_of_doubt(&self, store: u16, why: &str) -> Result<(), Refused> {
        let doubted = Command::DoubtStore {
            vault: self.ground.stage.id(),
            store,
            why: why.to_owned(),
            damage: Damage::default(),
        };
        self.log.asks(Actor::Worker(self.worker), doubted).map(drop)
    }

    /// Begins to copy to a store. The job waits before it asks what the store lacks. It hears of so many rows, and then the log does not answer any more.
    ///
    /// # Errors
    /// If the log gives no lease.
    pub fn begins_copy(self: &Arc<Self>, store: u16, rows: usize) -> Result<Copying, Refused> {
        let task = StoreTask::Copy;
        let lease = self.begins_job(Work::Store(StoreJob { store, task }))?;
        let received = self.received(lease);
        let port::Work::Store(StoreWork {
            task:
                port::store::StoreTask::Copy {
                    from,
                    keeps,
                    superseded,
                },
            ..
        }) = received.work
        else {
            panic!("the lease is for other work: {:?}", received.work);
        };
        let known = received.vault.lists.clone();
        let place = received.vault.stores.iter().find(|place| place.number == store);
        let gate = Arc::new(Gate::new(false));
        let engine = CopyEngine {
            vault: self.vault_for(None, &received.vault),
            store: place.unwrap().clone(),
            from,
            keeps,
            superseded,
            port: Arc::new(Port {
                cluster: Arc::clone(self),
                lease,
                store,
                rows: AtomicUsize::new(rows),
                divider: self.copy_divider(lease, store),
                gate: Arc::clone(&gate),
            }),
            claim: self.claim,
            keys: self.ground.stage.keys.clone(),
            session: lease.session,
            list: known.newest,
            damage: received.vault.damage,
            spill: std::env::temp_dir(),
        };
        let cluster = self.claim.cluster;
        let task = tokio::spawn(async move {
            known.check(&engine.vault, cluster, lease.session.session).await?;
            Box::pin(run_copy(&engine, Steering::default())).await
        });
        Ok(Copying {
            store,
            cluster: Arc::clone(self),
            lease,
            gate,
            task: AbortOnDropHandle::new(task),
        })
    }

    /// Brings a store what it lacks.
    ///
    /// # Errors
    /// As [`Copying::ends`], or if the log gives no lease.
    pub async fn copies_to(self: &Arc<Self>, store: u16) -> Result<(), String> {
        let copying = self.begins_copy(store, ALL_ROWS);
        copying.map_err(|refused| refused.why)?.ends().await
    }

    /// The log hears which points a copy job left out of its store, before it hears how far the store is.
    fn leaves_out(&self, lease: Lease, copied: &LogCopied) -> Result<(), Refused> {
        match self
            .log
            .read(|state| state.leaving_out((lease.job, lease.epoch), copied))
        {
            Some(command) => self.log.asks(Actor::Worker(self.worker), command).map(drop),
            None => Ok(()),
        }
    }

    /// Takes a store out of the vault, unless the leader or the log refuses that.
    ///
    /// # Errors
    /// Why.
    pub fn takes_out(&self, store: u16) -> Result<(), Refused> {
        let vault = self.ground.stage.id();
        let checked = self.log.read(|state| state.check_removal(vault, store, false));
        checked.map_err(|refusal| Refused {
            kind: refusal.kind(),
            why: refusal.to_string(),
        })?;
        let removes = Command::RemoveStore {
            vault,
            store,
            deletes: false,
            is_lost: false,
        };
        self.log.asks(Actor::Cluster, removes).map(drop)
    }

    /// The points that a store alone restores.
    pub async fn restored_by(&self, store: u16) -> BTreeSet<PointId> {
        let (ground, vault) = (&self.ground, &self.ground.stage.vault);
        let there = Arc::new(vault.in_store(Arc::new(ground.memory(store))));
        let reader = VaultReader::new(there, None).without_search();
        let (points, broken) = (self.points(), self.broken_for(&Arc::new(reader)).await);
        let whole = points.into_iter().filter(|point| !broken.contains_key(point));
        whole.collect()
    }

    /// Whether the log takes a store for whole, and nothing is owed to it.
    pub fn has_everything(&self, store: u16) -> bool {
        let vault = self.ground.stage.id();
        self.log.read(|state| {
            let row = state.stores().get(&vault).and_then(|row| row.stores.get(&store));
            row.is_some_and(|store| store.counts()) && state.lacks_from(vault, store).is_none()
        })
    }

    /// A point that counts and that no store shows.
    pub fn is_nowhere(&self) -> Option<PointId> {
        let places = self.ground.places.lock().unwrap();
        let names = places.values().flat_map(|place| place.memory.objects().into_keys());
        let shown = names.filter_map(|name| names::parse_point(&name).map(|(_, point)| point));
        let shown: BTreeSet<PointId> = shown.collect();
        self.points().into_iter().find(|point| !shown.contains(point))
    }

    /// What is wrong with a store, if all others burn now. ◆ It alone restores each point that it shows, and it shows each point that the log takes for whole there.
    ///
    /// Points that never counted are nobody's concern.
    pub async fn misses_in(&self, store: u16) -> Option<String> {
        let (ground, vault) = (&self.ground, &self.ground.stage.vault);
        let memory = ground.memory(store);
        let harmed = ground.harmed.lock().unwrap().clone();
        let (points, whole) = self.log.read(|state| {
            let counting = super::cluster::originals(state);
            let given_up = state.given_up().iter().map(|(point, _)| *point);
            let points: BTreeSet<PointId> = counting.clone().chain(given_up).collect();
            let whole = counting.filter(|point| state.restores(vault.id, store, *point));
            (points, whole.collect::<BTreeSet<PointId>>())
        });
        let names = memory.objects().into_keys();
        let shown = names.filter_map(|name| names::parse_point(&name));
        let shown = shown.filter(|(_, point)| points.contains(point) && !harmed.contains(point));
        let shown: BTreeMap<PointId, ItemId> = shown.map(|(item, point)| (point, item)).collect();
        let mut missing = whole.difference(&harmed).filter(|point| !shown.contains_key(*point));
        if let Some(point) = missing.next() {
            return Some(format!("store {store} does not show point {point}"));
        }
        let there = Arc::new(vault.in_store(Arc::new(memory)));
        let reader = Arc::new(VaultReader::new(there, None).without_search());
        for (point, item) in shown {
            if let Err(why) = ground.restores(&reader, item, point).await {
                return Some(format!(
                    "store {store} shows point {point}, and cannot restore it: {why}"
                ));
            }
        }
        None
    }

    /// The first point that readers do not restore who ask this store before the others, and why.
    pub async fn loses_from(&self, first: u16) -> Option<String> {
        let (ground, vault) = (&self.ground, &self.ground.stage.vault);
        let mut numbers: Vec<u16> = ground.places.lock().unwrap().keys().copied().collect();
        numbers.sort_by_key(|number| *number != first);
        let members = numbers.into_iter().map(|number| Member {
            number,
            backend: ground.backend(number),
            writes: false,
        });
        let copies = Copies::new(members.collect(), FIRST_STORE, FIRST_STORE, Arc::default());
        let vault = vault.in_store(ground.backend(first)).in_copies(Arc::new(copies));
        let reader = Arc::new(VaultReader::new(Arc::new(vault), None).without_search());
        first_of(self.broken_for(&reader).await)
    }
}

/// A job that copies to a store.
pub struct Copying {
    /// The store.
    pub store: u16,
    cluster: Arc<Cluster>,
    lease: Lease,
    gate: Arc<Gate>,
    task: AbortOnDropHandle<Result<CopyJobResult, WorkerError>>,
}

impl Copying {
    /// Waits until it is about to ask what the store lacks.
    pub async fn is_late(&self) {
        self.gate.is_reached().await;
    }

    /// It goes on. Waits for its end, and tells the log.
    ///
    /// # Errors
    /// Why it failed, or what the log says.
    ///
    /// # Panics
    /// If the worker panics.
    pub async fn ends(self) -> Result<(), String> {
        self.gate.open();
        let Self {
            cluster, lease, task, ..
        } = self;
        match task.await.unwrap() {
            Ok(copied) => {
                let copied = said(&copied);
                cluster.leaves_out(lease, &copied).map_err(|refused| refused.why)?;
                let outcome = Outcome::Copied {
                    counts: Counts::default(),
                    copied,
                };
                let told = cluster.ends(lease, outcome);
                told.map(|_| ()).map_err(|refused| refused.why)
            }
            Err(error) => Err(cluster.hears_of_failure(lease, &error)),
        }
    }
}

/// What a copy job asks its cluster.
struct Port {
    cluster: Arc<Cluster>,
    lease: Lease,
    store: u16,
    divider: Option<Divider>,
    /// Of so many rows it still hears.
    rows: AtomicUsize,
    /// Where it waits before it asks for rows.
    gate: Arc<Gate>,
}

impl Port {
    fn vault(&self) -> VaultId {
        self.cluster.ground.stage.id()
    }

    fn asks(&self, command: Command) -> Result<(), Refused> {
        let worker = Actor::Worker(self.cluster.worker);
        self.cluster.log.asks(worker, command).map(drop)
    }
}

#[async_trait]
impl CopyPort for Port {
    fn divider(&self) -> Option<Divider> {
        self.divider.clone()
    }

    async fn owed(&self, after: u64) -> Result<Vec<LeaseBacklogRow>, ControlError> {
        self.gate.pass().await;
        let max = self.rows.load(Ordering::Relaxed);
        if max == 0 {
            return Err(ControlError::Unanswered(String::from("no coordinator answers")));
        }
        let of = (self.vault(), self.store);
        let rows = self.cluster.log.read(|state| owed(state, of, self.lease, after, max));
        self.rows.store(max - rows.len(), Ordering::Relaxed);
        Ok(rows)
    }

    async fn points(&self, share: ItemShare) -> Result<Vec<LoggedPoint>, ControlError> {
        let log = &self.cluster.log;
        Ok(log.read(|state| points_of(state, share, Some(self.store))))
    }

    async fn counts(&self, point: PointId) -> Result<bool, ControlError> {
        Ok(self.cluster.log.read(|state| state.points().contains(&point)))
    }

    async fn report(&self, copied: &CopyJobResult) -> Result<(), ControlError> {
        let Lease { job, epoch, .. } = self.lease;
        let copied = said(copied);
        self.cluster.leaves_out(self.lease, &copied)?;
        Ok(self.asks(Command::NoteCopied { job, epoch, copied })?)
    }

    async fn adopt(&self, found: &[AdoptedPoint]) -> Result<u64, ControlError> {
        self.cluster.takes_in(self.lease, found)
    }

    async fn dropped(&self, points: &[PointId]) -> Result<(), ControlError> {
        self.cluster.ground.is_over(points.iter().copied());
        Ok(self.asks(Command::NoteDeleted {
            vault: self.vault(),
            store: self.store,
            points: points.to_vec(),
        })?)
    }

    async fn doubt(&self, why: &str) -> Result<bool, ControlError> {
        Ok(self.cluster.hears_of_doubt(self.store, why).is_ok())
    }
}
