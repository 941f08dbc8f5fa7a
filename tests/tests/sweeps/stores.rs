//! A vault in several stores. Each store alone restores what it shows, whatever becomes of the others. Each rule that keeps that is needed, as in `rules`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tresor_coordinator::state::State;
use tresor_coordinator::state::command::{Command, FIRST_STORE, StoreChange};
use tresor_storage::bounds::SEGMENT;
use tresor_storage::seal::FrameKind;
use tresor_storage::vault::names;
use tresor_tests::sweeps::{ALL_ROWS, Cluster, Due, How, STILL, TRIES, Trouble};
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::rule::Rule;

use super::{MOVING, STEPS_OF_CYCLE, disk, do_next, flip_bits, forget, make_small_packs, needs, of_parts, run};

/// Copies to a store until it has everything. If the first job hands points over, the next one compares again.
pub(super) async fn fill(cluster: &Arc<Cluster>, store: u16) {
    for _ in 0..TRIES {
        cluster.copies_to(store).await.unwrap();
        if cluster.has_everything(store) {
            return;
        }
    }
    panic!("store {store} never has everything");
}

/// What a store misses now, or when it was filled.
async fn misses_in_the_end(cluster: &Arc<Cluster>, store: u16) -> Option<String> {
    let missing = cluster.misses_in(store).await;
    if missing.is_some() {
        return missing;
    }
    fill(cluster, store).await;
    cluster.misses_in(store).await
}

/// Frees space until the packs of the first points are gone, and their data are in another one.
async fn move_all(cluster: &Arc<Cluster>) {
    for _ in 0..2 {
        cluster.frees_space(MOVING).await;
    }
}

/// Goes on with a cycle, or begins one, until it is over or waits for a copy job.
async fn try_to_free_space(cluster: &Arc<Cluster>) {
    if cluster.due() == Due::Nothing {
        cluster.begins_cycle(STILL).unwrap();
    }
    for _ in 0..STEPS_OF_CYCLE {
        // If it fails, the leader ends it.
        let _ = do_next(cluster).await;
        if matches!(cluster.due(), Due::Nothing | Due::Waits) {
            return;
        }
    }
    panic!("the cycle never ends: {:?}", cluster.due());
}

/// The points that a store shows.
fn shown_in(cluster: &Cluster, store: u16) -> BTreeSet<PointId> {
    let names = cluster.ground.objects(store).into_keys();
    let points = names.filter_map(|name| names::parse_point(&name));
    points.map(|(_, point)| point).collect()
}

/// The packs, index segments and manifests that a store has.
fn data_in(cluster: &Cluster, store: u16) -> BTreeSet<String> {
    let folders = [names::PACKS, names::INDEX, names::POINTS];
    let names = cluster.ground.objects(store).into_keys();
    names
        .filter(|name| folders.iter().any(|folder| name.starts_with(folder)))
        .collect()
}

#[test]
fn a_backup_asks_each_store_for_the_packs_on_which_it_relies() {
    needs(Rule::Rely, async || {
        let (cluster, disk) = (Cluster::new().await, disk(1));
        let other = cluster.adds_store(false).await;
        cluster.ground.is_away(other, true);
        cluster.leaves_garbage(&disk).await;
        cluster.ground.is_away(other, false);
        cluster.backs_up(cluster.protects(), &disk, How::default()).await;
        misses_in_the_end(&cluster, other).await
    });
}

#[test]
fn a_commit_names_the_packs_on_which_its_point_relies() {
    needs(Rule::Tell, async || {
        let (cluster, disk) = (Cluster::new().await, disk(1));
        let follower = cluster.adds_store(true).await;
        cluster.leaves_garbage(&disk).await;
        cluster.backs_up(cluster.protects(), &disk, How::default()).await;
        misses_in_the_end(&cluster, follower).await
    });
}

#[test]
fn a_point_is_whole_only_where_its_parent_is() {
    needs(Rule::Parent, async || {
        let (cluster, disk) = (Cluster::new().await, disk(1));
        let (item, other) = (cluster.protects(), cluster.adds_store(false).await);
        cluster.ground.is_away(other, true);
        cluster.backs_up(item, &disk, How::default()).await;
        cluster.ground.is_away(other, false);
        cluster.backs_up(item, &disk, How::default()).await;
        misses_in_the_end(&cluster, other).await
    });
}

#[test]
fn packs_of_points_that_were_given_up_are_copied_too() {
    needs(Rule::Every, async || {
        let (cluster, disk) = (Cluster::new().await, disk(1));
        let (item, follower) = (cluster.protects(), cluster.adds_store(true).await);
        let first = cluster.backs_up(item, &disk, How::default()).await;
        cluster.backs_up(item, &disk, How::default()).await;
        forget(&cluster, first);
        misses_in_the_end(&cluster, follower).await
    });
}

#[test]
fn a_store_that_passed_over_a_pack_shows_nothing_before_it_has_what_was_moved() {
    needs(Rule::Defer, async || {
        let cluster = Cluster::new().await;
        let follower = cluster.adds_store(true).await;
        cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        make_small_packs(&cluster).await;
        move_all(&cluster).await;
        // The job hears of the first point alone.
        let copying = cluster.begins_copy(follower, 1).unwrap();
        copying.ends().await.unwrap_err();
        misses_in_the_end(&cluster, follower).await
    });
}

#[test]
fn a_store_deletes_nothing_before_it_has_everything_up_to_the_list() {
    needs(Rule::Level, async || {
        let cluster = Cluster::new().await;
        let follower = cluster.adds_store(true).await;
        cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        make_small_packs(&cluster).await;
        fill(&cluster, follower).await;
        move_all(&cluster).await;
        // The job does not know the list that counts when it reads what the store lacks.
        let copying = cluster.begins_copy(follower, ALL_ROWS).unwrap();
        copying.is_late().await;
        cluster.frees_space(STILL).await;
        copying.ends().await.unwrap();
        misses_in_the_end(&cluster, follower).await
    });
}

#[test]
fn a_store_gets_what_was_moved_before_it_deletes() {
    needs(Rule::Heirs, async || {
        let cluster = Cluster::new().await;
        let follower = cluster.adds_store(true).await;
        cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        make_small_packs(&cluster).await;
        fill(&cluster, follower).await;
        move_all(&cluster).await;
        misses_in_the_end(&cluster, follower).await
    });
}

#[test]
fn manifests_of_points_that_were_given_up_go_before_any_pack() {
    needs(Rule::Manifests, async || {
        let cluster = Cluster::new().await;
        let follower = cluster.adds_store(true).await;
        let point = cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        fill(&cluster, follower).await;
        forget(&cluster, point);
        cluster.frees_space(STILL).await;
        cluster.frees_space(STILL).await;
        misses_in_the_end(&cluster, follower).await
    });
}

#[test]
fn an_object_is_missing_only_if_every_store_says_so() {
    needs(Rule::Absence, async || {
        let cluster = Cluster::new().await;
        let follower = cluster.adds_store(true).await;
        cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        cluster.loses_from(follower).await
    });
}

#[test]
fn a_damaged_pack_is_never_copied() {
    needs(Rule::Sum, async || {
        let cluster = Cluster::new().await;
        cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        cluster.adds_store(true).await;
        let stage = &cluster.ground.stage;
        for pack in stage.packs().into_keys() {
            flip_bits(&cluster, pack, &stage.frames(pack, FrameKind::Data));
        }
        let third = cluster.adds_store(true).await;
        cluster.misses_in(third).await
    });
}

#[test]
fn no_list_of_packs_counts_while_a_store_is_in_doubt() {
    needs(Rule::Doubt, async || {
        let cluster = Cluster::new().await;
        let item = cluster.protects();
        cluster.adds_store(true).await;
        let before = cluster.log.copy();
        cluster.backs_up(item, &disk(1), How::default()).await;
        // The log does not know the point any more, and the only store that has it is away.
        cluster.log.falls_back(before);
        for _ in 0..100 {
            cluster.log.number();
        }
        cluster.hears_of_doubt(FIRST_STORE, "it was away").unwrap();
        cluster.ground.is_away(FIRST_STORE, true);
        cluster.frees_space(STILL).await;
        cluster.ground.is_away(FIRST_STORE, false);
        fill(&cluster, FIRST_STORE).await;
        cluster.ends_cycle().await;
        cluster.frees_space(STILL).await;
        cluster.loses().await
    });
}

#[test]
fn no_pack_goes_as_long_as_a_point_is_only_in_a_store_that_is_away() {
    needs(Rule::Unseen, async || {
        let (cluster, disk) = (Cluster::new().await, disk(1));
        let (item, other) = (cluster.protects(), cluster.adds_store(false).await);
        cluster.leaves_garbage(&disk).await;
        // Both stores have the pack on which this point relies, and one of them has the point.
        cluster.ground.is_away(other, true);
        let backup = cluster.nearly_backs_up(item, &disk, How::default()).await;
        cluster.ground.is_away(other, false);
        // The pack is struck before the point counts.
        cluster.frees_space(STILL).await;
        fill(&cluster, other).await;
        backup.goes_on().await.unwrap();

        let vault = cluster.ground.stage.id();
        cluster.ground.is_away(FIRST_STORE, true);
        cluster.log.does(Command::SetStore {
            vault,
            store: FIRST_STORE,
            change: StoreChange::Away(true),
        });
        try_to_free_space(&cluster).await;
        cluster.ground.is_away(FIRST_STORE, false);
        fill(&cluster, other).await;
        cluster.ends_cycle().await;
        fill(&cluster, FIRST_STORE).await;
        cluster.loses().await
    });
}

#[test]
fn a_store_that_was_set_back_is_compared() {
    needs(Rule::Newest, async || {
        let (cluster, disk) = (Cluster::new().await, disk(1));
        let (item, follower) = (cluster.protects(), cluster.adds_store(true).await);
        let before = cluster.ground.objects(follower);
        cluster.backs_up(item, &disk, How::default()).await;
        fill(&cluster, follower).await;
        cluster.ground.is_set_back(follower, before).await;
        cluster.backs_up(item, &disk, How::default()).await;
        // The first job finds out, and the next one compares.
        if cluster.copies_to(follower).await.is_err() {
            fill(&cluster, follower).await;
        }
        cluster.misses_in(follower).await
    });
}

#[test]
fn a_compared_store_has_also_what_the_listing_of_the_main_one_left_out() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let point = cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        // The newest visible points are brought by their recipes. This one comes by name.
        cluster.log.does(Command::HidePoints {
            points: vec![point],
            by_retention: false,
        });
        cluster.ground.suffers(FIRST_STORE, Trouble::Omits(names::PACKS));
        let other = cluster.adds_store(true).await;
        assert!(cluster.has_everything(other));
        assert_eq!(shown_in(&cluster, other), BTreeSet::from([point]));
        assert_eq!(cluster.misses_in(other).await, None);
    }));
}

#[test]
fn nothing_is_deleted_because_a_store_is_empty_or_was_set_back() {
    run(Box::pin(async {
        for is_empty in [true, false] {
            let cluster = Cluster::new().await;
            let (item, other) = (cluster.protects(), cluster.adds_store(false).await);
            cluster.backs_up(item, &disk(1), How::default()).await;
            let before = match is_empty {
                true => BTreeMap::new(),
                false => cluster.ground.objects(FIRST_STORE),
            };
            cluster.backs_up(item, &disk(2), How::default()).await;
            let all = data_in(&cluster, other);
            cluster.ground.is_set_back(FIRST_STORE, before).await;
            for _ in 0..TRIES {
                for store in [other, FIRST_STORE] {
                    // The first job finds out, and the next one compares.
                    let _ = cluster.copies_to(store).await;
                    assert!(data_in(&cluster, other).is_superset(&all));
                }
                try_to_free_space(&cluster).await;
            }
            for store in [FIRST_STORE, other] {
                assert_eq!(data_in(&cluster, store), all, "store {store}, emptied: {is_empty}");
                assert_eq!(cluster.misses_in(store).await, None);
            }
        }
    }));
}

#[test]
fn a_store_deletes_points_that_were_given_up_after_their_packs_went() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let follower = cluster.adds_store(true).await;
        make_small_packs(&cluster).await;
        cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        fill(&cluster, follower).await;
        assert_eq!(shown_in(&cluster, follower), cluster.points());
        move_all(&cluster).await;
        // By now their data are in another pack, which goes, too.
        for point in cluster.points() {
            forget(&cluster, point);
        }
        for _ in 0..2 {
            cluster.frees_space(STILL).await;
        }
        fill(&cluster, follower).await;
        assert_eq!(data_in(&cluster, follower), BTreeSet::new());
    }));
}

#[test]
fn a_lost_pack_holds_up_only_the_points_that_need_it() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let follower = cluster.adds_store(true).await;
        let harmed = cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        let stage = &cluster.ground.stage;
        for pack in stage.packs().into_keys() {
            flip_bits(&cluster, pack, &stage.frames(pack, FrameKind::Data));
        }
        let whole = cluster.backs_up(cluster.protects(), &disk(2), How::default()).await;
        fill(&cluster, follower).await;
        assert_eq!(shown_in(&cluster, follower), BTreeSet::from([whole]));
        let is_harmed = |state: &State, point: PointId| state.points().get(&point).unwrap().harmed;
        let told = cluster
            .log
            .read(|state| (is_harmed(state, harmed), is_harmed(state, whole)));
        assert_eq!(told, (true, false));
        cluster.ground.is_harmed([harmed]);
        assert_eq!(cluster.misses_in(follower).await, None);
    }));
}

#[test]
fn a_point_that_the_main_store_lacks_and_the_log_does_not_know_comes_there() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let (item, other) = (cluster.protects(), cluster.adds_store(false).await);
        cluster.ground.is_away(FIRST_STORE, true);
        let backup = cluster.nearly_backs_up(item, &disk(1), How::default()).await;
        let point = backup.point;
        backup.runs_out();
        // Its worker is gone for good.
        drop(backup);
        cluster.ground.is_away(FIRST_STORE, false);
        let begin = cluster.begins_cycle(STILL).unwrap();
        cluster.does_next().await.unwrap_err();
        cluster.log.does(Command::EndSweep {
            vault: cluster.ground.stage.id(),
            begin,
            why: String::from("a part failed"),
        });
        fill(&cluster, other).await;
        assert!(cluster.points().contains(&point));
        cluster.frees_space(STILL).await;
        assert_eq!(cluster.loses().await, None);
    }));
}

#[test]
fn a_store_that_is_compared_gets_what_was_moved_before_what_leads_there() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let follower = cluster.adds_store(true).await;
        cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        make_small_packs(&cluster).await;
        fill(&cluster, follower).await;
        move_all(&cluster).await;
        cluster.hears_of_doubt(follower, "somebody says so").unwrap();
        cluster.ground.suffers(FIRST_STORE, Trouble::Unread);
        cluster.copies_to(follower).await.unwrap_err();
        // Whoever takes the vault over from this store alone would go by its list, and follow what leads on.
        let is_early = |name: &String| name.starts_with(names::MOVED) || name.starts_with(names::LISTS);
        assert!(!cluster.ground.objects(follower).keys().any(is_early));
        assert_eq!(cluster.misses_in(follower).await, None);

        cluster.ground.is_away(FIRST_STORE, false);
        fill(&cluster, follower).await;
        assert!(cluster.ground.objects(follower).keys().any(is_early));
        assert_eq!(cluster.misses_in(follower).await, None);
    }));
}

#[test]
fn backups_and_cycles_go_on_without_the_main_store_and_it_gets_all_of_that() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let (item, other) = (cluster.protects(), cluster.adds_store(false).await);
        cluster.backs_up(item, &disk(1), How::default()).await;
        make_small_packs(&cluster).await;
        cluster.ground.is_away(FIRST_STORE, true);
        cluster.log.does(Command::SetStore {
            vault: cluster.ground.stage.id(),
            store: FIRST_STORE,
            change: StoreChange::Away(true),
        });
        cluster.backs_up(item, &disk(2), How::default()).await;
        move_all(&cluster).await;
        assert_eq!(cluster.misses_in(other).await, None);
        assert_eq!(cluster.loses_from(FIRST_STORE).await, None);

        cluster.ground.is_away(FIRST_STORE, false);
        fill(&cluster, FIRST_STORE).await;
        cluster.frees_space(STILL).await;
        for store in [FIRST_STORE, other] {
            fill(&cluster, store).await;
            assert_eq!(cluster.misses_in(store).await, None);
        }
    }));
}

#[test]
fn a_store_that_answers_is_not_taken_for_away_because_another_one_does_not() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let (item, follower) = (cluster.protects(), cluster.adds_store(true).await);
        cluster.backs_up(item, &disk(1), How::default()).await;
        cluster.ground.is_away(FIRST_STORE, true);
        let vault = cluster.ground.stage.id();
        let mut failing = Vec::new();
        for _ in 0..2 {
            cluster.copies_to(follower).await.unwrap_err();
            let look = |state: &State| state.stores().get(&vault).unwrap().stores[&follower].failing.clone();
            failing.push(cluster.log.read(look).unwrap().since);
        }
        assert!(failing[0] < failing[1], "it has answered in between");
    }));
}

#[test]
fn a_store_takes_the_place_of_a_lost_one_that_alone_had_the_newest_list() {
    run(Box::pin(async {
        for has_deleted in [false, true] {
            let cluster = Cluster::new().await;
            let (item, follower) = (cluster.protects(), cluster.adds_store(true).await);
            let point = cluster.backs_up(item, &disk(1), How::default()).await;
            fill(&cluster, follower).await;
            if has_deleted {
                // By an earlier list, the newest pack that the follower had goes there, too.
                forget(&cluster, point);
                cluster.frees_space(STILL).await;
                cluster.frees_space(STILL).await;
                fill(&cluster, follower).await;
                assert_eq!(data_in(&cluster, follower), BTreeSet::new());
            }
            cluster.frees_space(STILL).await;
            cluster.ground.is_away(FIRST_STORE, true);
            let (vault, lost_at) = (cluster.ground.stage.id(), cluster.log.now());
            cluster.copies_to(follower).await.unwrap_err();
            let heard = |state: &State| state.stores().get(&vault).unwrap().stores[&follower].heard;
            assert!(cluster.log.read(heard) > Some(lost_at), "it says that it answers");

            cluster.log.does(Command::SetStore {
                vault,
                store: FIRST_STORE,
                change: StoreChange::Away(true),
            });
            cluster.backs_up(item, &disk(2), How::default()).await;
            fill(&cluster, follower).await;
            assert_eq!(shown_in(&cluster, follower), cluster.points());
            assert_eq!(cluster.misses_in(follower).await, None);
        }
    }));
}

#[test]
fn a_backup_leads_to_what_was_moved_only_if_all_of_its_stores_have_that() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let (item, other) = (cluster.protects(), cluster.adds_store(false).await);
        // The first segment stays as it is.
        let (first, half) = ((4, SEGMENT as usize), 256 << 10);
        cluster
            .backs_up(item, &of_parts(&[first, (1, half), (2, half)]), How::default())
            .await;
        make_small_packs(&cluster).await;
        cluster.ground.is_away(other, true);
        move_all(&cluster).await;
        cluster.ground.is_away(other, false);
        // The second leaf is a new one, and has chunks of the one before.
        cluster
            .backs_up(item, &of_parts(&[first, (1, half), (3, half)]), How::default())
            .await;
        assert_eq!(cluster.misses_in(other).await, None);
        assert_eq!(cluster.misses_in(FIRST_STORE).await, None);
        fill(&cluster, other).await;
        assert_eq!(cluster.misses_in(other).await, None);
    }));
}

#[test]
fn copies_a_fail_over_and_the_way_back_list_no_packs() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let (item, other) = (cluster.protects(), cluster.adds_store(true).await);
        cluster.backs_up(item, &disk(1), How::default()).await;
        fill(&cluster, other).await;
        for store in [FIRST_STORE, other] {
            cluster.ground.suffers(store, Trouble::Unlisted);
        }
        for (number, main) in [(2, other), (3, FIRST_STORE)] {
            cluster.log.does(Command::TurnStores {
                vault: cluster.ground.stage.id(),
                to: vec![main],
                waits: false,
            });
            cluster.backs_up(item, &disk(number), How::default()).await;
            for store in [FIRST_STORE, other] {
                fill(&cluster, store).await;
                assert_eq!(cluster.misses_in(store).await, None);
            }
        }
    }));
}

#[test]
fn a_verify_finds_a_pack_that_has_vanished_with_its_index_segment() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let follower = cluster.adds_store(true).await;
        cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        fill(&cluster, follower).await;
        for name in cluster.ground.objects(follower).into_keys() {
            if name.starts_with(names::PACKS) || name.starts_with(names::INDEX) {
                cluster.ground.loses_object(follower, &name).await;
            }
        }
        assert!(cluster.verifies_store(follower).await.unwrap() > 0);
    }));
}

#[test]
fn a_store_that_joins_after_a_takeover_gets_the_former_claim() {
    run(Box::pin(async {
        let former = Cluster::new().await;
        former.backs_up(former.protects(), &disk(1), How::default()).await;
        let cluster = former.loses_vault().await;
        let replica = cluster.adds_store(true).await;
        fill(&cluster, replica).await;
        let claims = |store| {
            let names = cluster.ground.objects(store).into_keys();
            Vec::from_iter(names.filter(|name| names::parse_claim(name).is_some_and(|(number, _)| number < 3)))
        };
        assert_eq!(claims(replica).len(), 2);
        assert_eq!(claims(replica), claims(FIRST_STORE));
    }));
}

#[test]
fn a_new_store_is_filled_although_all_pack_lists_are_lost() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let point = cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        cluster.frees_space(STILL).await;
        let mut lists = cluster.ground.objects(FIRST_STORE);
        lists.retain(|name, _| name.starts_with(names::LISTS));
        assert!(!lists.is_empty());
        for name in lists.keys() {
            cluster.ground.loses_object(FIRST_STORE, name).await;
        }
        let replica = cluster.adds_store(true).await;
        assert!(cluster.has_everything(replica));
        assert_eq!(cluster.restored_by(replica).await, BTreeSet::from([point]));
    }));
}

#[test]
fn a_replica_gets_new_points_although_all_pack_lists_are_lost() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let replica = cluster.adds_store(false).await;
        cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        fill(&cluster, replica).await;
        cluster.frees_space(STILL).await;
        fill(&cluster, replica).await;
        for store in [FIRST_STORE, replica] {
            let objects = cluster.ground.objects(store).into_keys();
            for name in objects.filter(|name| name.starts_with(names::LISTS)) {
                cluster.ground.loses_object(store, &name).await;
            }
        }
        let point = cluster.backs_up(cluster.protects(), &disk(2), How::default()).await;
        fill(&cluster, replica).await;
        assert!(cluster.restored_by(replica).await.contains(&point));
    }));
}

#[test]
fn a_purge_waits_for_a_replica_that_cannot_read_the_newest_list() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let replica = cluster.adds_store(false).await;
        let purged = cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        let packs = cluster.ground.stage.names(names::PACKS);
        cluster.backs_up(cluster.protects(), &disk(2), How::default()).await;
        fill(&cluster, replica).await;
        forget(&cluster, purged);
        cluster.frees_space(STILL).await;
        fill(&cluster, replica).await;
        cluster.frees_space(STILL).await;
        let newest = cluster.ground.stage.names(names::LISTS).pop().unwrap();
        cluster.ground.stage.memory.replace(&newest, "damaged");
        let progress = || {
            let objects = cluster.ground.objects(replica);
            let has_data = packs.iter().any(|name| objects.contains_key(name));
            (has_data, cluster.log.read(|state| state.forgotten().len()))
        };
        assert!(cluster.copies_to(replica).await.is_err());
        assert_eq!(progress(), (true, 1));
        cluster.frees_space(STILL).await;
        fill(&cluster, replica).await;
        assert_eq!(progress(), (false, 0));
    }));
}

#[test]
fn a_purge_reaches_a_replica_that_was_unreachable_during_two_runs() {
    run(Box::pin(async {
        let cluster = Cluster::new().await;
        let replica = cluster.adds_store(false).await;
        let purged = cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        let packs = cluster.ground.stage.names(names::PACKS);
        cluster.backs_up(cluster.protects(), &disk(2), How::default()).await;
        fill(&cluster, replica).await;
        forget(&cluster, purged);
        cluster.frees_space(STILL).await;
        fill(&cluster, replica).await;
        cluster.ground.is_away(replica, true);
        cluster.frees_space(STILL).await;
        cluster.frees_space(STILL).await;
        assert_eq!(cluster.log.read(|state| state.forgotten().len()), 1);
        cluster.ground.is_away(replica, false);
        fill(&cluster, replica).await;
        let objects = cluster.ground.objects(replica);
        assert!(!packs.iter().any(|name| objects.contains_key(name)));
        assert_eq!(cluster.log.read(|state| state.forgotten().len()), 0);
    }));
}

#[test]
fn the_packs_of_a_former_owner_go_although_its_claim_is_lost() {
    run(Box::pin(async {
        let former = Cluster::new().await;
        let point = former.backs_up(former.protects(), &disk(1), How::default()).await;
        let claims = former.ground.stage.names(names::CLUSTER);
        let cluster = former.loses_vault().await;
        cluster.ground.loses_object(FIRST_STORE, &claims[0]).await;
        forget(&cluster, point);
        cluster.frees_space(STILL).await;
        cluster.frees_space(STILL).await;
        assert_eq!(cluster.ground.stage.names(names::PACKS), Vec::<String>::new());
    }));
}
