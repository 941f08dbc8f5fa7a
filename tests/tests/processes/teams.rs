//! Tenants, single sign-on and configuration files, with the real program. The cases are in `tests/teams`.

use super::providers::run_case;

#[test]
fn a_configuration_file_is_applied_once_in_any_encoding() {
    run_case("teams/config.py", "home");
}

#[test]
fn previews_name_expiring_points_and_the_real_secret_files() {
    run_case("teams/config.py", "previews");
}

#[test]
#[ignore = "long tier"]
fn long_an_export_fills_an_empty_cluster() {
    run_case("teams/config.py", "long_round_trip");
}

#[test]
#[ignore = "long tier"]
fn long_a_tenant_finds_no_foreign_name() {
    run_case("teams/tenants.py", "long_names");
}

#[test]
#[ignore = "long tier"]
fn long_a_move_shows_and_changes_an_items_owner() {
    run_case("teams/owners.py", "long_move");
}

#[test]
#[ignore = "long tier"]
fn long_a_tenants_channel_ends_with_its_right() {
    run_case("teams/owners.py", "long_channel");
}

#[test]
#[ignore = "long tier"]
fn long_people_sign_in_at_a_real_provider() {
    run_case("teams/sign_in.py", "long_vault");
}

#[test]
#[ignore = "long tier"]
fn long_a_generated_client_backs_up_and_restores() {
    run_case("teams/openapi.py", "long_client");
}

#[test]
#[ignore = "long tier"]
fn long_schemathesis_finds_no_server_error() {
    run_case("teams/openapi.py", "long_schemathesis");
}

#[test]
#[ignore = "long tier"]
fn long_the_chart_installs_upgrades_and_rolls_back() {
    run_case("teams/kubernetes.py", "long_chart");
}

#[test]
#[ignore = "long tier"]
fn long_the_consoles_forms_change_the_settings() {
    run_case("teams/tenants.py", "long_forms");
}

#[test]
fn a_pipeline_applies_directories_and_standard_input_and_sees_drift() {
    run_case("teams/config.py", "pipeline");
}

#[test]
#[ignore = "long tier"]
fn long_a_configuration_may_exceed_an_ordinary_request() {
    run_case("teams/config.py", "long_large");
}
