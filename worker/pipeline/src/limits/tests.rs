//! What is told becomes what transfers pass.

use super::*;

const URL: &str = "s3://bucket/vaults/main";
const LEASE: Duration = Duration::from_secs(30);

fn upload(rate: u64) -> Rates {
    Rates {
        upload: Some(rate),
        ..Rates::NONE
    }
}

fn told(limits: &[(&str, Rates)]) -> LimitsUpdate {
    LimitsUpdate {
        rates: limits.iter().map(|(of, rates)| ((*of).to_owned(), *rates)).collect(),
        jobs: 1,
        ..LimitsUpdate::default()
    }
}

fn given(shares: &[(&str, u32)]) -> ShareGrants {
    ShareGrants {
        shares: shares.iter().map(|(of, share)| ((*of).to_owned(), *share)).collect(),
        is_pending: false,
    }
}

/// The rates of the throttles that a store's prefixes have.
fn store(limits: &Limits, prefix: &str) -> Rates {
    limits.state().stores[prefix].upgrade().unwrap().rates()
}

#[tokio::test(start_paused = true)]
async fn a_shared_limit_lets_nothing_through_before_its_share_and_after_its_end() {
    let now = Instant::now();
    let limits = Limits::new(now);
    let _pace = limits.pace(JobId(1), URL);
    assert_eq!(store(&limits, URL), Rates::NONE);
    limits.take(told(&[("store s3://bucket", upload(1000))]));
    assert_eq!(store(&limits, "s3://bucket"), upload(0));
    assert_eq!(store(&limits, URL), Rates::NONE, "only its own throttle has it");
    let next = limits.answered(given(&[("store s3://bucket", WHOLE / 3)]), now, LEASE, now);
    assert_eq!(next, None, "a larger share frees nothing for others");
    assert_eq!(store(&limits, "s3://bucket"), upload(333));
    limits.take(told(&[("store s3://bucket", upload(3000))]));
    assert_eq!(store(&limits, "s3://bucket"), upload(999));
    limits.expire(now + LEASE - Duration::from_millis(1));
    assert_eq!(store(&limits, "s3://bucket"), upload(999));
    limits.expire(now + LEASE);
    assert_eq!(store(&limits, "s3://bucket"), upload(0));
    let of = "store s3://bucket";
    assert_eq!(limits.shares(now + LEASE)[of], ShareReport { share: 0, uses: 1 });
    limits.take(told(&[]));
    assert_eq!(store(&limits, "s3://bucket"), Rates::NONE);
}

#[tokio::test(start_paused = true)]
async fn limits_of_the_worker_and_of_a_job_are_its_own() {
    let limits = Limits::new(Instant::now());
    let _paces = [limits.pace(JobId(1), URL), limits.pace(JobId(2), URL)];
    limits.take(told(&[("worker 7", upload(500)), ("job 2", upload(20))]));
    let state = limits.state();
    assert_eq!(state.worker.rates(), upload(500));
    let job = |id| state.jobs[&JobId(id)].upgrade().unwrap().throttle.rates();
    assert_eq!((job(1), job(2)), (Rates::NONE, upload(20)));
}

#[tokio::test(start_paused = true)]
async fn a_job_has_the_limit_of_its_lease_until_what_is_told_knows_of_the_lease() {
    let limits = Limits::new(Instant::now());
    let _pace = limits.pace(JobId(3), URL);
    let rates = || limits.state().jobs[&JobId(3)].upgrade().unwrap().throttle.rates();
    limits.begin(JobId(3), Epoch(9), Some(upload(20)));
    assert_eq!(rates(), upload(20));
    let mut news = told(&[("worker 7", upload(500))]);
    news.lease = Epoch(8);
    limits.take(news.clone());
    assert_eq!(rates(), upload(20), "it is older than the lease");
    news.lease = Epoch(9);
    limits.take(news.clone());
    assert_eq!(rates(), Rates::NONE, "somebody has removed it");
    limits.begin(JobId(3), Epoch(9), Some(upload(20)));
    assert_eq!(
        rates(),
        Rates::NONE,
        "what is told came before the lease and knew of it"
    );
    limits.begin(JobId(3), Epoch(12), Some(upload(30)));
    assert_eq!(rates(), upload(30), "another attempt");
    limits.begin(JobId(3), Epoch(13), None);
    assert_eq!(rates(), Rates::NONE);
}

#[tokio::test(start_paused = true)]
async fn of_two_limits_of_a_host_the_lower_share_counts() {
    let now = Instant::now();
    let limits = Limits::new(now);
    limits.take(told(&[("host hv1", upload(1000)), ("host w1", upload(400))]));
    limits.answered(given(&[("host hv1", WHOLE / 4), ("host w1", WHOLE)]), now, LEASE, now);
    assert_eq!(limits.state().disks.rates(), upload(250));
}

#[tokio::test(start_paused = true)]
async fn other_jobs_under_a_shared_limit_make_a_beat_due() {
    let limits = Limits::new(Instant::now());
    let mut news = told(&[("job 1", upload(1000))]);
    limits.take(news.clone());
    let due = tokio::time::timeout(Duration::from_secs(1), limits.beat_is_due());
    due.await.unwrap_err();
    news.rates.insert(String::from("store s3://bucket"), upload(1));
    limits.take(news.clone());
    limits.beat_is_due().await;
    news.jobs = 2;
    limits.take(news.clone());
    let due = tokio::time::timeout(LEASE, limits.beat_is_due());
    due.await.expect_err("a worker without a share has nothing to give");

    for (holders, pause) in [(1, 62), (64, 4000)] {
        let now = Instant::now();
        limits.answered(given(&[("store s3://bucket", WHOLE / holders)]), now, LEASE, now);
        news.jobs += 1;
        limits.take(news.clone());
        limits.beat_is_due().await;
        assert!(now.elapsed().as_millis().abs_diff(pause) <= 2, "{:?}", now.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn a_smaller_share_is_confirmed_at_once_and_a_pending_one_is_asked_for_ever_less_often() {
    let (now, of) = (Instant::now(), "store s3://bucket");
    let limits = Limits::new(now);
    limits.answered(given(&[(of, WHOLE)]), now, LEASE, now);
    assert_eq!(limits.answered(given(&[(of, 5)]), now, LEASE, now), Some(now));
    let pending = ShareGrants {
        is_pending: true,
        ..given(&[(of, 5)])
    };
    let pauses = [(); 5].map(|()| (limits.answered(pending.clone(), now, LEASE, now).unwrap() - now).as_millis());
    assert_eq!(pauses, [250, 500, 1000, 2000, 2000]);
}

#[tokio::test(start_paused = true)]
async fn whoever_can_transfer_is_said_with_beats_and_with_the_last_transfer_no_more() {
    let now = Instant::now();
    let limits = Limits::new(now);
    limits.take(told(&[
        ("store s3://bucket/vaults", upload(1000)),
        ("store s3://buck", upload(1000)),
        ("host hv1", upload(1000)),
        ("worker 7", upload(1000)),
    ]));
    limits.beat_is_due().await;
    assert!(limits.shares(now).is_empty());
    // Two of one job are one that works there; what is done for slots is another.
    let job = [limits.pace(JobId(1), URL), limits.pace(JobId(1), URL)];
    let (slots, disks) = (limits.pace_of_slots(URL), limits.disks());
    limits.beat_is_due().await;
    let uses = || -> Vec<(String, u32)> {
        let said = limits.shares(now).into_iter();
        said.map(|(of, said)| (of, said.uses)).collect()
    };
    let store = |uses| (String::from("store s3://bucket/vaults"), uses);
    assert_eq!(uses(), [(String::from("host hv1"), 1), store(2)]);
    drop((slots, disks));
    limits.beat_is_due().await;
    let [one, other] = job;
    drop(one);
    assert_eq!(uses(), [store(1)]);
    drop(other);
    limits.beat_is_due().await;
    assert!(limits.shares(now).is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_job_that_gets_a_limit_of_its_own_is_noticed() {
    let limits = Limits::new(Instant::now());
    let told_of = |of: &str, rate| limits.take(told(&[(of, rate)]));
    let noticed = async || {
        let limited = limits.job_is_limited(JobId(1));
        tokio::time::timeout(Duration::from_secs(1), limited).await.is_ok()
    };
    told_of("job 2", upload(5));
    assert!(!noticed().await);
    // Its hours have not come.
    told_of("job 1", Rates::NONE);
    assert!(!noticed().await);
    let setting = async {
        tokio::time::sleep(Duration::from_millis(10)).await;
        told_of("job 1", upload(5));
    };
    assert!(tokio::join!(noticed(), setting).0);
}

#[test]
fn a_url_lies_below_all_of_its_beginnings() {
    assert_eq!(
        prefixes("s3://bucket/a/b").collect::<Vec<_>>(),
        ["s3://bucket", "s3://bucket/a", "s3://bucket/a/b"]
    );
    assert_eq!(
        prefixes("file:///srv/x").collect::<Vec<_>>(),
        ["file://", "file:///srv", "file:///srv/x"]
    );
}
