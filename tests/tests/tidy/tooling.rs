//! The scripts that install tools and run tests. Their cases are in `tests/tooling`.

use std::process::{Command, Output};

use tresor_testkit::needs;

use super::root;

fn run_cases(file: &str) {
    let script = root().join("tests/tooling").join(file);
    let status = Command::new("/usr/bin/python3").arg("-B").arg(script).status();
    assert!(status.unwrap().success());
}

#[test]
fn suites_resume_and_the_soak_test_replays() {
    run_cases("runners.py");
}

#[test]
fn the_installer_announces_first_and_never_removes_a_package() {
    run_cases("installer.py");
}

#[test]
#[ignore = "the next tests start it"]
fn child_lacks_a_tool() {
    needs::missing("a tape drive");
}

/// Runs that test as a plain `cargo test` would.
fn run_child(options: &[&str], variables: &[(&str, &str)]) -> (Option<i32>, String) {
    let Output { status, stdout, .. } = Command::new(root().join("scripts/cargo-runner.sh"))
        .arg(std::env::current_exe().unwrap())
        .arg("child_lacks_a_tool")
        .args(options)
        .env_clear()
        .env("PATH", std::env::var_os("PATH").unwrap())
        .envs(variables.iter().copied())
        .output()
        .unwrap();
    (status.code(), String::from_utf8(stdout).unwrap())
}

#[test]
fn plain_cargo_leaves_ignored_tests_out() {
    let (code, said) = run_child(&[], &[]);
    assert!(
        code == Some(0) && said.contains("0 passed; 0 failed; 1 ignored"),
        "{said}"
    );
}

#[test]
fn a_skip_is_named_and_fails_in_ci_and_in_the_long_tier() {
    let (code, said) = run_child(&["--ignored"], &[]);
    assert_eq!(code, Some(0), "{said}");
    assert!(
        said.contains("skipped: tooling::child_lacks_a_tool needs a tape drive"),
        "{said}"
    );
    for variable in [("CI", "true"), ("TEST_TIER", "long"), ("TEST_TIER", "deadlines")] {
        let (code, said) = run_child(&["--ignored"], &[variable]);
        assert_eq!(code, Some(101), "{said}");
        assert!(
            said.contains("needs a tape drive") && said.contains("0 passed; 1 failed"),
            "{said}"
        );
    }
}
