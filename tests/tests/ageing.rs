//! The newest point stays cheap to read, because backups store fragmented segments again.

use tresor_storage::bounds::SEGMENT;
use tresor_storage::manifest::Manifest;
use tresor_storage::recipe::Leaf;
use tresor_tests::disk::Disk;
use tresor_tests::random::Random;
use tresor_tests::vault::Stage;
use tresor_vocabulary::counts::Counts;
use tresor_worker::backup::Changes;
use tresor_worker::extent::Extent;

/// So a night may store one segment again.
const SEGMENTS: usize = 25;
/// The data of a busy segment. The others have one page.
const DATA: usize = 512 << 10;
const BUSY: usize = 3;
const PAGE: usize = 4096;
const PAGES_A_NIGHT: usize = 6;

struct Database {
    stage: Stage,
    random: Random,
    disk: Disk,
    point: Manifest,
}

impl Database {
    async fn new() -> Self {
        let (stage, mut random) = (Stage::of_format(2).await, Random::seeded(1));
        let mut disk = Disk::empty(SEGMENTS * SEGMENT as usize);
        for (number, segment) in disk.bytes.chunks_mut(SEGMENT as usize).enumerate() {
            let length = if number < BUSY { DATA } else { PAGE };
            segment[..length].copy_from_slice(&random.bytes(length));
        }
        let point = stage.back_up(&[("vda", &disk)], None).await.unwrap().manifest;
        Self {
            stage,
            random,
            disk,
            point,
        }
    }

    /// Overwrites some pages of each busy segment, and backs up.
    async fn back_up(&mut self) -> Counts {
        let mut changed = Vec::new();
        for segment in (0..BUSY).flat_map(|segment| [segment; PAGES_A_NIGHT]) {
            let offset = segment * SEGMENT as usize + self.random.place(DATA / PAGE) * PAGE;
            self.disk.bytes[offset..offset + PAGE].copy_from_slice(&self.random.bytes(PAGE));
            changed.push(Extent::between(offset as u64, (offset + PAGE) as u64));
        }
        let made = self
            .stage
            .back_up_changes(vec![("vda", &self.disk, Changes::Only(changed))], Some(&self.point))
            .await
            .unwrap();
        self.point = made.manifest;
        made.counts
    }

    async fn leaf(&self, segment: usize) -> Leaf {
        let tree = self.stage.tree(&self.point, "vda");
        tree.leaf(segment as u64).await.unwrap().unwrap()
    }

    /// The bytes that a restore fetches, over the disk's data.
    async fn restore_cost(&self) -> f64 {
        let (sink, outcome) = self
            .stage
            .restore(&self.stage.reader(), &self.point, "vda")
            .await
            .unwrap();
        assert!(sink.bytes() == self.disk.bytes);
        outcome.bytes_fetched as f64 / outcome.bytes_written as f64
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nights_keep_a_restore_cheap_within_their_budget_and_spare_quiet_segments() {
    let mut db = Database::new().await;
    let quiet = db.leaf(BUSY).await;
    // Backups in quick succession have no budget.
    for _ in 0..40 {
        db.back_up().await;
    }
    assert!(db.restore_cost().await > 2.5);

    let changed = (BUSY * PAGES_A_NIGHT * PAGE) as u64;
    db.stage.control.allow_rewrites(false);
    db.stage.pass_night();
    assert!(
        db.back_up().await.bytes_new <= changed,
        "an older worker would not erase the copies"
    );
    db.stage.control.allow_rewrites(true);

    for night in 0..BUSY {
        db.stage.pass_night();
        let counts = db.back_up().await;
        assert!(
            (DATA as u64..=DATA as u64 + changed).contains(&counts.bytes_new),
            "night {night}: {counts:?}"
        );
        assert!(counts.bytes_new - counts.bytes_rewritten <= changed);
        assert!(counts.bytes_scrambled <= changed, "old data are no sign of ransomware");
    }
    assert!(
        db.restore_cost().await < 1.5,
        "the index has led back to the old frames"
    );

    db.stage.pass_night();
    assert!(db.back_up().await.bytes_new <= changed, "no segment is costly");
    assert_eq!(db.leaf(BUSY).await, quiet);
}
