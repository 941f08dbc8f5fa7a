#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

use std::collections::BTreeSet;
use std::time::Duration;

use tresor_vocabulary::ids::SessionId;

use super::*;
use crate::backend::Memory;
use crate::backend::faulty::{CallKind, Fault, Faulty, Rule as When};
use crate::chunk::Profile;
use crate::ids::{ClusterId, Location, PartId, Writer};
use crate::keys::{Change, Key, OpenedKeys, Stamp, Unlock};
use crate::sweep::test_vault::TestVault;
use crate::sweep::{Moved, put_moved};
use crate::vault::claim::{Claim, ListedClaim, put_claim};
use crate::vault::create::{CreatedVault, NewVault, PreparedVault};
use crate::vault::header::Redundancy;
use crate::vault::revisions::{draft_change, open_keys, put_change, read_revisions};
use crate::vault::{Vault, VaultError};
use crate::verify::Progress;

fn arc(store: &Memory) -> Arc<dyn Backend> {
    Arc::new(store.clone())
}

fn sources<'a>(stage: &TestVault, stores: &'a [Arc<dyn Backend>]) -> Sources<'a> {
    let vault = stage.vault.id;
    Sources { vault, stores }
}

/// A vault with a point, and the first of its packs.
async fn stage() -> (TestVault, PackId) {
    let stage = TestVault::new();
    stage.back_up(1, &[1, 2, 3], None).await;
    let pack = stage.store.objects().keys().find_map(|name| names::parse_pack(name));
    let pack = pack.unwrap();
    (stage, pack)
}

/// The same object with one bit flipped at each of these places.
fn flipped(object: &Bytes, places: &[usize]) -> Bytes {
    let mut object = object.to_vec();
    places.iter().for_each(|at| object[*at] ^= 1);
    object.into()
}

#[tokio::test]
async fn a_pack_is_copied_once_and_only_if_it_is_whole() {
    let (stage, pack) = stage().await;
    let (name, to) = (names::pack(pack), Memory::new());
    let whole = stage.store.objects()[&name].clone();
    let harmed = Memory::new();
    harmed.replace(&name, flipped(&whole, &[whole.len() / 2]));
    let (good, bad, none) = (arc(&stage.store), arc(&harmed), arc(&Memory::new()));
    let away: Arc<dyn Backend> = Arc::new(Faulty::new(Memory::new(), 1).rule(When::always(Fault::Unavailable)));

    assert_eq!(
        sources(&stage, std::slice::from_ref(&none))
            .pack(&to, pack)
            .await
            .unwrap(),
        CopyOutcome::Missing
    );
    let damaged = sources(&stage, &[none.clone(), bad.clone()]).pack(&to, pack).await;
    assert_eq!(damaged.unwrap(), CopyOutcome::Damaged);
    let unseen = sources(&stage, &[bad.clone(), away.clone()]).pack(&to, pack).await;
    assert!(unseen.unwrap_err().is_unseen(), "the other one may have it whole");
    assert!(to.objects().is_empty());

    let all = [away, none, bad, good];
    let copied = sources(&stage, &all).pack(&to, pack).await.unwrap();
    assert_eq!(copied, CopyOutcome::Put(whole.len() as u64));
    assert_eq!(to.objects()[&name], whole);
    assert_eq!(sources(&stage, &all).pack(&to, pack).await.unwrap(), CopyOutcome::There);
    // Somebody cut it.
    to.replace(&name, whole.slice(..whole.len() - 1));
    assert_eq!(sources(&stage, &all).pack(&to, pack).await.unwrap(), copied);
    assert_eq!(to.objects()[&name], whole);
}

#[tokio::test]
async fn one_bad_read_is_no_damage() {
    let (stage, pack) = stage().await;
    for (reads, is_whole) in [(1, true), (2, false)] {
        let bad = (0..reads).map(|read| When::call(read, Fault::Flipped).on(CallKind::Read));
        let store = bad.fold(Faulty::new(stage.store.clone(), 1), Faulty::rule);
        let stores: [Arc<dyn Backend>; 1] = [Arc::new(store)];
        let copied = sources(&stage, &stores).pack(&Memory::new(), pack).await.unwrap();
        assert_eq!(matches!(copied, CopyOutcome::Put(_)), is_whole, "{copied:?}");
    }
}

#[tokio::test]
async fn a_store_that_loses_what_it_took_is_found() {
    let (stage, pack) = stage().await;
    let stores = [arc(&stage.store)];
    let losing = Faulty::new(Memory::new(), 1).rule(When::always(Fault::Short).on(CallKind::Put));
    sources(&stage, &stores).pack(&losing, pack).await.unwrap_err();
}

#[tokio::test]
async fn other_objects_are_checked_too_and_manifests_by_their_hash() {
    let (stage, _) = stage().await;
    let (stores, to) = ([arc(&stage.store)], Memory::new());
    let from = sources(&stage, &stores);
    let objects = stage.store.objects();
    for (name, object) in objects.iter().filter(|(name, _)| names::parse_pack(name).is_none()) {
        let copied = from.object(&to, name, Some(manifest::hash(object))).await.unwrap();
        assert_eq!(copied, CopyOutcome::Put(object.len() as u64), "{name}");
        to.replace(name, flipped(object, &[object.len() - 1]));
        assert_eq!(
            from.object(&to, name, None).await.unwrap(),
            copied,
            "{name} was damaged"
        );
        assert_eq!(
            from.object(&to, name, None).await.unwrap(),
            CopyOutcome::There,
            "{name}"
        );
    }
    let (name, _) = objects
        .iter()
        .find(|(name, _)| names::parse_point(name).is_some())
        .unwrap();
    let other = from.object(&Memory::new(), name, Some([7; 32])).await.unwrap();
    assert_eq!(other, CopyOutcome::Damaged, "the log knows another manifest");
}

#[tokio::test]
async fn copies_that_are_damaged_in_different_places_make_a_whole_one() {
    let (stage, pack) = stage().await;
    let name = names::pack(pack);
    let whole = stage.store.objects()[&name].clone();
    let frames = crate::pack::scan_frames(&whole);
    let (first, last) = (frames[0].0 as usize + 30, whole.len() - 10);
    // The header is damaged in one of them, and the trailer in the other.
    let (one, other) = (Memory::new(), Memory::new());
    one.replace(&name, flipped(&whole, &[30, first]));
    other.replace(&name, flipped(&whole, &[last]));
    let stores = [arc(&other)];
    let from = sources(&stage, &stores);
    assert_eq!(
        mend(&from, &one, pack).await.unwrap(),
        CopyOutcome::Put(whole.len() as u64)
    );
    assert_eq!(one.objects()[&name], whole);
    assert_eq!(mend(&from, &one, pack).await.unwrap(), CopyOutcome::There);
    // The same frame is damaged in both.
    one.replace(&name, flipped(&whole, &[first]));
    other.replace(&name, flipped(&whole, &[first + 1]));
    assert_eq!(mend(&from, &one, pack).await.unwrap(), CopyOutcome::Damaged);
    assert_eq!(
        mend(&from, &Memory::new(), PackId { seq: 99, ..pack }).await.unwrap(),
        CopyOutcome::Missing
    );
}

#[tokio::test]
async fn a_damaged_object_stays_until_a_whole_one_takes_its_place_in_one_step() {
    let (stage, _) = stage().await;
    let stores = [arc(&stage.store)];
    let from = sources(&stage, &stores);
    for (name, whole) in stage.store.objects() {
        let damaged = flipped(&whole, &[whole.len() - 1]);
        let mending = async |rule: Option<When>| {
            let to = Memory::new();
            to.replace(&name, damaged.clone());
            let store = Faulty::new(to, 1);
            let store = match rule {
                Some(rule) => store.rule(rule),
                None => store,
            };
            let mended = mend_object(&from, &store, &name, None).await;
            (mended, store)
        };
        let (mended, store) = mending(None).await;
        assert_eq!(mended.unwrap(), CopyOutcome::Put(whole.len() as u64), "{name}");
        let calls = store.trace();
        // A delete that somebody repeats could arrive late, and take the new object with it.
        assert!(calls.iter().all(|call| !call.starts_with("delete")), "{calls:?}");
        for call in 0..store.calls() {
            for fault in [Fault::Crash, Fault::CrashAfter] {
                let (mended, store) = mending(Some(When::call(call, fault))).await;
                mended.unwrap_err();
                let left = store.inner().objects().remove(&name);
                assert!(
                    left.as_ref() == Some(&whole) || left.as_ref() == Some(&damaged),
                    "{name} after a crash at {}",
                    calls[call as usize]
                );
            }
        }
    }
}

#[tokio::test]
async fn an_object_that_differs_gives_way_to_the_one_of_the_source() {
    let (stage, pack) = stage().await;
    let point = stage.back_up(2, &[4], None).await;
    let to = Memory::new();
    let mut moved = Moved::new(pack);
    moved.insert(
        Location {
            pack,
            ..point.attachments[0].hint
        },
        point.attachments[0].hint,
    );
    put_moved(&stage.vault, point.writer, &moved).await.unwrap();
    let name = names::moved(pack);
    let there = stage.vault.in_store(arc(&to));
    // It says the same and is sealed anew, as if another cycle had put it.
    put_moved(&there, point.writer, &moved).await.unwrap();
    let stores = [arc(&stage.store)];
    let from = sources(&stage, &stores);
    assert_eq!(from.object(&to, &name, None).await.unwrap(), CopyOutcome::There);
    assert!(matches!(
        mend_object(&from, &to, &name, None).await.unwrap(),
        CopyOutcome::Put(_)
    ));
    assert_eq!(to.objects()[&name], stage.store.objects()[&name]);
    assert_eq!(mend_object(&from, &to, &name, None).await.unwrap(), CopyOutcome::There);
}

#[tokio::test]
async fn two_stores_are_told_what_each_of_them_lacks() {
    let (stage, pack) = stage().await;
    let other = Memory::new();
    let compared = compare(&stage.store, &other).await.unwrap();
    let all = compared.other_lacks;
    assert!(compared.one_lacks == MissingObjects::default() && compared.other_packs.is_empty());
    assert!(all.packs.length(pack).is_some() && all.segments.len() == 1 && all.points.len() == 1);
    for (name, object) in stage.store.objects() {
        other.replace(&name, object);
    }
    other.replace(&names::pack(pack), "cut");
    other.replace("lists/notes", "of nobody");
    let compared = compare(&stage.store, &other).await.unwrap();
    assert_eq!(compared.other_packs.len(), 1);
    let (one, two) = (compared.one_lacks, compared.other_lacks);
    assert_eq!(one.packs.iter().collect::<Vec<_>>(), [(pack, 3)]);
    assert_eq!(two.packs.iter().map(|(pack, _)| pack).collect::<Vec<_>>(), [pack]);
    assert!(one.others.is_empty() && two.points.is_empty());
}

#[tokio::test]
async fn packs_that_a_point_needs_are_told_once_and_are_enough_for_it() {
    let stage = TestVault::new();
    let first = stage.back_up(1, &[1, 2, 3], None).await;
    let second = stage.back_up(2, &[1, 2, 4], Some(&first)).await;
    stage.back_up(3, &[7, 8], None).await;
    let folder = tempfile::tempdir().unwrap();
    let mut needed = NeededPacks::new(Arc::clone(&stage.vault), folder.path());
    let packs = needed.by(&second).await.unwrap();
    assert_eq!(
        packs.iter().map(|pack| pack.writer.session.0).collect::<Vec<_>>(),
        [1, 2]
    );
    assert!(
        needed.by(&first).await.unwrap().is_empty(),
        "the second point shares all of its packs"
    );
    let (stores, to) = ([arc(&stage.store)], Memory::new());
    for pack in packs {
        sources(&stage, &stores).pack(&to, pack).await.unwrap();
    }
    let there = TestVault {
        store: to.clone(),
        vault: Arc::new(stage.vault.in_store(arc(&to))),
        ..stage
    };
    there.check(&second, &[1, 2, 4]).await;
    there.check(&first, &[1, 2, 3]).await;
}

/// Makes a vault, and returns also what opens it.
async fn made(store: &Memory) -> (CreatedVault, Unlock) {
    let spec = NewVault {
        url: String::from("memory://main"),
        region: String::new(),
        profile: String::from("grain-32k"),
        redundancy: Redundancy::Local,
        holder: String::from("alpha"),
        now: String::from("2026-11-22T05:00:00Z"),
        program: String::from("tresor 0.1.0"),
        settle: Duration::ZERO,
    };
    let unlock = Unlock::File(Key::random());
    let mut prepared = PreparedVault::new(spec, VaultId::random());
    prepared.add_slot("cluster", unlock.clone());
    (prepared.publish(store).await.unwrap(), unlock)
}

fn claim(vault: VaultId, listed: ListedClaim) -> Claim {
    Claim {
        vault,
        listed,
        holder: String::from("alpha"),
        claimed_at: String::from("2026-11-22T05:00:00Z"),
        program: String::from("tresor 0.1.0"),
    }
}

fn joining<'a>(claim: &'a Claim, keys: &'a OpenedKeys, others: &'a [Arc<dyn Backend>]) -> JoinContext<'a> {
    JoinContext {
        claim,
        keys,
        others,
        url: "memory://new",
    }
}

#[tokio::test]
async fn a_place_that_joined_is_a_vault_of_its_own_with_the_newest_keys() {
    let (main, new) = (Memory::new(), Memory::new());
    let (created, unlock) = made(&main).await;
    let (vault, hash) = (created.header.vault, created.header_hash);
    let claim = claim(vault, created.claim);
    let others = [arc(&main)];
    join(&new, &joining(&claim, &created.keys, &others)).await.unwrap();
    let before = new.objects();
    join(&new, &joining(&claim, &created.keys, &others)).await.unwrap();
    let reworded = Claim {
        holder: String::from("beta"),
        ..claim.clone()
    };
    join(&new, &joining(&reworded, &created.keys, &others)).await.unwrap();
    assert_eq!(new.objects(), before, "nothing changes the second time");
    open_keys(&new, vault, &hash, &unlock).await.unwrap();

    let stamp = Stamp {
        writer: Writer::new(created.claim.cluster, SessionId(2), PartId::random()),
        claim: created.claim.number,
        now: String::from("2026-11-23T05:00:00Z"),
    };
    let next = draft_change(&created.keys, &stamp, &unlock, &Change::NewGeneration)
        .await
        .unwrap();
    put_change(&main, vault, &hash, created.claim, &unlock, &next)
        .await
        .unwrap();
    let keys = open_keys(&main, vault, &hash, &unlock).await.unwrap();
    new.replace(names::HEADER, flipped(&new.objects()[names::HEADER], &[9]));
    join(&new, &joining(&claim, &keys, &others)).await.unwrap();
    assert_eq!(
        new.objects()[names::HEADER],
        main.objects()[names::HEADER],
        "it was damaged"
    );
    let revisions: Vec<String> = read_revisions(&new)
        .await
        .unwrap()
        .objects
        .into_iter()
        .map(|it| it.name)
        .collect();
    assert_eq!(revisions, [next.name], "the old one opens nothing any more");
}

#[tokio::test]
async fn a_place_is_refused_that_is_taken_or_is_a_store_of_the_vault_already() {
    let (main, other) = (Memory::new(), Memory::new());
    let (created, _) = made(&main).await;
    made(&other).await;
    let vault = created.header.vault;
    let ours = claim(vault, created.claim);
    let others = [arc(&main)];
    let joining = joining(&ours, &created.keys, &others);
    let before = (main.objects(), other.objects());
    let refused = async |new: &Memory| match join(new, &joining).await.unwrap_err() {
        Error::Vault(error) => error,
        error => panic!("{error}"),
    };
    assert!(matches!(refused(&other).await, VaultError::VaultExists(..)));
    assert!(matches!(refused(&main).await, VaultError::UnfitStore(..)));
    assert_eq!((main.objects(), other.objects()), before, "nothing is left there");

    let taken = Memory::new();
    let above = ListedClaim {
        number: created.claim.number + 1,
        cluster: ClusterId(5),
    };
    put_claim(&taken, &claim(vault, above)).await.unwrap();
    assert!(matches!(refused(&taken).await, VaultError::TakenOver(..)));
    assert_eq!(taken.objects().len(), 1);
}

#[tokio::test]
async fn a_whole_vault_is_copied_without_keys() {
    let (main, disk) = (Memory::new(), Memory::new());
    let (created, unlock) = made(&main).await;
    let stage = TestVault::new();
    // Packs of another vault are damaged ones for this one.
    let strange = stage.back_up(1, &[1], None).await.attachments[0].hint.pack;
    let object = stage.store.objects()[&names::pack(strange)].clone();
    main.replace(&names::pack(strange), object);
    main.replace("points/notes", "of nobody");
    let progress = Progress::default();
    let seeded = seed(&arc(&main), &disk, &progress).await.unwrap();
    assert!(seeded.is_complete && seeded.vault == created.header.vault);
    assert_eq!(seeded.damaged, [names::pack(strange)]);
    let missing: BTreeSet<String> = main
        .objects()
        .into_keys()
        .filter(|name| !disk.objects().contains_key(name))
        .collect();
    assert_eq!(
        missing,
        BTreeSet::from([names::pack(strange), String::from("points/notes")])
    );
    open_keys(&disk, created.header.vault, &created.header_hash, &unlock)
        .await
        .unwrap();
    let again = seed(&arc(&main), &disk, &progress).await.unwrap();
    assert_eq!((again.objects, again.there), (0, seeded.objects));
    let other = Memory::new();
    made(&other).await;
    seed(&arc(&main), &other, &progress).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn what_is_moved_while_a_vault_is_listed_is_copied_too() {
    let (main, disk) = (Memory::new(), Memory::new());
    let (created, _) = made(&main).await;
    let vault = Vault::new(
        created.header.vault,
        Profile::default(),
        arc(&main),
        created.keys.keyring.clone(),
    );
    let vault = Arc::new(vault);
    let with_new_index = || TestVault {
        store: main.clone(),
        vault: Arc::clone(&vault),
        ..TestVault::new()
    };
    let point = with_new_index().back_up(1, &[1, 2], None).await;
    let old = point.attachments[0].hint.pack;
    let mut marker = with_new_index().marker(with_new_index().options());
    marker.item(std::slice::from_ref(&point)).await.unwrap();
    // This index knows nothing, so all pieces move.
    let moved = with_new_index()
        .move_out(2, &marker.finish(), &BTreeSet::from([old]))
        .await;
    let cycle = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        for moved in &moved {
            put_moved(&vault, point.writer, moved).await.unwrap();
        }
        main.delete(&names::pack(old)).await.unwrap();
    };
    // The packs are listed after that, and what was moved before it.
    let late = When::call(0, Fault::Slow(Duration::from_secs(2)))
        .on(CallKind::List)
        .below(names::PACKS);
    let slow: Arc<dyn Backend> = Arc::new(Faulty::new(main.clone(), 1).rule(late));
    let progress = Progress::default();
    let (seeded, ()) = tokio::join!(seed(&slow, &disk, &progress), cycle);
    assert!(seeded.unwrap().is_complete && !disk.objects().contains_key(&names::pack(old)));
    let there = TestVault {
        store: disk.clone(),
        vault: Arc::new(vault.in_store(arc(&disk))),
        ..TestVault::new()
    };
    there.check(&point, &[1, 2]).await;
}
