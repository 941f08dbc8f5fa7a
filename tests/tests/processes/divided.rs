//! Divided verifies, copies and lock rounds, with real workers. The cases are in `tests/fleet`.

use tresor_testkit::released::THIRD;

use super::providers::{run_case, run_case_with};

#[test]
#[ignore = "long tier"]
fn long_a_divided_verify_survives_kills_and_obeys_limits_and_a_cancellation() {
    run_case("fleet/divided.py", "long_verify");
}

#[test]
#[ignore = "long tier"]
fn long_helpers_copy_verify_and_lock_a_replica_on_minio() {
    run_case("fleet/divided.py", "long_minio");
}

#[test]
#[ignore = "long tier"]
fn long_a_rolling_upgrade_during_a_copy_loses_nothing() {
    run_case_with("fleet/divided.py", "long_upgrade", &[&THIRD.program()]);
}
