#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::sync::Arc;
use std::time::Duration;

use tresor_vocabulary::counts::Requests;
use tresor_vocabulary::level::Level;

use super::*;
use crate::backend::Backend as _;
use crate::backend::faulty::{CallKind, Fault, Faulty, Rule};
use crate::batches::testing::LocalFleet;
use crate::sweep::test_vault::{History, TestVault};
use crate::vault::names;
use crate::verify::{Options, Report, run};

/// A vault with one pack and one item for each number. Neighbours share a chunk.
async fn stage(items: u8) -> TestVault {
    let mut stage = TestVault::new();
    for number in 1..=items {
        stage.item = ItemId([number; 16]);
        stage.back_up(number.into(), &[number, number + 1], None).await;
    }
    stage
}

fn target(stage: &TestVault) -> Target {
    Target::opened(Arc::clone(&stage.vault), None).with_root_check()
}

/// Only with `packs_min` 0 does level `names` trust the pack list of such a small vault.
fn divided(target: &Target, helpers: usize, fault_seed: Option<u64>, packs_min: usize) -> Target {
    let theirs = target.clone();
    let help = move |task| {
        let target = theirs.clone();
        async move { run_batch(&target, task, &Progress::default()).await.ok() }.boxed()
    };
    let mut divider = LocalFleet::new(helpers, fault_seed, Box::new(help)).divider();
    divider.packs_min = packs_min;
    target.clone().with_divider(Some(divider)).resumable("first")
}

async fn verify(target: &Target, level: Level) -> Report {
    run(target, level, &Options::default(), &Progress::default())
        .await
        .unwrap()
}

fn requests(stage: &TestVault) -> Requests {
    stage.counters.snapshot().into()
}

/// Each batch has two packs, so every pack is at the border of a range.
#[tokio::test(start_paused = true)]
async fn a_missing_pack_is_found_at_every_border() {
    let stage = stage(32).await;
    let packs = stage
        .store
        .objects()
        .into_iter()
        .filter(|(name, _)| name.starts_with(names::PACKS));
    for (seed, (name, bytes)) in (0..).zip(packs) {
        stage.store.delete(&name).await.unwrap();
        let report = verify(&divided(&target(&stage), 1, Some(seed), 1), Level::Names).await;
        let found = report.findings.iter().find(|finding| finding.object == name).unwrap();
        assert!(
            found.kind == FindingKind::Missing && !found.harms.is_empty(),
            "{found:?}"
        );
        stage.store.replace(&name, bytes);
    }
}

#[tokio::test(start_paused = true)]
async fn a_divided_verify_reports_the_same_as_one_worker_for_any_damage() {
    let (stage, mut seed) = (stage(4).await, 0);
    for (name, whole) in stage.store.objects() {
        let mut flipped = whole.to_vec();
        flipped[whole.len() / 2] ^= 1;
        let (cut, longer) = (whole[..whole.len() / 2].to_vec(), [&whole[..], b"more"].concat());
        for damaged in [None, Some(flipped), Some(cut), Some(longer), Some(whole.to_vec())] {
            match damaged {
                Some(bytes) => stage.store.replace(&name, bytes),
                None => stage.store.delete(&name).await.unwrap(),
            }
            for level in [Level::Names, Level::Checks, Level::Recipes, Level::All] {
                seed += 1;
                let shared = verify(&divided(&target(&stage), 3, Some(seed), 1), level).await;
                assert_eq!(shared, verify(&target(&stage), level).await, "{name}, seed {seed}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_attempt_repeats_one_batch() {
    let stage = stage(32).await;
    let expected = verify(&target(&stage), Level::Checks).await;
    let slow = Rule::always(Fault::Slow(Duration::from_secs(1)))
        .on(CallKind::Read)
        .below(names::PACKS);
    for (helpers, batch_packs, killed_ms) in [(0, 4, 9500), (3, 1, 4500)] {
        let store = Arc::new(Faulty::new(stage.store.clone(), 1).rule(slow.clone()));
        let vault = Arc::new(stage.vault.in_store(Arc::clone(&store) as _));
        let target = divided(&Target::opened(vault, None), helpers, None, 1);
        let first = tokio::time::timeout(Duration::from_millis(killed_ms), verify(&target, Level::Checks));
        first.await.unwrap_err();
        assert_eq!(verify(&target, Level::Checks).await, expected);
        let reads = store
            .trace()
            .into_iter()
            .filter(|call| call.contains(names::PACKS) && !call.starts_with("list"));
        // At the end, the job may take back one batch that a helper has just begun.
        let most = 32 + batch_packs + helpers.min(1);
        assert!((32..=most).contains(&reads.count()), "{:#?}", store.trace());
    }
}

#[tokio::test(start_paused = true)]
async fn a_pack_that_returns_between_two_attempts_is_read() {
    let stage = stage(8).await;
    let is_middle = |name: &str| names::parse_pack(name).is_some_and(|pack| pack.writer.session.0 == 4);
    let (name, bytes) = stage
        .store
        .objects()
        .into_iter()
        .find(|(name, _)| is_middle(name))
        .unwrap();
    stage.store.delete(&name).await.unwrap();
    let shared = divided(&target(&stage), 2, None, 1);
    verify(&shared, Level::All).await;
    let mut flipped = bytes.to_vec();
    flipped[bytes.len() / 2] ^= 1;
    stage.store.replace(&name, flipped);
    assert_eq!(
        verify(&shared, Level::All).await.findings,
        verify(&target(&stage), Level::All).await.findings
    );
}

#[tokio::test(start_paused = true)]
async fn the_daily_check_reads_only_newer_index_segments_and_finds_every_missing_pack() {
    let mut history = History::new();
    for value in 1..=8 {
        history.back_up(&[value], false).await;
        if value == 6 {
            history.cycle().await;
        }
    }
    let stage = &history.stage;
    let gets = async |packs_min| {
        let before = requests(stage).get;
        verify(&divided(&target(stage), 0, None, packs_min), Level::Names).await;
        requests(stage).get - before
    };
    assert_eq!(gets(1).await - gets(0).await, 6);
    // Without the root check, only the pack list and the index segments show the loss.
    let names_only = Target::opened(Arc::clone(&stage.vault), None);
    for (name, bytes) in stage
        .store
        .objects()
        .into_iter()
        .filter(|(name, _)| name.starts_with(names::PACKS))
    {
        stage.store.delete(&name).await.unwrap();
        let report = verify(&divided(&names_only, 2, None, 0), Level::Names).await;
        assert!(report.findings.iter().any(|finding| finding.object == name), "{name}");
        stage.store.replace(&name, bytes);
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_vault_needs_the_same_requests_as_without_helpers() {
    let stage = stage(8).await;
    let cost = async |target: Target| {
        let before = requests(&stage);
        verify(&target, Level::All).await;
        let after = requests(&stage);
        (
            after.get - before.get,
            after.head - before.head,
            after.list - before.list,
        )
    };
    let with_helpers = divided(&target(&stage), 3, None, crate::batches::PACKS_MIN);
    assert_eq!(cost(with_helpers).await, cost(target(&stage)).await);
}

#[tokio::test(start_paused = true)]
async fn a_checkpoint_hides_neither_a_lost_root_nor_the_damage_of_another_store() {
    for (store, level) in [("first", Level::All), ("second", Level::Checks)] {
        let stage = stage(4).await;
        let shared = divided(&target(&stage), 2, None, 1);
        verify(&shared, level).await;
        let (name, bytes) = stage
            .store
            .objects()
            .into_iter()
            .find(|(name, _)| name.starts_with(names::PACKS))
            .unwrap();
        match store {
            "first" => stage.store.delete(&name).await.unwrap(),
            _ => stage.store.replace(&name, vec![0; bytes.len()]),
        }
        let report = verify(&shared.resumable(store), level).await;
        assert!(
            report.findings.iter().any(|finding| !finding.harms.is_empty()),
            "{store}"
        );
    }
}
