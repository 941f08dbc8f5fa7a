use tresor_coordinator_state::command::{StoreChange, StoreFinding, StoreSpec};
use tresor_coordinator_state::testing::{Acts as _, LIFE, MAIN, Story, serves};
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
fn a_suspicion_whose_point_is_gone_waits_for_no_hour() {
    let (mut story, presence) = (with_a_point(), &mut Presence::default());
    let item = story.protect("db", None);
    let (vault, store, point) = (MAIN, 0, story.backs_up(item));
    let finding = StoreFinding::Suspicion(String::from("a restore failed"), Some(point));
    story.does(Command::NoteStore { vault, store, finding });
    assert_eq!(levels(&story, presence), ["all"]);
    let points = vec![point];
    story.does(Command::ForgetPoints { vault, points });
    assert_eq!(levels(&story, presence), ["recipes"]);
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

#[test]
fn a_new_leader_reads_the_claims_of_an_only_store_soon() {
    let (story, timing) = (with_a_point(), crate::timing::Timing::default());
    let mut presence = Presence::of_new_leader(1000, 0, timing);
    let reads = [0, 1, 4]
        .map(|beats| claim_checks(&story.state, &mut presence, story.worker, 1000 + beats * timing.beat_ms).len());
    assert_eq!(reads, [0, 1, 0]);
}

/// Three workers, which have all sent a heartbeat at time 0.
fn three_workers() -> (Story, Presence, [WorkerId; 3]) {
    let (mut story, mut presence) = (with_a_point(), Presence::default());
    let workers = [story.worker, serves(&mut story, "w2"), serves(&mut story, "w3")];
    for worker in workers {
        presence.hear(worker, LIFE, 0, 0);
    }
    (story, presence, workers)
}

const STORE: (VaultId, u16) = (MAIN, 0);

#[test]
fn a_worker_that_misses_a_store_which_another_reaches_has_the_fault_itself() {
    let (story, mut presence, [broken, healthy, _]) = three_workers();
    let (state, presence) = (&story.state, &mut presence);
    let beat = presence.timing().beat_ms;
    assert_eq!(claim_checks(state, presence, broken, 0), []);
    assert!(!access::note_unreached(state, presence, STORE, broken, "no mount", 0));
    assert!(!presence.health.is_faulty(state, broken, 0));

    assert_eq!(claim_checks(state, presence, healthy, beat)[0].known, "");
    access::note_reached(presence, STORE, healthy, beat);
    assert_eq!(claim_checks(state, presence, broken, beat).len(), 1);
    assert!(!access::note_unreached(
        state, presence, STORE, broken, "no mount", beat
    ));
    let faults = presence.health.faults(state, broken, beat);
    assert!(
        faults[0]
            .why
            .ends_with("which worker w2 can; check its mount: no mount"),
        "{faults:?}"
    );

    assert_eq!(claim_checks(state, presence, broken, 2 * beat).len(), 1);
    access::note_reached(presence, STORE, broken, 2 * beat);
    assert!(!presence.health.is_faulty(state, broken, 2 * beat));
    assert_eq!(
        claim_checks(state, presence, healthy, 3 * beat),
        [],
        "the dispute is over"
    );
}

#[test]
fn a_store_has_the_fault_once_a_second_worker_confirms_it_or_none_answers() {
    let (story, mut confirmed, [first, second, _]) = three_workers();
    let (state, mut unanswered) = (&story.state, confirmed.clone());
    assert!(!access::note_unreached(state, &mut confirmed, STORE, first, "gone", 0));
    assert!(access::note_unreached(state, &mut confirmed, STORE, second, "gone", 1));
    assert!(!confirmed.health.is_faulty(state, first, 1) && !confirmed.health.is_faulty(state, second, 1));

    let patience = BEATS_MISSED * unanswered.timing().beat_ms;
    let counts = [0, patience - 1, patience].map(|now| {
        unanswered.hear(second, LIFE, 0, now);
        access::note_unreached(state, &mut unanswered, STORE, first, "gone", now)
    });
    assert_eq!(counts, [false, false, true]);
}

#[test]
fn two_workers_with_failed_backups_do_not_confirm_each_other_and_an_only_worker_is_believed() {
    let (story, mut presence, [first, second, _]) = three_workers();
    for worker in [first, second] {
        access::suspect_worker(&story.state, &mut presence, MAIN, worker, 0);
    }
    for worker in [first, second] {
        assert!(!access::note_unreached(
            &story.state,
            &mut presence,
            STORE,
            worker,
            "no mount",
            1
        ));
    }
    let alone = &mut Presence::default();
    assert!(access::note_unreached(&story.state, alone, STORE, first, "gone", 0));
}
