//! Site recovery with two real clusters, two libvirt daemons and real guests.

use std::path::Path;
use std::process::Command;

use super::program::program;

/// The demo counts each guest's lost writes. It fails if the fire loses more than the RPO, or if a planned move loses any.
#[test]
fn long_a_real_guest_survives_a_fire_and_fails_back_without_loss() {
    let demo = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/demo-failover.sh");
    assert!(Command::new(demo).arg(program()).status().unwrap().success());
}
