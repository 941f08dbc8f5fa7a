//! Site recovery with two real clusters, two libvirt daemons and real guests.

use std::path::Path;
use std::process::Command;

use super::program::program;

/// The demo counts each guest's lost writes. It fails if the fire loses more than the RPO, or if a planned move loses any.
#[test]
#[ignore = "long tier"]
fn long_a_real_guest_survives_a_fire_and_fails_back_without_loss() {
    let demo = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/demo-failover.sh");
    assert!(Command::new(demo).arg(program()).status().unwrap().success());
}

fn run_story(name: &str) {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/test-sites.sh");
    assert!(
        Command::new(script)
            .arg(program())
            .arg(name)
            .status()
            .unwrap()
            .success()
    );
}

#[test]
#[ignore = "long tier"]
fn long_a_real_qemu_has_the_same_devices_after_a_round_trip() {
    run_story("devices");
}

#[test]
#[ignore = "long tier"]
fn long_a_real_qemu_keeps_its_rpo_beside_a_slow_one() {
    run_story("pace");
}

#[test]
#[ignore = "long tier"]
fn long_a_real_qemu_moves_between_locked_buckets_under_a_key_manager() {
    run_story("buckets");
}

#[test]
#[ignore = "long tier"]
fn long_a_real_qemu_with_random_devices_comes_back_as_its_previews_said() {
    run_story("random");
}

#[test]
#[ignore = "long tier"]
fn long_a_real_qemu_moves_between_source_workers() {
    run_story("sources");
}
