//! Recovery points are served by a worker's process, and real clients read them.
//!
//! What a host lacks of these clients is skipped by name.

mod over_tls;

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use serde_json::json;
use tresor_proto::v1;
use tresor_storage::bounds::SEGMENT;
use tresor_testkit::wait::{Wait, limit};
use tresor_tests::machine::Daemon;
use tresor_tests::random::Random;
use tresor_tests::servers::{Servers, is_served};
use tresor_worker::nbd::{NbdClient, NbdOptions};

use crate::in_process::{Cluster, PATIENCE, key};

const PAUSE: Duration = Duration::from_millis(50);

async fn job(cluster: &Cluster, id: u64) -> v1::Job {
    let request = cluster.ask(v1::GetJobRequest { id });
    cluster.admin.clone().get_job(request).await.unwrap().into_inner()
}

/// Waits until the disks of a job can be read, by an attempt after so many others.
async fn served(cluster: &Cluster, id: u64, others: usize) -> v1::ServedDisk {
    let wait = Wait::begin().every(PAUSE);
    loop {
        let now = job(cluster, id).await;
        if let (Some(disk), true) = (now.served.first(), now.attempts.len() > others) {
            return disk.clone();
        }
        wait.tick(format!("{now:?}")).await;
    }
}

/// The path in `nbd+unix:///vda?socket=PATH`.
pub(crate) fn socket(address: &str) -> &Path {
    Path::new(address.strip_prefix("nbd+unix:///vda?socket=").unwrap())
}

async fn read(client: &NbdClient, bytes: &[u8]) -> bool {
    let read = client.read(0, BytesMut::zeroed(bytes.len())).await;
    read.unwrap()[..] == *bytes
}

/// Has a worker serve a point at a socket. Answers the job.
async fn serve(cluster: &Cluster, point: &str) -> u64 {
    serve_at(cluster, point, "").await
}

async fn serve_at(cluster: &Cluster, point: &str, listen: &str) -> u64 {
    let request = cluster.ask(v1::StartServeRequest {
        idempotency_key: key(),
        point: point.to_owned(),
        host: String::from("w1"),
        listen: listen.to_owned(),
        ..Default::default()
    });
    let job = cluster.admin.clone().start_serve(request).await;
    job.unwrap().into_inner().id
}

/// Reads the disk `vda` that is served at a socket.
pub(crate) async fn connect(address: &str) -> NbdClient {
    let options = NbdOptions {
        export: String::from("vda"),
        ..NbdOptions::default()
    };
    NbdClient::connect(socket(address), &options).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_point_is_served_until_its_job_ends_whatever_its_worker_does() {
    let (cluster, servers) = (Cluster::found().await, Servers::start());
    let membership = cluster.join("w1").await;
    let start = || cluster.start_with(&cluster.path("w1"), "w1", &membership, (None, Some(servers.apart())));
    let worker = start();
    cluster.make_vault().await;
    let file = cluster.path("web.img");
    let bytes = Random::seeded(3).bytes(3 * SEGMENT as usize + 4608);
    std::fs::write(&file, &bytes).unwrap();
    cluster.back_up("w1", &file).await;
    let id = serve(&cluster, "web").await;
    let found = served(&cluster, id, 0).await;
    assert_eq!((found.name.as_str(), found.size), ("vda", bytes.len() as u64));
    let client = connect(&found.address).await;
    assert!(read(&client, &bytes).await);

    // The worker is updated.
    worker.stop().await;
    assert!(read(&client, &bytes).await, "its process goes on");
    let worker = start();
    let again = served(&cluster, id, 1).await;
    assert_eq!((again.address.as_str(), servers.count()), (found.address.as_str(), 1));
    assert!(read(&client, &bytes).await);

    read_by_others(&found.address, &file);
    let request = cluster.ask(v1::CancelJobRequest {
        idempotency_key: key(),
        id,
    });
    cluster.admin.clone().cancel_job(request).await.unwrap();
    let begun = Instant::now();
    while job(&cluster, id).await.state != "cancelled" || is_served(socket(&found.address)) {
        assert!(begun.elapsed() < limit(PATIENCE));
        tokio::time::sleep(PAUSE).await;
    }
    worker.stop().await;
    cluster.stop().await;
}

/// A `qemu-storage-daemon` that copies a served disk into a file, at 8 MiB a second.
fn mirror(address: &str, to: &Path) -> Daemon {
    let server = json!({ "type": "unix", "path": socket(address) });
    let nodes = [
        json!({ "driver": "nbd", "node-name": "point", "read-only": true, "server": server, "export": "vda", "reconnect-delay": 60 }),
        json!({ "driver": "file", "node-name": "copy", "filename": to }),
    ];
    let nodes = nodes.map(|node| node.to_string());
    let mut daemon = Daemon::start(&nodes);
    let order = json!({ "job-id": "copy", "device": "point", "target": "copy", "sync": "full", "speed": 8 << 20 });
    daemon.ask("blockdev-mirror", &order).unwrap();
    daemon
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_qemu_mirrors_a_served_disk_whoever_dies_meanwhile() {
    let (cluster, servers) = (Cluster::found().await, Servers::start());
    let membership = cluster.join("w1").await;
    let worker = cluster.start_with(&cluster.path("w1"), "w1", &membership, (None, Some(servers.apart())));
    cluster.make_vault().await;
    let file = cluster.path("web.img");
    let bytes = Random::seeded(5).bytes(4 * SEGMENT as usize);
    std::fs::write(&file, &bytes).unwrap();
    cluster.back_up("w1", &file).await;
    let found = served(&cluster, serve(&cluster, "web").await, 0).await;

    let copy = cluster.path("copy.img");
    std::fs::write(&copy, vec![0; bytes.len()]).unwrap();
    drop(mirror(&found.address, &copy));
    let mut daemon = mirror(&found.address, &copy);
    tokio::time::sleep(Duration::from_millis(300)).await;
    servers.kill();
    let begun = Instant::now();
    loop {
        let jobs = daemon.ask("query-block-jobs", &json!({})).unwrap();
        if jobs[0]["ready"] == true {
            break;
        }
        assert!(jobs[0].is_object() && begun.elapsed() < limit(PATIENCE), "{jobs}");
        tokio::time::sleep(PAUSE).await;
    }
    daemon.ask("quit", &json!({})).unwrap();
    assert!(std::fs::read(&copy).unwrap() == bytes, "the copy is another disk");
    assert!(servers.count() > 0, "another process serves the point");
    worker.stop().await;
    cluster.stop().await;
}

/// The largest file below a folder.
fn largest(folder: &Path) -> (u64, PathBuf) {
    let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let files = entries.map(|path| match path.is_dir() {
        true => largest(&path),
        false => (std::fs::metadata(&path).unwrap().len(), path),
    });
    files.max().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_served_point_has_what_a_later_backup_stored_again() {
    let (cluster, servers) = (Cluster::found().await, Servers::start());
    let membership = cluster.join("w1").await;
    let worker = cluster.start_with(&cluster.path("w1"), "w1", &membership, (None, Some(servers.apart())));
    cluster.make_vault().await;
    let file = cluster.path("web.img");
    let bytes = Random::seeded(4).bytes(3 * SEGMENT as usize);
    std::fs::write(&file, &bytes).unwrap();
    let first = cluster.back_up("w1", &file).await.point;

    let (length, pack) = largest(&cluster.path("store"));
    let damaged = std::fs::OpenOptions::new().write(true).open(pack).unwrap();
    damaged.write_all_at(&[0; 64], length / 2).unwrap();
    let request = cluster.ask(v1::StartVerifyRequest {
        idempotency_key: key(),
        vault: String::from("main"),
        level: String::from("contents"),
        ..Default::default()
    });
    let verified = cluster.admin.clone().start_verify(request).await.unwrap();
    assert!(cluster.done(verified.into_inner()).await.findings > 0);
    let again = cluster.back_up("w1", &file).await;
    assert!(again.counts.unwrap().bytes_new > 0, "what was lost is stored again");

    let found = served(&cluster, serve(&cluster, &first).await, 0).await;
    assert!(read(&connect(&found.address).await, &bytes).await);
    worker.stop().await;
    cluster.stop().await;
}

/// Runs a program of others; none, if it is not installed.
fn ran(words: &[&str]) -> Option<Output> {
    match Command::new(words[0]).args(&words[1..]).output() {
        Ok(output) => Some(output),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            tresor_testkit::needs::missing(words[0]);
            None
        }
        Err(error) => panic!("{words:?}: {error}"),
    }
}

/// Whatever a host has of them reads the disk.
fn read_by_others(address: &str, file: &Path) {
    let file = file.to_str().unwrap();
    let (copy, uri) = (format!("{file}.copy"), format!("--uri={address}"));
    let reads = ["--rw=randread", "--bs=4k", "--iodepth=16", "--io_size=8M", "--readonly"];
    for words in [
        &["qemu-img", "compare", "-f", "raw", "-F", "raw", address, file][..],
        &["qemu-io", "-r", "-f", "raw", "-c", "read 1M 64k", address],
        &["nbdinfo", "--map", address],
        &["nbdcopy", address, &copy],
        &[&["fio", "--name=reads", "--ioengine=nbd", &uri][..], &reads].concat(),
    ] {
        if let Some(output) = ran(words) {
            assert!(output.status.success(), "{words:?}: {output:?}");
        }
    }
    if let Ok(copied) = std::fs::read(&copy) {
        assert!(copied == std::fs::read(file).unwrap(), "nbdcopy copies the disk");
    }
}
