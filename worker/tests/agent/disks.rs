//! Points of several disks, restored side by side.

use tresor_worker::source::{DiskFormat, in_use};

use super::*;

/// Disks of the point, in its order. What the second one consists of lies in packs of its own.
const DISKS: [&str; 3] = ["vda", "vdb", "vdc"];

/// A point of which one disk can be held, or damaged, alone.
struct Several {
    point: PointId,
    /// Files with what the second disk needs and no other does.
    packs: Vec<String>,
    to: PathBuf,
}

impl Several {
    async fn new(cluster: &Cluster) -> Self {
        let disks: Vec<PathBuf> = (1..)
            .zip(DISKS)
            .map(|(seed, name)| cluster.disk(name, seed, SIZE))
            .collect();
        cluster.run(cluster.backup(ItemId([6; 16]), &disks[1])).await.unwrap();
        let packs = cluster.names("packs");
        let named: Vec<(&str, &Path)> = DISKS.into_iter().zip(disks.iter().map(PathBuf::as_path)).collect();
        let point = cluster.run(cluster.backup_disks(ITEM, &named)).await.unwrap();
        Self {
            point,
            packs,
            to: cluster.path("restored"),
        }
    }

    /// Lets the second disk wait for the store.
    fn hold(&self, cluster: &Cluster) {
        let store = format!("{}/", cluster.path("store").display());
        for pack in &self.packs {
            cluster.gate.hold("read", pack.strip_prefix(&store).unwrap());
        }
    }

    /// Whether two of three disks are written, and the third is not, as a beat has it.
    fn waits_for_one(&self, cluster: &Cluster, job: JobId) -> bool {
        let said = cluster.fake.progress(job);
        said.is_some_and(|said| (said.bytes_done, said.bytes_total) == (2 * SIZE as u64, 3 * SIZE as u64))
    }

    /// What is in the folder to which it is restored.
    fn there(&self) -> Vec<String> {
        let Ok(entries) = std::fs::read_dir(&self.to) else {
            return Vec::new();
        };
        let mut names: Vec<String> = entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    fn check(&self) {
        assert_eq!(self.there(), ["vda.raw", "vdb.raw", "vdc.raw"]);
        for (seed, name) in (1..).zip(DISKS) {
            let there = std::fs::read(self.to.join(format!("{name}.raw"))).unwrap();
            assert!(there == noise(seed, SIZE), "{name}");
        }
    }
}

/// Threads of this process that compute.
fn cores() -> usize {
    let tasks = std::fs::read_dir("/proc/self/task").unwrap();
    let names = tasks.filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("comm")).ok());
    names.filter(|name| name.starts_with("tresor-core-")).count()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_disk_that_waits_for_the_store_keeps_no_other_waiting_and_all_appear_together() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let several = Several::new(&cluster).await;
    several.hold(&cluster);
    let job = cluster.fake.enqueue(cluster.restore(several.point, &several.to));
    until("the others are written", || several.waits_for_one(&cluster, job)).await;
    let there = several.there();
    assert!(
        there.len() == 3 && there.iter().all(|name| name.starts_with('.')),
        "{there:?}"
    );
    until("all disks share the worker's cores", || cores() == 2).await;
    cluster.gate.open();
    cluster.fake.done(job).await;
    several.check();
    assert_eq!(cluster.fake.job(job).counts.bytes_logical, 3 * SIZE as u64);
    worker.stop().await;
}

#[tokio::test]
async fn a_restore_that_lost_its_lease_leaves_only_partial_files_and_the_next_attempt_makes_all() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let several = Several::new(&cluster).await;
    several.hold(&cluster);
    let job = cluster.fake.enqueue(cluster.restore(several.point, &several.to));
    until("the others are written", || several.waits_for_one(&cluster, job)).await;
    cluster.fake.go_away();
    clock_runs_until("the restore has stopped", || !cluster.gate.is_reached()).await;
    let left = several.there();
    assert!(
        !left.is_empty() && left.iter().all(|name| name.ends_with(".new")),
        "{left:?}"
    );

    cluster.gate.open();
    cluster.fake.come_back();
    let failure = cluster.fake.failed(job).await;
    assert_eq!(failure.kind, Kind::Retry, "{failure}");
    cluster.fake.done(job).await;
    several.check();
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_disk_fails_the_restore_of_its_point_and_nothing_is_left() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let several = Several::new(&cluster).await;
    let pack = several
        .packs
        .iter()
        .max_by_key(|pack| std::fs::metadata(pack).unwrap().len());
    let pack = pack.unwrap();
    let whole = std::fs::read(pack).unwrap();
    let mut bytes = whole.clone();
    bytes[500_000] ^= 1;
    std::fs::write(pack, bytes).unwrap();
    let job = cluster.fake.enqueue(cluster.restore(several.point, &several.to));
    let failure = cluster.fake.failed(job).await;
    assert_eq!(failure.kind, Kind::Corrupt, "{failure}");
    assert!(failure.message.contains("disk vdb"), "{failure}");
    assert_eq!(several.there(), [""; 0], "when the failure is heard");

    std::fs::write(pack, whole).unwrap();
    cluster.fake.retry(job);
    cluster.fake.done(job).await;
    several.check();
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disks_that_a_killed_restore_has_begun_are_told_until_a_restore_finishes_them() {
    let (cluster, first) = Cluster::with_vault(Terms::default()).await;
    let several = Several::new(&cluster).await;
    std::fs::create_dir(&several.to).unwrap();
    for name in DISKS {
        let path = several.to.join(format!("{name}.raw"));
        std::fs::write(&path, noise(9, SIZE)).unwrap();
        // A file with two names is written itself, also where files can be cloned.
        std::fs::hard_link(&path, cluster.path(&format!("second-{name}"))).unwrap();
    }
    several.hold(&cluster);
    let Work::Restore(mut work) = cluster.restore(several.point, &several.to) else {
        unreachable!("it is a restore")
    };
    work.in_place = true;
    let job = cluster.fake.enqueue(Work::Restore(work));
    let told = || {
        let disks = cluster.fake.unfinished("worker").into_iter();
        let mut names: Vec<String> = disks.map(|disk| disk.disk).collect();
        names.sort();
        names
    };
    until("two disks are begun", || told() == ["vda", "vdc"]).await;
    first.kill().await;
    // A real kill closes all files at once. Here a blocking write may outlive its task, and hold the file's lock.
    for name in DISKS {
        let file = std::fs::File::open(several.to.join(format!("{name}.raw"))).unwrap();
        let is_free = || in_use::user(&file, DiskFormat::Raw).unwrap().is_none();
        until("the killed worker has closed the disk", is_free).await;
    }
    cluster.fake.expire(job, false);

    let second = cluster.start("worker");
    until("the next process tells of them", || {
        cluster.fake.lives("worker") == 2 && told() == ["vda", "vdc"]
    })
    .await;
    for disk in cluster.fake.unfinished("worker") {
        let path = several.to.join(format!("{}.raw", disk.disk));
        assert_eq!(
            (disk.path, disk.item),
            (path.display().to_string(), String::from("web"))
        );
        assert_eq!(disk.point, several.point.0.as_slice());
    }

    cluster.gate.open();
    cluster.fake.retry(job);
    cluster.fake.done(job).await;
    several.check();
    until("no disk is unfinished", || told().is_empty()).await;
    second.stop().await;
}
