use tresor_coordinator_raft::store::faulty::SilentFault;
use tresor_vocabulary::rule::Rule;

use super::mutation::{Mutation, with_mutation};
use super::world::{Report, World};
use tresor_testkit::random::{for_seeds, seeds_are_fixed};

/// Fixed seeds of the long tier, and those of them that the gate runs.
const SEEDS: u64 = 1000;
const SEEDS_OF_GATE: u64 = 100;
/// The tests that share them, so that they run side by side.
const SHARES: u64 = 4;

fn run(seed: u64) -> Report {
    match World::new(seed).run() {
        Ok(report) => report,
        Err(wrong) => panic!("seed {seed}: {wrong}"),
    }
}

fn share(number: u64) {
    let seeds = tresor_testkit::tier::split_at(SEEDS_OF_GATE, SEEDS);
    let first_of = |share: u64| seeds.start + (seeds.end - seeds.start) * share / SHARES;
    let (mut completions, mut elections, mut moves, mut refused, mut runs) = (0, 0, 0, 0, 0usize);
    for_seeds(first_of(number)..first_of(number + 1), |seed| {
        let report = run(seed);
        completions += report.completions;
        elections += usize::try_from(report.elections).unwrap();
        moves += report.moves;
        refused += report.refused_for_slots;
        runs += 1;
    });
    if !seeds_are_fixed() {
        return;
    }
    // Runs in which nothing happens would show nothing.
    assert!(completions >= 5 * runs, "{completions} completions in {runs} runs");
    assert!(elections >= runs, "{elections} elections in {runs} runs");
    assert!(moves >= runs, "{moves} slots moved in {runs} runs");
    assert!(
        5 * refused >= runs,
        "{refused} commits refused for moved slots in {runs} runs"
    );
}

#[test]
fn nothing_acknowledged_is_lost_and_nothing_is_done_twice_first_share() {
    share(0);
}

#[test]
fn nothing_acknowledged_is_lost_and_nothing_is_done_twice_second_share() {
    share(1);
}

#[test]
fn nothing_acknowledged_is_lost_and_nothing_is_done_twice_third_share() {
    share(2);
}

#[test]
fn nothing_acknowledged_is_lost_and_nothing_is_done_twice_fourth_share() {
    share(3);
}

#[test]
fn a_seed_repeats_exactly() {
    let seed = tresor_testkit::random::seed(4711);
    assert_eq!(run(seed), run(seed));
    assert_ne!(run(seed).trace, run(seed + 1).trace);
}

/// The recorded seed shows that a rule is missing. After a change of the simulation, the failure names another seed that does.
fn assert_found(mutation: Mutation, recorded: u64) {
    let shows = |seed: &u64| {
        let result = with_mutation(mutation, || std::panic::catch_unwind(|| World::new(*seed).run()));
        !matches!(result, Ok(Ok(_)))
    };
    assert!(
        shows(&recorded),
        "the first seed that shows it: {:?}",
        (0..SEEDS).find(shows)
    );
}

#[test]
fn a_sync_that_is_skipped_is_found() {
    assert_found(Mutation::Disk(SilentFault::ForgetsSyncs), 2);
}

#[test]
fn messages_sent_before_what_they_promise_is_synced_are_found() {
    assert_found(Mutation::Disk(SilentFault::SyncsLate), 266);
}

#[test]
fn rows_stored_without_their_entry_are_found() {
    assert_found(Mutation::Disk(SilentFault::LosesApplied), 0);
}

#[test]
fn a_stale_epoch_that_completes_a_job_is_found() {
    assert_found(Mutation::Without(Rule::Epoch), 5);
}

#[test]
fn a_session_number_used_again_is_found() {
    assert_found(Mutation::Without(Rule::Session), 1);
}

#[test]
fn a_commit_of_an_aborted_session_is_found() {
    assert_found(Mutation::Without(Rule::Abort), 6);
}

#[test]
fn an_occurrence_that_becomes_two_jobs_is_found() {
    assert_found(Mutation::Without(Rule::Occurrence), 2);
}

#[test]
fn a_commit_that_rests_on_a_moved_slot_is_found() {
    assert_found(Mutation::Without(Rule::Slots), 3);
}

#[test]
fn a_slot_that_is_said_to_be_kept_and_was_not_is_found() {
    assert_found(Mutation::Without(Rule::Lineage), 2);
}

#[test]
fn a_read_that_no_majority_confirmed_is_found() {
    assert_found(Mutation::Without(Rule::Barrier), 0);
}
