//! In a vault of format 2, a small write stores only its grains.

use std::os::unix::fs::FileExt as _;
use std::sync::Arc;

use tresor_storage::manifest::Manifest;
use tresor_storage::recipe::Tree;
use tresor_storage::seal::FrameKind;
use tresor_storage::vault::names;
use tresor_tests::disk::{Disk, MemorySink};
use tresor_tests::random::Random;
use tresor_tests::vault::{Stage, assert_same};
use tresor_vocabulary::counts::Counts;
use tresor_worker::backup::Changes;
use tresor_worker::live::source::differences;
use tresor_worker::point_disk::{Piece, PointDisk};
use tresor_worker::restore::{self, RestoreRequest};

struct Database {
    stage: Stage,
    random: Random,
    disk: Disk,
    point: Manifest,
}

impl Database {
    /// Its only segment has changed once, so the cache knows it.
    async fn new() -> Self {
        let (stage, mut random, mut disk) = (Stage::of_format(2).await, Random::seeded(1), Disk::empty(0));
        disk.bytes = random.bytes((2 << 20) - 100);
        let point = stage.back_up(&[("vda", &disk)], None).await.unwrap().manifest;
        let mut database = Self {
            stage,
            random,
            disk,
            point,
        };
        database.night(1, true).await;
        database
    }

    async fn night(&mut self, pages: usize, is_tracked: bool) -> Counts {
        self.disk.clean();
        self.disk.write_pages(&mut self.random, pages);
        let changes = match is_tracked {
            true => Changes::Only(self.disk.changed()),
            false => Changes::Unknown,
        };
        let disks = vec![("vda", &self.disk, changes)];
        let made = self.stage.back_up_changes(disks, Some(&self.point)).await.unwrap();
        self.point = made.manifest;
        made.counts
    }

    fn tree(&self) -> Tree {
        Tree::new(
            self.point.disks[0].root,
            self.stage.vault.ids.clone(),
            self.stage.reader(),
        )
    }

    async fn is_patched(&self) -> bool {
        let disks = [("vda", &self.disk.bytes[..])];
        self.stage
            .expect_restores(&self.point, &disks, "the newest point")
            .await;
        self.stage.first_leaf(&self.point).await.is_patched()
    }
}

#[tokio::test]
async fn a_night_stores_the_changed_grains_and_needs_no_old_data() {
    let mut db = Database::new().await;
    for (pack, bytes) in db.stage.packs() {
        let mut bytes = bytes.to_vec();
        for frame in db.stage.frames(pack, FrameKind::Data) {
            bytes[frame].fill(0);
        }
        db.stage.memory.replace(&names::pack(pack), bytes);
    }
    for is_tracked in [true, false, true] {
        let counts = db.night(20, is_tracked).await;
        let changed: u64 = db.disk.changed().iter().map(|extent| extent.length).sum();
        assert_eq!(counts.bytes_new, changed.next_multiple_of(4096));
        assert_eq!(counts.bytes_read == changed, is_tracked);
        assert!(
            counts.bytes_scrambled > changed / 2,
            "the ransomware signal sees patches"
        );
    }
}

#[tokio::test]
async fn exports_and_restores_in_place_read_patches() {
    let mut db = Database::new().await;
    let sink = MemorySink::holding(db.disk.bytes.clone());
    db.night(50, false).await;
    db.night(50, true).await;
    assert!(db.is_patched().await);
    let root = db.point.disks[0].root;
    let mut read = Vec::new();
    for piece in PointDisk::new(db.stage.reader(), root)
        .read(5000, root.size - 5000)
        .await
        .unwrap()
    {
        let Piece::Data(data) = piece else { panic!("no hole") };
        read.extend_from_slice(&data);
    }
    assert_same(&read, &db.disk.bytes[5000..], "the export");
    let request = RestoreRequest {
        disk: String::from("vda"),
        root,
        sink: sink.clone(),
        in_place: true,
        allow_damage: false,
        merge_gap: 0,
        cores: 1,
        side_by_side: 1,
        progress: Arc::default(),
        cancel: Default::default(),
    };
    Box::pin(restore::run(&db.stage.reader(), request)).await.unwrap();
    assert_same(&sink.bytes(), &db.disk.bytes, "the target");
}

#[tokio::test]
async fn a_stale_damaged_or_lost_cache_only_costs_space() {
    let mut db = Database::new().await;
    let path = db.stage.grain_cache().unwrap();
    // The cache is ahead of the parent, as after a failed backup.
    let parent = db.point.clone();
    db.night(9, false).await;
    db.point = parent;
    db.night(0, false).await;
    assert!(!db.is_patched().await);

    let file = std::fs::File::options().write(true).open(&path).unwrap();
    file.write_all_at(&[0; 16], file.metadata().unwrap().len() - 100)
        .unwrap();
    db.night(9, true).await;
    assert!(!db.is_patched().await);

    db.night(9, true).await;
    std::fs::remove_file(path).unwrap();
    assert_eq!(db.night(0, false).await.bytes_new, 0);
    assert!(db.is_patched().await);
}

#[tokio::test]
async fn patches_neither_hide_nor_feign_a_wrong_bitmap() {
    let mut db = Database::new().await;
    db.night(9, true).await;
    let parent = db.tree();
    let print = parent.child(0, 0).await.unwrap().unwrap().print.unwrap();
    let prints = db.stage.vault.fingerprinter().unwrap();
    assert!(prints.matches(print, &[&db.disk.bytes[..], &[0; 100]].concat()));
    db.night(9, false).await;
    assert!(!prints.matches(print, &[&db.disk.bytes[..], &[0; 100]].concat()));
    assert_eq!(differences(&parent, &db.tree()).await.unwrap(), db.disk.changed());

    let parent = db.tree();
    std::fs::remove_file(db.stage.grain_cache().unwrap()).unwrap();
    db.night(1, false).await;
    assert_eq!(differences(&parent, &db.tree()).await.unwrap(), []);
}

#[tokio::test]
async fn a_segment_is_cut_again_before_dead_grains_pile_up() {
    let mut db = Database::new().await;
    // Each night leaves about one live grain in each of its chunks.
    for night in 1..37 {
        for grain in (0..512).filter(|grain| grain % 4 != 3 && grain * 7 % 37 >= night) {
            db.disk.bytes[grain * 4096..][..8].copy_from_slice(&db.random.bytes(8));
        }
        db.night(0, false).await;
        let leaf = db.stage.first_leaf(&db.point).await;
        if !leaf.is_patched() {
            return assert!(night > 10 && !db.is_patched().await);
        }
    }
    panic!("the leaf grows without a bound");
}

#[tokio::test]
async fn a_new_cut_counts_only_new_data_as_scrambled() {
    let mut db = Database::new().await;
    db.night(200, false).await;
    assert!(db.night(3000, false).await.bytes_scrambled > 3 << 19);
    db.night(200, false).await;
    assert!(db.night(1, false).await.bytes_scrambled < 1 << 19);
    // Without the cache, old and new data of patched chunks cannot be told apart. They count once, or a lost cache would blind the signal.
    std::fs::remove_file(db.stage.grain_cache().unwrap()).unwrap();
    assert!(db.night(1, false).await.bytes_scrambled > 1 << 19);
    assert!(db.night(1, false).await.bytes_scrambled < 1 << 19);
}
