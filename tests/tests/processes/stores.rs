//! A vault in two regions. The first region burns while machines are backed up, with its workers and its store, and later the old store comes back.
//!
//! `TRESOR_SEED` chooses the moment.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;
use tresor_testkit::released::FIRST;
use tresor_tests::random::Random;

use super::cluster::{Cluster, Place};
use super::program::{start_from_now_on, until, until_for_good};
use super::receiver::Receiver;
use super::watch::files;

const ITEMS: u64 = 5;
const DISK: usize = 3 << 20;

/// What each point must restore to.
type Points = BTreeMap<String, Vec<u8>>;

/// Writes all disks anew, and queues their backups.
fn begin(cluster: &Cluster, round: u64) -> Vec<(u64, Vec<u8>)> {
    let disks = (0..ITEMS).map(|item| {
        let name = format!("vm{item}");
        let bytes = cluster.fill(&name, round * ITEMS + item, DISK);
        (cluster.begin_backup(&name), bytes)
    });
    disks.collect()
}

/// Waits for backups.
fn end(cluster: &Cluster, jobs: Vec<(u64, Vec<u8>)>, points: &mut Points) {
    for (job, bytes) in jobs {
        points.insert(cluster.job_is(job, "done").point, bytes);
    }
}

/// Waits until each store alone has every point.
fn wait_until_whole(cluster: &Cluster) {
    until("all stores have everything", || {
        let listed = cluster.verb(&["vault", "store", "list", "main"]);
        let stores = listed["stores"].as_array().unwrap();
        let is_whole = |store: &Value| store["state"] == "whole" && store["behind_points"] == 0;
        stores.iter().all(is_whole).then_some(())
    });
}

/// Something happens to a store while no worker runs: those that run hold on to its folder.
fn without_workers(cluster: &mut Cluster, happens: impl FnOnce(&mut Cluster)) {
    let workers = cluster.workers();
    for worker in &workers {
        cluster.kill(worker);
    }
    happens(cluster);
    for worker in &workers {
        cluster.restart(worker);
    }
}

fn rename(cluster: &Cluster, from: &str, to: &str) {
    std::fs::rename(cluster.path(from), cluster.path(to)).unwrap();
}

/// The packs in a folder, each with what tells whether somebody has written it anew.
fn packs(cluster: &Cluster, store: &str) -> BTreeMap<PathBuf, (u64, i64)> {
    let folder = cluster.path(store).join("packs");
    let files = files(&folder).into_iter();
    let files = files.filter_map(|path| {
        let found = path.metadata().ok()?;
        let name = path.strip_prefix(&folder).ok()?.to_owned();
        Some((name, (found.ino(), found.mtime_nsec())))
    });
    files.collect()
}

#[test]
#[ignore = "long tier"]
fn long_a_region_burns_at_any_moment_and_its_store_gets_only_what_it_missed() {
    let seed = tresor_testkit::random::seed(1);
    let mut random = Random::seeded(seed);
    let mut cluster = Cluster::start(1);
    cluster.add_workers(&["w1", "w2"]);
    cluster.make_vault();
    cluster.slots_are_whole();
    let mut points = Points::new();
    let jobs = begin(&cluster, 1);
    end(&cluster, jobs, &mut points);
    let far = format!("file://{}", cluster.text("far"));
    let add = ["vault", "store", "add", "main", &far, "--region", "far", "--yes"];
    assert_eq!(cluster.verb(&add)["stores"][1]["role"], "follows");
    let jobs = begin(&cluster, 2);
    end(&cluster, jobs, &mut points);

    let jobs = begin(&cluster, 3);
    std::thread::sleep(Duration::from_millis(random.below(3000)));
    let mut only_there = BTreeSet::new();
    without_workers(&mut cluster, |cluster| {
        rename(cluster, "store", "burnt");
        let said = cluster.verb(&["vault", "fail-over", "main", "--to", "far", "--now"]);
        let named = said["points"].as_array().unwrap().iter();
        only_there.extend(named.map(|point| point["point"].as_str().unwrap().to_owned()));
        assert_eq!(said["only_there"], only_there.len(), "{said}");
    });
    // What was interrupted is backed up into the other region.
    end(&cluster, jobs, &mut points);
    let jobs = begin(&cluster, 4);
    end(&cluster, jobs, &mut points);
    for (point, bytes) in points.iter().filter(|(point, _)| !only_there.contains(*point)) {
        cluster.assert_restores(point, "w1", bytes);
    }

    let before = packs(&cluster, "burnt");
    without_workers(&mut cluster, |cluster| rename(cluster, "burnt", "store"));
    wait_until_whole(&cluster);
    let after = packs(&cluster, "store");
    let is_same = |(name, was): (&PathBuf, &(u64, i64))| after.get(name).is_none_or(|now| now == was);
    assert!(before.iter().all(is_same), "a pack that was there is copied again");
    assert!(after.len() > before.len(), "it lacked some");

    // Now the other region burns, and nobody has told the cluster.
    without_workers(&mut cluster, |cluster| rename(cluster, "far", "burnt"));
    for (point, bytes) in &points {
        cluster.assert_restores(point, "w2", bytes);
    }
}

#[test]
#[ignore = "long tier"]
fn long_where_no_worker_reaches_both_stores_workers_pass_packs_on() {
    let mut cluster = Cluster::start(1);
    let near = format!("file://{}", cluster.text("store"));
    let far = format!("file://{}", cluster.text("far"));
    let here = Place {
        ip: String::new(),
        namespace: None,
    };
    cluster.add_worker_at("w1", &here, &["--reaches", &near]);
    cluster.add_worker_at("w2", &here, &["--reaches", &far]);
    cluster.make_vault();
    let bytes = cluster.fill("web", 1, DISK);
    let point = cluster.job_is(cluster.begin_backup("web"), "done").point;
    cluster.verb(&["vault", "store", "add", "main", &far, "--yes"]);
    wait_until_whole(&cluster);
    // The first store burns. Whoever reaches the other one has everything.
    without_workers(&mut cluster, |cluster| rename(cluster, "store", "burnt"));
    cluster.assert_restores(&point, "w2", &bytes);
}

#[test]
#[ignore = "long tier"]
fn long_a_cluster_of_the_first_release_outlives_its_first_store() {
    let first = FIRST.program();
    start_from_now_on(Some(&first));
    let mut cluster = Cluster::start(1);
    cluster.add_worker("w1");
    cluster.make_vault();
    cluster.slots_are_whole();
    let mut points = Points::new();
    let jobs = begin(&cluster, 1);
    end(&cluster, jobs, &mut points);
    for name in ["w1", "c1"] {
        assert!(cluster.interrupt(name).success());
    }
    start_from_now_on(None);
    for name in ["c1", "w1"] {
        cluster.restart(name);
    }
    until("the worker works again", || cluster.works("w1").then_some(()));

    let second = format!("file://{}", cluster.text("second"));
    cluster.verb(&["vault", "store", "add", "main", &second, "--yes"]);
    without_workers(&mut cluster, |cluster| rename(cluster, "store", "burnt"));
    for (point, bytes) in &points {
        cluster.assert_restores(point, "w1", bytes);
    }
    cluster.verb(&["vault", "store", "remove", "main", "0", "--lost", "--yes"]);
    let jobs = begin(&cluster, 2);
    end(&cluster, jobs, &mut points);
    for (point, bytes) in &points {
        cluster.assert_restores(point, "w1", bytes);
    }
}

#[test]
#[ignore = "long tier"]
fn long_people_are_told_of_a_lost_store_and_a_lost_worker() {
    let mut cluster = Cluster::start(1);
    cluster.add_workers(&["w1", "w2"]);
    cluster.make_vault();
    let receiver = Receiver::start();
    cluster.verb(&["notify", "add", "ops", "--webhook", &receiver.url]);
    let far = format!("file://{}", cluster.text("far"));
    cluster.verb(&["vault", "store", "add", "main", &far, "--region", "far", "--yes"]);
    cluster.fill("web", 1, DISK);
    cluster.job_is(cluster.begin_backup("web"), "done");
    wait_until_whole(&cluster);
    assert!(cluster.verb(&["status"]).to_string().contains("cluster.key"));
    cluster.verb(&["cluster", "confirm-key"]);
    assert!(!cluster.verb(&["status", "--check"]).to_string().contains("cluster.key"));

    cluster.kill("w2");
    std::fs::remove_dir_all(cluster.path("far")).unwrap();
    until("the store is no longer called whole", || {
        (cluster.verb(&["vault", "store", "list", "main"])["stores"][1]["state"] != "whole").then_some(())
    });
    assert_eq!(cluster.run(&["status", "--check"], &[]).code, 1);
    let refused = cluster.run(
        &["vault", "store", "remove", "main", "0", "--delete-data", "--yes"],
        &[],
    );
    assert_eq!(refused.code, 6, "{refused}");
    until_for_good("both are named", || {
        let told = Value::from(receiver.of("failure")).to_string();
        (told.contains(r#""kind":"store""#) && told.contains(r#""kind":"worker""#)).then_some(())
    });
}
