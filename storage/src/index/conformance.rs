//! Conformance checks for every implementation of [`ChunkIndex`].
//!
//! Each check takes a new, empty index, and panics on a violation. Add a check here and to `suite`, and it runs for all implementations.

use std::sync::Arc;

use tresor_vocabulary::ids::SessionId;

use super::{ChunkIndex, IndexSession, LookupResult};
use crate::ids::{ChunkId, ClusterId, Location, PackId, PartId, Writer};

/// Generates one test per check. The closure returns a value to keep alive, and the index.
#[cfg(test)]
macro_rules! suite {
    ($fresh:expr) => {
        $crate::index::conformance::suite!($fresh;
            unknown_ids_are_new_and_inserted_ones_known
            the_first_location_wins
            a_lost_entry_is_new_until_another_location_is_inserted
            marking_another_location_lost_does_nothing
            answers_come_in_the_order_asked_also_for_repeated_ids
            ten_thousand_ids_are_answered_at_once
            one_insert_takes_ids_twice_and_keeps_the_first
            damage_is_noted_once_and_listed
            readers_are_not_sent_to_lost_entries
            one_of_many_concurrent_inserts_wins_for_all
            a_session_that_knows_a_list_is_answered_nothing_without_one
            a_session_of_another_cluster_is_refused
            empty_questions_have_empty_answers
        );
    };
    ($fresh:expr; $($check:ident)*) => {
        $(
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn $check() {
                let (_kept, index) = ($fresh)().await;
                $crate::index::conformance::$check(std::sync::Arc::new(index)).await;
            }
        )*
    };
}
#[cfg(test)]
pub(crate) use suite;

/// A session of the cluster that all checks use. `start_epoch` is the number of the newest pack list when it opened.
pub fn session(number: u64, start_epoch: u64) -> IndexSession {
    IndexSession {
        cluster: ClusterId(0xc1),
        session: SessionId(number),
        start_epoch,
    }
}

/// The `n`-th test id, which is a hash of `n`.
pub fn id(n: u64) -> ChunkId {
    ChunkId(*blake3::hash(&n.to_le_bytes()).as_bytes())
}

/// A location in the `seq`-th pack of the `part`-th writer.
pub fn location(part: u64, seq: u32) -> Location {
    let writer = Writer::new(ClusterId(0xc1), SessionId(1), PartId(part));
    Location {
        pack: PackId { writer, seq },
        frame_offset: 96 + seq,
        frame_length: 1000 + seq,
        place: seq % 128,
    }
}

async fn lookup(index: &dyn ChunkIndex, ids: &[ChunkId]) -> Vec<LookupResult> {
    index.lookup(session(1, 0), ids).await.expect("the index answers")
}

async fn insert(index: &dyn ChunkIndex, entries: &[(ChunkId, Location)]) {
    index
        .insert(session(1, 0), entries)
        .await
        .expect("the index takes entries");
}

async fn lose(index: &dyn ChunkIndex, entries: &[(ChunkId, Location)]) {
    index.mark_lost(entries).await.expect("the index takes marks");
}

async fn locate(index: &dyn ChunkIndex, ids: &[ChunkId]) -> Vec<Option<Location>> {
    index.locate(ids).await.expect("the index answers readers")
}

/// Checks that only an insert, not a lookup, makes an id known.
pub async fn unknown_ids_are_new_and_inserted_ones_known(index: Arc<dyn ChunkIndex>) {
    assert_eq!(
        lookup(&*index, &[id(1), id(2)]).await,
        [LookupResult::New, LookupResult::New]
    );
    assert_eq!(
        lookup(&*index, &[id(1)]).await,
        [LookupResult::New],
        "asking alone must not make an id known"
    );
    insert(&*index, &[(id(1), location(1, 4))]).await;
    assert_eq!(
        lookup(&*index, &[id(1), id(2)]).await,
        [LookupResult::Known(location(1, 4)), LookupResult::New]
    );
    assert_eq!(locate(&*index, &[id(1), id(2)]).await, [Some(location(1, 4)), None]);
    assert!(index.count().await.expect("the index counts") >= 1);
}

/// Checks that a second insert does not replace a good location.
pub async fn the_first_location_wins(index: Arc<dyn ChunkIndex>) {
    insert(&*index, &[(id(1), location(1, 1))]).await;
    insert(&*index, &[(id(1), location(2, 2)), (id(2), location(2, 2))]).await;
    assert_eq!(
        lookup(&*index, &[id(1), id(2)]).await,
        [LookupResult::Known(location(1, 1)), LookupResult::Known(location(2, 2))]
    );
}

/// Checks that only a different location replaces a lost entry.
pub async fn a_lost_entry_is_new_until_another_location_is_inserted(index: Arc<dyn ChunkIndex>) {
    insert(&*index, &[(id(1), location(1, 1))]).await;
    lose(&*index, &[(id(1), location(1, 1))]).await;
    assert_eq!(lookup(&*index, &[id(1)]).await, [LookupResult::New]);
    insert(&*index, &[(id(1), location(1, 1))]).await;
    assert_eq!(
        lookup(&*index, &[id(1)]).await,
        [LookupResult::New],
        "a repeated insert must not bring back what is lost"
    );
    insert(&*index, &[(id(1), location(1, 2))]).await;
    assert_eq!(lookup(&*index, &[id(1)]).await, [LookupResult::Known(location(1, 2))]);
    insert(&*index, &[(id(1), location(1, 3))]).await;
    assert_eq!(
        lookup(&*index, &[id(1)]).await,
        [LookupResult::Known(location(1, 2))],
        "the replacement is good and stays"
    );
}

/// Checks that `mark_lost` needs the exact location.
pub async fn marking_another_location_lost_does_nothing(index: Arc<dyn ChunkIndex>) {
    insert(&*index, &[(id(1), location(1, 1))]).await;
    let near = Location {
        place: location(1, 1).place + 1,
        ..location(1, 1)
    };
    lose(
        &*index,
        &[
            (id(1), location(1, 2)),
            (id(1), location(2, 1)),
            (id(1), near),
            (id(2), location(1, 1)),
        ],
    )
    .await;
    assert_eq!(
        lookup(&*index, &[id(1), id(2)]).await,
        [LookupResult::Known(location(1, 1)), LookupResult::New]
    );
}

/// Checks that results follow the order of the request.
pub async fn answers_come_in_the_order_asked_also_for_repeated_ids(index: Arc<dyn ChunkIndex>) {
    let entries: Vec<_> = (0..50).map(|n| (id(n), location(n % 3, n as u32))).collect();
    insert(&*index, &entries).await;
    // Descending, then ascending, and every third id is unknown.
    let asked: Vec<u64> = (0..50).rev().chain(0..50).flat_map(|n| [n, n, 1000 + n]).collect();
    let ids: Vec<ChunkId> = asked.iter().map(|n| id(*n)).collect();
    let expected = |n: &u64| (*n < 50).then(|| location(n % 3, *n as u32));
    let expected: Vec<_> = asked.iter().map(expected).collect();
    assert_eq!(locate(&*index, &ids).await, expected);
    let answers: Vec<_> = expected
        .into_iter()
        .map(|found| found.map_or(LookupResult::New, LookupResult::Known))
        .collect();
    assert_eq!(lookup(&*index, &ids).await, answers);
}

/// Checks a large batch lookup.
pub async fn ten_thousand_ids_are_answered_at_once(index: Arc<dyn ChunkIndex>) {
    let entries: Vec<_> = (0..10_000)
        .filter(|n| n % 2 == 0)
        .map(|n| (id(n), location(n % 7, n as u32)))
        .collect();
    insert(&*index, &entries).await;
    let ids: Vec<ChunkId> = (0..10_000).map(id).collect();
    let answers = lookup(&*index, &ids).await;
    assert_eq!(answers.len(), ids.len());
    for (n, answer) in (0..).zip(answers) {
        let expected = if n % 2 == 0 {
            LookupResult::Known(location(n % 7, n as u32))
        } else {
            LookupResult::New
        };
        assert_eq!(answer, expected, "id {n}");
    }
}

/// Checks duplicate ids within one insert.
pub async fn one_insert_takes_ids_twice_and_keeps_the_first(index: Arc<dyn ChunkIndex>) {
    insert(
        &*index,
        &[
            (id(1), location(1, 1)),
            (id(2), location(1, 2)),
            (id(1), location(1, 3)),
        ],
    )
    .await;
    assert_eq!(
        locate(&*index, &[id(1), id(2)]).await,
        [Some(location(1, 1)), Some(location(1, 2))]
    );
    lose(&*index, &[(id(1), location(1, 1))]).await;
    insert(
        &*index,
        &[
            (id(1), location(1, 1)),
            (id(1), location(1, 4)),
            (id(1), location(1, 5)),
        ],
    )
    .await;
    assert_eq!(locate(&*index, &[id(1)]).await, [Some(location(1, 4))]);
}

/// Checks that damage records are deduplicated.
pub async fn damage_is_noted_once_and_listed(index: Arc<dyn ChunkIndex>) {
    assert_eq!(index.damage().await.expect("the index lists damage"), []);
    let (one, two) = (
        location(1, 1).pack,
        PackId {
            seq: u32::MAX,
            ..location(u64::MAX, 1).pack
        },
    );
    for (pack, offset) in [
        (one, Some(96)),
        (two, None),
        (one, Some(96)),
        (one, None),
        (two, Some(u32::MAX)),
    ] {
        index.add_damage(pack, offset).await.expect("the index notes damage");
    }
    let mut damage = index.damage().await.expect("the index lists damage");
    damage.sort_unstable();
    assert_eq!(
        damage,
        [(one, None), (one, Some(96)), (two, None), (two, Some(u32::MAX))]
    );
}

/// Checks that `locate` omits lost entries.
pub async fn readers_are_not_sent_to_lost_entries(index: Arc<dyn ChunkIndex>) {
    insert(&*index, &[(id(1), location(1, 1)), (id(2), location(1, 2))]).await;
    lose(&*index, &[(id(1), location(1, 1))]).await;
    assert_eq!(locate(&*index, &[id(1), id(2)]).await, [None, Some(location(1, 2))]);
}

/// Checks that concurrent sessions all see the same location.
pub async fn one_of_many_concurrent_inserts_wins_for_all(index: Arc<dyn ChunkIndex>) {
    const TASKS: u64 = 16;
    const IDS: u64 = 40;
    let ids: Vec<ChunkId> = (0..IDS).map(id).collect();
    let insert_then_look = |task: u64| {
        let (index, ids) = (index.clone(), ids.clone());
        async move {
            let entries: Vec<_> = ids.iter().map(|id| (*id, location(task, task as u32))).collect();
            // Lookups run concurrently with inserts, and see each insert atomically.
            let session = session(task, 0);
            index.lookup(session, &ids).await.expect("the index answers");
            index.insert(session, &entries).await.expect("the index takes entries");
            index.lookup(session, &ids).await.expect("the index answers")
        }
    };
    let tasks: Vec<_> = (0..TASKS).map(|task| tokio::spawn(insert_then_look(task))).collect();
    let settled = {
        let mut seen = Vec::new();
        for task in tasks {
            seen.push(task.await.expect("no task panics"));
        }
        let last = lookup(&*index, &ids).await;
        assert!(last.iter().all(|answer| matches!(answer, LookupResult::Known(_))));
        for answers in &seen {
            assert_eq!(*answers, last, "two sessions were told different places");
        }
        last
    };
    insert(&*index, &[(id(0), location(99, 99))]).await;
    assert_eq!(lookup(&*index, &ids).await, settled);
}

/// Checks that an index without a pack list answers `New` to a session that knows one.
pub async fn a_session_that_knows_a_list_is_answered_nothing_without_one(index: Arc<dyn ChunkIndex>) {
    insert(&*index, &[(id(1), location(1, 1))]).await;
    let later = session(2, 7);
    let answers = index.lookup(later, &[id(1)]).await.expect("the index answers");
    assert_eq!(answers, [LookupResult::New], "a list may have struck the pack");
    assert_eq!(locate(&*index, &[id(1)]).await, [Some(location(1, 1))]);
    index
        .insert(later, &[(id(1), location(1, 2))])
        .await
        .expect("the index takes entries");
    assert_eq!(lookup(&*index, &[id(1)]).await, [LookupResult::Known(location(1, 2))]);
}

/// Checks that lookups and inserts of another cluster fail with `Foreign`.
pub async fn a_session_of_another_cluster_is_refused(index: Arc<dyn ChunkIndex>) {
    insert(&*index, &[(id(1), location(1, 1))]).await;
    let stranger = IndexSession {
        cluster: ClusterId(0xdead),
        ..session(1, 0)
    };
    let refused = index.lookup(stranger, &[id(1)]).await;
    assert!(matches!(refused, Err(super::IndexError::Foreign(..))), "{refused:?}");
    let refused = index.insert(stranger, &[(id(2), location(1, 1))]).await;
    assert!(matches!(refused, Err(super::IndexError::Foreign(..))), "{refused:?}");
    assert_eq!(locate(&*index, &[id(2)]).await, [None]);
}

/// Checks empty batches.
pub async fn empty_questions_have_empty_answers(index: Arc<dyn ChunkIndex>) {
    assert_eq!(lookup(&*index, &[]).await, []);
    assert_eq!(locate(&*index, &[]).await, []);
    insert(&*index, &[]).await;
    lose(&*index, &[]).await;
    assert_eq!(index.count().await.expect("the index counts"), 0);
}
