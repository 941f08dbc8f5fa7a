//! Workers that free space: what they are told, and who gets nothing any more.

use tresor_coordinator_leader::sweeps;
use tresor_coordinator_state::command::{StoreSpec, StoreTask, SweepKind, SweepPart, SweepSpec};
use tresor_coordinator_state::sweeps::Sweep;
use tresor_coordinator_state::testing::{item_id, serves};
use tresor_coordinator_state::work::{BackupJob, StoreJob, SweepJob};

use super::*;

impl Story {
    /// Asks for work as a worker that knows lists of packs.
    async fn next_part(&self, worker: WorkerId) -> Option<v1::Lease> {
        let request = v1::NextLeaseRequest {
            life: LIFE.to_vec().into(),
            free: 1,
            lists: true,
            ..Default::default()
        };
        let answer = Agent::next_lease(&self.service, self.by(worker, request)).await;
        answer.unwrap().into_inner().lease
    }

    /// Begins a cycle. One job does all marks.
    fn begins(&mut self) -> u64 {
        self.node.makes(Command::BeginSweep {
            vault: MAIN,
            spec: SweepSpec {
                marks: 1,
                ripe: 7,
                ..SweepSpec::default()
            },
        })
    }

    /// The lease of a part of a cycle.
    async fn part(&mut self, begin: u64, part: SweepPart) -> v1::Lease {
        self.enqueue(Work::Sweep(SweepJob { begin, part }));
        self.next_part(self.w1).await.unwrap()
    }

    async fn ends_part(&self, lease: &v1::Lease, swept: v1::Swept) {
        let request = v1::CompleteRequest {
            id: lease.id,
            session: lease.session,
            outcome: Some(Outcome::Swept(swept)),
            ..Default::default()
        };
        self.complete(self.w1, request).await.unwrap();
    }

    /// The points that a lease may read: each with whether it is given up, and when it was forgotten.
    async fn points_for(&self, lease: &v1::Lease, (number, parts): (u32, u32)) -> Vec<(u8, bool, u64)> {
        let request = v1::AgentPointsRequest {
            id: lease.id,
            number,
            parts,
            given_up: true,
            ..Default::default()
        };
        let pieces = all(Agent::points(&self.service, self.by(self.w1, request)).await).await;
        let points = pieces.into_iter().flat_map(|piece| piece.points);
        points
            .map(|point| (point.point[0], point.given_up, point.forgotten))
            .collect()
    }

    fn sweep(&self) -> Sweep {
        self.node.read(|state| state.sweeps().get(&MAIN).unwrap().clone())
    }
}

#[tokio::test]
async fn a_cycle_is_done_part_by_part_and_each_hears_what_others_have_put() {
    let mut story = Story::with_vault().await;
    let begin = story.begins();
    let names = story.part(begin, SweepPart::Names).await;
    let vault = names.vault.clone().unwrap();
    assert_eq!((vault.list, vault.lists_known, vault.cycle), (None, 0, begin));
    story.ends_part(&names, v1::Swept::default()).await;
    let mark = story.part(begin, SweepPart::Mark { number: 0 }).await;
    let Some(WorkMessage::Sweep(work)) = mark.work.clone() else {
        panic!("{mark:?}");
    };
    let paper = v1::PaperOf {
        part: String::from("names"),
        number: 0,
        begin,
        session: names.session,
    };
    assert_eq!((work.part.as_str(), work.parts, work.ripe), ("mark", 1, 7));
    assert_eq!(work.papers, [paper]);
    story.ends_part(&mark, v1::Swept::default()).await;
    let list = story.part(begin, SweepPart::List).await;
    let said = v1::ListSaid {
        stored: 100,
        needed: 60,
        ..Default::default()
    };
    let swept = v1::Swept {
        list: Some(said),
        freed: None,
    };
    story.ends_part(&list, swept).await;
    story.node.does(Command::CountList { vault: MAIN, begin });
    let delete = story.part(begin, SweepPart::Delete).await;
    let told = delete.vault.clone().unwrap().list.unwrap();
    assert_eq!((told.begin, told.session), (begin, list.session));
    assert_eq!((told.cluster, delete.start_epoch), (77, told.number));
    // The store says by which list it is deleted.
    let request = v1::CatalogueRequest { id: delete.id };
    let pieces = all(Agent::catalogue(&story.service, story.by(story.w1, request)).await).await;
    assert_eq!(pieces[0].list, Some(told));
}

#[tokio::test]
async fn an_old_worker_evicts_only_gone_packs_if_the_run_has_moved_data() {
    for (version, moved, ripe) in [("tresor 0.1.0", 1, 0), ("tresor 0.1.0", 0, 7), ("tresor 0.2.0", 1, 7)] {
        let mut story = Story::with_vault().await;
        let request = v1::RegisterRequest {
            life: LIFE.to_vec().into(),
            host: String::from("w1"),
            version: version.to_owned(),
            permits: 4,
            lists: true,
            ..Default::default()
        };
        Agent::register(&story.service, story.by(story.w1, request))
            .await
            .unwrap();
        let begin = story.begins();
        for part in [SweepPart::Names, SweepPart::Mark { number: 0 }, SweepPart::List] {
            let lease = story.part(begin, part).await;
            let list = (part == SweepPart::List).then(|| v1::ListSaid {
                moved,
                ..Default::default()
            });
            story.ends_part(&lease, v1::Swept { list, freed: None }).await;
        }
        story.node.does(Command::CountList { vault: MAIN, begin });
        let work = story.part(begin, SweepPart::Delete).await.work;
        assert!(
            matches!(&work, Some(WorkMessage::Sweep(work)) if work.ripe == ripe),
            "{version}, {moved}: {work:?}"
        );
    }
}

#[tokio::test]
async fn marks_are_shared_by_items_and_know_what_people_want_to_be_deleted() {
    let mut story = Story::with_vault().await;
    for (name, point) in [("web", 1), ("web", 2), ("db", 3), ("db", 4), ("mail", 5)] {
        story.point(name, point).await;
    }
    let forget = |point: u8| Command::ForgetPoints {
        vault: MAIN,
        points: vec![PointId([point; 16])],
    };
    story.node.does(forget(1));
    let newest = |story: &Story| story.node.read(|state| *state.forgotten().last().unwrap().0);
    let forgotten = newest(&story);
    let begin = story.begins();
    let names = story.part(begin, SweepPart::Names).await;
    story.node.does(forget(3));
    let later = newest(&story);
    let mut seen = story.points_for(&names, (0, 0)).await;
    seen.sort_unstable();
    let visible = |point| (point, false, 0);
    assert_eq!(
        seen,
        [
            (1, true, forgotten),
            visible(2),
            (3, true, later),
            visible(4),
            visible(5)
        ]
    );
    let mut shared = Vec::new();
    for number in 0..3 {
        shared.extend(story.points_for(&names, (number, 3)).await);
    }
    shared.sort_unstable();
    assert_eq!(shared, seen, "each item is in one share");

    story.ends_part(&names, v1::Swept::default()).await;
    for part in [SweepPart::Mark { number: 0 }, SweepPart::List] {
        let lease = story.part(begin, part).await;
        let list = (part == SweepPart::List).then(v1::ListSaid::default);
        story.ends_part(&lease, v1::Swept { list, freed: None }).await;
    }
    story.node.does(Command::CountList { vault: MAIN, begin });
    let delete = story.part(begin, SweepPart::Delete).await;
    let seen = story.points_for(&delete, (0, 0)).await;
    let given_up: Vec<u8> = seen
        .iter()
        .filter(|(_, given_up, _)| *given_up)
        .map(|(point, ..)| *point)
        .collect();
    assert_eq!(given_up, [1, 3], "the list decides which manifests stay");
    let request = v1::AdoptPointsRequest {
        id: delete.id,
        deleted: vec![vec![1; 16].into()],
        ..Default::default()
    };
    Agent::adopt_points(&story.service, story.by(story.w1, request))
        .await
        .unwrap();
    let left = story
        .node
        .read(|state| state.given_up().iter().map(|(id, _)| id.0[0]).collect::<Vec<_>>());
    assert_eq!(left, [3]);
}

#[tokio::test]
async fn a_copy_job_hears_of_no_list_that_does_not_count_yet() {
    let mut story = Story::with_vault().await;
    let begin = story.begins();
    for part in [SweepPart::Names, SweepPart::Mark { number: 0 }, SweepPart::List] {
        let lease = story.part(begin, part).await;
        let list = (part == SweepPart::List).then(v1::ListSaid::default);
        story.ends_part(&lease, v1::Swept { list, freed: None }).await;
    }
    let spec = StoreSpec {
        url: String::from("s3://eu-2/main"),
        region: String::from("eu-2"),
        follows: true,
        replaces: None,
    };
    story.node.makes(Command::AddStore { vault: MAIN, spec });
    let copy = Work::Store(StoreJob {
        store: 1,
        task: StoreTask::Copy,
    });
    let mut lists = Vec::new();
    for work in [Work::Catalogue, copy] {
        story.enqueue(work);
        let request = v1::NextLeaseRequest {
            life: LIFE.to_vec().into(),
            free: 1,
            lists: true,
            copies: true,
            ..Default::default()
        };
        let answer = Agent::next_lease(&story.service, story.by(story.w1, request)).await;
        let lease = answer.unwrap().into_inner().lease.unwrap();
        lists.push(lease.vault.unwrap().list);
    }
    assert!(lists[0].is_some() && lists[1].is_none(), "{lists:?}");
}

#[tokio::test]
async fn a_point_that_is_found_while_names_are_read_makes_the_cycle_void() {
    let mut story = Story::with_vault().await;
    let begin = story.begins();
    let names = story.part(begin, SweepPart::Names).await;
    let request = v1::AdoptPointsRequest {
        id: names.id,
        points: vec![found(8)],
        ..Default::default()
    };
    let adopted = Agent::adopt_points(&story.service, story.by(story.w1, request)).await;
    assert_eq!(adopted.unwrap().into_inner().adopted, 1);
    assert!(story.sweep().cycle.unwrap().is_void);
}

#[tokio::test]
async fn a_point_that_a_backup_is_about_to_make_counts_only_by_its_commit() {
    let mut story = Story::with_vault().await;
    let backup = story.backup("web").await;
    let begin = story.begins();
    let names = story.part(begin, SweepPart::Names).await;
    let finds = async |item: &str, point: u8| {
        let request = v1::AdoptPointsRequest {
            id: names.id,
            points: vec![v1::AdoptedPoint {
                point: vec![point; 16].into(),
                item: item_id(item, MAIN).0.to_vec().into(),
                session: backup.session,
                ..found(0)
            }],
            ..Default::default()
        };
        let adopted = Agent::adopt_points(&story.service, story.by(story.w1, request)).await;
        adopted.unwrap().into_inner().adopted
    };
    assert_eq!(finds("web", 8).await, 0);
    assert!(!story.sweep().cycle.unwrap().is_void);
    assert_eq!(finds("db", 9).await, 1, "a lost log gave this number, too");
    story.fail(story.w1, &backup, "cancelled").await.unwrap();
    assert_eq!(finds("web", 8).await, 1, "nobody else can make it a point any more");
    // Its worker has heard of the refusal, and deletes the manifest.
    let request = v1::AdoptPointsRequest {
        id: names.id,
        deleted: vec![vec![8; 16].into()],
        ..Default::default()
    };
    let dropped = Agent::adopt_points(&story.service, story.by(story.w1, request)).await;
    dropped.unwrap();
    let left = |point: u8| story.node.read(|state| state.points().contains(&PointId([point; 16])));
    assert!(!left(8) && left(9));
}

#[tokio::test]
async fn a_worker_that_knows_no_lists_gets_nothing_once_a_cycle_has_begun() {
    let mut story = Story::with_vault().await;
    story.next_part(story.w1).await;
    let item = story.node.protects("web", MAIN, None);
    story.begins();
    story.enqueue(Work::Backup(BackupJob { item, keep_until: None }));
    assert_eq!(story.next(story.w2).await.unwrap(), None);
    let lease = story.next_part(story.w1).await.unwrap();
    let helper = serves(&mut story.node, "helper");
    let request = v1::LeaseOfRequest {
        life: LIFE.to_vec().into(),
        lease: lease.id,
        worker: story.w1.0,
        ..Default::default()
    };
    let refused = Agent::lease_of(&story.service, story.by(helper, request)).await;
    let status = refused.unwrap_err();
    assert!(status.message().contains("an older version"), "{}", status.message());
}

#[tokio::test]
async fn the_leader_hears_how_full_stores_are() {
    let mut story = Story::with_vault().await;
    let urgent = |story: &Story| {
        let presence = story.service.services.presence();
        let now_ms = story.service.services.clock.monotonic_ms();
        let spec =
            |state: &State| sweeps::spec(state, &presence, MAIN, SweepKind::Now, (state.now(), now_ms)).is_urgent;
        story.node.read(spec)
    };
    let beat = |free| v1::BeatRequest {
        life: LIFE.to_vec().into(),
        rooms: [("file:///srv/main", free), ("file:///srv/other", 0)]
            .map(|(url, free)| v1::StoreRoom {
                url: url.to_owned(),
                free,
                total: 1000,
            })
            .to_vec(),
        ..Default::default()
    };
    for (free, is_full) in [(500, false), (5, true), (500, false)] {
        let request = story.by(story.w1, beat(free));
        Agent::beat(&story.service, request).await.unwrap();
        assert_eq!(urgent(&story), is_full, "{free}");
    }
    // A store that does not say how full it is refuses data some day.
    let lease = story.backup("web").await;
    story.fail(story.w1, &lease, "full").await.unwrap();
    assert!(urgent(&story));
}
