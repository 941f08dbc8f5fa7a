//! Cycles that free space, in one job and in several.

use std::collections::BTreeSet;

use tresor_vocabulary::ids::SessionId;
use tresor_worker::agent::port::sweep::{
    DeletionTotals, ItemShare, StepResultRef, SweepJobResult, SweepStep, SweepWork,
};

use super::*;

/// Bytes of the disk that stay as they are. They need so little of a pack that it is struck.
pub(super) const SAME: usize = 2 << 20;

/// Bytes of a disk that fills more than a small pack. Small packs go only together with others.
pub(super) const SIZE: usize = 5 * SEGMENT as usize + 5000;

/// A cycle. People have no time to stop its deletion.
pub(super) struct Cycle<'a> {
    cluster: &'a Cluster,
    work: SweepWork,
}

impl<'a> Cycle<'a> {
    pub(super) fn begin(cluster: &'a Cluster) -> Self {
        let work = SweepWork {
            begin: cluster.fake.begin_cycle(),
            step: SweepStep::Alone,
            share: ItemShare::default(),
            open: BTreeSet::new(),
            spared: BTreeSet::new(),
            papers: Vec::new(),
            ripe: u64::MAX,
            young: 0,
            moves_max: 1 << 30,
            dry: false,
            urgent: false,
            returned: false,
            locked: Vec::new(),
        };
        Self { cluster, work }
    }

    async fn part(&mut self, step: SweepStep, number: u32, parts: u32) -> SweepJobResult {
        let share = ItemShare { number, parts };
        let work = self.work.clone();
        let job = self
            .cluster
            .fake
            .enqueue(Work::Sweep(SweepWork { step, share, ..work }));
        self.cluster.fake.done(job).await;
        let row = self.cluster.fake.job(job);
        self.work.papers.push(StepResultRef {
            step,
            begin: self.work.begin,
            session: SessionId(row.done.unwrap().0),
        });
        row.swept.unwrap()
    }

    /// Goes from the names to the last delete.
    pub(super) async fn run(mut self, is_shared: bool) -> DeletionTotals {
        let steps = match is_shared {
            false => vec![(SweepStep::Alone, 1)],
            true => vec![
                (SweepStep::Names, 1),
                (SweepStep::Mark, 3),
                (SweepStep::Move, 2),
                (SweepStep::List, 1),
            ],
        };
        for (step, parts) in steps {
            for number in 0..parts {
                self.part(step, number, parts).await;
            }
        }
        self.cluster.fake.count_list();
        self.part(SweepStep::Delete, 0, 1).await.freed.unwrap()
    }
}

async fn frees_space(is_shared: bool) {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    let old = cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    let old_packs = cluster.names("packs");
    let mut data = noise(2, SIZE);
    data[..SAME].copy_from_slice(&noise(1, SIZE)[..SAME]);
    std::fs::write(&disk, &data).unwrap();
    let new = cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    cluster.fake.give_up(old);

    let first = Cycle::begin(&cluster).run(is_shared).await;
    assert_eq!((first.packs, first.points), (0, 1), "packs are struck first");
    assert_eq!(cluster.fake.given_up(), 0);
    assert_eq!(cluster.names("points").len(), 1);
    let second = Cycle::begin(&cluster).run(is_shared).await;
    assert_eq!(second.packs, old_packs.len() as u64);
    assert!(second.bytes > SIZE as u64 / 2);
    let packs = cluster.names("packs");
    assert!(old_packs.iter().all(|pack| !packs.contains(pack)));
    assert!(!cluster.names("moved").is_empty(), "the newer point needed some of it");

    // What was moved is found by hints, by verifies, and by the index.
    let to = cluster.path("back.img");
    cluster.run(cluster.restore(new, &to)).await;
    assert!(std::fs::read(&to).unwrap() == data);
    let verify = cluster.fake.enqueue(Cluster::verify("contents"));
    cluster.fake.done(verify).await;
    assert_eq!(cluster.fake.job(verify).findings.unwrap().count, 0);
    let again = cluster.fake.enqueue(cluster.backup(ItemId([6; 16]), &disk));
    cluster.fake.done(again).await;
    assert_eq!(cluster.fake.job(again).counts.bytes_new, 0);

    // Later cycles find nothing to free, and delete lists that no catalogue names any more.
    for _ in 0..2 {
        let later = Cycle::begin(&cluster).run(is_shared).await;
        assert_eq!((later.packs, later.points), (0, 0));
        assert_eq!(cluster.names("lists").len(), 3);
    }
    let to = cluster.path("again.img");
    cluster
        .run(cluster.restore(cluster.fake.point_of(again).unwrap(), &to))
        .await;
    assert!(std::fs::read(&to).unwrap() == data);
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_job_frees_space_and_moves_what_points_still_need() {
    frees_space(false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_jobs_free_space_and_tell_each_other_what_they_found() {
    frees_space(true).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_was_killed_before_the_packs_went_is_followed_by_one_that_deletes_them() {
    let (cluster, first) = Cluster::with_vault(Terms::default()).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    let old = cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    let mut data = noise(2, SIZE);
    data[..SAME].copy_from_slice(&noise(1, SIZE)[..SAME]);
    std::fs::write(&disk, &data).unwrap();
    let new = cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    cluster.fake.give_up(old);
    Cycle::begin(&cluster).run(false).await;

    let mut cycle = Cycle::begin(&cluster);
    cycle.part(SweepStep::Alone, 0, 1).await;
    cluster.fake.count_list();
    cluster.gate.hold("delete", "packs/");
    let step = SweepStep::Delete;
    let job = cluster.fake.enqueue(Work::Sweep(SweepWork {
        step,
        ..cycle.work.clone()
    }));
    until("a pack is about to go", || cluster.gate.is_reached()).await;
    first.kill().await;
    cluster.gate.open();
    let second = cluster.start("worker");
    cluster.fake.done(job).await;
    assert!(cluster.fake.job(job).swept.unwrap().freed.unwrap().packs > 0);
    // It does no harm to do all of it once more.
    let freed = cycle.part(step, 0, 1).await.freed.unwrap();
    assert_eq!((freed.packs, freed.bytes), (0, 0));
    let to = cluster.path("back.img");
    cluster.run(cluster.restore(new, &to)).await;
    assert!(std::fs::read(&to).unwrap() == data);
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_point_that_the_log_forgot_counts_again_and_a_late_manifest_does_not() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    let point = cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    let manifest = cluster.names("points").remove(0);
    let bytes = std::fs::read(&manifest).unwrap();

    cluster.fake.forget(point);
    let step = SweepStep::Alone;
    let cycle = Cycle::begin(&cluster);
    let job = cluster.fake.enqueue(Work::Sweep(cycle.work.clone()));
    cluster.fake.done(job).await;
    let swept = cluster.fake.job(job).swept.unwrap();
    assert!(swept.list.is_none(), "the cycle did not see the point");
    let adopted = cluster.fake.adopted().into_iter().map(|adopted| adopted.point);
    assert_eq!(adopted.collect::<Vec<_>>(), [point]);

    cluster.fake.give_up(point);
    Cycle::begin(&cluster).run(false).await;
    assert_eq!(cluster.names("points"), [""; 0]);
    std::fs::create_dir_all(Path::new(&manifest).parent().unwrap()).unwrap();
    std::fs::write(&manifest, bytes).unwrap();
    Cycle::begin(&cluster).part(step, 0, 1).await;
    assert_eq!(
        cluster.names("points"),
        [""; 0],
        "its session had ended before the list"
    );
    assert_eq!(cluster.fake.adopted().len(), 1);
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_point_that_the_marks_saw_is_never_late_and_one_that_cannot_be_read_ends_the_cycle() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let disk = cluster.disk("web.img", 1, SIZE);
    let point = cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    Cycle::begin(&cluster).run(false).await;
    let manifest = cluster.names("points").remove(0);
    let whole = std::fs::read(&manifest).unwrap();

    // Whoever took the vault over could not read it.
    cluster.fake.forget(point);
    std::fs::write(&manifest, b"rubbish").unwrap();
    let cycle = Cycle::begin(&cluster);
    let job = cluster.fake.enqueue(Work::Sweep(cycle.work.clone()));
    let failure = cluster.fake.failed(job).await;
    assert_eq!(failure.kind, Kind::Corrupt);
    assert!(failure.message.contains("points/"), "{}", failure.message);

    std::fs::write(&manifest, whole).unwrap();
    let cycle = Cycle::begin(&cluster);
    let job = cluster.fake.enqueue(Work::Sweep(cycle.work.clone()));
    cluster.fake.done(job).await;
    let adopted = cluster.fake.adopted().into_iter().map(|adopted| adopted.point);
    assert_eq!(adopted.collect::<Vec<_>>(), [point]);
    assert_eq!(cluster.names("points"), [manifest]);
    worker.stop().await;
}
