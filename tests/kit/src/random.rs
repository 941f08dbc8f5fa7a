//! Seeded randomness: a failing run names its seed, and `TRESOR_SEED` replays it.

use std::ops::Range;

use crate::tier::is_long;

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
pub fn replayed_seed() -> Option<u64> {
    number("TRESOR_SEED")
}

/// What a run adds to a fixed seed to get a new one. It is 0 in the gate.
fn offset() -> u64 {
    number("TEST_SEED").unwrap_or(0).wrapping_mul(1_000_000)
}

/// The seed of a test that plays one story: `fixed` in the gate, and a new one in the long tier.
pub fn seed(fixed: u64) -> u64 {
    replayed_seed().unwrap_or_else(|| offset().wrapping_add(fixed))
}

/// The seeds of a test: `fixed`, and in the long tier as many new ones. `TRESOR_SEEDS` asks for another number of new ones.
pub fn seeds(fixed: Range<u64>) -> Vec<u64> {
    if let Some(seed) = replayed_seed() {
        return vec![seed];
    }
    let new = match is_long() {
        true => number("TRESOR_SEEDS").unwrap_or(fixed.end - fixed.start),
        false => 0,
    };
    // Tests that share a range of fixed seeds get different new ones, too.
    let first = offset().wrapping_add(fixed.start << 40);
    fixed.chain((0..new).map(|number| first.wrapping_add(number))).collect()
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
