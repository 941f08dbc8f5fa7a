//! Fingerprints a segment straight from the host's page cache, without keeping its bytes.
//! The bytes pass through a buffer that fits into the CPU cache. A whole segment would spill to main memory.

use std::cell::RefCell;
use std::ops::Range;

use bytes::BytesMut;
use tresor_storage::chunk::{Fingerprint, Fingerprinter};

/// Half of the smallest L2 cache of current servers.
const PIECE: usize = 128 << 10;

thread_local! {
    static BUFFER: RefCell<BytesMut> = RefCell::new(tresor_worker_disk::source::buffer(PIECE));
}

/// Fingerprints a segment of `length` bytes that is zero outside of `reads`. Returns `None` if `read` could not fill a buffer.
/// `read` gets offsets within the segment. It covers the same ranges as a normal read, so both give the same fingerprint.
pub(super) fn print(
    prints: &Fingerprinter,
    length: u64,
    reads: &[Range<u64>],
    read: impl Fn(u64, &mut [u8]) -> bool,
) -> Option<Fingerprint> {
    BUFFER.with_borrow_mut(|buffer| {
        let mut print = prints.begin();
        let mut at = 0;
        for range in reads.iter().chain([&(length..length)]) {
            for (_, length) in pieces(at..range.start) {
                buffer[..length].fill(0);
                print.add(&buffer[..length]);
            }
            for (place, length) in pieces(range.clone()) {
                if !read(place, &mut buffer[..length]) {
                    return None;
                }
                print.add(&buffer[..length]);
            }
            at = range.end;
        }
        Some(print.finish())
    })
}

/// The offset and length of each piece of a range.
fn pieces(range: Range<u64>) -> impl Iterator<Item = (u64, usize)> {
    let end = range.end;
    range.step_by(PIECE).map(move |at| (at, PIECE.min((end - at) as usize)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use tresor_storage::keys::Key;

    use super::*;

    const LENGTH: u64 = 5 * PIECE as u64 + 4096;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn it_is_the_fingerprint_of_the_whole_segment_or_none(
            borders in prop::collection::btree_set(prop_oneof![Just(0), Just(LENGTH), 0..LENGTH], 2..9),
        ) {
            let borders: Vec<u64> = borders.into_iter().collect();
            let reads: Vec<Range<u64>> = borders.chunks_exact(2).map(|pair| pair[0]..pair[1]).collect();
            let (mut disk, mut segment) = (vec![0; LENGTH as usize], vec![0; LENGTH as usize]);
            blake3::Hasher::new().finalize_xof().fill(&mut disk);
            for range in &reads {
                let range = range.start as usize..range.end as usize;
                segment[range.clone()].copy_from_slice(&disk[range]);
            }
            let prints = Fingerprinter::new(&Key::from_bytes([7; 32]));
            let cached_until = |end: u64| {
                print(&prints, LENGTH, &reads, |at, buffer| {
                    buffer.copy_from_slice(&disk[at as usize..][..buffer.len()]);
                    at + buffer.len() as u64 <= end
                })
            };
            let end = reads[reads.len() - 1].end;
            prop_assert_eq!(cached_until(end), Some(prints.of(&segment)));
            prop_assert_eq!(cached_until(end - 1), None);
        }
    }
}
