//! What a test needs from its host. A test skips itself only through this module, so no skip is silent.
//!
//! Each skip adds a line to the file that `TEST_SKIPS` names, and the run prints these lines at its end.
//! In CI and in the long tier, a missing requirement fails the test.

use std::fmt::Display;
use std::fs::File;
use std::io::Write as _;

use crate::tier::is_long;

/// Reports that the host lacks `needed`. The caller then leaves out the test, or its remaining part.
///
/// # Panics
/// In CI and in the long tier.
#[track_caller]
pub fn missing(needed: impl Display) {
    let is_ci = std::env::var_os("CI").is_some_and(|value| value == "true");
    assert!(
        !is_ci && !is_long(),
        "this test needs {needed}, and neither CI nor the long tier may skip it"
    );
    record(needed);
}

/// Whether the test runs as root. Otherwise root is reported as [`missing`].
#[track_caller]
#[must_use]
pub fn root() -> bool {
    let is_root = rustix::process::geteuid().is_root();
    if !is_root {
        missing("root");
    }
    is_root
}

/// The value of a variable that names a resource in a real cloud. CI cannot install one, so it may skip such a test.
pub fn cloud_resource(variable: &str) -> Option<String> {
    let value = std::env::var(variable).ok();
    if value.is_none() {
        record(format_args!("a cloud account, and {variable}"));
    }
    value
}

fn record(needed: impl Display) {
    let thread = std::thread::current();
    let test = std::env::var("NEXTEST_TEST_NAME").unwrap_or_else(|_| thread.name().unwrap_or("a test").to_owned());
    let needed = needed.to_string().trim().replace('\n', " ");
    let line = format!("{test} needs {needed}\n");
    let written = match std::env::var_os("TEST_SKIPS") {
        // A single append keeps the lines of parallel tests apart.
        Some(path) => File::options()
            .append(true)
            .create(true)
            .open(path)
            .and_then(|mut file| file.write_all(line.as_bytes())),
        // The harness would hide the output of `eprint!`.
        None => write!(std::io::stderr(), "skipped: {line}"),
    };
    written.expect("a skip must be recorded");
}
