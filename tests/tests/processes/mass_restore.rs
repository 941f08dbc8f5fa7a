//! Many items come back with one command.

use std::collections::BTreeMap;
use std::time::Instant;

use serde_json::Value;
use tonic::transport::Channel;
use tresor_proto::v1;
use tresor_proto::v1::admin_client::AdminClient;
use tresor_tests::random::Random;
use tresor_vocabulary::ids::random_bytes;

use super::cluster::{Cluster, Pace};
use super::program::{until, until_for_good};

/// The policies, each with its priority.
const POLICIES: [(&str, i32); 3] = [("bronze", 0), ("silver", 5), ("gold", 9)];

fn name(number: usize) -> String {
    format!("vm-{number:04}")
}

fn disk(number: usize, length: usize) -> Vec<u8> {
    Random::seeded(number as u64).bytes(length)
}

/// Protects and backs up so many items. They take the policies in turn, so the alphabet says nothing about their order.
fn back_up(cluster: &Cluster, items: usize, length: usize) {
    cluster.make_vault();
    std::fs::create_dir(cluster.path("back")).unwrap();
    let coordinators = cluster.coordinators();
    let coordinators = Vec::from_iter(coordinators.iter().map(String::as_str));
    for (policy, priority) in POLICIES {
        let mut request = super::watch::policy_request(policy);
        request.spec.as_mut().unwrap().priority = priority;
        let call = async |mut client: AdminClient<Channel>, request| client.create_policy(request).await;
        cluster.answer(&coordinators, &request, call);
    }
    let jobs = Vec::from_iter((0..items).map(|number| {
        let path = cluster.text(&format!("{}.img", name(number)));
        std::fs::write(&path, disk(number, length)).unwrap();
        let request = v1::ProtectItemRequest {
            idempotency_key: random_bytes::<16>().to_vec().into(),
            spec: Some(v1::ItemSpec {
                name: name(number),
                vault: String::from("main"),
                policy: POLICIES[number % POLICIES.len()].0.to_owned(),
                worker_labels: [(String::from("any"), String::from("yes"))].into(),
                disks: vec![v1::AdminDisk {
                    name: String::from("vda"),
                    path,
                    format: String::from("raw"),
                }],
                ..Default::default()
            }),
            ..Default::default()
        };
        let call = async |mut client: AdminClient<Channel>, request| client.protect_item(request).await;
        cluster.answer(&coordinators, &request, call);
        cluster.begin_backup(&name(number))
    }));
    for job in jobs {
        cluster.job_is(job, "done");
    }
}

fn items(mass_restore: &Value) -> &[Value] {
    mass_restore["items"].as_array().unwrap()
}

/// Each item has exactly one file, with its bytes.
fn assert_restored(cluster: &Cluster, count: usize, length: usize) {
    for number in 0..count {
        let files = super::watch::files(&cluster.path("back").join(name(number)));
        assert_eq!(files.len(), 1, "{files:?}");
        assert!(std::fs::read(&files[0]).unwrap() == disk(number, length), "{files:?}");
    }
}

#[test]
fn one_obstacle_stops_no_other_item_and_one_command_retries_it() {
    const LENGTH: usize = 64 << 10;
    let mut cluster = Cluster::start_paced(1, Pace::Endless);
    cluster.add_workers(&["w1", "w2"]);
    back_up(&cluster, 4, LENGTH);
    let obstacle = cluster.path("back/vm-0001/vda.raw");
    std::fs::create_dir_all(obstacle.parent().unwrap()).unwrap();
    std::fs::write(&obstacle, "mine").unwrap();
    let to = format!("w1,w2:{}", cluster.text("back"));

    let preview = cluster.run(&["restore", "--all", "--to", &to, "--dry-run"], &[]);
    assert_eq!(preview.code, 1, "{preview}");
    let planned = preview.value()["mass_restore"].take();
    let listed = |field: &str| Vec::from_iter(items(&planned).iter().map(|item| item[field].as_str().unwrap()));
    assert_eq!(listed("name"), ["vm-0002", "vm-0001", "vm-0000", "vm-0003"]);
    assert_eq!(listed("state"), ["queued", "failed", "queued", "queued"]);
    assert!(
        listed("host").contains(&"w1") && listed("host").contains(&"w2"),
        "{planned}"
    );
    assert!(listed("why")[1].contains("exists"), "{planned}");

    let restored = cluster.run(&["restore", "--all", "--to", &to], &[]);
    assert_ne!(restored.code, 0, "{restored}");
    let shown = cluster.verb(&["mass-restore", "show"]);
    assert!(shown["done"] == 3 && shown["failed"] == 1, "{shown}");
    assert_eq!(std::fs::read(&obstacle).unwrap(), b"mine");
    std::fs::remove_file(obstacle).unwrap();
    assert_eq!(cluster.verb(&["mass-restore", "retry"])["state"], "done");
    assert_restored(&cluster, 4, LENGTH);
}

#[test]
fn a_running_restore_shows_its_log_and_resumes_after_its_worker_was_killed() {
    let mut cluster = Cluster::start_paced(1, Pace::Endless);
    cluster.add_worker("w1");
    back_up(&cluster, 1, 12 << 20);
    let to = format!("w1:{}/", cluster.text("back/vm-0000"));
    let begun = cluster.verb(&[
        "restore",
        "vm-0000",
        "--to",
        &to,
        "--limit-download",
        "10kB/s",
        "--detach",
    ]);
    let id = begun["job"].as_u64().unwrap();
    let partial = until("the restore has a partial file", || {
        super::watch::files(&cluster.path("back")).pop()
    });
    until("the running job has a log", || {
        let call = async |mut client: AdminClient<Channel>, request| client.get_job_log(request).await;
        let log = cluster.answer(&["c1"], &v1::GetJobLogRequest { id }, call);
        log.attempts.last()?.log.clone()
    });
    cluster.kill("w1");
    assert!(partial.exists());
    cluster.restart("w1");
    cluster.verb(&["limit", "remove", "job", &id.to_string()]);
    cluster.job_is(id, "done");
    assert_restored(&cluster, 1, 12 << 20);
}

#[test]
#[ignore = "long tier"]
fn long_a_thousand_items_come_back_in_order_while_the_leader_and_two_workers_are_killed() {
    const ITEMS: usize = 1000;
    const LENGTH: usize = 32 << 10;
    let workers = ["w1", "w2", "w3", "w4", "w5", "w6", "w7", "w8"];
    let mut cluster = Cluster::start_paced(3, Pace::Short);
    cluster.add_workers(&workers);
    back_up(&cluster, ITEMS, LENGTH);
    let to = format!("{}:{}", workers.join(","), cluster.text("back"));
    // Without a limit, all items would be back before the first kill has had an effect.
    cluster.verb(&["limit", "set", "store", "main", "--download", "600kB/s"]);
    cluster.verb(&["restore", "--all", "--to", &to, "--detach"]);
    let show_after = |cluster: &Cluster, done: u64| {
        until_for_good(format!("{done} items are done"), || {
            let shown = cluster.run(&["mass-restore", "show"], &[]);
            let shown = (shown.code == 0).then(|| shown.value())?;
            assert_eq!(shown["failed"], 0, "{shown}");
            (shown["done"].as_u64()? >= done).then_some(shown)
        })
    };
    show_after(&cluster, 100);
    cluster.kill("w1");
    show_after(&cluster, 250);
    cluster.kill(&cluster.leader());
    cluster.restart("w1");
    assert!(show_after(&cluster, 400)["queued"] != 0, "the last kill comes too late");
    // This one stays away, so its items must move.
    cluster.kill("w2");
    for done in (500..ITEMS as u64).step_by(100) {
        show_after(&cluster, done);
    }
    let shown = show_after(&cluster, ITEMS as u64);
    assert_eq!(shown["state"], "done");
    assert_restored(&cluster, ITEMS, LENGTH);

    assert_begun_by_priority(&cluster, items(&shown), workers.len());
}

/// On each host, no item has begun before a more important one. Epochs grow with each lease.
fn assert_begun_by_priority(cluster: &Cluster, items: &[Value], hosts: usize) {
    let mut begun: BTreeMap<String, BTreeMap<u64, i64>> = BTreeMap::new();
    let mut lowest_job = u64::MAX;
    for item in items.iter().rev() {
        // The first jobs have ascending numbers. An item that has moved has a later one, and came to its host late.
        let job = item["job"].as_u64().unwrap();
        lowest_job = lowest_job.min(job);
        if job == lowest_job {
            let first = cluster.job(job).attempts.remove(0);
            let on_host = begun.entry(first.worker).or_default();
            on_host.insert(first.epoch, item["priority"].as_i64().unwrap());
        }
    }
    assert_eq!(begun.len(), hosts);
    assert!(begun.values().map(BTreeMap::len).sum::<usize>() > items.len() * 3 / 4);
    for (host, priorities) in begun {
        assert!(priorities.values().rev().is_sorted(), "{host}: {priorities:?}");
    }
}

#[test]
#[ignore = "long tier"]
fn long_the_forecast_under_a_limit_is_right_within_a_fifth() {
    const LENGTH: usize = 3 << 20;
    let mut cluster = Cluster::start(1);
    cluster.add_workers(&["w1", "w2", "w3"]);
    back_up(&cluster, 30, LENGTH);
    cluster.verb(&["limit", "set", "store", "main", "--download", "2MB/s"]);
    let to = format!("w1,w2,w3:{}", cluster.text("back"));
    let preview = cluster.verb(&["restore", "--all", "--to", &to, "--dry-run"]);
    let forecast = preview["mass_restore"]["seconds"].as_f64().unwrap();
    let started = Instant::now();
    cluster.verb(&["restore", "--all", "--to", &to]);
    let took = started.elapsed().as_secs_f64();
    eprintln!("the forecast was {forecast} s, and the restore took {took:.1} s");
    assert!((forecast / took - 1.0).abs() <= 0.2, "{forecast} s for {took} s");
    assert_restored(&cluster, 30, LENGTH);
}
