use tresor_coordinator_state::command::{StoreChange, StoreFinding, StoreSpec};
use tresor_coordinator_state::testing::{Acts as _, MAIN, Story};
use tresor_coordinator_state::work::VerifyJob;

use super::*;

fn with_a_point() -> Story {
    let mut story = Story::new();
    let item = story.protect("web", None);
    story.backs_up(item);
    story
}

fn levels(story: &Story, presence: &mut Presence) -> Vec<String> {
    let level = |command| match command {
        Command::Enqueue(JobSpec {
            work: Work::Verify(VerifyJob { level, .. }),
            ..
        }) => level,
        other => panic!("{other:?}"),
    };
    due(&story.state, presence, story.now).into_iter().map(level).collect()
}

#[test]
fn the_names_in_an_only_store_are_checked_each_day_and_its_bytes_on_request() {
    let (mut story, presence) = (with_a_point(), &mut Presence::default());
    for _ in 0..2 {
        story.advance(DAY - 1);
        assert_eq!(levels(&story, presence), [""; 0]);
        story.advance(1);
        assert_eq!(levels(&story, presence), ["names"]);
        assert_eq!(levels(&story, presence), [""; 0], "it was asked for");
        story.verifies(MAIN, story.worker, "names", 0);
    }
    let (vault, store, change) = (MAIN, 0, StoreChange::ReadAloneEvery(DAY));
    story.does(Command::SetStore { vault, store, change });
    story.advance(HOUR);
    assert_eq!(levels(&story, presence), ["all"]);
}

#[test]
fn a_suspicion_is_looked_into_at_once() {
    let (mut story, presence) = (with_a_point(), &mut Presence::default());
    let (vault, store, finding) = (MAIN, 0, StoreFinding::Suspicion(String::from("a pack is gone"), None));
    story.does(Command::NoteStore { vault, store, finding });
    let item = story.protect("db", None);
    let finding = StoreFinding::Suspicion(String::from("a restore failed"), Some(story.backs_up(item)));
    story.does(Command::NoteStore { vault, store, finding });
    assert_eq!(levels(&story, presence), ["recipes"]);
    story.verifies(MAIN, story.worker, "recipes", 0);
    assert_eq!(levels(&story, presence), ["all"], "one suspicion hides no other");
}

#[test]
fn claims_are_read_with_each_heartbeat_when_a_vault_has_several_stores() {
    let (mut story, presence) = (with_a_point(), &mut Presence::default());
    let beat = presence.timing().beat_ms;
    let mut reads = |story: &Story, now| claim_checks(&story.state, presence, story.worker, now).len();
    assert_eq!([0, beat, ONLY_STORE_MS].map(|now| reads(&story, now)), [0, 0, 1]);
    let spec = StoreSpec {
        url: String::from("s3://far/main"),
        region: String::new(),
        follows: true,
        replaces: None,
    };
    story.makes(Command::AddStore { vault: MAIN, spec });
    assert_eq!([1, 2].map(|beats| reads(&story, ONLY_STORE_MS + beats * beat)), [1, 1]);
}
