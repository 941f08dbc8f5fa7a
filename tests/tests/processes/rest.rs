//! All machines rest for longer than certificates last. When they are switched on again the cluster works, and no person has done anything.

use std::path::Path;

use tresor_coordinator::security::{Authority, ClusterKey};
use tresor_coordinator::state::State;
use tresor_proto::tls::Identity;

use super::cluster::Cluster;
use super::program::until;
use super::replicas::store;

/// How long they rest, seconds.
const REST: i64 = 90 * 24 * 60 * 60;

/// The cluster's authority, as a coordinator has it that does not run.
fn authority(folder: &Path) -> Authority {
    let rows = store(folder).read_rows(|rows| State::load(rows.map(|row| (row.table, row.key, row.value))));
    let state = rows.unwrap().unwrap();
    let key = ClusterKey::load(&folder.join("cluster.key")).unwrap();
    Authority::open(&state.cluster().unwrap().ca_key, &key).unwrap()
}

fn identity(folder: &Path) -> Identity {
    Identity::load(&folder.join("identity")).unwrap().unwrap()
}

fn now() -> i64 {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap();
    i64::try_from(now.as_secs()).unwrap()
}

#[test]
#[ignore = "long tier"]
fn long_a_cluster_whose_certificates_have_all_ended_works_again_once_it_is_switched_on() {
    let mut cluster = Cluster::start(3);
    cluster.add_workers(&["w1", "w2"]);
    cluster.make_vault();
    let bytes = cluster.fill("web", 1, 1 << 20);
    let job = cluster.begin_backup("web");
    cluster.job_is(job, "done");

    let (workers, coordinators) = (cluster.workers(), cluster.coordinators());
    let all: Vec<String> = workers.iter().chain(&coordinators).cloned().collect();
    for name in &all {
        assert!(cluster.terminate(name).success());
    }
    // The clock of this machine stays; the certificates are as old as after such a rest.
    let authority = authority(&cluster.path("c1"));
    for name in &all {
        let folder = cluster.path(name);
        let old = authority.identity(identity(&folder).name(), now() - REST).unwrap();
        assert!(old.validity().not_after < now());
        old.save(&folder.join("identity")).unwrap();
    }

    // Workers first: they have to wait for somebody who can renew.
    for name in &all {
        cluster.restart(name);
    }
    cluster.leader();
    for name in &workers {
        until(format!("{name} works again"), || cluster.works(name).then_some(()));
    }
    for name in &all {
        let validity = identity(&cluster.path(name)).validity();
        assert!(validity.contains(now()), "{name}: {validity:?}");
    }
    cluster.assert_restores("web", "w1", &bytes);
    let job = cluster.begin_backup("web");
    cluster.job_is(job, "done");
    cluster.assert_replicas_agree();
}
