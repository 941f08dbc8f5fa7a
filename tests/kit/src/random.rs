//! Seeded randomness: a failing run names its seed, and `TRESOR_SEED` replays it.

use std::ops::Range;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::tier::Tier;

/// Numbers that follow from a seed (splitmix64).
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    /// Begins from a seed.
    pub fn seeded(seed: u64) -> Self {
        Self(seed)
    }

    /// The next 64 bits.
    #[inline]
    pub fn bits(&mut self) -> u64 {
        tresor_vocabulary::splitmix::next(&mut self.0)
    }

    /// A number below `bound`.
    ///
    /// # Panics
    /// When the bound is zero.
    #[inline]
    pub fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "nothing is below zero");
        ((u128::from(self.bits()) * u128::from(bound)) >> 64) as u64
    }

    /// An index into a list that is not empty.
    pub fn place(&mut self, length: usize) -> usize {
        self.below(length as u64) as usize
    }

    /// Whether one of `in_all` chances came.
    pub fn one_in(&mut self, in_all: u64) -> bool {
        self.below(in_all) == 0
    }

    /// One of several.
    ///
    /// # Panics
    /// When there is none.
    pub fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        &from[self.place(from.len())]
    }

    /// Bytes that do not compress.
    pub fn bytes(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length];
        blake3::Hasher::new()
            .update(&self.bits().to_le_bytes())
            .finalize_xof()
            .fill(&mut bytes);
        bytes
    }
}

fn number(variable: &str) -> Option<u64> {
    let parsed = std::env::var(variable).ok()?.parse();
    Some(parsed.unwrap_or_else(|_| panic!("{variable} must be a decimal number")))
}

/// The seed to replay: `TRESOR_SEED`, if it is set.
fn replayed_seed() -> Option<u64> {
    number("TRESOR_SEED")
}

/// What a run adds to a fixed seed to get a new one. Only the soak test adds something.
fn offset() -> u64 {
    number("TEST_SEED").unwrap_or(0).wrapping_mul(1_000_000)
}

/// The seed of a test that plays one story: `fixed`, or a new one in the soak test.
pub fn seed(fixed: u64) -> u64 {
    replayed_seed().unwrap_or_else(|| offset().wrapping_add(fixed))
}

/// The seeds of a test: `fixed`, or as many new ones in the soak test. `TRESOR_SEEDS` asks for another number.
pub fn seeds(fixed: Range<u64>) -> Vec<u64> {
    if let Some(seed) = replayed_seed() {
        return vec![seed];
    }
    let end = number("TRESOR_SEEDS").map_or(fixed.end, |count| fixed.start + count);
    (fixed.start..end).map(seed).collect()
}

/// Whether [`seeds`] returns exactly the fixed ones. Other seeds may be uneventful by chance, which is no failure.
pub fn seeds_are_fixed() -> bool {
    offset() == 0 && replayed_seed().is_none() && number("TRESOR_SEEDS").is_none()
}

/// Gives a child process chunking keys that differ from those of other children, and still follow from the seed.
///
/// In the gate, all children share their keys.
pub fn seed_child(command: &mut Command) {
    static CHILDREN: AtomicU64 = AtomicU64::new(0);
    if Tier::current() != Tier::Gate {
        let child = CHILDREN.fetch_add(1, Ordering::Relaxed);
        command.env("TEST_SEED", offset().wrapping_add(child).to_string());
    }
}

/// Runs `test` with each of the [`seeds`]. A panic says how to replay it.
pub fn for_seeds(fixed: Range<u64>, mut test: impl FnMut(u64)) {
    for seed in seeds(fixed) {
        let _replay = Replay(seed);
        test(seed);
    }
}

/// Says on drop of a panicking test how to replay it.
#[derive(Debug)]
pub struct Replay(pub u64);

impl Drop for Replay {
    fn drop(&mut self) {
        if std::thread::panicking() {
            #[expect(clippy::print_stderr, reason = "for whoever reads the failed test")]
            {
                eprintln!("replay with TRESOR_SEED={}", self.0);
            }
        }
    }
}
