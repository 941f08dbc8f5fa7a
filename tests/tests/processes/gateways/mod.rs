//! Source workers, which reach the store only through gateways.

mod calls;
mod hostile;
mod silence;

use super::cluster::{Cluster, Pace, Place};
use super::program::until;
use super::providers::run_case;
use super::served::Served;
use tresor_tests::random::Random;

impl Cluster {
    /// A join token for a source worker, in a file.
    fn source_token(&self, name: &str) -> String {
        let token = self.verb(&[
            "cluster",
            "join-token",
            "create",
            "--role",
            "worker",
            "--trust",
            "source",
        ]);
        let file = format!("{name}.token");
        std::fs::write(self.path(&file), token["token"].as_str().unwrap()).unwrap();
        self.text(&file)
    }

    pub(super) fn add_source(&mut self, name: &str) {
        let here = Place {
            ip: String::new(),
            namespace: None,
        };
        self.start_worker_at(name, &here, &self.source_token(name), &[]);
        self.wait_for_worker(name);
    }
}

#[test]
fn a_source_worker_backs_up_deduplicates_and_restores_after_garbage_collection() {
    let mut cluster = Cluster::start_paced(1, Pace::Endless);
    cluster.add_worker("g1");
    cluster.add_source("hv1");
    cluster.make_vault();
    cluster.slots_are_whole();
    let mut bytes = Random::seeded(1).bytes(9 << 20);
    cluster.protect_on("direct", "g1", &bytes[..8 << 20]);
    let direct = cluster.job_is(cluster.begin_backup("direct"), "done").point;
    cluster.protect_on("web", "hv1", &bytes);
    let first = cluster.job_is(cluster.begin_backup("web"), "done");
    assert!(
        (1 << 20..5 << 18).contains(&first.counts.unwrap().bytes_stored),
        "{first:?}"
    );

    bytes[..7 << 20].copy_from_slice(&Random::seeded(2).bytes(7 << 20));
    std::fs::write(cluster.path("web.img"), &bytes).unwrap();
    cluster.job_is(cluster.begin_backup("web"), "done");
    let before = cluster.pack_bytes();
    cluster.verb(&["point", "remove", &direct, &first.point, "--forget", "--yes"]);
    cluster.verb(&["vault", "sweep", "main", "--now", "--yes"]);
    assert!(
        cluster.pack_bytes() < before - (6 << 20),
        "the parent's chunks have moved"
    );
    bytes[(8 << 20) - 1] ^= 1;
    std::fs::write(cluster.path("web.img"), &bytes).unwrap();
    let third = cluster.job_is(cluster.begin_backup("web"), "done");
    assert!(third.counts.unwrap().bytes_stored < 1 << 18, "{third:?}");
    cluster.assert_restores("web", "hv1", &bytes);
    cluster.verb(&["vault", "verify", "main"]);

    assert_eq!(cluster.slots().get("hv1").copied().unwrap_or(0), 0);
    let listed = cluster.verb(&["worker", "show", "hv1"]);
    assert_eq!(listed["trust"]["level"], "source", "{listed}");
    cluster.assert_all_jobs_succeed();

    let other = format!("file://{}", cluster.text("other"));
    cluster.verb(&["vault", "create", "other", "--store", &other]);
    cluster.verb(&["worker", "trust", "hv1", "source", "--only-vault", "main"]);
    let preview = cluster.run(&["item", "move", "web", "--to", "other", "--dry-run"], &[]);
    assert!(
        preview.stdout.contains("hv1 is not trusted with vault other"),
        "{preview}"
    );

    cluster.verb(&["worker", "trust", "g1", "source", "--only-vault", "main"]);
    let waiting = cluster.run(&["explain", "job", &cluster.begin_backup("web").to_string()], &[]);
    assert!(waiting.stdout.contains("no gateway"), "{waiting}");
    let status = cluster.run(&["status"], &[]);
    assert!(
        status.stdout.contains("no gateway of these vaults is online: main"),
        "{status}"
    );
    let target = format!("hv1:{}", cluster.text("never.img"));
    let preview = cluster.run(&["restore", "web", "--to", &target, "--dry-run"], &[]);
    assert!(
        preview.to_string().contains("no gateway of the vault is online"),
        "{preview}"
    );
}

#[test]
fn an_export_and_a_backup_go_on_with_a_gateway_that_their_leases_do_not_name() {
    let mut cluster = Cluster::start_paced(1, Pace::Endless);
    cluster.add_worker("g1");
    cluster.add_source("hv1");
    cluster.make_vault();
    cluster.slots_are_whole();
    let bytes = Random::seeded(1).bytes(8 << 20);
    cluster.protect_on("web", "hv1", &bytes);
    cluster.job_is(cluster.begin_backup("web"), "done");
    let served = Served::start(&cluster, "web", "hv1");

    cluster.kill("g1");
    let backup = cluster.begin_backup("web");
    cluster.job_is(backup, "running");
    cluster.add_worker("g2");

    served.assert_reads(&cluster, &bytes, 0);
    assert_eq!(cluster.job_is(backup, "done").attempts.len(), 1);
    assert_eq!(cluster.job(served.job).attempts.len(), 1);
}

#[test]
#[ignore = "long tier"]
fn long_no_job_fails_when_one_of_two_gateways_is_killed() {
    const LENGTH: usize = 100 << 20;
    let mut cluster = Cluster::start(1);
    cluster.add_workers(&["g1", "g2"]);
    cluster.add_source("hv1");
    cluster.make_vault();
    cluster.slots_are_whole();
    for (round, killed) in ["g1", "g2"].into_iter().enumerate() {
        let disks = [0, 1].map(|number| {
            (
                format!("vm{round}{number}"),
                Random::seeded(round as u64 * 2 + number).bytes(LENGTH),
            )
        });
        disks
            .iter()
            .for_each(|(item, bytes)| cluster.protect_on(item, "hv1", bytes));
        let (packs, jobs) = (
            cluster.packs(),
            disks.each_ref().map(|(item, _)| cluster.begin_backup(item)),
        );
        until("a pack has arrived", || (cluster.packs() > packs).then_some(()));
        cluster.kill(killed);
        for job in jobs {
            assert_eq!(cluster.job_is(job, "done").attempts.len(), 1);
        }
        cluster.restart_worker(killed);
        disks
            .iter()
            .for_each(|(item, bytes)| cluster.assert_restores(item, "hv1", bytes));
    }
    let (bytes, served) = (Random::seeded(0).bytes(LENGTH), Served::start(&cluster, "vm00", "hv1"));
    for (part, killed) in ["g1", "g2"].into_iter().enumerate() {
        cluster.kill(killed);
        served.assert_reads(&cluster, &bytes, part * LENGTH / 2);
        cluster.restart_worker(killed);
    }
}

#[test]
#[ignore = "long tier"]
fn long_a_connection_is_tested_kept_from_sources_and_rotated_during_a_backup() {
    run_case("fleet/connections.py", "long_rotation");
}

#[test]
#[ignore = "long tier"]
fn long_no_backup_of_a_source_worker_relies_on_an_archived_pack() {
    run_case("fleet/archived.py", "long_archived");
}
