//! Workers tell of disks that restores in place have not finished.

use super::*;

fn disk(path: &str) -> v1::UnfinishedDisk {
    v1::UnfinishedDisk {
        path: path.to_owned(),
        point: vec![1; 16].into(),
        item: String::from("web"),
        disk: String::from("vda"),
        since: String::from("2026-11-20T12:00:00Z"),
        ..Default::default()
    }
}

/// The paths of what the leader knows.
fn known(story: &Story) -> Vec<String> {
    let presence = story.service.services.presence();
    story.node.read(|state| {
        let disks = presence.unfinished.left(state).flat_map(|(_, disks)| disks);
        disks.map(|disk| disk.path.clone()).collect()
    })
}

#[tokio::test]
async fn the_leader_hears_of_unfinished_disks_and_an_odd_one_ends_no_lease() {
    let mut story = Story::with_vault().await;
    let lease = story.backup("web").await;
    let beat = |unfinished| v1::BeatRequest {
        life: LIFE.to_vec().into(),
        leases: vec![v1::LeaseProgress {
            id: lease.id,
            ..Default::default()
        }],
        unfinished,
        ..Default::default()
    };
    let odd = [
        disk("web.raw"),
        disk(&format!("/{}", "x".repeat(5000))),
        v1::UnfinishedDisk {
            point: vec![1; 3].into(),
            ..disk("/vm/point.raw")
        },
        v1::UnfinishedDisk {
            since: String::from("yesterday"),
            ..disk("/vm/since.raw")
        },
        v1::UnfinishedDisk {
            disk: String::from("a\nb"),
            ..disk("/vm/disk.raw")
        },
        v1::UnfinishedDisk {
            format: String::from("qcow2\n"),
            ..disk("/vm/format.raw")
        },
    ];
    let all: Vec<_> = odd.into_iter().chain([disk("/vm/web.raw")]).collect();
    // A worker of an older version tells nothing.
    for (unfinished, expected) in [(all, vec!["/vm/web.raw"]), (Vec::new(), Vec::new())] {
        let request = story.by(story.w1, beat(unfinished));
        let answer = Agent::beat(&story.service, request).await.unwrap().into_inner();
        assert_eq!(answer.held, [lease.id.unwrap()]);
        assert_eq!(known(&story), expected);
    }
}

#[tokio::test]
async fn of_a_worker_that_tells_of_too_many_disks_the_first_are_kept() {
    let story = Story::begin();
    let paths = (0..1000).map(|number| disk(&format!("/vm/{number}.raw")));
    let request = v1::BeatRequest {
        life: LIFE.to_vec().into(),
        unfinished: paths.collect(),
        ..Default::default()
    };
    Agent::beat(&story.service, story.by(story.w1, request)).await.unwrap();
    assert_eq!(known(&story).len(), tresor_coordinator_leader::unfinished::DISKS_MAX);
}
