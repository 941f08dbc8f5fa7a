//! A small seeded random generator, for retry jitter and fault injection. It is predictable, so never use it for security.

#[derive(Debug, Clone)]
pub(crate) struct Random(u64);

impl Random {
    pub(crate) fn seeded(seed: u64) -> Self {
        Self(seed)
    }

    /// Seeds each process differently, so that processes that failed together do not retry together.
    pub(crate) fn new() -> Self {
        // The fallback only weakens the jitter.
        Self(getrandom::u64().unwrap_or_else(|_| u64::from(std::process::id())))
    }

    pub(crate) fn next(&mut self) -> u64 {
        tresor_vocabulary::splitmix::next(&mut self.0)
    }

    /// A number below `bound`, which is not 0.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn below(&mut self, bound: u64) -> u64 {
        scale(self.next(), bound)
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn chance(&mut self, probability: f64) -> bool {
        // A float has 53 bits of precision.
        ((self.next() >> 11) as f64) < probability * (1_u64 << 53) as f64
    }
}

/// Maps 64 random bits to `0..bound` (Lemire's multiplication; the bias is below 2⁻³² for the bounds here).
#[cfg(any(test, feature = "testing"))]
fn scale(random: u64, bound: u64) -> u64 {
    ((u128::from(random) * u128::from(bound)) >> 64) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_seed_gives_one_sequence_and_covers_its_range() {
        let draw = |seed| {
            let mut random = Random::seeded(seed);
            (0..200).map(|_| random.below(10)).collect::<Vec<_>>()
        };
        assert_eq!(draw(7), draw(7));
        assert_ne!(draw(7), draw(8));
        for number in 0..10 {
            assert!(draw(7).contains(&number), "{number} never came");
        }
    }

    #[test]
    fn chance_keeps_its_promise() {
        let mut random = Random::seeded(1);
        let hits = (0..10_000).filter(|_| random.chance(0.25)).count();
        assert!((2300..2700).contains(&hits), "{hits}");
        assert!(!random.chance(0.0));
        assert!(random.chance(1.0));
    }
}
