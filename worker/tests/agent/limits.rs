//! Limits hold on a worker at work, by the clock on the wall.

use std::collections::BTreeMap;
use std::time::Instant;

use tresor_storage::throttle::Rates;

use super::*;

const MB: u64 = 1_000_000;
const DISK: usize = 40 << 20;

/// Bytes that this process gave to the system to write, whatever it was for.
fn written() -> u64 {
    let io = std::fs::read_to_string("/proc/self/io").unwrap();
    let line = io.lines().find_map(|line| line.strip_prefix("wchar: ")).unwrap();
    line.trim().parse().unwrap()
}

/// Bytes written in a time, as if it were ten seconds.
async fn in_ten_seconds(time: Duration) -> u64 {
    let (before, began) = (written(), Instant::now());
    tokio::time::sleep(time).await;
    ((written() - before) as f64 * 10.0 / began.elapsed().as_secs_f64()) as u64
}

/// No window may be 5 % above the limit, and one of three must be within 5 % of it.
///
/// A machine that stands still for half a second spoils a window, because a limit saves nothing up. A limit that is too tight spoils them all.
async fn assert_flows_at(allowed: u64, window: impl AsyncFn() -> u64) {
    let mut too_low = Vec::new();
    for _ in 0..3 {
        let bytes = window().await;
        if bytes.abs_diff(allowed) * 20 <= allowed {
            return;
        }
        assert!(bytes < allowed, "{bytes} bytes in ten seconds, {allowed} are allowed");
        too_low.push(bytes);
    }
    panic!("only {too_low:?} bytes in ten seconds, {allowed} are allowed");
}

fn upload(of: String, rate: u64) -> BTreeMap<String, Rates> {
    let rates = Rates {
        upload: Some(rate),
        ..Rates::NONE
    };
    BTreeMap::from([(of, rates)])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_eight_backups_write_to_their_store_what_is_allowed_and_follow_a_change() {
    let cluster = Cluster::new();
    let worker = cluster.start_with("worker", |config| config.permits = 8);
    let claim = cluster.fake.enqueue(Work::Claim {
        make: Some(FirstSlot::Cluster),
        term: 0,
    });
    cluster.fake.done(claim).await;
    let of = format!("store {}", cluster.fake.vault().url);
    // Little enough for a machine that has other work, too.
    cluster.fake.limit(upload(of.clone(), 6 * MB));
    let jobs: Vec<_> = (0..8_u8)
        .map(|number| {
            let disk = cluster.disk(&format!("{number}.img"), u64::from(number) + 1, DISK);
            cluster.fake.enqueue(cluster.backup(ItemId([number + 1; 16]), &disk))
        })
        .collect();
    // Until all have something to put.
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_flows_at(60 * MB, async || in_ten_seconds(Duration::from_secs(10)).await).await;
    cluster.fake.limit(upload(of, 3 * MB));
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert_flows_at(30 * MB, async || in_ten_seconds(Duration::from_secs(5)).await).await;
    // Without a limit the rest is done at once.
    cluster.fake.limit(BTreeMap::new());
    for job in jobs {
        cluster.fake.done(job).await;
    }
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_job_that_begins_with_a_limit_keeps_to_it_from_its_first_transfer_on() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let disk = cluster.disk("web.img", 1, 16 << 20);
    let rates = Rates {
        upload: Some(8 << 20),
        download: Some(8 << 20),
        ..Rates::NONE
    };
    let began = Instant::now();
    let backup = cluster.fake.enqueue_limited(cluster.backup(ITEM, &disk), rates);
    cluster.fake.done(backup).await;
    assert!(began.elapsed() >= Duration::from_millis(1800), "{:?}", began.elapsed());
    let (point, to) = (cluster.fake.point_of(backup).unwrap(), cluster.path("restored"));
    let began = Instant::now();
    let restore = cluster.fake.enqueue_limited(cluster.restore(point, &to), rates);
    cluster.fake.done(restore).await;
    assert!(began.elapsed() >= Duration::from_millis(1800), "{:?}", began.elapsed());
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_disks_of_a_host_are_read_and_written_no_faster_than_its_limit() {
    let (cluster, worker) = Cluster::with_vault(Terms::default()).await;
    let disk = cluster.disk("web.img", 1, 16 << 20);
    let mut rates = upload(String::from("host hv1"), 8 << 20);
    for rates in rates.values_mut() {
        rates.download = Some(8 << 20);
    }
    cluster.fake.limit(rates);
    tokio::time::sleep(Duration::from_millis(500)).await;
    let began = Instant::now();
    let point = cluster.run(cluster.backup(ITEM, &disk)).await.unwrap();
    assert!(began.elapsed() >= Duration::from_millis(1800), "{:?}", began.elapsed());
    let to = cluster.path("restored");
    let began = Instant::now();
    cluster.run(cluster.restore(point, &to)).await;
    assert!(began.elapsed() >= Duration::from_millis(1800), "{:?}", began.elapsed());
    assert!(std::fs::read(&to).unwrap() == noise(1, 16 << 20));
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_a_worker_that_nobody_answers_stops_using_what_is_shared_and_goes_on_afterwards() {
    let (cluster, worker) = Cluster::with_vault(SHORT).await;
    let of = format!("store {}", cluster.fake.vault().url);
    cluster.fake.limit(upload(of, 4 * MB));
    let disk = cluster.disk("web.img", 1, DISK);
    let job = cluster.fake.enqueue(cluster.backup(ITEM, &disk));
    tokio::time::sleep(Duration::from_secs(3)).await;
    cluster.fake.go_away();
    // A lease, and what is on its way.
    tokio::time::sleep(SHORT.lease + Duration::from_secs(2)).await;
    let used = in_ten_seconds(Duration::from_secs(2)).await;
    assert!(used < MB, "{used} bytes without a share");
    cluster.fake.come_back();
    cluster.fake.limit(BTreeMap::new());
    cluster.fake.done(job).await;
    worker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_report_that_is_refused_after_its_lease_ends_under_a_limit_too_and_gives_its_place_back() {
    let cluster = Cluster::new();
    let worker = cluster.start_with("worker", |config| config.permits = 1);
    let claim = cluster.fake.enqueue(Work::Claim {
        make: Some(FirstSlot::Cluster),
        term: 0,
    });
    cluster.fake.done(claim).await;
    let rates = Rates {
        requests: Some(1_000_000),
        ..Rates::NONE
    };
    let of = format!("store {}", cluster.fake.vault().url);
    cluster.fake.limit(BTreeMap::from([(of, rates)]));
    // The report is heard only when the lease has been over for some beats.
    for _ in 0..2 {
        cluster.fake.trouble("complete", Trouble::Lost);
    }
    let before = cluster.fake.calls("complete");
    let disk = cluster.disk("web.img", 1, SIZE);
    let late = cluster.fake.enqueue(cluster.backup(ITEM, &disk));
    until("a report", || cluster.fake.calls("complete") > before).await;
    cluster.fake.expire(late, false);
    // What was put is looked for in the store before it is deleted; then there is room for the next job.
    let next = cluster.fake.enqueue(cluster.backup(ITEM, &disk));
    cluster.fake.done(next).await;
    assert_eq!(cluster.fake.points_count(), 1);
    worker.stop().await;
}
