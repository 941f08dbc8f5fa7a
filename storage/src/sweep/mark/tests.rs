#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::BTreeSet;

use proptest::prelude::*;
use tresor_vocabulary::failure::Kind;

use super::*;
use crate::backend::Backend as _;
use crate::recipe::Tree;
use crate::sweep::test_vault::{History, TestVault};
use crate::sweep::{PackNeeds, put_moved, read_names};
use crate::vault::names;

fn needs(marked: &MarkSet) -> Vec<(u64, PackNeeds)> {
    marked.needs().collect::<Result<_>>().unwrap()
}

/// Every place that a point's hints lead to: nodes, leaves, chunks.
async fn places(stage: &TestVault, point: &Manifest) -> BTreeSet<Location> {
    let tree: Arc<Tree> = stage.tree(point);
    let root = point.disks[0].root;
    let mut places: BTreeSet<Location> = point.attachments.iter().map(|part| part.hint).collect();
    let mut nodes = vec![(root.depth, 0)];
    while let Some((level, index)) = nodes.pop() {
        let Some(child) = tree.child(level, index).await.unwrap() else {
            continue;
        };
        places.insert(child.hint);
        nodes.extend(root.children(level, index).map(|index| (level.wrapping_sub(1), index)));
        if level == 0 {
            let leaf = tree.leaf(index).await.unwrap().unwrap();
            places.extend(leaf.hints());
        }
    }
    places
}

/// Compares marks of a layer with places: the same ones, and each with all its bytes.
async fn compare(stage: &TestVault, marked: &MarkSet, layer: u64, expected: &BTreeSet<Location>) {
    let reader = stage.reader();
    let (mut data, mut recipe) = (0, 0);
    let of_layer: Vec<PackNeeds> = needs(marked)
        .into_iter()
        .filter_map(|(of, needs)| (of == layer).then_some(needs))
        .collect();
    for at in expected {
        let needs = of_layer.iter().find(|needs| needs.pack == at.pack).unwrap();
        assert!(needs.has(*at), "{at:?} is not marked");
        match needs.frames[&at.frame_offset].is_recipe {
            true => {
                let frame = reader.frame(FrameKind::Recipe, *at).await.unwrap();
                recipe += frame.at(at.place).unwrap().len() as u64;
            }
            false => data += 1,
        }
    }
    let count = |is_recipe: bool| -> u64 {
        let frames = of_layer.iter().flat_map(|needs| needs.frames.values());
        let frames = frames.filter(|frame| frame.is_recipe == is_recipe);
        frames.map(|frame| frame.places.count()).sum()
    };
    assert_eq!((count(false), count(true)), (data, recipe), "something else is marked");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(12))]
    #[test]
    fn exactly_what_hints_lead_to_is_marked(
        first in proptest::collection::vec(0..6u8, 1..300),
        edits in proptest::collection::vec(proptest::collection::vec((any::<prop::sample::Index>(), 0..6u8), 0..4), 0..4),
        skipped in 0..4usize,
        memory in prop_oneof![Just(usize::MAX), Just(2000)],
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            let stage = TestVault::new();
            let mut segments = first;
            let mut points = vec![stage.back_up(1, &segments, None).await];
            for (session, edits) in (2..).zip(edits) {
                for (at, value) in edits {
                    let at = at.index(segments.len());
                    segments[at] = value;
                }
                let point = stage.back_up(session, &segments, points.last()).await;
                points.push(point);
            }
            // One of the points was forgotten.
            let forgotten = points.remove(skipped % points.len());
            points.reverse();
            let mut expected = BTreeSet::new();
            for point in &points {
                expected.extend(places(&stage, point).await);
            }
            let mut marker = stage.marker(MarkOptions { memory, ..stage.options() });
            marker.item(&points).await.unwrap();
            marker.forgotten(77, &forgotten).await.unwrap();
            let marked = marker.finish();
            compare(&stage, &marked, NEEDED, &expected).await;
            assert_eq!(*marked.points(), points.iter().map(|point| point.point).collect::<BTreeSet<_>>());
            // Of the forgotten point nothing is left out that it alone needed.
            let alone = places(&stage, &forgotten).await;
            let of_forgotten: Vec<_> = needs(&marked).into_iter().filter(|(layer, _)| *layer == 77).collect();
            for at in alone.difference(&expected) {
                assert!(of_forgotten.iter().any(|(_, needs)| needs.pack == at.pack && needs.has(*at)), "{at:?}");
            }
        });
    }
}

#[tokio::test]
async fn what_points_share_is_read_once() {
    let stage = TestVault::new();
    let mut segments = [1; 700];
    let mut points = vec![stage.back_up(1, &segments, None).await];
    let read = async |points: &[Manifest]| {
        let before = stage.counters.snapshot();
        let mut marker = stage.marker(stage.options());
        marker.item(points).await.unwrap();
        let after = stage.counters.snapshot();
        after.gets - before.gets
    };
    let one = read(&points).await;
    for session in 2..12 {
        segments[session as usize * 50] = 2;
        let point = stage.back_up(session, &segments, points.first()).await;
        points.insert(0, point);
    }
    // Each point has a pack of its own: a header and some frames, with the new leaf and the nodes above it.
    let all = read(&points).await;
    assert!(
        all <= one + 10 * 4,
        "{all} reads for eleven points, and {one} for the first"
    );
}

#[tokio::test]
async fn marks_follow_moved_pieces_also_while_the_old_pack_is_there() {
    let stage = TestVault::new();
    let segments = [1, 2, 0, 3];
    let point = stage.back_up(1, &segments, None).await;
    let old = point.disks[0].root.child.unwrap().hint.pack;
    let mut marker = stage.marker(MarkOptions {
        moving: Arc::new(move |pack: PackId| pack == old),
        ..stage.options()
    });
    marker.item(std::slice::from_ref(&point)).await.unwrap();
    let before = marker.finish();
    let order: BTreeSet<Location> = before.order().collect::<Result<_>>().unwrap();
    assert_eq!(
        order,
        places(&stage, &point).await,
        "all of it lies in the pack that goes"
    );
    // The index hides the old pack.
    stage.index.mark_lost(&lost(&stage, &order)).await.unwrap();
    for moved in stage.move_out(9, &before, &BTreeSet::from([old])).await {
        put_moved(&stage.vault, point.writer, &moved).await.unwrap();
    }
    for is_deleted in [false, true] {
        if is_deleted {
            stage.store.delete(&names::pack(old)).await.unwrap();
        }
        let mut marker = stage.marker(stage.options());
        marker.item(std::slice::from_ref(&point)).await.unwrap();
        let marked = marker.finish();
        assert_eq!(*marked.followed(), BTreeSet::from([old]));
        assert!(needs(&marked).iter().all(|(_, needs)| needs.pack != old));
        stage.check(&point, &segments).await;
    }
}

#[tokio::test]
async fn a_point_after_a_move_leads_to_the_new_places() {
    let mut history = History::new();
    // A cycle moves the packs of all of them together, because they are small.
    for disk in [&[5][..], &[6], &[7], &[1, 2, 3]] {
        history.back_up(disk, false).await;
    }
    for _ in 0..2 {
        history.cycle().await;
    }
    let stage = &history.stage;
    let moved = read_names(&stage.vault).await.unwrap().moved;
    assert_eq!(moved.len(), 4);
    let mut same = Vec::new();
    for last in [8, 9] {
        history.back_up(&[1, 2, last], true).await;
        let (stage, (point, _)) = (&history.stage, history.points.last().unwrap());
        let hints = places(stage, point).await;
        assert!(hints.iter().all(|at| !moved.contains(&at.pack)), "{hints:?}");
        same.push(stage.tree(point).child(0, 0).await.unwrap());
    }
    assert_eq!(same[0], same[1], "a leaf is written anew only once");
    history.check().await;
}

/// All entries of the index that lie in one of these packs.
fn lost(stage: &TestVault, places: &BTreeSet<Location>) -> Vec<(ChunkId, Location)> {
    let entries = stage.index.entries().into_iter();
    let lost = entries.map(|(id, entry)| (id, entry.location));
    lost.filter(|(_, at)| places.iter().any(|place| place.pack == at.pack))
        .collect()
}

#[tokio::test]
async fn a_recipe_that_cannot_be_read_is_an_error_that_names_point_and_pack() {
    let stage = TestVault::new();
    let point = stage.back_up(1, &[1, 2], None).await;
    let pack = point.disks[0].root.child.unwrap().hint.pack;
    let whole = stage.store.objects()[&names::pack(pack)].clone();
    for harm in ["gone", "damaged"] {
        match harm {
            "gone" => stage.store.delete(&names::pack(pack)).await.unwrap(),
            _ => stage.store.replace(&names::pack(pack), vec![0; whole.len()]),
        }
        let mut marker = stage.marker(stage.options());
        let error = marker.item(std::slice::from_ref(&point)).await.unwrap_err();
        let text = tresor_vocabulary::causes::chain(&error);
        assert!(
            text.contains(&point.point.to_string()) && text.contains(&pack.to_string()),
            "{text}"
        );
        assert!(matches!(error.kind(), Kind::Missing | Kind::Corrupt), "{text}");
        // What a forgotten point needed may be gone already.
        let mut marker = stage.marker(stage.options());
        marker.forgotten(5, &point).await.unwrap();
        marker.finish();
    }
}

#[tokio::test]
async fn marks_that_find_no_room_on_the_disk_are_not_passed_over() {
    let stage = TestVault::new();
    let point = stage.back_up(1, &[1, 2], None).await;
    // Nobody can make a folder there, and the system says that it is not found.
    let mut marker = stage.marker(MarkOptions {
        spill: "/proc/marks".into(),
        memory: 0,
        ..stage.options()
    });
    let error = marker.forgotten(5, &point).await.unwrap_err();
    assert_eq!(error.kind(), Kind::Retry);
}

#[tokio::test]
#[should_panic(expected = "did not end")]
async fn marks_after_an_error_are_refused() {
    let stage = TestVault::new();
    let point = stage.back_up(1, &[1, 2], None).await;
    let other = stage.back_up(2, &[3], None).await;
    stage
        .store
        .delete(&names::pack(point.disks[0].root.child.unwrap().hint.pack))
        .await
        .unwrap();
    let mut marker = stage.marker(stage.options());
    marker.item(&[point]).await.unwrap_err();
    marker.item(&[other]).await.unwrap();
    marker.finish();
}

#[tokio::test]
async fn of_damaged_pieces_the_other_copy_is_marked_too() {
    let stage = TestVault::new();
    // The second point was made when the index knew nothing of the first, so both have packs with all pieces.
    let first = stage.back_up(1, &[1, 2], None).await;
    let known = lost(&stage, &places(&stage, &first).await);
    stage.index.mark_lost(&known).await.unwrap();
    let second = stage.back_up(2, &[1, 2], None).await;
    let pack_of = |point: &Manifest| point.disks[0].root.child.unwrap().hint.pack;
    let (damaged, other) = (pack_of(&first), pack_of(&second));
    let options = || MarkOptions {
        damaged: Arc::new(move |at: &Location| at.pack == damaged),
        ..stage.options()
    };
    let marked = async |options| {
        let mut marker = stage.marker(options);
        marker.item(std::slice::from_ref(&first)).await.unwrap();
        let marked = marker.finish();
        needs(&marked)
            .iter()
            .map(|(_, needs)| needs.pack)
            .collect::<BTreeSet<_>>()
    };
    assert_eq!(marked(stage.options()).await, BTreeSet::from([damaged]));
    assert_eq!(marked(options()).await, BTreeSet::from([damaged, other]));
    // Also if nobody knew of the damage until now, and the recipe can be read only there.
    stage.store.delete(&names::pack(damaged)).await.unwrap();
    assert_eq!(marked(stage.options()).await, BTreeSet::from([damaged, other]));
    // A copy that was deleted is none.
    stage.store.delete(&names::pack(other)).await.unwrap();
    let mut marker = stage.marker(options());
    marker.item(std::slice::from_ref(&first)).await.unwrap_err();
}

#[tokio::test]
async fn a_forgotten_chunk_is_marked_in_a_copy_that_no_point_names() {
    let mut stage = TestVault::new();
    let expired = stage.back_up(1, &[1, 2], None).await;
    let live = stage.back_up(2, &[1, 3], Some(&expired)).await;
    // As if a backup stored its segments again.
    stage.index = Arc::new(crate::index::MemoryIndex::new());
    let forgotten = stage.back_up(3, &[2, 4], None).await;

    let mut marker = stage.marker(stage.options());
    marker.search_copies_in(Arc::clone(&stage.vault));
    marker.item(&[live]).await.unwrap();
    marker.forgotten(9, &forgotten).await.unwrap();
    marker.copies_of_forgotten().await.unwrap();
    let marks = needs(&marker.finish());
    let is_forgotten = async |segment| {
        let leaf = stage.tree(&expired).leaf(segment).await.unwrap().unwrap();
        let at = leaf.chunks().next().unwrap().hint;
        let mut of_forgotten = marks.iter().filter(|(layer, _)| *layer == 9);
        of_forgotten.any(|(_, needs)| needs.pack == at.pack && needs.has(at))
    };
    assert_eq!((is_forgotten(0).await, is_forgotten(1).await), (false, true));
}
