use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{
    Command, CommittedPoint, Completion, CopyProgress, Lifecycle, ObjectPlacement, Outcome, PartUpload, StoreChange,
    StoreFinding, StoreTask, Work,
};
use tresor_coordinator_state::testing::examined;
use tresor_coordinator_state::work::{StoreJob, VerifyJob};
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{ItemId, PointId};

use super::*;
use crate::rpc::admin::stores::check_deletion;

/// As `call`, while a worker finds these points harmed in each store that the call has checked.
macro_rules! checked {
    ($cluster:expr, $harmed:expr, $method:ident, $message:expr) => {
        tokio::select! {
            answer = async { call!($cluster, $method, $message) } => answer,
            () = $cluster.checks($harmed) => unreachable!(),
        }
    };
}

fn adds(number: u8, url: &str) -> v1::AddStoreRequest {
    v1::AddStoreRequest {
        idempotency_key: key(number),
        vault: String::from("main"),
        url: url.to_owned(),
        ..v1::AddStoreRequest::default()
    }
}

fn sets(number: u8) -> v1::SetStoreRequest {
    v1::SetStoreRequest {
        idempotency_key: key(number),
        vault: String::from("main"),
        store: String::from("1"),
        ..v1::SetStoreRequest::default()
    }
}

async fn vault(cluster: &Cluster) -> v1::Vault {
    let name = String::from("main");
    call!(cluster, get_vault, v1::GetVaultRequest { name }).unwrap()
}

#[tokio::test]
async fn a_store_is_added_once_and_says_which_job_fills_it() {
    let cluster = Cluster::start();
    let store = call!(cluster, add_store, adds(1, "s3://eu-2/main")).unwrap();
    assert_eq!(
        (store.number, store.role.as_str(), store.state.as_str()),
        (1, "follows", "copying")
    );
    assert!(store.job > 0);
    assert_eq!(call!(cluster, add_store, adds(1, "s3://eu-2/main")).unwrap(), store);
    refused(call!(cluster, add_store, adds(2, "s3://eu-2/main")), "fenced");
    refused_for(call!(cluster, add_store, adds(3, "eu-2")), "url");
    // A folder beside a folder is in the same region.
    let beside = call!(cluster, add_store, adds(4, "file:///mnt/main")).unwrap();
    assert_eq!(beside.role, "direct");
    let urls: Vec<String> = vault(&cluster)
        .await
        .stores
        .into_iter()
        .map(|store| store.url)
        .collect();
    assert_eq!(urls, ["file:///srv/main", "s3://eu-2/main", "file:///mnt/main"]);
}

#[tokio::test]
async fn no_store_is_added_while_somebody_knows_only_one() {
    let mut cluster = Cluster::start();
    let old = cluster.node.adds_worker("w-old");
    cluster.presence.lock().unwrap().hear(old, LIFE, 0, 0);
    let status = refused(call!(cluster, add_store, adds(1, "s3://eu-2/main")), "fenced");
    assert!(status.message().ends_with(": w-old"), "{}", status.message());
}

#[tokio::test]
async fn a_store_changes_in_one_way_at_a_time() {
    let cluster = Cluster::start();
    let only = v1::SetStoreRequest {
        store: String::from("0"),
        action: String::from("drain"),
        ..sets(9)
    };
    let status = refused(call!(cluster, set_store, only), "fenced");
    assert!(status.message().contains("has only this store"), "{}", status.message());
    let read = v1::SetStoreRequest {
        store: String::from("0"),
        read_every: String::from("7d"),
        ..sets(10)
    };
    call!(cluster, set_store, read).unwrap();
    assert_eq!(vault(&cluster).await.read_every, "7d");
    call!(cluster, add_store, adds(1, "s3://eu-2/main")).unwrap();
    let drain = |number| v1::SetStoreRequest {
        action: String::from("drain"),
        ..sets(number)
    };
    assert_eq!(call!(cluster, set_store, drain(2)).unwrap().state, "drained");
    let both = v1::SetStoreRequest {
        role: String::from("direct"),
        ..drain(3)
    };
    refused_for(call!(cluster, set_store, both), "action");
    refused_for(call!(cluster, set_store, sets(4)), "action");
    let read = v1::SetStoreRequest {
        read_every: String::from("7d"),
        ..sets(5)
    };
    assert_eq!(call!(cluster, set_store, read).unwrap().read_every, "7d");
    let least = v1::SetStoreRequest { least: 1, ..sets(6) };
    call!(cluster, set_store, least).unwrap();
    assert_eq!(vault(&cluster).await.least, 1);
}

#[tokio::test]
async fn a_store_is_taken_out_by_its_url_and_its_data_go_by_a_job() {
    let cluster = Cluster::start();
    let remove = |number, store: &str, delete_data| v1::RemoveStoreRequest {
        idempotency_key: key(number),
        vault: String::from("main"),
        store: store.to_owned(),
        delete_data,
        ..v1::RemoveStoreRequest::default()
    };
    for (number, url) in [(1, "s3://eu-2/main"), (2, "s3://eu-3/main")] {
        call!(cluster, add_store, adds(number, url)).unwrap();
    }
    refused(
        call!(cluster, remove_store, remove(3, "file:///srv/main", false)),
        "fenced",
    );
    let removed = call!(cluster, remove_store, remove(4, "s3://eu-2/main", false)).unwrap();
    assert_eq!(removed, v1::RemoveStoreResponse::default());
    assert_eq!(
        call!(cluster, remove_store, remove(4, "s3://eu-2/main", false)).unwrap(),
        removed
    );
    let deleted = call!(cluster, remove_store, remove(5, "2", true)).unwrap();
    assert!(deleted.job > 0);
    assert_eq!(vault(&cluster).await.stores[1].state, "being deleted");
}

#[tokio::test]
async fn who_deletes_the_data_of_a_store_hears_if_they_stay() {
    let mut cluster = Cluster::start();
    call!(cluster, add_store, adds(1, "s3://eu-2/main")).unwrap();
    let mut removes = |deletes| {
        cluster.node.does(Command::RemoveStore {
            vault: MAIN,
            store: 1,
            deletes,
            is_lost: false,
        });
        cluster.node.read(|state| check_deletion(state, MAIN, 1)).is_ok()
    };
    assert!(removes(true), "a job for that comes");
    // The leader did not know of that when it took the store out.
    assert!(!removes(false));
}

#[tokio::test]
async fn a_fail_over_says_what_only_the_other_side_has() {
    let mut cluster = Cluster::start();
    let web = cluster.node.protects("web", MAIN, None);
    call!(cluster, add_store, adds(1, "s3://eu-2/main")).unwrap();
    let turn = |number, now, dry_run| v1::FailOverRequest {
        idempotency_key: key(number),
        vault: String::from("main"),
        to: vec![String::from("s3://eu-2/main")],
        now,
        dry_run,
    };
    refused(call!(cluster, fail_over, turn(2, true, false)), "fenced");
    cluster.fills(1);
    let point = cluster.makes_point_in(web, &[0]);
    let dry = call!(cluster, fail_over, turn(3, true, true)).unwrap();
    assert_eq!(
        (dry.only_there, dry.points[0].id.as_str()),
        (1, point.to_string().as_str())
    );
    assert!(checked!(cluster, &[], fail_over, turn(4, false, false)).unwrap().waits);
    assert_eq!(vault(&cluster).await.turning, [1]);
    let turned = call!(cluster, fail_over, turn(5, true, false)).unwrap();
    assert!(!turned.waits);
    assert_eq!(vault(&cluster).await.url, "s3://eu-2/main");
}

/// A vault whose second store is whole and in the region eu-2.
async fn with_two_regions() -> Cluster {
    let mut cluster = Cluster::start();
    let far = v1::AddStoreRequest {
        region: String::from("eu-2"),
        ..adds(1, "s3://eu-2/main")
    };
    call!(cluster, add_store, far).unwrap();
    cluster.fills(1);
    cluster
}

fn turns(number: u8, now: bool) -> v1::FailOverRequest {
    v1::FailOverRequest {
        idempotency_key: key(number),
        vault: String::from("main"),
        to: vec![String::from("eu-2")],
        now,
        dry_run: false,
    }
}

#[tokio::test]
async fn only_a_store_that_has_passed_its_check_and_has_no_expiry_rule_counts_as_a_copy() {
    let remove = |number| v1::RemoveStoreRequest {
        idempotency_key: key(number),
        vault: String::from("main"),
        store: String::from("0"),
        delete_data: true,
        ..v1::RemoveStoreRequest::default()
    };
    let mut cluster = with_two_regions().await;
    let web = cluster.node.protects("web", MAIN, None);
    let point = cluster.makes_point_in(web, &[0, 1]);
    let harmed = [point];
    refused(checked!(cluster, &harmed, remove_store, remove(2)), "fenced");
    assert_eq!(vault(&cluster).await.stores[1].state, "doubted");

    cluster = with_two_regions().await;
    let rule = |expiry: &str| Command::NoteStore {
        vault: MAIN,
        store: 1,
        finding: StoreFinding::Lifecycle(Lifecycle {
            has_versions: false,
            expiry: expiry.to_owned(),
        }),
    };
    cluster.node.does(rule("tomorrow"));
    let status = refused(checked!(cluster, &[], remove_store, remove(2)), "fenced");
    assert!(status.message().contains("expiry rule"), "{}", status.message());
    cluster.node.does(rule(""));
    checked!(cluster, &[], remove_store, remove(3)).unwrap();

    // Nothing was deleted yet, so the removal can be taken back.
    let fill = v1::SetStoreRequest {
        store: String::from("0"),
        action: String::from("fill"),
        ..sets(4)
    };
    assert_eq!(call!(cluster, set_store, fill).unwrap().state, "doubted");
    assert!(
        cluster
            .node
            .read(|state| state.open_store_job(MAIN, 0, StoreTask::Empty).is_none())
    );
}

#[tokio::test]
async fn a_store_whose_data_were_not_deleted_yet_leaves_only_after_another_check() {
    let mut cluster = with_two_regions().await;
    let web = cluster.node.protects("web", MAIN, None);
    let harmed = [cluster.makes_point_in(web, &[0, 1])];
    let remove = |number, delete_data| v1::RemoveStoreRequest {
        idempotency_key: key(number),
        vault: String::from("main"),
        store: String::from("1"),
        delete_data,
        ..v1::RemoveStoreRequest::default()
    };
    checked!(cluster, &[], remove_store, remove(2, true)).unwrap();
    refused(checked!(cluster, &harmed, remove_store, remove(3, false)), "fenced");
    assert_eq!(vault(&cluster).await.stores[1].state, "being deleted");
    checked!(cluster, &[], remove_store, remove(4, false)).unwrap();
}

#[tokio::test]
async fn a_check_that_no_worker_can_take_ends_and_nothing_is_removed() {
    let cluster = with_two_regions().await;
    cluster.presence.lock().unwrap().without_checks.insert(cluster.worker);
    let remove = || v1::RemoveStoreRequest {
        idempotency_key: key(2),
        vault: String::from("main"),
        store: String::from("0"),
        ..v1::RemoveStoreRequest::default()
    };
    assert_eq!(
        info(&refused(call!(cluster, remove_store, remove()), "retry")).field,
        "checks"
    );
    cluster.node.advance(60_000);
    cluster.hears(cluster.worker);
    let status = refused(call!(cluster, remove_store, remove()), "fenced");
    assert!(status.message().contains("no worker"), "{}", status.message());
}

#[tokio::test]
async fn nobody_fails_over_to_a_store_that_does_not_answer() {
    let mut cluster = with_two_regions().await;
    cluster.node.does(Command::SetStore {
        vault: MAIN,
        store: 1,
        change: StoreChange::Away(true),
    });
    for now in [false, true] {
        let status = refused(call!(cluster, fail_over, turns(2, now)), "fenced");
        assert!(status.message().contains("does not answer"), "{}", status.message());
    }
    assert_eq!(vault(&cluster).await.url, "file:///srv/main");
}

#[tokio::test]
async fn a_region_takes_over_while_one_of_its_stores_is_still_being_filled() {
    let cluster = with_two_regions().await;
    let new = v1::AddStoreRequest {
        region: String::from("eu-2"),
        ..adds(2, "s3://eu-2/new")
    };
    call!(cluster, add_store, new).unwrap();
    call!(cluster, fail_over, turns(3, true)).unwrap();
    assert_eq!(vault(&cluster).await.url, "s3://eu-2/main");
}

#[tokio::test]
async fn backups_always_write_to_as_many_stores_as_somebody_wants() {
    let cluster = with_two_regions().await;
    let least = |number, least| v1::SetStoreRequest {
        store: String::new(),
        least,
        ..sets(number)
    };
    let role = |number, role: &str| v1::SetStoreRequest {
        role: role.to_owned(),
        ..sets(number)
    };
    refused(call!(cluster, set_store, least(2, 2)), "fenced");
    call!(cluster, set_store, role(3, "direct")).unwrap();
    call!(cluster, set_store, least(4, 2)).unwrap();
    let drain = v1::SetStoreRequest {
        action: String::from("drain"),
        ..sets(5)
    };
    refused(call!(cluster, set_store, drain), "fenced");
    refused(call!(cluster, set_store, role(6, "follows")), "fenced");
    refused(call!(cluster, fail_over, turns(7, true)), "fenced");
    // Whoever takes a store out accepts fewer.
    let remove = v1::RemoveStoreRequest {
        idempotency_key: key(8),
        vault: String::from("main"),
        store: String::from("1"),
        delete_data: true,
        ..v1::RemoveStoreRequest::default()
    };
    checked!(cluster, &[], remove_store, remove).unwrap();
    assert_eq!(vault(&cluster).await.least, 1);
}

#[tokio::test]
async fn a_verify_of_a_vault_reads_all_of_its_stores() {
    let cluster = Cluster::start();
    call!(cluster, add_store, adds(1, "s3://eu-2/main")).unwrap();
    // Somebody asks again, and then somebody else asks for the same.
    for number in [2, 2, 3] {
        let request = v1::StartVerifyRequest {
            idempotency_key: key(number),
            vault: String::from("main"),
            ..v1::StartVerifyRequest::default()
        };
        let job = call!(cluster, start_verify, request).unwrap();
        assert_eq!(job.kind, "verify");
    }
    let is_verify = |work: &Work| {
        matches!(
            work,
            Work::Store(StoreJob {
                task: StoreTask::Verify(_),
                ..
            })
        )
    };
    let jobs = cluster.node.read(|state| {
        let jobs = state.jobs().values();
        jobs.filter(|job| is_verify(&job.spec.work)).count()
    });
    assert_eq!(jobs, 2);
}

#[tokio::test]
async fn the_only_store_of_a_vault_is_verified_as_the_vault_is() {
    let cluster = Cluster::start();
    let verify = |number, store: &str| v1::VerifyStoreRequest {
        idempotency_key: key(number),
        vault: String::from("main"),
        store: store.to_owned(),
        level: String::new(),
    };
    let job = call!(cluster, verify_store, verify(1, "file:///srv/main")).unwrap();
    let work = cluster.node.read(|state| {
        let job = state.jobs().get(&tresor_vocabulary::ids::JobId(job.id));
        job.unwrap().spec.work.clone()
    });
    let level = String::from("checks");
    assert_eq!(work, Work::Verify(VerifyJob { point: None, level }));
    refused(call!(cluster, verify_store, verify(2, "1")), "missing");
}

#[tokio::test]
async fn points_that_go_with_a_lost_store_are_named() {
    let mut cluster = Cluster::start();
    let web = cluster.node.protects("web", MAIN, None);
    call!(cluster, add_store, adds(1, "s3://eu-2/main")).unwrap();
    cluster.fills(1);
    let point = cluster.makes_point_in(web, &[0]);
    let remove = |number, dry_run| v1::RemoveStoreRequest {
        skip_read: false,
        idempotency_key: key(number),
        vault: String::from("main"),
        store: String::from("0"),
        delete_data: false,
        lost: true,
        dry_run,
    };
    let tried = checked!(cluster, &[], remove_store, remove(2, true)).unwrap();
    assert_eq!(vault(&cluster).await.stores.len(), 2, "nothing was taken out");
    let removed = checked!(cluster, &[], remove_store, remove(3, false)).unwrap();
    assert_eq!(vault(&cluster).await.stores, []);
    for said in [tried, removed] {
        let named = said.points.iter().map(|point| (&point.id, &point.item_name));
        let named: Vec<(&String, &String)> = named.collect();
        assert_eq!(
            (said.given_up, named),
            (1, vec![(&point.to_string(), &String::from("web"))])
        );
    }
}

#[tokio::test]
async fn a_store_does_not_count_points_that_nobody_could_copy_there() {
    let mut cluster = Cluster::start();
    let web = cluster.node.protects("web", MAIN, None);
    call!(cluster, add_store, adds(1, "s3://eu-2/main")).unwrap();
    let point = cluster.makes_point_in(web, &[0]);
    cluster.fills_but(1, &[point]);
    let stores = vault(&cluster).await.stores;
    assert_eq!((stores[0].points, stores[1].points, stores[1].behind_points), (1, 0, 0));
    assert_eq!(stores[1].why, "damaged points that nobody could copy there: 1");
    let turn = v1::FailOverRequest {
        to: vec![String::from("1")],
        dry_run: true,
        ..turns(2, true)
    };
    assert_eq!(call!(cluster, fail_over, turn).unwrap().only_there, 1);
    let remove = v1::RemoveStoreRequest {
        idempotency_key: key(3),
        vault: String::from("main"),
        store: String::from("0"),
        ..v1::RemoveStoreRequest::default()
    };
    let status = refused(call!(cluster, remove_store, remove), "fenced");
    assert!(status.message().contains("damaged"), "{}", status.message());
}

#[tokio::test]
async fn a_point_says_which_stores_can_restore_it() {
    let mut cluster = Cluster::start();
    let web = cluster.node.protects("web", MAIN, None);
    call!(cluster, add_store, adds(1, "s3://eu-2/main")).unwrap();
    let point = cluster.makes_point_in(web, &[0]);
    let whole_in = async |cluster: &Cluster| {
        let name = point.to_string();
        let point = call!(cluster, get_point, v1::GetPointRequest { name }).unwrap();
        point.whole_in
    };
    assert_eq!(whole_in(&cluster).await, [0]);
    cluster.fills(1);
    assert_eq!(whole_in(&cluster).await, [0, 1]);
}

impl Cluster {
    /// Ends every check job, for ever.
    async fn checks(&self, harmed: &[PointId]) {
        let mut node = self.node.clone();
        loop {
            let open = |state: &State| [0, 1].map(|store| state.open_store_job(MAIN, store, StoreTask::Check));
            for job in node.read(open).into_iter().flatten() {
                node.ends_well(job, self.worker, examined(harmed.len() as u64, harmed));
                let epoch = node.read(|state| state.jobs().get(&job).unwrap().attempts[0].epoch);
                let report = v1::Report {
                    verify: Some(v1::VerifyReport::default()),
                    ..v1::Report::default()
                };
                self.presence.lock().unwrap().note_report(job, epoch, report);
            }
            tokio::task::yield_now().await;
        }
    }

    /// The copy job of a new store has done everything.
    fn fills(&mut self, store: u16) {
        self.fills_but(store, &[]);
    }

    /// The same, but nobody could copy these points.
    fn fills_but(&mut self, store: u16, points: &[PointId]) {
        let (job, done) = self.node.read(|state| {
            let job = state.open_store_job(MAIN, store, StoreTask::Copy);
            (job.unwrap(), state.marks().applied)
        });
        let (epoch, session) = self.node.leases(job, self.worker);
        if !points.is_empty() {
            let points = points.to_vec();
            self.node.does(Command::LeaveOut { job, epoch, points });
        }
        let copied = CopyProgress {
            done,
            level: done,
            is_compared: true,
            ..CopyProgress::default()
        };
        let counts = Counts::default();
        self.node.does(Command::Complete(Completion {
            job,
            epoch,
            session,
            outcome: Outcome::Copied { counts, copied },
        }));
    }

    /// A point whose objects are in these stores.
    fn makes_point_in(&mut self, item: ItemId, whole_in: &[u16]) -> PointId {
        let point = PointId([7; 16]);
        let job = self.node.queues(item, MAIN);
        let made = CommittedPoint {
            point,
            time: self.node.clock(),
            manifest: [4; 32],
            consistency: Consistency::Crash,
            slots: Vec::new(),
            slot_map: 0,
            slots_missing: Vec::new(),
            findings_seen: 0,
            counts: Counts::default(),
        };
        let part = PartUpload {
            part: 1,
            packs: 1,
            segments: 1,
        };
        let outcome = Outcome::Placed {
            outcome: Box::new(Outcome::Backup(made)),
            placed: ObjectPlacement {
                whole_in: whole_in.to_vec(),
                parts: vec![part],
                relies: Vec::new(),
            },
        };
        self.node.ends_well(job, self.worker, outcome);
        point
    }
}
