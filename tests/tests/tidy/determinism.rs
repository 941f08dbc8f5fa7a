//! New code of coordinators and workers reads no wall clock, draws no randomness and starts no thread by itself.
//!
//! A clippy ban would need an exception in each older file, so this rule has a list of them instead.

use std::collections::BTreeSet;
use std::path::Path;

use super::{assert_none, files, read};

const OLDER_FILES: &str = "tests/tests/tidy/determinism-exempt.txt";
/// The crates that run in the simulation.
const FOLDERS: [&str; 5] = ["coordinator", "proto", "storage", "vocabulary", "worker"];

const CLOCK: &str = "take the time as an argument, or from `Clock` or `tresor_worker_host::clock`";
const RANDOM: &str = "use `tresor_vocabulary::ids::random_bytes`";
const THREAD: &str = "use `tresor_runtime::spawn_blocking` or `tresor_worker_host::blocking`";
const BANS: [(&str, &str); 12] = [
    ("Timestamp::now", CLOCK),
    ("Zoned::now", CLOCK),
    ("SystemTime::now", CLOCK),
    ("UnixTime::now", CLOCK),
    ("UNIX_EPOCH.elapsed", CLOCK),
    ("clock_gettime", CLOCK),
    ("getrandom::", RANDOM),
    ("rand::", RANDOM),
    ("task::spawn_blocking", THREAD),
    ("thread::spawn", THREAD),
    ("thread::scope", THREAD),
    ("thread::Builder", THREAD),
];

/// The banned calls in a file's product code, each with its replacement.
fn banned_calls(source: &str) -> Vec<String> {
    let mut lines = source.lines().map(|line| line.split("//").next().unwrap_or_default());
    let mut code = String::new();
    while let Some(line) = lines.next() {
        if line == "#[cfg(test)]" {
            // rustfmt ends an item on a line without indentation.
            lines.find(|line| !line.starts_with(' ') && line.ends_with([';', '}']));
        } else {
            code.extend([line, "\n"]);
        }
    }
    let found = BANS.iter().filter(|(call, _)| code.contains(call));
    found.map(|(call, instead)| format!("{call}: {instead}")).collect()
}

#[test]
fn new_code_has_no_clock_randomness_or_threads_of_its_own() {
    let exempt = read(Path::new(OLDER_FILES));
    let mut unused = BTreeSet::from_iter(exempt.lines().filter(|line| !line.starts_with('#')));
    let mut found = Vec::new();
    for path in files(&[".rs"]) {
        let name = path.to_str().unwrap();
        if FOLDERS.iter().any(|folder| path.starts_with(folder)) && !name.contains("test") {
            let calls = banned_calls(&read(&path));
            if !calls.is_empty() && !unused.remove(name) {
                found.extend(calls.iter().map(|call| format!("{name}: {call}")));
            }
        }
    }
    assert_none(&found, "a seed of the simulation would no longer repeat");
    let unused = Vec::from_iter(unused.into_iter().map(String::from));
    assert_none(&unused, &format!("remove these from {OLDER_FILES}"));
}

#[test]
fn only_calls_in_product_code_are_banned() {
    assert_eq!(banned_calls("let now = jiff::Timestamp::now();").len(), 1);
    let after_tests =
        "#[cfg(test)]\nmod tests;\n#[cfg(test)]\nmod more {\n    rand::random();\n}\nstd::thread::spawn(run);";
    assert_eq!(banned_calls(after_tests).len(), 1);
    assert_eq!(
        banned_calls("// Timestamp::now\n#[cfg(test)]\nstd::thread::spawn(run);").len(),
        0
    );
}
