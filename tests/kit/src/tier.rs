//! Which command runs a test: the gate, a suite of the long tier, or the soak test. `tests/suites.toml` assigns the tests.

use std::ops::Range;

/// What a run asks of its tests. The variable `TEST_TIER` selects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tier {
    /// `make test` or plain cargo: a few fixed seeds.
    Gate,
    /// A suite of `make test-long`: the remaining fixed seeds.
    Long,
    /// The serial suite of `make test-long`. Deadlines count only there.
    Deadlines,
    /// `make soak`: new seeds.
    Soak,
}

impl Tier {
    /// The tier of this process.
    ///
    /// # Panics
    /// If `TEST_TIER` names no tier.
    pub fn current() -> Self {
        match std::env::var("TEST_TIER").as_deref() {
            Err(_) => Self::Gate,
            Ok("long") => Self::Long,
            Ok("deadlines") => Self::Deadlines,
            Ok("soak") => Self::Soak,
            Ok(other) => panic!("TEST_TIER must be long, deadlines or soak, not {other:?}"),
        }
    }
}

/// Whether a suite of the long tier runs this test.
pub fn is_long() -> bool {
    matches!(Tier::current(), Tier::Long | Tier::Deadlines)
}

/// How many of a property's cases run: `all` in a suite, which has another seed, and otherwise a quarter.
pub fn cases(all: u32) -> u32 {
    if is_long() { all } else { all / 4 }
}

/// This tier's share of the seeds below `all`. The gate takes the first quarter, and a suite takes the rest.
pub fn share(all: u64) -> Range<u64> {
    split_at(all / 4, all)
}

/// As [`share`], but the gate takes the seeds below `in_gate`.
pub fn split_at(in_gate: u64, all: u64) -> Range<u64> {
    if is_long() { in_gate..all } else { 0..in_gate }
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
