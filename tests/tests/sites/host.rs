//! The rules of one host, without a cluster.

use std::sync::Arc;

use tresor_proto::site::SiteTask;
use tresor_proto::v1;
use tresor_storage::backend::faulty::{CallKind, Fault, Faulty, Rule as Failure};
use tresor_storage::bounds::SEGMENT;
use tresor_storage::manifest::Manifest;
use tresor_tests::disk::Disk;
use tresor_tests::machine::Host;
use tresor_tests::random::Random;
use tresor_tests::vault::Stage;
use tresor_vocabulary::ids::{ItemId, MachineId, VaultId};
use tresor_vocabulary::rule::{Rule, without};
use tresor_worker::live::Bitmaps;
use tresor_worker::site::{SiteHost, Vm, run_hook};

use super::world::read_image;

fn block_on<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.unwrap().block_on(test)
}

fn site_host<'a>(host: &'a Arc<Host>, work: &'a v1::SiteWork) -> SiteHost<'a> {
    SiteHost {
        config: host.config().libvirt().unwrap(),
        worker: host.folder(),
        hooks: host.folder(),
        vault: VaultId([1; 16]),
        work,
    }
}

/// Returns whether the update has succeeded. Arguments make it an adoption.
async fn update(host: &Arc<Host>, stage: &Stage, point: &Manifest, arguments: Vec<String>) -> bool {
    let manifest = blake3::hash(&stage.memory.objects()[&point.object_name()]);
    let vm = Vm {
        excluded_disks: Vec::new(),
        item: point.item,
        name: String::from("db"),
        uuid: MachineId([1; 16]),
        point: Some((point.point, *manifest.as_bytes())),
    };
    let work = v1::SiteWork {
        arguments,
        ..Default::default()
    };
    let mut report = v1::SiteReport::default();
    let updated = site_host(host, &work)
        .replicate(&[vm], &stage.reader(), &mut report)
        .await;
    updated.is_ok() && report.problems.is_empty()
}

/// The store fails at each read of an update. Returns whether the replica was a point each time.
async fn replica_stays_a_point() -> bool {
    let (host, stage, random) = (
        Host::new(Bitmaps::Memory, &[]).await,
        Stage::new().await,
        &mut Random::seeded(1),
    );
    let mut disk = Disk::empty(6 * SEGMENT as usize);
    let first = stage.back_up(&[("vda", &disk)], None).await.unwrap().manifest;
    let before = disk.bytes.clone();
    // Each change is in its own pack.
    let mut second = first.clone();
    for offset in (0..disk.bytes.len()).step_by(SEGMENT as usize) {
        disk.bytes[offset..offset + 4096].copy_from_slice(&random.bytes(4096));
        second = stage.back_up(&[("vda", &disk)], None).await.unwrap().manifest;
    }
    let image = host.folder().join("old.raw");
    std::fs::write(&image, b"other data").unwrap();
    std::fs::File::options()
        .write(true)
        .open(&image)
        .unwrap()
        .set_len(6 * SEGMENT)
        .unwrap();
    assert!(update(&host, &stage, &first, vec![image.display().to_string()]).await);
    assert!(
        read_image(&image) == before,
        "an adopted image is overwritten where it differs"
    );
    for read in 0.. {
        let failing = Faulty::new(stage.memory.clone(), 0).rule(Failure::call(read, Fault::Crash).on(CallKind::Read));
        if update(&host, &stage.rewrapped(Arc::new(failing)), &second, Vec::new()).await {
            break;
        }
        if std::fs::read(&image).unwrap() != before {
            return false;
        }
        assert!(
            !host.folder().join("old.raw.tresor-layer").exists(),
            "a failed layer stays"
        );
    }
    std::fs::read(&image).unwrap() == disk.bytes
}

#[test]
fn only_a_layer_keeps_a_replica_whole_when_the_store_fails() {
    assert!(block_on(replica_stays_a_point()));
    assert!(!without(Rule::Layer, || block_on(replica_stays_a_point())));
}

/// A fence job arrives after the failback. Returns whether the VM still runs.
async fn vm_survives_a_late_job() -> bool {
    let host = Host::new(Bitmaps::Memory, &[("db", &[4096])]).await;
    let vms = [Vm {
        excluded_disks: Vec::new(),
        item: ItemId([1; 16]),
        name: String::from("db"),
        uuid: host.id("db"),
        point: None,
    }];
    for (task, term) in [(SiteTask::Restart, 2), (SiteTask::Fence, 1)] {
        let work = v1::SiteWork {
            term,
            force: true,
            ..Default::default()
        };
        let _ = site_host(&host, &work).each(task, &vms, None).await;
    }
    host.runs("db").await
}

#[test]
fn only_the_term_keeps_a_late_job_from_the_live_vm() {
    assert!(block_on(vm_survives_a_late_job()));
    assert!(!without(Rule::Promoted, || block_on(vm_survives_a_late_job())));
}

#[tokio::test]
async fn a_hook_gets_all_vms_of_the_largest_plan() {
    if !tresor_testkit::needs::root() {
        return;
    }
    let host = Host::new(Bitmaps::Memory, &[]).await;
    host.install_hook(
        "count",
        r#"[ "$(grep -o 10.2.0.5 "$TRESOR_MACHINES_FILE" | wc -l)" = 1500 ]"#,
    );
    let machine = v1::SiteMachine {
        name: "n".repeat(64),
        addresses: vec![String::from("10.2.0.5")],
        ..Default::default()
    };
    let work = v1::SiteWork {
        arguments: vec![String::from("count")],
        machines: vec![machine; 1500],
        timeout_ms: 600_000,
        ..Default::default()
    };
    run_hook(&host.hooks(), &work).await.unwrap();
}

#[tokio::test]
async fn a_former_replica_is_deleted_only_if_the_plan_says_so_and_nobody_has_changed_it() {
    let (host, stage) = (Host::new(Bitmaps::Memory, &[]).await, Stage::new().await);
    let (disk, image) = (Disk::empty(1 << 20), host.folder().join("old.raw"));
    let point = stage.back_up(&[("vda", &disk)], None).await.unwrap().manifest;
    let vms = [Vm {
        excluded_disks: Vec::new(),
        item: point.item,
        name: String::from("db"),
        uuid: MachineId([1; 16]),
        point: None,
    }];
    for (force, is_changed, stays) in [(false, false, true), (true, true, true), (true, false, false)] {
        std::fs::write(&image, &disk.bytes).unwrap();
        assert!(update(&host, &stage, &point, vec![image.display().to_string()]).await);
        if is_changed {
            std::fs::write(&image, b"other data").unwrap();
        }
        let work = v1::SiteWork {
            force,
            ..Default::default()
        };
        assert!(
            site_host(&host, &work)
                .each(SiteTask::Discard, &vms, None)
                .await
                .is_ok()
        );
        assert_eq!(image.exists(), stays);
    }
}
