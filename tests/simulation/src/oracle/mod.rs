//! Judges a story by restores. It hears what the cluster claims, but learns the truth only from the stores and the guests.
//!
//! 1. A kept point stays restorable, unless injected faults alone have destroyed it.
//! 2. A new point restores, unless it relies on damage that the product could not know.
//! 3. The cluster keeps showing the points that a hold or the retention keeps.
//! 4. A store that is said to have a point restores it alone, apart from injected damage.
//! 5. A safe item restores, once a full verify has followed the last fault, or a restore has met the loss.

pub(crate) mod restore;

use std::collections::{BTreeMap, BTreeSet};

use tresor_proto::v1;
use tresor_storage::keys::Key;
use tresor_storage::vault::names;
use tresor_vocabulary::ids::PointId;

use crate::guests::{Guests, ITEMS};
use crate::verdict::{Failure, Promise};
use crate::world::store::Stores;
use crate::world::system::now_ms;
use restore::{Reading, View};

pub(crate) const MAIN: &str = "main";
/// A backup may have begun this long before it wrote its manifest.
const BACKUP_MS: u64 = 600_000;

pub(crate) struct Oracle {
    pub(crate) guests: Guests,
    /// The vaults, as the story has set them up.
    pub(crate) vaults: BTreeMap<&'static str, Vault>,
    pub(crate) held: BTreeSet<PointId>,
    /// Since when damage was injected beside running jobs. A job may rightly delete a copy whose survivor it has just read.
    pub(crate) racing_since_ms: Option<u64>,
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
    made_ms: u64,
    /// When the disk had this point's contents. Unknown for a branch point, and for a backup copy without a recorded origin.
    contents_ms: Option<u64>,
    /// The cluster has held it from the start, as it does when it saves an older point under a new id.
    is_branch: bool,
    /// The cluster shows it.
    is_listed: bool,
    /// The operator has asked for its removal.
    is_removed: bool,
    state: State,
    /// The stores that have restored it alone.
    proven_in: BTreeSet<String>,
}

enum State {
    New,
    /// It has restored from these objects, in this generation of the stores.
    Restorable(BTreeSet<String>, u64),
    /// Injected faults have destroyed it, or it survives only by luck.
    Excused,
}

impl Oracle {
    pub(crate) fn new(stores: &Stores, guests: Guests, kept: usize) -> Self {
        Self {
            guests,
            vaults: BTreeMap::new(),
            held: BTreeSet::new(),
            racing_since_ms: None,
            stores: stores.clone(),
            kept,
            points: BTreeMap::new(),
        }
    }

    /// The points of the main vault that the cluster shows, the oldest first, without branch points.
    pub(crate) fn listed(&self) -> Vec<PointId> {
        let listed = self
            .points
            .iter()
            .filter(|(_, point)| point.is_listed && point.vault == MAIN && !point.is_branch);
        let by_age = BTreeSet::from_iter(listed.map(|(id, point)| (point.made_ms, *id)));
        by_age.into_iter().map(|(_, id)| id).collect()
    }

    pub(crate) fn note_removal(&mut self, id: PointId) {
        self.points.get_mut(&id).unwrap().is_removed = true;
    }

    /// Takes the cluster's list of its visible points.
    pub(crate) fn note_listing(&mut self, listed: &[v1::Point]) {
        self.points.values_mut().for_each(|point| point.is_listed = false);
        for shown in listed {
            let id: PointId = shown.id.parse().unwrap();
            let written_ms = |id: &PointId| self.stores.lock().manifests_ms.get(id).copied();
            let origin = if shown.vault == MAIN {
                Some(id)
            } else {
                shown.origin.parse().ok()
            };
            let is_branch = !shown.held.is_empty();
            let point = self.points.entry(id).or_insert_with(|| Point {
                vault: shown.vault.clone(),
                item: shown.item_name.clone(),
                manifest: names::point(shown.item.parse().unwrap(), id),
                made_ms: written_ms(&id).unwrap_or_else(now_ms),
                contents_ms: origin.as_ref().filter(|_| !is_branch).and_then(written_ms),
                is_branch,
                is_listed: true,
                is_removed: false,
                state: State::New,
                proven_in: BTreeSet::new(),
            });
            point.is_listed = true;
        }
    }

    /// The points that the story itself has a right to: those under a hold, and each item's newest ones.
    fn promised(&self) -> BTreeSet<PointId> {
        let mut promised = self.held.clone();
        for item in ITEMS {
            let of_item = self
                .points
                .iter()
                .filter(|(_, point)| point.vault == MAIN && point.item == item && !point.is_branch);
            let by_age = BTreeSet::from_iter(of_item.map(|(id, point)| (point.made_ms, *id)));
            promised.extend(by_age.into_iter().rev().take(self.kept).map(|(_, id)| id));
        }
        promised.retain(|id| !self.points[id].is_removed);
        promised
    }

    pub(crate) fn view(&self, vault: &str, reading: Reading) -> View {
        let Vault { urls, kit } = &self.vaults[vault];
        View::new(&self.stores, urls, kit, reading)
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
        let kept = self
            .points
            .iter()
            .filter(|(id, point)| point.is_listed && !point.is_removed || promised.contains(id));
        for id in Vec::from_iter(kept.map(|(id, _)| *id)) {
            let point = &self.points[&id];
            let (excuse, promise) = match &point.state {
                State::Excused => continue,
                State::Restorable(objects, generation) => {
                    let changed = &self.stores.lock().changed;
                    if objects
                        .iter()
                        .all(|name| changed.get(name).is_none_or(|changed| changed <= generation))
                    {
                        continue;
                    }
                    let racing = self
                        .racing_since_ms
                        .map(|since_ms| Reading::WithoutRecentDamage { since_ms });
                    (racing.unwrap_or(Reading::Lenient), Promise::KeptPointRestores)
                }
                State::New => {
                    let at_ms = point.made_ms.saturating_sub(BACKUP_MS);
                    (Reading::WithoutUnknownDamage { at_ms }, Promise::NewPointRestores)
                }
            };
            let view = self.view(&point.vault, Reading::Strict);
            let state = if self.restore(id, &view)?.is_ok() {
                State::Restorable(view.names_read(), self.stores.lock().generation)
            } else if !is_after_fault && let Err(why) = self.restore(id, &self.view(&point.vault, excuse))? {
                return Err(promise.broken(format!("point {id} of {} does not restore: {why}", point.item)));
            } else {
                State::Excused
            };
            self.points.get_mut(&id).unwrap().state = state;
        }
        Ok(())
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
        let is_dropped = |id: &PointId| !self.points[id].is_listed && !matches!(self.points[id].state, State::Excused);
        match self.promised().into_iter().find(is_dropped) {
            Some(id) => Err(Promise::KeptPointIsListed.broken(format!("the cluster has dropped point {id}"))),
            None => Ok(()),
        }
    }

    /// Promise 4.
    pub(crate) fn check_replica(&mut self, id: PointId, url: &str) -> Result<(), Failure> {
        let point = &self.points[&id];
        if point.proven_in.contains(url) || matches!(point.state, State::Excused) {
            return Ok(());
        }
        let reading = Reading::WithoutRecentDamage { since_ms: 0 };
        let view = View::new(&self.stores, &[url.to_owned()], &self.vaults[MAIN].kit, reading);
        if let Err(why) = self.restore(id, &view)? {
            return Err(
                Promise::ReplicaRestores.broken(format!("{url} is said to have point {id}, and lacks it: {why}"))
            );
        }
        self.points.get_mut(&id).unwrap().proven_in.insert(url.to_owned());
        Ok(())
    }

    /// Promise 5, for the newest point of an item that is called safe.
    pub(crate) fn check_safe(&self, id: PointId) -> Result<(), Failure> {
        let restored = self.restore(id, &self.view(MAIN, Reading::Lenient))?;
        let item = &self.points[&id].item;
        restored.map_err(|why| {
            Promise::SafeItemRestores.broken(format!("{item} is called safe, and does not restore: {why}"))
        })
    }

    /// A full verify has read the vault. So the product must know all older damage that harms a point.
    pub(crate) fn note_full_verify(&self, begun_ms: u64) {
        let mut buckets = self.stores.lock();
        for url in &self.vaults[MAIN].urls {
            let damage = buckets.bucket(url).damage.values_mut();
            for damage in damage.filter(|damage| damage.injected_ms <= begun_ms) {
                damage.known_ms.get_or_insert_with(now_ms);
            }
        }
    }
}
