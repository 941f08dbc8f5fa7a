//! Points that copies left out of a store, and which stores count as copies when another one is taken out.

use super::*;

impl Bench {
    /// A copy job brings a store everything but one point.
    fn copies_without(&mut self, (store, point): (u16, u64), worker: WorkerId, done: u64) {
        let leased = self.begins_copy_without(store, worker, &[point_id(point)]);
        self.ends_copy(leased, copied(done));
    }

    fn can_go(&self, store: u16) -> bool {
        self.state.check_removal(VAULT, store, false).is_ok()
    }

    /// Which of the two stores alone restore a point.
    fn have(&self, point: u64) -> [bool; 2] {
        BOTH.map(|store| self.state.restores(VAULT, store, point_id(point)))
    }
}

#[test]
fn a_store_stays_while_no_other_one_has_a_point_that_copies_left_out() {
    let (mut bench, worker) = Bench::with_two_stores();
    let second = bench.backs_up(2, worker, &[FIRST_STORE]);
    bench.copies_without((SECOND_STORE, 2), worker, second);
    // The point holds up no others.
    assert_eq!(bench.state.behind(VAULT, SECOND_STORE), ReplicationLag::default());
    assert_eq!((bench.have(1), bench.have(2)), ([true; 2], [true, false]));
    assert_eq!(bench.state.left_out_of(VAULT, SECOND_STORE), 1);
    assert_eq!(bench.state.lacked_points(VAULT).collect::<Vec<_>>(), [point_id(2)]);

    bench.refuses(PERSON, remove(FIRST_STORE, false));
    assert!(bench.can_go(SECOND_STORE) && !bench.can_go(FIRST_STORE));
    assert_eq!(bench.does(remove(FIRST_STORE, true)), Reply::Changed(1));
    assert!(!bench.state.points().contains(&point_id(2)));
    assert_eq!(bench.does(remove(FIRST_STORE, true)), Reply::Done);
}

/// An attempt can be killed between saying what it leaves out, and saying how far it is.
#[test]
fn a_point_that_a_later_attempt_brings_is_not_given_up_with_a_lost_store() {
    let (mut bench, worker) = Bench::with_two_stores();
    let second = bench.backs_up(2, worker, &[FIRST_STORE]);
    let killed = bench.begins_copy_without(SECOND_STORE, worker, &[point_id(2)]);
    bench.fails(killed, failure::Kind::Retry);
    bench.copies(SECOND_STORE, worker, copied(second));
    assert_eq!(bench.have(2), [true; 2]);

    // What the killed attempt says late counts no more.
    let late = Command::LeaveOut {
        job: killed.job,
        epoch: killed.epoch,
        points: vec![point_id(2)],
    };
    bench.refuses(Actor::Worker(worker), late);
    assert_eq!(bench.does(remove(FIRST_STORE, true)), Reply::Done);
    assert!(bench.state.points().contains(&point_id(2)));
}

#[test]
fn a_copy_job_that_brings_no_points_takes_nothing_back() {
    let (mut bench, worker) = Bench::with_two_stores();
    let third = bench.adds_store(store_spec("eu-3"));
    bench.compares(third, worker);
    for store in [SECOND_STORE, third] {
        bench.copies_without((store, 1), worker, 0);
    }
    bench.does(set(third, StoreChange::Drained(true)));
    bench.copies(third, worker, CopyProgress::default());
    assert_eq!(bench.state.lacked_points(VAULT).collect::<Vec<_>>(), [point_id(1)]);
    assert_eq!(bench.does(remove(FIRST_STORE, true)), Reply::Changed(1));
}

#[test]
fn a_store_that_is_compared_again_has_what_copies_do_not_leave_out_this_time() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.copies_without((SECOND_STORE, 1), worker, 0);
    assert_eq!(bench.have(1), [true, false]);
    bench.by(Actor::Worker(worker), doubt(SECOND_STORE));
    bench.compares(SECOND_STORE, worker);
    assert_eq!(bench.have(1), [true; 2]);
    bench.does(remove(FIRST_STORE, false));
}

#[test]
fn a_point_that_is_gone_keeps_no_store() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.backs_up(2, worker, &BOTH);
    bench.copies_without((SECOND_STORE, 1), worker, 0);
    assert!(!bench.can_go(FIRST_STORE));
    let points = vec![point_id(1)];
    bench.does(Command::ForgetPoints { vault: VAULT, points });
    assert!(bench.can_go(FIRST_STORE));
}

#[test]
fn what_is_left_out_of_one_store_and_owed_to_another_one_is_in_neither() {
    let (mut bench, worker) = Bench::with_two_stores();
    let third = bench.adds_store(store_spec("eu-3"));
    bench.compares(third, worker);
    let second = bench.backs_up(2, worker, &[FIRST_STORE]);
    bench.copies_without((SECOND_STORE, 2), worker, second);
    assert_eq!(bench.owed(third), [second]);
    bench.refuses(PERSON, remove(FIRST_STORE, false));
    bench.copies(third, worker, copied(second));
    bench.does(remove(FIRST_STORE, false));
}

#[test]
fn stores_that_are_damaged_or_away_are_no_reason_to_let_another_one_go() {
    let (mut bench, worker) = Bench::with_two_stores();
    let third = bench.adds_store(store_spec("eu-3"));
    bench.compares(third, worker);
    let second = bench.backs_up(2, worker, &BOTH);
    assert!(bench.can_go(FIRST_STORE), "the second one has everything");
    let damaged = Command::DoubtStore {
        vault: VAULT,
        store: SECOND_STORE,
        why: String::from("a job met damage there"),
        damage: pack_of(SessionId(5)),
    };
    bench.by(Actor::Worker(worker), damaged);
    assert!(!bench.can_go(FIRST_STORE), "the third one lacks a point");
    bench.copies(third, worker, copied(second));
    assert!(bench.can_go(FIRST_STORE));
    bench.by(Actor::Cluster, set(third, StoreChange::Away(true)));
    assert!(!bench.can_go(FIRST_STORE), "the third one may never come back");
    assert!(bench.can_go(third));
    // Members of older versions take such an entry, and all have to come to the same.
    bench.does(remove(FIRST_STORE, false));
}
