use super::super::{Census, report};
use super::*;
use tresor_coordinator_leader::plans::Plans;
use tresor_coordinator_leader::presence::Presence;
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::testing::{Acts as _, LIFE, MAIN, Story, item_id, item_spec};
use tresor_proto::v1::{Cause, StatusReport};

const NOW_MS: u64 = 3_600_000;

fn on(story: &mut Story, name: &str, host: &str) -> ItemId {
    let item = item_id(name, MAIN);
    let mut spec = item_spec(name, MAIN, None);
    spec.host = host.to_owned();
    story.does(Command::Protect { item, spec, also: true });
    item
}

fn reported(story: &Story, presence: &Presence) -> StatusReport {
    let mut plans = Plans::default();
    plans.refresh(&story.state);
    report(ClusterView {
        state: &story.state,
        plans: &plans,
        presence,
        now: story.now,
        now_ms: NOW_MS,
        coordinators: &[],
    })
}

/// Worker `w1` was heard of just now, and the others an hour ago.
fn presence(story: &Story) -> Presence {
    let mut presence = Presence::default();
    for id in story.state.workers().iter().map(|(id, _)| *id) {
        presence.hear(id, LIFE, 0, if id == story.worker { NOW_MS } else { 0 });
    }
    presence
}

fn told(cause: &Cause) -> (&str, &str, &str, u64) {
    (&cause.kind, &cause.name, &cause.state, cause.items)
}

#[test]
fn a_silent_host_is_one_cause_however_many_items_it_has() {
    let mut story = Story::new();
    story.adds_worker("kvm-14");
    for name in ["a", "b", "c"] {
        let item = on(&mut story, name, "kvm-14");
        story.backs_up(item);
        story.fails(item);
    }
    let safe = on(&mut story, "d", "kvm-14");
    story.backs_up(safe);
    let alone = on(&mut story, "e", "w1");
    story.fails(alone);
    let report = reported(&story, &presence(&story));
    let causes: Vec<_> = report.causes.iter().map(told).collect();
    assert_eq!(
        causes[..2],
        [("host", "kvm-14", "failing", 4), ("item", "e", "failing", 1)]
    );
    let host = &report.causes[0];
    assert_eq!(host.what, "kvm-14 has not answered since 2026-11-20T11:00:00Z");
    let which = host.which.as_ref().unwrap();
    assert_eq!((which.host.as_str(), which.state.as_str()), ("kvm-14", ""));
    assert_eq!(report.silent, 1);
    assert!(
        report
            .attention
            .iter()
            .any(|sentence| sentence == "Offline workers: kvm-14")
    );
    assert!(!report.causes.iter().any(|cause| cause.what.contains("Offline workers")));
}

#[test]
fn a_silent_worker_that_nobody_depends_on_is_a_warning() {
    let mut story = Story::new();
    story.adds_worker("spare");
    let report = reported(&story, &presence(&story));
    let causes: Vec<_> = report.causes.iter().map(told).collect();
    assert_eq!(causes, [("host", "spare", "warning", 0)]);
    assert_eq!(report.causes[0].which, None);
}

#[test]
fn items_that_failed_with_the_same_words_have_one_cause() {
    let mut story = Story::new();
    for name in ["a", "b"] {
        let item = story.protect(name, None);
        story.fails(item);
    }
    let report = reported(&story, &presence(&story));
    let cause = &report.causes[0];
    assert_eq!(told(cause), ("vault", "main", "failing", 2));
    assert_eq!(
        (cause.what.as_str(), cause.why.as_str()),
        (
            "2 items failed for the same reason: the disk is not there",
            "look at the disk"
        )
    );
    assert_eq!(cause.hint, "tresor explain item a");
}

#[test]
fn of_many_items_with_their_own_reasons_some_are_told() {
    let mut story = Story::new();
    for number in 0..8 {
        let item = story.protect(&format!("item {number}"), None);
        let job = story.queues(item, MAIN);
        let message = format!("disk {number} is not there");
        story.ends_badly(job, story.worker, failure::Kind::Invalid, &message);
    }
    let report = reported(&story, &presence(&story));
    assert_eq!(report.causes.len(), OWN_MAX + 1);
    let last = &report.causes[OWN_MAX];
    assert_eq!(told(last), ("item", "", "failing", 3));
    assert_eq!(report.causes[0].hint, "tresor explain item 'item 0'");
}

#[test]
fn the_counts_of_a_brief_report_are_those_of_the_long_one() {
    let mut story = Story::new();
    let (a, b) = (story.protect("a", None), story.protect("b", None));
    story.backs_up(a);
    story.fails(b);
    let presence = presence(&story);
    let mut plans = Plans::default();
    plans.refresh(&story.state);
    let seen = ClusterView {
        state: &story.state,
        plans: &plans,
        presence: &presence,
        now: story.now,
        now_ms: NOW_MS,
        coordinators: &[],
    };
    let census = Census::of(seen, &Default::default(), &jiff::tz::TimeZone::UTC, None);
    let (brief, long) = (census.report(seen, true), census.report(seen, false));
    assert_eq!(brief.counts, long.counts);
    assert_eq!(brief.counts.unwrap().failing, 1);
    assert_eq!(brief.tonight.unwrap().done, 1);
    assert!(brief.failing.is_empty() && brief.workers.is_empty() && long.failing.len() == 1);
}
