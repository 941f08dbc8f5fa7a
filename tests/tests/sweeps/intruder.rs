//! An intruder has the credentials of a locked store. Every promised point survives, and one is lost without each rule.

use tresor_coordinator::lead::capabilities::Capabilities;
use tresor_coordinator::state::locks::LockTask;
use tresor_storage::vault::names::{HEADER, KEYS, PACKS, POINTS};
use tresor_tests::random::{Random, Replay, seeds};
use tresor_tests::sweeps::{Cluster, How, Locked, PERIOD_DAYS, STILL};
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::rule::Rule;

use super::{MOVING, damage_pack, disk, forget, make_small_packs, needs, run, run_at_once, write_somewhere};

/// After so many days, a lock that nobody extends has ended.
const LAPSE: i64 = PERIOD_DAYS + 9;

async fn back_up(cluster: &std::sync::Arc<Cluster>, number: u64) -> PointId {
    cluster
        .backs_up(cluster.protects(), &disk(number), How::default())
        .await
}

async fn before_first_round(ignores_locks: bool) -> Locked {
    let cluster = Cluster::new().await;
    back_up(&cluster, 1).await;
    make_small_packs(&cluster).await;
    Locked::new(&cluster, 0, ignores_locks).await
}

async fn locked() -> Locked {
    let mut store = before_first_round(false).await;
    store.waits(1).await;
    assert_eq!(store.promised().len(), 4);
    store
}

#[test]
fn condemned_packs_stay_locked() {
    needs(Rule::LockAll, async || {
        let mut store = locked().await;
        store.cluster.frees_space(MOVING).await;
        store.waits(LAPSE).await;
        store.loses().await
    });
}

#[test]
fn an_overwritten_pack_stays_locked() {
    needs(Rule::LockVersion, async || {
        let mut store = locked().await;
        store.suffers(PACKS, true);
        store.waits(LAPSE).await;
        assert_eq!(store.report.foreign, 4);
        store.loses().await
    });
}

#[test]
fn a_lagging_store_keeps_packs_that_have_moved() {
    needs(Rule::LockList, async || {
        let cluster = Cluster::new().await;
        let second = cluster.adds_store(true).await;
        back_up(&cluster, 1).await;
        make_small_packs(&cluster).await;
        cluster.frees_space(MOVING).await;
        super::stores::fill(&cluster, second).await;
        let mut store = Locked::new(&cluster, second, false).await;
        store.waits(1).await;
        cluster.frees_space(MOVING).await;
        store.suffers(PACKS, false);
        store.waits(LAPSE).await;
        store.loses().await
    });
}

#[test]
fn a_disabled_key_ends_no_lock() {
    needs(Rule::LockKeyless, async || {
        let mut store = locked().await;
        store.has_key = false;
        store.suffers(PACKS, false);
        store.waits(LAPSE).await;
        store.loses().await
    });
}

#[test]
fn a_lost_permission_promises_nothing() {
    needs(Rule::LockRefusal, async || {
        let mut store = locked().await;
        store.denies_extensions();
        store.waits(LAPSE).await;
        store.loses().await
    });
}

#[test]
fn a_store_that_ignores_locks_promises_nothing() {
    needs(Rule::LockProbe, async || {
        let mut store = before_first_round(true).await;
        store.waits(1).await;
        store.loses().await
    });
}

#[test]
fn a_part_of_a_round_promises_nothing() {
    needs(Rule::LockRound, async || {
        let mut store = before_first_round(false).await;
        store.runs(LockTask::Round(1)).await.unwrap();
        store.loses().await
    });
}

#[test]
fn the_first_round_waits_for_older_leases() {
    needs(Rule::LockRound, async || {
        let cluster = Cluster::new().await;
        let backup = cluster
            .begins(cluster.protects(), &disk(1), How::default())
            .await
            .unwrap();
        let mut store = Locked::new(&cluster, 0, false).await;
        store.waits(1).await;
        backup.goes_on().await.unwrap();
        store.mirrors(false);
        store.loses().await
    });
}

#[test]
fn a_slow_clock_shortens_no_lock() {
    needs(Rule::LockDate, async || locked().await.loses().await);
}

#[test]
fn an_older_worker_gets_no_lease() {
    needs(Rule::LockWorkers, async || {
        let mut store = locked().await;
        let older = Capabilities {
            keys: false,
            ..Capabilities::ALL
        };
        back_up(&store.cluster, 2).await;
        store.mirrors(!older.covers(store.cluster.log.read(Capabilities::used)));
        store.loses().await
    });
}

#[test]
fn each_object_is_extended_once_a_week_and_garbage_is_purged() {
    run(Box::pin(async {
        assert_eq!(extensions_in_three_weeks(&mut locked().await).await, [3; 8]);
    }));
}

#[test]
fn a_divided_round_extends_and_purges_as_much_and_sees_foreign_changes() {
    run_at_once(Box::pin(async {
        let mut store = locked().await;
        store.cluster.divides_work();
        // A batch runs twice if its helper is late or killed.
        let counts = extensions_in_three_weeks(&mut store).await;
        assert!(
            counts.len() == 8 && counts.iter().all(|count| (3..=6).contains(count)),
            "{counts:?}"
        );
        assert!(store.cluster.helped_batches() > 0);
        store.suffers(PACKS, true);
        store.waits(LAPSE).await;
        assert_eq!((store.report.foreign, store.promised().len()), (4, 4));
        assert_eq!(store.loses().await, None);
    }));
}

/// The extensions of each pack and manifest. Also checks that garbage is purged meanwhile.
async fn extensions_in_three_weeks(store: &mut Locked) -> Vec<u32> {
    let garbage = back_up(&store.cluster, 2).await;
    store.waits(7).await;
    forget(&store.cluster, garbage);
    for _ in 0..2 {
        store.cluster.frees_space(STILL).await;
    }
    store.waits(1).await;
    assert!(store.report.bytes_retained > 256 << 10);
    store.extensions();
    store.waits(21).await;
    let counts = store
        .extensions()
        .into_iter()
        .filter(|(name, _)| name.starts_with(PACKS) || name.starts_with(POINTS));
    assert_eq!((store.report.bytes_retained, store.report.foreign), (0, 0));
    counts.map(|(_, count)| count).collect()
}

#[test]
fn the_versions_of_a_deleted_pack_stay_while_its_moved_data_are_damaged() {
    for is_damaged in [false, true] {
        run(Box::pin(async move {
            let mut store = locked().await;
            for _ in 0..2 {
                store.cluster.frees_space(MOVING).await;
            }
            store.waits(1).await;
            for pack in store.cluster.ground.stage.packs().into_keys().filter(|_| is_damaged) {
                damage_pack(&store.cluster, pack);
            }
            store.waits(21).await;
            assert_eq!(store.report.bytes_retained > 256 << 10, is_damaged);
        }));
    }
}

#[test]
fn a_repair_undoes_foreign_changes() {
    run(Box::pin(async {
        let mut store = locked().await;
        store.suffers(PACKS, true);
        store.suffers(POINTS, false);
        store.runs(LockTask::Repair).await.unwrap();
        assert_eq!((store.report.repaired, store.report.foreign), (8, 0));
    }));
}

#[test]
fn a_repaired_object_gets_the_longer_lock_of_its_original() {
    run(Box::pin(async {
        let mut store = locked().await;
        store.repairs_object_locked_for(HEADER, 1000);
        let original = store.locks_of(HEADER)[1];
        assert!(original.is_some());
        store.waits(2).await;
        assert_eq!(store.locks_of(HEADER), [original; 2]);
    }));
}

#[test]
fn a_repaired_header_and_key_revision_raise_no_alarm() {
    run(Box::pin(async {
        let mut store = locked().await;
        let objects = store.cluster.ground.objects(0);
        // These flips leave both objects readable.
        let year = objects[HEADER].windows(2).position(|bytes| bytes == b"20").unwrap();
        store.repairs_flipped_bit(HEADER, year);
        let (revision, bytes) = objects.iter().find(|(name, _)| name.starts_with(KEYS)).unwrap();
        store.repairs_flipped_bit(revision, bytes.len() - 1);
        store.runs(LockTask::Repair).await.unwrap();
        assert_eq!((store.report.repaired, store.report.foreign), (0, 0));
    }));
}

#[test]
fn an_object_without_an_intact_version_raises_no_alarm() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        back_up(&cluster, 1).await;
        damage_pack(&cluster, cluster.ground.stage.packs().into_keys().next().unwrap());
        let mut store = Locked::new(&cluster, 0, false).await;
        store.suffers(PACKS, true);
        store.runs(LockTask::Repair).await.unwrap();
        assert_eq!((store.report.repaired, store.report.foreign), (0, 0));
    }));
}

#[test]
fn promised_points_survive_random_months() {
    for seed in seeds(0..4) {
        let (_replay, mut random) = (Replay(seed), Random::seeded(seed));
        run(Box::pin(async {
            let mut store = locked().await;
            let (cluster, mut points) = (store.cluster.clone(), Vec::new());
            let mut disks = [2, 3].map(|number| (cluster.protects(), disk(number)));
            for step in 0..40 {
                match random.below(6) {
                    0 if !points.is_empty() => forget(&cluster, points.swap_remove(random.place(points.len()))),
                    1 | 2 => cluster.frees_space(MOVING).await,
                    3 if step > 25 => store.suffers(["", PACKS, POINTS, "moved/"][random.place(4)], random.one_in(2)),
                    _ => {
                        let at = write_somewhere(&mut random, &mut disks);
                        points.push(cluster.backs_up(disks[at].0, &disks[at].1, How::default()).await);
                    }
                }
                store.waits(random.below(4).cast_signed()).await;
                assert!(step > 25 || store.report.foreign == 0, "{:?}", store.report);
            }
            assert_eq!(store.promised().len(), cluster.points().len());
            store.proves().await;
            assert_eq!(store.loses().await, None);
        }));
    }
}

/// A store with the cluster's clock, the newest log version, and a whole round.
async fn current() -> Locked {
    let cluster = Cluster::new().await;
    cluster.log.raises_version();
    back_up(&cluster, 1).await;
    make_small_packs(&cluster).await;
    let mut store = Locked::unlocked(&cluster, 0);
    store.locks().await.unwrap();
    store.waits(1).await;
    store
}

#[test]
fn a_failed_proof_withdraws_the_floor_until_a_round_and_a_proof_have_passed() {
    needs(Rule::LockProof, async || {
        let mut store = current().await;
        let (item, until) = (store.cluster.protects(), store.promised()[0].2);
        let point = store.cluster.backs_up(item, &disk(2), How::default()).await;
        store.mirrors(false);
        store.runs(LockTask::Prove(None)).await.unwrap();
        if !store.promised().is_empty() {
            return store.loses_before((item, point), until).await;
        }
        store
            .runs(LockTask::Round(tresor_vocabulary::lock::ALL_SHARES))
            .await
            .unwrap();
        assert!(store.promised().is_empty(), "a round alone is no proof");
        store.waits(1).await;
        assert_eq!(store.promised().len(), 5);
        store.loses_before((item, point), until).await
    });
}

#[test]
fn the_packs_of_a_locked_point_do_not_move() {
    needs(Rule::LockedPacks, async || {
        let mut store = current().await;
        let (cluster, (_, point, _)) = (store.cluster.clone(), store.promised()[0]);
        let until = cluster.log.now().plus(400 * super::DAY);
        store.runs(LockTask::Lock(point, until)).await.unwrap();
        back_up(&cluster, 2).await;
        for _ in 0..2 {
            cluster.frees_space(MOVING).await;
        }
        assert!(
            cluster.ground.objects(0).keys().any(|name| name.starts_with("moved/")),
            "the other packs move"
        );
        store.runs(LockTask::Prove(None)).await.unwrap();
        let proven = store
            .report
            .points
            .iter()
            .find(|proven| proven.point == point.to_string());
        (proven.unwrap().until < until.0 / 1000).then(|| String::from("the point's lock has become an ordinary one"))
    });
}

#[test]
fn a_pack_stays_while_the_target_of_its_redirect_is_missing() {
    needs(Rule::RedirectTarget, async || {
        let cluster = Cluster::new().await;
        back_up(&cluster, 1).await;
        make_small_packs(&cluster).await;
        cluster.frees_space(MOVING).await;
        let packs = || {
            Vec::from_iter(
                cluster
                    .ground
                    .objects(0)
                    .into_keys()
                    .filter(|name| name.starts_with(PACKS)),
            )
        };
        let originals = packs();
        cluster.begins_cycle(MOVING).unwrap();
        while cluster.due() != super::Due::Parts(vec![super::SweepPart::Delete]) {
            cluster.does_next().await.unwrap();
        }
        for copy in packs().iter().filter(|name| !originals.contains(name)) {
            cluster.ground.loses_object(0, copy).await;
        }
        cluster.does_next().await.unwrap();
        (packs() != originals).then(|| String::from("the only copies are deleted"))
    });
}

#[test]
fn a_repair_brings_back_deleted_packs_and_their_list() {
    run(Box::pin(async {
        let mut store = current().await;
        store.cluster.frees_space(STILL).await;
        store.mirrors(true);
        let names = Vec::from_iter(store.cluster.ground.objects(0).into_keys());
        for name in names
            .iter()
            .filter(|name| name.starts_with(PACKS) || name.starts_with("lists/"))
        {
            store.cluster.ground.loses_object(0, name).await;
        }
        store.runs(LockTask::Repair).await.unwrap();
        store.shows_repairs();
        assert_eq!(store.cluster.loses().await, None);
    }));
}

#[test]
fn a_vault_without_pack_lists_is_marked_anew_and_can_be_taken_over() {
    run(Box::pin(async {
        let mut cluster = Cluster::new().await;
        back_up(&cluster, 1).await;
        for is_taken_over in [false, true] {
            cluster.frees_space(STILL).await;
            for name in cluster
                .ground
                .objects(0)
                .keys()
                .filter(|name| name.starts_with("lists/"))
            {
                cluster.ground.loses_object(0, name).await;
            }
            if is_taken_over {
                cluster = cluster.loses_vault().await;
            }
            cluster.frees_space(STILL).await;
            assert_eq!((cluster.points().len(), cluster.loses().await), (1, None));
        }
    }));
}
