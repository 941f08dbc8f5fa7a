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

/// So many tested grains in a row tell compression from encryption. One grain is too short for that.
const POOL: usize = 8;
/// The chi-square of uniform bytes is 255, with a deviation of 23. A pool of gzip has 390 to 800.
const CHI_SQUARE_MAX: usize = 345;

/// Whether the bytes of full grains are as evenly distributed as those of a cipher.
fn is_uniform(grains: &[&[u8]]) -> bool {
    let mut counts = [0_usize; 256];
    for byte in grains.iter().copied().flatten() {
        counts[usize::from(*byte)] += 1;
    }
    let expected = counts.iter().sum::<usize>() / counts.len();
    counts
        .iter()
        .map(|count| count.abs_diff(expected).pow(2))
        .sum::<usize>()
        <= CHI_SQUARE_MAX * expected
}

/// Counts the tested grains that look encrypted. They come with their numbers, which are at most `distance` apart within a stretch.
///
/// A long stretch with a bias is a compressed file, such as a rotated log. A stretch that is too short to tell counts as encrypted.
fn count_encrypted<'a>(tested: impl Iterator<Item = (usize, &'a [u8])>, distance: usize) -> usize {
    let random = Vec::from_iter(tested.filter(|(_, grain)| looks_random(grain)));
    let stretches = random.chunk_by(|(before, _), (next, _)| next - before <= distance);
    let mut found = 0;
    for stretch in stretches {
        let grains = Vec::from_iter(stretch.iter().map(|(_, grain)| *grain));
        let pools = grains.len() / POOL;
        if pools == 0 {
            found += grains.len();
        }
        for pool in 0..pools {
            let pool = &grains[pool * grains.len() / pools..(pool + 1) * grains.len() / pools];
            found += if is_uniform(pool) { pool.len() } else { 0 };
        }
    }
    found
}

/// For each grain, whether its entry passes the test.
fn grains_where(leaf: &Leaf, test: fn(&Entry) -> bool) -> Vec<bool> {
    let each = |entry: &Entry| std::iter::repeat_n(test(entry), entry.grains() as usize);
    leaf.entries.iter().flat_map(each).collect()
}

/// Counts the scrambled bytes among the changed grains whose entries in the parent pass the test.
pub(super) fn count_grains(parent: &Leaf, changed: &[ChangedGrain], test: fn(&Entry) -> bool) -> u64 {
    let counts = grains_where(parent, test);
    let tested = changed
        .iter()
        .filter(|(at, _)| counts[*at])
        .map(|(at, grain)| (*at, &grain[..]));
    count_encrypted(tested, STRIDE) as u64 * u64::from(GRAIN)
}

/// Estimates the scrambled bytes of a segment.
///
/// The chunks over earlier patches are new even if their data are not. So they are skipped if the caller `has_counted_patches` by their grains.
/// ◆ Without the grain cache it cannot, and they count here. Otherwise a lost cache would blind the signal.
pub(super) fn count(parent: &Leaf, runs: &[Run], has_counted_patches: bool) -> u64 {
    let had_data = match has_counted_patches {
        true => grains_where(parent, |entry| entry.whole_chunk().is_some()),
        false => grains_where(parent, |entry| entry.part().is_some()),
    };
    let (mut start, mut tested) = (0, Vec::new());
    for run in runs {
        if let Run::New { id, data, .. } = run {
            let grains = (start..).zip(data.chunks(GRAIN as usize));
            tested.extend(grains.skip(usize::from(id.0[0]) % STRIDE).step_by(STRIDE));
        }
        start += run.grains() as usize;
    }
    tested.retain(|(at, _)| had_data.get(*at) == Some(&true));
    // A short chunk may have no tested grain.
    (count_encrypted(tested.into_iter(), 4 * STRIDE) * STRIDE) as u64 * u64::from(GRAIN)
}
