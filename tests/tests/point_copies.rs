//! What a backup copy reads and stores, counted.
#![expect(clippy::print_stdout, reason = "docs/reference/benchmarks.md has these ratios")]

use std::collections::BTreeSet;
use std::sync::Arc;

use tresor_storage::backend::{Counters, Metered};
use tresor_storage::bounds::SEGMENT;
use tresor_storage::manifest::Manifest;
use tresor_storage::seal::FrameKind;
use tresor_storage::vault::{VaultReader, names};
use tresor_tests::disk::Disk;
use tresor_tests::random::Random;
use tresor_tests::vault::Stage;
use tresor_vocabulary::ids::PointId;
use tresor_worker::backup::{self, BackupRequest, Steering, point_copy};

const SEGMENTS: usize = 12;
const PAGE: usize = 4096;

struct Copied {
    request: BackupRequest,
    manifest: Manifest,
    /// From the store of the source.
    bytes_read: u64,
    requests: u64,
}

async fn copy(source: &Stage, origin: &Manifest, target: &Stage, parent: Option<Manifest>) -> Copied {
    let counters = Arc::new(Counters::default());
    let metered = source.rewrapped(Arc::new(Metered::new(source.memory.clone(), Arc::clone(&counters))));
    let reader = Arc::new(VaultReader::with_room(
        metered.vault,
        None,
        point_copy::SOURCE_CACHE_BYTES,
    ));
    let engine = target.engine();
    let request = point_copy::request(&reader, origin, PointId::random(), &engine.reader, parent)
        .await
        .unwrap();
    let request = BackupRequest {
        item: target.item,
        ..request
    };
    let made = Box::pin(backup::run(&engine, request.clone(), Steering::default()))
        .await
        .unwrap();
    Copied {
        request,
        manifest: made.manifest,
        bytes_read: counters.snapshot().bytes_got,
        requests: counters.snapshot().requests(),
    }
}

/// The stored size of the data frames that these segments of a point need.
async fn frame_bytes(stage: &Stage, point: &Manifest, segments: &BTreeSet<usize>) -> usize {
    let (tree, mut needed) = (stage.tree(point, "vda"), BTreeSet::new());
    for segment in segments {
        let hints = tree.leaf(*segment as u64).await.unwrap().unwrap().hints();
        needed.extend(
            hints
                .into_iter()
                .map(|hint| (hint.pack, hint.frame_offset, hint.frame_length)),
        );
    }
    needed.into_iter().map(|(.., length)| length as usize).sum()
}

fn size(stage: &Stage) -> f64 {
    stage.memory.objects().values().map(bytes::Bytes::len).sum::<usize>() as f64
}

fn noise(random: &mut Random, segments: usize) -> Disk {
    let mut disk = Disk::empty(0);
    disk.bytes = random.bytes(segments * SEGMENT as usize);
    disk
}

/// Each night writes 20 pages into one segment, and every third point is copied.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_reads_only_changed_segments_and_is_as_small_as_a_backup() {
    for format in [1, 2] {
        let (source, target, direct) = (
            Stage::of_format(format).await,
            Stage::of_format(format).await,
            Stage::of_format(format).await,
        );
        let mut random = Random::seeded(format);
        let (mut disk, mut changed) = (noise(&mut random, SEGMENTS), BTreeSet::from_iter(0..SEGMENTS));
        let (mut newest, mut newest_copy, mut newest_direct) = (None, None, None);
        for night in 0..10 {
            let segment = random.place(SEGMENTS);
            for _ in 0..20 {
                let offset = segment * SEGMENT as usize + random.place(1024) * PAGE;
                disk.bytes[offset..offset + PAGE].copy_from_slice(&random.bytes(PAGE));
            }
            changed.insert(segment);
            let point = source
                .back_up(&[("vda", &disk)], newest.as_ref())
                .await
                .unwrap()
                .manifest;
            if night % 3 == 0 {
                let copied = copy(&source, &point, &target, newest_copy).await;
                let ratio = copied.bytes_read as f64 / frame_bytes(&source, &point, &changed).await as f64;
                println!(
                    "format {format}, night {night}: the copy reads {ratio:.3} of the frames of {} segments",
                    changed.len()
                );
                assert!(ratio <= 1.2);
                assert_eq!(copied.manifest.time, point.time);
                newest_copy = Some(copied.manifest);
                newest_direct = Some(
                    direct
                        .back_up(&[("vda", &disk)], newest_direct.as_ref())
                        .await
                        .unwrap()
                        .manifest,
                );
                println!(
                    "the target has {} bytes, and direct backups have {}",
                    size(&target),
                    size(&direct)
                );
                changed.clear();
            }
            newest = Some(point);
        }
        assert!(size(&target) / size(&direct) <= 1.05);
        target
            .expect_restores(&newest_copy.unwrap(), &[("vda", &disk.bytes)], "the last copy")
            .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn copies_in_any_order_follow_resizes_and_holes() {
    let (source, target, mut random) = (Stage::new().await, Stage::of_format(2).await, Random::seeded(3));
    let (mut disk, mut points) = (noise(&mut random, 2), Vec::new());
    for size in [8 << 20, (4 << 20) + 512, 13 << 20, 3 << 20, 0] {
        disk.bytes.resize(size, 0);
        let made = source
            .back_up(&[("vda", &disk)], points.last().map(|(point, _)| point))
            .await
            .unwrap();
        points.push((made.manifest, disk.bytes.clone()));
    }
    let mut parent = None;
    for (point, bytes) in [0, 2, 1, 4, 3, 0].map(|at| &points[at]) {
        let copied = copy(&source, point, &target, parent).await;
        point_copy::verify(&copied.request, &target.reader(), &copied.manifest, true)
            .await
            .unwrap();
        target
            .expect_restores(&copied.manifest, &[("vda", bytes)], "a copy")
            .await;
        parent = Some(copied.manifest);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_parent_without_leaf_ids_costs_a_full_read_and_a_verify_finds_a_damaged_copy() {
    let (source, target, disk) = (Stage::new().await, Stage::new().await, noise(&mut Random::seeded(4), 2));
    let point = source.back_up(&[("vda", &disk)], None).await.unwrap().manifest;
    let parent = target.back_up(&[("vda", &disk)], None).await.unwrap().manifest;
    let copied = copy(&source, &point, &target, Some(parent)).await;
    assert!(copied.bytes_read >= 2 * SEGMENT);

    let (pack, bytes) = target.packs().into_iter().max_by_key(|(_, bytes)| bytes.len()).unwrap();
    let mut bytes = bytes.to_vec();
    bytes[target.frames(pack, FrameKind::Data)[0].end - 1] ^= 1;
    target.memory.replace(&names::pack(pack), bytes);
    point_copy::verify(&copied.request, &target.reader(), &copied.manifest, false)
        .await
        .unwrap_err();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_first_copy_fetches_each_frame_once_and_with_few_requests() {
    let (source, mut random) = (Stage::of_format(2).await, Random::seeded(1));
    let (mut disk, mut point) = (noise(&mut random, 4), None);
    for _ in 0..6 {
        disk.write_pages(&mut random, 100);
        point = Some(
            source
                .back_up(&[("vda", &disk)], point.as_ref())
                .await
                .unwrap()
                .manifest,
        );
    }
    let (point, target) = (point.unwrap(), Stage::new().await);
    let copied = copy(&source, &point, &target, None).await;
    let needed = frame_bytes(&source, &point, &(0..4).collect()).await;
    assert!(copied.bytes_read < needed as u64 * 11 / 10);
    // The data alone have over 40 frames.
    assert!(copied.requests < 25, "{}", copied.requests);
    target
        .expect_restores(&copied.manifest, &[("vda", &disk.bytes)], "the copy")
        .await;
}
