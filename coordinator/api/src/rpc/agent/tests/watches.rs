//! What a process that watches is told, and when; and who gets the keys of the vaults that slots are kept of.

use super::*;
use tresor_coordinator_node::node::testing::TestNode;
use tresor_coordinator_state::command::WorkerCapabilities;
use tresor_coordinator_state::limits::{LimitRates, LimitRule, LimitSubject};
use tresor_coordinator_state::testing::{registers, serves};
use tresor_coordinator_state::work::BackupJob;
use tresor_vocabulary::ids::MemberId;

/// How long a new map may take.
const SOON: Duration = Duration::from_secs(1);

type Updates = super::super::contents::MessageStream<v1::WatchUpdate>;

impl Story {
    async fn watch(&self, worker: WorkerId, life: [u8; 16]) -> Result<Updates, Status> {
        let request = v1::WatchRequest {
            life: life.to_vec().into(),
        };
        let answer = Agent::watch(&self.service, self.by(worker, request)).await;
        answer.map(Response::into_inner)
    }

    pub(super) async fn index_vaults(
        &self,
        worker: WorkerId,
        life: [u8; 16],
    ) -> Result<v1::IndexVaultsResponse, Status> {
        let request = v1::IndexVaultsRequest {
            life: life.to_vec().into(),
            helps_with: None,
        };
        let answer = Agent::index_vaults(&self.service, self.by(worker, request)).await;
        answer.map(Response::into_inner)
    }
}

pub(super) fn grants(node: &mut TestNode, worker: WorkerId, slots: std::ops::Range<u16>) -> u64 {
    let seen = node.read(|state| state.marks().slot_map);
    let grants = slots.map(|slot| (slot, worker)).collect();
    node.makes(Command::GrantSlots { seen, grants })
}

async fn soon(updates: &mut Updates) -> v1::WatchUpdate {
    tokio::time::timeout(SOON, updates.next())
        .await
        .expect("it comes within a second")
        .unwrap()
        .unwrap()
}

async fn ends(updates: &mut Updates) -> Status {
    let status = tokio::time::timeout(SOON, updates.next())
        .await
        .expect("it ends within a second");
    let status = status.unwrap().unwrap_err();
    assert!(updates.next().await.is_none());
    status
}

#[tokio::test(start_paused = true)]
async fn a_watch_tells_all_first_and_then_what_changed_within_a_second() {
    let mut story = Story::begin();
    let s1 = serves(&mut story.node, "s1");
    let mut updates = story.watch(story.w1, LIFE).await.unwrap();
    let first = soon(&mut updates).await;
    let map = first.slots.unwrap();
    assert_eq!((map.version, map.runs.len(), first.vaults), (0, 0, 0));
    assert_eq!(map.applied, story.node.read(|state| state.marks().applied));

    let granted = grants(&mut story.node, s1, 0..4096);
    let map = soon(&mut updates).await.slots.unwrap();
    assert_eq!(
        (map.version, map.runs.len(), map.owners[0].serves.as_str()),
        (granted, 1, "s1:7430")
    );
    assert!(map.applied >= granted);

    story.adds_vault(MAIN, "main", VaultOrigin::Make);
    let update = soon(&mut updates).await;
    assert!(update.slots.is_none() && update.vaults > granted);

    let removed = first.removed.unwrap();
    assert!(removed.workers.is_empty() && update.removed.is_none());
    story.node.does(Command::RemoveWorker { worker: s1 });
    let update = soon(&mut updates).await;
    assert_eq!(
        update.removed.unwrap().workers,
        [s1.0],
        "others refuse its certificate too"
    );
    assert!(update.slots.unwrap().runs.is_empty(), "what it had is nobody's");
}

#[tokio::test(start_paused = true)]
async fn sessions_that_open_are_told_with_the_next_map_and_not_by_themselves() {
    let mut story = Story::with_vault().await;
    let s1 = serves(&mut story.node, "s1");
    let mut updates = story.watch(s1, LIFE).await.unwrap();
    assert_eq!(soon(&mut updates).await.slots.unwrap().open_sessions, Vec::<u64>::new());
    let one = story.backup("web").await;
    let other = story.backup("db").await;
    tokio::time::timeout(SOON, updates.next())
        .await
        .expect_err("nothing is told of a session alone");
    let granted = grants(&mut story.node, s1, 0..1);
    let map = soon(&mut updates).await.slots.unwrap();
    assert_eq!(
        (map.version, map.open_sessions),
        (granted, vec![one.session, other.session])
    );
}

#[tokio::test(start_paused = true)]
async fn two_that_watch_are_told_the_same() {
    let mut story = Story::begin();
    let s1 = serves(&mut story.node, "s1");
    grants(&mut story.node, s1, 0..7);
    let mut a = story.watch(story.w1, LIFE).await.unwrap();
    let mut b = story.watch(s1, LIFE).await.unwrap();
    assert_eq!(soon(&mut a).await, soon(&mut b).await);
    grants(&mut story.node, s1, 3..5);
    assert_eq!(soon(&mut a).await, soon(&mut b).await);
}

#[tokio::test(start_paused = true)]
async fn a_watch_is_for_the_last_life_of_a_worker_and_ends_with_it() {
    let mut story = Story::begin();
    let s1 = serves(&mut story.node, "s1");
    assert_eq!(kind(story.watch(s1, [9; 16]).await.map(|_| ())), "fenced");
    let mut updates = story.watch(s1, LIFE).await.unwrap();
    soon(&mut updates).await;
    registers(&mut story.node, s1, "s1", [9; 16], None);
    assert_eq!(info(&ends(&mut updates).await).kind, "fenced");
    let mut updates = story.watch(s1, [9; 16]).await.unwrap();
    soon(&mut updates).await;
    story.node.does(Command::RemoveWorker { worker: s1 });
    assert_eq!(info(&ends(&mut updates).await).kind, "missing");
}

#[tokio::test(start_paused = true)]
async fn every_coordinator_tells_it_and_it_ends_when_that_one_stops() {
    let story = Story::begin();
    story.node.set_leader(MemberId(2));
    let mut updates = story.watch(story.w1, LIFE).await.unwrap();
    soon(&mut updates).await;
    story.stopping.cancel();
    assert_eq!(info(&ends(&mut updates).await).kind, "retry");
}

#[tokio::test(start_paused = true)]
async fn a_coordinator_whose_disk_hangs_ends_its_watches_and_refuses_new_ones_at_once() {
    let story = Story::begin();
    let mut updates = story.watch(story.w1, LIFE).await.unwrap();
    soon(&mut updates).await;
    story.node.hang();
    let ended = tokio::time::timeout(Duration::from_secs(12), updates.next()).await;
    assert_eq!(info(&ended.unwrap().unwrap().unwrap_err()).kind, "retry");

    let begun = tokio::time::Instant::now();
    assert!(story.watch(story.w1, LIFE).await.is_err());
    assert_eq!(begun.elapsed(), Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_coordinator_that_knows_of_no_leader_is_not_believed_for_long() {
    let mut story = Story::begin();
    story.service.watches.leaderless = Duration::from_millis(1500);
    let mut updates = story.watch(story.w1, LIFE).await.unwrap();
    soon(&mut updates).await;
    story.node.forget_leader();
    let begun = tokio::time::Instant::now();
    let status = updates.next().await.unwrap().unwrap_err();
    assert_eq!(info(&status).kind, "retry");
    let took = begun.elapsed();
    assert!(took >= Duration::from_millis(1500), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn keys_of_claimed_vaults_go_to_who_serves_and_that_is_noted_once_for_a_life() {
    let mut story = Story::with_vault().await;
    let s1 = serves(&mut story.node, "s1");
    // Not claimed yet.
    story.adds_vault(VaultId([0x22; 16]), "other", VaultOrigin::Make);
    let none = story.index_vaults(s1, LIFE).await.unwrap();
    assert_eq!(none, v1::IndexVaultsResponse::default(), "it has no slot yet");
    grants(&mut story.node, s1, 0..4096);
    for _ in 0..2 {
        let vaults = story.index_vaults(s1, LIFE).await.unwrap().vaults;
        let names: Vec<_> = vaults
            .iter()
            .map(|vault| (vault.name.as_str(), vault.claim, vault.cluster))
            .collect();
        assert_eq!(names, [("main", 3, 77)]);
        assert_eq!(
            (vaults[0].key.as_ref(), vaults[0].header.as_ref()),
            (&SECRET[..], &[3; 32][..])
        );
    }
    let noted = |story: &Story| {
        let entries = story
            .node
            .read(|state| state.audit().values().cloned().collect::<Vec<_>>());
        entries
            .iter()
            .filter(|entry| entry.object.starts_with("index keys"))
            .count()
    };
    assert_eq!(noted(&story), 1);
    registers(&mut story.node, s1, "s1", [9; 16], None);
    assert_eq!(kind(story.index_vaults(s1, LIFE).await), "fenced");
    story.index_vaults(s1, [9; 16]).await.unwrap();
    assert_eq!(noted(&story), 2);
    assert_eq!(
        kind(story.index_vaults(story.w1, LIFE).await),
        "denied",
        "it answers for no slots"
    );
}

#[tokio::test(start_paused = true)]
async fn who_does_not_reach_a_vaults_store_is_told_so_and_gets_no_key() {
    let mut story = Story::with_vault().await;
    let s1 = serves(&mut story.node, "s1");
    let facts = story.node.read(|state| state.workers().get(&s1).unwrap().facts.clone());
    story.node.does(Command::Register {
        worker: s1,
        life: LIFE,
        facts: WorkerCapabilities {
            stores: vec![String::from("s3://elsewhere")],
            ..facts
        },
        kept_life: None,
    });
    grants(&mut story.node, s1, 0..1);
    let told = story.index_vaults(s1, LIFE).await.unwrap();
    assert_eq!((told.vaults.len(), told.beyond), (0, vec![MAIN.0.to_vec().into()]));
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_lost_what_it_had_is_granted_its_slots_again_once_and_no_others() {
    let mut story = Story::begin();
    let (s1, s2) = (serves(&mut story.node, "s1"), serves(&mut story.node, "s2"));
    let first = grants(&mut story.node, s1, 0..4);
    let other = grants(&mut story.node, s2, 4..6);
    let renew = async |story: &Story, life: [u8; 16], version| {
        let request = v1::RenewSlotsRequest {
            life: life.to_vec().into(),
            version,
        };
        Agent::renew_slots(&story.service, story.by(s1, request)).await
    };
    assert_eq!(kind(renew(&story, [9; 16], first).await.map(|_| ())), "fenced");
    renew(&story, LIFE, first).await.unwrap();
    let epochs = |story: &Story| {
        story.node.read(|state| {
            let slots = state.slots().values();
            slots.map(|slot| (slot.owner_epoch, slot.since)).collect::<Vec<_>>()
        })
    };
    let granted = story.node.read(|state| state.marks().slot_map);
    assert!(granted > other);
    let expected = [[(granted, granted); 4].as_slice(), &[(other, other); 2]].concat();
    assert_eq!(epochs(&story), expected, "afresh, and nothing of another worker");
    // Its answer was lost, and it asks again.
    renew(&story, LIFE, first).await.unwrap();
    assert_eq!(epochs(&story), expected);
}

#[tokio::test(start_paused = true)]
async fn a_commit_that_rests_on_a_moved_slot_is_told_so_and_taken_under_the_same_lease_after_it() {
    let mut story = Story::with_vault().await;
    let s1 = serves(&mut story.node, "s1");
    let before = grants(&mut story.node, s1, 0..8);
    let lease = story.backup("web").await;
    let resting_on = |version: u64| {
        let mut request = made(&lease, 7);
        if let Some(Outcome::Point(point)) = &mut request.outcome {
            point.slots = vec![0b1000].into();
            point.slot_map = version;
        }
        request
    };
    let now = grants(&mut story.node, s1, 3..4);
    let status = story.complete(story.w1, resting_on(before)).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition);
    let said = info(&status);
    assert_eq!((said.kind.as_str(), said.field.as_str()), (ErrorInfo::MOVED, "slots"));
    assert_eq!(story.job(&lease).state, JobState::Leased);
    let beat = story.beat(story.w1, &[&lease]).await.unwrap();
    assert_eq!(beat.held.len(), 1, "the lease goes on");
    story.complete(story.w1, resting_on(now)).await.unwrap();
    assert!(matches!(story.job(&lease).state, JobState::Done { .. }));
}

fn limit(subject: LimitSubject, upload: u64, concurrency: Option<u32>) -> Command {
    let rates = LimitRates {
        upload: Some(upload),
        concurrency,
        ..LimitRates::default()
    };
    Command::SetLimit {
        subject,
        rule: LimitRule {
            rates,
            ..LimitRule::default()
        },
    }
}

#[tokio::test(start_paused = true)]
async fn limits_are_told_within_a_second_to_whom_they_bind() {
    let mut story = Story::with_vault().await;
    let mut updates = story.watch(story.w1, LIFE).await.unwrap();
    assert_eq!(soon(&mut updates).await.limits.unwrap().limits, []);
    story.node.does(limit(LimitSubject::Worker(story.w2), 5000, None));
    story
        .node
        .does(limit(LimitSubject::Store(String::from("file:///srv")), 6000, Some(9)));
    let told = soon(&mut updates).await.limits.unwrap();
    let [only] = &told.limits[..] else { panic!("{told:?}") };
    assert_eq!((only.of.as_str(), only.upload), ("store file:///srv", Some(6000)));
    assert_eq!(only.concurrency, None, "jobs at a time are counted here");
    // A job that begins under it makes shares due.
    let lease = story.backup("web").await;
    let begun = soon(&mut updates).await.limits.unwrap();
    assert_eq!(begun.limits, told.limits);
    assert_ne!(begun.jobs, told.jobs);
    let job = JobId(lease.id.unwrap().job);
    story.node.does(limit(LimitSubject::Job(job), 7000, Some(2)));
    let told = soon(&mut updates).await.limits.unwrap();
    let of_job = told.limits.iter().find(|limit| limit.of.starts_with("job")).unwrap();
    assert_eq!((of_job.upload, of_job.concurrency), (Some(7000), Some(2)));
    story.node.does(Command::RemoveLimit {
        subject: LimitSubject::Job(job),
        windows: None,
    });
    assert_eq!(soon(&mut updates).await.limits.unwrap().limits.len(), 1);
}

#[tokio::test(start_paused = true)]
async fn a_lease_comes_with_the_limit_of_its_job_and_what_is_told_says_which_leases_it_knows() {
    let mut story = Story::with_vault().await;
    let item = story.node.protects("web", MAIN, None);
    let job = story.enqueue(Work::Backup(BackupJob { item, keep_until: None }));
    story.node.does(limit(LimitSubject::Job(job), 7000, None));
    let lease = story.next(story.w1).await.unwrap().unwrap();
    let own = lease.limit.clone().unwrap();
    assert_eq!(
        (own.of.as_str(), own.upload),
        (format!("job {job}").as_str(), Some(7000))
    );
    let told = soon(&mut story.watch(story.w1, LIFE).await.unwrap()).await;
    let told = told.limits.unwrap();
    assert_eq!((told.lease, told.limits), (lease.id.unwrap().epoch, vec![own]));
    let told = soon(&mut story.watch(story.w2, LIFE).await.unwrap()).await;
    let told = told.limits.unwrap();
    assert_eq!((told.lease, told.limits), (0, Vec::new()), "it is another worker's");
    assert_eq!(story.backup("db").await.limit, None);
}

#[tokio::test(start_paused = true)]
async fn jobs_with_limits_are_queued_between_two_choices_and_not_during_one() {
    let mut story = Story::with_vault().await;
    story.node.protects("web", MAIN, None);
    let services = story.service.services.clone();
    let caller = Caller {
        actor: Actor::Local { uid: 1000 },
        name: String::from("alice"),
        role: String::from("operator"),
        visit: None,
        scope: Default::default(),
    };
    let asked = v1::StartBackupRequest {
        idempotency_key: vec![1; 16].into(),
        item: String::from("web"),
        limit: Some(v1::LimitRule {
            upload: Some(7000),
            ..v1::LimitRule::default()
        }),
        ..v1::StartBackupRequest::default()
    };
    let moment = Duration::from_millis(100);
    let turn = services.turn.lock().await;
    let queued = tokio::time::timeout(moment, services.start_backup(&caller, asked.clone()));
    queued.await.expect_err("a job is being chosen");
    assert_eq!(story.next(story.w1).await.unwrap(), None, "no job, so no wait");
    drop(turn);
    services.start_backup(&caller, asked).await.unwrap();
    let turn = services.turn.lock().await;
    let chosen = tokio::time::timeout(moment, story.next(story.w1));
    chosen.await.expect_err("the job may still lack its limit");
    drop(turn);
    let lease = story.next(story.w1).await.unwrap().unwrap();
    assert_eq!(lease.limit.unwrap().upload, Some(7000));
}

#[tokio::test(start_paused = true)]
async fn beats_divide_a_limit_among_the_workers_with_jobs_under_it() {
    let mut story = Story::with_vault().await;
    *story.service.services.presence.lock().unwrap() = tresor_coordinator_leader::presence::Presence::of_one_command();
    let of = "store file:///srv/main";
    story
        .node
        .does(limit(LimitSubject::Store(String::from("file:///srv/main")), 6000, None));
    let share = |answer: &v1::BeatResponse| {
        let [only] = &answer.shares[..] else {
            panic!("{answer:?}")
        };
        assert_eq!(only.of, of);
        (only.millionths, answer.shares_pending)
    };
    let has = |millionths| {
        vec![v1::Share {
            of: of.to_owned(),
            millionths,
            uses: 0,
        }]
    };
    let one = story.backup("web").await;
    let answer = story.beat(story.w1, &[&one]).await.unwrap();
    assert_eq!(share(&answer), (1_000_000, false));
    story.node.protects("db", MAIN, None);
    let item = tresor_coordinator_state::testing::item_id("db", MAIN);
    story.enqueue(Work::Backup(BackupJob { item, keep_until: None }));
    let two = story.next(story.w2).await.unwrap().unwrap();
    let answer = story.beat(story.w2, &[&two]).await.unwrap();
    assert_eq!(share(&answer), (0, true), "the first has all of it still");
    let answer = story.beat_with(story.w1, &[&one], has(1_000_000)).await.unwrap();
    assert_eq!(share(&answer), (500_000, false));
    let answer = story.beat_with(story.w1, &[&one], has(500_000)).await.unwrap();
    assert_eq!(share(&answer), (500_000, false));
    let answer = story.beat(story.w2, &[&two]).await.unwrap();
    assert_eq!(share(&answer), (500_000, false));
}

#[tokio::test(start_paused = true)]
async fn a_worker_that_works_for_others_under_a_limit_has_a_share_of_it_too() {
    let mut story = Story::with_vault().await;
    *story.service.services.presence.lock().unwrap() = tresor_coordinator_leader::presence::Presence::of_one_process();
    let store = LimitSubject::Store(String::from("file:///srv/main"));
    story.node.does(limit(store, 6000, None));
    let says = |millionths, uses| {
        vec![v1::Share {
            of: String::from("store file:///srv/main"),
            millionths,
            uses,
        }]
    };
    let share = |answer: &v1::BeatResponse| (answer.shares[0].millionths, answer.shares_pending);
    let lease = story.backup("web").await;
    let answer = story.beat_with(story.w1, &[&lease], says(0, 1)).await.unwrap();
    assert_eq!(share(&answer), (1_000_000, false));
    // It reads a range of that backup's disk, and the log knows nothing of it.
    let answer = story.beat_with(story.w2, &[], says(0, 1)).await.unwrap();
    assert_eq!(share(&answer), (0, true));
    for has in [1_000_000, 500_000] {
        let answer = story.beat_with(story.w1, &[&lease], says(has, 1)).await.unwrap();
        assert_eq!(share(&answer), (500_000, false));
    }
    let answer = story.beat_with(story.w2, &[], says(0, 1)).await.unwrap();
    assert_eq!(share(&answer), (500_000, false));
    // An attempt whose lease is over has something to end still.
    story.complete(story.w1, made(&lease, 1)).await.unwrap();
    let answer = story.beat_with(story.w1, &[], says(500_000, 1)).await.unwrap();
    assert_eq!(share(&answer), (500_000, false));
}

#[tokio::test(start_paused = true)]
async fn who_reads_a_range_for_another_is_told_of_that_lease_and_of_no_other() {
    let mut story = Story::with_vault().await;
    let helper = serves(&mut story.node, "s1");
    let lease = story.backup("web").await;
    let ask = async |story: &Story, who: WorkerId, life: [u8; 16], holder: WorkerId, epoch: u64| {
        let id = lease.id.unwrap();
        let request = v1::LeaseOfRequest {
            life: life.to_vec().into(),
            lease: Some(v1::LeaseId { epoch, ..id }),
            worker: holder.0,
            ..Default::default()
        };
        let answer = Agent::lease_of(&story.service, story.by(who, request)).await;
        answer.map(Response::into_inner)
    };
    let epoch = lease.id.unwrap().epoch;
    let told = ask(&story, helper, LIFE, story.w1, epoch).await.unwrap();
    let vault = lease.vault.clone().unwrap();
    assert_eq!(
        (told.session, told.vault, told.claim),
        (lease.session, vault.id, vault.claim)
    );
    let work = told.work.unwrap();
    assert_eq!((work.item_name.as_str(), work.disks.len()), ("web", 1));
    assert_eq!(work.helpers, []);

    let of_job = LimitSubject::Job(JobId(lease.id.unwrap().job));
    story.node.does(limit(of_job.clone(), 7000, None));
    let refused = ask(&story, helper, LIFE, story.w1, epoch).await.unwrap_err();
    assert_eq!(
        info(&refused).kind,
        "denied",
        "one worker alone keeps the limit of a job"
    );
    assert!(refused.message().contains("limit of its own"), "{refused}");
    story.node.does(Command::RemoveLimit {
        subject: of_job,
        windows: None,
    });
    ask(&story, helper, LIFE, story.w1, epoch).await.unwrap();
    for drained in [true, false] {
        story.node.does(Command::Drain {
            worker: helper,
            drained,
        });
        let told = ask(&story, helper, LIFE, story.w1, epoch).await;
        assert_eq!(told.is_err(), drained, "a worker that drains begins nothing");
    }

    assert_eq!(
        kind(ask(&story, helper, LIFE, helper, epoch).await),
        "fenced",
        "it is not that worker's"
    );
    assert_eq!(kind(ask(&story, helper, LIFE, story.w1, epoch + 1).await), "fenced");
    assert_eq!(kind(ask(&story, helper, [9; 16], story.w1, epoch).await), "fenced");
    assert_eq!(
        kind(ask(&story, story.w2, LIFE, story.w1, epoch).await),
        "denied",
        "it answers no other worker"
    );
    story.complete(story.w1, made(&lease, 1)).await.unwrap();
    assert_eq!(
        kind(ask(&story, helper, LIFE, story.w1, epoch).await),
        "fenced",
        "the lease is over"
    );
}

#[tokio::test(start_paused = true)]
async fn a_helper_without_slots_gets_the_key_only_while_the_backup_runs() {
    let mut story = Story::with_vault().await;
    let helper = serves(&mut story.node, "s1");
    let lease = story.backup("web").await;
    assert_eq!(story.index_vaults(helper, LIFE).await.unwrap().vaults, []);
    let request = v1::IndexVaultsRequest {
        life: LIFE.to_vec().into(),
        helps_with: Some(v1::LeaseOfRequest {
            life: LIFE.to_vec().into(),
            lease: lease.id,
            worker: story.w1.0,
            ..Default::default()
        }),
    };
    let ask = async |story: &Story| Agent::index_vaults(&story.service, story.by(helper, request.clone())).await;
    assert_eq!(ask(&story).await.unwrap().into_inner().vaults[0].key, SECRET[..]);

    story.complete(story.w1, made(&lease, 1)).await.unwrap();
    assert_eq!(kind(ask(&story).await), "fenced");
}

#[tokio::test(start_paused = true)]
async fn the_health_page_of_a_coordinator_with_a_hung_disk_fails() {
    use crate::rpc::http::Monitored as _;
    use crate::rpc::metrics::{Metrics, MetricsCollector, MetricsContext};
    let story = Story::begin();
    let pages = MetricsCollector {
        services: story.service.services.clone(),
        metrics: Metrics::new().into(),
        around: MetricsContext {
            identity: story.cluster.identity(tresor_proto::tls::Role::Coordinator, 1),
            folder: None,
        },
        beside: None,
    };
    story.node.hang();
    assert_eq!(pages.is_alive(), Ok(()));
    tokio::time::advance(Duration::from_secs(10)).await;
    assert!(pages.is_alive().unwrap_err().contains("no progress for 10 s"));
}
