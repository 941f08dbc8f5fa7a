//! The catalogue of a vault with very many points.

#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use tresor_coordinator_leader::pass::{CATALOGUE_MS, catalogues_due};
use tresor_coordinator_state::command::{AdoptedPoint, Command, Outcome};
use tresor_coordinator_state::observations::OBSERVATIONS_FORM;
use tresor_coordinator_state::testing::{Acts as _, MAIN, Story};
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::JobId;

use super::*;

fn point(number: usize) -> PointId {
    PointId((number as u128).to_be_bytes())
}

fn hold(story: &mut Story, number: usize) {
    story.does(Command::Hold {
        point: point(number),
        reason: String::from("a lawsuit"),
    });
}

/// Each item has a thousand points. Those with higher numbers were deleted earlier.
fn with_soft_deleted_points(items: usize) -> Story {
    let mut story = Story::new();
    for to in story.state.marks().form + 1..=OBSERVATIONS_FORM {
        story.does(Command::RaiseVersion { to });
    }
    for item in 0..items {
        let adopted = |number: usize| AdoptedPoint {
            point: point(number),
            item: ItemId(point(item).0),
            item_name: format!("vm-{item}"),
            time: story.now,
            keep_until: None,
            manifest: [4; 32],
            consistency: Consistency::Crash,
            hidden: Some(story.now.plus(-number.cast_signed() as i64)),
        };
        let points = (item * 1000..(item + 1) * 1000).map(adopted).collect();
        story.does(Command::AdoptPoints { vault: MAIN, points });
    }
    story
}

/// Returns whether a catalogue was due.
fn writes_catalogue(story: &mut Story) -> bool {
    let Some(command) = catalogues_due(&story.state, &BTreeSet::new(), story.now).pop() else {
        return false;
    };
    let (job, counts) = (JobId(story.makes(command)), Counts::default());
    story.ends_well(job, story.worker, Outcome::Done { counts });
    true
}

#[test]
fn points_beyond_the_bounds_go_into_the_overflow() {
    let mut story = with_soft_deleted_points(HIDDEN_MAX / 1000 + 1);
    (0..=HELD_MAX).for_each(|number| hold(&mut story, number));
    let mut encoder = Encoder::new(MAIN);
    while !encoder.step(&story.state) {}
    let catalogue = encoder.finish(&story.state, 1).unwrap();
    assert_eq!(
        (
            catalogue.held.len(),
            catalogue.more_held.len(),
            catalogue.more_hidden.len()
        ),
        (HELD_MAX, 1, 1000)
    );
    assert!(
        catalogue
            .hidden
            .iter()
            .map(|hidden| hidden.point)
            .eq((0..HIDDEN_MAX).map(point)),
        "released readers get the newest deletions"
    );
}

#[test]
fn a_large_catalogue_waits_longer_except_for_a_hold_or_an_undelete() {
    let mut story = with_soft_deleted_points(250);
    assert!(writes_catalogue(&mut story));
    story.protect("web", None);
    for is_due in [false, true] {
        story.advance(CATALOGUE_MS);
        assert_eq!(writes_catalogue(&mut story), is_due);
    }
    hold(&mut story, 1);
    assert!(writes_catalogue(&mut story));
    story.does(Command::ShowPoint { point: point(2) });
    assert!(writes_catalogue(&mut story));
}
