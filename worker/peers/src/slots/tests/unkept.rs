//! Owners that can keep nothing: of a vault that they do not reach, on a full disk, or because they never answer.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;
use tresor_storage::ids::{ChunkId, Location, PackId, PartId, Writer};
use tresor_storage::index::{ChunkIndex as _, IndexSession};
use tresor_testkit::wait::{Wait, limit};
use tresor_vocabulary::ids::{SessionId, VaultId, WorkerId};
use tresor_worker_lease::slot_map::SlotMap;
use tresor_worker_lease::slot_map::testing::{message, owner, run};
use tresor_worker_pipeline::backup::Shares as _;

use super::MINUTE;
use super::fleet::{Fleet, Unkept};
use super::log::CLUSTER;
use super::net::Net;
use crate::slots::lists::Lists;
use crate::slots::owner::Owner;
use crate::slots::peers::Peers;
use crate::slots::router::Routed;
use crate::slots::view::{SlotMapView, SlotMapWatch};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_that_can_keep_nothing_of_a_vault_is_not_waited_for_and_finds_all_of_it_later() {
    for why in [Unkept::Beyond, Unkept::Shut] {
        let fleet = Fleet::without_vault(2);
        fleet.set_unkept(2, Some(why));
        fleet.claim();
        let disk = fleet.disk("a.img", 24, 1);
        let first = tokio::time::timeout(limit(MINUTE), fleet.back_up(1, &disk, None)).await;
        assert!(first.expect("nobody waits").unwrap().counts.chunks_new > 0);
        assert!(!fleet.log.misses_any(), "{why:?}: nothing is to be made anew for that");
        // ◆ Worker 1 has a list of the packs of that wave of grants, made before there were any.
        fleet.set_unkept(2, None);
        fleet.whole().await;
        let again = fleet.back_up(2, &disk, None).await.unwrap();
        assert_eq!(again.counts.chunks_new, 0, "{why:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_whose_disk_is_full_is_not_waited_for_and_finds_what_it_lacks_when_there_is_space() {
    let fleet = Fleet::new(2).await;
    let (disk, other) = (fleet.disk("a.img", 16, 1), fleet.disk("b.img", 16, 2));
    fleet.back_up(1, &disk, None).await.unwrap();
    let owned = fleet.members[&2].owner.vault(fleet.vault.id).unwrap();
    owned.index().is_full.store(true, Ordering::Relaxed);
    let first = tokio::time::timeout(limit(MINUTE), fleet.back_up(1, &other, None)).await;
    assert!(first.expect("nobody waits").unwrap().counts.chunks_new > 0);
    assert!(!fleet.log.misses_any());
    assert!(owned.index().lacks().await);
    let known = fleet.back_up(1, &disk, None).await.unwrap();
    assert_eq!(known.counts.chunks_new, 0, "what it has it knows");
    owned.index().is_full.store(false, Ordering::Relaxed);
    let wait = Wait::within(MINUTE);
    while owned.index().lacks().await {
        wait.tick("filled").await;
    }
    fleet.whole().await;
    let again = fleet.back_up(2, &other, None).await.unwrap();
    assert_eq!(again.counts.chunks_new, 0);
}

/// The disk is full just when slots come that another worker had: nothing of them can be begun.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slots_that_come_to_a_full_disk_hold_up_nobody_and_are_filled_when_there_is_space() {
    let fleet = Fleet::new(2).await;
    let (disk, other) = (fleet.disk("a.img", 16, 1), fleet.disk("b.img", 16, 2));
    let owned = fleet.members[&2].owner.vault(fleet.vault.id).unwrap();
    // It keeps some: who has none is told of no vaults, and closes them.
    fleet.deal(&[1, 1, 1, 2]);
    fleet.publish();
    fleet.whole().await;
    fleet.back_up(1, &disk, None).await.unwrap();
    owned.index().is_full.store(true, Ordering::Relaxed);
    fleet.deal(&[1, 2]);
    fleet.publish();
    fleet.hears(2).await;
    let first = tokio::time::timeout(limit(MINUTE), fleet.back_up(1, &other, None)).await;
    assert!(first.expect("nobody waits").unwrap().counts.chunks_new > 0);
    assert!(!fleet.log.misses_any(), "nothing is to be made anew for that");
    owned.index().is_full.store(false, Ordering::Relaxed);
    fleet.whole().await;
    for disk in [disk, other] {
        let again = fleet.back_up(2, &disk, None).await.unwrap();
        assert_eq!(again.counts.chunks_new, 0);
    }
}

/// ◆ Who has the slot by the time of the commit may have listed packs before this one was put.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_an_owner_did_not_keep_is_asked_for_again_when_its_slot_has_moved() {
    let fleet = Fleet::new(2).await;
    let owned = fleet.members[&2].owner.vault(fleet.vault.id).unwrap();
    owned.index().is_full.store(true, Ordering::Relaxed);
    let session = SessionId(1000);
    let at = Location {
        pack: PackId {
            writer: Writer {
                cluster: CLUSTER,
                session,
                part: PartId(1),
            },
            seq: 0,
        },
        frame_offset: 0,
        frame_length: 1,
        place: 0,
    };
    let entries: Vec<(ChunkId, Location)> = (0..32).map(|n| (ChunkId([n * 8; 32]), at)).collect();
    let session = IndexSession {
        cluster: CLUSTER,
        session,
        start_epoch: 0,
    };
    let routed = fleet.routed(1);
    routed.insert(session, &entries).await.unwrap();
    assert!(owned.index().lacks().await);
    assert!(routed.moved().is_empty());
    fleet.deal(&[1]);
    fleet.publish();
    fleet.hears(1).await;
    assert!(!routed.moved().is_empty());
}

/// Its folder became read-only: the next process would believe what the index has.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_that_cannot_write_down_what_it_lacks_is_named_by_the_commit_and_holds_up_nobody() {
    let fleet = Fleet::new(2).await;
    let disk = fleet.disk("a.img", 16, 1);
    let owned = fleet.members[&2].owner.vault(fleet.vault.id).unwrap();
    owned.index().is_mute.store(true, Ordering::Relaxed);
    owned.index().is_full.store(true, Ordering::Relaxed);
    let first = tokio::time::timeout(limit(MINUTE), fleet.back_up(1, &disk, None)).await;
    assert!(first.expect("nobody waits").unwrap().counts.chunks_new > 0);
    assert!(fleet.log.misses_any());
}

/// The same of a vault that is closed because its store is beyond reach.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_vault_that_is_closed_where_nothing_can_be_written_is_named_by_commits() {
    let fleet = Fleet::new(2).await;
    let disk = fleet.disk("a.img", 16, 1);
    {
        let owned = fleet.members[&2].owner.vault(fleet.vault.id).unwrap();
        owned.index().is_mute.store(true, Ordering::Relaxed);
        owned.index().is_full.store(true, Ordering::Relaxed);
    }
    fleet.set_unkept(2, Some(Unkept::Beyond));
    let wait = Wait::within(MINUTE);
    while fleet.members[&2].owner.vault(fleet.vault.id).is_some() {
        wait.tick("closed").await;
    }
    let first = tokio::time::timeout(limit(MINUTE), fleet.back_up(1, &disk, None)).await;
    assert!(first.expect("nobody waits").unwrap().counts.chunks_new > 0);
    assert!(fleet.log.misses_any());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_that_takes_nothing_though_there_is_space_is_made_anew() {
    let fleet = Fleet::new(2).await;
    let disk = fleet.disk("a.img", 16, 1);
    let owned = fleet.members[&2].owner.vault(fleet.vault.id).unwrap();
    owned.index().is_stuck.store(true, Ordering::Relaxed);
    fleet.back_up(1, &disk, None).await.unwrap();
    drop(owned);
    let wait = Wait::within(MINUTE);
    while fleet.log.renewals() == 0 {
        wait.tick("renewed").await;
    }
    fleet.whole().await;
    let again = fleet.back_up(2, &disk, None).await.unwrap();
    assert_eq!(again.counts.chunks_new, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_not_kept_before_a_restart_is_found_after_it() {
    let mut fleet = Fleet::new(2).await;
    let disk = fleet.disk("a.img", 16, 1);
    fleet.set_unkept(2, Some(Unkept::Beyond));
    let wait = Wait::within(MINUTE);
    while fleet.members[&2].owner.vault(fleet.vault.id).is_some() {
        wait.tick("closed").await;
    }
    fleet.back_up(1, &disk, None).await.unwrap();
    assert!(!fleet.log.misses_any());
    fleet.stop(2).await;
    fleet.set_unkept(2, None);
    fleet.start(2);
    // ◆ It says who it was, and nobody else knows what it did not keep.
    fleet.regrant(2, true);
    fleet.publish();
    fleet.whole().await;
    let again = fleet.back_up(2, &disk, None).await.unwrap();
    assert_eq!(again.counts.chunks_new, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_had_no_slots_for_a_while_asks_for_the_vaults_again() {
    let fleet = Fleet::new(2).await;
    fleet.deal(&[1]);
    // It is told of no vaults, and closes what it has.
    fleet.tell_of_vaults();
    let wait = Wait::within(MINUTE);
    while fleet.members[&2].owner.vault(fleet.vault.id).is_some() {
        wait.tick("closed").await;
    }
    fleet.deal(&[1, 2]);
    fleet.publish();
    fleet.whole().await;
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_never_answers_holds_up_one_pack_and_then_hardly_any() {
    let map = message(vec![owner(2, "w2:1")], vec![run(0, 4096, 0, 5)]);
    let view = SlotMapView {
        map: Arc::new(SlotMap::read(map).unwrap()),
        ..SlotMapView::default()
    };
    let (_views, receiver) = watch::channel(view);
    let own = Owner::new(Arc::new(Lists::default()));
    let peers = Arc::new(Peers::new(WorkerId(1), own, Box::new(Net::default())));
    let routed = Routed::new(VaultId([1; 16]), CLUSTER, peers, SlotMapWatch::new(receiver));
    let session = IndexSession {
        cluster: CLUSTER,
        session: SessionId(9),
        start_epoch: 0,
    };
    let at = |seq| Location {
        pack: PackId {
            writer: Writer {
                cluster: CLUSTER,
                session: SessionId(9),
                part: PartId(1),
            },
            seq,
        },
        frame_offset: 0,
        frame_length: 1,
        place: 0,
    };
    let insert = async |packs: std::ops::Range<u32>| {
        let began = Instant::now();
        for seq in packs {
            routed.insert(session, &[(ChunkId([9; 32]), at(seq))]).await.unwrap();
        }
        began.elapsed()
    };
    let took = insert(0..20).await;
    assert!(took < Duration::from_secs(8), "{took:?}");
    routed.settle().await;
    assert_eq!(routed.index_use().unwrap().missing.len(), 1);
    // Nothing is gained by more of them: the slot is to be made anew.
    let took = insert(20..400).await;
    assert!(took < Duration::from_secs(1), "{took:?}");
}
