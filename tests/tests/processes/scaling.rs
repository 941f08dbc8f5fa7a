//! Scaling in: a stopping worker hands its slots over, and the cluster forgets an ephemeral one. Maintenance keeps no restore waiting.

use std::time::{Duration, Instant};

use super::cluster::{Cluster, Pace, Place};
use super::program::{until, until_for_good};

const HERE: Place = Place {
    ip: String::new(),
    namespace: None,
};

#[test]
#[ignore = "long tier"]
fn long_a_terminated_worker_hands_its_slots_over_and_an_interrupted_one_keeps_them() {
    let mut cluster = Cluster::start(1);
    cluster.add_workers(&["w1", "w2"]);
    cluster.make_vault();
    cluster.slots_are_shared();
    cluster.slots_are_whole();
    let before = cluster.slots();
    assert!(cluster.interrupt("w2").success());
    assert_eq!(cluster.slots(), before);
    cluster.restart_worker("w2");

    assert!(cluster.terminate("w2").success());
    assert_eq!(cluster.slots()["w1"], 4096);
    let bytes = cluster.fill("web", 1, 4 << 20);
    let began = Instant::now();
    cluster.verb(&["backup", "--item", "web"]);
    assert!(began.elapsed() < Duration::from_secs(15), "{:?}", began.elapsed());
    cluster.assert_restores("web", "w1", &bytes);
}

#[test]
fn an_ephemeral_worker_backs_up_hosts_nothing_and_is_forgotten_when_it_stops() {
    let mut cluster = Cluster::start_paced(1, Pace::Endless);
    cluster.add_worker_at("w1", &HERE, &["--ephemeral", "--no-slots"]);
    cluster.make_vault();
    let bytes = cluster.fill("web", 1, 1 << 20);
    cluster.verb(&["backup", "--item", "web"]);
    cluster.assert_restores("web", "w1", &bytes);
    assert_eq!(cluster.verb(&["worker", "show", "w1"])["ephemeral"], true);
    let refused = cluster.run(&["serve", "web", "--worker", "w1"], &[]);
    assert!(
        refused.code != 0 && refused.to_string().contains("w1 is ephemeral"),
        "{refused}"
    );

    let (addresses, token, data) = (
        cluster.addresses(),
        cluster.join_token("worker", "twin"),
        cluster.text("twin"),
    );
    let twin = [
        "worker",
        "start",
        "--join",
        &addresses,
        "--token-file",
        &token,
        "--name",
        "w1",
        "--data",
        &data,
    ];
    let refused = cluster.run(&twin, &[]);
    assert!(refused.stderr.contains("tresor worker remove w1"), "{refused}");

    assert!(cluster.terminate("w1").success());
    assert_eq!(cluster.listed_workers(), []);
    // The same directory and the same name join again.
    cluster.add_worker_at("w1", &HERE, &["--ephemeral", "--no-slots"]);
    cluster.assert_restores("web", "w1", &bytes);
}

#[test]
fn a_restore_and_a_backup_run_while_verifies_hold_all_permits() {
    let mut cluster = Cluster::start_paced(1, Pace::Endless);
    cluster.add_worker_at("w1", &HERE, &["--no-slots"]);
    cluster.make_vault();
    let bytes = cluster.fill("web", 1, 4 << 20);
    cluster.verb(&["backup", "--item", "web"]);
    assert!(cluster.interrupt("w1").success());
    // At this rate they outlast the test.
    let verifies = [&[][..], &["--point", "web"]].map(|scope| {
        let verify = ["vault", "verify", "main", "--level", "all", "--detach"];
        let job = cluster.verb(&[&verify[..], scope].concat())["job"].to_string();
        cluster.verb(&["limit", "set", "job", &job, "--download", "1000B/s"]);
        job
    });
    cluster.restart("w1");
    for job in &verifies {
        until("the worker has the lease", || {
            cluster.log("w1").contains(&format!("job={job} ")).then_some(())
        });
    }

    cluster.assert_restores("web", "w1", &bytes);
    cluster.verb(&["backup", "--item", "web"]);
    for job in verifies {
        until_for_good("the verify still runs", || {
            (cluster.job(job.parse().unwrap()).state == "running").then_some(())
        });
    }
}
