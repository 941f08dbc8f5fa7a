//! The commands of the manual's guides, as typed. The cases are in `tests/manual`.

use super::providers::run_case;

#[test]
fn every_guide_has_a_test_and_the_list_of_exceptions_is_complete() {
    run_case("manual/guides.py", "coverage");
}

#[test]
#[ignore = "long tier"]
fn long_a_real_guest_is_restored_and_drilled_as_the_guides_say() {
    run_case("manual/guides.py", "long_guest");
}

#[test]
#[ignore = "long tier"]
fn long_the_guides_to_vms_copies_and_teams_work() {
    run_case("manual/guides.py", "long_vms");
}

#[test]
#[ignore = "long tier"]
fn long_the_guides_to_stores_keys_and_ransomware_work() {
    run_case("manual/guides.py", "long_stores");
}

#[test]
#[ignore = "long tier"]
fn long_the_guide_to_gateways_works() {
    run_case("manual/guides.py", "long_gateways");
}

#[test]
#[ignore = "long tier"]
fn long_the_guide_to_site_recovery_works() {
    run_case("manual/sites.py", "long_guide");
}

#[test]
#[ignore = "long tier"]
fn long_the_guide_to_ceph_works() {
    run_case("providers/ceph.py", "long_guide");
}

#[test]
#[ignore = "long tier"]
fn long_the_guide_to_hyper_v_works() {
    run_case("providers/hyperv.py", "long_guide");
}

#[test]
#[ignore = "long tier"]
fn long_a_cluster_and_a_home_have_the_same_commands() {
    run_case("manual/modes.py", "long_both");
}
