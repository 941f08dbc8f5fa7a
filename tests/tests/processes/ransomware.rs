//! Locks, approvals and the signal, with the real program. The cases are in `tests/ransomware`.

use super::providers::run_case;

#[test]
fn an_encrypted_disk_holds_the_last_clean_point() {
    run_case("ransomware/patterns.py", "story");
}

#[test]
fn a_lost_grain_cache_does_not_blind_the_signal() {
    run_case("ransomware/patterns.py", "lost_cache");
}

#[test]
fn a_rotated_log_raises_no_alarm_and_an_alarm_hides_no_attack() {
    run_case("ransomware/patterns.py", "rotated_log");
}

#[test]
#[ignore = "long tier"]
fn long_protections_survive_the_moves_of_a_home() {
    run_case("ransomware/moves.py", "home");
}

#[test]
#[ignore = "long tier"]
fn long_protections_survive_the_moves_of_a_cluster() {
    run_case("ransomware/moves.py", "long_cluster");
}

#[test]
#[ignore = "long tier"]
fn long_the_kit_recovers_a_cluster_whose_key_manager_is_lost() {
    run_case("ransomware/moves.py", "long_lost_manager");
}

#[test]
#[ignore = "long tier"]
fn long_the_day_after_runs_as_typed_in_a_home() {
    run_case("ransomware/day_after.py", "long_home");
}

#[test]
#[ignore = "long tier"]
fn long_the_day_after_runs_as_typed_in_a_cluster() {
    run_case("ransomware/day_after.py", "long_cluster");
}

#[test]
fn a_home_delays_destructive_commands() {
    run_case("ransomware/people.py", "home");
}

#[test]
#[ignore = "long tier"]
fn long_a_second_person_approves_each_kind_of_change() {
    run_case("ransomware/people.py", "long_cluster");
}

#[test]
#[ignore = "long tier"]
fn long_all_points_restore_after_the_bucket_is_destroyed() {
    run_case("ransomware/locks.py", "long_day_after");
}

#[test]
#[ignore = "long tier"]
fn long_a_versioned_bucket_shrinks() {
    run_case("ransomware/locks.py", "long_versions");
}

#[test]
#[ignore = "long tier"]
fn long_rounds_extend_purge_and_raise_alarms() {
    run_case("ransomware/locks.py", "long_rounds");
}

#[test]
#[ignore = "long tier"]
fn long_the_signal_finds_all_patterns_on_ext4() {
    run_case("ransomware/patterns.py", "long_ext4");
}

#[test]
#[ignore = "long tier"]
fn long_the_signal_finds_all_patterns_on_ntfs() {
    run_case("ransomware/patterns.py", "long_ntfs");
}
