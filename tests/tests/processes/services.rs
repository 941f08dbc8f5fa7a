//! Outside services, with stand-ins that enforce the rules of their references. The cases are in `tests/services`.

use super::providers::run_case;

#[test]
fn key_manager_programs_follow_the_rules_of_their_services() {
    run_case("services/key_managers.py", "programs");
}

#[test]
fn a_locked_azure_store_deletes_and_purges_even_after_an_interruption() {
    run_case("services/azure_locks.py", "frees_space");
}
