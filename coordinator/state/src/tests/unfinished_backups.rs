use std::collections::BTreeSet;

use tresor_vocabulary::ids::{ItemId, SessionId};

use crate::command::{Command, SweepKind, SweepSpec};
use crate::damage::DAMAGE_FORM;
use crate::observations::Observation;
use crate::tagged::Tagged;
use crate::testing::{Acts as _, MAIN, Story};
use crate::unfinished_backups::{AttemptProgress, SPARED_MS};

/// What an attempt that has counted 1 GiB leaves in the store.
const LEFT: u64 = 992 << 20;

fn story() -> (Story, ItemId) {
    let mut story = Story::new();
    for to in story.state.marks().form + 1..=DAMAGE_FORM {
        story.does(Command::RaiseVersion { to });
    }
    let item = story.protect("large", None);
    (story, item)
}

/// An attempt stores so many bytes, and is lost.
fn attempt(story: &mut Story, item: ItemId, stored: u64) -> SessionId {
    let job = story.queues(item, MAIN);
    let (epoch, session) = story.leases(job, story.worker);
    let progress = AttemptProgress {
        done: 1,
        total: 4,
        stored,
    };
    if story.state.needs_progress((job, epoch), progress, false, story.now) {
        story.does(Command::Observe(Observation::Progress(job, epoch, Tagged(progress))));
    }
    assert!(!story.state.needs_progress((job, epoch), progress, true, story.now));
    story.does(Command::ExpireLease {
        job,
        epoch,
        retry_at: None,
    });
    session
}

/// The sessions that a run with these settings spares.
fn spared(story: &mut Story, kind: SweepKind, is_urgent: bool) -> BTreeSet<SessionId> {
    let spec = SweepSpec {
        kind,
        is_urgent,
        ..SweepSpec::default()
    };
    let begin = story.makes(Command::BeginSweep { vault: MAIN, spec });
    let spared = story.state.spared_sessions(MAIN, &spec);
    let why = String::from("the test has seen enough");
    story.does(Command::EndSweep {
        vault: MAIN,
        begin,
        why,
    });
    spared
}

#[test]
fn packs_stay_for_two_weeks_after_the_last_attempt_that_stored_data() {
    let (mut story, item) = story();
    let first = attempt(&mut story, item, 1 << 30);
    story.advance(SPARED_MS - 1);
    let second = attempt(&mut story, item, 1 << 30);
    story.advance(SPARED_MS - 1);
    attempt(&mut story, item, 1000);
    assert!(spared(&mut story, SweepKind::Dry, false).is_empty());
    assert_eq!(spared(&mut story, SweepKind::Daily, false), [first, second].into());
    assert_eq!(
        story.state.unfinished_backups().next().unwrap().2.bytes_stored(),
        2 * LEFT
    );
    assert!(!story.state.has_packs_to_give_up(MAIN, story.now));
    story.advance(1);
    assert!(story.state.has_packs_to_give_up(MAIN, story.now));
    assert!(spared(&mut story, SweepKind::Daily, false).is_empty());
}

#[test]
fn the_next_point_a_quota_a_full_store_and_a_request_end_that() {
    let causes: [fn(&mut Story, ItemId); 4] = [
        |story, item| _ = story.backs_up(item),
        |story, _| {
            // The unfinished backup alone fills the quota.
            story.does(Command::Access(crate::access::AccessChange::Quota(MAIN, Some(LEFT))));
            assert!(story.state.has_packs_to_give_up(MAIN, story.now));
        },
        |story, _| assert!(spared(story, SweepKind::Daily, true).is_empty()),
        |story, _| assert!(spared(story, SweepKind::Now, false).is_empty()),
    ];
    for cause in causes {
        let (mut story, item) = story();
        attempt(&mut story, item, 1 << 30);
        cause(&mut story, item);
        assert!(spared(&mut story, SweepKind::Daily, false).is_empty());
    }
}
