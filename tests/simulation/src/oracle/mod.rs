//! Judges a story by restores. It hears what the cluster claims, but learns the truth only from the stores and the guests.
//!
//! 1. A kept point stays restorable, unless injected faults alone have destroyed it.
//! 2. A new point restores, unless it relies on damage that the product could not know.
//! 3. The cluster keeps showing the points that a hold or the retention keeps.
//! 4. A store that shows a point, or is said to have it, restores it alone, apart from injected damage.
//! 5. A safe item restores, once a full verify has followed the last fault, or a job has met the loss.
//! 6. A point that is said to be immutable restores from the versions that are locked for so long.

pub(crate) mod restore;
mod sink;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use tresor_proto::v1;
use tresor_storage::keys::Key;
use tresor_storage::vault::names;
use tresor_vocabulary::ids::PointId;

use crate::guests::{Guests, ITEMS};
use crate::verdict::{Failure, Promise};
use crate::world::store::{Contents, Damage, Stores};
use crate::world::system::{now_ms, wall};
use restore::{Reading, View};

pub(crate) const MAIN: &str = "main";
/// A backup may have begun this long before it wrote its manifest.
const BACKUP_MS: u64 = 600_000;
/// No host's clock is further behind.
const CLOCK_ERROR_MS: u64 = 3_600_000;
/// A catalogue may show the state of this long before it was written.
const CATALOGUE_JOB_MS: u64 = 60_000;

pub(crate) struct Oracle {
    pub(crate) guests: Guests,
    /// The vaults, as the story has set them up.
    pub(crate) vaults: BTreeMap<&'static str, Vault>,
    /// The vault in which each item is protected.
    pub(crate) homes: BTreeMap<&'static str, &'static str>,
    pub(crate) held: BTreeSet<PointId>,
    /// Since when damage was injected beside running jobs. A job may rightly delete a copy whose survivor it has just read.
    pub(crate) racing_since_ms: Option<u64>,
    /// Since when a store leaves with `--skip-read`. The damage that no job had met by then may cost points.
    pub(crate) read_waived_ms: Option<u64>,
    /// The store through which a new cluster has taken the main vault over.
    pub(crate) taken_over: Option<String>,
    stores: Stores,
    /// How many points of each item the retention keeps.
    kept: usize,
    points: BTreeMap<PointId, Point>,
}

pub(crate) struct Vault {
    pub(crate) urls: Vec<String>,
    pub(crate) kit: Key,
}

struct Point {
    vault: String,
    item: String,
    manifest: String,
    /// The time that the cluster shows. A copy in another vault has the same.
    time: String,
    /// When its manifest was written.
    made_ms: u64,
    /// The same for the original of a copy.
    taken_ms: u64,
    /// When the disk had this point's contents. Unknown for a branch point, and for a copy without a certain original.
    contents_ms: Option<u64>,
    /// The cluster has held it from the start, as it does when it saves an older point under a new id.
    is_branch: bool,
    /// The cluster shows it.
    is_listed: bool,
    /// The operator has removed it or moved its item away, or a take-over was allowed to miss it.
    is_removed: bool,
    state: State,
    /// The stores that have restored it alone.
    proven_in: BTreeSet<String>,
    /// By store: the last end of its lock that was checked.
    locked_until: BTreeMap<String, Timestamp>,
}

enum State {
    New,
    Restorable(Attempt),
    /// Injected faults have destroyed it, or it survives only by luck. A repair may make it restorable again.
    Excused(Attempt),
}

/// A strict restore. Another one has the same result, until one of its objects changes.
struct Attempt {
    objects: BTreeSet<String>,
    generation: u64,
}

impl Point {
    fn is_excused(&self) -> bool {
        matches!(self.state, State::Excused(_))
    }
}

impl Oracle {
    pub(crate) fn new(stores: &Stores, guests: Guests, kept: usize) -> Self {
        Self {
            guests,
            vaults: BTreeMap::new(),
            homes: ITEMS.into_iter().map(|item| (item, MAIN)).collect(),
            held: BTreeSet::new(),
            racing_since_ms: None,
            read_waived_ms: None,
            taken_over: None,
            stores: stores.clone(),
            kept,
            points: BTreeMap::new(),
        }
    }

    /// An item's points in the vault that protects it, the oldest first, without branch points.
    fn points_of(&self, item: &str) -> Vec<PointId> {
        let is_own = |point: &Point| point.item == item && point.vault == self.homes[item] && !point.is_branch;
        let mut own = Vec::from_iter(self.points.keys().copied().filter(|id| is_own(&self.points[id])));
        own.sort_by_key(|id| (self.points[id].taken_ms, self.points[id].made_ms));
        own
    }

    /// The points of all items that the cluster shows, the oldest first.
    pub(crate) fn listed(&self) -> Vec<PointId> {
        let mut listed = Vec::from_iter(ITEMS.into_iter().flat_map(|item| self.points_of(item)));
        listed.retain(|id| self.points[id].is_listed);
        listed.sort_by_key(|id| self.points[id].taken_ms);
        listed
    }

    /// Whether some point that the cluster shows for this item fails the strict restore.
    pub(crate) fn has_excused_point(&self, item: &str) -> bool {
        let mut points = self.points.values();
        points.any(|point| point.item == item && point.is_listed && point.is_excused())
    }

    pub(crate) fn note_removal(&mut self, id: PointId) {
        self.points.entry(id).and_modify(|point| point.is_removed = true);
    }

    /// Takes the cluster's list of its visible points.
    pub(crate) fn note_listing(&mut self, listed: &[v1::Point]) {
        self.points.values_mut().for_each(|point| point.is_listed = false);
        let written = self.stores.lock().manifests_ms.clone();
        let mut listed = Vec::from_iter(listed.iter().map(|shown| (shown.id.parse().unwrap(), shown)));
        // An original comes before its copies.
        listed.sort_by_key(|(id, _)| written.get(id));
        for (id, shown) in listed {
            if !self.points.contains_key(&id) {
                let made_ms = written.get(&id).copied().unwrap_or_else(now_ms);
                self.points.insert(id, self.new_point(id, shown, made_ms));
            }
            // A take-over rounds the times.
            let point = self.points.get_mut(&id).unwrap();
            (point.is_listed, point.time) = (true, shown.time.clone());
        }
    }

    fn new_point(&self, id: PointId, shown: &v1::Point, made_ms: u64) -> Point {
        let is_original =
            |other: &&Point| other.vault != shown.vault && other.item == shown.item_name && other.time == shown.time;
        let originals = Vec::from_iter(self.points.values().filter(is_original));
        let is_branch = originals
            .first()
            .map_or(!shown.held.is_empty(), |first| first.is_branch);
        // A copy may have no known original. Garbage collection adopts those of failed attempts, and rounds their times.
        let age_ms = wall().as_millisecond() - shown.time.parse::<Timestamp>().unwrap().as_millisecond();
        let shown_ms = now_ms().saturating_add_signed(-age_ms);
        let is_copy = shown_ms + CLOCK_ERROR_MS < made_ms || shown.vault != self.homes[&*shown.item_name];
        let own_ms = if is_copy { shown_ms.min(made_ms) } else { made_ms };
        let is_backup = !is_branch && !is_copy;
        let contents_ms = match originals[..] {
            [] => is_backup.then_some(made_ms),
            [original] => original.contents_ms,
            _ => None,
        };
        Point {
            vault: shown.vault.clone(),
            item: shown.item_name.clone(),
            manifest: names::point(shown.item.parse().unwrap(), id),
            time: shown.time.clone(),
            made_ms,
            taken_ms: originals.first().map_or(own_ms, |first| first.taken_ms),
            contents_ms,
            is_branch,
            is_listed: true,
            is_removed: false,
            state: State::New,
            proven_in: BTreeSet::new(),
            locked_until: BTreeMap::new(),
        }
    }

    /// Promise 3 for an item that now has another vault. Each held point must have its copy there, which inherits the hold.
    pub(crate) fn note_move(&mut self, item: &'static str, target: &'static str) -> Result<(), Failure> {
        let originals = self.points_of(item);
        self.homes.insert(item, target);
        let copies = self.points_of(item);
        // A point that is removed during the move takes its copy with it.
        for copy in &copies {
            let time = &self.points[copy].time;
            let twins = Vec::from_iter(
                originals
                    .iter()
                    .map(|id| &self.points[id])
                    .filter(|point| point.time == *time),
            );
            if !twins.is_empty() && twins.iter().all(|point| point.is_removed) && !self.points[copy].is_listed {
                self.note_removal(*copy);
            }
        }
        let mut left_out = None;
        for id in originals {
            let original = &self.points[&id];
            let is_copy = |copy: &&PointId| self.points[copy].is_listed && self.points[copy].time == original.time;
            match copies.iter().rfind(is_copy) {
                Some(copy) if self.held.contains(&id) => _ = self.held.insert(*copy),
                None if self.held.contains(&id) && !original.is_excused() => left_out = Some(id),
                _ => {}
            }
            if !self.held.contains(&id) {
                self.note_removal(id);
            }
        }
        match left_out {
            Some(id) => Err(Promise::KeptPointIsListed.broken(format!("the move has left out point {id}"))),
            None => Ok(()),
        }
    }

    /// The points that the story itself has a right to: those under a hold, and each item's newest ones.
    fn promised(&self) -> BTreeSet<PointId> {
        let mut promised = self.held.clone();
        for item in ITEMS {
            promised.extend(self.points_of(item).into_iter().rev().take(self.kept));
        }
        promised.retain(|id| !self.points[id].is_removed);
        promised
    }

    fn contents(&self, url: &str) -> Contents {
        self.stores.lock().bucket(url).contents.clone()
    }

    pub(crate) fn view(&self, vault: &str, reading: Reading) -> View {
        let Vault { urls, kit } = &self.vaults[vault];
        View::new(urls.iter().map(|url| self.contents(url)).collect(), kit, reading)
    }

    /// The outer error is a broken promise. The inner one says why the point does not restore.
    fn restore(&self, id: PointId, view: &View) -> Result<Result<(), String>, Failure> {
        let point = &self.points[&id];
        match view.restore(&point.manifest) {
            Ok(contents) => self.check_contents(id, &contents).map(Ok),
            Err(why) => Ok(Err(why)),
        }
    }

    pub(crate) fn check_contents(&self, id: PointId, contents: &[u8]) -> Result<(), Failure> {
        let point = &self.points[&id];
        match self.guests.had(&point.item, point.contents_ms, contents) {
            true => Ok(()),
            false => Err(Promise::RightBytes.broken(format!("point {id} restores other bytes than its disk had"))),
        }
    }

    /// Promises 1 and 2. A point that fails the strict restore gets a second one, in which it can fail only by the product's fault.
    fn check_restores(&mut self, is_after_fault: bool) -> Result<(), Failure> {
        let promised = self.promised();
        let kept = self.points.iter().filter(|(id, point)| {
            // A rollback may bring back a removed point, which a fault has destroyed meanwhile.
            let may_return = is_after_fault && matches!(point.state, State::Restorable(_));
            point.is_listed && !point.is_removed || promised.contains(id) || may_return
        });
        for id in Vec::from_iter(kept.map(|(id, _)| *id)) {
            let point = &self.points[&id];
            let excuse = match &point.state {
                State::Restorable(attempt) | State::Excused(attempt) if self.is_current(attempt) => continue,
                State::Restorable(_) => Some((self.excuse_for_loss(), Promise::KeptPointRestores)),
                State::Excused(_) => None,
                State::New => {
                    let at_ms = point.made_ms.saturating_sub(BACKUP_MS);
                    Some((Reading::WithoutUnnoticeableDamage { at_ms }, Promise::NewPointRestores))
                }
            };
            let view = self.view(&point.vault, Reading::Strict);
            let is_restored = self.restore(id, &view)?.is_ok();
            if let Some((reading, promise)) = excuse.filter(|_| !is_restored && !is_after_fault)
                && let Err(why) = self.restore(id, &self.view(&point.vault, reading))?
            {
                return Err(promise.broken(format!("point {id} of {} does not restore: {why}", point.item)));
            }
            let attempt = Attempt {
                objects: view.names_read(),
                generation: self.stores.lock().generation,
            };
            // A rollback may bring back objects that the product has deleted, and will delete again.
            let is_luck = point.is_excused() && (is_after_fault || !point.is_listed);
            self.points.get_mut(&id).unwrap().state = match is_restored && !is_luck {
                true => State::Restorable(attempt),
                false => State::Excused(attempt),
            };
        }
        Ok(())
    }

    fn is_current(&self, attempt: &Attempt) -> bool {
        let changed = &self.stores.lock().changed;
        let mut generations = attempt.objects.iter().filter_map(|name| changed.get(name));
        generations.all(|generation| *generation <= attempt.generation)
    }

    /// The reading in which a point must still restore, if it has restored strictly before.
    fn excuse_for_loss(&self) -> Reading {
        match (self.racing_since_ms, self.read_waived_ms) {
            (None, None) => Reading::Lenient,
            (Some(since_ms), None) => Reading::WithoutRecentDamage { since_ms },
            (None, Some(at_ms)) => Reading::WithoutUnknownDamage { at_ms },
            (Some(_), Some(_)) => Reading::WITHOUT_DAMAGE,
        }
    }

    /// Promises 1 and 2, for all that the product has done since the last check.
    pub(crate) fn check_points(&mut self) -> Result<(), Failure> {
        self.check_restores(false)
    }

    /// Excuses the points that a fault has just destroyed. No time may have passed since [`Self::check_points`].
    pub(crate) fn excuse_destroyed(&mut self) -> Result<(), Failure> {
        self.check_restores(true)
    }

    /// Has the next check restore all points, because the vault's stores have changed.
    pub(crate) fn forget_restores(&mut self) {
        let mut buckets = self.stores.lock();
        buckets.generation += 1;
        let generation = buckets.generation;
        buckets.changed.insert(names::HEADER.into(), generation);
    }

    /// Promise 3.
    pub(crate) fn check_listing(&self) -> Result<(), Failure> {
        let is_dropped = |id: &PointId| !self.points[id].is_listed && !self.points[id].is_excused();
        match self.promised().into_iter().find(is_dropped) {
            Some(id) => {
                let Point { item, time, .. } = &self.points[&id];
                Err(Promise::KeptPointIsListed.broken(format!("the cluster has dropped point {id} of {item}, {time}")))
            }
            None => Ok(()),
        }
    }

    /// Restores a point from one store, without the injected damage. Returns why that fails.
    fn restore_alone(&self, id: PointId, contents: Contents) -> Result<Option<String>, Failure> {
        let point = &self.points[&id];
        if point.is_excused() {
            return Ok(None);
        }
        let view = View::new(vec![contents], &self.vaults[&*point.vault].kit, Reading::WITHOUT_DAMAGE);
        Ok(self.restore(id, &view)?.err())
    }

    /// Promise 4, at the moments at which stores have got manifests.
    pub(crate) fn check_publications(&mut self) -> Result<(), Failure> {
        let publications = std::mem::take(&mut self.stores.lock().publications);
        for publication in publications {
            let (id, url, mut contents) = (publication.point, publication.url, publication.contents);
            if self.taken_over.as_ref() == Some(&url) {
                self.add_damaged_objects(&mut contents);
            }
            if self.vaults[MAIN].urls.len() > 1
                && self.points.get(&id).is_some_and(|point| point.is_listed)
                && let Some(why) = self.restore_alone(id, contents)?
            {
                return Err(Promise::ReplicaRestores.broken(format!("{url} has got point {id} too early: {why}")));
            }
        }
        Ok(())
    }

    /// Adds the objects that a store lacks, because injected faults have damaged all their copies.
    ///
    /// A take-over adopts a damaged point by giving its manifest to the main store. No job copies a damaged object.
    fn add_damaged_objects(&self, contents: &mut Contents) {
        let stores = Vec::from_iter(self.vaults[MAIN].urls.iter().map(|url| self.contents(url)));
        let is_intact =
            |store: &Contents, name: &str| store.objects.contains_key(name) && !store.damage.contains_key(name);
        for store in &stores {
            for (name, damage) in &store.damage {
                if let Some(object) = store.objects.get(name)
                    && !contents.objects.contains_key(name)
                    && !stores.iter().any(|other| is_intact(other, name))
                {
                    contents.objects.insert(name.clone(), object.clone());
                    contents.damage.insert(name.clone(), damage.clone());
                }
            }
        }
    }

    /// Promise 4, for a store that is said to have a point.
    pub(crate) fn check_replica(&mut self, id: PointId, url: &str) -> Result<(), Failure> {
        if self.points.get_mut(&id).unwrap().proven_in.insert(url.to_owned())
            && let Some(why) = self.restore_alone(id, self.contents(url))?
        {
            let evidence = format!("{url} is said to have point {id}, and lacks it: {why}");
            return Err(Promise::ReplicaRestores.broken(evidence));
        }
        Ok(())
    }

    /// Promise 6.
    pub(crate) fn check_lock(&mut self, id: PointId, url: &str, until: Timestamp) -> Result<(), Failure> {
        let checked = &mut self.points.get_mut(&id).unwrap().locked_until;
        if checked.insert(url.to_owned(), until) == Some(until) {
            return Ok(());
        }
        let objects = self.stores.lock().bucket(url).history.locked_until(until);
        match self.restore_alone(
            id,
            Contents {
                objects,
                ..self.contents(url)
            },
        )? {
            Some(why) => {
                let evidence = format!("{url} is said to lock point {id} until {until}, and does not: {why}");
                Err(Promise::LockedPointRestores.broken(evidence))
            }
            None => Ok(()),
        }
    }

    /// Promise 5, for the newest point of an item that is called safe.
    pub(crate) fn check_safe(&self, id: PointId, reading: Reading) -> Result<(), Failure> {
        let point = &self.points[&id];
        self.restore(id, &self.view(&point.vault, reading))?.map_err(|why| {
            Promise::SafeItemRestores.broken(format!("{} is called safe, and does not restore: {why}", point.item))
        })
    }

    /// A full verify has read the vault. So the product must know all older damage that harms a point.
    pub(crate) fn note_full_verify(&self, begun_ms: u64) {
        self.note_known(|damage| damage.injected_ms <= begun_ms);
    }

    /// No fault has disturbed a job since this time, and all have ended. So the product must know the damage that they have met.
    pub(crate) fn note_calm(&self, since_ms: u64) {
        self.note_known(|damage| damage.met_ms.is_some_and(|met_ms| met_ms >= since_ms));
    }

    /// Whether [`Self::note_calm`] would count further damage as known.
    pub(crate) fn has_newly_met_damage(&self, since_ms: u64) -> bool {
        let is_new =
            |damage: &Damage| damage.known_ms.is_none() && damage.met_ms.is_some_and(|met_ms| met_ms >= since_ms);
        let mut stores = self.vaults[MAIN].urls.iter().map(|url| self.contents(url));
        stores.any(|store| store.damage.values().any(is_new))
    }

    /// Nothing names a point that is newer than a store's catalogue. So a new cluster cannot miss it if that store denies it.
    pub(crate) fn excuse_uncatalogued(&mut self, url: &str) {
        let named_until_ms = self
            .stores
            .lock()
            .bucket(url)
            .catalogue_ms
            .saturating_sub(CATALOGUE_JOB_MS);
        for (id, point) in &mut self.points {
            point.is_removed |= point.made_ms > named_until_ms && !self.held.contains(id);
        }
    }

    /// A new cluster knows only the damage that has reached a catalogue.
    pub(crate) fn forget_damage_known_since(&self, since_ms: u64) {
        for bucket in self.stores.lock().by_url.values_mut() {
            for damage in bucket.contents.damage.values_mut() {
                damage.known_ms = damage.known_ms.filter(|known_ms| *known_ms < since_ms);
            }
        }
    }

    fn note_known(&self, is_known: impl Fn(&Damage) -> bool) {
        let mut buckets = self.stores.lock();
        for url in &self.vaults[MAIN].urls {
            let damage = buckets.bucket(url).contents.damage.values_mut();
            for damage in damage.filter(|damage| is_known(damage)) {
                damage.known_ms.get_or_insert_with(now_ms);
            }
        }
    }
}
