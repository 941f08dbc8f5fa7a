//! The demo's build shares third-party crates with the tests, but has none of our test features.

use std::collections::BTreeSet;
use std::process::Command;

use super::{assert_none, root};

const DEMO: [&str; 6] = ["-p", "tresor", "--features", "demo", "--edges", "normal,no-proc-macro"];

/// A line for each crate of a build, with its features after a `|`.
fn crates(selection: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .args(["tree", "--offline", "--prefix", "none", "--format", "{p}|{f}"])
        .args(["--color", "never"])
        .args(selection)
        .current_dir(root())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    text.lines()
        .map(|line| line.trim_end_matches(" (*)").to_owned())
        .collect()
}

#[test]
fn the_demo_has_no_test_feature_of_ours() {
    let crates = crates(&DEMO);
    let ours = crates.iter().filter(|line| line.starts_with("tresor"));
    let features = ours.flat_map(|line| line.rsplit_once('|').unwrap().1.split_terminator(','));
    assert_eq!(
        BTreeSet::from_iter(features),
        BTreeSet::from(["default", "demo", "rocks"])
    );
}

#[test]
fn the_tests_reuse_the_third_party_crates_of_the_demo() {
    // The tests compile prost-reflect with a parser. That costs little, because only our crates use it.
    let exempt = ["tresor", "prost-reflect "];
    let of_tests = crates(&["--workspace", "--edges", "normal,dev,no-proc-macro"]);
    let differing: Vec<String> = crates(&DEMO)
        .into_iter()
        .filter(|line| !of_tests.contains(line) && !exempt.iter().any(|name| line.starts_with(name)))
        .collect();
    assert_none(&differing, "add the tests' features to `demo` in cli/Cargo.toml");
}
