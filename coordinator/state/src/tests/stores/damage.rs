//! The damage table: what makes an entry, what ends one, and how it is judged.

use tresor_vocabulary::level::Level;
use tresor_vocabulary::storage_class::StorageClass;

use super::*;
use crate::damage::{DAMAGE_FORM, Health, Reading};
use crate::tagged::Tagged;
use crate::tests::verify_results::{damage, found};

const DAY_MS: i64 = 24 * 3600 * 1000;

fn upgrade(bench: &mut Bench) {
    for to in bench.state.marks().form + 1..=DAMAGE_FORM {
        bench.by(Actor::Cluster, Command::RaiseVersion { to });
    }
}

fn released_pair() -> (Bench, WorkerId) {
    let (mut bench, worker) = Bench::with_points(1);
    bench.adds_store(store_spec("far"));
    bench.compares(SECOND_STORE, worker);
    (bench, worker)
}

fn pair() -> (Bench, WorkerId) {
    let (mut bench, worker) = released_pair();
    upgrade(&mut bench);
    (bench, worker)
}

fn notes(bench: &mut Bench, store: u16, finding: StoreFinding) {
    bench.by(
        Actor::Cluster,
        Command::NoteStore {
            vault: VAULT,
            store,
            finding,
        },
    );
}

fn meets(bench: &mut Bench, store: u16, packs: &[u32]) {
    notes(bench, store, StoreFinding::Corrupt(damage(packs)));
}

fn begins_verify(bench: &mut Bench, worker: WorkerId, store: u16) -> Leased {
    let job = bench.queue(job_in(store, StoreTask::Verify(Level::All)));
    bench.lease(job, worker)
}

fn reads_intact(bench: &mut Bench, leased: Leased, packs: &[u32]) {
    let reading = Reading {
        examined: damage(packs),
        ..Reading::default()
    };
    bench.completes(leased, Outcome::Inspected(found(&[], true), Box::new(Tagged(reading))));
}

fn health(bench: &Bench) -> Health {
    bench.state.health(VAULT)
}

#[test]
fn the_other_copy_is_unknown_until_it_is_read_and_lost_if_it_is_damaged() {
    let (mut bench, worker) = pair();
    meets(&mut bench, SECOND_STORE, &[1, 2]);
    assert_eq!(health(&bench).unreliable_in(&[FIRST_STORE]), damage(&[1, 2]));
    assert!(bench.state.store_integrity(VAULT, FIRST_STORE).reread_after.is_some());
    let leased = begins_verify(&mut bench, worker, FIRST_STORE);
    reads_intact(&mut bench, leased, &[1]);
    assert_eq!(health(&bench).unknown, damage(&[2]));
    assert!(health(&bench).lost.is_empty());
    meets(&mut bench, FIRST_STORE, &[2]);
    assert_eq!(bench.state.known_damage(VAULT), damage(&[2]));
    assert_eq!(bench.store(SECOND_STORE).damage, damage(&[1]));
}

#[test]
fn neither_a_resync_nor_an_earlier_or_unrelated_read_ends_an_entry() {
    let (mut bench, worker) = pair();
    let earlier = begins_verify(&mut bench, worker, SECOND_STORE);
    meets(&mut bench, SECOND_STORE, &[1]);
    reads_intact(&mut bench, earlier, &[1]);
    bench.does(doubt(SECOND_STORE));
    bench.compares(SECOND_STORE, worker);
    for (store, packs) in [(FIRST_STORE, [1]), (SECOND_STORE, [2]), (SECOND_STORE, [1])] {
        assert_eq!(bench.store(SECOND_STORE).damage, damage(&[1]));
        let leased = begins_verify(&mut bench, worker, store);
        reads_intact(&mut bench, leased, &packs);
    }
    assert!(bench.state.damage_table(VAULT).entries().is_empty());
}

#[test]
fn an_unknown_copy_outlives_the_damaged_store() {
    let (mut bench, _) = pair();
    meets(&mut bench, SECOND_STORE, &[1]);
    bench.does(remove(SECOND_STORE, true));
    assert_eq!(health(&bench).unknown, damage(&[1]));
}

#[test]
fn a_new_store_repairs_nothing() {
    let (mut bench, worker) = Bench::with_points(1);
    upgrade(&mut bench);
    meets(&mut bench, FIRST_STORE, &[1]);
    bench.adds_store(store_spec("far"));
    bench.compares(SECOND_STORE, worker);
    assert_eq!(bench.state.known_damage(VAULT), damage(&[1]));
}

#[test]
fn a_new_store_makes_no_unknown_copy_intact() {
    let (mut bench, _) = pair();
    meets(&mut bench, SECOND_STORE, &[1]);
    bench.adds_store(store_spec("third"));
    assert_eq!(health(&bench).unknown, damage(&[1]));
}

#[test]
fn no_read_ends_an_eviction() {
    let (mut bench, worker) = pair();
    bench.begins(SweepSpec::default());
    notes(&mut bench, FIRST_STORE, StoreFinding::Evicting(damage(&[1])));
    let leased = begins_verify(&mut bench, worker, FIRST_STORE);
    reads_intact(&mut bench, leased, &[1]);
    assert_eq!(bench.state.known_damage(VAULT), damage(&[1]));
    assert!(!bench.state.has_lost_data(VAULT));
}

#[test]
fn a_full_table_merges_and_forgets_nothing() {
    let (mut bench, _) = pair();
    let packs = Vec::from_iter(0..8000);
    for some in packs.chunks(1000) {
        meets(&mut bench, SECOND_STORE, some);
    }
    let known = &bench.store(SECOND_STORE).damage;
    assert!(packs.iter().all(|pack| known.covers(&damage(&[*pack]))));
    assert!(health(&bench).lost.is_empty());
    assert!(bench.stored().all(|(.., row)| row.len() < 3 << 20));
}

#[test]
fn damage_from_a_released_log_stays() {
    let (mut bench, _) = released_pair();
    notes(&mut bench, FIRST_STORE, StoreFinding::Unreadable(damage(&[1])));
    bench.does(Command::DoubtStore {
        vault: VAULT,
        store: SECOND_STORE,
        why: String::new(),
        damage: damage(&[2]),
    });
    upgrade(&mut bench);
    meets(&mut bench, SECOND_STORE, &[3]);
    assert_eq!(bench.state.known_damage(VAULT), damage(&[1]));
    assert_eq!(bench.store(SECOND_STORE).damage, damage(&[2, 3]));
}

#[test]
fn the_scrub_spares_billed_stores_unless_a_user_has_set_an_interval() {
    let days = |bench: &Bench, store| bench.state.scrub_period(VAULT, store) / DAY_MS;
    let class = |class| Command::SetStorageClass {
        vault: VAULT,
        store: SECOND_STORE,
        class,
    };
    let (mut bench, _) = pair();
    assert_eq!(days(&bench, SECOND_STORE), 28);
    bench.does(class(Some(StorageClass::S3GlacierIr)));
    assert_eq!(days(&bench, SECOND_STORE), 0);
    bench.does(set(SECOND_STORE, StoreChange::ReadEvery(30 * DAY_MS)));
    assert_eq!(days(&bench, SECOND_STORE), 28);
    bench.does(remove(FIRST_STORE, true));
    assert_eq!(days(&bench, SECOND_STORE), 0);
    bench.does(class(None));
    assert_eq!(days(&bench, SECOND_STORE), 200 * 30);
    bench.does(set(SECOND_STORE, StoreChange::ReadAloneEvery(0)));
    assert_eq!(days(&bench, SECOND_STORE), 0);
}

#[test]
fn a_tagged_row_skips_unknown_fields_and_fills_missing_ones() {
    let bytes = postcard::to_extend(r#"{"harmless":3,"later":[1]}"#, Vec::new()).unwrap();
    let read: Tagged<Reading> = postcard::from_bytes(&bytes).unwrap();
    assert_eq!(
        read.0,
        Reading {
            harmless: 3,
            ..Reading::default()
        }
    );
}

#[test]
fn a_point_that_was_made_during_a_verify_needs_another_one_if_that_finds_new_damage() {
    let (mut bench, worker) = Bench::with_points(1);
    upgrade(&mut bench);
    // The new point, the damaged packs, whether the backup runs beside the verify, and whether the store is suspected afterwards.
    let rounds: [(u64, &[u32], bool, bool); 3] = [
        (2, &[1], false, false),
        (3, &[1, 2], true, true),
        (4, &[1, 2], true, false),
    ];
    for (point, packs, has_backup, is_suspected) in rounds {
        bench.pass(DAY_MS);
        let job = bench.queue(verify_of(None));
        let leased = bench.lease(job, worker);
        bench.pass(1000);
        if has_backup {
            bench.back_up(ITEM, worker, point_id(point));
        }
        bench.completes(leased, Outcome::Examined(found(packs, true)));
        let condition = bench.state.condition(VAULT, FIRST_STORE);
        assert_eq!(
            condition.is_some_and(|known| !known.suspicions.is_empty()),
            is_suspected,
            "round {point}"
        );
    }
}

#[test]
fn a_store_that_has_deleted_a_pack_is_no_source_for_its_repair() {
    let (mut bench, worker) = pair();
    let finds_absent = |bench: &mut Bench, store: u16| {
        let leased = begins_verify(bench, worker, store);
        let packs = damage(&[1])
            .spans()
            .iter()
            .map(|span| Span::of_packs(span.first, span.last))
            .collect::<Damage>();
        let reading = Reading {
            examined: packs.clone(),
            absent: packs,
            ..Reading::default()
        };
        bench.completes(leased, Outcome::Inspected(found(&[], true), Box::new(Tagged(reading))));
    };
    for store in BOTH {
        meets(&mut bench, store, &[1]);
    }
    finds_absent(&mut bench, FIRST_STORE);
    assert_eq!(health(&bench).lost, damage(&[1]));
    assert!(bench.store(SECOND_STORE).damage.is_empty(), "no repair is due");
    for store in [SECOND_STORE, FIRST_STORE] {
        finds_absent(&mut bench, store);
    }
    assert!(bench.state.damage_table(VAULT).entries().is_empty());
}

#[test]
fn a_store_that_lacks_an_object_is_resynced_once_as_soon_as_another_store_is_in_sync() {
    let (mut bench, worker) = pair();
    let misses_manifest = |bench: &mut Bench| {
        let leased = begins_verify(bench, worker, FIRST_STORE);
        let reading = Reading {
            missing_objects: ["points/1".into()].into(),
            ..Reading::default()
        };
        let mut outcome = found(&[], true);
        outcome.findings = 1;
        bench.completes(leased, Outcome::Inspected(outcome, Box::new(Tagged(reading))));
        bench.store(FIRST_STORE).is_in_doubt()
    };
    bench.does(doubt(SECOND_STORE));
    assert!(!misses_manifest(&mut bench), "no other store is in sync");
    bench.compares(SECOND_STORE, worker);
    assert!(misses_manifest(&mut bench));
    bench.compares(FIRST_STORE, worker);
    assert!(!misses_manifest(&mut bench), "another resync would not bring it either");
}
