//! What the log refuses because of what workers have found in the stores.

use super::*;

fn note(store: u16, finding: StoreFinding) -> Command {
    Command::NoteStore {
        vault: VAULT,
        store,
        finding,
    }
}

#[test]
fn a_higher_claim_in_a_store_that_follows_fences_the_cluster_even_if_that_store_falls_silent() {
    let (mut bench, worker) = Bench::with_two_stores();
    for fault in [Fault::TakenOver, Fault::Away] {
        let finding = StoreFinding::Access(Some((fault, String::from("as a worker saw"))));
        bench.by(Actor::Worker(worker), note(SECOND_STORE, finding));
        let refused = bench.backs_up_to((ITEM, 2), worker, &[FIRST_STORE]);
        assert!(matches!(refused, Err(Refusal::Fenced(_))), "{refused:?}");
    }
    bench.by(Actor::Worker(worker), note(SECOND_STORE, StoreFinding::Access(None)));
    bench.backs_up(2, worker, &[FIRST_STORE]);
}

#[test]
fn a_backup_that_began_before_an_eviction_does_not_count() {
    let (mut bench, worker) = Bench::with_points(1);
    let evicting = || note(FIRST_STORE, StoreFinding::Evicting(pack_of(SessionId(1))));
    bench.refuses(Actor::Worker(worker), evicting());
    bench.begins(SweepSpec::default());
    let leased = bench.start_backup(ITEM, worker);
    let made = CommittedPoint {
        time: bench.now,
        ..committed(&bench.state, point_id(2))
    };
    bench.by(Actor::Worker(worker), evicting());
    bench.refuses(Actor::Worker(worker), Bench::completion(leased, Outcome::Backup(made)));
    assert!(!bench.state.known_damage(VAULT).is_empty());
}

#[test]
fn no_verify_lifts_the_fence_of_an_eviction_and_earlier_sessions_are_known() {
    let (mut bench, worker) = Bench::with_points(1);
    bench.begins(SweepSpec::default());
    let packs = pack_of(SessionId(1));
    bench.by(
        Actor::Worker(worker),
        note(FIRST_STORE, StoreFinding::Evicting(packs.clone())),
    );
    let mut state = bench.state.clone();
    let verified = crate::damage::Verified {
        store: None,
        began: SessionId(u64::MAX),
        found: &Damage::default(),
        is_all: true,
        reading: None,
    };
    state.record_damage(VAULT, crate::damage::Event::Verified(verified));
    assert_eq!(state.known_damage(VAULT), packs);
    assert!(state.precedes_eviction(VAULT, SessionId(bench.index - 1)));
    assert!(!state.precedes_eviction(VAULT, SessionId(bench.index + 1)));
}
