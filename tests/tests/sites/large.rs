//! The time of a failover does not depend much on the number of points.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tresor_proto::v1;
use tresor_storage::backend::FileBackend;
use tresor_storage::keys::KeyFile;
use tresor_storage::manifest::Manifest;
use tresor_storage::vault::create::open_header;
use tresor_storage::vault::revisions::open_keys;
use tresor_storage::vault::{Vault, names};
use tresor_testkit::wait::Wait;
use tresor_vocabulary::durable;
use tresor_vocabulary::ids::PointId;
use tresor_worker::control::manifests;

use super::site::{Site, VM};
use super::world::{A, B, World, now};

const POINTS: u64 = 100_000;

/// Fills the standby's store with older copies of a manifest.
async fn add_points(primary: &Site, standby: &Site) {
    let (store, file) = (primary.cluster.path("store-b"), standby.cluster.path("main.key"));
    let key = call!(
        standby,
        export_vault_key,
        ExportVaultKeyRequest { vault: "main".into() }
    );
    durable::write(&file, key.unwrap().text.as_bytes()).unwrap();
    let (unlock, backend) = (
        KeyFile::load(&file, None).unwrap().unlock(),
        Arc::new(FileBackend::open(&store, false).unwrap()),
    );
    let (header, hash) = open_header(backend.as_ref(), "").await.unwrap();
    let keys = open_keys(backend.as_ref(), header.vault, &hash, &unlock).await.unwrap();
    let vault = Vault::new(header.vault, header.profile.parse().unwrap(), backend, keys.keyring);
    let point = standby.points().await.remove(0);
    let name = names::point(point.item.parse().unwrap(), point.id.parse().unwrap());
    let (first, _) = manifests::read(&vault, &name).await.unwrap();
    for number in 0..POINTS {
        let manifest = Manifest {
            point: PointId::random(),
            time: format!(
                "2025-01-{:02}T{:02}:{:02}:{:02}Z",
                1 + number / 86400,
                number / 3600 % 24,
                number / 60 % 60,
                number % 60
            ),
            ..first.clone()
        };
        std::fs::write(
            store.join(manifest.object_name()),
            manifest.seal(&vault.keyring).unwrap(),
        )
        .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_the_first_vm_runs_within_15_seconds_with_100_000_points() {
    let mut world = Box::pin(World::paired_slowly(false, &[], "")).await;
    world.sites[A].cut_power().await;
    world.cut();
    add_points(&world.sites[A], &world.sites[B]).await;
    let (site, wait) = (
        &world.sites[B],
        Wait::within(Duration::from_secs(900)).every(Duration::from_secs(1)),
    );
    while site.vault().await.points < POINTS {
        wait.tick("the standby adopts the points").await;
    }
    let begun = Instant::now();
    site.fail_over(now()).await;
    site.host.until_runs(VM).await;
    println!("the VM runs after {:?}", begun.elapsed());
    assert!(begun.elapsed() < Duration::from_secs(15));
}
