//! One cluster on two hosts with real libvirt daemons. Each scenario ends with a restore that equals the VM's disk.

use std::path::Path;
use std::process::Command;

use super::program::program;

fn passes(scenario: &str) -> bool {
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/test-two-hosts.sh");
    Command::new(script)
        .arg(program())
        .arg(scenario)
        .status()
        .unwrap()
        .success()
}

#[test]
#[ignore = "long tier"]
fn long_no_backup_reads_the_image_that_a_migration_has_left() {
    assert!(passes("local_disks"));
}

#[test]
#[ignore = "long tier"]
fn long_a_migration_on_shared_storage_needs_no_command() {
    assert!(passes("shared_storage"));
}

#[test]
#[ignore = "long tier"]
fn long_a_restored_vm_keeps_its_owner_and_a_cloned_worker_is_refused() {
    assert!(passes("ownership"));
}
