//! Providers and offers, with the real program. The cases are in `tests/providers`, in the language of the shipped providers.

use std::path::Path;
use std::process::Command;

use tresor_testkit::needs;

use super::program::program;

fn run(file: &str, case: &str) {
    // Tresor runs only root's providers.
    if needs::root() {
        run_case(&format!("providers/{file}.py"), case);
    }
}

pub(super) fn run_case(script: &str, case: &str) {
    run_case_with(script, case, &[]);
}

pub(super) fn run_case_with(script: &str, case: &str, arguments: &[&Path]) {
    // A long case creates namespaces.
    if case.starts_with("long_") && !needs::root() {
        return;
    }
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join(script);
    assert!(
        Command::new("/usr/bin/python3")
            .arg("-B")
            .arg(script)
            .arg(program())
            .arg(case)
            .args(arguments)
            .status()
            .unwrap()
            .success()
    );
}

#[test]
fn the_example_backs_up_changes_and_restores() {
    run("example", "story");
}

#[test]
fn a_failing_provider_leaves_no_point_and_no_mark() {
    run("example", "failures");
}

#[test]
fn invalid_changes_cost_one_full_read() {
    run("example", "lies");
}

#[test]
fn the_guard_cleans_up_after_a_killed_worker() {
    run("example", "killed_worker");
}

#[test]
fn the_example_passes_the_check() {
    run("example", "check");
}

#[test]
fn the_provider_for_openstack_keeps_its_rules_on_a_simulated_cloud() {
    run_case("openstack/simulated.py", "all");
}

#[test]
fn an_nbd_address_is_a_disk() {
    run_case("providers/example.py", "nbd");
}

#[test]
fn only_a_valid_offer_of_root_is_backed_up() {
    run("example", "offers");
}

#[test]
fn an_offered_vhdx_finds_its_parent_on_another_volume_and_keeps_its_attributes() {
    run("example", "offered_vhdx");
}

#[test]
#[ignore = "long tier"]
fn long_each_liar_fails_the_check() {
    run("example", "long_liars");
}

#[test]
#[ignore = "long tier"]
fn long_a_hanging_provider_holds_no_guest() {
    run("example", "long_hang");
}

#[test]
#[ignore = "long tier"]
fn long_any_worker_with_the_provider_takes_its_jobs() {
    run("example", "long_cluster");
}

#[test]
#[ignore = "long tier"]
fn long_ceph_passes_the_check() {
    run("ceph", "long_check");
}

#[test]
#[ignore = "long tier"]
fn long_ceph_can_purge_a_protected_image_from_its_trash() {
    run("ceph", "long_trash");
}

#[test]
#[ignore = "long tier"]
fn long_ceph_gives_no_wrong_point_and_blocklists_no_guest() {
    run("ceph", "long_rules");
}

#[test]
#[ignore = "long tier"]
fn long_random_schedules_on_ceph_give_right_points() {
    run("ceph", "long_schedules");
}

#[test]
#[ignore = "long tier"]
fn long_a_backup_of_ceph_reads_little_more_than_the_changes() {
    run("ceph", "long_reads");
}

#[test]
#[ignore = "long tier"]
fn long_a_stopped_vm_on_ceph_is_restored_to_ceph() {
    run("ceph", "long_libvirt");
}

#[test]
#[ignore = "long tier"]
fn long_hyper_v_passes_the_check() {
    run("hyperv", "long_check");
}

#[test]
#[ignore = "long tier"]
fn long_hyper_v_keeps_its_rules() {
    run("hyperv", "long_rules");
}

#[test]
#[ignore = "long tier"]
fn long_proxmox_nodes_share_a_cluster_and_read_only_dirty_ranges() {
    run("proxmox", "long_cluster");
}
