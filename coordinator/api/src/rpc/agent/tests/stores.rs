//! Workers of vaults with several stores: what they are told, and what their words come to.

use super::*;
use tresor_coordinator_state::command::{StoreSpec, StoreTask};
use tresor_coordinator_state::stores::Store;
use tresor_coordinator_state::work::{BackupJob, StoreJob};
use tresor_vocabulary::level::Level;

impl Story {
    /// Asks for work as a worker that knows vaults with several stores.
    async fn next_knowing(&self, worker: WorkerId) -> Option<v1::Lease> {
        let request = v1::NextLeaseRequest {
            life: LIFE.to_vec().into(),
            free: 1,
            lists: true,
            copies: true,
            ..Default::default()
        };
        let answer = Agent::next_lease(&self.service, self.by(worker, request)).await;
        answer.unwrap().into_inner().lease
    }

    fn adds_store(&mut self) {
        let spec = StoreSpec {
            url: String::from("s3://eu-2/main"),
            region: String::from("eu-2"),
            follows: true,
            replaces: None,
        };
        self.node.makes(Command::AddStore { vault: MAIN, spec });
    }

    async fn copy_lease(&mut self) -> v1::Lease {
        let task = StoreTask::Copy;
        self.enqueue(Work::Store(StoreJob { store: 1, task }));
        self.next_knowing(self.w1).await.unwrap()
    }

    /// A copy job has compared the store, and ends.
    async fn compares(&mut self) {
        let lease = self.copy_lease().await;
        let done = lease.session - 1;
        let request = v1::CompleteRequest {
            id: lease.id,
            session: lease.session,
            outcome: Some(Outcome::Copied(v1::Copied {
                done,
                whole: done,
                compared: true,
                ..v1::Copied::default()
            })),
            ..Default::default()
        };
        self.complete(self.w1, request).await.unwrap();
    }

    /// A backup that is in these stores.
    async fn backs_up_to(&mut self, id: u8, whole_in: &[u32]) -> v1::Lease {
        let item = tresor_coordinator_state::testing::item_id("web", MAIN);
        self.enqueue(Work::Backup(BackupJob { item, keep_until: None }));
        let lease = self.next_knowing(self.w1).await.unwrap();
        let request = v1::CompleteRequest {
            placed: Some(v1::Placed {
                whole_in: whole_in.to_vec(),
                parts: vec![v1::PartPut {
                    part: 9,
                    packs: 2,
                    segments: 1,
                }],
                relies: vec![v1::PackRun {
                    first: Some(v1::PackName::default()),
                    count: 3,
                }],
            }),
            ..made(&lease, id)
        };
        self.complete(self.w1, request).await.unwrap();
        lease
    }

    async fn owed(&self, lease: &v1::Lease, after: u64) -> Vec<v1::OwedRow> {
        let request = v1::OwedRequest { id: lease.id, after };
        let pieces = all(Agent::owed(&self.service, self.by(self.w1, request)).await).await;
        pieces.into_iter().flat_map(|piece| piece.rows).collect()
    }

    fn store(&self) -> Store {
        let look = |state: &State| state.stores().get(&MAIN).unwrap().stores[&1].clone();
        self.node.read(look)
    }
}

#[tokio::test]
async fn whoever_knows_one_store_gets_nothing_to_do_any_more() {
    let mut story = Story::with_vault().await;
    story.adds_store();
    story.enqueue(Work::Catalogue);
    assert_eq!(story.next(story.w1).await.unwrap(), None);
    let lease = story.next_knowing(story.w1).await.unwrap();
    let stores = lease.vault.unwrap().stores;
    let told = stores
        .iter()
        .map(|store| (store.number, store.direct, store.standing.as_str()));
    assert_eq!(told.collect::<Vec<_>>(), [(0, true, "counts"), (1, false, "new")]);
}

#[tokio::test]
async fn a_copy_job_hears_what_its_store_lacks_and_says_how_far_it_is() {
    let mut story = Story::with_vault().await;
    story.point("web", 1).await;
    story.adds_store();
    story.compares().await;
    let backup = story.backs_up_to(2, &[0]).await;
    let vault = backup.vault.unwrap();
    assert!(vault.stores.iter().all(|store| store.has_parent));
    let next = story.backs_up_to(3, &[0]).await;
    let parents = next.vault.unwrap().stores;
    assert_eq!((parents[0].has_parent, parents[1].has_parent), (true, false));
    assert_eq!(parents[0].last.unwrap().session, backup.session);

    let lease = story.copy_lease().await;
    let Some(WorkMessage::Store(work)) = &lease.work else {
        panic!("{lease:?}");
    };
    assert_eq!((work.store, work.task.as_str(), work.keeps), (1, "copy", false));
    let rows = story.owed(&lease, 0).await;
    let points: Vec<u8> = rows.iter().map(|row| row.points[0].point[0]).collect();
    assert_eq!((points, rows[0].session), (vec![2, 3], backup.session));
    let placed = rows[0].placed.as_ref().unwrap();
    assert_eq!((placed.parts[0].packs, placed.relies[0].count), (2, 3));
    let first = rows[0].index;
    assert_eq!(story.owed(&lease, first).await.len(), 1);

    let request = v1::ReportCopiedRequest {
        id: lease.id,
        copied: Some(v1::Copied {
            done: first,
            whole: first,
            ..v1::Copied::default()
        }),
    };
    Agent::report_copied(&story.service, story.by(story.w1, request))
        .await
        .unwrap();
    assert_eq!(story.store().level, first);
    assert_eq!(story.owed(&lease, 0).await.len(), 1);
}

#[tokio::test]
async fn a_copy_job_is_told_to_end_once_the_log_has_dropped_its_backlog() {
    let doubt = Command::DoubtStore {
        vault: MAIN,
        store: 1,
        why: String::from("it was rolled back"),
        damage: tresor_proto::damage::Damage::default(),
    };
    let drain = Command::SetStore {
        vault: MAIN,
        store: 1,
        change: tresor_coordinator_state::command::StoreChange::Drained(true),
    };
    for command in [doubt, drain] {
        let mut story = Story::with_vault().await;
        story.point("web", 1).await;
        story.adds_store();
        story.compares().await;
        story.backs_up_to(2, &[0]).await;
        let lease = story.copy_lease().await;
        story.node.does(command);
        story.backs_up_to(3, &[0]).await;
        let rows = story.owed(&lease, 0).await;
        let rows: Vec<_> = rows.iter().map(|row| (row.index, row.list, row.points.len())).collect();
        assert_eq!(rows, [(u64::MAX, true, 0)]);
    }
}

#[tokio::test]
async fn who_writes_to_the_last_of_several_stores_still_hears_of_it() {
    let mut story = Story::with_vault().await;
    story.adds_store();
    story.compares().await;
    story.node.does(Command::RemoveStore {
        vault: MAIN,
        store: 0,
        deletes: false,
        is_lost: false,
    });
    story.enqueue(Work::Catalogue);
    let lease = story.next_knowing(story.w1).await.unwrap();
    let stores = lease.vault.unwrap().stores;
    let told = stores.iter().map(|store| (store.number, store.direct));
    assert_eq!(
        told.collect::<Vec<_>>(),
        [(1, true)],
        "an index may name packs that the other one had"
    );
}

#[tokio::test]
async fn who_verifies_a_store_hears_only_of_points_that_it_has() {
    let mut story = Story::with_vault().await;
    let point = story.point("web", 1).await;
    story.adds_store();
    story.compares().await;
    story.backs_up_to(2, &[0]).await;
    let task = StoreTask::Test;
    story.enqueue(Work::Store(StoreJob { store: 1, task }));
    let lease = story.next_knowing(story.w1).await.unwrap();
    let request = v1::AgentPointsRequest {
        id: lease.id,
        ..Default::default()
    };
    let pieces = all(Agent::points(&story.service, story.by(story.w1, request)).await).await;
    let points: Vec<_> = pieces.into_iter().flat_map(|piece| piece.points).collect();
    assert!(points.len() == 1 && points[0].point == point.0.as_slice());
}

#[tokio::test]
async fn a_point_that_nobody_could_copy_is_missed_by_a_verify_and_no_test_needs_it() {
    let mut story = Story::with_vault().await;
    let point = story.point("web", 1).await;
    story.adds_store();
    story.compares().await;
    let lease = story.copy_lease().await;
    let copied = v1::Copied {
        harmed: vec![point.0.to_vec().into()],
        ..v1::Copied::default()
    };
    let request = v1::ReportCopiedRequest {
        id: lease.id,
        copied: Some(copied.clone()),
    };
    Agent::report_copied(&story.service, story.by(story.w1, request))
        .await
        .unwrap();
    let restores = |store| story.node.read(|state| state.restores(MAIN, store, point));
    assert_eq!((restores(0), restores(1)), (true, false));
    let request = v1::CompleteRequest {
        id: lease.id,
        session: lease.session,
        outcome: Some(Outcome::Copied(copied)),
        ..Default::default()
    };
    story.complete(story.w1, request).await.unwrap();

    for (task, count) in [(StoreTask::Verify(Level::Checks), 1), (StoreTask::Test, 0)] {
        story.enqueue(Work::Store(StoreJob { store: 1, task }));
        let lease = story.next_knowing(story.w1).await.unwrap();
        let request = v1::AgentPointsRequest {
            id: lease.id,
            ..Default::default()
        };
        let pieces = all(Agent::points(&story.service, story.by(story.w1, request)).await).await;
        let points = pieces.into_iter().flat_map(|piece| piece.points);
        assert_eq!(points.count(), count, "{task:?}");
    }
}

#[tokio::test]
async fn a_worker_that_misses_something_in_a_store_has_it_compared() {
    let mut story = Story::with_vault().await;
    story.adds_store();
    story.compares().await;
    let lease = story.copy_lease().await;
    let request = v1::DoubtStoreRequest {
        id: lease.id,
        store: 1,
        why: String::from("its newest pack is gone"),
        ..v1::DoubtStoreRequest::default()
    };
    Agent::doubt_store(&story.service, story.by(story.w1, request))
        .await
        .unwrap();
    assert!(story.store().is_in_doubt());
}

#[tokio::test]
async fn points_of_a_former_main_store_do_not_count_as_whole_in_the_present_one() {
    let mut story = Story::with_vault().await;
    story.adds_store();
    story.compares().await;
    let lease = story.copy_lease().await;
    story.node.does(Command::TurnStores {
        vault: MAIN,
        to: vec![1],
        waits: false,
    });
    let request = v1::AdoptPointsRequest {
        id: lease.id,
        points: vec![found(1)],
        ..Default::default()
    };
    let adopted = Agent::adopt_points(&story.service, story.by(story.w1, request)).await;
    assert_eq!(kind(adopted), "fenced");
    let known = story.node.read(|state| state.points().iter().count());
    assert_eq!(known, 0, "the next attempt brings them to the present one first");
}

#[tokio::test]
async fn a_point_that_is_given_up_is_named_to_each_store_until_its_manifest_is_gone_there() {
    let mut story = Story::with_vault().await;
    let point = story.point("web", 1).await;
    story.adds_store();
    story.compares().await;
    story.backs_up_to(2, &[0, 1]).await;
    let points = vec![point];
    story.node.does(Command::ForgetPoints { vault: MAIN, points });
    let lease = story.copy_lease().await;
    let given_up = async |story: &Story| {
        let request = v1::AgentPointsRequest {
            id: lease.id,
            given_up: true,
            ..Default::default()
        };
        let pieces = all(Agent::points(&story.service, story.by(story.w1, request)).await).await;
        let points = pieces.into_iter().flat_map(|piece| piece.points);
        points.filter(|point| point.given_up).count()
    };
    assert_eq!(given_up(&story).await, 1);
    let request = v1::AdoptPointsRequest {
        id: lease.id,
        deleted: vec![point.0.to_vec().into()],
        ..Default::default()
    };
    Agent::adopt_points(&story.service, story.by(story.w1, request))
        .await
        .unwrap();
    assert_eq!(given_up(&story).await, 0);
    let left = story.node.read(|state| state.given_up_in(MAIN));
    assert_eq!(left, 1, "the first store still shows it");
}

#[tokio::test]
async fn who_passes_objects_on_is_named_in_the_lease_and_hears_of_its_stores() {
    let mut story = Story::with_vault().await;
    story.adds_store();
    for (worker, reaches) in [(story.w1, "s3://eu-2/"), (story.w2, "file:///srv/")] {
        let request = v1::RegisterRequest {
            life: LIFE.to_vec().into(),
            permits: 2,
            stores: vec![reaches.to_owned()],
            serves: format!("{worker}:7422"),
            lists: true,
            copies: true,
            ..Default::default()
        };
        Agent::register(&story.service, story.by(worker, request))
            .await
            .unwrap();
    }
    let lease = story.copy_lease().await;
    let stores = lease.vault.unwrap().stores;
    let relays: Vec<Vec<u64>> = stores
        .iter()
        .map(|store| store.relays.iter().map(|relay| relay.worker).collect())
        .collect();
    assert_eq!(relays, [vec![story.w2.0], vec![]]);

    let request = v1::LeaseOfRequest {
        key_loans: true,
        life: LIFE.to_vec().into(),
        lease: lease.id,
        worker: story.w1.0,
        lists: true,
        copies: true,
    };
    let told = Agent::lease_of(&story.service, story.by(story.w2, request)).await;
    let told = told.unwrap().into_inner();
    assert!(told.work.is_none() && told.stores.len() == 2);
}

#[tokio::test]
async fn a_backup_hears_in_how_many_stores_its_point_has_to_be() {
    let mut story = Story::with_vault().await;
    story.point("web", 1).await;
    story.adds_store();
    story.compares().await;
    let (vault, change) = (MAIN, tresor_coordinator_state::command::StoreChange::Follows(false));
    story.node.does(Command::SetStore {
        vault,
        store: 1,
        change,
    });
    story.node.does(Command::SetLeast { vault, least: 2 });
    let backup = story.backs_up_to(2, &[0, 1]).await;
    story.enqueue(Work::Catalogue);
    let catalogue = story.next_knowing(story.w1).await.unwrap();
    let needed = [backup, catalogue].map(|lease| {
        let stores = lease.vault.unwrap().stores;
        stores.iter().filter(|store| store.needed).count()
    });
    assert_eq!(needed, [2, 0]);
}
