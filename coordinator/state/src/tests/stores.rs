//! Vaults with several stores: what counts as whole where, what is owed, and which store takes backups.

mod conditions;
mod damage;
mod keys;
mod left_out;

use super::*;
use crate::backlog::ReplicationLag;
use crate::stores::{Store, Stores};
use crate::work::StoreJob;
use tresor_proto::damage::{Damage, FrameAt, Span};

pub(super) const SECOND_STORE: u16 = 1;

pub(super) fn store_spec(name: &str) -> StoreSpec {
    StoreSpec {
        url: format!("s3://{name}/main"),
        region: name.to_owned(),
        follows: true,
        replaces: None,
    }
}

/// What a session says that put one pack.
pub(super) fn placed(whole_in: &[u16]) -> ObjectPlacement {
    ObjectPlacement {
        whole_in: whole_in.to_vec(),
        parts: vec![PartUpload {
            part: 9,
            packs: 1,
            segments: 1,
        }],
        relies: Vec::new(),
    }
}

pub(super) fn job_in(store: u16, task: StoreTask) -> JobSpec {
    JobSpec {
        work: Work::Store(StoreJob { store, task }),
        ..backup_of(ITEM)
    }
}

/// What a copy job says that has done everything up to there.
pub(super) fn copied(done: u64) -> CopyProgress {
    CopyProgress {
        done,
        level: done,
        ..CopyProgress::default()
    }
}

pub(super) fn put_in(whole_in: &[u16], outcome: Outcome) -> Outcome {
    Outcome::Placed {
        outcome: Box::new(outcome),
        placed: placed(whole_in),
    }
}

/// The pack that a session puts in these tests.
pub(super) fn pack_of(session: SessionId) -> Damage {
    let at = FrameAt {
        cluster: claim(1).cluster,
        session: session.0,
        part: 9,
        pack: 0,
        offset: 0,
    };
    std::iter::once(Span::of_packs(at, at)).collect()
}

pub(super) fn set(store: u16, change: StoreChange) -> Command {
    Command::SetStore {
        vault: VAULT,
        store,
        change,
    }
}

pub(super) fn doubt(store: u16) -> Command {
    Command::DoubtStore {
        vault: VAULT,
        store,
        why: String::from("it lacks a pack"),
        damage: Damage::default(),
    }
}

fn remove(store: u16, is_lost: bool) -> Command {
    Command::RemoveStore {
        vault: VAULT,
        store,
        deletes: false,
        is_lost,
    }
}

impl Bench {
    pub(super) fn stores(&self) -> &Stores {
        self.state.stores().get(&VAULT).unwrap()
    }

    pub(super) fn store(&self, number: u16) -> &Store {
        &self.stores().stores[&number]
    }

    pub(super) fn owed(&self, number: u16) -> Vec<u64> {
        self.state.owed_to(VAULT, number, 0).map(|(index, _)| index).collect()
    }

    pub(super) fn url(&self) -> &str {
        &self.state.vaults().get(&VAULT).unwrap().spec.url
    }

    pub(super) fn adds_store(&mut self, spec: StoreSpec) -> u16 {
        u16::try_from(self.made(PERSON, Command::AddStore { vault: VAULT, spec })).unwrap()
    }

    pub(super) fn copies(&mut self, store: u16, worker: WorkerId, copied: CopyProgress) {
        let job = self.queue(job_in(store, StoreTask::Copy));
        let leased = self.lease(job, worker);
        self.ends_copy(leased, copied);
    }

    /// It has read the keys of all stores that answer.
    pub(super) fn ends_copy(&mut self, leased: Leased, copied: CopyProgress) {
        let stores = self.state.stores().get(&VAULT).unwrap().stores.iter();
        let read: Vec<u16> = stores
            .filter(|(_, store)| store.away.is_none())
            .map(|(number, _)| *number)
            .collect();
        let counts = counts(0);
        self.completes(leased, put_in(&read, Outcome::Copied { counts, copied }));
    }

    /// A copy job begins, and says that it leaves these points out of its store.
    pub(super) fn begins_copy_without(&mut self, store: u16, worker: WorkerId, points: &[PointId]) -> Leased {
        let job = self.queue(job_in(store, StoreTask::Copy));
        let leased = self.lease(job, worker);
        let leaves_out = Command::LeaveOut {
            job,
            epoch: leased.epoch,
            points: points.to_vec(),
        };
        self.by(Actor::Worker(worker), leaves_out);
        leased
    }

    /// A copy job compares a store and finds everything.
    pub(super) fn compares(&mut self, store: u16, worker: WorkerId) {
        let done = self.store(store).done;
        let copied = CopyProgress {
            is_compared: true,
            ..copied(done)
        };
        self.copies(store, worker, copied);
    }

    /// A backup whose objects are in these stores. Returns the entry that made its point count.
    pub(super) fn backs_up_to(
        &mut self,
        (item, point): (ItemId, u64),
        worker: WorkerId,
        whole_in: &[u16],
    ) -> Result<u64, Refusal> {
        let leased = self.start_backup(item, worker);
        self.pass(SECOND);
        let made = CommittedPoint {
            time: self.now,
            ..committed(&self.state, point_id(point))
        };
        let completion = Self::completion(leased, put_in(whole_in, Outcome::Backup(made)));
        let reply = self.ask(Actor::Worker(worker), completion).accepted();
        if reply.is_err() {
            self.fails(leased, failure::Kind::Invalid);
        }
        reply.map(|_| self.index)
    }

    pub(super) fn backs_up(&mut self, point: u64, worker: WorkerId, whole_in: &[u16]) -> u64 {
        self.backs_up_to((ITEM, point), worker, whole_in).unwrap()
    }

    pub(super) fn fails(&mut self, leased: Leased, kind: failure::Kind) {
        let failed = Command::Fail {
            job: leased.job,
            epoch: leased.epoch,
            failure: failure(kind),
            retry_at: None,
        };
        self.by(Actor::Worker(leased.worker), failed);
    }

    /// A part of a cycle whose objects are in these stores.
    pub(super) fn sweeps_in(&mut self, begin: u64, part: SweepPart, worker: WorkerId, whole_in: &[u16]) {
        let job = self.queue(sweeps::part_of(begin, part));
        let leased = self.lease(job, worker);
        self.completes(leased, put_in(whole_in, sweeps::swept(part)));
    }

    /// A cycle up to the list that counts. Returns its begin and the entry that counted the list.
    fn lists(&mut self, worker: WorkerId, whole_in: &[u16]) -> (u64, u64) {
        let begin = self.begins(SweepSpec::default());
        self.sweeps_in(begin, SweepPart::Alone, worker, whole_in);
        self.by(Actor::Cluster, Command::CountList { vault: VAULT, begin });
        (begin, self.index)
    }

    /// A vault whose second store follows and is whole.
    pub(super) fn with_two_stores() -> (Self, WorkerId) {
        let (mut bench, worker) = Self::with_points(1);
        assert_eq!(bench.adds_store(store_spec("eu-2")), SECOND_STORE);
        bench.compares(SECOND_STORE, worker);
        (bench, worker)
    }
}

pub(super) const BOTH: [u16; 2] = [FIRST_STORE, SECOND_STORE];

#[test]
fn a_new_store_shows_points_when_it_was_compared_and_then_gets_what_it_is_owed() {
    let (mut bench, worker) = Bench::with_points(1);
    assert!(bench.state.is_whole_in(VAULT, FIRST_STORE, point_id(1)));
    let number = bench.adds_store(store_spec("eu-2"));
    let exists = Command::AddStore {
        vault: VAULT,
        spec: store_spec("eu-2"),
    };
    bench.refuses(PERSON, exists);
    assert!(!bench.state.is_whole_in(VAULT, number, point_id(1)));
    let behind = bench.state.behind(VAULT, number);
    let stored = bench.state.vaults().get(&VAULT).unwrap().bytes_stored;
    assert!(stored > 0 && (behind.points, behind.bytes) == (1, stored));
    let second = bench.backs_up(2, worker, &[FIRST_STORE]);
    assert_eq!(bench.owed(number), [second]);

    bench.compares(number, worker);
    assert!(bench.store(number).counts());
    assert!(bench.state.is_whole_in(VAULT, number, point_id(1)));
    assert!(!bench.state.is_whole_in(VAULT, number, point_id(2)));
    assert_eq!(bench.state.behind(VAULT, number).points, 1);
    bench.copies(number, worker, copied(second));
    assert!(bench.state.is_whole_in(VAULT, number, point_id(2)));
    assert_eq!(bench.state.behind(VAULT, number), ReplicationLag::default());
    assert!(bench.owed(FIRST_STORE).is_empty());
}

#[test]
fn a_compare_that_began_before_the_newest_doubt_says_nothing_of_it() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.by(Actor::Worker(worker), doubt(SECOND_STORE));
    let job = bench.queue(job_in(SECOND_STORE, StoreTask::Copy));
    let leased = bench.lease(job, worker);
    // Somebody sets the store back while it is compared.
    bench.by(Actor::Worker(worker), doubt(SECOND_STORE));
    let copied = CopyProgress {
        is_compared: true,
        ..copied(bench.index)
    };
    let counts = counts(0);
    bench.completes(leased, Outcome::Copied { counts, copied });
    assert!(bench.store(SECOND_STORE).is_in_doubt());
    bench.compares(SECOND_STORE, worker);
    assert!(bench.store(SECOND_STORE).counts());
}

#[test]
fn a_point_is_whole_only_where_its_parent_is() {
    let (mut bench, worker) = Bench::with_two_stores();
    let second = bench.backs_up(2, worker, &[FIRST_STORE]);
    // Its packs are in both, and what it inherits is not.
    let third = bench.backs_up(3, worker, &BOTH);
    assert_eq!(bench.owed(SECOND_STORE), [second, third]);
    bench.copies(SECOND_STORE, worker, copied(third));
    bench.backs_up(4, worker, &BOTH);
    assert!(bench.owed(SECOND_STORE).is_empty());

    let strict = |least| Command::SetLeast { vault: VAULT, least };
    bench.refuses(PERSON, strict(3));
    bench.does(strict(2));
    bench.backs_up_to((ITEM, 5), worker, &[FIRST_STORE]).unwrap_err();
    bench.backs_up(6, worker, &BOTH);
}

#[test]
fn machines_that_are_backed_up_together_inherit_from_points_of_one_store() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.does(set(SECOND_STORE, StoreChange::Follows(false)));
    let other = item_id(2);
    bench.protect(other, "db");
    bench.backs_up_to((other, 11), worker, &BOTH).unwrap();
    // The newest points are in different stores.
    bench.backs_up(2, worker, &[FIRST_STORE]);
    bench.backs_up_to((other, 12), worker, &[SECOND_STORE]).unwrap();
    let parents = |items: &[ItemId]| bench.state.parents_of(VAULT, items);
    assert_eq!(parents(&[other]), [point_id(12)]);
    assert_eq!(parents(&[ITEM, other]), [point_id(2), point_id(11)]);
}

#[test]
fn a_store_that_passed_over_a_pack_shows_nothing_before_the_list_that_let_it_go() {
    let (mut bench, worker) = Bench::with_two_stores();
    let second = bench.backs_up(2, worker, &[FIRST_STORE]);
    let third = bench.backs_up(3, worker, &[FIRST_STORE]);
    let job = bench.queue(job_in(SECOND_STORE, StoreTask::Copy));
    let Leased { epoch, .. } = bench.lease(job, worker);
    let note = |copied| Command::NoteCopied { job, epoch, copied };
    let passed = CopyProgress {
        level: bench.store(SECOND_STORE).level,
        passed: third,
        ..copied(second)
    };
    let early = CopyProgress {
        level: second,
        ..passed.clone()
    };
    bench.by(Actor::Worker(worker), note(early));
    assert!(!bench.state.is_whole_in(VAULT, SECOND_STORE, point_id(2)));
    bench.by(Actor::Worker(worker), note(passed));
    bench.by(Actor::Worker(worker), note(copied(second)));
    assert!(!bench.state.is_whole_in(VAULT, SECOND_STORE, point_id(2)));
    bench.by(Actor::Worker(worker), note(copied(third)));
    assert!(bench.state.is_whole_in(VAULT, SECOND_STORE, point_id(2)));
}

#[test]
fn whoever_passed_over_a_pack_waits_for_the_newest_list_because_that_has_what_was_moved() {
    let (mut bench, worker) = Bench::with_two_stores();
    let (begin, first) = bench.lists(worker, &[FIRST_STORE]);
    assert_eq!(bench.owed(SECOND_STORE).last(), Some(&first), "it gets what was moved");
    bench.sweeps_in(begin, SweepPart::Delete, worker, &[FIRST_STORE]);
    assert_eq!(bench.store(FIRST_STORE).swept, first);
    let before = bench.store(SECOND_STORE).level;
    let passed = CopyProgress {
        level: before,
        passed: first,
        ..copied(first - 1)
    };
    bench.copies(SECOND_STORE, worker, passed);
    let (_, second) = bench.lists(worker, &[FIRST_STORE]);
    assert_eq!(bench.store(SECOND_STORE).passed, second);
    bench.copies(SECOND_STORE, worker, copied(second - 1));
    assert_eq!(bench.store(SECOND_STORE).level, before);
    bench.copies(SECOND_STORE, worker, copied(second));
    assert!(bench.owed(SECOND_STORE).is_empty());
}

#[test]
fn no_list_counts_while_a_store_is_in_doubt() {
    let (mut bench, worker) = Bench::with_two_stores();
    let begin = bench.begins(SweepSpec::default());
    bench.sweeps_in(begin, SweepPart::Alone, worker, &[FIRST_STORE]);
    bench.by(Actor::Worker(worker), doubt(SECOND_STORE));
    bench.refuses(Actor::Worker(worker), doubt(FIRST_STORE));
    let count = Command::CountList { vault: VAULT, begin };
    bench.refuses(Actor::Cluster, count.clone());
    bench.compares(SECOND_STORE, worker);
    bench.by(Actor::Cluster, count);
}

#[test]
fn a_store_that_was_away_answers_again_when_a_copy_job_says_something() {
    let (mut bench, worker) = Bench::with_two_stores();
    let job = bench.queue(job_in(SECOND_STORE, StoreTask::Copy));
    let leased = bench.lease(job, worker);
    bench.fails(leased, failure::Kind::Retry);
    let failing = bench.store(SECOND_STORE).failing.clone().unwrap();
    assert_eq!((failing.since, failing.newest.job), (bench.now, job));
    bench.by(Actor::Cluster, set(SECOND_STORE, StoreChange::Away(true)));
    bench.copies(SECOND_STORE, worker, copied(0));
    let store = bench.store(SECOND_STORE);
    assert_eq!((&store.failing, store.away), (&None, None));
}

/// A list that counts, and a main store that did not get what it moved.
#[test]
fn nobody_deletes_by_a_list_whose_moves_may_be_lost() {
    let (mut bench, worker) = Bench::with_two_stores();
    let third = bench.adds_store(store_spec("eu-3"));
    bench.compares(third, worker);
    let (_, list) = bench.lists(worker, &[FIRST_STORE]);
    bench.copies(third, worker, copied(list));
    bench.does(set(third, StoreChange::Drained(true)));
    bench.by(Actor::Cluster, set(FIRST_STORE, StoreChange::Away(true)));
    assert_eq!(bench.stores().main, SECOND_STORE);
    assert!(bench.state.keeps_all(VAULT));
    assert_eq!(bench.sweep().cycle, None, "its packs stay");
    assert!(bench.store(FIRST_STORE).is_in_doubt(), "it may have deleted some");
    assert!(bench.owed(SECOND_STORE).iter().all(|index| *index != list));

    // The next cycle moves them again.
    bench.compares(FIRST_STORE, worker);
    let begin = bench.begins(SweepSpec::default());
    bench.sweeps_in(begin, SweepPart::Alone, worker, &[SECOND_STORE]);
    bench.by(Actor::Cluster, Command::CountList { vault: VAULT, begin });
    assert!(!bench.state.keeps_all(VAULT));
}

#[test]
fn a_main_store_that_passed_over_packs_looks_for_them_again_if_their_heirs_may_be_lost() {
    let (mut bench, worker) = Bench::with_two_stores();
    let second = bench.backs_up(2, worker, &[FIRST_STORE]);
    let (_, list) = bench.lists(worker, &[FIRST_STORE]);
    let level = bench.store(SECOND_STORE).level;
    let passed = CopyProgress {
        level,
        passed: list,
        ..copied(second)
    };
    bench.copies(SECOND_STORE, worker, passed);
    assert_eq!(bench.store(SECOND_STORE).done, second);
    bench.by(Actor::Cluster, set(FIRST_STORE, StoreChange::Away(true)));
    let store = bench.store(SECOND_STORE);
    assert_eq!((store.done, store.passed), (level, 0));
    assert_eq!(bench.owed(SECOND_STORE)[0], second);
}

#[test]
fn a_store_goes_when_all_points_are_elsewhere_or_somebody_accepts_the_loss() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.backs_up(2, worker, &[FIRST_STORE]);
    bench.refuses(PERSON, remove(FIRST_STORE, false));
    assert_eq!(bench.does(remove(FIRST_STORE, true)), Reply::Changed(1));
    assert!(!bench.state.points().contains(&point_id(2)));
    assert_eq!(bench.does(remove(FIRST_STORE, true)), Reply::Done);
    let row = bench.stores();
    assert_eq!((row.main, row.stores.len()), (SECOND_STORE, 1));
    // The vault has one store again, and may get another one.
    bench.back_up(ITEM, worker, point_id(3));
    let leased = bench.start_backup(ITEM, worker);
    assert_eq!(bench.adds_store(store_spec("eu-3")), 2);
    let made = committed(&bench.state, point_id(4));
    bench.commit(leased, made).unwrap();
}

/// The list counts, and only one store has what was moved: the main one, or the other one because the main one has missed it.
#[test]
fn if_a_store_is_lost_with_what_a_cycle_moved_nobody_deletes_by_the_list() {
    for store in BOTH {
        let (mut bench, worker) = Bench::with_two_stores();
        bench.lists(worker, &[store]);
        bench.refuses(PERSON, remove(store, false));
        bench.does(remove(store, true));
        assert!(bench.stores().is_alone() && bench.stores().main != store);
        assert!(bench.state.keeps_all(VAULT), "the next cycle moves it again");
        assert_eq!(bench.sweep().cycle, None);
    }
}

#[test]
fn points_of_a_lost_store_stay_as_long_as_another_one_may_have_them() {
    let (mut bench, worker) = Bench::with_two_stores();
    let third = bench.adds_store(store_spec("eu-3"));
    bench.compares(third, worker);
    let second = bench.backs_up(2, worker, &[FIRST_STORE, third]);
    bench.does(set(third, StoreChange::Drained(true)));
    assert_eq!(bench.does(remove(FIRST_STORE, true)), Reply::Done);
    assert!(bench.state.points().contains(&point_id(2)));
    assert_eq!(bench.owed(SECOND_STORE), [second], "it is copied from the drained one");
    assert_eq!(bench.does(remove(third, true)), Reply::Changed(1));
    assert!(!bench.state.points().contains(&point_id(2)));
}

#[test]
fn a_vault_goes_on_in_a_store_in_doubt_if_all_others_are_lost() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.by(Actor::Worker(worker), doubt(SECOND_STORE));
    bench.backs_up(2, worker, &[FIRST_STORE]);
    bench.refuses(PERSON, remove(FIRST_STORE, false));
    assert_eq!(bench.does(remove(FIRST_STORE, true)), Reply::Changed(1));
    assert_eq!(bench.does(remove(FIRST_STORE, true)), Reply::Done);
    assert!(bench.stores().is_alone() && bench.store(SECOND_STORE).counts());
    assert!(bench.state.points().contains(&point_id(1)));
    let jobs = bench.state.open_jobs().filter_map(|job| bench.state.jobs().get(&job));
    let verifies = jobs.filter(|job| matches!(job.spec.work, Work::Verify(_)));
    assert_eq!(verifies.count(), 1, "it says what the store lacks");
    bench.back_up(ITEM, worker, point_id(3));
}

#[test]
fn a_store_in_doubt_goes_only_when_it_was_compared_or_is_lost() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.by(Actor::Worker(worker), doubt(SECOND_STORE));
    bench.refuses(PERSON, remove(SECOND_STORE, false));
    bench.compares(SECOND_STORE, worker);
    bench.does(remove(SECOND_STORE, false));
}

#[test]
fn what_is_damaged_in_the_last_store_is_known_to_backups() {
    let (mut bench, worker) = Bench::with_two_stores();
    let finds = |bench: &mut Bench, damage: &Damage| {
        let found = Command::DoubtStore {
            vault: VAULT,
            store: SECOND_STORE,
            why: String::from("a job met damage there"),
            damage: damage.clone(),
        };
        bench.by(Actor::Worker(worker), found);
    };
    let (one, other) = (pack_of(SessionId(5)), pack_of(SessionId(9)));
    finds(&mut bench, &one);
    assert!(bench.state.known_damage(VAULT).is_empty(), "the first store is whole");
    bench.refuses(PERSON, remove(FIRST_STORE, false));
    bench.does(remove(FIRST_STORE, true));
    assert_eq!(bench.state.known_damage(VAULT), one);
    finds(&mut bench, &other);
    assert_eq!(bench.state.known_damage(VAULT), one.with(&other));
}

#[test]
fn a_store_comes_back_only_when_nobody_deletes_there_any_more() {
    let (mut bench, worker) = Bench::with_two_stores();
    let remove = |deletes| Command::RemoveStore {
        vault: VAULT,
        store: SECOND_STORE,
        deletes,
        is_lost: false,
    };
    bench.does(remove(true));
    let job = bench.queue(job_in(SECOND_STORE, StoreTask::Empty));
    let leased = bench.lease(job, worker);
    bench.does(remove(false));
    let add = Command::AddStore {
        vault: VAULT,
        spec: store_spec("eu-2"),
    };
    bench.refuses(PERSON, add.clone());
    bench.fails(leased, failure::Kind::Cancelled);
    bench.does(add);
}

#[test]
fn a_store_that_is_taken_out_with_its_data_goes_when_these_are_deleted() {
    let (mut bench, worker) = Bench::with_two_stores();
    let deletes = Command::RemoveStore {
        vault: VAULT,
        store: SECOND_STORE,
        deletes: true,
        is_lost: false,
    };
    bench.does(deletes.clone());
    bench.refuses(PERSON, deletes);
    bench.backs_up(2, worker, &[FIRST_STORE]);
    assert!(bench.owed(SECOND_STORE).is_empty());
    let job = bench.queue(job_in(SECOND_STORE, StoreTask::Empty));
    let leased = bench.lease(job, worker);
    bench.completes(leased, Outcome::Done { counts: counts(0) });
    assert!(bench.stores().is_alone());
}

#[test]
fn a_backup_that_knows_one_store_counts_there_and_the_others_are_compared_anew() {
    let (mut bench, worker) = Bench::with_points(1);
    let leased = bench.start_backup(ITEM, worker);
    let number = bench.adds_store(store_spec("eu-2"));
    bench.compares(number, worker);
    let made = committed(&bench.state, point_id(2));
    bench.commit(leased, made).unwrap();
    assert!(
        bench.store(number).is_in_doubt(),
        "it may have points that the first one lacks"
    );
    // A later one has to say where its objects are.
    let leased = bench.start_backup(ITEM, worker);
    let made = committed(&bench.state, point_id(3));
    bench.commit(leased, made).unwrap_err();
}

#[test]
fn a_verify_that_finds_damage_in_one_store_harms_no_point_and_a_copy_job_mends_it() {
    let (mut bench, worker) = Bench::with_two_stores();
    let task = StoreTask::Verify(tresor_vocabulary::level::Level::All);
    let job = bench.queue(job_in(SECOND_STORE, task));
    let leased = bench.lease(job, worker);
    let damage = pack_of(SessionId(5)).with(&pack_of(SessionId(9)));
    let found = VerifyOutcome {
        counts: counts(0),
        harmed: vec![point_id(1)],
        findings: 2,
        is_all: true,
        damage: damage.clone(),
        damage_is_all: true,
    };
    bench.completes(leased, Outcome::Examined(found));
    assert!(!bench.state.points().get(&point_id(1)).unwrap().harmed);
    assert_eq!(bench.store(SECOND_STORE).damage, damage);
    assert!(bench.store(SECOND_STORE).counts());
    let mended = CopyProgress {
        mended: pack_of(SessionId(5)),
        lost: pack_of(SessionId(9)),
        harmed: vec![point_id(1)],
        ..copied(0)
    };
    bench.copies(SECOND_STORE, worker, mended);
    assert!(bench.store(SECOND_STORE).damage.is_empty());
    assert_eq!(bench.state.known_damage(VAULT), pack_of(SessionId(9)));
    assert!(
        bench.state.points().get(&point_id(1)).unwrap().harmed,
        "no store has it whole"
    );
}

#[test]
fn what_a_verify_finds_in_one_store_is_told_until_that_is_mended() {
    let (mut bench, worker) = Bench::with_two_stores();
    let job = bench.queue(job_in(
        SECOND_STORE,
        StoreTask::Verify(tresor_vocabulary::level::Level::All),
    ));
    let leased = bench.lease(job, worker);
    let found = VerifyOutcome {
        counts: counts(0),
        harmed: Vec::new(),
        findings: 1,
        is_all: true,
        damage: pack_of(SessionId(5)),
        damage_is_all: true,
    };
    bench.completes(leased, Outcome::Examined(found));
    let findings = |bench: &Bench| bench.state.found_wrong(VAULT).map(|verified| verified.findings);
    assert_eq!(findings(&bench), Some(1));
    let mended = CopyProgress {
        mended: pack_of(SessionId(5)),
        ..copied(0)
    };
    bench.copies(SECOND_STORE, worker, mended);
    assert_eq!(findings(&bench), None);
}

#[test]
fn if_a_pack_is_lost_that_a_cycle_has_put_nobody_deletes_by_the_newest_list() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.lists(worker, &[FIRST_STORE]);
    let (index, row) = bench.state.owed_to(VAULT, SECOND_STORE, 0).next().unwrap();
    let lost = CopyProgress {
        lost: pack_of(row.session),
        ..copied(index)
    };
    bench.copies(SECOND_STORE, worker, lost);
    assert!(bench.state.keeps_all(VAULT));
}

#[test]
fn a_point_that_is_given_up_is_forgotten_when_no_store_shows_it() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.backs_up(2, worker, &BOTH);
    let points = vec![point_id(1)];
    let forget = Command::ForgetPoints {
        vault: VAULT,
        points: points.clone(),
    };
    bench.does(forget);
    let deleted = |store| Command::NoteDeleted {
        vault: VAULT,
        store,
        points: points.clone(),
    };
    assert_eq!(bench.by(Actor::Worker(worker), deleted(FIRST_STORE)), Reply::Changed(1));
    assert_eq!(bench.by(Actor::Worker(worker), deleted(FIRST_STORE)), Reply::Changed(0));
    assert!(!bench.state.may_show(FIRST_STORE, point_id(1)));
    assert_eq!(bench.state.given_up_in(VAULT), 1);
    // Somebody may have set the first store back.
    bench.does(doubt(FIRST_STORE));
    assert!(bench.state.may_show(FIRST_STORE, point_id(1)));
    bench.by(Actor::Worker(worker), deleted(SECOND_STORE));
    assert_eq!(bench.state.given_up_in(VAULT), 1);
    bench.does(remove(FIRST_STORE, true));
    assert_eq!(bench.state.given_up_in(VAULT), 0);
}

#[test]
fn data_are_gone_when_no_store_has_them() {
    let (mut bench, worker) = Bench::with_two_stores();
    bench.backs_up(2, worker, &BOTH);
    let points = vec![point_id(1)];
    bench.does(Command::ForgetPoints { vault: VAULT, points });
    let (begin, list) = bench.lists(worker, &BOTH);
    bench.sweeps_in(begin, SweepPart::Delete, worker, &BOTH);
    assert_eq!(bench.state.forgotten().len(), 1);
    let swept = CopyProgress {
        swept: list,
        ..copied(list)
    };
    bench.copies(SECOND_STORE, worker, swept);
    assert!(bench.state.forgotten().is_empty());
}
