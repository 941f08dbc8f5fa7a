//! What verifies have said: by level, and where damage is.

use tresor_proto::damage::{Damage, FrameAt, Span};
use tresor_vocabulary::level::Level;

use super::*;
use crate::work::VerifyJob;

pub(super) fn frame(pack: u32) -> Span {
    Span::of_frame(FrameAt {
        cluster: 7,
        session: 12,
        part: 3,
        pack,
        offset: 96,
    })
}

pub(super) fn damage(packs: &[u32]) -> Damage {
    packs.iter().copied().map(frame).collect()
}

/// A verify of all of the vault, or of a point, that runs.
fn begins(bench: &mut Bench, worker: WorkerId, point: Option<PointId>, level: Level) -> Leased {
    let job = bench.queue(JobSpec {
        work: Work::Verify(VerifyJob {
            point,
            level: level.word().to_owned(),
        }),
        ..verify_of(None)
    });
    bench.lease(job, worker)
}

pub(super) fn found(packs: &[u32], is_all: bool) -> VerifyOutcome {
    VerifyOutcome {
        counts: counts(0),
        harmed: Vec::new(),
        findings: packs.len() as u64,
        is_all: true,
        damage: damage(packs),
        damage_is_all: is_all,
    }
}

fn verifies(bench: &mut Bench, worker: WorkerId, level: Level, packs: &[u32]) -> JobId {
    let leased = begins(bench, worker, None, level);
    bench.completes(leased, Outcome::Examined(found(packs, level == Level::All)));
    leased.job
}

/// The verify whose findings stand, and how many there are.
fn stands(bench: &Bench) -> Option<(JobId, u64)> {
    let found = bench.state.found_wrong(VAULT);
    found.map(|verified| (verified.job, verified.findings))
}

#[test]
fn what_a_verify_found_stands_until_one_that_sees_as_much_has_not_found_it() {
    let (mut bench, worker) = Bench::ready();
    let closest = verifies(&mut bench, worker, Level::All, &[1, 2]);
    for level in [Level::Names, Level::Checks, Level::Contents, Level::Recipes] {
        verifies(&mut bench, worker, level, &[]);
        assert_eq!(stands(&bench), Some((closest, 2)), "level {} sees less", level.word());
    }
    // What is found meanwhile is told, and goes by itself.
    let names = verifies(&mut bench, worker, Level::Names, &[5]);
    assert_eq!(stands(&bench), Some((names, 1)));
    verifies(&mut bench, worker, Level::Checks, &[]);
    assert_eq!(stands(&bench), Some((closest, 2)));
    verifies(&mut bench, worker, Level::All, &[]);
    assert_eq!(stands(&bench), None);
    assert_eq!(bench.state.looks(VAULT).len(), 1, "nothing else counts any more");
}

#[test]
fn only_a_verify_that_reads_all_of_a_vault_says_when_it_was_read() {
    let (mut bench, worker) = Bench::ready();
    for level in [Level::Names, Level::Recipes] {
        verifies(&mut bench, worker, level, &[]);
        assert_eq!(bench.state.read_whole_at(VAULT), None);
    }
    bench.pass(DAY);
    verifies(&mut bench, worker, Level::Checks, &[]);
    let then = bench.now;
    bench.pass(DAY);
    verifies(&mut bench, worker, Level::Names, &[]);
    assert_eq!(bench.state.read_whole_at(VAULT), Some(then));
}

#[test]
fn what_entries_of_the_first_form_left_is_not_silenced_either() {
    let (mut bench, worker) = Bench::ready();
    let verified = |findings| Outcome::Verified {
        counts: counts(0),
        harmed: Vec::new(),
        findings,
        is_all: true,
    };
    let leased = begins(&mut bench, worker, None, Level::Contents);
    bench.completes(leased, verified(3));
    assert_eq!(stands(&bench), Some((leased.job, 3)));
    assert_eq!(bench.state.read_whole_at(VAULT), Some(bench.now));
    verifies(&mut bench, worker, Level::Names, &[]);
    assert_eq!(stands(&bench), Some((leased.job, 3)));
    verifies(&mut bench, worker, Level::Contents, &[]);
    assert_eq!(stands(&bench), None);
}

#[test]
fn damage_is_known_until_all_of_the_vault_was_looked_at_since() {
    let (mut bench, worker) = Bench::with_points(1);
    let known = |bench: &Bench| bench.state.known_damage(VAULT);
    verifies(&mut bench, worker, Level::Checks, &[1]);
    verifies(&mut bench, worker, Level::Contents, &[2]);
    assert_eq!(known(&bench), damage(&[1, 2]));
    // Not of one point, not when something could not be read, not when more was found since it began.
    let leased = begins(&mut bench, worker, Some(point_id(1)), Level::All);
    bench.completes(leased, Outcome::Examined(found(&[], true)));
    let leased = begins(&mut bench, worker, None, Level::All);
    bench.completes(leased, Outcome::Examined(found(&[], false)));
    let early = begins(&mut bench, worker, None, Level::All);
    verifies(&mut bench, worker, Level::Checks, &[1, 3]);
    bench.completes(early, Outcome::Examined(found(&[2], true)));
    assert_eq!(known(&bench), damage(&[1, 2, 3]));
    let vaults = bench.state.marks().vaults;
    verifies(&mut bench, worker, Level::All, &[2]);
    assert_eq!(known(&bench), damage(&[2]));
    assert!(bench.state.marks().vaults > vaults, "who answers for slots asks again");
    let vaults = bench.state.marks().vaults;
    verifies(&mut bench, worker, Level::All, &[2]);
    assert_eq!(bench.state.marks().vaults, vaults, "nothing is new");
    verifies(&mut bench, worker, Level::All, &[]);
    assert!(known(&bench).is_empty());
}

#[test]
fn new_damage_refuses_commits_that_may_rest_on_it_also_where_no_point_is_harmed() {
    let (mut bench, worker) = Bench::with_points(1);
    verifies(&mut bench, worker, Level::Contents, &[1]);
    let leased = bench.start_backup(ITEM, worker);
    let looked = committed(&bench.state, point_id(2));
    verifies(&mut bench, worker, Level::Contents, &[1, 2]);
    let refusal = bench.commit(leased, looked).unwrap_err();
    assert!(matches!(refusal, Refusal::Fenced { .. }), "{refusal}");
    // Damage that was known when the backup began is in its lease: nobody relied on it.
    let looked = committed(&bench.state, point_id(2));
    verifies(&mut bench, worker, Level::Contents, &[2]);
    bench.commit(leased, looked).unwrap();
}

#[test]
fn damage_goes_along_when_a_vault_is_claimed_anew_and_when_a_cluster_begins_again() {
    let (mut bench, worker) = Bench::ready();
    verifies(&mut bench, worker, Level::All, &[1]);
    let job = bench.queue(JobSpec {
        work: Work::Claim,
        ..catalogue()
    });
    let leased = bench.lease(job, worker);
    let taken = Outcome::TakenOver {
        claim: claim(2),
        damage: damage(&[4]),
    };
    bench.completes(leased, taken);
    assert_eq!(bench.state.known_damage(VAULT), damage(&[1, 4]));
    let mut state = State::load(bench.stored()).unwrap();
    state.refound(bench.index, &super::refound::refounding()).unwrap();
    assert_eq!(state.known_damage(VAULT), damage(&[1, 4]));
    assert!(state.found_wrong(VAULT).is_some());

    let vault = VAULT;
    bench.does(Command::Unprotect { item: ITEM });
    while bench.by(PERSON, Command::RemoveVault { vault }) != Reply::Done {}
    assert!(
        bench.state.known_damage(VAULT).is_empty(),
        "with the vault it is forgotten"
    );
}

#[test]
fn where_damage_is_waits_for_coordinators_that_know_such_entries() {
    let (mut bench, worker) = Bench::ready();
    let leased = begins(&mut bench, worker, None, Level::All);
    let examined = Outcome::Examined(found(&[1], true));
    let taken = Outcome::TakenOver {
        claim: claim(2),
        damage: damage(&[1]),
    };
    for outcome in [examined, taken] {
        assert_eq!(Bench::completion(leased, outcome.clone()).form(), 3);
        let known = Bench::completion(leased, outcome.in_first_form());
        assert_eq!(known.form(), 1);
    }
}
