//! Which stores open with the newest keys.

use super::*;
use crate::work::KeysJob;

impl Bench {
    fn starts_key_change(&mut self, worker: WorkerId) -> Leased {
        let work = Work::Keys(KeysJob {
            revision: String::from("keys/00000002"),
            what: String::from("remove key slot people"),
            key: Vec::new(),
        });
        let job = self.queue(JobSpec {
            work,
            ..backup_of(ITEM)
        });
        self.lease(job, worker)
    }

    /// A command changes the keys of the vault. Its worker says which stores have them, if it knows several.
    fn changes_keys(&mut self, worker: WorkerId, whole_in: Option<&[u16]>) {
        let leased = self.starts_key_change(worker);
        let done = Outcome::Done { counts: counts(0) };
        let outcome = match whole_in {
            None => done,
            Some(whole_in) => Outcome::Placed {
                outcome: Box::new(done),
                placed: ObjectPlacement {
                    whole_in: whole_in.to_vec(),
                    ..ObjectPlacement::default()
                },
            },
        };
        self.completes(leased, outcome);
    }

    /// Whether each of the two stores lacks the newest keys.
    fn lack_keys(&self) -> [bool; 2] {
        BOTH.map(|store| self.state.old_keys_since(VAULT, store).is_some())
    }
}

#[test]
fn a_store_has_changed_keys_when_a_copy_job_that_began_later_has_brought_them() {
    let (mut bench, worker) = Bench::with_two_stores();
    let early = bench.queue(job_in(SECOND_STORE, StoreTask::Copy));
    let early = bench.lease(early, worker);
    bench.changes_keys(worker, None);
    assert_eq!(bench.lack_keys(), [false, true]);
    let done = bench.index;
    bench.ends_copy(early, copied(done));
    assert_eq!(bench.lack_keys(), [false, true], "it knew the old ones");
    bench.copies(SECOND_STORE, worker, copied(bench.index));
    assert_eq!(bench.lack_keys(), [false; 2]);
}

#[test]
fn a_store_that_is_in_doubt_or_takes_nothing_lacks_changed_keys_too() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.changes_keys(worker, None);
    bench.by(Actor::Worker(worker), doubt(SECOND_STORE));
    assert_eq!(bench.lack_keys(), [false, true]);
    bench.compares(SECOND_STORE, worker);
    assert_eq!(bench.lack_keys(), [false; 2]);
    bench.does(set(SECOND_STORE, StoreChange::Drained(true)));
    bench.changes_keys(worker, None);
    assert_eq!(bench.lack_keys(), [false, true]);
    bench.copies(SECOND_STORE, worker, CopyProgress::default());
    assert_eq!(bench.lack_keys(), [false; 2]);
}

#[test]
fn nothing_is_owed_for_keys_that_came_to_all_stores_at_once() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.changes_keys(worker, Some(&BOTH));
    assert_eq!(bench.lack_keys(), [false; 2]);
    bench.changes_keys(worker, Some(&[FIRST_STORE]));
    assert_eq!(bench.lack_keys(), [false, true]);
    // The next keys have all that these had.
    bench.changes_keys(worker, Some(&BOTH));
    assert_eq!(bench.lack_keys(), [false; 2]);
    bench.changes_keys(worker, Some(&[FIRST_STORE]));
    // With the store, nobody lacks anything any more.
    bench.does(remove(SECOND_STORE, false));
    assert_eq!(bench.lack_keys(), [false; 2]);
}

#[test]
fn no_store_gets_changed_keys_while_those_that_have_them_do_not_answer() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.changes_keys(worker, Some(&[FIRST_STORE]));
    assert!(bench.state.awaits_keys(VAULT, SECOND_STORE));
    bench.does(set(FIRST_STORE, StoreChange::Away(true)));
    assert!(!bench.state.awaits_keys(VAULT, SECOND_STORE));
    // This job takes the keys of the second store for the newest.
    bench.copies(SECOND_STORE, worker, copied(bench.index));
    assert_eq!(bench.lack_keys(), [false, true]);
    bench.copies(FIRST_STORE, worker, copied(bench.index));
    assert!(bench.state.awaits_keys(VAULT, SECOND_STORE), "the first one is back");
    bench.copies(SECOND_STORE, worker, copied(bench.index));
    assert_eq!(bench.lack_keys(), [false; 2]);
}

/// One store may come back just as the other one goes, before the log hears of it.
#[test]
fn a_store_gets_changed_keys_only_from_a_job_that_has_read_them() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.changes_keys(worker, Some(&[FIRST_STORE]));
    for (read, lacks) in [(vec![SECOND_STORE], true), (vec![], true), (BOTH.to_vec(), false)] {
        let job = bench.queue(job_in(SECOND_STORE, StoreTask::Copy));
        let leased = bench.lease(job, worker);
        let (counts, copied) = (counts(0), copied(bench.index));
        bench.completes(leased, put_in(&read, Outcome::Copied { counts, copied }));
        assert_eq!(bench.lack_keys(), [false, lacks], "{read:?}");
    }
}

#[test]
fn a_store_stays_as_long_as_it_alone_has_the_newest_keys() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.changes_keys(worker, Some(&[FIRST_STORE]));
    bench.refuses(PERSON, remove(FIRST_STORE, false));
    bench.does(set(FIRST_STORE, StoreChange::Drained(true)));
    bench.refuses(PERSON, remove(FIRST_STORE, false));
    bench.copies(SECOND_STORE, worker, copied(bench.index));
    bench.does(remove(FIRST_STORE, false));
}

#[test]
fn a_change_of_keys_that_only_a_removed_store_has_is_refused() {
    let (mut bench, worker) = Bench::with_two_stores();
    for to in bench.state.marks().form + 1..=crate::entry::LOG_VERSION {
        bench.by(Actor::Cluster, Command::RaiseVersion { to });
    }
    let leased = bench.starts_key_change(worker);
    bench.does(remove(FIRST_STORE, false));
    let done_in = |stores: &[u16]| put_in(stores, Outcome::Done { counts: counts(0) });
    bench.refuses(
        Actor::Worker(worker),
        Bench::completion(leased, done_in(&[FIRST_STORE])),
    );
    bench.completes(leased, done_in(&BOTH));
}

#[test]
fn a_new_store_opens_with_no_old_keys() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.changes_keys(worker, Some(&[FIRST_STORE]));
    let third = bench.adds_store(store_spec("eu-3"));
    assert_eq!(bench.state.old_keys_since(VAULT, third), None);
    bench.compares(third, worker);
    assert_eq!(bench.state.old_keys_since(VAULT, third), None);
    assert_eq!(bench.lack_keys(), [false, true]);
}
