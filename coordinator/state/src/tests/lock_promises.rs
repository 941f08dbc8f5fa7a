//! When the cluster stops calling a point immutable.

use tresor_vocabulary::lock::LockPolicy;

use super::points::adopted;
use super::*;
use crate::conditions::StoreFinding;
use crate::damage::DAMAGE_FORM;
use crate::locks::{Extension, LockResult, LockTask, StoreLocks};
use crate::protections::Carried;
use crate::work::LocksJob;

const NEXT_YEAR: Time = Time(START + 365 * DAY);

/// Two points in a store that is locked for 30 days.
fn locked() -> (Bench, WorkerId) {
    let (mut bench, worker) = Bench::with_points(2);
    bench.raise_version(DAMAGE_FORM);
    let mut locks = StoreLocks {
        policy: Some(LockPolicy {
            period: 30 * 86_400,
            is_governance: false,
        }),
        ..StoreLocks::default()
    };
    locks.shares.fill(Some(Extension {
        at: bench.now,
        until: bench.now.plus(30 * DAY),
    }));
    let url = bench.state.store_url(VAULT, 0).unwrap().to_owned();
    bench.state.locks.insert(VAULT, [(url, locks)].into());
    (bench, worker)
}

fn start(bench: &mut Bench, worker: WorkerId, task: LockTask) -> Leased {
    let job = bench.queue(JobSpec {
        work: Work::Locks(LocksJob { store: 0, task }),
        ..catalogue()
    });
    bench.lease(job, worker)
}

fn report_header(bench: &mut Bench, leased: Leased, header_until: Time) {
    let result = LockResult {
        header_until,
        ..LockResult::default()
    };
    bench.completes(leased, Outcome::Locks(counts(0), result));
}

fn lock_point(bench: &mut Bench, worker: WorkerId, number: u64) {
    let leased = start(bench, worker, LockTask::Lock(point_id(number), NEXT_YEAR));
    report_header(bench, leased, NEXT_YEAR);
    assert_eq!(promise(bench, number), Some(NEXT_YEAR));
}

fn roll_back(bench: &mut Bench, worker: WorkerId) {
    let rollback = Command::NoteStore {
        vault: VAULT,
        store: 0,
        finding: StoreFinding::RolledBack("lists/1".into()),
    };
    bench.by(Actor::Worker(worker), rollback);
}

fn promise(bench: &Bench, number: u64) -> Option<Time> {
    let mut dates = bench.state.immutable_until(VAULT, point_id(number));
    dates.next().map(|(_, until)| until)
}

#[test]
fn an_unknown_point_withdraws_the_promise_of_a_locked_store() {
    let (mut bench, worker) = locked();
    assert!(promise(&bench, 1).is_some());
    let adoption = Command::AdoptPoints {
        vault: VAULT,
        points: vec![adopted(3, ITEM)],
    };
    bench.by(Actor::Worker(worker), adoption);
    assert_eq!([1, 3].map(|number| promise(&bench, number)), [None; 2]);
}

#[test]
fn after_a_rollback_a_point_lock_counts_once_a_new_round_has_seen_it() {
    let (mut bench, worker) = locked();
    lock_point(&mut bench, worker, 1);
    let earlier = start(&mut bench, worker, LockTask::Round(0));
    roll_back(&mut bench, worker);
    report_header(&mut bench, earlier, NEXT_YEAR);
    assert_eq!([1, 2].map(|number| promise(&bench, number)), [None; 2]);
    let later = start(&mut bench, worker, LockTask::Round(0));
    report_header(&mut bench, later, NEXT_YEAR);
    assert_eq!(promise(&bench, 1), Some(NEXT_YEAR));
}

#[test]
fn the_lock_of_another_point_does_not_confirm_a_doubted_one() {
    let (mut bench, worker) = locked();
    lock_point(&mut bench, worker, 1);
    roll_back(&mut bench, worker);
    lock_point(&mut bench, worker, 2);
    assert_eq!(promise(&bench, 1), None);
    assert!(bench.state.check_not_locked(point_id(1)).is_err());
    lock_point(&mut bench, worker, 1);
    assert_eq!(promise(&bench, 2), Some(NEXT_YEAR));
}

#[test]
fn a_store_that_needs_a_resync_promises_no_point_lock() {
    let (mut bench, worker) = locked();
    lock_point(&mut bench, worker, 1);
    bench.state.doubt(VAULT, 0, "it lacks a pack");
    assert_eq!(promise(&bench, 1), None);
}

#[test]
fn a_failed_lock_of_another_point_does_not_confirm_a_doubted_one() {
    let (mut bench, worker) = locked();
    lock_point(&mut bench, worker, 1);
    roll_back(&mut bench, worker);
    let leased = start(&mut bench, worker, LockTask::Lock(point_id(2), NEXT_YEAR));
    bench.fails(leased, failure::Kind::Retry);
    let round = start(&mut bench, worker, LockTask::Round(0));
    report_header(&mut bench, round, NEXT_YEAR);
    assert_eq!(promise(&bench, 1), None);
}

#[test]
fn a_round_that_has_read_the_header_before_a_point_lock_does_not_withdraw_it() {
    let (mut bench, worker) = locked();
    roll_back(&mut bench, worker);
    let round = start(&mut bench, worker, LockTask::Round(0));
    lock_point(&mut bench, worker, 1);
    report_header(&mut bench, round, Time(START + 30 * DAY));
    assert_eq!(promise(&bench, 1), Some(NEXT_YEAR));
}

#[test]
fn a_lock_that_runs_during_a_rollback_confirms_nothing_and_is_repeated() {
    let (mut bench, worker) = locked();
    lock_point(&mut bench, worker, 1);
    let leased = start(&mut bench, worker, LockTask::Lock(point_id(2), NEXT_YEAR));
    roll_back(&mut bench, worker);
    report_header(&mut bench, leased, NEXT_YEAR);
    let round = start(&mut bench, worker, LockTask::Round(0));
    report_header(&mut bench, round, NEXT_YEAR);
    assert_eq!([1, 2].map(|number| promise(&bench, number)), [None; 2]);
    let again = bench.lease(leased.job, worker);
    report_header(&mut bench, again, NEXT_YEAR);
    assert_eq!(promise(&bench, 2), Some(NEXT_YEAR));
}

#[test]
fn a_failed_lock_does_not_hide_that_a_round_has_found_a_shorter_one() {
    let (mut bench, worker) = locked();
    roll_back(&mut bench, worker);
    lock_point(&mut bench, worker, 1);
    bench.pass(HOUR);
    let round = start(&mut bench, worker, LockTask::Round(0));
    let failing = start(&mut bench, worker, LockTask::Lock(point_id(2), NEXT_YEAR));
    bench.fails(failing, failure::Kind::Retry);
    report_header(&mut bench, round, Time(START + 30 * DAY));
    assert_eq!(promise(&bench, 1), None);
}

#[test]
fn a_round_from_before_a_rollback_confirms_no_point_lock_that_has_outlasted_the_policy() {
    let (mut bench, worker) = locked();
    lock_point(&mut bench, worker, 1);
    bench.state.set_lock(VAULT, 0, None).unwrap();
    let earlier = start(&mut bench, worker, LockTask::Round(0));
    roll_back(&mut bench, worker);
    report_header(&mut bench, earlier, NEXT_YEAR);
    assert_eq!(promise(&bench, 1), None);
}

#[test]
fn a_site_that_has_been_the_standby_doubts_its_own_point_locks() {
    let (mut bench, worker) = locked();
    lock_point(&mut bench, worker, 1);
    bench.state.forget_writer_rows(VAULT);
    assert_eq!(promise(&bench, 1), None);
    let round = start(&mut bench, worker, LockTask::Round(0));
    report_header(&mut bench, round, NEXT_YEAR);
    assert_eq!(promise(&bench, 1), Some(NEXT_YEAR));
}

#[test]
fn a_lock_that_the_owner_has_disowned_loses_its_promise_with_the_catalogue() {
    let (mut bench, worker) = locked();
    lock_point(&mut bench, worker, 1);
    let disowned = Carried::PointLock(point_id(1), String::new(), NEXT_YEAR);
    bench.state.inherit(VAULT, &[disowned]).unwrap();
    assert_ne!(promise(&bench, 1), Some(NEXT_YEAR));
    assert!(bench.state.check_not_locked(point_id(1)).is_err());
}
