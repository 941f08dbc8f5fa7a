//! Each rule that frees space safely is needed. Here is a story for each: with all rules nothing is lost, and without that one something is.

use std::sync::Arc;

use tresor_coordinator::state::command::{Command, SweepPart, SweepSpec};
use tresor_storage::ids::PackId;
use tresor_storage::vault::names;
use tresor_tests::disk::Disk;
use tresor_tests::sweeps::{Backup, Cluster, Due, How, Late, STILL, Slow};
use tresor_vocabulary::rule::Rule;

use super::{MOVING, damage_pack, disk, forget, make_small_packs, needs, of_parts, run};

/// As [`STILL`], with the marks of the cycle before if they still count.
const AGAIN: SweepSpec = SweepSpec {
    reuses_marks: true,
    ..STILL
};

/// A cycle marks what the points need, then a backup commits its point, and then the cycle ends.
async fn commit_behind_marks(cluster: &Arc<Cluster>, backup: Backup) {
    cluster.marks(STILL).await;
    backup.goes_on().await.unwrap();
    cluster.ends_cycle().await;
}

/// Makes a point of a disk of which the vault has a copy already, but does not find it. Returns the pack of the point.
async fn make_second_copy(cluster: &Arc<Cluster>, disk: &Disk) -> PackId {
    let before = cluster.ground.stage.packs();
    let other = How {
        index: 1,
        ..How::default()
    };
    cluster.backs_up(cluster.protects(), disk, other).await;
    let mut packs = cluster.ground.stage.packs().into_keys();
    packs.find(|pack| !before.contains_key(pack)).unwrap()
}

#[test]
fn an_index_answers_only_with_good_packs() {
    needs(Rule::Good, async || {
        let (cluster, disk) = (Cluster::new().await, disk(1));
        cluster.leaves_garbage(&disk).await;
        cluster.frees_space(STILL).await;
        cluster.hears_of_list().await;
        let backup = cluster.nearly_backs_up(cluster.protects(), &disk, How::default()).await;
        commit_behind_marks(&cluster, backup).await;
        cluster.loses().await
    });
}

#[test]
fn an_index_with_an_older_list_does_not_answer() {
    needs(Rule::Newer, async || {
        let (cluster, disk) = (Cluster::new().await, disk(1));
        cluster.leaves_garbage(&disk).await;
        cluster.frees_space(STILL).await;
        let backup = cluster.nearly_backs_up(cluster.protects(), &disk, How::default()).await;
        commit_behind_marks(&cluster, backup).await;
        cluster.loses().await
    });
}

#[test]
fn a_session_checks_a_leaf_before_it_takes_it_over() {
    needs(Rule::Leaf, async || {
        let cluster = Cluster::new().await;
        let (chunks, others) = ((1, 512 << 10), (2, 1 << 20));
        let both = of_parts(&[chunks, others]);
        // The leaf of both lies beside the others, and its hints lead to the pack with the chunks.
        cluster.leaves_garbage(&of_parts(&[chunks])).await;
        cluster.leaves_garbage(&both).await;
        // So that only the pack with the chunks is struck.
        let needing_others = of_parts(&[(3, 512 << 10), others]);
        cluster
            .backs_up(cluster.protects(), &needing_others, How::default())
            .await;
        cluster.frees_space(STILL).await;
        cluster.hears_of_list().await;
        // This one stores the chunks again.
        cluster.backs_up(cluster.protects(), &both, How::default()).await;
        let backup = cluster.nearly_backs_up(cluster.protects(), &both, How::default()).await;
        commit_behind_marks(&cluster, backup).await;
        cluster.loses().await
    });
}

#[test]
fn the_log_keeps_a_point_that_a_session_follows() {
    needs(Rule::Pin, async || {
        let (cluster, disk) = (Cluster::new().await, disk(1));
        let item = cluster.protects();
        let point = cluster.backs_up(item, &disk, How::default()).await;
        make_small_packs(&cluster).await;
        cluster.frees_space(MOVING).await;
        cluster.hears_of_list().await;
        let backup = cluster.nearly_backs_up(item, &disk, How::default()).await;
        let points = vec![point];
        let by_retention = false;
        cluster.log.does(Command::HidePoints { points, by_retention });
        cluster.log.passes(8 * 24 * 3600 * 1000);
        cluster.log.does(Command::GiveUpPoints { points: vec![point] });
        commit_behind_marks(&cluster, backup).await;
        cluster.loses().await
    });
}

#[test]
fn a_struck_pack_waits_for_older_sessions() {
    needs(Rule::Wait, async || {
        let (cluster, disk) = (Cluster::new().await, disk(1));
        cluster.leaves_garbage(&disk).await;
        let backup = cluster.nearly_backs_up(cluster.protects(), &disk, How::default()).await;
        cluster.frees_space(STILL).await;
        commit_behind_marks(&cluster, backup).await;
        cluster.loses().await
    });
}

#[test]
fn a_pack_goes_only_when_nothing_in_it_is_needed() {
    needs(Rule::Mark, async || {
        let cluster = Cluster::new().await;
        cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        make_small_packs(&cluster).await;
        cluster.frees_space(MOVING).await;
        cluster.frees_space(STILL).await;
        cluster.loses().await
    });
}

#[test]
fn marks_serve_again_only_if_no_point_came() {
    needs(Rule::Reuse, async || {
        let (cluster, disk) = (Cluster::new().await, disk(1));
        cluster.leaves_garbage(&disk).await;
        let backup = cluster.nearly_backs_up(cluster.protects(), &disk, How::default()).await;
        commit_behind_marks(&cluster, backup).await;
        cluster.frees_space(AGAIN).await;
        cluster.loses().await
    });
}

#[test]
fn marks_serve_again_only_if_nothing_was_moved() {
    needs(Rule::Still, async || {
        let cluster = Cluster::new().await;
        cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        make_small_packs(&cluster).await;
        cluster.frees_space(MOVING).await;
        let moves_max = u64::MAX;
        cluster.frees_space(SweepSpec { moves_max, ..AGAIN }).await;
        cluster.frees_space(AGAIN).await;
        cluster.frees_space(AGAIN).await;
        cluster.loses().await
    });
}

#[test]
fn marks_follow_what_was_moved() {
    needs(Rule::Follow, async || {
        let cluster = Cluster::new().await;
        cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        make_small_packs(&cluster).await;
        cluster.frees_space(MOVING).await;
        cluster.frees_space(MOVING).await;
        cluster.frees_space(STILL).await;
        cluster.loses().await
    });
}

#[test]
fn a_pack_that_the_list_lacks_counts_as_struck() {
    needs(Rule::Absent, async || {
        let (cluster, disk) = (Cluster::new().await, disk(1));
        let late = How {
            late: Some(Late::Puts(names::PACKS)),
            ..How::default()
        };
        let mut aborted = cluster.begins(cluster.protects(), &disk, late).await.unwrap();
        aborted.stops().await.unwrap();
        aborted.runs_out();
        cluster.marks(STILL).await;
        aborted.arrives();
        aborted.is_ready().await.unwrap();
        aborted.goes_on().await.unwrap_err();
        cluster.ends_cycle().await;
        cluster.hears_of_list().await;
        let backup = cluster.nearly_backs_up(cluster.protects(), &disk, How::default()).await;
        commit_behind_marks(&cluster, backup).await;
        cluster.loses().await
    });
}

#[test]
fn a_manifest_that_the_log_does_not_know_becomes_a_point() {
    needs(Rule::Found, async || {
        let cluster = Cluster::new().await;
        let item = cluster.protects();
        let before = cluster.log.copy();
        cluster.backs_up(item, &disk(1), How::default()).await;
        cluster.log.falls_back(before);
        for _ in 0..3 {
            cluster.frees_space(STILL).await;
        }
        cluster.loses().await
    });
}

#[test]
fn a_cycle_that_finds_points_ends_without_a_list() {
    needs(Rule::Taken, async || {
        let (cluster, disk) = (Cluster::new().await, disk(1));
        cluster.leaves_garbage(&disk).await;
        let backup = cluster.nearly_backs_up(cluster.protects(), &disk, How::default()).await;
        cluster.marks(STILL).await;
        // Its manifest is there, and its worker hears nothing any more.
        backup.runs_out();
        cluster.ends_cycle().await;
        cluster.frees_space(AGAIN).await;
        cluster.loses().await
    });
}

/// A lease runs out before the backup puts its manifest, and then the data go that only this backup needs.
async fn abort_before_manifest(cluster: &Arc<Cluster>) -> Backup {
    let late = How {
        late: Some(Late::Puts(names::POINTS)),
        ..How::default()
    };
    let mut aborted = cluster.begins(cluster.protects(), &disk(1), late).await.unwrap();
    aborted.stops().await.unwrap();
    aborted.runs_out();
    cluster.frees_space(STILL).await;
    cluster.frees_space(STILL).await;
    aborted
}

#[test]
fn a_late_manifest_does_not_become_a_point() {
    needs(Rule::Late, async || {
        let cluster = Cluster::new().await;
        let mut aborted = abort_before_manifest(&cluster).await;
        aborted.arrives();
        aborted.is_ready().await.unwrap();
        cluster.begins_cycle(STILL).unwrap();
        cluster.does_next().await.unwrap();
        cluster.loses().await
    });
}

#[test]
fn a_late_manifest_is_no_point_for_a_taker() {
    needs(Rule::Late, async || {
        let cluster = Cluster::new().await;
        let mut aborted = abort_before_manifest(&cluster).await;
        aborted.arrives();
        aborted.is_ready().await.unwrap();
        let taker = cluster.loses_vault().await;
        taker.loses().await
    });
}

#[test]
fn marks_look_for_another_copy_of_what_is_damaged() {
    needs(Rule::Damage, async || {
        let (cluster, disk) = (Cluster::new().await, disk(1));
        cluster.leaves_garbage(&disk).await;
        let pack = make_second_copy(&cluster, &disk).await;
        damage_pack(&cluster, pack);
        cluster.frees_space(STILL).await;
        cluster.frees_space(STILL).await;
        cluster.loses_with_index().await
    });
}

#[test]
fn a_cycle_during_which_damage_is_found_ends_without_a_list() {
    needs(Rule::Hurt, async || {
        let (cluster, disk) = (Cluster::new().await, disk(1));
        cluster.leaves_garbage(&disk).await;
        let pack = make_second_copy(&cluster, &disk).await;
        cluster.frees_space(STILL).await;
        cluster.marks(STILL).await;
        damage_pack(&cluster, pack);
        cluster.ends_cycle().await;
        cluster.loses_with_index().await
    });
}

#[test]
fn the_holder_looks_at_the_claims_before_it_deletes() {
    needs(Rule::Claim, async || {
        let cluster = Cluster::new().await;
        let point = cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
        make_small_packs(&cluster).await;
        cluster.frees_space(MOVING).await;
        forget(&cluster, point);
        // The taker finds the list before this one, by which the point counts.
        let part = cluster.begins_to_delete(Slow::Catalogue).await;
        part.is_late().await;
        let taker = cluster.loses_vault().await;
        part.arrives();
        let _ = part.ends().await;
        taker.loses().await
    });
}

#[test]
fn a_taker_goes_by_the_newest_list() {
    needs(Rule::Adopt, async || {
        let (cluster, disk) = (Cluster::new().await, disk(1));
        cluster.leaves_garbage(&disk).await;
        cluster.frees_space(STILL).await;
        let part = cluster.begins_to_delete(Slow::Deletes(names::PACKS)).await;
        part.is_late().await;
        let taker = cluster.loses_vault().await;
        taker.backs_up(taker.protects(), &disk, How::default()).await;
        part.arrives();
        let _ = part.ends().await;
        taker.loses().await
    });
}

/// A log that falls back gives numbers for a second time. So cycles that follow may begin with lower numbers than a session whose point it does not know.
#[test]
fn a_point_is_found_although_its_number_is_given_again() {
    let lost = run(Box::pin(async {
        let (cluster, disk) = (Cluster::new().await, disk(1));
        let item = cluster.protects();
        cluster.leaves_garbage(&disk).await;
        let before = cluster.log.copy();
        for _ in 0..100 {
            cluster.log.number();
        }
        cluster.backs_up(item, &disk, How::default()).await;
        cluster.log.falls_back(before);
        for _ in 0..3 {
            cluster.frees_space(STILL).await;
        }
        cluster.loses().await
    }));
    assert_eq!(lost, None);
}

/// A run redirects a point into a pack that no hint names, and evicts packs before it writes the redirect. Returns what is lost.
async fn evict_before_redirects(is_list_unreadable: bool) -> Option<String> {
    let cluster = Cluster::new().await;
    let stage = &cluster.ground.stage;
    cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
    make_small_packs(&cluster).await;
    cluster.frees_space(MOVING).await;
    cluster.hears_of_list().await;
    // The first copy is condemned, so this backup stores a second one.
    let duplicate = cluster.backs_up(cluster.protects(), &disk(1), How::default()).await;
    let before = stage.packs();
    let unrelated = cluster.backs_up(cluster.protects(), &disk(2), How::default()).await;
    let garbage = stage.packs().into_keys().find(|pack| !before.contains_key(pack));
    cluster.begins_cycle(MOVING).unwrap();
    while cluster.due() != Due::Parts(vec![SweepPart::Delete]) {
        cluster.does_next().await.unwrap();
    }
    forget(&cluster, duplicate);
    forget(&cluster, unrelated);

    let mut objects = stage.memory.objects().into_iter();
    let (list, intact) = objects.rfind(|(name, _)| names::parse_list(name).is_some()).unwrap();
    if is_list_unreadable {
        stage.memory.replace(&list, "damaged");
    }
    let evicting = cluster.begins_part(SweepPart::Delete, Slow::Evicts).unwrap();
    let ended = evicting.ends().await;
    assert!(!stage.packs().contains_key(&garbage.unwrap()), "{ended:?}");
    if stage.memory.objects().contains_key(&list) {
        stage.memory.replace(&list, intact);
    }
    cluster.ends_cycle().await;
    if let Some(lost) = cluster.loses().await {
        return Some(lost);
    }
    cluster.frees_space(MOVING).await;
    cluster.loses().await
}

#[test]
fn an_eviction_spares_the_targets_of_redirects_that_are_not_written_yet() {
    needs(Rule::RedirectTarget, async || evict_before_redirects(false).await);
}

#[test]
fn an_eviction_deletes_a_list_that_it_cannot_read() {
    needs(Rule::RedirectTarget, async || evict_before_redirects(true).await);
}
