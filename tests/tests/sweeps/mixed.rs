//! Seeded stories that mix all features of a cluster. `tresor_tests::sweeps::MixedLife` has the events and the oracle.

use tresor_tests::random::{Replay, seeds};
use tresor_tests::sweeps::MixedLife;
use tresor_vocabulary::rule::{Rule, without};

use super::run;

const STEPS: usize = 24;

fn play(seed: u64) -> Result<(), String> {
    run(Box::pin(MixedLife::play(seed, STEPS)))
}

fn keeps_promises(numbers: std::ops::Range<u64>) {
    for seed in seeds(numbers) {
        let _replay = Replay(seed);
        assert_eq!(play(seed), Ok(()));
    }
}

/// The stories find a missing rule by themselves, and name the broken promise.
fn finds(rule: Rule, broken: &str) {
    let found = (0..40).find_map(|seed| without(rule, || play(seed)).err());
    assert!(
        found.as_ref().is_some_and(|found| found.contains(broken)),
        "{rule:?}: {found:?}"
    );
}

#[test]
fn mixed_features_keep_their_promises() {
    keeps_promises(0..4);
}

#[test]
#[ignore = "long tier"]
fn long_mixed_features_keep_their_promises() {
    keeps_promises(100..140);
}

#[test]
fn mixed_stories_find_a_false_floor_after_a_seed() {
    finds(Rule::LockResync, "is called immutable");
}

#[test]
fn mixed_stories_find_a_takeover_that_forgets_protections() {
    finds(Rule::Inherit, "");
}

#[test]
fn mixed_stories_find_a_safe_item_without_any_store() {
    finds(Rule::StoreEvidence, "is called safe");
}
