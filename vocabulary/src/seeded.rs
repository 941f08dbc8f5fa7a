//! Random values that a test run can repeat.
//!
//! These functions return [`random_bytes`] unless four things hold. The build has the feature `seeded` and debug assertions, nextest runs a test, and
//! `TEST_SEED` is set. Keys that encrypt or wrap something never come from here.

use crate::ids::random_bytes;

/// Generates a key that determines chunk boundaries or chunk ids. In tests, each process gets the same keys in the same order.
pub fn chunking_key() -> [u8; 32] {
    #[cfg(all(feature = "seeded", debug_assertions))]
    if let Some(key) = test_run::chunking_key() {
        return key;
    }
    random_bytes()
}

/// Generates an id. Only the test's own process repeats its ids, because its child processes need different ones.
pub fn id<const N: usize>() -> [u8; N] {
    #[cfg(all(feature = "seeded", debug_assertions))]
    if let Some(id) = test_run::id() {
        return id;
    }
    random_bytes()
}

/// The value of the environment variable `TRESOR_TEST_` + `name`. A shipped program obeys none, because they shorten safety timeouts.
#[doc(hidden)]
pub fn test_switch(name: &str) -> Option<String> {
    let is_test_build = cfg!(all(feature = "seeded", debug_assertions));
    is_test_build.then(|| std::env::var(format!("TRESOR_TEST_{name}")).ok())?
}

#[cfg(all(feature = "seeded", debug_assertions))]
mod test_run {
    use std::sync::LazyLock;
    use std::sync::atomic::{AtomicU64, Ordering};

    /// The seed, and whether this process is the test itself.
    static RUN: LazyLock<Option<(String, bool)>> = LazyLock::new(|| {
        let test = std::env::var_os("NEXTEST_TEST_NAME")?;
        let is_test = std::env::args_os().any(|argument| argument == test);
        Some((std::env::var("TEST_SEED").ok()?, is_test))
    });

    pub(super) fn chunking_key() -> Option<[u8; 32]> {
        static DRAWN: AtomicU64 = AtomicU64::new(0);
        let (seed, _) = RUN.as_ref()?;
        Some(draw("tresor test keys", seed, &DRAWN))
    }

    pub(super) fn id<const N: usize>() -> Option<[u8; N]> {
        static DRAWN: AtomicU64 = AtomicU64::new(0);
        let (seed, is_test) = RUN.as_ref()?;
        is_test.then(|| draw("tresor test ids", seed, &DRAWN))
    }

    fn draw<const N: usize>(context: &str, seed: &str, drawn: &AtomicU64) -> [u8; N] {
        let mut hasher = blake3::Hasher::new_derive_key(context);
        hasher.update(&drawn.fetch_add(1, Ordering::Relaxed).to_le_bytes());
        let mut bytes = [0; N];
        hasher.update(seed.as_bytes()).finalize_xof().fill(&mut bytes);
        bytes
    }
}
