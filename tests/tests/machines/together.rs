//! Machines of one policy: their backups begin at one moment.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio_util::task::AbortOnDropHandle;
use tresor_proto::v1;
use tresor_testkit::wait::limit;
use tresor_tests::machine::{Agent, Host};
use tresor_worker::live::Bitmaps;

use super::{SIZE, Story};
use crate::in_process::PATIENCE;

/// All machines. Each number reaches the first three in this order. The third one is on a host of its own, and the last one is off.
const MACHINES: [&str; 4] = ["app", "web", "db", "old"];
const PAUSE: Duration = Duration::from_millis(200);

impl Story {
    /// Points of all machines that show one moment.
    async fn of_one_moment(&self) -> Option<Vec<String>> {
        let mut points = Vec::new();
        for machine in MACHINES {
            points.push(self.points(machine).await);
        }
        let moments: BTreeSet<&str> = points[0].iter().map(|point| point.group.as_str()).collect();
        moments
            .into_iter()
            .filter(|moment| !moment.is_empty())
            .find_map(|moment| {
                let of = |points: &Vec<v1::Point>| Some(points.iter().find(|point| point.group == moment)?.id.clone());
                points.iter().map(of).collect()
            })
    }

    /// How many points each machine has that claim no moment.
    async fn alone(&self) -> Vec<usize> {
        let mut alone = Vec::new();
        for machine in MACHINES {
            let points = self.points(machine).await;
            alone.push(points.iter().filter(|point| point.group.is_empty()).count());
        }
        alone
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_machines_of_two_hosts_are_backed_up_as_they_were_at_one_moment() {
    let story = Story::unprotected(Bitmaps::Memory, &[("app", &[SIZE]), ("web", &[SIZE]), ("old", &[SIZE])]).await;
    story.host.power_off("old").await;
    let other = Host::new(Bitmaps::Memory, &[("db", &[SIZE])]).await;
    let membership = story.cluster.join("w2").await;
    let second = story.cluster.start_beside("w2", &membership, Some(other.config()));
    let spec = v1::PolicySpec {
        name: String::from("default"),
        schedule: String::from("every 30s"),
        retention: String::from("last 100"),
        together: String::from("freeze"),
        ..Default::default()
    };
    story.make_policy(spec).await;
    for name in MACHINES {
        story.protect(name).await;
    }
    // Each number is written by one after the other. So at no moment a later machine is ahead, or the first one by more than one.
    let (first, last) = (Arc::clone(&story.host), Arc::clone(&other));
    let writing = AbortOnDropHandle::new(tokio::spawn(async move {
        for number in 1_u64.. {
            let number = number.to_le_bytes().to_vec();
            first.write("app", 0, 0, number.clone()).await;
            first.write("web", 0, 0, number.clone()).await;
            last.write("db", 0, 0, number).await;
        }
    }));
    let begun = Instant::now();
    let points = loop {
        if let Some(points) = story.of_one_moment().await {
            break points;
        }
        assert!(begun.elapsed() < limit(PATIENCE), "there are no points of one moment");
        tokio::time::sleep(PAUSE).await;
    };
    let mut numbers = Vec::new();
    for point in &points[..3] {
        let disk = story.restore(point, "vda").await;
        numbers.push(u64::from_le_bytes(*disk.first_chunk().unwrap()));
    }
    assert!(
        numbers[2] > 0 && numbers.is_sorted_by(|a, b| a >= b) && numbers[0] - numbers[2] <= 1,
        "{numbers:?} are of several moments"
    );
    let request = story.cluster.ask(v1::ListJobsRequest::default());
    let jobs = story.cluster.admin.clone().list_jobs(request).await;
    let mut jobs = jobs.unwrap().into_inner().jobs.into_iter();
    assert!(
        jobs.any(|job| job.item.split(", ").count() == 3),
        "machines of one host are one job"
    );

    // One guest thaws by itself: all machines have their points, and none claims the moment.
    let before = story.alone().await;
    other.set_agent("db", Agent::Thaws).await;
    let begun = Instant::now();
    while story
        .alone()
        .await
        .iter()
        .zip(&before)
        .any(|(now, before)| now == before)
    {
        assert!(
            begun.elapsed() < limit(PATIENCE),
            "there are no points without a moment"
        );
        tokio::time::sleep(PAUSE).await;
    }
    drop(writing);
    second.stop().await;
    story.end().await;
}
