//! A cluster of the version before this one becomes a cluster of this version, one process at a time, while machines are backed up. No job fails, and this
//! version restores what the older one stored.
//!
//! This version also starts clusters that the releases left switched off. Then each cluster is lost, and this version founds it again.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use tresor_testkit::released::{FIRST, FOURTH, Release, SECOND, THIRD, previous_program};

use super::cluster::Cluster;
use super::lost::{REASON, assert_held, moves_over};
use super::program::{start_from_now_on, until};
use super::sweeps::SWEEP;
use super::watch::files;

/// More than a pack.
const DISK: usize = 40 << 20;

/// What was backed up, and what each point has to be.
#[derive(Default)]
struct Made {
    rounds: u64,
    points: BTreeMap<String, Vec<u8>>,
}

impl Made {
    /// Backs a machine up with whatever runs now.
    fn back_up(&mut self, cluster: &Cluster) {
        self.rounds += 1;
        let bytes = cluster.fill("web", self.rounds, DISK);
        let job = cluster.begin_backup("web");
        let done = cluster.job_is(job, "done");
        assert_eq!(done.attempts.len(), 1, "{:?}", done.attempts);
        self.points.insert(done.point, bytes);
    }
}

/// Whether a program knows the newest form of entries that a person can ask for, told by an option that came with it. The next such form has to bring another
/// one here, once the version before this one has this.
fn knows_new_things(program: &Path) -> bool {
    let help = Command::new(program).args(["backup", "--help"]).output().unwrap();
    assert!(help.status.success(), "{help:?}");
    String::from_utf8(help.stdout).unwrap().contains("--limit-upload")
}

/// A leader of this version writes nothing that the others do not know. What a verify says of damage is such a thing: its job ends well all the same, and
/// the log says who of those `behind` has to be upgraded before it is kept. One that met it in its log would have stopped, and shows that when it is ended.
fn assert_new_things_wait_for(cluster: &Cluster, leader: &str, behind: &[String]) {
    cluster.let_lead(leader);
    let before = cluster.log(leader).len();
    cluster.verb(&["vault", "verify", "main"]);
    let said = cluster.log(leader).split_off(before);
    let names = behind.join(", ");
    let asked = said.contains(&format!("update tresor on {names}, or start it"));
    assert_eq!(asked, !behind.is_empty(), "{said}");
}

#[test]
#[ignore = "long tier"]
fn long_a_cluster_of_the_first_release_is_upgraded_one_process_at_a_time_and_no_job_fails() {
    upgrade_one_by_one(&FIRST.program());
}

#[test]
#[ignore = "long tier"]
fn long_a_cluster_of_the_second_release_is_upgraded_one_process_at_a_time_and_no_job_fails() {
    upgrade_one_by_one(&SECOND.program());
}

#[test]
#[ignore = "long tier"]
fn long_a_cluster_of_the_third_release_is_upgraded_one_process_at_a_time_and_no_job_fails() {
    upgrade_one_by_one(&THIRD.program());
}

#[test]
#[ignore = "long tier"]
fn long_a_cluster_of_the_previous_version_is_upgraded_one_process_at_a_time_and_no_job_fails() {
    upgrade_one_by_one(&previous_program());
}

/// A released coordinator does not know the call that hands slots over.
#[test]
#[ignore = "long tier"]
fn long_a_worker_of_this_version_stops_on_sigterm_under_a_released_coordinator() {
    start_from_now_on(Some(&THIRD.program()));
    let mut cluster = Cluster::start(1);
    cluster.add_workers(&["w1", "w2"]);
    cluster.make_vault();
    cluster.slots_are_whole();
    start_from_now_on(None);
    // The first signal stops the released worker, and the second one the worker of this version.
    for _ in 0..2 {
        let ended = cluster.terminate("w1");
        assert!(ended.success(), "{ended}");
        cluster.restart_worker("w1");
    }
    assert!(!cluster.log("w1").contains("could not hand over"));

    let bytes = cluster.fill("web", 1, 1 << 20);
    let job = cluster.begin_backup("web");
    cluster.assert_restores(&cluster.job_is(job, "done").point, "w1", &bytes);
}

fn upgrade_one_by_one(previous: &Path) {
    start_from_now_on(Some(previous));
    let mut cluster = Cluster::start(3);
    cluster.add_worker("w1");
    cluster.add_worker("w2");
    cluster.make_vault();
    cluster.slots_are_whole();
    let mut made = Made::default();
    made.back_up(&cluster);

    let mut behind = match knows_new_things(previous) {
        true => Vec::new(),
        false => cluster.coordinators(),
    };
    for name in cluster.coordinators() {
        let ended = cluster.interrupt(&name);
        assert!(ended.success(), "{name}: {ended}");
        start_from_now_on(None);
        cluster.restart(&name);
        cluster.settle();
        behind.retain(|other| *other != name);
        assert_new_things_wait_for(&cluster, &name, &behind);
        // Whoever leads now: people have either version meanwhile.
        made.back_up(&cluster);
        start_from_now_on(Some(previous));
        made.back_up(&cluster);
    }
    start_from_now_on(None);
    for name in cluster.workers() {
        let ended = cluster.interrupt(&name);
        assert!(ended.success(), "{name}: {ended}");
        cluster.restart_worker(&name);
        made.back_up(&cluster);
    }

    cluster.assert_all_jobs_succeed();
    let expected: Vec<&String> = made.points.keys().collect();
    let points = cluster.points();
    assert_eq!(points.iter().collect::<Vec<_>>(), expected);
    for (point, bytes) in &made.points {
        cluster.assert_restores(point, "w2", bytes);
    }
    // Damage would be an exit code of its own.
    cluster.verb(&["vault", "verify", "main"]);
    cluster.assert_replicas_agree();
}

#[test]
#[ignore = "long tier"]
fn long_a_cluster_of_the_first_release_is_started_and_founded_again_by_this_version() {
    start_and_found_again(FIRST);
}

#[test]
#[ignore = "long tier"]
fn long_a_cluster_of_the_second_release_is_started_and_founded_again_by_this_version() {
    start_and_found_again(SECOND);
}

#[test]
#[ignore = "long tier"]
fn long_a_cluster_of_the_third_release_is_started_and_founded_again_by_this_version() {
    start_and_found_again(THIRD);
}

#[test]
#[ignore = "long tier"]
fn long_a_cluster_of_the_fourth_release_is_started_and_founded_again_by_this_version() {
    start_and_found_again(FOURTH);
}

fn start_and_found_again(release: Release) {
    let released = release.program();
    start_from_now_on(Some(&released));
    let mut cluster = Cluster::start(1);
    cluster.add_worker("w1");
    cluster.make_vault();
    cluster.slots_are_whole();
    let nightly = ["policy", "create", "nightly", "--schedule", "daily 02:00", "--yes"];
    cluster.verb(&[&nightly[..], &["--retention", "last 30"]].concat());
    let back_up = |cluster: &Cluster| {
        let made = cluster.verb(&["backup", "--item", "web"]);
        (made["point"].as_str().unwrap().to_owned(), made)
    };
    let made: Vec<(String, Vec<u8>)> = (1..=3)
        .map(|seed| {
            let bytes = cluster.fill("web", seed, 2 << 20);
            (back_up(&cluster).0, bytes)
        })
        .collect();
    let point = |number: usize| made[number].0.as_str();
    cluster.verb(&["item", "protect", "web", "--policy", "nightly", "--label", "tier=gold"]);
    cluster.verb(&["point", "hold", point(0), "--reason", REASON]);
    cluster.verb(&["point", "remove", point(1)]);
    // No worker may do this job, so it waits.
    cluster.verb(&[
        "item",
        "protect",
        "far",
        "/nowhere/far.img",
        "--worker-label",
        "on=moon",
    ]);
    let waits = cluster.verb(&["backup", "--item", "far", "--detach"])["job"].to_string();
    let (file, key) = (cluster.text("state"), cluster.text("copy.key"));
    cluster.verb(&["cluster", "backup", &file]);
    std::fs::copy(cluster.path("c1").join("cluster.key"), &key).unwrap();
    for name in ["w1", "c1"] {
        assert!(cluster.interrupt(name).success());
    }

    start_from_now_on(None);
    for name in ["c1", "w1"] {
        cluster.restart(name);
    }
    until("the worker works again", || cluster.works("w1").then_some(()));
    let points = cluster.points();
    assert!(
        points.len() == 2 && points.contains(point(0)) && points.contains(point(2)),
        "{points:?}"
    );
    assert_held(&cluster, point(0));
    assert_eq!(cluster.verb(&["status"])["protected"], 2);
    let why = cluster.verb(&["explain", "item", "web"]).to_string();
    assert!(why.contains("nightly"), "{why}");
    assert_eq!(cluster.verb(&["item", "show", "web"])["labels"]["tier"], "gold");
    assert_eq!(cluster.verb(&["job", "cancel", &waits])["state"], "cancelled");
    cluster.verb(&["point", "undelete", point(1)]);
    for (point, bytes) in &made {
        cluster.assert_restores(point, "w1", bytes);
    }
    // Nothing is new on the disk, and this version finds all of it.
    let (again, answer) = back_up(&cluster);
    assert_eq!(answer["bytes_new"], 0, "{answer}");
    let verified = cluster.verb(&["vault", "verify", "main", "--level", "all"]);
    assert_eq!(verified["findings"], 0, "{verified}");
    assert_eq!(cluster.verb(&["audit", "verify"])["whole"], true);
    cluster.verb(&["point", "remove", point(2)]);

    // Only the backup that the release made of the state is left, and the store.
    assert!(cluster.interrupt("w1").success());
    let restore = ["restore", &file, "--cluster-key", &key, "--yes"];
    let founded = cluster.begin_again(&restore, "d1", 2);
    assert_eq!(
        (&founded["items"], &founded["points"], &founded["is_whole"]),
        (&2.into(), &3.into(), &true.into()),
        "{founded}"
    );
    moves_over(&mut cluster);
    assert_held(&cluster, point(0));
    // It is newer than that backup, and the store has it.
    cluster.assert_restores(&again, "w1", &made[2].1);
}

/// Their indexes would answer with packs that are about to go.
#[test]
#[ignore = "long tier"]
fn long_space_is_freed_when_every_process_knows_how_and_older_workers_get_nothing_to_do_then() {
    let first = FIRST.program();
    start_from_now_on(Some(&first));
    let mut cluster = Cluster::start(1);
    cluster.add_workers(&["w1", "w2"]);
    cluster.make_vault();
    cluster.slots_are_whole();
    let back_up = |cluster: &Cluster, seed: u64| {
        let bytes = cluster.fill("web", seed, 2 << 20);
        let job = cluster.begin_backup("web");
        (cluster.job_is(job, "done"), bytes)
    };
    let mut made: Vec<_> = (1..=6).map(|seed| back_up(&cluster, seed)).collect();
    start_from_now_on(None);
    let update = |cluster: &mut Cluster, worker: &str| {
        assert!(cluster.interrupt(worker).success());
        cluster.restart_worker(worker);
    };
    assert!(cluster.interrupt("c1").success());
    cluster.restart("c1");
    update(&mut cluster, "w1");
    until("the older worker works", || cluster.works("w2").then_some(()));
    let packs = cluster.packs();
    let refused = cluster.run(&SWEEP, &[]);
    assert!(refused.code != 0 && refused.to_string().contains("w2"), "{refused}");

    update(&mut cluster, "w2");
    let forgotten: Vec<String> = made.drain(..2).map(|(job, _)| job.point).collect();
    cluster.forget_points(&forgotten);
    cluster.free_all_space();
    assert!(cluster.packs() < packs);
    for (job, bytes) in &made {
        cluster.assert_restores(&job.point, "w2", bytes);
    }

    assert!(cluster.interrupt("w2").success());
    start_from_now_on(Some(&first));
    cluster.restart("w2");
    start_from_now_on(None);
    until("the older worker is there, and has no slots", || {
        let slots = cluster.slots();
        (cluster.works("w2") && slots["w2"] == 0 && slots["w1"] == 4096).then_some(())
    });
    for seed in 7..10 {
        let (job, bytes) = back_up(&cluster, seed);
        assert!(job.attempts.iter().all(|attempt| attempt.worker == "w1"), "{job:?}");
        cluster.assert_restores(&job.point, "w1", &bytes);
    }
}

#[test]
#[ignore = "long tier"]
fn long_a_swept_vault_in_two_stores_of_the_second_release_is_upgraded_with_its_cluster() {
    upgrade_swept_vault(SECOND);
}

#[test]
#[ignore = "long tier"]
fn long_a_swept_vault_in_two_stores_of_the_third_release_is_upgraded_with_its_cluster() {
    upgrade_swept_vault(THIRD);
}

#[test]
#[ignore = "long tier"]
fn long_a_swept_vault_in_two_stores_of_the_fourth_release_is_upgraded_with_its_cluster() {
    upgrade_swept_vault(FOURTH);
}

fn upgrade_swept_vault(release: Release) {
    start_from_now_on(Some(&release.program()));
    let mut cluster = Cluster::start(3);
    cluster.add_workers(&["w1", "w2"]);
    cluster.make_vault();
    cluster.slots_are_whole();
    let second = format!("file://{}", cluster.text("second"));
    cluster.verb(&["vault", "store", "add", "main", &second, "--yes"]);
    let back_up = |cluster: &Cluster, seed: u64| {
        let bytes = cluster.fill("web", seed, 1 << 20);
        let job = cluster.begin_backup("web");
        (cluster.job_is(job, "done").point, bytes)
    };
    let forget_two = |cluster: &Cluster, made: &mut Vec<(String, Vec<u8>)>| {
        let forgotten: Vec<String> = made.drain(..2).map(|(point, _)| point).collect();
        cluster.forget_points(&forgotten);
        cluster.free_all_space();
    };
    let mut made: Vec<_> = (1..=7).map(|seed| back_up(&cluster, seed)).collect();
    forget_two(&cluster, &mut made);
    until("the second store has moved packs", || {
        cluster.path("second/moved").exists().then_some(())
    });

    start_from_now_on(None);
    for (name, seed) in cluster.coordinators().into_iter().zip(10..) {
        assert!(cluster.interrupt(&name).success());
        cluster.restart(&name);
        cluster.settle();
        made.push(back_up(&cluster, seed));
    }
    for (name, seed) in cluster.workers().into_iter().zip(20..) {
        assert!(cluster.interrupt(&name).success());
        cluster.restart_worker(&name);
        made.push(back_up(&cluster, seed));
    }
    forget_two(&cluster, &mut made);
    assert_eq!(cluster.points(), made.iter().map(|(point, _)| point.clone()).collect());
    let verified = cluster.verb(&["vault", "verify", "main", "--level", "all"]);
    for store in 0..2 {
        assert_eq!(verified["stores"][store]["findings"], 0, "{verified}");
    }
    std::fs::remove_dir_all(cluster.path("store/packs")).unwrap();
    for (point, bytes) in &made {
        cluster.assert_restores(point, "w1", bytes);
    }
    cluster.assert_replicas_agree();
}

#[test]
fn the_version_before_a_tagged_one_is_the_tag_before_it() {
    let folder = tempfile::tempdir().unwrap();
    let root = folder.path();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/previous.sh");
    std::fs::create_dir(root.join("scripts")).unwrap();
    std::fs::copy(script, root.join("scripts/previous.sh")).unwrap();
    let run = |program: &str, args: &[&str]| {
        let mut command = Command::new(program);
        command
            .args(args)
            .current_dir(root)
            .env("GIT_CONFIG_GLOBAL", "/dev/null");
        for who in ["AUTHOR", "COMMITTER"] {
            command
                .env(format!("GIT_{who}_NAME"), "t")
                .env(format!("GIT_{who}_EMAIL"), "t@example");
        }
        let output = command.output().unwrap();
        assert!(output.status.success(), "{program} {args:?}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    run("git", &["init", "--quiet"]);
    let commit = || run("git", &["commit", "--quiet", "--allow-empty", "--message", "x"]);
    let before = || run("scripts/previous.sh", &["--which"]);
    commit();
    assert!(!before().starts_with('v'), "there is no tag yet");
    run("git", &["tag", "v0.1.0"]);
    assert!(!before().starts_with('v'), "the only version is this one");
    commit();
    assert_eq!(before(), "v0.1.0\n");
    run("git", &["tag", "v0.2.0"]);
    assert_eq!(before(), "v0.1.0\n");
}

#[test]
#[ignore = "long tier"]
fn long_damage_that_the_fourth_release_has_found_outlives_a_rolling_upgrade() {
    const VERIFY: [&str; 5] = ["vault", "verify", "main", "--level", "all"];
    start_from_now_on(Some(&FOURTH.program()));
    let mut cluster = Cluster::start(3);
    cluster.add_workers(&["w1", "w2"]);
    cluster.make_vault();
    cluster.slots_are_whole();
    // Each step of the upgrade gets an item whose data are still lost, and whose next backup must store them again.
    let steps = [cluster.coordinators(), cluster.workers()].concat();
    let back_up = |cluster: &Cluster, item: &str| cluster.job_is(cluster.begin_backup(item), "done").point;
    let mut items = Vec::new();
    cluster.verb(&["vault", "sweep", "main", "--pause"]);
    for (seed, name) in (1..).zip(&steps) {
        items.push((name, cluster.fill(name, seed, 400_000), back_up(&cluster, name)));
    }
    for pack in files(&cluster.path("store/packs")) {
        let mut bytes = std::fs::read(&pack).unwrap();
        bytes[5000] ^= 1;
        std::fs::write(pack, bytes).unwrap();
    }
    assert_eq!(cluster.run(&VERIFY, &[]).code, 3);

    start_from_now_on(None);
    for (name, bytes, _) in &items {
        assert!(
            !cluster.path("store/spares").exists(),
            "a released worker would not delete a spare"
        );
        assert!(cluster.interrupt(name).success());
        if cluster.workers().contains(name) {
            cluster.restart_worker(name);
        } else {
            cluster.restart(name);
            cluster.settle();
            cluster.let_lead(name);
        }
        cluster.run(&["vault", "verify", "main", "--level", "names"], &[]);
        assert_eq!(cluster.run(&["status", "--check"], &[]).code, 3, "after {name}");
        cluster.assert_restores(&back_up(&cluster, name), "w2", bytes);
    }

    cluster.run(&VERIFY, &[]);
    cluster.verb(&["status", "--check"]);
    assert_eq!(files(&cluster.path("store/spares")).len(), 1);
    for (_, bytes, old_point) in &items {
        cluster.assert_restores(old_point, "w1", bytes);
    }
    cluster.assert_replicas_agree();
}
