//! Stores are taken out of a vault in which something is damaged. What any of them restores alone, another one restores after that.
//!
//! Nobody copies a pack with a damaged frame. So a store may restore points for which the others lack something.

use std::collections::BTreeSet;
use std::sync::Arc;

use tresor_coordinator::state::command::FIRST_STORE;
use tresor_storage::ids::PackId;
use tresor_storage::vault::names;
use tresor_tests::disk::Disk;
use tresor_tests::random::{Random, Replay, seeds, seeds_are_fixed};
use tresor_tests::sweeps::{Cluster, How};
use tresor_vocabulary::ids::{ItemId, PointId};

use super::stores::fill;
use super::{disk, run, write_somewhere};

const SEEDS: u64 = 10;
const STEPS: u64 = 40;
const DISKS: u64 = 2;
const STORES_MAX: usize = 3;

/// Flips a bit at the end of a pack. Nobody copies it then, and restores need only its frames.
fn flip_end(cluster: &Cluster, pack: PackId) {
    let (memory, name) = (&cluster.ground.stage.memory, names::pack(pack));
    let mut bytes = memory.objects()[&name].to_vec();
    *bytes.last_mut().unwrap() ^= 1;
    memory.replace(&name, bytes);
}

#[test]
fn a_store_stays_until_another_one_has_what_only_it_restores() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let follower = cluster.adds_store(true).await;
        let point = cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        let packs: Vec<PackId> = cluster.ground.stage.packs().into_keys().collect();
        packs.iter().for_each(|pack| flip_end(&cluster, *pack));
        fill(&cluster, follower).await;
        let all = BTreeSet::from([point]);
        assert_eq!(cluster.restored_by(FIRST_STORE).await, all);
        assert_eq!(cluster.restored_by(follower).await, BTreeSet::new());
        cluster.takes_out(FIRST_STORE).unwrap_err();

        // By now the packs can be read.
        packs.iter().for_each(|pack| flip_end(&cluster, *pack));
        cluster.hears_of_doubt(follower, "somebody says so").unwrap();
        fill(&cluster, follower).await;
        assert_eq!(cluster.restored_by(follower).await, all);
        cluster.takes_out(FIRST_STORE).unwrap();
    }));
}

struct World {
    random: Random,
    cluster: Arc<Cluster>,
    disks: Vec<(ItemId, Disk)>,
    stores: Vec<u16>,
    /// Packs in which a bit has flipped.
    harmed: BTreeSet<PackId>,
    taken_out: u64,
    history: Vec<String>,
}

impl World {
    async fn new(seed: u64) -> Self {
        let (mut random, cluster) = (Random::seeded(seed), Cluster::new().await);
        let disks = (0..DISKS).map(|_| {
            let size = 1 + random.below(300 << 10) as usize;
            (cluster.protects(), Disk::random(&mut random, size))
        });
        let disks = disks.collect();
        let mut world = Self {
            random,
            cluster,
            disks,
            stores: vec![FIRST_STORE],
            harmed: BTreeSet::new(),
            taken_out: 0,
            history: Vec::new(),
        };
        world.add().await;
        world
    }

    fn says(&mut self, what: impl Into<String>) {
        self.history.push(what.into());
    }

    async fn step(&mut self) {
        match self.random.below(20) {
            0..=3 => {
                let at = write_somewhere(&mut self.random, &mut self.disks);
                self.says(format!("write to disk {at}"));
            }
            4..=9 => self.back_up().await,
            10..=13 => self.copy().await,
            14..=15 => self.harm(),
            16 => self.doubt(),
            17 => self.add().await,
            _ => self.take_out().await,
        }
    }

    fn some_store(&mut self) -> u16 {
        *self.random.pick(&self.stores)
    }

    async fn back_up(&mut self) {
        let at = self.random.below(DISKS) as usize;
        let (item, disk) = &self.disks[at];
        // Perhaps no store takes backups now.
        let Ok(backup) = self.cluster.begins(*item, disk, How::default()).await else {
            return;
        };
        let (point, ended) = (backup.point, backup.goes_on().await);
        self.says(format!("back disk {at} up, point {point}: {ended:?}"));
    }

    async fn copy(&mut self) {
        let store = self.some_store();
        let copied = self.cluster.copies_to(store).await;
        self.says(format!("copy to store {store}: {copied:?}"));
    }

    /// A bit flips in a pack that no other store has.
    fn harm(&mut self) {
        let store = self.some_store();
        let objects = |store: u16| self.cluster.ground.objects(store).into_keys();
        let others = self.stores.iter().filter(|other| **other != store);
        let elsewhere: BTreeSet<String> = others.flat_map(|other| objects(*other)).collect();
        let packs = objects(store).filter(|name| !elsewhere.contains(name));
        let packs = packs.filter_map(|name| names::parse_pack(&name));
        let packs: Vec<PackId> = packs.filter(|pack| !self.harmed.contains(pack)).collect();
        if packs.is_empty() {
            return;
        }
        let pack = *self.random.pick(&packs);
        self.cluster.ground.flips_bit(store, pack, &mut self.random);
        self.harmed.insert(pack);
        self.says(format!("harm to pack {pack}, which only store {store} has"));
    }

    fn doubt(&mut self) {
        let store = self.some_store();
        let doubted = self.cluster.hears_of_doubt(store, "somebody says so");
        self.says(format!("store {store} is doubted: {doubted:?}"));
    }

    async fn add(&mut self) {
        if self.stores.len() < STORES_MAX {
            let follows = self.random.one_in(2);
            let store = self.cluster.adds_store(follows).await;
            self.stores.push(store);
            self.says(format!("store {store} is added"));
        }
    }

    async fn take_out(&mut self) {
        let (store, before) = (self.some_store(), self.restored().await);
        let taken_out = self.cluster.takes_out(store);
        self.says(format!("take store {store} out: {taken_out:?}"));
        if taken_out.is_ok() {
            self.taken_out += 1;
            self.stores.retain(|other| *other != store);
            let lost = &before - &self.restored().await;
            assert!(lost.is_empty(), "only store {store} restored {lost:?}");
        }
    }

    /// Points that some store restores alone.
    async fn restored(&self) -> BTreeSet<PointId> {
        let mut all = BTreeSet::new();
        for store in &self.stores {
            all.extend(self.cluster.restored_by(*store).await);
        }
        all
    }
}

impl Drop for World {
    fn drop(&mut self) {
        if std::thread::panicking() {
            #[expect(clippy::print_stderr, reason = "for whoever reads the failed test")]
            {
                eprintln!("after {:#?}", self.history);
            }
        }
    }
}

/// How many stores were taken out.
async fn live(seed: u64) -> u64 {
    let mut world = Box::pin(World::new(seed)).await;
    for _ in 0..STEPS {
        Box::pin(world.step()).await;
    }
    world.taken_out
}

#[test]
fn whatever_a_store_restores_another_one_restores_when_it_is_out() {
    let mut taken_out = 0;
    for seed in seeds(0..SEEDS) {
        let _replay = Replay(seed);
        taken_out += run(Box::pin(live(seed)));
    }
    assert!(taken_out > 0 || !seeds_are_fixed(), "no store was ever taken out");
}

#[test]
fn no_point_counts_that_only_a_removed_store_has() {
    run(Box::pin(async {
        for begins_with_one_store in [false, true] {
            let cluster = Cluster::new().await;
            cluster.log.raises_version();
            let (item, disk) = (cluster.protects(), disk(1));
            let early = match begins_with_one_store {
                true => Some(cluster.nearly_backs_up(item, &disk, How::default()).await),
                false => None,
            };
            let follower = cluster.adds_store(true).await;
            fill(&cluster, follower).await;
            let backup = match early {
                Some(backup) => backup,
                None => cluster.nearly_backs_up(item, &disk, How::default()).await,
            };
            cluster.takes_out(FIRST_STORE).unwrap();
            assert!(backup.goes_on().await.is_err());
        }
    }));
}
