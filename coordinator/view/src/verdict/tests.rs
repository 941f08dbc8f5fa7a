use tresor_coordinator_state::command::{Command, Lifecycle, StoreFinding};
use tresor_coordinator_state::testing::{Acts as _, MAIN, Story};

use super::*;

fn said(story: &Story, ok: u64, late: u64) -> (String, String) {
    let counts = v1::ItemCounts {
        ok,
        late,
        ..v1::ItemCounts::default()
    };
    let verdict = of_cluster(&story.state, &counts);
    (verdict.state, verdict.summary)
}

fn notes(story: &mut Story, finding: StoreFinding) {
    story.does(Command::NoteStore {
        vault: MAIN,
        store: 0,
        finding,
    });
}

#[test]
fn damage_comes_first_then_items_then_stores() {
    let mut story = Story::new();
    assert_eq!(said(&story, 31, 0), (SAFE.into(), "all 31 items are safe".into()));
    assert_eq!(
        said(&story, 25, 6),
        (NOT_SAFE.into(), "6 of 31 items are not safe".into())
    );
    let item = story.protect("web", None);
    let harmed = vec![story.backs_up(item)];
    story.does(Command::ReportFindings { vault: MAIN, harmed });
    notes(
        &mut story,
        StoreFinding::Access(Some((Fault::Lost, "our claim is gone".into()))),
    );
    let all = "1 recovery point is damaged; 6 of 31 items are not safe; 1 store is in danger";
    assert_eq!(said(&story, 25, 6), (DAMAGED.into(), all.into()));
}

#[test]
fn each_danger_of_a_store_counts_until_a_job_finds_it_over() {
    let mut story = Story::new();
    let expiry = String::from("tomorrow");
    let faults = Fault::ALL.map(|fault| {
        (
            StoreFinding::Access(Some((fault, String::new()))),
            StoreFinding::Access(None),
        )
    });
    let rule = [
        Lifecycle {
            has_versions: false,
            expiry,
        },
        Lifecycle::default(),
    ]
    .map(StoreFinding::Lifecycle);
    for (danger, over) in faults.into_iter().chain([rule.into()]) {
        notes(&mut story, danger);
        assert_eq!(said(&story, 1, 0).0, NOT_SAFE);
        notes(&mut story, over);
        assert_eq!(said(&story, 1, 0).0, SAFE);
    }
    notes(&mut story, StoreFinding::Suspicion("a pack is gone".into(), None));
    assert_eq!(said(&story, 1, 0).0, NOT_SAFE);
    story.verifies(MAIN, story.worker, "recipes", 0);
    assert_eq!(said(&story, 1, 0).0, SAFE);
}
