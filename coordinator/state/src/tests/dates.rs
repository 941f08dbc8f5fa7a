//! Points that were dated while the log's clock was wrong, and the dates that they get.

use super::*;

/// A backup by a log whose clock is not the worker's: it says that the point was made at `made`.
fn back_up_at(bench: &mut Bench, worker: WorkerId, point: PointId, made: Time) {
    let leased = bench.start_backup(ITEM, worker);
    bench.pass(SECOND);
    let made = CommittedPoint {
        time: made,
        ..committed(&bench.state, point)
    };
    bench.commit(leased, made).unwrap();
}

fn time_of(bench: &Bench, point: u64) -> Time {
    bench.state.points().get(&point_id(point)).unwrap().time
}

/// Compares what is in doubt, as a worker does with the vault's next catalogue: `made` is what manifests say.
fn compare(bench: &mut Bench, made: &[(u64, Time)]) -> Vec<PointId> {
    let undated = bench.state.undated(VAULT);
    let made: BTreeMap<PointId, Time> = made.iter().map(|(point, at)| (point_id(*point), *at)).collect();
    let found: Vec<(PointId, Time)> = undated.iter().map(|point| (*point, made[point])).collect();
    let points = bench.state.dates_of(VAULT, &found);
    if !points.is_empty() {
        bench.by(Actor::Cluster, Command::DatePoints { points });
    }
    bench.by(Actor::Cluster, State::dates_compared(VAULT));
    undated
}

#[test]
fn points_that_were_made_while_the_clock_stood_still_get_the_dates_of_their_manifests() {
    let (mut bench, worker) = Bench::with_points(1);
    assert!(bench.state.undated(VAULT).is_empty(), "no clock was doubted");
    let first = bench.now;
    let month = |number: i64| first.plus(number * 30 * DAY);
    // The second command followed its clock and raised the alarm. For those after it the clock stood still, since nobody had looked.
    bench.now = month(1);
    bench.by(Actor::Cluster, Command::StopExpiry { step: 30 * DAY });
    let made: Vec<(u64, Time)> = (1..=5)
        .map(|number: i64| (number.cast_unsigned() + 1, month(number)))
        .collect();
    for (point, at) in &made {
        back_up_at(&mut bench, worker, point_id(*point), *at);
        assert!(time_of(&bench, *point) < month(1).plus(HOUR));
    }
    bench.now = month(6);
    // Any entry brings the time with it, such as the one that leases the catalogue's job.
    bench.by(Actor::Cluster, Command::RaiseVersion { to: 0 });
    assert_eq!(compare(&mut bench, &made).len(), 5);
    for (point, at) in &made[1..] {
        assert_eq!(time_of(&bench, *point), *at);
    }
    assert_eq!(bench.state.newest_point(ITEM), Some(point_id(6)));
    // Each is compared once; those that are made from here on, too, for as long as the clock is doubted.
    bench.pass(DAY);
    assert!(bench.state.undated(VAULT).is_empty());
    bench.back_up(ITEM, worker, point_id(7));
    assert_eq!(bench.state.undated(VAULT), [point_id(7)]);
    bench.does(Command::ConfirmClock);
    bench.pass(DAY);
    bench.back_up(ITEM, worker, point_id(8));
    assert_eq!(bench.state.undated(VAULT), [point_id(7)]);
}

#[test]
fn points_that_followed_one_with_a_clock_ahead_get_their_dates_and_the_newest_stays_the_newest() {
    let (mut bench, worker) = Bench::with_points(1);
    let first = bench.now;
    let year = first.plus(365 * DAY);
    bench.now = year;
    bench.by(Actor::Cluster, Command::StopExpiry { step: 365 * DAY });
    let made = [(2, year), (3, first.plus(DAY)), (4, first.plus(2 * DAY))];
    for (point, at) in made {
        back_up_at(&mut bench, worker, point_id(point), at);
        assert!(time_of(&bench, point) >= year);
    }
    let wall = first.plus(3 * DAY);
    assert!(bench.state.clock_was_ahead(wall));
    bench.now = wall;
    bench.by(Actor::Cluster, Command::TurnClockBack { to: wall });
    assert_eq!(compare(&mut bench, &made), [point_id(2), point_id(3), point_id(4)]);
    assert_eq!(
        (time_of(&bench, 3), time_of(&bench, 4)),
        (first.plus(DAY), first.plus(2 * DAY))
    );
    // The manifest of the first of them is later than now. Either it is wrong or the clock is, so the point waits until the clock is believed.
    assert!(time_of(&bench, 2) >= year);
    assert_eq!(
        bench.state.newest_point(ITEM),
        Some(point_id(4)),
        "the one that was made last"
    );
    assert!(bench.state.undated(VAULT).is_empty());
    bench.does(Command::ConfirmClock);
    assert_eq!(compare(&mut bench, &made), [point_id(2)]);
    let order: Vec<PointId> = bench.state.points_of(ITEM).collect();
    assert_eq!(order, [4, 3, 2, 1].map(point_id));
    assert!(bench.state.undated(VAULT).is_empty());
}

#[test]
fn a_worker_whose_clock_is_ahead_does_not_make_its_point_the_newest() {
    let (mut bench, worker) = Bench::with_points(1);
    bench.by(Actor::Cluster, Command::StopExpiry { step: 2 * HOUR });
    let made = [
        (1, Time(START)),
        (2, bench.now.plus(5 * HOUR)),
        (3, bench.now.plus(2 * HOUR)),
    ];
    back_up_at(&mut bench, worker, point_id(2), made[1].1);
    let dated = time_of(&bench, 2);
    bench.pass(2 * HOUR);
    back_up_at(&mut bench, worker, point_id(3), made[2].1);
    bench.pass(DAY);
    compare(&mut bench, &made);
    assert_eq!(time_of(&bench, 2), dated);
    assert_eq!(bench.state.newest_point(ITEM), Some(point_id(3)));
}

#[test]
fn a_clock_that_was_behind_for_a_while_has_changed_no_date() {
    let (mut bench, worker) = Bench::with_points(1);
    for night in 2..=6 {
        bench.pass(DAY);
        bench.back_up(ITEM, worker, point_id(night));
    }
    let before: Vec<Time> = (1..=6).map(|point| time_of(&bench, point)).collect();
    let made: Vec<(u64, Time)> = (1..=6).zip(before.iter().copied()).collect();
    // Were it taken for one that is right now, the manifests are later than now.
    let back = bench.now.plus(-3 * DAY);
    bench.now = back;
    bench.by(Actor::Cluster, Command::TurnClockBack { to: back });
    compare(&mut bench, &made);
    let after: Vec<Time> = (1..=6).map(|point| time_of(&bench, point)).collect();
    assert_eq!(after, before);
}

#[test]
fn a_point_whose_worker_had_a_clock_behind_keeps_the_date_that_the_log_gave_it() {
    let (mut bench, worker) = Bench::with_points(1);
    bench.by(Actor::Cluster, Command::StopExpiry { step: 2 * HOUR });
    back_up_at(&mut bench, worker, point_id(2), Time(0));
    let dated = time_of(&bench, 2);
    bench.pass(DAY);
    compare(&mut bench, &[(1, Time(START)), (2, Time(0))]);
    assert_eq!(time_of(&bench, 2), dated);
}

#[test]
fn no_point_gets_a_date_after_now() {
    let (mut bench, _) = Bench::with_points(2);
    let now = bench.now;
    let points = vec![(point_id(1), now.plus(DAY)), (point_id(9), now)];
    let reply = bench.by(Actor::Cluster, Command::DatePoints { points });
    assert_eq!(reply, Reply::Changed(1));
    assert_eq!(time_of(&bench, 1), now);
}

/// An item's points after a takeover, the newest first, and how many got the catalogue's date. Dates are in hours.
fn order_after_takeover(catalogue: &[i64], manifests: [i64; 3]) -> (Vec<PointId>, usize) {
    let dated = |hours: &[i64], now: i64| {
        let (mut bench, _) = Bench::with_points(hours.len() as u64);
        bench.pass(now * HOUR);
        let dates = (1..).zip(hours);
        let points = dates.map(|(number, hour)| (point_id(number), Time(START + hour * HOUR)));
        let points = points.collect();
        bench.by(Actor::Cluster, Command::DatePoints { points });
        bench
    };
    let (former, mut bench) = (dated(catalogue, 14), dated(&manifests, 20));
    let points = bench.state.dates_by_catalogue(VAULT, &former.state);
    let corrected = points.len();
    bench.by(Actor::Cluster, Command::DatePoints { points });
    (bench.state.points_of(ITEM).collect(), corrected)
}

#[test]
fn a_takeover_keeps_the_order_of_the_catalogue_although_a_workers_clock_was_wrong() {
    let newest_first = [3, 2, 1].map(point_id).to_vec();
    // One manifest is ahead, one is behind, or all are ahead.
    for manifests in [[13, 11, 12], [10, 11, 9], [13, 14, 15]] {
        assert_eq!(
            order_after_takeover(&[10, 11, 12], manifests),
            (newest_first.clone(), 3)
        );
    }
    // The newest point follows the catalogue, and its manifest is behind.
    assert_eq!(order_after_takeover(&[10, 11], [8, 7, 9]), (newest_first.clone(), 3));
    // The former owner's clock has stood still.
    assert_eq!(order_after_takeover(&[1, 1, 1], [10, 11, 12]), (newest_first, 0));
}
