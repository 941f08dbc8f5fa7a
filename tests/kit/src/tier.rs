//! The two tiers of tests: the gate (`make test`) and the long tier (`make test-long`).

/// Whether the long tier runs this test. It runs the tests of the gate again, with more seeds and with their deadlines.
pub fn is_long() -> bool {
    std::env::var_os("TEST_TIER").is_some_and(|tier| tier == "long")
}

/// How many of `all` seeds or cases this tier runs: a quarter in the gate.
pub fn share<N: From<u8> + std::ops::Div<Output = N>>(all: N) -> N {
    if is_long() { all } else { all / N::from(4) }
}

/// Refuses a test of the gate that uses something which only the long tier installs.
///
/// # Panics
/// If the name of the running test does not begin with `long_`.
#[track_caller]
pub fn assert_long(needed: &str) {
    if let Ok(test) = std::env::var("NEXTEST_TEST_NAME") {
        let is_long = test.rsplit("::").next().is_some_and(|name| name.starts_with("long_"));
        assert!(is_long, "{test} needs {needed}, so its name must begin with long_");
    }
}
