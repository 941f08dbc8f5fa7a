//! Counts the new bytes that look encrypted and replace data, for the ransomware signal. Pure.

use tresor_storage::bounds::{GRAIN, SEGMENT_GRAINS};
use tresor_storage::recipe::{Entry, Leaf};

use super::step::Run;

/// Only every eighth grain is tested. The chunk's keyed id picks them, so a guest cannot avoid them.
const STRIDE: usize = 8;

/// 256 random bytes have 162 different values, with a deviation of 5. Text and code have far fewer.
const VALUES_MIN: usize = 148;

fn looks_random(grain: &[u8]) -> bool {
    let mut seen = [false; 256];
    for bytes in grain.as_chunks::<16>().0 {
        seen[usize::from(bytes[0])] = true;
    }
    seen.into_iter().map(usize::from).sum::<usize>() >= VALUES_MIN
}

/// Estimates the scrambled bytes of a segment.
pub(super) fn count(parent: &Leaf, runs: &[Run]) -> u64 {
    let mut had_data = Vec::with_capacity(SEGMENT_GRAINS as usize);
    for entry in &parent.entries {
        had_data.resize(
            had_data.len() + entry.grains() as usize,
            matches!(entry, Entry::Chunk { .. }),
        );
    }
    let (mut start, mut found) = (0, 0);
    for run in runs {
        if let Run::New { id, data, .. } = run {
            let tested = (start..)
                .zip(data.chunks(GRAIN as usize))
                .skip(usize::from(id.0[0]) % STRIDE)
                .step_by(STRIDE);
            found += tested
                .filter(|(at, grain)| had_data.get::<usize>(*at) == Some(&true) && looks_random(grain))
                .count();
        }
        start += run.grains() as usize;
    }
    (found * STRIDE) as u64 * u64::from(GRAIN)
}
