//! Which store of a vault is the main one: after a store went away, by a fail-over, and after a loss of the log.

use super::stores::{BOTH, SECOND_STORE, copied, doubt, job_in, pack_of, put_in, set, store_spec};
use super::*;
use crate::conditions::{Fault, StoreFinding};
use crate::damage::DAMAGE_FORM;
use crate::extensions::Extension;
use crate::stores::ReplicaState;

fn turn(to: &[u16], waits: bool) -> Command {
    Command::TurnStores {
        vault: VAULT,
        to: to.to_vec(),
        waits,
    }
}

#[test]
fn backups_go_to_a_follower_if_nothing_else_answers_and_come_back() {
    let (mut bench, worker) = Bench::with_two_stores();
    let first = bench.url().to_owned();
    bench.by(Actor::Cluster, set(FIRST_STORE, StoreChange::Away(true)));
    assert_eq!(bench.stores().writing(), [SECOND_STORE]);
    assert_eq!(bench.url(), bench.store(SECOND_STORE).url);
    let second = bench.backs_up(2, worker, &[SECOND_STORE]);
    assert_eq!(bench.owed(FIRST_STORE), [second]);
    // It answers again. Until it has everything, backups write to both, so that they inherit from the newest point.
    bench.by(Actor::Cluster, set(FIRST_STORE, StoreChange::Away(false)));
    assert_eq!(bench.stores().writing(), [SECOND_STORE, FIRST_STORE]);
    let leased = bench.start_backup(ITEM, worker);
    assert_eq!(bench.state.sessions().get(&leased.session).unwrap().pins, [point_id(2)]);
    bench.fails(leased, failure::Kind::Invalid);
    let only = bench.state.only_elsewhere(VAULT, &[FIRST_STORE]);
    assert_eq!(only.spans().len(), 1, "nobody relies on what only the other store has");
    bench.copies(FIRST_STORE, worker, copied(second));
    assert_eq!((bench.stores().writing(), bench.url()), (vec![FIRST_STORE], &*first));
    assert!(bench.state.only_elsewhere(VAULT, &[FIRST_STORE]).is_empty());
}

#[test]
fn a_fail_over_exchanges_roles_at_once_or_when_the_other_side_has_everything() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.refuses(PERSON, turn(&[], false));
    bench.refuses(PERSON, turn(&[7], false));
    bench.does(turn(&[SECOND_STORE], true));
    let job = bench.queue(backup_of(ITEM));
    bench.refuses(Actor::Cluster, Bench::lease_command(job, worker));
    bench.does(turn(&[SECOND_STORE], false));
    assert!(bench.store(FIRST_STORE).follows && !bench.store(SECOND_STORE).follows);
    assert_eq!(bench.stores().main, SECOND_STORE);
    bench.lease(job, worker);
}

#[test]
fn backups_do_not_wait_for_a_fail_over_to_a_store_that_may_need_long() {
    for change in [
        set(SECOND_STORE, StoreChange::Away(true)),
        set(SECOND_STORE, StoreChange::Drained(true)),
        doubt(SECOND_STORE),
    ] {
        let (mut bench, worker) = Bench::with_two_stores();
        bench.does(turn(&[SECOND_STORE], true));
        bench.does(change);
        bench.start_backup(ITEM, worker);
    }
}

#[test]
fn a_cycle_begins_anew_in_another_main_store_and_the_former_one_gets_what_was_moved() {
    let (mut bench, worker) = Bench::with_two_stores();
    let begin = bench.begins(SweepSpec::default());
    bench.does(turn(&[SECOND_STORE], false));
    assert!(bench.sweep().cycle.as_ref().unwrap().is_void);
    let end = Command::EndSweep {
        vault: VAULT,
        begin,
        why: String::new(),
    };
    bench.by(Actor::Cluster, end);
    let begin = bench.sweep().cycle.as_ref().unwrap().begin;
    bench.sweeps_in(begin, SweepPart::Alone, worker, &BOTH);
    bench.by(Actor::Cluster, Command::CountList { vault: VAULT, begin });
    let list = bench.index;
    bench.copies(FIRST_STORE, worker, copied(list));
    assert!(bench.owed(FIRST_STORE).is_empty());

    // It is being swept when the other one becomes the main store again.
    let job = bench.queue(sweeps::part_of(begin, SweepPart::Delete));
    let leased = bench.lease(job, worker);
    bench.does(turn(&[FIRST_STORE], false));
    assert_eq!(bench.owed(SECOND_STORE), [list]);
    bench.completes(leased, put_in(&BOTH, sweeps::swept(SweepPart::Delete)));
    let cycle = bench.sweep().cycle.as_ref().unwrap();
    assert_eq!(
        cycle.first_due(),
        Some(SweepPart::Delete),
        "the present one is swept, too"
    );
    bench.sweeps_in(begin, SweepPart::Delete, worker, &BOTH);
    assert_eq!(bench.sweep().cycle, None);
    assert_eq!(
        (bench.store(FIRST_STORE).swept, bench.store(SECOND_STORE).swept),
        (list, 0)
    );
}

#[test]
fn a_backup_that_knows_one_store_does_not_count_when_another_one_is_the_main_store() {
    let (mut bench, worker) = Bench::with_points(1);
    let leased = bench.start_backup(ITEM, worker);
    let number = bench.adds_store(store_spec("eu-2"));
    bench.compares(number, worker);
    bench.does(turn(&[number], false));
    let made = committed(&bench.state, point_id(2));
    bench.commit(leased, made).unwrap_err();
}

#[test]
fn a_claim_of_a_former_main_store_does_not_count() {
    let (mut bench, worker) = Bench::with_two_stores();
    let job = bench.queue(JobSpec {
        work: Work::Claim,
        ..catalogue()
    });
    let leased = bench.lease(job, worker);
    bench.does(turn(&[SECOND_STORE], false));
    let claimed = Bench::completion(leased, Outcome::Claimed(claim(2)));
    bench.refuses(Actor::Worker(worker), claimed);
}

#[test]
fn after_a_loss_of_the_log_only_the_store_counts_from_which_it_was_read() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.backs_up(2, worker, &[FIRST_STORE]);
    let third = bench.adds_store(store_spec("eu-3"));
    bench.does(Command::RemoveStore {
        vault: VAULT,
        store: third,
        deletes: true,
        is_lost: false,
    });
    let url = bench.store(SECOND_STORE).url.clone();
    bench.state.begin_from(&url);
    assert_eq!(bench.url(), url);
    bench.state.drop_stores_of_lost();
    assert!(bench.store(SECOND_STORE).counts() && !bench.store(FIRST_STORE).counts());
    assert!(bench.owed(FIRST_STORE).is_empty());
    assert!(bench.store(FIRST_STORE).heard.is_some(), "nobody makes its folder");
    assert_eq!(
        bench.store(third).standing,
        ReplicaState::Drained,
        "a person has to look first"
    );
}

#[test]
fn stores_of_a_vault_that_was_taken_over_may_have_points_that_nobody_knows() {
    let (mut bench, worker) = Bench::with_points(1);
    let job = bench.queue(JobSpec {
        work: Work::Claim,
        ..catalogue()
    });
    let leased = bench.lease(job, worker);
    let taken = Outcome::Inherited {
        outcome: Box::new(Outcome::Claimed(claim(2))),
        stores: vec![store_spec("eu-2")],
    };
    bench.completes(leased, taken);
    let store = bench.store(SECOND_STORE);
    assert!(store.is_in_doubt() && store.heard.is_some());
    let begin = bench.begins(SweepSpec::default());
    bench.sweeps_in(begin, SweepPart::Alone, worker, &[FIRST_STORE]);
    let count = Command::CountList { vault: VAULT, begin };
    bench.refuses(Actor::Cluster, count.clone());
    bench.compares(SECOND_STORE, worker);
    bench.by(Actor::Cluster, count);
}

#[test]
fn points_that_a_job_has_found_in_the_former_main_store_are_not_adopted() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.raise_version(DAMAGE_FORM);
    let adopt_under = |session: SessionId| {
        let points = vec![AdoptedPoint {
            point: point_id(2),
            item: ITEM,
            item_name: String::from("web"),
            time: Time(START),
            keep_until: None,
            manifest: [8; 32],
            consistency: Consistency::Crash,
            hidden: None,
        }];
        Command::AdoptPoints { vault: VAULT, points }.extended(Some(Extension::FoundBy(session)))
    };
    let earlier = SessionId(bench.index);
    bench.does(turn(&[SECOND_STORE], false));
    assert_eq!(bench.stores().main, SECOND_STORE);
    let refusal = bench.refuses(Actor::Worker(worker), adopt_under(earlier));
    assert!(matches!(refusal, Refusal::Fenced { .. }), "{refusal}");
    let later = adopt_under(SessionId(bench.index));
    assert_eq!(bench.by(Actor::Worker(worker), later), Reply::Changed(1));
}

#[test]
fn a_report_of_lost_packs_leaves_the_fence_of_another_clusters_claim() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.raise_version(DAMAGE_FORM);
    let job = bench.queue(job_in(SECOND_STORE, StoreTask::Copy));
    let leased = bench.lease(job, worker);
    let taken_over = Command::NoteStore {
        vault: VAULT,
        store: SECOND_STORE,
        finding: StoreFinding::Access(Some((Fault::TakenOver, String::from("another cluster has it")))),
    };
    bench.by(Actor::Worker(worker), taken_over);
    let losses = CopyProgress {
        lost: pack_of(SessionId(1)),
        ..copied(0)
    };
    bench.ends_copy(leased, losses);
    assert!(bench.state.check_not_fenced(VAULT).is_err());
}
