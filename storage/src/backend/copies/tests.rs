#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use tresor_vocabulary::ids::SessionId;

use tresor_vocabulary::failure::Kind;

use super::*;
use crate::backend::Memory;
use crate::backend::faulty::{CallKind, Fault, Faulty, Rule as When};
use crate::ids::{ClusterId, PartId};
use crate::sweep::test_vault::TestVault;
use crate::vault::VaultReader;

fn pack(session: u64, seq: u32) -> PackId {
    PackId::new(Writer::new(ClusterId(7), SessionId(session), PartId(1)), seq)
}

/// Stores with the numbers 0, 1, 2, …, to which the attempt writes. The first one is the main store and the anchor.
fn copies(stores: &[Arc<dyn Backend>]) -> Copies {
    let members = (0..).zip(stores).map(|(number, backend)| Member {
        number,
        backend: Arc::clone(backend),
        writes: true,
    });
    Copies::new(members.collect(), 0, 0, Arc::default())
}

fn faulty(rule: When) -> (Memory, Arc<dyn Backend>) {
    let memory = Memory::new();
    let faulty: Arc<dyn Backend> = Arc::new(Faulty::new(memory.clone(), 1).rule(rule));
    (memory, faulty)
}

fn bytes(length: usize) -> Vec<Bytes> {
    vec![vec![7; length].into()]
}

async fn put(copies: &Copies, pack: PackId) {
    copies.create(&names::pack(pack), &bytes(100)).await.unwrap();
}

#[tokio::test]
async fn packs_and_segments_go_to_all_stores_and_all_else_to_the_main_one() {
    let (a, b) = (Memory::new(), Memory::new());
    let copies = copies(&[Arc::new(a.clone()), Arc::new(b.clone())]);
    for seq in 0..3 {
        put(&copies, pack(5, seq)).await;
    }
    let segment = names::index_segment(pack(5, 0));
    copies.create(&segment, &bytes(9)).await.unwrap();
    copies.create("keys/some", &bytes(9)).await.unwrap();
    assert_eq!((a.objects().len(), b.objects().len()), (5, 4));
    let placed = copies.placed();
    assert_eq!(placed.whole_in, BTreeSet::from([0, 1]));
    let part = WriterOutput {
        writer: pack(5, 0).writer,
        packs: 3,
        segments: 1,
    };
    assert_eq!((placed.parts, placed.relies), (vec![part], Vec::new()));
    copies.delete("keys/some").await.unwrap();
    assert!(
        copies.delete(&segment).await.is_err(),
        "each store has its own time for that"
    );
    assert_eq!((a.objects().len(), b.objects().len()), (4, 4));
}

#[tokio::test]
async fn an_upload_that_was_given_up_is_not_reported_but_the_later_ones_are() {
    let copies = copies(&[Arc::new(Memory::new()), Arc::new(Memory::new())]);
    for seq in [0, 3, 2] {
        put(&copies, pack(5, seq)).await;
    }
    let (placed, first) = (copies.placed(), pack(5, 2));
    assert_eq!(
        (placed.parts[0].packs, placed.relies),
        (1, vec![PackRun { first, count: 2 }])
    );
    put(&copies, pack(5, 1)).await;
    let placed = copies.placed();
    assert_eq!((placed.parts[0].packs, placed.relies), (4, Vec::new()));
}

#[tokio::test]
async fn a_store_that_fails_or_loses_a_pack_gets_nothing_more() {
    for fault in [Fault::Full, Fault::Short] {
        let (a, (b, failing)) = (Memory::new(), faulty(When::call(1, fault).on(CallKind::Put)));
        let copies = copies(&[Arc::new(a.clone()), failing]);
        for seq in 0..3 {
            put(&copies, pack(5, seq)).await;
        }
        assert_eq!(copies.placed().whole_in, BTreeSet::from([0]), "{fault:?}");
        assert!(a.objects().len() == 3 && !b.objects().contains_key(&names::pack(pack(5, 2))));
    }
    let (_, failing) = faulty(When::always(Fault::Full).on(CallKind::Put));
    let alone = copies(&[failing]);
    let error = alone.create(&names::pack(pack(5, 0)), &bytes(100)).await.unwrap_err();
    assert!(matches!(error, BackendError::Full(..)), "{error:?}");
    assert!(alone.placed().whole_in.is_empty());
    let error = alone.create(&names::pack(pack(5, 1)), &bytes(100)).await.unwrap_err();
    assert_eq!(error.kind(), Kind::Retry, "no store is left");
}

#[tokio::test(start_paused = true)]
async fn a_store_that_hangs_holds_an_attempt_up_for_ten_seconds_in_all() {
    let (_, hanging) = faulty(When::always(Fault::Hang).on(CallKind::Put));
    let copies = copies(&[Arc::new(Memory::new()), hanging]);
    let start = Instant::now();
    let _waits = copies.wait();
    for seq in 0..3 {
        put(&copies, pack(5, seq)).await;
    }
    assert_eq!(start.elapsed().as_secs(), PATIENCE.as_secs());
    assert_eq!(copies.placed().whole_in, BTreeSet::from([0]));
}

#[tokio::test(start_paused = true)]
async fn a_store_that_gets_nothing_more_holds_no_reader_up_again() {
    let (b, (_, hanging)) = (Memory::new(), faulty(When::always(Fault::Hang)));
    b.replace("keys/some", "there");
    let copies = copies(&[hanging, Arc::new(b)]);
    let _waits = copies.wait();
    put(&copies, pack(5, 0)).await;
    let start = Instant::now();
    for _ in 0..5 {
        assert_eq!(copies.read("keys/some", 9).await.unwrap(), "there");
        tokio::time::sleep(LAST_FOR).await;
    }
    assert_eq!(start.elapsed().as_secs(), 5 * LAST_FOR.as_secs());
}

#[tokio::test(start_paused = true)]
async fn an_attempt_waits_for_a_slow_store_and_fails_with_a_full_one_if_it_does_not_count_without_it() {
    let (_, slow) = faulty(When::always(Fault::Slow(2 * PATIENCE)).on(CallKind::Put));
    let both = copies(&[Arc::new(Memory::new()), slow]).needing(2);
    let _waits = both.wait();
    put(&both, pack(5, 0)).await;
    assert_eq!(both.placed().whole_in, BTreeSet::from([0, 1]));
    let (_, full) = faulty(When::always(Fault::Full).on(CallKind::Put));
    let one_full = copies(&[Arc::new(Memory::new()), full]).needing(2);
    let error = one_full.create(&names::pack(pack(5, 0)), &bytes(100)).await;
    assert!(matches!(error, Err(BackendError::Full(..))), "{error:?}");
}

#[tokio::test]
async fn an_attempt_that_has_to_be_in_two_stores_relies_only_on_what_both_have() {
    let (a, b) = (Memory::new(), Memory::new());
    for (store, seq) in [(&a, 0), (&a, 1), (&b, 0)] {
        store.replace(&names::pack(pack(4, seq)), "pack");
    }
    let both = copies(&[Arc::new(a), Arc::new(b)]).needing(2);
    let asked = BTreeSet::from([pack(4, 0), pack(4, 1)]);
    assert_eq!(both.rely_on(&asked).await.unwrap(), BTreeSet::from([pack(4, 0)]));
    assert_eq!(both.placed().whole_in, BTreeSet::from([0, 1]));
}

#[tokio::test(start_paused = true)]
async fn a_store_that_is_only_slower_stays() {
    let (slow, slower) = (
        faulty(When::always(Fault::Slow(Duration::from_millis(700))).on(CallKind::Put)).1,
        faulty(When::always(Fault::Slow(Duration::from_millis(1300))).on(CallKind::Put)).1,
    );
    let copies = Arc::new(copies(&[slow, slower]));
    // The second store is late for 0.6 s with each pack. But two packs are on their way at any time, so nobody has to wait for it.
    let mut puts = std::collections::VecDeque::new();
    for seq in 0..60 {
        let theirs = Arc::clone(&copies);
        puts.push_back(tokio::spawn(async move { put(&theirs, pack(5, seq)).await }));
        tokio::time::sleep(Duration::from_millis(700)).await;
        if puts.len() == 2 {
            let _waits = copies.wait();
            puts.pop_front().unwrap().await.unwrap();
        }
    }
    let _waits = copies.wait();
    for put in puts {
        put.await.unwrap();
    }
    assert_eq!(copies.placed().whole_in, BTreeSet::from([0, 1]));
}

#[tokio::test]
async fn an_object_is_missing_only_if_every_store_says_so() {
    let (a, b) = (Memory::new(), Memory::new());
    b.replace("keys/some", "there");
    let both = copies(&[Arc::new(a.clone()), Arc::new(b)]);
    assert_eq!(both.read("keys/some", 9).await.unwrap(), "there");
    assert_eq!(both.read_range("keys/some", 1..3).await.unwrap(), "he");
    assert_eq!(both.length("keys/some").await.unwrap(), 5);
    assert!(matches!(
        both.length("keys/none").await,
        Err(BackendError::NotFound(..))
    ));
    let (_, away) = faulty(When::always(Fault::Unavailable));
    let one_away = copies(&[Arc::new(a.clone()), away]);
    let unseen = one_away.length("keys/none").await.unwrap_err();
    assert!(matches!(unseen, BackendError::Unseen(..)), "{unseen:?}");
    assert_eq!(unseen.kind(), Kind::Retry);
    a.replace("keys/none", "");
    assert_eq!(one_away.length("keys/none").await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn readers_wait_two_seconds_for_a_store_that_just_went_away_and_then_ask_it_last() {
    let (b, (_, away)) = (Memory::new(), faulty(When::always(Fault::Hang)));
    b.replace("keys/some", "there");
    let copies = copies(&[away, Arc::new(b)]);
    let start = Instant::now();
    for _ in 0..5 {
        assert_eq!(copies.read("keys/some", 9).await.unwrap(), "there");
    }
    assert_eq!(start.elapsed().as_secs(), BESIDE.as_secs());
}

#[tokio::test(start_paused = true)]
async fn a_listing_has_what_the_stores_have_that_answer() {
    let (a, b) = (Memory::new(), Memory::new());
    a.replace("keys/one", "1");
    b.replace("keys/one", "1");
    b.replace("keys/two", "22");
    let (_, away) = faulty(When::always(Fault::Hang));
    let some = copies(&[Arc::new(a), away, Arc::new(b)]);
    let start = Instant::now();
    for _ in 0..2 {
        let listed: Vec<ListedObject> = some.list("keys/").try_collect().await.unwrap();
        let listed: Vec<_> = listed.into_iter().map(|listed| (listed.name, listed.length)).collect();
        assert_eq!(listed, [(String::from("keys/one"), 1), (String::from("keys/two"), 2)]);
    }
    assert_eq!(start.elapsed().as_secs(), PATIENCE.as_secs());
    let (_, failing) = faulty(When::always(Fault::Denied));
    let none: Result<Vec<ListedObject>, _> = copies(&[failing]).list("keys/").try_collect().await;
    assert!(matches!(none, Err(BackendError::Denied(..))), "{none:?}");
}

#[tokio::test]
async fn an_attempt_relies_only_on_packs_that_its_anchor_has() {
    let (a, b) = (Memory::new(), Memory::new());
    for seq in [0, 1, 2] {
        a.replace(&names::pack(pack(4, seq)), "pack");
    }
    for seq in [0, 3] {
        b.replace(&names::pack(pack(4, seq)), "pack");
    }
    let copies = copies(&[Arc::new(a.clone()), Arc::new(b)]);
    put(&copies, pack(5, 0)).await;
    let asked = |numbers: &[u32]| numbers.iter().map(|seq| pack(4, *seq)).collect::<BTreeSet<_>>();
    let own = BTreeSet::from([pack(5, 0)]);
    assert_eq!(copies.rely_on(&own).await.unwrap(), own);
    assert_eq!(copies.rely_on(&asked(&[0, 3])).await.unwrap(), asked(&[0]));
    assert_eq!(
        copies.placed().whole_in,
        BTreeSet::from([0, 1]),
        "nobody relies on the other one"
    );
    assert_eq!(copies.rely_on(&asked(&[0, 1])).await.unwrap(), asked(&[0, 1]));
    let placed = copies.placed();
    assert_eq!(placed.whole_in, BTreeSet::from([0]));
    let relies = PackRun {
        first: pack(4, 0),
        count: 2,
    };
    assert_eq!(placed.relies, [relies]);
    // It is asked for once.
    a.delete(&names::pack(pack(4, 1))).await.unwrap();
    assert_eq!(copies.rely_on(&asked(&[1])).await.unwrap(), asked(&[1]));
    copies.known.forget(0);
    assert!(copies.rely_on(&asked(&[1])).await.unwrap().is_empty());
}

#[tokio::test]
async fn a_pack_is_everywhere_if_no_store_lacks_it_to_which_the_attempt_writes() {
    let (a, b) = (Memory::new(), Memory::new());
    for (store, seq) in [(&a, 0), (&a, 1), (&b, 0), (&b, 2)] {
        store.replace(&names::pack(pack(4, seq)), "pack");
    }
    let copies = copies(&[Arc::new(a), Arc::new(b.clone())]);
    let asked = BTreeSet::from([pack(4, 0), pack(4, 1), pack(4, 2)]);
    assert_eq!(copies.everywhere(&asked).await, BTreeSet::from([pack(4, 0)]));
    assert_eq!(
        copies.placed().whole_in,
        BTreeSet::from([0, 1]),
        "nobody relies on them"
    );
    // It is asked for once.
    b.replace(&names::pack(pack(4, 1)), "pack");
    assert_eq!(copies.everywhere(&asked).await, BTreeSet::from([pack(4, 0)]));
}

#[tokio::test]
async fn if_the_anchor_fails_another_store_takes_its_place_if_it_has_everything() {
    let (a, b) = (Memory::new(), Memory::new());
    a.replace(&names::pack(pack(4, 0)), "pack");
    a.replace(&names::pack(pack(4, 1)), "pack");
    b.replace(&names::pack(pack(4, 0)), "pack");
    let (first, second) = (BTreeSet::from([pack(4, 0)]), BTreeSet::from([pack(4, 1)]));
    let error = Error::from(BackendError::NotFound(String::from("what it had")));
    for relies_on_more in [false, true] {
        let copies = copies(&[Arc::new(a.clone()), Arc::new(b.clone())]);
        copies.rely_on(&first).await.unwrap();
        if relies_on_more {
            copies.rely_on(&second).await.unwrap();
        }
        copies.leave(0, &error);
        assert_eq!(copies.placed().whole_in.is_empty(), relies_on_more);
        let there = copies.rely_on(&second).await;
        match relies_on_more {
            true => assert_eq!(there.unwrap_err().kind(), Kind::Retry),
            false => assert!(there.unwrap().is_empty()),
        }
    }
}

#[tokio::test]
async fn a_point_is_whole_only_where_that_is_from_which_it_inherits() {
    let copies = copies(&[
        Arc::new(Memory::new()),
        Arc::new(Memory::new()),
        Arc::new(Memory::new()),
    ]);
    put(&copies, pack(5, 0)).await;
    assert!(copies.inherit(&BTreeSet::from([1, 2])));
    assert_eq!(copies.placed().whole_in, BTreeSet::from([1, 2]));
    assert!(!copies.inherit(&BTreeSet::from([0])), "no store would have all of it");
    assert!(copies.inherit(&BTreeSet::from([0, 2])));
    assert_eq!(copies.placed().whole_in, BTreeSet::from([2]));
}

#[tokio::test]
async fn what_a_helper_put_is_whole_where_both_have_everything() {
    let copies = copies(&[Arc::new(Memory::new()), Arc::new(Memory::new())]);
    put(&copies, pack(5, 0)).await;
    let helper = WriterOutput {
        writer: Writer {
            part: PartId(2),
            ..pack(5, 0).writer
        },
        packs: 7,
        segments: 1,
    };
    copies.join(&AttemptPlacement {
        whole_in: BTreeSet::from([1]),
        parts: vec![helper],
        relies: vec![PackRun {
            first: pack(4, 3),
            count: 2,
        }],
    });
    let placed = copies.placed();
    assert_eq!(placed.whole_in, BTreeSet::from([1]));
    assert!(placed.parts.len() == 2 && placed.parts.contains(&helper));
    assert_eq!(placed.relies.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_store_that_hangs_keeps_no_pack_from_readers() {
    let stage = TestVault::new();
    let point = stage.back_up(1, &[1], None).await;
    let (part, (_, hanging)) = (&point.attachments[0], faulty(When::always(Fault::Hang)));
    let copies = Arc::new(copies(&[hanging, Arc::new(stage.store.clone())]));
    let vault = stage.vault.in_store(Arc::new(Memory::new()));
    let reader = VaultReader::new(Arc::new(vault.in_copies(copies)), None);
    let start = Instant::now();
    reader.chunk(part.id, part.hint).await.unwrap();
    assert_eq!(start.elapsed().as_secs(), BESIDE.as_secs());
}

#[tokio::test]
async fn damage_in_one_store_is_read_around_and_noted() {
    let stage = TestVault::new();
    let point = stage.back_up(1, &[1], None).await;
    let (part, harmed) = (&point.attachments[0], Memory::new());
    for (name, object) in stage.store.objects() {
        harmed.replace(&name, object);
    }
    let name = names::pack(part.hint.pack);
    let mut object = harmed.objects()[&name].to_vec();
    object[(part.hint.frame_offset + part.hint.frame_length) as usize - 1] ^= 1;
    harmed.replace(&name, object);
    let copies = Arc::new(copies(&[Arc::new(harmed), Arc::new(stage.store.clone())]));
    let vault = stage.vault.in_store(Arc::new(Memory::new()));
    let reader = VaultReader::new(Arc::new(vault.in_copies(Arc::clone(&copies))), None);
    reader.chunk(part.id, part.hint).await.unwrap();
    let harm = PackDamage {
        store: 0,
        pack: part.hint.pack,
        frame: Some(part.hint.frame_offset),
    };
    assert_eq!(copies.harms(), [harm]);
}

#[tokio::test]
async fn one_wrong_answer_is_no_damage() {
    let stage = TestVault::new();
    let part = &stage.back_up(1, &[1], None).await.attachments[0];
    for (rule, is_lasting) in [(When::call(0, Fault::Short), false), (When::always(Fault::Short), true)] {
        let (vault, store) = (&stage.vault, Faulty::new(stage.store.clone(), 1).rule(rule));
        let vault = Arc::new(crate::vault::Vault::new(
            vault.id,
            vault.profile,
            Arc::new(store),
            vault.keyring.clone(),
        ));
        let read = VaultReader::new(Arc::clone(&vault), None)
            .chunk(part.id, part.hint)
            .await;
        assert_eq!(read.is_err(), is_lasting);
        assert_eq!(vault.damage_met().len(), usize::from(is_lasting));
    }
}
