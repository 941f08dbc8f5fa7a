//! A standby is ready only after it has rehearsed, and a run is done only while its VMs run.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use tresor_proto::drill::is_drill;
use tresor_worker::live::domain::Domain;

use super::site::{VM, why_halted};
use super::world::{A, B, World, now};

fn packs(store: &Path) -> BTreeSet<PathBuf> {
    let entries = |folder: PathBuf| folder.read_dir().unwrap().map(|entry| entry.unwrap().path());
    let sessions = entries(store.join("packs")).flat_map(entries);
    sessions.flat_map(entries).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_standby_is_not_ready_if_a_copy_does_not_start_or_a_pack_is_missing() {
    let mut world = World::paired(false).await;
    let b = &world.sites[B];
    let copy = Domain::of(&b.host.rehearsed()[0]).unwrap();
    assert!(is_drill(copy.machine) && !Path::new(copy.disks[0].image.as_ref().unwrap()).exists());
    b.host.refuse_rehearsals(true);
    let plan = b.check().await;
    assert!(
        plan.state == "not ready" && plan.problems.concat().contains("db: could not start a paused copy"),
        "{plan:?}"
    );
    b.host.refuse_rehearsals(false);
    assert_eq!(b.check().await.state, "ready");

    let store = PathBuf::from(b.vault().await.url.strip_prefix("file://").unwrap());
    world.write(A).await;
    let before = packs(&store);
    world.replicate(A).await;
    packs(&store)
        .difference(&before)
        .for_each(|pack| std::fs::remove_file(pack).unwrap());
    let plan = world.sites[B].check().await;
    assert!(
        plan.problems
            .concat()
            .contains("db: the store here cannot restore point"),
        "{plan:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_run_is_not_done_while_an_error_has_paused_a_vm_of_an_earlier_step() {
    let steps = "[[step]]\nmanual = 'look'\n[[step]]\nstart = ['web']\nreplica = true";
    let world = World::paired_with(true, &["web"], steps).await;
    world.cut();
    let b = &world.sites[B];
    b.fail_over(now()).await;
    b.run().await;
    b.host.pause_by_error(VM).await;
    b.resume().await;
    let run = b.run().await;
    assert!(
        why_halted(&run).contains("db: an I/O error has paused the VM"),
        "{run:?}"
    );
}
