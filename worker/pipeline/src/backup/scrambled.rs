//! Counts the new bytes that look encrypted and replace data, for the ransomware signal. Pure.

use tresor_storage::bounds::GRAIN;
use tresor_storage::recipe::{Entry, Leaf};

use super::patch::ChangedGrain;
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

/// For each grain, whether its entry passes the test.
fn grains_where(leaf: &Leaf, test: fn(&Entry) -> bool) -> Vec<bool> {
    let each = |entry: &Entry| std::iter::repeat_n(test(entry), entry.grains() as usize);
    leaf.entries.iter().flat_map(each).collect()
}

/// Counts the scrambled bytes among the changed grains whose entries in the parent pass the test.
pub(super) fn count_grains(parent: &Leaf, changed: &[ChangedGrain], test: fn(&Entry) -> bool) -> u64 {
    let counts = grains_where(parent, test);
    let found = changed.iter().filter(|(at, grain)| counts[*at] && looks_random(grain));
    found.count() as u64 * u64::from(GRAIN)
}

/// Estimates the scrambled bytes of a segment. It skips earlier patches, because their chunks are new even if their data are not.
pub(super) fn count(parent: &Leaf, runs: &[Run]) -> u64 {
    let had_data = grains_where(parent, |entry| entry.whole_chunk().is_some());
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
