//! A recovery point that a process of a worker serves, as its clients and the system see it.

use bytes::BytesMut;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tresor_tests::servers::is_served;
use tresor_worker::nbd::NbdClient;

use super::cluster::Cluster;
use super::program::until;
use crate::serve::{connect, socket};

/// How much of a disk is read.
const PART: usize = 8 << 20;

/// A point that is served. Its process ends with this, also when the test fails.
pub(super) struct Served {
    /// The home of the cluster, by which its processes are known.
    home: String,
    process: Pid,
    pub(super) job: u64,
    address: String,
    /// It was connected before anything happened.
    client: NbdClient,
}

/// The process that serves for the workers with this home.
fn process(home: &str) -> Option<Pid> {
    let words = ["", "worker", "serve", "--home", home, ""].join("\0");
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let mut numbers = processes.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let is_meant = |number: &i32| {
        let command = std::fs::read(format!("/proc/{number}/cmdline")).unwrap_or_default();
        String::from_utf8_lossy(&command).contains(&words)
    };
    numbers.find(is_meant).map(Pid::from_raw)
}

impl Served {
    /// Has a worker serve the newest point of an item.
    pub(super) fn start(cluster: &Cluster, item: &str, worker: &str) -> Self {
        let served = cluster.verb(&["serve", item, "--worker", worker]);
        let home = cluster.text("home");
        let address = served["disks"][0]["address"].as_str().unwrap().to_owned();
        Self {
            process: process(&home).unwrap_or_else(|| panic!("no process serves the point: {served}")),
            home,
            job: served["job"].as_u64().unwrap(),
            client: cluster.runtime().block_on(connect(&address)),
            address,
        }
    }

    /// Reads a part of the disk over the first connection, and over a new one. Of a part that nobody has read yet, the process has nothing in memory.
    pub(super) fn assert_reads(&self, cluster: &Cluster, bytes: &[u8], from: usize) {
        cluster.runtime().block_on(async {
            let next = connect(&self.address).await;
            for client in [&self.client, &next] {
                let read = client.read(from as u64, BytesMut::zeroed(PART)).await.unwrap();
                assert!(read[..] == bytes[from..from + PART], "the disk is another one");
            }
        });
    }

    /// Waits until the next life of the worker has gone on with the job, which needs no other process for that.
    pub(super) fn is_found_again(&self, cluster: &Cluster) {
        until("the job goes on with the next life of its worker", || {
            let job = cluster.job(self.job);
            let is_served = job.served.iter().any(|disk| disk.address == self.address);
            (job.state == "running" && job.attempts.len() > 1 && is_served).then_some(())
        });
        assert_eq!(process(&self.home), Some(self.process));
    }

    /// Cancels the job, and waits until its process has ended.
    pub(super) fn end(self, cluster: &Cluster) {
        cluster.verb(&["job", "cancel", &self.job.to_string()]);
        cluster.job_is(self.job, "cancelled");
        until("the process has ended", || {
            let is_there = process(&self.home).is_some() || is_served(socket(&self.address));
            (!is_there).then_some(())
        });
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        if process(&self.home) == Some(self.process) {
            // It may end at this moment.
            let _ = kill(self.process, Signal::SIGKILL);
        }
    }
}
