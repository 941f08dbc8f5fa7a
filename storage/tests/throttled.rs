//! Limits hold on stores as they are: bytes into and out of real files and a real S3 server, by the clock on the wall.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use tresor_storage::backend::{OpenStore, StoreConfig, conformance, open};
use tresor_storage::throttle::{Rates, Throttle, ThrottleChain};
use tresor_testkit::wait::observation;

const MB: u64 = 1_000_000;
const PACK: usize = 8 << 20;

/// Jobs of one store under one limit, and the limit.
fn jobs(store: &OpenStore, count: usize, rates: Rates) -> (Vec<OpenStore>, Arc<Throttle>) {
    let limit = Arc::new(Throttle::new(rates));
    let job = |_| store.throttled(ThrottleChain::new(Arc::default(), [Arc::clone(&limit)]));
    ((0..count).map(job).collect(), limit)
}

/// Every job puts packs, two at a time, and deletes them, until it is dropped.
async fn put_for_ever(job: &OpenStore, number: usize) {
    let pack = [Bytes::from(vec![1; PACK])];
    let put = |lane: usize| {
        let pack = &pack;
        async move {
            for i in 0.. {
                let name = format!("packs/{number}/{lane}/{i}");
                job.backend.create(&name, pack).await.unwrap();
                job.backend.delete(&name).await.unwrap();
            }
        }
    };
    tokio::join!(put(0), put(1));
}

/// Bytes that go up in a window of ten seconds, half a second after the limit was set.
async fn window(limit: &Throttle) -> u64 {
    tokio::time::sleep(Duration::from_millis(500)).await;
    let (before, began) = (limit.passed(), Instant::now());
    tokio::time::sleep(Duration::from_secs(10)).await;
    let (after, took) = (limit.passed(), began.elapsed().as_secs_f64());
    ((after.upload - before.upload) as f64 * 10.0 / took) as u64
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

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long tier"]
async fn long_eight_jobs_put_files_at_the_limit_and_follow_it_when_it_changes() {
    let folder = tempfile::tempdir().unwrap();
    let url = format!("file://{}", folder.path().display());
    let store = open(&url, &StoreConfig::default()).unwrap();
    let rate = |rate| Rates {
        upload: Some(rate),
        ..Rates::NONE
    };
    let (jobs, limit) = jobs(&store, 8, rate(20 * MB));
    let work = join_all(jobs.iter().enumerate().map(|(number, job)| put_for_ever(job, number)));
    let watch = async {
        assert_flows_at(200 * MB, async || window(&limit).await).await;
        limit.set(rate(8 * MB));
        assert_flows_at(80 * MB, async || window(&limit).await).await;
    };
    tokio::select! {
        _ = work => unreachable!("they never end"),
        () = watch => {}
    }
}

#[tokio::test]
async fn a_limited_folder_keeps_to_the_port() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&format!("file://{}", folder.path().display()), &StoreConfig::default()).unwrap();
    let rates = Rates {
        upload: Some(40 * MB),
        download: Some(40 * MB),
        requests: Some(2_000_000),
        concurrency: Some(2),
    };
    let (jobs, limit) = jobs(&store, 1, rates);
    conformance::run(Arc::clone(&jobs[0].backend)).await;
    assert!(limit.passed().upload > 0 && limit.passed().download > 0);
}

#[tokio::test]
async fn a_put_that_nobody_waits_for_leaves_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let store = open(&format!("file://{}", folder.path().display()), &StoreConfig::default()).unwrap();
    let rates = Rates {
        upload: Some(MB),
        ..Rates::NONE
    };
    let (jobs, _limit) = jobs(&store, 1, rates);
    let pack = [Bytes::from(vec![1; PACK])];
    let put = jobs[0].backend.create("packs/1", &pack);
    tokio::time::timeout(observation(Duration::from_millis(300)), put)
        .await
        .unwrap_err();
    assert!(store.backend.length("packs/1").await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long tier"]
async fn long_puts_and_reads_of_s3_flow_at_the_limit() {
    let Some(server) = crate::servers::moto() else { return };
    let store = open("s3://bucket/limited", &server.as_s3()).unwrap();
    let rates = Rates {
        upload: Some(8 * MB),
        download: Some(8 * MB),
        ..Rates::NONE
    };
    let (jobs, limit) = jobs(&store, 1, rates);
    let job = &jobs[0].backend;
    let bytes = Bytes::from((0..PACK).map(|i| (i % 251) as u8).collect::<Vec<_>>());
    let began = Instant::now();
    job.create("packs/1", &[bytes.slice(..1000), bytes.slice(1000..)])
        .await
        .unwrap();
    assert!(began.elapsed() >= Duration::from_millis(900), "{:?}", began.elapsed());
    // It is taken in whole slices, of which there are forty a second.
    let (taken, slice) = (limit.passed().upload, 8 * MB / 40);
    assert!((PACK as u64..PACK as u64 + slice).contains(&taken), "{taken}");
    let began = Instant::now();
    assert_eq!(job.read_range("packs/1", 0..PACK as u64).await.unwrap(), bytes);
    assert!(began.elapsed() >= Duration::from_millis(900), "{:?}", began.elapsed());
    conformance::run(Arc::clone(job)).await;
}
