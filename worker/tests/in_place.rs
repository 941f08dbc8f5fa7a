//! Restores onto disks that are there, broken off at half: no such disk can be taken for the machine's.

use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::Path;

use tresor_storage::bounds::SEGMENT;
use tresor_storage::manifest::Manifest;
use tresor_worker::backup::Changes;
use tresor_worker::restore::{self, Existing};
use tresor_worker::unfinished::UnfinishedDisks;

use crate::disks::{Loop, SmallDisk, noise};
use crate::pipeline::{Bench, assert_equal};

const SIZE: usize = 3 * SEGMENT as usize;
const MARK: &[u8] = b"Tresor has begun to restore this disk";

/// Backs a disk up twice. Most of the second point's data are in packs that the first backup put: their names are given, too.
async fn two_points(bench: &Bench, disk: &Path) -> (Manifest, Vec<String>) {
    std::fs::write(disk, noise(1, SIZE)).unwrap();
    let first = bench.back_up(&[("vda", disk)], None, Changes::Unknown).await;
    let old = bench.store.objects().into_keys();
    let old = old.filter(|name| name.starts_with("packs/")).collect();
    let file = std::fs::File::options().write(true).open(disk).unwrap();
    file.write_all_at(&noise(2, SEGMENT as usize), SEGMENT).unwrap();
    let second = bench
        .back_up(&[("vda", disk)], Some(&first.manifest), Changes::Unknown)
        .await;
    (second.manifest, old)
}

/// Restores while the store has lost these packs, and then gives them back.
async fn restores_in_part(bench: &Bench, point: &Manifest, lost: &[String], to: &Path, existing: Existing) {
    let objects = bench.store.objects();
    for pack in lost {
        bench.store.replace(pack, "lost");
    }
    let restored = bench.restore_into(to, point, &["vda"], existing).await;
    assert!(restored.is_err() || !restored.unwrap()[0].damage.is_empty());
    for pack in lost {
        bench.store.replace(pack, objects[pack].clone());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_that_is_overwritten_cannot_boot_before_it_is_complete() {
    let bench = Bench::new();
    let (disk, file) = (bench.path("vda.raw"), bench.path("device"));
    std::fs::write(&file, noise(7, SIZE)).unwrap();
    let Some(device) = Loop::or_skipped(&file) else {
        return;
    };
    let device = Path::new(&device.0);
    let (point, packs) = Box::pin(two_points(&bench, &disk)).await;
    restores_in_part(&bench, &point, &packs, device, Existing::Overwrite).await;
    let left = std::fs::read(device).unwrap();
    assert!(left.starts_with(MARK) && left[512..4096].iter().all(|byte| *byte == 0));
    assert_eq!(UnfinishedDisks::of(&bench.path("home")).all().len(), 1);

    let restored = bench.restore_into(device, &point, &["vda"], Existing::Overwrite).await;
    assert!(restored.unwrap()[0].damage.is_empty());
    assert_equal(&disk, device);
    assert!(UnfinishedDisks::of(&bench.path("home")).all().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn where_files_can_be_cloned_a_disk_is_old_until_a_complete_one_takes_its_place() {
    let bench = Bench::new();
    let Some(mounted) = SmallDisk::or_skipped_with_clones(bench.path("mounted")) else {
        return;
    };
    let (disk, target) = (bench.path("vda.raw"), mounted.0.join("vda.raw"));
    let (point, packs) = Box::pin(two_points(&bench, &disk)).await;
    let mut old = noise(1, SIZE);
    old[100..200].fill(1);
    std::fs::write(&target, &old).unwrap();
    let inode = || std::fs::metadata(&target).unwrap().ino();
    let before = inode();

    restores_in_part(&bench, &point, &packs, &target, Existing::InPlace).await;
    assert!(std::fs::read(&target).unwrap() == old && inode() == before);
    assert_eq!(std::fs::read_dir(&mounted.0).unwrap().count(), 1, "no clone is left");

    let restored = bench.restore_into(&target, &point, &["vda"], Existing::InPlace).await;
    let restored = restored.unwrap().remove(0);
    assert_equal(&disk, &target);
    assert_ne!(inode(), before, "another file has its place");
    assert!(restored.bytes_fetched < SIZE as u64, "what is equal is not fetched");

    // Nothing differs now, so nothing takes its place.
    let before = inode();
    bench
        .restore_into(&target, &point, &["vda"], Existing::InPlace)
        .await
        .unwrap();
    assert_eq!(inode(), before);
}

/// How a restore in place would write the only disk of a point, and how many bytes.
async fn planned(bench: &Bench, point: &Manifest, to: &Path) -> (String, u64) {
    let placed = restore::place_disks(restore::choose_disks(point, &[]).unwrap(), to, None);
    let (reader, gap) = (&bench.engine.reader, restore::MERGE_GAP_LOCAL);
    let plan = restore::outlook(reader, point, &placed, to, Existing::InPlace, gap);
    let disk = Box::pin(plan).await.unwrap().disks.remove(0);
    (disk.way, disk.bytes_written.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_plan_promises_a_clone_only_if_there_is_room_for_all_that_differs() {
    let bench = Bench::new();
    let Some(mounted) = SmallDisk::or_skipped_with_clones(bench.path("mounted")) else {
        return;
    };
    // The disk is larger than the file system, and has little data in each segment.
    let segments = 70;
    let (disk, target) = (bench.path("vda.raw"), mounted.0.join("vda.raw"));
    let [source, there] = [&disk, &target].map(|path| std::fs::File::create(path).unwrap());
    for file in [&source, &there] {
        file.set_len(segments * SEGMENT).unwrap();
    }
    for segment in 0..segments {
        source.write_all_at(&noise(segment, 4096), segment * SEGMENT).unwrap();
    }
    let point = bench.back_up(&[("vda", &disk)], None, Changes::Unknown).await.manifest;
    let inode = || std::fs::metadata(&target).unwrap().ino();
    let before = inode();

    let (way, all) = planned(&bench, &point, &target).await;
    assert_eq!(way, "in place");
    let restored = bench.restore_into(&target, &point, &["vda"], Existing::InPlace).await;
    assert!(restored.unwrap()[0].damage.is_empty());
    assert_eq!(inode(), before, "the restore does what its plan says");

    there.write_all_at(&[1], 5 * SEGMENT).unwrap();
    let (way, one) = planned(&bench, &point, &target).await;
    assert_eq!((way.as_str(), one), ("clone", all / segments));
    bench
        .restore_into(&target, &point, &["vda"], Existing::InPlace)
        .await
        .unwrap();
    assert_ne!(inode(), before, "the restore does what its plan says");
}
