//! Many workers, one vault: each story on real databases and the real pipeline, over a network and a log that do what the story says.

mod fleet;
mod log;
mod net;
mod store;
mod unkept;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use fleet::Fleet;
use log::CLUSTER;
use tresor_storage::ids::Location;
use tresor_storage::ids::{ChunkId, PackId, PartId, Writer};
use tresor_storage::index::{ChunkIndex as _, IndexError, IndexSession, LookupResult};
use tresor_storage::throttle::Rates;
use tresor_storage::vault::VaultReader;
use tresor_testkit::wait::{Wait, observation, observe};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::SessionId;
use tresor_worker_pipeline::backup::Shares as _;

use super::peer::{PeerError, SlotPeer as _};
use super::router::Routed;
use super::wire::{ChangeOutcome, GrantedChunkId};

/// Longer than any backup here, and shorter than an insert is sent again.
const MINUTE: Duration = Duration::from_secs(60);

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
#[ignore = "long tier"]
async fn long_eight_first_backups_of_clones_on_four_workers_store_little_more_than_one() {
    let fleet = Fleet::new(4).await;
    let disk = fleet.disk("clone.img", 96, 1);
    let once = Fleet::new(1).await;
    let alone = once.back_up(1, &disk, None).await.unwrap();

    let backups = (0..8).map(|n| fleet.back_up(1 + n % 4, &disk, None));
    let outcomes: Vec<_> = futures::future::join_all(backups)
        .await
        .into_iter()
        .map(Result::unwrap)
        .collect();
    let stored: u64 = outcomes.iter().map(|outcome| outcome.counts.bytes_stored).sum();
    let ratio = stored as f64 / alone.counts.bytes_stored as f64;
    assert!(ratio <= 1.02, "{ratio:.4} of one backup");
    assert_eq!(fleet.log.points(), 8);
    for outcome in &outcomes {
        fleet.check(outcome, &disk).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_one_worker_stored_every_other_finds() {
    let fleet = Fleet::new(3).await;
    let disk = fleet.disk("a.img", 24, 1);
    fleet.back_up(1, &disk, None).await.unwrap();
    let again = fleet.back_up(2, &disk, None).await.unwrap();
    assert_eq!(again.counts.chunks_new, 0);
    assert_eq!(again.counts.bytes_new, 0);
    fleet.check(&again, &disk).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_that_is_cut_off_costs_duplicates_and_no_backup() {
    let fleet = Fleet::new(3).await;
    let disk = fleet.disk("a.img", 24, 1);
    let first = fleet.back_up(1, &disk, None).await.unwrap();
    fleet.cut(3);
    let other = fleet.back_up(2, &disk, None);
    // What goes to the owner that is away is sent again beside the backup; its slots go to others meanwhile.
    let (second, ()) = tokio::join!(other, async {
        observe(Duration::from_millis(300)).await;
        // Only the slots of the third worker move.
        fleet.deal(&[1, 2, 1, 1, 2, 2]);
        fleet.tell(1);
        fleet.tell(2);
    });
    let second = second.unwrap();
    let third = first.counts.chunks_new / 3;
    assert!(
        second.counts.chunks_new <= third + third / 2,
        "about a third is stored twice: {}",
        second.counts.chunks_new
    );
    fleet.check(&second, &disk).await;
    fleet.whole().await;
    let third = fleet.back_up(2, &disk, None).await.unwrap();
    assert_eq!(third.counts.chunks_new, 0, "the new owners know all of it");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_owner_is_probed_until_it_answers_even_without_slots() {
    let fleet = Fleet::new(3).await;
    let peers = Arc::clone(&fleet.members[&2].peers);
    fleet.cut(3);
    fleet.routed(2).damage().await.unwrap();
    peers.keep(&[]);
    let silent = peers.probe_silent().await;
    assert_eq!(Vec::from_iter(silent.iter().map(|peer| peer.worker)), [3]);

    fleet.mend(3);
    assert_eq!(peers.probe_silent().await, []);
    assert_eq!(peers.shortest_silence(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_that_is_away_is_no_proof_that_there_is_no_copy() {
    let fleet = Fleet::new(2).await;
    let disk = fleet.disk("a.img", 8, 1);
    fleet.back_up(1, &disk, None).await.unwrap();
    fleet.whole().await;
    let (index, mut ids) = (fleet.routed(1), fleet.ids(2).await);
    let strange = ChunkId([9; 32]);
    ids.push(strange);
    let found = index.locate(&ids).await.unwrap();
    let missing = ids.iter().zip(&found).filter(|(_, at)| at.is_none());
    assert_eq!(missing.map(|(id, _)| *id).collect::<Vec<_>>(), [strange]);

    let nowhere = Location {
        pack: PackId::new(Writer::new(CLUSTER, SessionId(1), PartId(1)), 99),
        frame_offset: 96,
        frame_length: 100,
        place: 0,
    };
    let reader = |index: Routed| VaultReader::new(Arc::clone(&fleet.vault), Some(Arc::new(index)));
    let hasty = reader(index.clone());
    let mut chunk = None;
    for id in &ids {
        if hasty.chunk(*id, nowhere).await.is_ok() {
            chunk = Some(*id);
            break;
        }
    }
    let chunk = chunk.expect("the index leads to data");
    assert_eq!(hasty.chunk(strange, nowhere).await.unwrap_err().kind(), Kind::Missing);

    fleet.cut(2);
    assert!(index.locate(&ids).await.is_err());
    let error = hasty.chunk(chunk, nowhere).await.unwrap_err();
    assert!(error.is_unseen() && error.kind() == Kind::Retry, "{error}");
    let patient = reader(index.waiting(MINUTE));
    let (read, ()) = tokio::join!(patient.chunk(chunk, nowhere), async {
        observe(Duration::from_millis(100)).await;
        fleet.deal(&[1]);
        fleet.tell(1);
        fleet.whole().await;
    });
    read.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slots_that_move_before_a_commit_are_asked_again_and_the_same_point_counts() {
    let mut fleet = Fleet::new(2).await;
    let disk = fleet.disk("a.img", 24, 1);
    fleet.back_up(1, &disk, None).await.unwrap();
    fleet.start(3);
    fleet.publish();
    let clone = {
        let fleet = &fleet;
        let (log, disk) = (fleet.log.clone(), disk.clone());
        let (moved, wait) = std::sync::mpsc::sync_channel::<()>(1);
        let telling = async {
            // The log moves the slots right before the commit; workers hear of it a moment later.
            let pace = Wait::begin();
            while log.refused() == 0 && wait.try_recv().is_err() {
                pace.tick("the fleet goes on").await;
            }
            fleet.publish();
        };
        let dealing = {
            let deal = fleet.dealer(vec![1, 2, 3]);
            Box::new(move || {
                deal();
                let _ = moved.send(());
            })
        };
        let backup = fleet.back_up_and(1, &disk, None, Some(dealing));
        let (backup, ()) = tokio::join!(backup, telling);
        backup.unwrap()
    };
    assert!(fleet.log.refused() >= 1, "the log refused what rested on former owners");
    assert_eq!(fleet.log.points(), 2);
    fleet.check(&clone, &disk).await;
    fleet.whole().await;
    // ◆ The new owner knows every id of the point.
    let again = fleet.back_up(3, &disk, None).await.unwrap();
    assert_eq!(again.counts.chunks_new, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn inserts_at_an_owner_that_lost_its_slots_unheard_count_for_nothing() {
    let fleet = Fleet::new(2).await;
    let disk = fleet.disk("a.img", 16, 1);
    // In the log half of worker 2's are worker 1's. Neither worker 2, who takes what is inserted, nor who inserts has heard of it.
    fleet.deal(&[1, 1, 1, 2]);
    let telling = async {
        let pace = Wait::begin();
        while fleet.log.refused() == 0 && fleet.log.points() == 0 {
            pace.tick("the fleet goes on").await;
        }
        fleet.publish();
    };
    let (first, ()) = tokio::join!(fleet.back_up(1, &disk, None), telling);
    // ◆ All was new, so the commit stands on nothing but inserts.
    assert!(
        fleet.log.refused() >= 1,
        "a commit that stands on a former owner's insert"
    );
    assert_eq!(fleet.log.points(), 1, "it asked again");
    fleet.check(&first.unwrap(), &disk).await;
    fleet.whole().await;
    let again = fleet.back_up(2, &disk, None).await.unwrap();
    assert_eq!(again.counts.chunks_new, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_answers_only_under_the_grant_that_is_named() {
    let fleet = Fleet::new(1).await;
    let disk = fleet.disk("a.img", 8, 1);
    fleet.back_up(1, &disk, None).await.unwrap();
    let member = &fleet.members[&1];
    let session = IndexSession {
        cluster: CLUSTER,
        session: SessionId(1000),
        start_epoch: 0,
    };
    let id = ChunkId([9; 32]);
    let ask = |epoch| {
        member
            .owner
            .lookup(fleet.vault.id, session, vec![GrantedChunkId { id, epoch }], 0)
    };
    assert_eq!(ask(1).await.unwrap(), [Some(LookupResult::New)]);
    assert_eq!(ask(2).await.unwrap(), [None]);
    fleet.regrant(1, true);
    fleet.publish();
    // The same worker, the same process: the former grant is over all the same.
    let wait = Wait::within(std::time::Duration::from_secs(10));
    while ask(1).await.unwrap() != [None] {
        wait.tick("held").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_that_was_over_when_the_map_was_read_is_refused() {
    let fleet = Fleet::new(1).await;
    let disk = fleet.disk("a.img", 8, 1);
    let first = fleet.back_up(1, &disk, None).await.unwrap();
    fleet.regrant(1, true);
    fleet.publish();
    fleet.whole().await;
    let over = first.manifest.writer.session;
    let session = IndexSession {
        cluster: CLUSTER,
        session: over,
        start_epoch: 0,
    };
    let pack = PackId {
        writer: first.manifest.writer,
        seq: 99,
    };
    let at = Location {
        pack,
        frame_offset: 0,
        frame_length: 1,
        place: 0,
    };
    let owner = &fleet.members[&1].owner;
    let asked = GrantedChunkId {
        id: ChunkId([9; 32]),
        epoch: 3,
    };
    let wait = Wait::within(Duration::from_secs(10));
    while !matches!(
        owner.insert(fleet.vault.id, session, vec![(asked, at)], 0).await,
        Err(PeerError::Fenced(_))
    ) {
        wait.tick("the session is refused").await;
    }
    assert!(matches!(
        owner.lookup(fleet.vault.id, session, vec![asked], 0).await,
        Err(PeerError::Fenced(_))
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_inserts_only_what_lies_in_its_own_packs() {
    let fleet = Fleet::new(1).await;
    let session = IndexSession {
        cluster: CLUSTER,
        session: SessionId(1000),
        start_epoch: 0,
    };
    let at = |session| Location {
        pack: PackId {
            writer: Writer {
                cluster: CLUSTER,
                session: SessionId(session),
                part: PartId(1),
            },
            seq: 0,
        },
        frame_offset: 0,
        frame_length: 1,
        place: 0,
    };
    let asked = GrantedChunkId {
        id: ChunkId([9; 32]),
        epoch: 1,
    };
    let owner = &fleet.members[&1].owner;
    let other = owner.insert(fleet.vault.id, session, vec![(asked, at(999))], 0).await;
    assert!(matches!(other, Err(PeerError::Refused(_))), "{other:?}");
    let own = owner.insert(fleet.vault.id, session, vec![(asked, at(1000))], 0).await;
    assert_eq!(own.unwrap(), [ChangeOutcome::Taken]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn owners_answer_only_with_packs_that_the_newest_list_calls_good() {
    for is_told in [false, true] {
        let fleet = Fleet::new(2).await;
        let disk = fleet.disk("a.img", 16, 1);
        let first = fleet.back_up(1, &disk, None).await.unwrap();
        fleet.strike_all().await;
        if is_told {
            fleet.tell_of_vaults();
            fleet.goes_by_list().await;
        }
        // ◆ An owner that has not read the list does not answer, because it may not know what was struck.
        let second = fleet.back_up(2, &disk, None).await.unwrap();
        assert_eq!(second.counts.chunks_new, first.counts.chunks_new, "told: {is_told}");
        fleet.tell_of_vaults();
        fleet.goes_by_list().await;
        let third = fleet.back_up(1, &disk, None).await.unwrap();
        assert_eq!(third.counts.chunks_new, 0, "told: {is_told}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_opens_a_vault_again_only_when_its_stores_have_changed() {
    let fleet = Fleet::new(1).await;
    for replacement in [None, Some("memory:new"), Some("memory:new")] {
        fleet.urls.lock().unwrap().replacement = replacement.map(String::from);
        fleet.strike_all().await;
        fleet.tell_of_vaults();
        fleet.goes_by_list().await;
    }
    assert_eq!(fleet.urls.lock().unwrap().opened, ["memory:", "memory:new"]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_worker_that_is_started_again_keeps_its_entries_and_reads_nothing() {
    let mut fleet = Fleet::new(2).await;
    let disk = fleet.disk("a.img", 24, 1);
    fleet.back_up(1, &disk, None).await.unwrap();
    let life = fleet.life(2);
    fleet.stop(2).await;
    fleet.start(2);
    assert_eq!(fleet.kept_life(2), Some(life), "it says who it was");
    let before = fleet.store.reads();
    fleet.regrant(2, true);
    fleet.publish();
    fleet.whole().await;
    assert_eq!(fleet.store.reads(), before);
    assert_eq!(fleet.log.renewals(), 0);
    let again = fleet.back_up(1, &disk, None).await.unwrap();
    assert_eq!(again.counts.chunks_new, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_index_that_is_damaged_while_it_is_used_answers_nothing_before_its_slots_are_granted_again() {
    let fleet = Fleet::new(2).await;
    let disk = fleet.disk("a.img", 16, 1);
    fleet.back_up(1, &disk, None).await.unwrap();
    let session = IndexSession {
        cluster: CLUSTER,
        session: SessionId(1000),
        start_epoch: 0,
    };
    let ids = fleet.ids(2).await;
    let routed = fleet.routed(1);
    let are_known = |answers: Vec<LookupResult>| answers.iter().all(|answer| matches!(answer, LookupResult::Known(_)));
    assert!(are_known(routed.lookup(session, &ids).await.unwrap()));

    let owner = &fleet.members[&2].owner;
    owner.vault(fleet.vault.id).unwrap().note(&IndexError::Malformed);
    let wait = Wait::within(MINUTE);
    while fleet.log.renewals() == 0 {
        wait.tick("renewed").await;
    }
    // ◆ Nobody was told of the new grants. Under the former ones nobody is answered from what is there now.
    let asked = GrantedChunkId { id: ids[0], epoch: 1 };
    let answers = owner.lookup(fleet.vault.id, session, vec![asked], 0).await.unwrap();
    assert_eq!(answers, [None]);
    fleet.whole().await;
    assert!(!routed.moved().is_empty(), "who was answered asks again");
    routed.ask_again(&routed.moved());
    assert!(
        are_known(routed.lookup(session, &ids).await.unwrap()),
        "found in the store"
    );
    assert_eq!(fleet.log.renewals(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_restarted_worker_does_not_have_any_more_has_no_lineage() {
    // An index that is doubted, and one that is gone.
    for is_gone in [false, true] {
        let mut fleet = Fleet::new(2).await;
        let disk = fleet.disk("a.img", 8, 1);
        fleet.back_up(1, &disk, None).await.unwrap();
        fleet.stop(2).await;
        let index = fleet.folder_of(2).join(fleet.vault.id.to_string());
        if is_gone {
            std::fs::remove_dir_all(index).unwrap();
        } else {
            std::fs::write(index.with_extension("doubtful"), "").unwrap();
        }
        fleet.start(2);
        // The log goes by the life that the worker names, and knows of no database.
        fleet.regrant(2, true);
        assert_eq!(fleet.log.since(2), 1);
        fleet.publish();
        fleet.whole().await;
        assert_eq!(fleet.log.renewals(), 1, "gone: {is_gone}");
        assert!(fleet.log.since(2) > 1);
        let again = fleet.back_up(1, &disk, None).await.unwrap();
        assert_eq!(again.counts.chunks_new, 0);
    }
}

/// Its process is there again before the log has granted it anything.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_that_restarts_answers_nothing_under_the_epoch_of_its_former_life() {
    let mut fleet = Fleet::new(2).await;
    let disk = fleet.disk("a.img", 16, 1);
    fleet.back_up(1, &disk, None).await.unwrap();
    let session = IndexSession {
        cluster: CLUSTER,
        session: SessionId(1000),
        start_epoch: 0,
    };
    let ids = fleet.ids(2).await;
    let routed = fleet.routed(1);
    let are_known = |answers: Vec<LookupResult>| answers.iter().all(|answer| matches!(answer, LookupResult::Known(_)));
    assert!(are_known(routed.lookup(session, &ids).await.unwrap()));

    fleet.stop(2).await;
    fleet.start(2);
    fleet.publish();
    fleet.hears(2).await;
    let asked = GrantedChunkId { id: ids[0], epoch: 1 };
    let owner = &fleet.members[&2].owner;
    let answers = owner.lookup(fleet.vault.id, session, vec![asked], 0).await.unwrap();
    assert_eq!(answers, [None]);

    let before = fleet.store.reads();
    fleet.regrant(2, true);
    fleet.publish();
    fleet.whole().await;
    assert_eq!(fleet.ids(2).await, ids, "what was acknowledged is there");
    assert_eq!(fleet.store.reads(), before, "and nothing was read for it");
    // ◆ What the former life answered has to be asked for again.
    assert!(!routed.moved().is_empty() && routed.index_use().is_none());
    routed.ask_again(&routed.moved());
    assert!(are_known(routed.lookup(session, &ids).await.unwrap()));
    assert!(routed.index_use().is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_older_copy_of_a_database_is_made_anew_from_the_store() {
    let mut fleet = Fleet::new(2).await;
    let disk = fleet.disk("a.img", 24, 1);
    fleet.stop(2).await;
    let copy = tempfile::tempdir().unwrap();
    fleet.copy_out(2, copy.path());
    fleet.start(2);
    fleet.regrant(2, true);
    fleet.publish();
    fleet.whole().await;
    fleet.back_up(1, &disk, None).await.unwrap();
    fleet.stop(2).await;
    // The databases of before the backup, with what the worker says of itself now.
    fleet.copy_in(2, copy.path());
    fleet.start(2);
    fleet.regrant(2, true);
    fleet.publish();
    fleet.whole().await;
    let again = fleet.back_up(1, &disk, None).await.unwrap();
    assert_eq!(
        again.counts.chunks_new, 0,
        "what the copy lacked was found in the store"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slots_that_come_back_to_a_worker_after_another_had_them_start_afresh() {
    let fleet = Fleet::new(2).await;
    let disk = fleet.disk("a.img", 16, 1);
    let other = fleet.disk("b.img", 16, 2);
    fleet.back_up(1, &disk, None).await.unwrap();
    fleet.deal(&[1]);
    fleet.publish();
    fleet.whole().await;
    fleet.back_up(1, &other, None).await.unwrap();
    fleet.deal(&[1, 2]);
    fleet.publish();
    fleet.whole().await;
    let again = fleet.back_up(2, &other, None).await.unwrap();
    assert_eq!(again.counts.chunks_new, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slots_are_made_within_the_limits_of_their_store_and_answer_meanwhile() {
    let fleet = Fleet::new(1).await;
    let disk = fleet.disk("a.img", 24, 1);
    fleet.back_up(1, &disk, None).await.unwrap();
    let before = fleet.limit.passed().download;
    fleet.limit.set(Rates {
        download: Some(0),
        ..Rates::NONE
    });
    fleet.regrant(1, false);
    fleet.publish();
    fleet.hears(1).await;
    let made = tokio::time::timeout(observation(Duration::from_millis(500)), fleet.whole()).await;
    assert!(made.is_err(), "nothing was let through");
    // What is not found yet is stored again, and no backup waits.
    let meanwhile = fleet.back_up(1, &disk, None).await.unwrap();
    assert!(meanwhile.counts.chunks_new > 0);
    fleet.limit.set(Rates::NONE);
    fleet.whole().await;
    assert!(fleet.limit.passed().download > before);
    let again = fleet.back_up(1, &disk, None).await.unwrap();
    assert_eq!(again.counts.chunks_new, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_wave_of_grants_lists_the_packs_once() {
    let fleet = Fleet::new(4).await;
    let disk = fleet.disk("a.img", 24, 1);
    fleet.back_up(1, &disk, None).await.unwrap();
    fleet.cut(4);
    let before = fleet.store.pack_lists();
    fleet.deal(&[1, 2, 3]);
    fleet.publish();
    fleet.whole().await;
    assert_eq!(
        fleet.store.pack_lists() - before,
        1,
        "one owner lists, the others ask it"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damage_is_known_to_every_session_wherever_it_was_noted() {
    let fleet = Fleet::new(3).await;
    let pack = PackId {
        writer: Writer {
            cluster: CLUSTER,
            session: SessionId(1),
            part: PartId(1),
        },
        seq: 4,
    };
    fleet.cut(3);
    fleet.routed(1).add_damage(pack, Some(96)).await.unwrap();
    fleet.mend(3);
    for worker in 1..=3 {
        assert_eq!(fleet.routed(worker).damage().await.unwrap(), [(pack, Some(96))]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_owner_that_was_never_told_of_damage_learns_it_from_the_log() {
    let mut fleet = Fleet::new(1).await;
    let disk = fleet.disk("a.img", 24, 1);
    let first = fleet.back_up(1, &disk, None).await.unwrap();
    fleet.know_all_damaged().await;
    // The only one who may have noted it is gone with its disk.
    fleet.start(2);
    fleet.stop(1).await;
    fleet.deal(&[2]);
    fleet.publish();
    fleet.whole().await;
    let again = fleet.back_up(2, &disk, None).await.unwrap();
    assert_eq!(
        again.counts.chunks_new, first.counts.chunks_new,
        "footers bring nothing back that is damaged"
    );
    fleet.check(&again, &disk).await;
    let third = fleet.back_up(2, &disk, None).await.unwrap();
    assert_eq!(third.counts.chunks_new, 0, "and it is stored once");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebuild_reports_a_truncated_pack_unless_the_log_knows_it() {
    for is_known in [false, true] {
        let mut fleet = Fleet::new(1).await;
        fleet.back_up(1, &fleet.disk("a.img", 24, 1), None).await.unwrap();
        fleet.truncate_packs().await;
        if is_known {
            fleet.know_all_damaged().await;
        }
        fleet.start(2);
        fleet.stop(1).await;
        fleet.deal(&[2]);
        fleet.publish();
        fleet.whole().await;
        assert_eq!(fleet.urls.lock().unwrap().suspected.is_empty(), is_known);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lookups_of_a_backup_go_in_few_messages() {
    let fleet = Fleet::new(2).await;
    let disk = fleet.disk("a.img", 64, 1);
    let before = fleet.net.calls.load(Ordering::Relaxed);
    let first = fleet.back_up(1, &disk, None).await.unwrap();
    let calls = fleet.net.calls.load(Ordering::Relaxed) - before;
    // Sixteen segments ask for half of their ids elsewhere; each pack tells once.
    assert!(
        calls <= 16 + 2 * 3 + 4,
        "{calls} calls for {} lookups",
        first.counts.lookups
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_vault_that_is_claimed_later_loses_nothing_that_comes_while_it_is_opened() {
    let fleet = Fleet::without_vault(3);
    let disk = fleet.disk("a.img", 24, 1);
    let pace = Wait::begin();
    while fleet.members[&3].owner.version().await == 0 {
        pace.tick("the fleet goes on").await;
    }
    fleet.claim();
    // At once: what is not open anywhere takes nothing, and what is sent is sent again until it is.
    let first = fleet.back_up(1, &disk, None).await.unwrap();
    assert!(first.counts.chunks_new > 0);
    fleet.whole().await;
    let again = fleet.back_up(2, &disk, None).await.unwrap();
    assert_eq!(again.counts.chunks_new, 0);
    fleet.check(&again, &disk).await;
}

#[tokio::test]
async fn with_nobody_to_ask_nothing_moved() {
    let fleet = Fleet::new(1).await;
    let routed = fleet.routed(1);
    assert!(routed.moved().is_empty());
    let index_use = routed.index_use().unwrap();
    assert!(index_use.slots.is_empty() && index_use.missing.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_vault_is_closed_and_still_deduplicates_and_takes_new_slots() {
    let fleet = Fleet::new(2).await;
    let disk = fleet.disk("a.img", 8, 1);
    fleet.back_up(1, &disk, None).await.unwrap();
    let is_open = |worker: u64| {
        let owned = fleet.members[&worker].owner.vault(fleet.vault.id).unwrap();
        owned.index().rocks().is_open()
    };
    let wait = Wait::within(MINUTE);
    while is_open(1) || is_open(2) {
        wait.tick("both owners close the vault").await;
    }
    fleet.deal(&[1, 1, 1, 2]);
    fleet.publish();
    fleet.whole().await;
    assert_eq!(fleet.back_up(2, &disk, None).await.unwrap().counts.chunks_new, 0);
}
