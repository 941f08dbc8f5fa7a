//! The clock, the versions, and what stops when a clock has stepped.

use super::*;

#[test]
fn the_clock_never_goes_back() {
    let mut bench = Bench::founded();
    bench.pass(HOUR);
    bench.does(Command::StopExpiry { step: 0 });
    let newest = bench.now;
    bench.now = Time(START - DAY);
    bench.does(Command::CreatePolicy {
        policy: POLICY,
        spec: policy_spec("nightly"),
    });
    assert_eq!(bench.state.now(), newest);
    assert_eq!(bench.state.policies().get(&POLICY).unwrap().since, newest);
    // Refusals and repeated changes carry stamps as well.
    bench.now = newest.plus(HOUR);
    bench.refuses(PERSON, Command::Found(founding()));
    assert_eq!(bench.state.now(), bench.now);
    let loaded = State::load(bench.stored().collect::<Vec<_>>()).unwrap();
    assert_eq!(loaded.now(), bench.now);
}

#[test]
fn nothing_expires_after_a_step_until_a_person_has_looked() {
    let (mut bench, _) = Bench::with_points(3);
    bench.hide(&[point_id(1)], false);
    bench.pass(30 * DAY);
    let retention = Command::HidePoints {
        points: vec![point_id(2)],
        by_retention: true,
    };
    let give_up = Command::GiveUpPoints {
        points: vec![point_id(1)],
    };
    bench.by(Actor::Cluster, Command::StopExpiry { step: 2 * HOUR });
    // A second step does not hide the first.
    bench.by(Actor::Cluster, Command::StopExpiry { step: -3 * HOUR });
    assert_eq!(bench.state.marks().expiry_stopped, Some(2 * HOUR));
    for command in [&retention, &give_up] {
        let refusal = bench.refuses(Actor::Cluster, command.clone());
        assert!(matches!(refusal, Refusal::Held { .. }), "{refusal}");
    }
    // A person may still hide what they name.
    bench.hide(&[point_id(2)], false);
    bench.does(Command::ShowPoint { point: point_id(2) });
    for actor in [Actor::Cluster, Actor::Member(MemberId(1))] {
        let refusal = bench.refuses(actor, Command::ConfirmClock);
        assert!(matches!(refusal, Refusal::Denied { .. }), "{refusal}");
    }
    bench.does(Command::ConfirmClock);
    for command in [retention, give_up] {
        assert_eq!(bench.by(Actor::Cluster, command), Reply::Changed(1));
    }
    assert!(matches!(
        bench.refuses(PERSON, Command::ConfirmClock),
        Refusal::Held { .. }
    ));
}

#[test]
fn the_cluster_believes_a_clock_after_a_rest_that_its_leader_noted_and_after_nothing_else() {
    let mut bench = Bench::founded();
    let step = |bench: &mut Bench, has_rested: bool| {
        bench.by(Actor::Cluster, Command::StopExpiry { step: 30 * DAY });
        if has_rested {
            bench.by(Actor::Cluster, State::rested());
        }
    };
    assert!(!bench.state.has_only_rested());
    assert!(matches!(
        bench.refuses(Actor::Cluster, Command::BelieveClock),
        Refusal::Held { .. }
    ));
    for _ in 0..2 {
        step(&mut bench, true);
        assert!(bench.state.has_only_rested());
    }
    for actor in [PERSON, Actor::Member(MemberId(1))] {
        let refusal = bench.refuses(actor, Command::BelieveClock);
        assert!(matches!(refusal, Refusal::Denied { .. }), "{refusal}");
    }
    // What people did meanwhile changes nothing.
    bench.does(Command::Note {
        action: String::from("rest"),
        object: String::from("as somebody else writes it"),
    });
    assert!(bench.state.has_only_rested());
    bench.by(Actor::Cluster, Command::BelieveClock);
    assert_eq!(bench.state.marks().expiry_stopped, None);
    assert!(!bench.state.has_only_rested(), "that doubt is over");
    for steps in [[false, true], [true, false]] {
        for has_rested in steps {
            step(&mut bench, has_rested);
        }
        assert!(!bench.state.has_only_rested(), "{steps:?}");
        bench.does(Command::ConfirmClock);
    }
}

#[test]
fn a_believed_clock_is_remembered_after_the_audit_trail_has_dropped_it() {
    let raise = |bench: &mut Bench| {
        for to in 2..=crate::observations::OBSERVATIONS_FORM {
            bench.by(Actor::Cluster, Command::RaiseVersion { to });
        }
    };
    for is_raised_first in [true, false] {
        let mut bench = Bench::founded();
        if is_raised_first {
            raise(&mut bench);
        }
        bench.by(Actor::Cluster, Command::StopExpiry { step: 30 * DAY });
        bench.by(Actor::Cluster, State::rested());
        assert!(bench.state.has_only_rested());
        bench.by(Actor::Cluster, Command::BelieveClock);
        raise(&mut bench);
        // As after 100,000 later entries.
        bench.state.audit.clear();
        let now = bench.state.now();
        assert!(
            bench.state.believed_lately(now.plus(crate::UNDO_MS - 1)),
            "{is_raised_first}"
        );
        assert!(!bench.state.believed_lately(now.plus(crate::UNDO_MS)));
        assert_eq!(bench.state.clock_stepped_at(), Some(now));
    }
}

#[test]
fn forms_are_raised_one_by_one_whatever_this_program_knows() {
    let mut bench = Bench::founded();
    assert_eq!(bench.state.marks().form, 1);
    for to in [3, u16::MAX] {
        let refusal = bench.refuses(Actor::Cluster, Command::RaiseVersion { to });
        assert!(matches!(refusal, Refusal::Invalid { .. }), "{refusal}");
    }
    for to in [0, 1] {
        bench.by(Actor::Cluster, Command::RaiseVersion { to });
        assert_eq!(bench.state.marks().form, 1);
    }
    // A member of an older program answers as one of a newer one; it stops where it meets the form.
    for to in 2..=4 {
        bench.by(Actor::Cluster, Command::RaiseVersion { to });
        assert_eq!(bench.state.marks().form, to);
    }
}

#[test]
fn after_a_clock_that_was_ahead_the_log_goes_back_and_nothing_waits_for_the_time_that_it_had() {
    let (mut bench, worker) = Bench::with_points(2);
    let wall = bench.now.plus(HOUR);
    bench.pass(365 * DAY);
    bench.by(Actor::Cluster, Command::StopExpiry { step: 365 * DAY });
    bench.protect(item_id(2), "db");
    bench.back_up(ITEM, worker, point_id(3));
    bench.hide(&[point_id(1)], false);
    let waits = bench.queue(JobSpec {
        not_before: bench.now,
        ..verify_of(None)
    });
    assert!(bench.state.clock_was_ahead(wall));
    let refusal = bench.refuses(PERSON, Command::TurnClockBack { to: wall });
    assert!(matches!(refusal, Refusal::Denied { .. }), "{refusal}");
    bench.now = wall;
    bench.by(Actor::Cluster, Command::TurnClockBack { to: wall });
    assert_eq!(bench.state.now(), wall);
    let db = bench.state.items().get(&item_id(2)).unwrap();
    assert_eq!(db.since, wall, "its schedule begins now");
    assert!(matches!(bench.job_state(waits), JobState::Queued { not_before } if not_before == wall));
    assert!(bench.state.jobs().values().all(|job| job.created <= wall));
    // What is made now has its own date.
    bench.pass(DAY);
    bench.back_up(ITEM, worker, point_id(4));
    let made = bench.state.points().get(&point_id(4)).unwrap().time;
    assert_eq!(made, bench.now);
    // Nothing expires before another command has found the same time; and what was removed by the wrong clock stays for longer, not for less.
    let give_up = Command::GiveUpPoints {
        points: vec![point_id(1)],
    };
    let refusal = bench.refuses(Actor::Cluster, give_up.clone());
    assert!(matches!(refusal, Refusal::Held { .. }), "{refusal}");
    bench.does(Command::ConfirmClock);
    bench.pass(8 * DAY);
    assert_eq!(bench.by(Actor::Cluster, give_up), Reply::Changed(0));
    // There is nothing to go back to now.
    for to in [bench.now, Time(0)] {
        let refusal = bench.refuses(Actor::Cluster, Command::TurnClockBack { to });
        assert!(matches!(refusal, Refusal::Invalid { .. }), "{refusal}");
    }
}

#[test]
fn a_clock_was_ahead_only_if_a_long_step_went_past_the_present_time() {
    let bench = Bench::founded();
    let was_ahead = |bench: &Bench, by: i64| bench.state.clock_was_ahead(bench.now.plus(-by));
    assert!(
        was_ahead(&bench, 30 * DAY),
        "the first command of all had the wrong clock"
    );
    assert!(!was_ahead(&bench, 8 * HOUR));
    assert!(!bench.state.clock_was_ahead(Time(0)), "no clock is right in 1970");
    // A backup each night, which a schedule makes: the audit trail has none of them.
    let (mut bench, worker) = Bench::with_points(1);
    for night in 2..=26 {
        bench.pass(DAY);
        bench.back_up(ITEM, worker, point_id(night));
    }
    for behind in [0, 8 * HOUR, 15 * DAY, 40 * DAY] {
        assert!(!was_ahead(&bench, behind), "the clock is behind now by {behind} ms");
    }
    // A command a month later, of ten minutes.
    let rest = 30 * DAY;
    bench.pass(rest);
    bench.by(Actor::Cluster, Command::StopExpiry { step: rest });
    bench.back_up(ITEM, worker, point_id(27));
    bench.pass(600 * SECOND);
    bench.back_up(ITEM, worker, point_id(28));
    let done_in = 602 * SECOND;
    for (into_rest, is_it) in [(HOUR, true), (14 * DAY, true), (300 * SECOND, false), (16 * DAY, false)] {
        assert_eq!(
            was_ahead(&bench, done_in + rest - into_rest),
            is_it,
            "{into_rest} ms into the rest"
        );
    }
    assert!(!was_ahead(&bench, done_in + rest + HOUR));
}
