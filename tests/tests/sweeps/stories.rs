//! What people get of it: space is freed, restores go on, and what is damaged stops little.

use std::sync::Arc;

use tresor_coordinator::state::command::{Command, SweepKind, SweepPart, SweepSpec};
use tresor_storage::backend::{Backend as _, Counters, Metered};
use tresor_storage::bounds::SEGMENT;
use tresor_storage::catalogue::CATALOGUES_KEPT;
use tresor_storage::seal::FrameKind;
use tresor_storage::vault::{VaultReader, names};
use tresor_tests::random::Random;
use tresor_tests::sweeps::{Cluster, Due, How, STILL, Slow, Trouble};
use tresor_worker::control::manifests;

use super::{MOVING, damage_pack, disk, flip_bits, forget, make_small_packs, of_parts, run, tell_damage};

/// Flips a bit of the newest object in a folder.
fn damage_newest(cluster: &Cluster, folder: &str) {
    let stage = &cluster.ground.stage;
    let name = stage.names(folder).pop().unwrap();
    let mut bytes = stage.memory.objects()[&name].to_vec();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    stage.memory.replace(&name, bytes);
}

#[test]
fn what_nobody_needs_goes_and_the_rest_is_moved_together() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let length = || -> usize { cluster.ground.stage.packs().values().map(|pack| pack.len()).sum() };
        cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        let needed = length();
        let mut points = Vec::new();
        for number in 2..8 {
            points.push(
                cluster
                    .backs_up(cluster.protects(), &disk(number), How::default())
                    .await,
            );
        }
        let all = length();
        let vault = cluster.ground.stage.id();
        cluster.log.does(Command::ForgetPoints { vault, points });
        for _ in 0..3 {
            cluster.frees_space(MOVING).await;
        }
        let left = length();
        assert!(
            left < needed * 5 / 4,
            "{left} of {all} bytes are left, and {needed} needed"
        );
        assert_eq!(cluster.loses().await, None);
        assert_eq!(cluster.finds().await, Vec::<String>::new());
    }));
}

#[test]
fn a_run_that_moves_data_marks_anew_to_know_their_order() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let vault = cluster.ground.stage.id();
        let keeps_marks = || {
            cluster
                .log
                .read(|state| state.sweeps().get(&vault).unwrap().marks.is_some())
        };
        cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        make_small_packs(&cluster).await;
        cluster.frees_space(STILL).await;
        assert!(keeps_marks());
        cluster.frees_space(MOVING).await;
        assert!(!keeps_marks());
    }));
}

#[test]
fn a_point_forgotten_during_a_run_keeps_its_manifest_only_with_its_data() {
    for is_marked in [false, true] {
        run(Box::pin(async {
            let cluster = Cluster::new().await;
            let item = cluster.protects();
            let point = cluster.backs_up(item, &disk(1), How::default()).await;
            let pack = *cluster.ground.stage.packs().keys().next().unwrap();
            make_small_packs(&cluster).await;
            cluster.frees_space(MOVING).await;
            match is_marked {
                true => cluster.marks(STILL).await,
                false => drop(cluster.begins_cycle(STILL).unwrap()),
            }
            forget(&cluster, point);
            cluster.ends_cycle().await;
            let objects = cluster.ground.stage.memory.objects();
            assert_eq!(objects.contains_key(&names::pack(pack)), is_marked);
            assert_eq!(objects.contains_key(&names::point(item, point)), is_marked);
        }));
    }
}

#[test]
fn a_patched_point_keeps_the_chunks_of_its_forgotten_parents_through_moves() {
    run(Box::pin(async {
        let (cluster, mut random) = (Cluster::of_format(2).await, Random::seeded(1));
        let (item, mut disk, stage) = (cluster.protects(), disk(1), &cluster.ground.stage);
        let mut point = cluster.backs_up(item, &disk, How::default()).await;
        let first = *stage.packs().keys().next().unwrap();
        for _ in 0..8 {
            disk.write_pages(&mut random, 9);
            let next = cluster.backs_up(item, &disk, How::default()).await;
            forget(&cluster, std::mem::replace(&mut point, next));
            cluster.frees_space(MOVING).await;
            assert_eq!(cluster.loses().await, None);
        }
        assert!(!stage.packs().contains_key(&first));
        let (manifest, _) = manifests::read(&stage.vault, &names::point(item, point)).await.unwrap();
        assert!(stage.first_leaf(&manifest).await.is_patched());
        assert_eq!(cluster.finds().await, Vec::<String>::new());
    }));
}

#[test]
fn a_dry_run_changes_nothing() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        cluster.leaves_garbage(&disk(1)).await;
        let before = cluster.ground.stage.memory.objects();
        for marks in [0, 2] {
            let kind = SweepKind::Dry;
            cluster.frees_space(SweepSpec { kind, marks, ..STILL }).await;
        }
        let vault = cluster.ground.stage.id();
        let said = cluster
            .log
            .read(|state| state.sweeps().get(&vault).unwrap().tried.clone());
        assert!(!said.unwrap().1.struck.is_empty(), "it says what would go");
        let after = cluster.ground.stage.memory.objects();
        let packs = |name: &&String| name.starts_with(names::PACKS) || name.starts_with(names::LISTS);
        assert!(before.keys().filter(packs).eq(after.keys().filter(packs)));
    }));
}

#[test]
fn a_reader_goes_on_while_packs_go() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let [first, second] = [cluster.protects(), cluster.protects()];
        let before_it = cluster.backs_up(first, &disk(1), How::default()).await;
        let point = cluster.backs_up(second, &disk(2), How::default()).await;
        make_small_packs(&cluster).await;
        let ground = &cluster.ground;
        let reader = Arc::new(VaultReader::new(Arc::clone(&ground.stage.vault), None));
        ground.restores(&reader, first, before_it).await.unwrap();
        let before = ground.stage.packs();
        cluster.frees_space(MOVING).await;
        cluster.frees_space(MOVING).await;
        let after = ground.stage.packs();
        assert!(before.keys().all(|pack| !after.contains_key(pack)), "all were moved");
        ground.restores(&reader, second, point).await.unwrap();
    }));
}

#[test]
fn a_restore_asks_for_no_pack_that_went() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let item = cluster.protects();
        let point = cluster.backs_up(item, &disk(1), How::default()).await;
        make_small_packs(&cluster).await;
        let stage = &cluster.ground.stage;
        let before = stage.packs();
        cluster.frees_space(MOVING).await;
        cluster.frees_space(MOVING).await;
        let after = stage.packs();
        assert!(before.keys().all(|pack| !after.contains_key(pack)), "all were moved");
        let counters = Arc::new(Counters::default());
        let metered = Metered::new(stage.memory.clone(), Arc::clone(&counters));
        let reader = stage.rewrapped(Arc::new(metered)).reader_without_index();
        cluster.ground.restores(&reader, item, point).await.unwrap();
        let asked = counters.snapshot();
        assert_eq!(asked.errors.missing, 0);
        // The manifest comes first. The pack has a header, a recipe and data. The pack list says that it is gone, and one object where they are now.
        assert_eq!((asked.lists, asked.gets), (1, 6), "{asked:?}");
    }));
}

#[test]
fn what_was_damaged_after_it_was_moved_is_restored_from_the_old_pack_while_that_is_there() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let item = cluster.protects();
        let point = cluster.backs_up(item, &disk(1), How::default()).await;
        make_small_packs(&cluster).await;
        cluster.frees_space(MOVING).await;
        let stage = &cluster.ground.stage;
        let before = stage.packs();
        cluster.begins_cycle(MOVING).unwrap();
        while cluster.due() != Due::Parts(vec![SweepPart::Delete]) {
            cluster.does_next().await.unwrap();
        }
        let slow = Slow::Deletes(names::PACKS);
        let part = cluster.begins_part(SweepPart::Delete, slow).unwrap();
        part.is_late().await;
        assert!(!stage.names(names::MOVED).is_empty());
        for pack in stage.packs().into_keys().filter(|pack| !before.contains_key(pack)) {
            flip_bits(&cluster, pack, &stage.frames(pack, FrameKind::Data));
        }
        let reader = stage.reader_without_index();
        cluster.ground.restores(&reader, item, point).await.unwrap();
    }));
}

#[test]
fn old_packs_stay_until_their_moved_data_read_correctly() {
    for (format, kind) in [(1, FrameKind::Data), (2, FrameKind::Data), (1, FrameKind::Recipe)] {
        run(Box::pin(async move {
            let cluster = Cluster::of_format(format).await;
            cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
            make_small_packs(&cluster).await;
            cluster.frees_space(MOVING).await;
            let stage = &cluster.ground.stage;
            let before = stage.packs();
            cluster.begins_cycle(MOVING).unwrap();
            while cluster.due() != Due::Parts(vec![SweepPart::Delete]) {
                cluster.does_next().await.unwrap();
            }
            let new = stage
                .packs()
                .into_keys()
                .find(|pack| !before.contains_key(pack))
                .unwrap();
            let frames = stage.frames(new, kind);
            flip_bits(&cluster, new, &frames);
            cluster.ends_cycle().await;
            assert!(before.keys().all(|pack| stage.packs().contains_key(pack)));

            // The second flip repairs the frames.
            flip_bits(&cluster, new, &frames);
            cluster.frees_space(STILL).await;
            assert!(before.keys().all(|pack| !stage.packs().contains_key(pack)));
            assert_eq!(cluster.loses().await, None);
        }));
    }
}

async fn run_until_deletion(cluster: &Arc<Cluster>, spec: SweepSpec) {
    cluster.begins_cycle(spec).unwrap();
    while cluster.due() != Due::Parts(vec![SweepPart::Delete]) {
        cluster.does_next().await.unwrap();
    }
}

#[test]
fn a_denied_redirect_does_not_release_the_only_intact_copy() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        make_small_packs(&cluster).await;
        cluster.frees_space(MOVING).await;
        let stage = &cluster.ground.stage;
        let before = stage.packs();
        run_until_deletion(&cluster, MOVING).await;
        for new in stage.packs().into_keys().filter(|pack| !before.contains_key(pack)) {
            flip_bits(&cluster, new, &stage.frames(new, FrameKind::Data));
        }
        cluster.ends_cycle().await;

        run_until_deletion(&cluster, STILL).await;
        cluster.ground.suffers(0, Trouble::Denies(names::MOVED));
        cluster.does_next().await.unwrap();
        cluster.ground.recovers(0);
        assert_eq!(cluster.loses().await, None);
    }));
}

#[test]
fn lost_chunks_keep_the_duplicate_that_reads_correctly() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let (item, stage) = (cluster.protects(), &cluster.ground.stage);
        let newest_pack = || stage.packs().into_keys().next_back().unwrap();
        let point = cluster.backs_up(item, &disk(1), How::default()).await;
        damage_pack(&cluster, newest_pack());
        // Each index leads to a duplicate of its own. Marking asks the first one.
        let mut duplicates = Vec::new();
        for index in [1, 0] {
            let how = How {
                index,
                ..How::default()
            };
            forget(&cluster, cluster.backs_up(cluster.protects(), &disk(1), how).await);
            duplicates.push(newest_pack());
        }
        let rotten = duplicates[1];
        assert!(
            duplicates
                .iter()
                .all(|pack| stage.packs()[pack].len() > disk(1).bytes.len())
        );
        flip_bits(&cluster, rotten, &stage.frames(rotten, FrameKind::Data));
        for _ in 0..2 {
            cluster.frees_space(STILL).await;
        }
        let reader = stage.reader_without_index();
        cluster.ground.restores(&reader, item, point).await.unwrap();
    }));
}

#[test]
fn a_pack_with_a_corrupt_footer_is_moved_and_deleted() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let (item, stage) = (cluster.protects(), &cluster.ground.stage);
        let point = cluster.backs_up(item, &disk(1), How::default()).await;
        let pack = stage.packs().into_keys().next_back().unwrap();
        flip_bits(&cluster, pack, &stage.frames(pack, FrameKind::Footer));
        make_small_packs(&cluster).await;
        for _ in 0..2 {
            cluster.frees_space(MOVING).await;
        }
        assert!(!stage.packs().contains_key(&pack));
        let reader = stage.reader_without_index();
        cluster.ground.restores(&reader, item, point).await.unwrap();
    }));
}

#[test]
fn an_intact_chunk_is_not_traded_for_a_corrupt_duplicate() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let (item, stage) = (cluster.protects(), &cluster.ground.stage);
        let point = cluster.backs_up(item, &disk(1), How::default()).await;
        make_small_packs(&cluster).await;
        cluster.frees_space(MOVING).await;
        cluster.hears_of_list().await;
        let before = stage.packs();
        // The first copy is condemned, so this backup stores a second one.
        cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        let duplicate = stage
            .packs()
            .into_keys()
            .find(|pack| !before.contains_key(pack))
            .unwrap();
        flip_bits(&cluster, duplicate, &stage.frames(duplicate, FrameKind::Data));
        cluster.frees_space(MOVING).await;
        assert!(before.keys().all(|pack| !stage.packs().contains_key(pack)));
        let reader = stage.reader_without_index();
        cluster.ground.restores(&reader, item, point).await.unwrap();
    }));
}

#[test]
fn damage_in_what_was_moved_keeps_the_old_packs_and_is_in_no_new_point() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let (item, disk) = (cluster.protects(), disk(1));
        cluster.backs_up(item, &disk, How::default()).await;
        make_small_packs(&cluster).await;
        cluster.frees_space(MOVING).await;
        let stage = &cluster.ground.stage;
        let before = stage.packs();
        cluster.begins_cycle(MOVING).unwrap();
        while cluster.due() != Due::Parts(vec![SweepPart::Delete]) {
            cluster.does_next().await.unwrap();
        }
        assert!(stage.names(names::MOVED).is_empty(), "nothing leads on yet");
        let points = cluster.points();
        for pack in stage.packs().into_keys().filter(|pack| !before.contains_key(pack)) {
            damage_pack(&cluster, pack);
        }
        cluster.backs_up(item, &disk, How::default()).await;
        cluster.ends_cycle().await;
        cluster.frees_space(STILL).await;
        assert_eq!(cluster.loses().await, None, "the old packs have all of it");
        for pack in before.into_keys() {
            stage.memory.delete(&names::pack(pack)).await.unwrap();
        }
        cluster.ground.is_harmed(points);
        assert_eq!(cluster.loses().await, None, "the new point needs none of them");
    }));
}

#[test]
fn a_backup_names_the_places_to_which_leaves_and_chunks_were_moved() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        // Only the second segment changes.
        let (item, mut disk) = (cluster.protects(), of_parts(&[(1, SEGMENT as usize + (256 << 10))]));
        cluster.backs_up(item, &disk, How::default()).await;
        make_small_packs(&cluster).await;
        cluster.frees_space(MOVING).await;
        cluster.frees_space(MOVING).await;
        disk.bytes[SEGMENT as usize..][..4096].fill(7);
        let point = cluster.backs_up(item, &disk, How::default()).await;
        let stage = &cluster.ground.stage;
        let moved = stage.names(names::MOVED);
        assert!(!moved.is_empty());
        for name in moved {
            stage.memory.delete(&name).await.unwrap();
        }
        let reader = stage.reader_without_index();
        cluster.ground.restores(&reader, item, point).await.unwrap();
    }));
}

#[test]
fn a_backup_stores_again_what_was_damaged_after_it_was_moved() {
    back_up_after_damage_in_moved_data(false);
}

#[test]
fn a_backup_finds_damage_in_moved_data_without_a_pack_list() {
    back_up_after_damage_in_moved_data(true);
}

fn back_up_after_damage_in_moved_data(loses_lists: bool) {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let (item, disk) = (cluster.protects(), disk(1));
        let before_it = cluster.backs_up(item, &disk, How::default()).await;
        make_small_packs(&cluster).await;
        cluster.frees_space(MOVING).await;
        cluster.frees_space(MOVING).await;
        let stage = &cluster.ground.stage;
        for pack in stage.packs().into_keys() {
            damage_pack(&cluster, pack);
        }
        let damaged = cluster
            .ground
            .restores(&stage.reader_without_index(), item, before_it)
            .await;
        assert!(damaged.is_err(), "its hints lead there by `moved/`");
        for name in stage.names(names::LISTS).into_iter().filter(|_| loses_lists) {
            stage.memory.delete(&name).await.unwrap();
        }
        // The disk has not changed, so nothing else than the damage tells that its data are needed again.
        let point = cluster.backs_up(item, &disk, How::default()).await;
        cluster
            .ground
            .restores(&stage.reader_without_index(), item, point)
            .await
            .unwrap();
    }));
}

#[test]
fn a_leaf_that_another_disk_stored_again_is_found_by_the_next_backup() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let (one, other) = (cluster.protects(), cluster.protects());
        let disk = of_parts(&[(1, SEGMENT as usize + (256 << 10))]);
        cluster.backs_up(one, &disk, How::default()).await;
        let stage = &cluster.ground.stage;
        let (pack, _) = stage.packs().pop_first().unwrap();
        cluster.backs_up(other, &disk, How::default()).await;

        // Both disks have their leaves in this frame, and it has none of their nodes.
        let leaves = stage.frames(pack, FrameKind::Recipe).remove(0);
        tell_damage(&cluster, flip_bits(&cluster, pack, &[leaves]), Vec::new());
        for item in [one, other] {
            let point = cluster.backs_up(item, &disk, How::default()).await;
            let reader = Arc::new(VaultReader::new(Arc::clone(&stage.vault), None));
            cluster.ground.restores(&reader, item, point).await.unwrap();
        }
    }));
}

#[test]
fn nobody_writes_for_an_older_copy_of_the_log() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        cluster.leaves_garbage(&disk(1)).await;
        let before = cluster.log.copy();
        cluster.frees_space(STILL).await;
        assert!(cluster.is_newest().await.is_ok());
        cluster.log.falls_back(before);
        assert!(cluster.is_newest().await.is_err());
        // It is an older copy for ever, however many numbers it gives.
        for _ in 0..100 {
            cluster.log.number();
        }
        let objects = cluster.ground.stage.memory.objects();
        for _ in 0..2 {
            let begin = cluster.begins_cycle(STILL).unwrap();
            cluster.does_next().await.unwrap_err();
            cluster.log.does(Command::EndSweep {
                vault: cluster.ground.stage.id(),
                begin,
                why: String::from("a part failed"),
            });
            assert!(cluster.is_newest().await.is_err());
        }
        assert!(cluster.ground.stage.memory.objects() == objects, "nothing was written");
    }));
}

#[test]
fn a_refused_point_is_deleted_while_a_cycle_finds_it() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let backup = cluster
            .nearly_backs_up(cluster.protects(), &disk(1), How::default())
            .await;
        let point = backup.point;
        backup.runs_out();
        cluster.begins_cycle(STILL).unwrap();
        let part = cluster.begins_part(SweepPart::Names, Slow::Finds).unwrap();
        part.is_late().await;
        backup.goes_on().await.unwrap_err();
        assert_eq!(cluster.ground.stage.names(names::POINTS), Vec::<String>::new());
        part.arrives();
        part.ends().await.unwrap();
        assert!(!cluster.points().contains(&point));
        cluster.ends_cycle().await;
        assert_eq!(cluster.loses().await, None);
    }));
}

#[test]
fn a_damaged_list_stops_nothing() {
    run(Box::pin(async {
        let (cluster, disk) = (Cluster::new().await, disk(1));
        cluster.leaves_garbage(&disk).await;
        cluster.backs_up(cluster.protects(), &disk, How::default()).await;
        cluster.frees_space(STILL).await;
        cluster.frees_space(STILL).await;
        damage_newest(&cluster, names::LISTS);
        assert_ne!(cluster.finds().await, Vec::<String>::new());
        // It is deleted when no catalogue names it any more.
        for _ in 0..CATALOGUES_KEPT + 2 {
            cluster.frees_space(STILL).await;
        }
        assert_eq!(cluster.loses().await, None);
        assert_eq!(cluster.finds().await, Vec::<String>::new());
    }));
}

#[test]
fn a_list_that_is_damaged_before_its_packs_go_stops_only_this_cycle() {
    run(Box::pin(async {
        let (cluster, disk) = (Cluster::new().await, disk(1));
        cluster.leaves_garbage(&disk).await;
        let garbage = cluster.ground.stage.packs();
        cluster
            .backs_up(cluster.protects(), &super::disk(2), How::default())
            .await;
        cluster.frees_space(STILL).await;
        cluster.begins_cycle(STILL).unwrap();
        while cluster.due() != Due::Parts(vec![SweepPart::Delete]) {
            cluster.does_next().await.unwrap();
        }
        let damaged = cluster.ground.stage.names(names::LISTS).pop().unwrap();
        damage_newest(&cluster, names::LISTS);
        cluster.ends_cycle().await;
        let lists = cluster.ground.stage.names(names::LISTS);
        assert!(!lists.contains(&damaged), "nobody goes by it if a later read succeeds");
        let left = || {
            let packs = cluster.ground.stage.packs();
            garbage.keys().filter(|pack| packs.contains_key(*pack)).count()
        };
        assert_eq!(left(), garbage.len(), "nobody knows what this list let go");
        cluster.frees_space(STILL).await;
        assert_eq!(left(), 0);
        assert_eq!(cluster.loses().await, None);
    }));
}

#[test]
fn a_purge_is_not_complete_if_its_list_is_damaged_before_the_deletion() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        cluster.log.raises_version();
        let purged = cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        let packs = cluster.ground.stage.packs();
        cluster.backs_up(cluster.protects(), &disk(2), How::default()).await;
        forget(&cluster, purged);
        cluster.frees_space(STILL).await;
        run_until_deletion(&cluster, STILL).await;
        damage_newest(&cluster, names::LISTS);
        let progress = || {
            let has_data = cluster.ground.stage.packs().keys().any(|pack| packs.contains_key(pack));
            (has_data, cluster.log.read(|state| state.forgotten().len()))
        };
        cluster.ends_cycle().await;
        assert_eq!(progress(), (true, 1));
        cluster.frees_space(STILL).await;
        assert_eq!(progress(), (false, 0));
    }));
}

#[test]
fn a_damaged_record_of_moves_stops_only_this_cycle() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let stage = &cluster.ground.stage;
        cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        make_small_packs(&cluster).await;
        let small = stage.packs();
        cluster.frees_space(MOVING).await;
        cluster.begins_cycle(MOVING).unwrap();
        while cluster.due() != Due::Parts(vec![SweepPart::Delete]) {
            cluster.does_next().await.unwrap();
        }
        for name in stage.names(names::CYCLES) {
            stage.memory.replace(&name, "damaged");
        }
        cluster.ends_cycle().await;
        let left = || stage.packs().keys().filter(|pack| small.contains_key(*pack)).count();
        assert_eq!(left(), small.len(), "nobody knows where their data went");
        assert_eq!(cluster.loses().await, None);
        for _ in 0..3 {
            cluster.frees_space(MOVING).await;
        }
        assert_eq!(left(), 0);
        assert_eq!(cluster.loses().await, None);
    }));
}

#[test]
fn a_redirect_that_has_rotted_keeps_its_pack_and_the_list() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let stage = &cluster.ground.stage;
        cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        let first = stage.packs().into_keys().next().unwrap();
        make_small_packs(&cluster).await;
        let small = stage.packs();
        cluster.frees_space(MOVING).await;
        run_until_deletion(&cluster, MOVING).await;
        let rotten = bytes::Bytes::from_static(b"what an earlier attempt has written");
        stage.memory.create(&names::moved(first), &[rotten]).await.unwrap();
        cluster.ends_cycle().await;
        let left = stage.packs().into_keys().filter(|pack| small.contains_key(pack));
        assert_eq!(Vec::from_iter(left), [first]);
        assert_eq!(cluster.loses().await, None);
    }));
}

#[test]
fn the_index_helps_where_an_object_in_moved_is_damaged() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        make_small_packs(&cluster).await;
        cluster.frees_space(MOVING).await;
        cluster.frees_space(MOVING).await;
        damage_newest(&cluster, names::MOVED);
        assert!(cluster.loses().await.is_some());
        assert_ne!(cluster.finds().await, Vec::<String>::new());
        assert_eq!(cluster.loses_with_index().await, None);
        let moved = cluster.ground.stage.names(names::MOVED).pop().unwrap();
        cluster.ground.stage.memory.delete(&moved).await.unwrap();
        assert_eq!(cluster.loses_with_index().await, None);
    }));
}
