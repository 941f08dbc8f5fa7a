//! A model of history: a disk is written, resized, backed up, crashed, damaged, verified and restored at random, against plain byte vectors.
//!
//! What must hold after every step: a committed point restores byte for byte, or verifying has named it as harmed; no restore ever gives wrong bytes; an interrupted
//! backup harms nobody. Right after verifying, the points that it names are exactly those that do not restore.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tresor_storage::backend::Backend;
use tresor_storage::backend::faulty::{Fault, Faulty, Rule};
use tresor_storage::bounds::SEGMENT;
use tresor_storage::index::{MemoryIndex, rebuild};
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::names;
use tresor_testkit::tier::share;
use tresor_tests::disk::{Disk, MemorySink};
use tresor_tests::random::{Random, Replay, seeds};
use tresor_tests::vault::{Stage, assert_same};
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::level::Level;
use tresor_worker::backup::Changes;
use tresor_worker::restore::{self, MERGE_GAP_LOCAL, RestoreRequest};

const SEEDS: u64 = 16;
const STEPS: u64 = 30;

struct Point {
    manifest: Manifest,
    disks: BTreeMap<String, Vec<u8>>,
}

struct World {
    random: Random,
    stage: Stage,
    disks: BTreeMap<String, Disk>,
    points: Vec<Point>,
    /// Points that the last verifying named.
    harmed: BTreeSet<PointId>,
    is_damaged: bool,
    history: Vec<String>,
}

impl World {
    async fn new(seed: u64, format: u64) -> Self {
        let mut random = Random::seeded(seed);
        let mut disks = BTreeMap::new();
        for name in ["vda", "vdb"].iter().take(1 + random.below(2) as usize) {
            let size = 1 + random.below(2 * SEGMENT + 70_000) as usize;
            disks.insert((*name).to_owned(), Disk::random(&mut random, size));
        }
        Self {
            random,
            stage: Stage::of_format(format).await,
            disks,
            points: Vec::new(),
            harmed: BTreeSet::new(),
            is_damaged: false,
            history: Vec::new(),
        }
    }

    async fn step(&mut self) {
        match self.random.below(20) {
            0..=3 => self.write(),
            4 => self.resize(),
            5..=10 => {
                let stage = self.stage.rewrapped(Arc::new(self.stage.memory.clone()));
                self.back_up(&stage, "back up").await;
            }
            11..=14 => self.crash().await,
            15..=16 if !self.points.is_empty() => self.damage_and_verify().await,
            17 if !self.is_damaged => self.lose_index().await,
            18 => {
                self.history.push(String::from("verify"));
                self.verify().await;
            }
            _ => self.write(),
        }
        self.check_some().await;
    }

    fn write(&mut self) {
        let count = 1 + self.random.below(6);
        for disk in self.disks.values_mut() {
            for _ in 0..count {
                match self.stage.vault.keyring.is_upgraded && self.random.one_in(2) {
                    true => disk.write_pages(&mut self.random, 5),
                    false => disk.scribble(&mut self.random),
                }
            }
        }
        self.history.push(format!("write {count}"));
    }

    fn resize(&mut self) {
        let size = self.random.below(2 * SEGMENT + 100_000) as usize;
        let disk = self.disks.values_mut().next().unwrap();
        disk.resize(size);
        self.history.push(format!("resize to {size}"));
    }

    async fn back_up(&mut self, stage: &Stage, what: &str) -> bool {
        let parent = self
            .points
            .last()
            .filter(|_| !self.random.one_in(8))
            .map(|point| point.manifest.clone());
        let by_extents = self.random.one_in(2);
        let mut disks = Vec::new();
        for (name, disk) in &self.disks {
            let parents = parent.iter().flat_map(|parent| &parent.disks).find(|d| d.name == *name);
            let same = parents.is_some_and(|parents| parents.root.size == disk.bytes.len() as u64);
            let changes = if same && by_extents {
                Changes::Only(disk.changed())
            } else {
                Changes::Unknown
            };
            disks.push((name.as_str(), disk, changes));
        }
        self.history
            .push(format!("{what}, parent {}, extents {by_extents}", parent.is_some()));
        let puts = self.stage.memory.objects().len();
        match stage.back_up_changes(disks, parent.as_ref()).await {
            Ok(outcome) => {
                let disks = self
                    .disks
                    .iter()
                    .map(|(name, disk)| (name.clone(), disk.bytes.clone()))
                    .collect();
                self.points.push(Point {
                    manifest: outcome.manifest,
                    disks,
                });
                self.disks.values_mut().for_each(Disk::clean);
                true
            }
            Err(error) => {
                assert_ne!(what, "back up", "a backup without faults fails: {error:?}");
                self.history.push(format!(
                    "interrupted with {} more objects",
                    self.stage.memory.objects().len() - puts
                ));
                false
            }
        }
    }

    async fn crash(&mut self) {
        let k = self.random.below(14);
        let fault = *self.random.pick(&[Fault::Crash, Fault::CrashAfter]);
        let faulty = Faulty::new(self.stage.memory.clone(), self.random.bits()).rule(Rule::call(k, fault));
        let stage = self.stage.rewrapped(Arc::new(faulty));
        self.back_up(&stage, &format!("crash at call {k} ({fault:?})")).await;
    }

    async fn lose_index(&mut self) {
        self.history.push(String::from("lose the index and rebuild it"));
        let index = MemoryIndex::new();
        let report = rebuild::rebuild(&self.stage.vault, &index, &mut |_| {}).await.unwrap();
        assert_eq!(report.findings_total, 0, "{:?}", report.findings);
        self.stage.index = Arc::new(index);
    }

    async fn damage_and_verify(&mut self) {
        let folder = *self
            .random
            .pick(&[names::PACKS, names::PACKS, names::PACKS, names::INDEX]);
        let mut candidates = self.stage.names(folder);
        // What only the index knows of, an interrupted session's last packs, nobody misses; nobody needs it either, but the index would offer it.
        let listed: Vec<String> = self
            .stage
            .names(names::INDEX)
            .iter()
            .filter_map(|name| names::parse_index_segment(name))
            .map(|id| id.writer.to_string())
            .collect();
        candidates.retain(|name| listed.iter().any(|writer| name.contains(writer)));
        if candidates.is_empty() {
            return;
        }
        let name = self.random.pick(&candidates).clone();
        let mut bytes = self.stage.memory.objects()[&name].to_vec();
        let at = self.random.below(bytes.len() as u64) as usize;
        match self.random.below(4) {
            0 => {
                self.stage.memory.delete(&name).await.unwrap();
                self.history.push(format!("delete {name}"));
            }
            1 => {
                bytes.truncate(at);
                self.stage.memory.replace(&name, bytes);
                self.history.push(format!("cut {name} at {at}"));
            }
            _ => {
                bytes[at] ^= 1 << self.random.below(8);
                self.stage.memory.replace(&name, bytes);
                self.history.push(format!("flip byte {at} of {name}"));
            }
        }
        self.is_damaged = true;
        self.verify().await;
    }

    async fn verify(&mut self) {
        let report = self.stage.verify(Level::All).await;
        assert!(report.is_complete && report.harms_known && !report.marks.is_cut);
        report.marks.apply(self.stage.index.as_ref()).await.unwrap();
        let ours: BTreeSet<PointId> = self.points.iter().map(|point| point.manifest.point).collect();
        self.harmed = report.harmed().intersection(&ours).copied().collect();
        if !self.is_damaged {
            assert!(
                report.findings.is_empty(),
                "nothing was damaged: {:#?}",
                report.findings
            );
        }
        for point in &self.points {
            let whole = self.restores(point).await;
            let named = self.harmed.contains(&point.manifest.point);
            assert_eq!(
                whole, !named,
                "point {} restores: {whole}, named: {named}: {:#?}",
                point.manifest.point, report.findings
            );
        }
    }

    /// Whether a point restores whole; what it gives must be right either way.
    async fn restores(&self, point: &Point) -> bool {
        let mut whole = true;
        for disk in &point.manifest.disks {
            let sink = MemorySink::new(disk.root.size);
            let request = RestoreRequest {
                disk: disk.name.clone(),
                root: disk.root,
                sink: sink.clone(),
                in_place: false,
                allow_damage: true,
                merge_gap: MERGE_GAP_LOCAL,
                cores: 2,
                side_by_side: 1,
                progress: Arc::default(),
                cancel: CancellationToken::new(),
            };
            let outcome = match Box::pin(restore::run(&self.stage.reader(), request)).await {
                Ok(outcome) => outcome,
                Err(error) => {
                    assert!(self.is_damaged, "restore of an undamaged vault fails: {error:?}");
                    return false;
                }
            };
            let mut expected = point.disks[&disk.name].clone();
            for damage in &outcome.damage {
                expected[damage.offset as usize..(damage.offset + damage.length) as usize].fill(0);
                whole = false;
            }
            assert_same(
                &sink.bytes(),
                &expected,
                &format!("{} of point {}", disk.name, point.manifest.point),
            );
        }
        whole
    }

    async fn check_some(&mut self) {
        for _ in 0..2.min(self.points.len()) {
            let at = self.random.below(self.points.len() as u64) as usize;
            let point = &self.points[at];
            let whole = self.restores(point).await;
            assert!(
                whole || self.harmed.contains(&point.manifest.point),
                "point {} was not named as harmed",
                point.manifest.point
            );
        }
    }

    async fn check_all(&self) {
        for point in &self.points {
            let whole = self.restores(point).await;
            assert!(
                whole || self.harmed.contains(&point.manifest.point),
                "point {} was not named as harmed",
                point.manifest.point
            );
            if !self.is_damaged {
                let disks: Vec<_> = point
                    .disks
                    .iter()
                    .map(|(name, bytes)| (name.as_str(), bytes.as_slice()))
                    .collect();
                self.stage.expect_restores(&point.manifest, &disks, "at the end").await;
            }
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

async fn live(seed: u64, format: u64) {
    let mut world = World::new(seed, format).await;
    for _ in 0..STEPS {
        world.step().await;
    }
    world.check_all().await;
}

#[test]
fn every_committed_point_restores_whatever_happens() {
    live_all(1);
}

#[test]
fn every_patched_point_restores_whatever_happens() {
    live_all(2);
}

fn live_all(format: u64) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    for seed in seeds(share(SEEDS)) {
        let _replay = Replay(seed);
        runtime.block_on(Box::pin(live(seed, format)));
    }
}
