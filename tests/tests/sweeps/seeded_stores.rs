//! As `seeded`, in a vault with several stores. They change their roles and are doubted, copy jobs break off, and things go wrong in the stores:
//!
//! - For a while a store does not answer, is slow, full or read-only, or leaves names out of its listings.
//! - A store loses an object that it has acknowledged, or a bit flips there. It says nothing, and a verify finds out.
//! - In the middle of its life, a store is deleted or set back. The next job that works with it finds out.
//!
//! No point is lost that counts, and each store alone restores what it shows. Only the store that was harmed may do less, until it is mended. Nobody harms another one
//! before that.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tresor_coordinator::state::command::{Command, FIRST_STORE, StoreChange, SweepSpec};
use tresor_coordinator::state::entry::Actor;
use tresor_storage::vault::names;
use tresor_testkit::tier::share;
use tresor_tests::disk::Disk;
use tresor_tests::random::{Random, Replay, seeds};
use tresor_tests::sweeps::{ALL_ROWS, Backup, Cluster, Copying, Due, How, INDEXES, STILL, Trouble};
use tresor_vocabulary::ids::{ItemId, PointId};

use super::{STEPS_OF_CYCLE, do_next, remove_some_point, run_at_once, write_somewhere};

const SEEDS: u64 = 10;
const STEPS: u64 = 80;
/// The step at which somebody keeps copies of the stores, and the one at which a store is lost.
const KEPT_AT: u64 = 20;
const LOST_AT: u64 = 45;
const DISKS: u64 = 3;
/// Backups and copy jobs that run beside others.
const RUNNING_MAX: usize = 3;
/// So often everything is copied and freed at the end. Each round may find something to compare.
const ROUNDS: usize = 8;
/// What goes wrong in a store for a while. Folders are those whose names a cycle and a compare read.
const TROUBLES: [Trouble; 12] = [
    Trouble::Away,
    Trouble::Away,
    Trouble::Away,
    Trouble::Away,
    Trouble::Slow(Duration::from_secs(1)),
    // So long that backups go on without it.
    Trouble::Slow(Duration::from_secs(30)),
    Trouble::Full,
    Trouble::ReadOnly,
    Trouble::Omits(names::PACKS),
    Trouble::Omits(names::POINTS),
    Trouble::Old(names::PACKS),
    Trouble::Old(names::INDEX),
];

/// A store that has lost something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Harmed {
    store: u16,
    /// The log has heard of it.
    is_known: bool,
}

struct World {
    random: Random,
    cluster: Arc<Cluster>,
    disks: Vec<(ItemId, Disk)>,
    /// All points that were begun.
    points: Vec<PointId>,
    stores: Vec<u16>,
    /// Stores in which something goes wrong now.
    troubled: BTreeSet<u16>,
    harmed: Option<Harmed>,
    /// A store has lied, or was harmed. What others show that are in doubt comes from it, and is not proven yet.
    has_lied: bool,
    /// What stores had earlier.
    kept: BTreeMap<u16, BTreeMap<String, Bytes>>,
    backups: Vec<Backup>,
    copies: Vec<Copying>,
    history: Vec<String>,
    /// The jobs that share a step of a cycle.
    jobs: u32,
}

impl World {
    async fn new(seed: u64) -> Self {
        let (mut random, cluster) = (Random::seeded(seed), Cluster::new().await);
        let disks = (0..DISKS).map(|_| {
            let size = 1 + random.below(300 << 10) as usize;
            (cluster.protects(), Disk::random(&mut random, size))
        });
        let disks = disks.collect();
        let mut stores = vec![FIRST_STORE];
        for _ in 0..1 + random.below(2) {
            let follows = random.one_in(2);
            stores.push(cluster.adds_store(follows).await);
        }
        Self {
            random,
            cluster,
            disks,
            points: Vec::new(),
            stores,
            troubled: BTreeSet::new(),
            harmed: None,
            has_lied: false,
            kept: BTreeMap::new(),
            backups: Vec::new(),
            copies: Vec::new(),
            history: Vec::new(),
            jobs: 1,
        }
    }

    fn says(&mut self, what: impl Into<String>) {
        self.history.push(what.into());
    }

    async fn step(&mut self) {
        match self.random.below(35) {
            0..=3 => {
                let at = write_somewhere(&mut self.random, &mut self.disks);
                self.says(format!("write to disk {at}"));
            }
            4..=8 => self.back_up().await,
            9..=10 => self.begin_backup().await,
            11..=12 => self.end_backup().await,
            13..=14 => {
                if let Some(point) = remove_some_point(&mut self.random, &self.cluster, &self.points) {
                    self.says(format!("remove point {point}"));
                }
            }
            15..=20 => self.free_space().await,
            21..=25 => self.copy().await,
            26 => self.begin_copy(),
            27 => self.end_copy().await,
            28..=29 => self.begin_or_end_trouble(),
            30 => self.doubt(),
            31 => self.fail_over(),
            32 => self.harm().await,
            33 => self.verify().await,
            _ => self.hear().await,
        }
    }

    fn some_store(&mut self) -> u16 {
        *self.random.pick(&self.stores)
    }

    async fn begin(&mut self) -> Option<Backup> {
        let at = self.random.below(DISKS) as usize;
        let index = self.random.below(INDEXES as u64) as usize;
        let (item, disk) = &self.disks[at];
        // Another backup of the item may run.
        let begun = self.cluster.begins(*item, disk, How { index, late: None }).await;
        let backup = begun.ok()?;
        self.points.push(backup.point);
        self.says(format!("point {} of disk {at} is begun", backup.point));
        Some(backup)
    }

    /// Whether nothing goes wrong anywhere.
    fn is_calm(&self) -> bool {
        self.troubled.is_empty() && self.harmed.is_none()
    }

    /// Backups fail if no store takes what they write.
    async fn back_up(&mut self) {
        if let Some(backup) = self.begin().await {
            let ended = backup.goes_on().await;
            self.says(format!("it ends: {ended:?}"));
            assert!(ended.is_ok() || !self.is_calm(), "{ended:?}");
        }
    }

    async fn begin_backup(&mut self) {
        if self.backups.len() == RUNNING_MAX {
            return;
        }
        if let Some(mut backup) = self.begin().await {
            match backup.is_ready().await {
                Ok(()) => self.backups.push(backup),
                Err(why) => {
                    backup.runs_out();
                    self.says(format!("it fails: {why}"));
                }
            }
        }
    }

    /// A backup that was begun comes to its end, or its worker is lost before that.
    async fn end_backup(&mut self) {
        if self.backups.is_empty() {
            return;
        }
        let at = self.random.below(self.backups.len() as u64) as usize;
        let backup = self.backups.swap_remove(at);
        let point = backup.point;
        if self.random.one_in(3) {
            backup.runs_out();
            self.says(format!("the worker of point {point} is lost"));
            return;
        }
        let ended = backup.goes_on().await;
        self.says(format!("point {point} goes on: {ended:?}"));
    }

    /// Some steps of a cycle.
    async fn free_space(&mut self) {
        if self.cluster.due() == Due::Nothing {
            let moves_max = *self.random.pick(&[0, u64::MAX]);
            self.cluster
                .begins_cycle(SweepSpec {
                    moves_max,
                    marks: self.jobs,
                    moves: self.jobs,
                    ..STILL
                })
                .unwrap();
            self.says("a cycle begins");
        }
        for _ in 0..1 + self.random.below(5) {
            self.do_next().await;
        }
        if self.cluster.due() == Due::Nothing {
            self.check(&self.stores.clone()).await;
        }
    }

    async fn do_next(&mut self) {
        let due = self.cluster.due();
        if !matches!(due, Due::Nothing | Due::Waits) {
            let done = do_next(&self.cluster).await;
            self.says(format!("{due:?}: {done:?}"));
        }
    }

    async fn copy(&mut self) {
        let store = self.some_store();
        let copied = self.cluster.copies_to(store).await;
        self.says(format!("copy to store {store}: {copied:?}"));
        self.check(&[store]).await;
    }

    /// A copy job that goes on later, and may hear of some rows alone.
    fn begin_copy(&mut self) {
        if self.copies.len() == RUNNING_MAX {
            return;
        }
        let store = self.some_store();
        let rows = *self.random.pick(&[1, 3, ALL_ROWS]);
        // Another one may run.
        if let Ok(copying) = self.cluster.begins_copy(store, rows) {
            self.says(format!("a copy of {rows} rows to store {store} begins"));
            self.copies.push(copying);
        }
    }

    async fn end_copy(&mut self) {
        if self.copies.is_empty() {
            return;
        }
        let at = self.random.below(self.copies.len() as u64) as usize;
        let copying = self.copies.swap_remove(at);
        let (store, ended) = (copying.store, copying.ends().await);
        self.says(format!("a copy to store {store} ends: {ended:?}"));
        self.check(&[store]).await;
    }

    /// In one store nothing goes wrong. The log hears only sometimes that another one does not answer.
    fn begin_or_end_trouble(&mut self) {
        let store = self.some_store();
        if self.troubled.remove(&store) {
            self.cluster.ground.recovers(store);
            self.says(format!("store {store} is well again"));
            return;
        }
        if self.troubled.len() + 1 == self.stores.len() {
            return;
        }
        let trouble = *self.random.pick(&TROUBLES);
        self.troubled.insert(store);
        self.has_lied |= matches!(trouble, Trouble::Omits(_) | Trouble::Old(_));
        self.cluster.ground.suffers(store, trouble);
        let is_told = trouble == Trouble::Away && self.cluster.has_another(store) && self.random.one_in(2);
        if is_told {
            self.cluster.log.does(Command::SetStore {
                vault: self.cluster.ground.stage.id(),
                store,
                change: StoreChange::Away(true),
            });
        }
        self.says(format!(
            "store {store} suffers: {trouble:?}, and the log knows: {is_told}"
        ));
    }

    /// A store loses an object that it has acknowledged, or a bit flips there. Another one has the same object.
    async fn harm(&mut self) {
        let (store, other) = (self.some_store(), self.some_store());
        if store == other || self.harmed.is_some() {
            return;
        }
        let ground = &self.cluster.ground;
        let there = ground.objects(other);
        let is_data = |name: &String| {
            let folders = [names::PACKS, names::INDEX, names::POINTS];
            folders.iter().any(|folder| name.starts_with(folder))
        };
        let both = ground.objects(store).into_keys();
        let both: Vec<String> = both.filter(|name| is_data(name) && there.contains_key(name)).collect();
        if both.is_empty() {
            return;
        }
        let name = self.random.pick(&both).clone();
        let flipped = names::parse_pack(&name).filter(|_| self.random.one_in(2));
        match flipped {
            Some(pack) => ground.flips_bit(store, pack, &mut self.random),
            None => ground.loses_object(store, &name).await,
        }
        self.harmed = Some(Harmed { store, is_known: false });
        self.has_lied = true;
        self.says(format!(
            "harm to {name} in store {store}, flipped: {}",
            flipped.is_some()
        ));
    }

    /// A worker reads every byte of the store that was harmed. Nobody does that as long as there is none to mend it from.
    async fn verify(&mut self) {
        let Some(Harmed { store, is_known: false }) = self.harmed else {
            return;
        };
        let can_be = self.cluster.is_sound(store) && self.cluster.has_another(store);
        if !can_be || self.troubled.contains(&store) {
            return;
        }
        let found = self.cluster.verifies_store(store).await;
        self.says(format!("a verify of store {store} finds: {found:?}"));
        self.harmed = Some(Harmed {
            store,
            is_known: found.is_ok(),
        });
    }

    /// Whether a store may lack something, and nobody has mended it.
    fn is_harmed(&mut self, store: u16) -> bool {
        self.harmed = self
            .harmed
            .filter(|harmed| !harmed.is_known || !self.cluster.is_sound(harmed.store));
        self.harmed.is_some_and(|harmed| harmed.store == store)
    }

    /// Somebody keeps copies of the stores.
    fn keep(&mut self) {
        for store in self.stores.clone() {
            if !self.is_harmed(store) {
                self.kept.insert(store, self.cluster.ground.objects(store));
            }
        }
    }

    /// A store is deleted, or somebody puts back what it had earlier. The others have everything by then.
    async fn lose_store(&mut self) {
        self.calm_down().await;
        for _ in 0..ROUNDS {
            self.bring_all().await;
            if self.is_whole_everywhere() {
                break;
            }
        }
        let store = self.some_store();
        let before = self.kept.remove(&store).filter(|_| self.random.one_in(2));
        let before = before.unwrap_or_default();
        // Nobody notices a smaller loss at once.
        if !self.is_whole_everywhere() || !self.cluster.would_notice(store, &before).await {
            self.says(format!("store {store} is spared"));
            return;
        }
        let is_deleted = before.is_empty();
        self.cluster.ground.is_set_back(store, before).await;
        let found = self.cluster.copies_to(store).await;
        self.says(format!(
            "store {store} is set back, deleted: {is_deleted}. A copy job finds: {found:?}"
        ));
        assert!(
            !self.cluster.is_sound(store),
            "nobody noticed that store {store} was set back"
        );
        self.harmed = Some(Harmed { store, is_known: true });
        self.has_lied = true;
    }

    /// Whether all stores have everything, and no cycle runs.
    fn is_whole_everywhere(&mut self) -> bool {
        let stores = self.stores.clone();
        let mut stores = stores.into_iter();
        self.cluster.due() == Due::Nothing
            && stores.all(|store| self.cluster.has_everything(store) && !self.is_harmed(store))
    }

    async fn hear(&mut self) {
        if self.is_calm() {
            let index = self.random.below(INDEXES as u64) as usize;
            self.cluster.index_hears_of_list(index).await;
            self.says(format!("index {index} hears of the newest list"));
        }
    }

    fn doubt(&mut self) {
        let store = self.some_store();
        let doubted = self.cluster.hears_of_doubt(store, "somebody says so");
        self.says(format!("store {store} is doubted: {doubted:?}"));
    }

    fn fail_over(&mut self) {
        let store = self.some_store();
        let turn = Command::TurnStores {
            vault: self.cluster.ground.stage.id(),
            to: vec![store],
            waits: false,
        };
        let turned = self.cluster.log.asks(Actor::Cluster, turn);
        self.says(format!("fail over to store {store}: {turned:?}"));
    }

    async fn check(&mut self, stores: &[u16]) {
        assert_eq!(self.cluster.is_nowhere(), None);
        let vault = self.cluster.ground.stage.id();
        let damage = self.cluster.log.read(|state| state.known_damage(vault));
        assert!(damage.is_empty(), "another store has all of it whole: {damage:?}");
        for store in stores {
            let is_proven = !self.has_lied || self.cluster.is_sound(*store);
            if is_proven && !self.is_harmed(*store) {
                assert_eq!(self.cluster.misses_in(*store).await, None);
            }
        }
    }

    /// All stores are well, and everything that runs comes to its end.
    async fn calm_down(&mut self) {
        for store in std::mem::take(&mut self.troubled) {
            self.cluster.ground.recovers(store);
        }
        self.says("all stores are well");
        while !self.copies.is_empty() {
            self.end_copy().await;
        }
        while !self.backups.is_empty() {
            self.end_backup().await;
        }
    }

    /// Each store gets what it lacks, and a cycle that runs goes on.
    async fn bring_all(&mut self) {
        for store in self.stores.clone() {
            let copied = self.cluster.copies_to(store).await;
            self.says(format!("copy to store {store}: {copied:?}"));
        }
        self.verify().await;
        for _ in 0..STEPS_OF_CYCLE {
            self.do_next().await;
        }
    }

    /// Each store gets everything, and space is freed.
    async fn end(&mut self) {
        self.calm_down().await;
        for _ in 0..ROUNDS {
            if self.cluster.due() == Due::Nothing {
                self.cluster.begins_cycle(STILL).unwrap();
            }
            self.bring_all().await;
        }
        let stores = self.stores.clone();
        for store in &stores {
            self.cluster.copies_to(*store).await.unwrap();
            assert!(self.cluster.has_everything(*store), "store {store} lacks something");
            assert!(!self.is_harmed(*store), "nobody mended store {store}");
        }
        assert_eq!(self.cluster.due(), Due::Nothing);
        self.check(&stores).await;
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

async fn live(seed: u64) {
    Box::pin(live_in(Box::pin(World::new(seed)).await)).await;
}

async fn live_in(mut world: World) {
    for step in 0..STEPS {
        match step {
            KEPT_AT => world.keep(),
            LOST_AT => Box::pin(world.lose_store()).await,
            _ => Box::pin(world.step()).await,
        }
    }
    Box::pin(world.end()).await;
}

#[test]
fn each_store_alone_restores_what_it_shows_whatever_happens() {
    for seed in seeds(share(SEEDS)) {
        let _replay = Replay(seed);
        run_at_once(Box::pin(live(seed)));
    }
}

#[test]
fn marks_are_written_to_a_slow_store() {
    run_at_once(Box::pin(live(1_798_584_841_000_003)));
}

async fn live_with_helpers(seed: u64) {
    let mut world = Box::pin(World::new(seed)).await;
    let cluster = Arc::clone(&world.cluster);
    cluster.divides_work();
    world.jobs = 2;
    Box::pin(live_in(world)).await;
    let new = cluster.adds_store(true).await;
    assert_eq!(cluster.misses_in(new).await, None);
}

#[test]
fn each_store_alone_restores_what_it_shows_with_late_and_killed_helpers() {
    for seed in seeds(share(SEEDS)) {
        let _replay = Replay(seed);
        run_at_once(Box::pin(live_with_helpers(seed)));
    }
}

#[test]
fn no_point_is_lost_with_the_only_store_that_has_the_newest_list() {
    run_at_once(Box::pin(live_with_helpers(1_798_796_323_000_006)));
}

#[test]
fn a_store_that_omits_packs_from_its_listing_gives_back_whole_points() {
    run_at_once(Box::pin(live_with_helpers(796_222_750_220_000_000)));
}

#[test]
fn a_copy_job_that_began_before_a_doubt_publishes_no_incomplete_point() {
    run_at_once(Box::pin(live(1_798_842_976_000_003)));
}

#[test]
fn helpers_fill_a_new_store_and_work_off_its_backlog() {
    run_at_once(Box::pin(async {
        let (cluster, mut random) = (Cluster::new().await, Random::seeded(1));
        cluster.divides_work();
        let mut back_up = async || {
            for _ in 0..8 {
                let disk = Disk::random(&mut random, 100 << 10);
                cluster
                    .begins(cluster.protects(), &disk, How::default())
                    .await
                    .unwrap()
                    .goes_on()
                    .await
                    .unwrap();
            }
        };
        back_up().await;
        let store = cluster.adds_store(true).await;
        let of_resync = cluster.helped_batches();
        back_up().await;
        cluster.copies_to(store).await.unwrap();
        assert!(0 < of_resync && of_resync < cluster.helped_batches());
        assert!(cluster.has_everything(store));
        assert_eq!(cluster.restored_by(store).await.len(), 16);
    }));
}
