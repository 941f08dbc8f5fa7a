//! What goes wrong in the stores of a vault, and how its cluster finds out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tresor_coordinator::rpc::agent::lease::list_name;
use tresor_coordinator::state::State;
use tresor_coordinator::state::command::{Outcome, StoreTask, VerifyOutcome, Work};
use tresor_coordinator::state::work::StoreJob;
use tresor_proto::damage::{Damage, FrameAt, Span};
use tresor_storage::backend::faulty::{CallKind, Fault, Faulty, Rule as When};
use tresor_storage::backend::{Backend, Memory};
use tresor_storage::ids::PackId;
use tresor_storage::pack::PackShape;
use tresor_storage::seal::FrameKind;
use tresor_storage::vault::{Vault, names};
use tresor_storage::verify::{self, Target};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::level::Level;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker::agent::port::LeaseVault;
use tresor_worker::agent::port::sweep::ItemShare;
use tresor_worker::control::ControlError;
use tresor_worker::control::lists::was_let_go;
use tresor_worker::control::stores::set_back;

use super::cluster::{Cluster, Ground};
use super::cycle::points_of;
use super::late::OldListing;

use crate::random::Random;

/// What goes wrong in a store for a while.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    /// It does not answer.
    Away,
    /// Each of its answers takes so long.
    Slow(Duration),
    /// It has no room for anything new.
    Full,
    /// It lets nobody put or delete anything.
    ReadOnly,
    /// Its listings of a folder leave the last name out.
    Omits(&'static str),
    /// Its reads in a folder answer that the object does not exist.
    Denies(&'static str),
    /// Its listings of a folder leave out what comes from now on.
    Old(&'static str),
    /// Nobody can list its packs.
    Unlisted,
    /// It does not answer those who read its packs.
    Unread,
}

impl Trouble {
    /// A store that has it.
    fn befalls(self, memory: &Memory) -> Arc<dyn Backend> {
        let rules = match self {
            Self::Away => vec![When::always(Fault::Unavailable)],
            Self::Slow(time) => vec![When::always(Fault::Slow(time))],
            Self::Full => vec![When::always(Fault::Full).on(CallKind::Put)],
            Self::ReadOnly => {
                let refuses = |on| When::always(Fault::Denied).on(on);
                vec![refuses(CallKind::Put), refuses(CallKind::Delete)]
            }
            Self::Omits(folder) => vec![When::always(Fault::Short).on(CallKind::List).below(folder)],
            Self::Denies(folder) => vec![When::always(Fault::NotFound).on(CallKind::Read).below(folder)],
            Self::Old(folder) => return Arc::new(OldListing::new(memory.clone(), folder)),
            Self::Unlisted => vec![When::always(Fault::Refused).on(CallKind::List).below(names::PACKS)],
            Self::Unread => vec![When::always(Fault::Unavailable).on(CallKind::Read).below(names::PACKS)],
        };
        let store = Faulty::new(memory.clone(), 0);
        Arc::new(rules.into_iter().fold(store, Faulty::rule))
    }
}

/// A store of the vault.
pub(super) struct Place {
    pub(super) memory: Memory,
    /// The same as workers reach it.
    backend: Arc<dyn Backend>,
}

impl Place {
    pub(super) fn new(memory: Memory) -> Self {
        let backend = Arc::new(memory.clone());
        Self { memory, backend }
    }
}

impl Ground {
    /// A store as workers reach it.
    pub(super) fn backend(&self, store: u16) -> Arc<dyn Backend> {
        Arc::clone(&self.places.lock().unwrap()[&store].backend)
    }

    pub(super) fn memory(&self, store: u16) -> Memory {
        self.places.lock().unwrap()[&store].memory.clone()
    }

    /// The objects of a store.
    pub fn objects(&self, store: u16) -> BTreeMap<String, Bytes> {
        self.memory(store).objects()
    }

    /// From now on something goes wrong in a store. Nobody tells the log.
    pub fn suffers(&self, store: u16, trouble: Trouble) {
        let memory = self.memory(store);
        let backend = trouble.befalls(&memory);
        self.places.lock().unwrap().insert(store, Place { memory, backend });
    }

    /// Nothing goes wrong in a store any more.
    pub fn recovers(&self, store: u16) {
        let place = Place::new(self.memory(store));
        self.places.lock().unwrap().insert(store, place);
    }

    /// A store does not answer any more, or answers again. Nobody tells the log.
    pub fn is_away(&self, store: u16, is_away: bool) {
        match is_away {
            true => self.suffers(store, Trouble::Away),
            false => self.recovers(store),
        }
    }

    /// Somebody puts back what a store had earlier. If that was nothing, all of it is deleted.
    ///
    /// # Panics
    /// If no object can have such a name.
    pub async fn is_set_back(&self, store: u16, objects: BTreeMap<String, Bytes>) {
        let memory = self.memory(store);
        for name in memory.objects().keys().filter(|name| !objects.contains_key(*name)) {
            memory.delete(name).await.unwrap();
        }
        for (name, bytes) in objects {
            memory.replace(&name, bytes);
        }
    }

    /// A store loses an object that it has acknowledged.
    ///
    /// # Panics
    /// If no object can have such a name.
    pub async fn loses_object(&self, store: u16, name: &str) {
        self.memory(store).delete(name).await.unwrap();
    }

    /// A bit flips in a pack of a store.
    ///
    /// # Panics
    /// If that pack is not whole.
    pub fn flips_bit(&self, store: u16, pack: PackId, random: &mut Random) {
        let (memory, name) = (self.memory(store), names::pack(pack));
        let mut bytes = memory.objects()[&name].to_vec();
        let shape = PackShape::check(self.stage.vault.id, pack, &bytes).unwrap();
        let frames = shape.frames.iter().filter(|(_, frame)| frame.kind != FrameKind::Footer);
        let ends: Vec<usize> = frames
            .map(|(offset, frame)| *offset as usize + frame.length())
            .collect();
        bytes[random.pick(&ends) - 1] ^= 1;
        memory.replace(&name, bytes);
    }
}

/// The newest pack that each store has by the log.
fn newest_packs(known: &LeaseVault) -> Vec<(u16, PackId)> {
    let newest = known
        .stores
        .iter()
        .filter_map(|store| Some((store.number, store.last?)));
    newest.collect()
}

/// Where a verify has found damage.
pub(super) fn damage_of(marks: &verify::Marks) -> Damage {
    let spans = marks.damage.iter().map(|(pack, frame)| {
        let at = FrameAt {
            cluster: pack.writer.cluster.0,
            session: pack.writer.session.0,
            part: pack.writer.part.0,
            pack: pack.seq,
            offset: frame.unwrap_or(0),
        };
        match frame {
            Some(_) => Span::of_frame(at),
            None => Span::of_packs(at, at),
        }
    });
    spans.collect()
}

impl Cluster {
    /// ◆ Looks in each store for the newest pack that it has by the log, as whoever writes does first. If somebody has set a store back, the log has it compared.
    ///
    /// # Errors
    /// Then. The next attempt writes to the others.
    pub(super) async fn looks_for_newest(&self, vault: &Vault) -> Result<(), ControlError> {
        let Some(copies) = vault.copies().filter(|_| holds(Rule::Newest)) else {
            return Ok(());
        };
        let known = self.vault_now();
        let (newest, list) = (newest_packs(&known), known.lists.newest);
        for (store, pack) in set_back(copies, &newest).await {
            let error = ControlError::SetBack { store, pack };
            let there = vault.in_store(self.ground.backend(store));
            let is_gone = was_let_go(vault, &there, list, pack).await?;
            if !is_gone && self.hears_of_doubt(store, &error.to_string()).is_ok() {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Whether the next job that works with a store finds out if it has only these objects: the newest pack is not among them.
    ///
    /// # Panics
    /// If the newest list of packs cannot be read.
    pub async fn would_notice(&self, store: u16, objects: &BTreeMap<String, Bytes>) -> bool {
        let known = self.vault_now();
        let vault = self.vault_for(None, &known);
        // A copy job hears of no list that does not count yet.
        let counts = |state: &State| state.sweeps().get(&vault.id)?.list.as_ref().map(list_name);
        let list = self.log.read(counts);
        let (newest, list) = (newest_packs(&known), self.vault_with(list).lists.newest);
        let Some((_, pack)) = newest.into_iter().find(|(number, _)| *number == store) else {
            return false;
        };
        let there = vault.in_store(self.ground.backend(store));
        !objects.contains_key(&names::pack(pack)) && !was_let_go(&vault, &there, list, pack).await.unwrap()
    }

    /// Whether the log takes a store for whole, and knows of no damage there.
    pub fn is_sound(&self, store: u16) -> bool {
        let vault = self.ground.stage.id();
        self.log.read(|state| {
            let row = state.stores().get(&vault).and_then(|row| row.stores.get(&store));
            row.is_some_and(|store| store.counts() && store.damage.is_empty())
        })
    }

    /// Whether the log takes another store for whole, and knows of no absence.
    pub fn has_another(&self, store: u16) -> bool {
        let vault = self.ground.stage.id();
        self.log.read(|state| {
            let row = state.stores().get(&vault);
            row.is_some_and(|row| row.others(store).any(|(_, other)| other.is_present()))
        })
    }

    /// A worker reads every byte of a store. Returns how much is wrong there. Copy jobs mend it.
    ///
    /// # Errors
    /// If the store cannot be read, or what the log says.
    pub async fn verifies_store(&self, store: u16) -> Result<usize, String> {
        let (id, level) = (self.ground.stage.id(), Level::Checks);
        let task = StoreTask::Verify(level);
        let lease = self.begins_job(Work::Store(StoreJob { store, task }));
        let lease = lease.map_err(|refused| refused.why)?;
        let options = self.log.read(|state| {
            let points = points_of(state, ItemShare::default(), None).into_iter();
            let whole = points.filter(|logged| state.is_whole_in(id, store, logged.point));
            let whole = whole.filter(|logged| logged.given_up.is_none());
            let (expected, manifests) = whole
                .map(|logged| ((logged.item, logged.point), (logged.point, logged.manifest)))
                .unzip();
            verify::Options {
                expected,
                manifests,
                is_copy: state.stores().get(&id).is_some_and(|row| row.main != store),
                ..verify::Options::default()
            }
        });
        let there = self.ground.stage.vault.in_store(self.ground.backend(store));
        // As in the worker. Only this check finds a pack that has vanished with its index segment.
        let target = Target::opened(Arc::new(there), None).with_root_check();
        let progress = verify::Progress::default();
        let report = match Box::pin(verify::run(&target, level, &options, &progress)).await {
            Ok(report) => report,
            Err(error) => return Err(self.hears_of_failure(lease, &error.into())),
        };
        let wrong = report.findings.iter().filter(|finding| finding.kind.is_damage());
        let wrong: Vec<&str> = wrong.map(|finding| finding.object.as_str()).collect();
        if wrong.iter().any(|name| names::parse_pack(name).is_none()) {
            // If no other store is whole, there is nothing to compare with.
            let _ = self.hears_of_doubt(store, "a verify misses more there than packs");
        }
        let found = VerifyOutcome {
            counts: Counts::default(),
            harmed: report.harmed().into_iter().collect(),
            findings: wrong.len() as u64,
            is_all: false,
            damage: damage_of(&report.marks),
            damage_is_all: false,
        };
        let told = self.ends(lease, Outcome::Examined(found));
        told.map(|_| wrong.len()).map_err(|refused| refused.why)
    }
}
