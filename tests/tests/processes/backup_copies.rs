//! Backup copies, moves and excluded disks, with the real program. The cases are in `tests/copies`.

use super::providers::run_case;

#[test]
fn a_home_copies_points_and_restores_them_by_date() {
    run_case("copies/points.py", "home");
}

#[test]
fn the_last_clean_point_is_copied_and_held() {
    run_case("copies/points.py", "suspect");
}

#[test]
fn an_item_moves_with_its_history() {
    run_case("copies/points.py", "move");
}

#[test]
fn a_provider_excludes_a_disk_and_restores_an_empty_one() {
    // Tresor runs only root's providers.
    if tresor_testkit::needs::root() {
        run_case("copies/vms.py", "provider");
    }
}

#[test]
#[ignore = "long tier"]
fn long_copies_survive_a_lost_target_a_kill_and_a_cluster_recovery() {
    run_case("copies/points.py", "long_cluster");
}

#[test]
#[ignore = "long tier"]
fn long_a_vm_boots_from_its_locked_copy_after_the_source_is_destroyed() {
    run_case("copies/vms.py", "long_minio");
}

#[test]
#[ignore = "long tier"]
fn long_a_tenant_protects_its_vm_and_a_restore_spares_the_excluded_disk() {
    run_case("copies/vms.py", "long_tenant");
}

#[test]
#[ignore = "long tier"]
fn long_no_restore_of_an_older_point_overwrites_an_excluded_disk() {
    run_case("copies/vms.py", "long_older_point");
}
