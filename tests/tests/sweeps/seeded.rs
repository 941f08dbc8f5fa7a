//! Backups, cycles and accidents at random. What counts is always restored by the store and the keys alone.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tresor_coordinator::state::command::{SweepKind, SweepPart, SweepSpec};
use tresor_storage::ids::PackId;
use tresor_storage::seal::FrameKind;
use tresor_storage::vault::names;
use tresor_testkit::tier::share;
use tresor_tests::disk::Disk;
use tresor_tests::random::{Random, Replay, seeds};
use tresor_tests::sweeps::{Backup, Cluster, Due, How, INDEXES, Kept, Late, Part, STILL, Slow, TRIES};
use tresor_vocabulary::ids::{ItemId, PointId};

use super::{flip_bits, remove_some_point, run, tell_damage, write_somewhere};

const SEEDS: u64 = 16;
const STEPS: u64 = 100;
const DISKS: u64 = 3;
/// Backups and parts that run beside others.
const RUNNING_MAX: usize = 4;

struct World {
    random: Random,
    /// Who holds the vault.
    cluster: Arc<Cluster>,
    /// Who held it before, and does not know yet that it is over.
    former: Option<Arc<Cluster>>,
    disks: Vec<(ItemId, Disk)>,
    /// All points that were begun.
    points: Vec<PointId>,
    backups: Vec<Backup>,
    parts: Vec<Part>,
    /// Verifies find damage in these packs. Then no log falls back, and nobody takes the vault over: they would not know of the damage.
    damaged: Option<BTreeSet<PackId>>,
    /// An older state of the log.
    kept: Option<Kept>,
    /// Parts that failed, one after another.
    failures: u32,
    history: Vec<String>,
}

impl World {
    async fn new(seed: u64, is_damaged: bool, format: u64) -> Self {
        let (mut random, cluster) = (Random::seeded(seed), Cluster::of_format(format).await);
        let disks = (0..DISKS).map(|_| {
            let size = 1 + random.below(300 << 10) as usize;
            (cluster.protects(), Disk::random(&mut random, size))
        });
        Self {
            disks: disks.collect(),
            random,
            cluster,
            former: None,
            points: Vec::new(),
            backups: Vec::new(),
            parts: Vec::new(),
            damaged: is_damaged.then(BTreeSet::new),
            kept: None,
            failures: 0,
            history: Vec::new(),
        }
    }

    fn says(&mut self, what: impl Into<String>) {
        self.history.push(what.into());
    }

    async fn step(&mut self) {
        match self.random.below(32) {
            0..=3 => self.write(),
            4..=8 => self.back_up().await,
            9..=11 => self.begin_backup().await,
            12..=14 => self.go_on().await,
            15..=16 => self.remove_point(),
            17..=24 => self.free_space().await,
            25 => self.begin_slow_part(),
            26 => self.end_slow_part().await,
            27 => self.hear().await,
            28 => self.change_leader(),
            29.. if self.damaged.is_some() => self.damage().await,
            29 => self.keep_log(),
            30 => self.fall_back().await,
            _ => self.take_over().await,
        }
    }

    fn write(&mut self) {
        let at = write_somewhere(&mut self.random, &mut self.disks);
        self.says(format!("write to disk {at}"));
    }

    fn how(&mut self) -> How {
        let index = self.random.below(INDEXES as u64) as usize;
        let late = match self.random.below(4) {
            0 => Some(Late::Puts(names::PACKS)),
            1 => Some(Late::Puts(names::POINTS)),
            _ => None,
        };
        How { index, late }
    }

    async fn back_up(&mut self) {
        let at = self.random.below(DISKS) as usize;
        let how = How {
            late: None,
            ..self.how()
        };
        let (item, disk) = &self.disks[at];
        // Another backup of the item may run.
        let Ok(backup) = self.cluster.begins(*item, disk, how).await else {
            return;
        };
        let point = backup.goes_on().await.unwrap();
        self.points.push(point);
        self.says(format!("point {point} of disk {at}"));
    }

    async fn begin_backup(&mut self) {
        let (at, how) = (self.random.below(DISKS) as usize, self.how());
        let (item, disk) = &self.disks[at];
        if self.backups.len() == RUNNING_MAX {
            return;
        }
        let Ok(mut backup) = self.cluster.begins(*item, disk, how).await else {
            return;
        };
        backup.stops().await.unwrap();
        self.says(format!("point {} of disk {at} is begun, {how:?}", backup.point));
        self.points.push(backup.point);
        self.backups.push(backup);
    }

    /// A backup that was begun comes to its end. Its lease may be over by then.
    async fn go_on(&mut self) {
        if self.backups.is_empty() {
            return;
        }
        let at = self.random.below(self.backups.len() as u64) as usize;
        if self.random.one_in(3) {
            self.backups[at].runs_out();
            let point = self.backups[at].point;
            self.says(format!("the lease of point {point} runs out"));
            return;
        }
        let backup = self.backups.swap_remove(at);
        backup.arrives();
        let (point, ended) = (backup.point, backup.goes_on().await);
        self.says(format!("point {point} goes on: {ended:?}"));
    }

    fn remove_point(&mut self) {
        if let Some(point) = remove_some_point(&mut self.random, &self.cluster, &self.points) {
            self.says(format!("remove point {point}"));
        }
    }

    fn spec(&mut self) -> SweepSpec {
        SweepSpec {
            kind: *self
                .random
                .pick(&[SweepKind::Daily, SweepKind::Now, SweepKind::Now, SweepKind::Dry]),
            marks: self.random.below(3) as u32,
            moves: 1 + self.random.below(2) as u32,
            moves_max: *self.random.pick(&[0, 100 << 10, u64::MAX]),
            is_urgent: self.random.one_in(8),
            reuses_marks: self.random.one_in(2),
            ..STILL
        }
    }

    /// Some steps of a cycle. Who held the vault before goes on, too.
    async fn free_space(&mut self) {
        if let Some(former) = self.former.clone()
            && self.random.one_in(3)
        {
            let _ = former.begins_cycle(STILL);
            let done = former.does_next().await;
            self.says(format!("the former holder frees space: {done:?}"));
        }
        let cluster = Arc::clone(&self.cluster);
        if cluster.due() == Due::Nothing {
            let spec = self.spec();
            let begin = cluster.begins_cycle(spec).unwrap();
            self.says(format!("cycle {begin}: {spec:?}"));
        }
        for _ in 0..1 + self.random.below(4) {
            let due = cluster.due();
            let Due::Parts(parts) = &due else {
                self.says(format!("{due:?}"));
                cluster.does_next().await.unwrap();
                break;
            };
            let part = *self.random.pick(parts);
            self.does(part).await;
        }
        if cluster.due() == Due::Nothing {
            self.check().await;
        }
    }

    async fn does(&mut self, part: SweepPart) {
        let done = match self.cluster.begins_part(part, Slow::Nothing) {
            Ok(part) => part.ends().await,
            // A slow worker does it.
            Err(refused) => {
                self.says(format!("{part:?} waits: {}", refused.why));
                return;
            }
        };
        self.says(format!("{part:?}: {done:?}"));
        let is_fine = done.is_ok() || self.cluster.due() == Due::Ends;
        self.failures = if is_fine { 0 } else { self.failures + 1 };
        assert!(self.failures < TRIES, "{part:?} fails: {done:?}");
    }

    /// A worker takes long for a part. Others do not always wait for it.
    fn begin_slow_part(&mut self) {
        let Due::Parts(parts) = self.cluster.due() else { return };
        if self.parts.len() == RUNNING_MAX {
            return;
        }
        let part = *self.random.pick(&parts);
        let slow = *self.random.pick(&[
            Slow::Nothing,
            Slow::Finds,
            Slow::Catalogue,
            Slow::Deletes(names::PACKS),
            Slow::Deletes(names::POINTS),
        ]);
        if let Ok(begun) = self.cluster.begins_part(part, slow) {
            let runs_out = self.random.one_in(2);
            if runs_out {
                begun.runs_out();
            }
            self.says(format!("{part:?} begins, {slow:?}, without a lease: {runs_out}"));
            self.parts.push(begun);
        }
    }

    async fn end_slow_part(&mut self) {
        if self.parts.is_empty() {
            return;
        }
        let at = self.random.below(self.parts.len() as u64) as usize;
        let part = self.parts.swap_remove(at);
        part.arrives();
        let ended = part.ends().await;
        self.says(format!("a slow part ends: {ended:?}"));
    }

    async fn hear(&mut self) {
        let index = self.random.below(INDEXES as u64) as usize;
        self.cluster.index_hears_of_list(index).await;
        self.says(format!("index {index} hears of the newest list"));
    }

    fn change_leader(&mut self) {
        let repeats = self.random.one_in(2);
        self.cluster.log.repeats.store(repeats, Ordering::Relaxed);
        self.says(format!("entries come twice: {repeats}"));
    }

    fn keep_log(&mut self) {
        if self.cluster.due() == Due::Nothing {
            self.kept = Some(self.cluster.log.copy());
            self.says("keep a copy of the log");
        }
    }

    /// All coordinators and workers start again, with an older copy of the log.
    async fn fall_back(&mut self) {
        let Some(kept) = self.kept.take() else { return };
        self.backups.clear();
        self.parts.clear();
        let newest = self.cluster.log.copy();
        self.cluster.log.falls_back(kept);
        self.cluster.restarts();
        let is_newest = self.cluster.is_newest().await;
        self.says(format!("the log falls back: {is_newest:?}"));
        if is_newest.is_err() {
            // Nobody writes for such a copy. A person has to help.
            self.cluster.log.falls_back(newest);
            self.cluster.restarts();
        }
    }

    async fn take_over(&mut self) {
        if self.random.one_in(2) {
            return;
        }
        let taker = self.cluster.loses_vault().await;
        for (item, _) in &mut self.disks {
            *item = taker.protects();
        }
        self.former = Some(std::mem::replace(&mut self.cluster, taker));
        self.kept = None;
        self.says("another cluster takes the vault over");
    }

    /// A verify finds damage in one frame.
    async fn damage(&mut self) {
        // A copy that is let go already helps nobody any more.
        if self.cluster.due() != Due::Nothing || !self.parts.is_empty() {
            return;
        }
        let stage = &self.cluster.ground.stage;
        let damaged = self.damaged.get_or_insert_default();
        let whole: Vec<PackId> = stage
            .packs()
            .into_keys()
            .filter(|pack| !damaged.contains(pack))
            .collect();
        if whole.is_empty() {
            return;
        }
        let pack = *self.random.pick(&whole);
        let frames = stage.frames(pack, FrameKind::Data);
        if frames.is_empty() {
            return;
        }
        damaged.insert(pack);
        let frame = self.random.pick(&frames).clone();
        let damage = flip_bits(&self.cluster, pack, &[frame]);
        let (harmed, broken) = (self.cluster.broken(false).await, self.cluster.broken(true).await);
        // Backups that run may rely on what is damaged now. The log refuses their points.
        let logged = self.cluster.points();
        let made = self.points.iter().filter(|point| !logged.contains(point));
        self.cluster
            .ground
            .is_harmed(made.copied().chain(broken.keys().copied()));
        let said = format!(
            "damage in {pack} harms {} points, {} for ever",
            harmed.len(),
            broken.len()
        );
        tell_damage(&self.cluster, damage, harmed.into_keys().collect());
        self.says(said);
    }

    async fn check(&mut self) {
        let lost = match self.damaged {
            None => self.cluster.loses().await,
            // Until what is damaged was moved, only an index knows the other copy.
            Some(_) => self.cluster.loses_with_index().await,
        };
        assert_eq!(lost, None);
    }

    /// Everything that runs comes to its end, and then space is freed until nothing changes.
    async fn end(&mut self) {
        while !self.parts.is_empty() {
            self.end_slow_part().await;
        }
        while let Some(backup) = self.backups.pop() {
            backup.arrives();
            let ended = backup.goes_on().await;
            self.says(format!("a backup ends: {ended:?}"));
        }
        self.cluster.ends_cycle().await;
        self.check().await;
        let mut before = BTreeSet::new();
        for _ in 0..8 {
            self.cluster.hears_of_list().await;
            self.cluster.frees_space(STILL).await;
            let packs = self.cluster.ground.stage.packs().into_keys().collect();
            if packs == before {
                break;
            }
            before = packs;
        }
        self.check().await;
        if self.damaged.is_none() {
            assert_eq!(self.cluster.finds().await, Vec::<String>::new());
        }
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

async fn live(seed: u64, is_damaged: bool, format: u64) {
    Box::pin(live_in(World::new(seed, is_damaged, format).await)).await;
}

async fn live_in(mut world: World) {
    for _ in 0..STEPS {
        Box::pin(world.step()).await;
    }
    Box::pin(world.end()).await;
}

fn live_all(is_damaged: bool, format: u64) {
    for seed in seeds(share(SEEDS)) {
        let _replay = Replay(seed);
        run(Box::pin(live(seed, is_damaged, format)));
    }
}

#[test]
fn what_counts_stays_whatever_happens() {
    live_all(false, 1);
}

#[test]
fn what_has_a_whole_copy_stays_although_packs_are_damaged() {
    live_all(true, 1);
}

#[test]
fn patched_points_stay_whatever_happens() {
    live_all(false, 2);
    live_all(true, 2);
}

#[test]
fn a_part_that_outlives_its_cycle_does_not_block_the_next_one() {
    run(Box::pin(live(1_798_503_798_000_012, true, 1)));
}

#[test]
fn what_counts_stays_when_moves_have_many_shares_and_batches() {
    for seed in seeds(share(SEEDS)) {
        let _replay = Replay(seed);
        run(Box::pin(async move {
            let world = World::new(seed, seed % 2 == 1, 1).await;
            world.cluster.divides_work();
            Box::pin(live_in(world)).await;
        }));
    }
}
