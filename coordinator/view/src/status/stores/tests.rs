use tresor_coordinator_leader::capabilities::Capabilities;
use tresor_coordinator_leader::plans::Plans;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_state::command::{
    Command, CommittedPoint, CopyProgress, FIRST_STORE, Failure, JobSpec, ObjectPlacement, Outcome, StoreChange,
    StoreSpec, StoreTask, Work,
};
use tresor_coordinator_state::testing::{Acts, LIFE, MAIN, Story};
use tresor_coordinator_state::work::{KeysJob, StoreJob};
use tresor_proto::damage::Damage;
use tresor_vocabulary::ids::JobId;

use super::super::report;
use super::*;

const HOUR: i64 = 3600 * 1000;

/// A vault with two stores that are whole.
fn with_two_stores() -> Story {
    let mut story = Story::new();
    let spec = StoreSpec {
        url: String::from("s3://eu-2/main"),
        region: String::new(),
        follows: true,
        replaces: None,
    };
    story.makes(Command::AddStore { vault: MAIN, spec });
    let copied = CopyProgress {
        done: 1,
        is_compared: true,
        ..CopyProgress::default()
    };
    let counts = tresor_vocabulary::counts::Counts::default();
    let job = copy_to(&mut story);
    let worker = story.worker;
    story.ends_well(job, worker, Outcome::Copied { counts, copied });
    story
}

fn copy_to(story: &mut Story) -> JobId {
    let task = StoreTask::Copy;
    let spec = JobSpec::at_once(MAIN, Work::Store(StoreJob { store: 1, task }), story.now);
    JobId(story.makes(Command::Enqueue(spec)))
}

/// A copy fails, and is tried again a minute later.
fn fails(story: &mut Story, kind: failure::Kind, message: &str) {
    let job = copy_to(story);
    let (epoch, _) = story.leases(job, story.worker);
    let failure = Failure {
        kind,
        message: message.to_owned(),
        hint: String::new(),
    };
    story.does(Command::Fail {
        job,
        epoch,
        failure,
        retry_at: Some(story.now.plus(60_000)),
    });
}

#[track_caller]
fn says(story: &Story, expected: &[&str]) {
    assert_eq!(told(story), expected);
}

fn told(story: &Story) -> Vec<String> {
    let mut presence = Presence::default();
    presence.hear(story.worker, LIFE, 0, 5_000);
    presence.note_capabilities(story.worker, LIFE, Capabilities::ALL);
    let mut plans = Plans::default();
    plans.refresh(&story.state);
    let report = report(ClusterView {
        state: &story.state,
        plans: &plans,
        presence: &presence,
        now: story.now,
        now_ms: 5_000,
        coordinators: &[],
    });
    report.attention
}

#[test]
fn a_store_that_old_keys_still_open_is_told_at_once() {
    let mut story = with_two_stores();
    let work = Work::Keys(KeysJob {
        revision: String::from("keys/00000002"),
        what: String::from("remove key slot people"),
        key: Vec::new(),
    });
    let job = JobId(story.makes(Command::Enqueue(JobSpec::at_once(MAIN, work, story.now))));
    let (worker, counts) = (story.worker, tresor_vocabulary::counts::Counts::default());
    story.ends_well(job, worker, Outcome::Done { counts });
    let expected = format!(
        "Store s3://eu-2/main of vault main does not have the keys that were changed at {}. Until it gets them, removed keys still open it, and new ones do not",
        story.now
    );
    says(&story, &[&expected]);
}

#[test]
fn a_point_is_named_that_only_a_store_has_which_does_not_answer() {
    let mut story = with_two_stores();
    let item = story.protect("web", None);
    let job = story.queues(item, MAIN);
    let point = CommittedPoint {
        point: PointId([9; 16]),
        time: story.now,
        manifest: [4; 32],
        consistency: tresor_vocabulary::consistency::Consistency::Crash,
        slots: Vec::new(),
        slot_map: 0,
        slots_missing: Vec::new(),
        findings_seen: 0,
        counts: tresor_vocabulary::counts::Counts::default(),
    };
    let placed = ObjectPlacement {
        whole_in: vec![FIRST_STORE],
        ..ObjectPlacement::default()
    };
    let outcome = Box::new(Outcome::Backup(point));
    let (worker, named) = (story.worker, format!("web of {}", story.now));
    story.ends_well(job, worker, Outcome::Placed { outcome, placed });
    let is_named = |story: &Story| {
        let expected = format!("1 point of vault main is only in a store that does not answer: {named}");
        told(story).contains(&expected)
    };
    assert!(!is_named(&story));
    story.does(Command::SetStore {
        vault: MAIN,
        store: FIRST_STORE,
        change: StoreChange::Away(true),
    });
    assert!(is_named(&story), "{:?}", told(&story));
}

#[test]
fn a_store_that_does_not_answer_is_told_with_the_reason() {
    let mut story = with_two_stores();
    fails(&mut story, failure::Kind::Retry, "the connection was refused");
    says(&story, &[]);
    story.does(Command::SetStore {
        vault: MAIN,
        store: 1,
        change: StoreChange::Away(true),
    });
    story.advance(2 * HOUR);
    says(
        &story,
        &[
            "Store s3://eu-2/main of vault main does not answer: the connection was refused. This began 2 hours ago. Repair it, or replace the store",
        ],
    );
}

#[test]
fn what_keeps_a_store_from_being_filled_is_told_at_once() {
    let mut story = with_two_stores();
    fails(&mut story, failure::Kind::Full, "no room is left");
    says(
        &story,
        &["Store s3://eu-2/main of vault main cannot be filled: no room is left"],
    );
    let mut story = with_two_stores();
    fails(&mut story, failure::Kind::Fenced, "cluster 7 has claimed it");
    says(
        &story,
        &[
            "Store s3://eu-2/main of vault main was taken over, so no backup counts here: cluster 7 has claimed it. The other site holds the vault now. Take this store out only if both sites are to go on apart",
        ],
    );
}

#[test]
fn a_store_in_doubt_is_told_when_nobody_has_compared_it_for_an_hour() {
    let mut story = with_two_stores();
    story.does(Command::DoubtStore {
        vault: MAIN,
        store: FIRST_STORE,
        why: String::from("its newest pack is gone"),
        damage: Damage::default(),
    });
    story.advance(HOUR - 1);
    says(&story, &[]);
    story.advance(1);
    says(
        &story,
        &[
            "Store file:///srv/main of vault main has to be compared with the others, because its newest pack is gone. Until then garbage collection frees no space in this vault",
        ],
    );
}

#[test]
fn backups_that_wait_for_a_fail_over_are_told() {
    let mut story = with_two_stores();
    story.does(Command::TurnStores {
        vault: MAIN,
        to: vec![1],
        waits: true,
    });
    says(
        &story,
        &["Backups of vault main wait for a fail-over. Still to be copied: 0 points"],
    );
}
