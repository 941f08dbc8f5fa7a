//! One broken host harms no other. Each cell of the table breaks one host of a fresh cluster, whose hosts are network namespaces.
//!
//! The other hosts' backups must end in time and restore equal, and `status` must name the broken host and no other.

mod faults;

use std::time::{Duration, Instant};

use tresor_testkit::wait::Wait;
use tresor_tests::random::Random;

use super::cluster::{Cluster, Pace};
use super::network::Network;
use super::program::{Process, until_for_good};
use super::watch::page;
use faults::{LoopDisk, SECRET};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// It runs jobs, and owns no slots.
    Worker,
    Owner,
    Follower,
    Leader,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    HungDisk,
    FullDisk,
    /// The host's packets to its peers are lost. A worker still reaches the coordinators.
    OneWayPartition,
    Stopped,
    /// A worker lacks the shared disks, an owner the store, and a coordinator its data.
    MissingMount,
    /// A worker has a wrong secret for the bucket, and a coordinator the certificate of another cluster.
    WrongCredentials,
}

macro_rules! cells {
    ($($name:ident: $role:ident, $fault:ident;)*) => {
        $(#[test]
        #[ignore = "long tier"]
        fn $name() {
            run_cell(Role::$role, Fault::$fault);
        })*
    };
}

cells! {
    long_worker_with_hung_disk: Worker, HungDisk;
    long_worker_with_full_disk: Worker, FullDisk;
    long_worker_with_one_way_partition: Worker, OneWayPartition;
    long_worker_with_stopped_process: Worker, Stopped;
    long_worker_with_missing_mount: Worker, MissingMount;
    long_worker_with_wrong_credentials: Worker, WrongCredentials;
    long_owner_with_hung_disk: Owner, HungDisk;
    long_owner_with_full_disk: Owner, FullDisk;
    long_owner_with_one_way_partition: Owner, OneWayPartition;
    long_owner_with_stopped_process: Owner, Stopped;
    long_owner_with_missing_mount: Owner, MissingMount;
    long_owner_with_wrong_credentials: Owner, WrongCredentials;
    long_follower_with_hung_disk: Follower, HungDisk;
    long_follower_with_full_disk: Follower, FullDisk;
    long_follower_with_one_way_partition: Follower, OneWayPartition;
    long_follower_with_stopped_process: Follower, Stopped;
    long_follower_with_missing_mount: Follower, MissingMount;
    long_follower_with_wrong_credentials: Follower, WrongCredentials;
    long_leader_with_hung_disk: Leader, HungDisk;
    long_leader_with_full_disk: Leader, FullDisk;
    long_leader_with_one_way_partition: Leader, OneWayPartition;
    long_leader_with_stopped_process: Leader, Stopped;
    long_leader_with_missing_mount: Leader, MissingMount;
    long_leader_with_wrong_credentials: Leader, WrongCredentials;
}

const HEALTHY: [&str; 2] = ["w1", "w2"];
const DISK: usize = 1 << 20;
/// Items that any worker may back up.
const SHARED_ITEMS: u64 = 12;
/// The first backup finds the fault. That takes ten seconds on an idle machine; a lease, which it must not wait for, takes thirty.
const FIRST_BACKUP: Duration = Duration::from_secs(25);
/// A stalled coordinator notices that after ten seconds. An election and the clients' timeouts follow.
const FIRST_BACKUP_WITHOUT_COORDINATOR: Duration = Duration::from_secs(60);
const LATER_BACKUP: Duration = Duration::from_secs(10);
const NAMED: Duration = Duration::from_secs(60);

/// The fields are dropped in this order.
struct Cell {
    disk: LoopDisk,
    cluster: Cluster,
    _minio: Option<Process>,
    network: Network,
    role: Role,
    /// The host that breaks.
    victim: &'static str,
}

impl Cell {
    fn start(role: Role, fault: Fault) -> Option<Self> {
        let network = Network::or_skipped(6)?;
        let places = network.places();
        let mut cluster = Cluster::start_at(&places[..1], Pace::Real);
        let is_worker = matches!(role, Role::Worker | Role::Owner);
        // The name c0 sorts first, so the workers call that coordinator first.
        let victim = if is_worker { "w3" } else { "c0" };
        let disk = LoopDisk::mount(cluster.path(victim));
        if !is_worker {
            cluster.add_coordinator("c0", &places[1]);
            cluster.add_coordinator("c2", &places[2]);
        }
        let minio =
            (is_worker && fault == Fault::WrongCredentials).then(|| faults::start_minio(&cluster.path("minio")));
        for (name, place) in ["w1", "w2", "w3"].into_iter().zip(&places[3..]) {
            let (home, token) = (
                cluster.text(&format!("{name}-home")),
                cluster.join_token("worker", name),
            );
            faults::set_credentials(home.as_ref(), SECRET);
            let mut options = vec!["--home", &home];
            options.extend((name == victim && role == Role::Worker).then_some("--no-slots"));
            cluster.start_worker_at(name, place, &token, &options);
        }
        for name in ["w1", "w2", "w3"] {
            cluster.wait_for_worker(name);
        }
        if minio.is_some() {
            cluster.verb(&["vault", "create", "main", "--store", "s3://vaults/main"]);
        } else {
            cluster.make_vault();
        }
        cluster.slots_are_whole();
        assert_eq!(cluster.slots()["w3"] > 0, role != Role::Worker);
        if role == Role::Leader {
            cluster.let_lead("c0");
        }
        std::fs::create_dir(cluster.path("disks")).unwrap();
        Some(Self {
            disk,
            cluster,
            _minio: minio,
            network,
            role,
            victim,
        })
    }

    fn is_worker(&self) -> bool {
        matches!(self.role, Role::Worker | Role::Owner)
    }

    /// Writes the disk of an item.
    fn write(&self, item: &str, seed: u64) -> Vec<u8> {
        let bytes = Random::seeded(seed).bytes(DISK);
        std::fs::write(self.cluster.path(&format!("disks/{item}.img")), &bytes).unwrap();
        bytes
    }

    fn protect(&self, item: &str, seed: u64, workers: [&str; 2]) -> Vec<u8> {
        let bytes = self.write(item, seed);
        let disk = format!("vda={}", self.cluster.text(&format!("disks/{item}.img")));
        self.cluster
            .verb(&["item", "protect", item, &disk, workers[0], workers[1]]);
        bytes
    }

    fn inject(&mut self, fault: Fault) {
        let (is_worker, victim, cluster) = (self.is_worker(), self.victim, &mut self.cluster);
        match fault {
            Fault::HungDisk => self.disk.freeze(),
            Fault::FullDisk => self.disk.fill(),
            Fault::Stopped => cluster.pause(&[victim]),
            Fault::OneWayPartition => {
                let host = |name: &str| cluster.place(name).namespace.clone().unwrap();
                for peer in if is_worker { HEALTHY } else { ["c1", "c2"] } {
                    self.network.deafen(&host(victim), &host(peer));
                }
            }
            Fault::MissingMount if is_worker => {
                let folder = if self.role == Role::Owner { "store" } else { "disks" };
                faults::hide_from(cluster.process_id(victim), &cluster.path(folder));
                // Real backups take time. Without that, one healthy worker may do all, and the broken one shows nothing.
                for worker in HEALTHY {
                    cluster.verb(&["limit", "set", "worker", worker, "--upload", "1MB/s"]);
                }
            }
            Fault::WrongCredentials if is_worker => {
                assert!(cluster.interrupt(victim).success());
                faults::set_credentials(&cluster.path("w3-home"), "a-wrong-secret");
                cluster.restart(victim);
            }
            Fault::MissingMount | Fault::WrongCredentials => {
                cluster.kill(victim);
                let (own, other) = (cluster.path(victim), cluster.text("other"));
                std::fs::create_dir(own.join("hidden")).unwrap();
                std::fs::rename(own.join("identity"), own.join("hidden/identity")).unwrap();
                if fault == Fault::MissingMount {
                    std::fs::rename(own.join("raft"), own.join("hidden/raft")).unwrap();
                } else {
                    cluster.alone(&[
                        "cluster",
                        "init",
                        "other",
                        "--address",
                        &cluster.address(victim),
                        "--data",
                        &other,
                    ]);
                    std::os::unix::fs::symlink(format!("{other}/identity"), own.join("identity")).unwrap();
                }
                cluster.restart(victim);
            }
        }
    }

    /// Backs up new data of a healthy host. Returns the data, and how long that took.
    fn back_up(&self, host: &str, seed: u64) -> (Vec<u8>, Duration) {
        // Real time: only the long tests of the table call this.
        let (bytes, began) = (self.write(host, seed), Instant::now());
        self.cluster.verb(&["backup", "--item", host]);
        (bytes, began.elapsed())
    }

    fn queue(&self, item: &str) -> String {
        self.cluster.verb(&["backup", "--item", item, "--detach"])["job"].to_string()
    }

    /// The hosts that `status` calls faulty, offline or nearly full.
    fn named_hosts(&self) -> Vec<String> {
        let status = self.cluster.run(&["status"], &[]).value();
        let (verdict, attention) = (
            status["verdict"]["summary"].as_str().unwrap(),
            status["warnings"].as_array().unwrap(),
        );
        assert!(
            !verdict.contains("in danger"),
            "one host must not make a store look lost: {attention:?}"
        );
        let is_named = |host: &String| {
            let mut sentences = attention.iter().filter_map(|sentence| sentence.as_str());
            sentences.any(|sentence| {
                sentence.starts_with("Offline ") && sentence.contains(host)
                    || sentence.starts_with(&format!("Worker {host} has"))
                    || sentence.starts_with(&format!("The disk of coordinator {host}"))
            })
        };
        let hosts = self.cluster.coordinators().into_iter().chain(self.cluster.workers());
        hosts.filter(is_named).collect()
    }
}

fn run_cell(role: Role, fault: Fault) {
    let Some(mut cell) = Cell::start(role, fault) else {
        return;
    };
    for (seed, host) in (1..).zip(["w1", "w2", "w3"]) {
        cell.protect(host, seed, ["--worker", host]);
    }
    let shared: Vec<(String, Vec<u8>)> = (0..SHARED_ITEMS)
        .map(|number| format!("shared-{number}"))
        .zip(100..)
        .map(|(item, seed)| (item.clone(), cell.protect(&item, seed, ["--worker-label", "any=yes"])))
        .collect();
    cell.back_up("w1", 10);
    assert_eq!(cell.named_hosts(), [""; 0]);

    cell.inject(fault);
    let (_, first) = cell.back_up("w1", 11);
    let limit = if cell.is_worker() {
        FIRST_BACKUP
    } else {
        FIRST_BACKUP_WITHOUT_COORDINATOR
    };
    assert!(first < limit, "the first backup took {first:?}");

    // Some faults show only in the host's own work. A cut-off worker needs two minutes for a backup, so it gets only its own.
    // Real time: only the long tests of the table call this.
    let began = Instant::now();
    let queue_shared = || Vec::from_iter(shared.iter().map(|(item, _)| cell.queue(item)));
    cell.queue("w3");
    let jobs = (fault != Fault::OneWayPartition).then(queue_shared);
    let wait = Wait::within(NAMED).every(Duration::from_secs(1));
    let named = wait.poll("status names a host", || {
        Some(cell.named_hosts()).filter(|named| !named.is_empty())
    });
    assert_eq!(named, [cell.victim]);
    let named_after = began.elapsed();
    for job in jobs.unwrap_or_else(queue_shared) {
        let wait = Wait::within(Duration::from_secs(180)).every(Duration::from_millis(500));
        wait.poll(format!("job {job} is done"), || {
            let shown = cell.cluster.run(&["job", "show", &job], &[]).value();
            assert_ne!(shown["state"], "failed", "{shown}");
            (shown["state"] == "done").then_some(())
        });
    }

    if !cell.is_worker() {
        let is_unhealthy =
            || !page(&cell.cluster.http_address("c0"), "/healthz").is_ok_and(|page| page.ends_with("ok\n"));
        if fault == Fault::HungDisk {
            until_for_good("the health page fails", || is_unhealthy().then_some(()));
        }
        // The workers must still learn of a new slot map.
        assert!(cell.cluster.terminate("w3").success());
    }
    let mut slowest = Duration::ZERO;
    for (seed, host) in (20..).zip(HEALTHY) {
        let (bytes, took) = cell.back_up(host, seed);
        assert!(took < LATER_BACKUP, "a later backup of {host} took {took:?}");
        slowest = slowest.max(took);
        cell.cluster.assert_restores(host, "w1", &bytes);
    }
    for (item, bytes) in &shared {
        cell.cluster.assert_restores(item, "w2", bytes);
    }
    #[expect(clippy::print_stderr, reason = "the figures of this cell")]
    {
        eprintln!(
            "{role:?}, {fault:?}: first backup {first:.1?}, later ones {slowest:.1?}, named after {named_after:.1?}"
        );
    }
}

#[test]
#[ignore = "long tier"]
fn long_a_worker_without_the_mount_of_a_replica_is_named_and_the_replica_stays_safe() {
    let Some(cell) = Cell::start(Role::Owner, Fault::MissingMount) else {
        return;
    };
    let replica = format!("file://{}", cell.cluster.text("replica"));
    cell.cluster
        .verb(&["vault", "store", "add", "main", &replica, "--role", "direct", "--yes"]);
    cell.protect("w3", 1, ["--worker", "w3"]);
    cell.back_up("w3", 2);
    faults::hide_from(cell.cluster.process_id("w3"), &cell.cluster.path("replica"));
    // Each backup leaves the replica a backlog, whose copy job may go to any worker.
    let mut seeds = 3..;
    let named = Wait::within(NAMED)
        .every(Duration::from_secs(1))
        .poll("status names a host", || {
            cell.back_up("w3", seeds.next().unwrap());
            Some(cell.named_hosts()).filter(|named| !named.is_empty())
        });
    assert_eq!(named, ["w3"]);
}
