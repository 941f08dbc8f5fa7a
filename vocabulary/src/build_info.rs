//! The version of the running program, and the commit that it was built from.
//!
//! The program sets its commit when it starts. As a constant here, each commit would compile every crate again.

use std::sync::OnceLock;

/// The number of the release.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

static COMMIT: OnceLock<&'static str> = OnceLock::new();

/// Records the commit. Only the first call counts.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// The commit, or nothing if the build did not name one.
pub fn commit() -> &'static str {
    COMMIT.get().copied().unwrap_or_default()
}

/// The version with its commit, as in `0.2.0 (1a2b3c4d)`.
pub fn describe() -> String {
    match commit() {
        "" => VERSION.to_owned(),
        commit => format!("{VERSION} ({commit})"),
    }
}
