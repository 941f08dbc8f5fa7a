//! Machines that have much in common are backed up at the same time, in the first seconds of a cluster and right after all its processes came back: what they have
//! in common is stored once.

use tresor_tests::random::Random;

use super::cluster::Cluster;

/// Some packs.
const DISK: usize = 96 << 20;
/// As many as the workers do at a time.
const CLONES: [&str; 6] = ["vm1", "vm2", "vm3", "vm4", "vm5", "vm6"];

/// Backs all clones up at the same time, and returns how many bytes of packs that took.
fn back_up(cluster: &Cluster) -> u64 {
    let before = cluster.pack_bytes();
    let jobs = CLONES.map(|clone| cluster.begin_backup(clone));
    for job in jobs {
        cluster.job_is(job, "done");
    }
    cluster.pack_bytes() - before
}

fn assert_stored_once(bytes: u64, when: &str) {
    let hundredths = bytes * 100 / DISK as u64;
    assert!(
        hundredths < 105,
        "{when}: the clones took {hundredths} hundredths of the room of one"
    );
}

#[test]
#[ignore = "long tier"]
fn long_clones_that_are_backed_up_together_are_stored_once_however_young_the_cluster_is() {
    let mut cluster = Cluster::start(1);
    cluster.add_workers(&["w1", "w2", "w3"]);
    cluster.make_vault();
    let bytes = Random::seeded(1).bytes(DISK);
    for clone in CLONES {
        cluster.protect(clone, &bytes);
    }
    assert_stored_once(back_up(&cluster), "in the first seconds");

    let bytes = Random::seeded(2).bytes(DISK);
    for clone in CLONES {
        std::fs::write(cluster.path(&format!("{clone}.img")), &bytes).unwrap();
    }
    let all = ["w1", "w2", "w3", "c1"];
    for name in all {
        cluster.kill(name);
    }
    for name in all {
        cluster.restart(name);
    }
    assert_stored_once(back_up(&cluster), "after all processes came back");
    cluster.assert_restores("vm6", "w1", &bytes);
}
