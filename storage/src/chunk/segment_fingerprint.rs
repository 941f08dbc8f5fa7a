//! Fingerprints of segments, which detect unchanged segments at memory speed.
//!
//! A fingerprint is the AEGIS-128L MAC of a whole segment with a key of the vault. The node above the leaf stores it
//! beside the leaf's id. A segment with the same fingerprint as in the parent point is reused, and is neither chunked nor hashed.
//! So an unchanged disk costs only as much as reading memory, a tenth of hashing its chunks.
//!
//! This is safe. Nobody outside has the key, so two different segments have the same 128-bit tag with probability 2⁻¹²⁸.
//! Somebody who chooses content without the key, for instance in a guest, can only guess once for each backup of a segment.
//! Each segment is compared with only one other, at the same place in the parent. So the birthday paradox does not apply.

use aegis::aegis128l::Aegis128LMac;

use crate::bounds::GRAIN;
use crate::keys::Key;

/// The MAC of a segment.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint(pub [u8; 16]);

impl std::fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Somebody who reads logs could use it to test guesses of content.
        f.write_str("Fingerprint(…)")
    }
}

/// Computes the fingerprints of one vault. Cheap to clone; holds their key.
#[derive(Clone)]
pub struct Fingerprinter {
    mac: Aegis128LMac<16>,
}

impl Fingerprinter {
    /// Derives the fingerprint key from a vault's `K_cut`.
    pub fn new(cut: &Key) -> Self {
        let derived = cut.derive("tresor v1 segment fingerprint", &[]);
        let mut key = [0; 16];
        key.copy_from_slice(&derived.expose()[..16]);
        Self {
            mac: Aegis128LMac::new(&key),
        }
    }

    /// Computes a segment's fingerprint. The last segment of a disk may be shorter, but consists of whole grains.
    pub fn of(&self, segment: &[u8]) -> Fingerprint {
        let mut print = self.begin();
        print.add(segment);
        print.finish()
    }

    /// Computes the fingerprint of each grain.
    pub fn of_grains(&self, data: &[u8]) -> Vec<[u8; 16]> {
        data.chunks(GRAIN as usize).map(|grain| self.of(grain).0).collect()
    }

    /// Whether a segment has this fingerprint. A segment that was patched after a partial read has that of its grains' fingerprints.
    pub fn matches(&self, print: Fingerprint, segment: &[u8]) -> bool {
        self.of(segment) == print || self.of(self.of_grains(segment).as_flattened()) == print
    }

    /// Starts an incremental fingerprint.
    pub fn begin(&self) -> FingerprintHasher {
        FingerprintHasher(self.mac.clone())
    }
}

/// An incremental fingerprint. The result does not depend on how the input is split.
pub struct FingerprintHasher(Aegis128LMac<16>);

impl FingerprintHasher {
    /// Adds the next bytes of the segment.
    pub fn add(&mut self, piece: &[u8]) {
        self.0.update(piece);
    }

    /// The fingerprint of all pieces.
    pub fn finish(self) -> Fingerprint {
        Fingerprint(self.0.finalize())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bit_a_length_and_the_key_change_it() {
        let key = Key::from_bytes([7; 32]);
        let prints = Fingerprinter::new(&key);
        let segment = vec![3; 8192];
        let print = prints.of(&segment);
        assert_eq!(prints.of(&segment), print);
        for bit in [0, 8191 * 8 + 7, 4096 * 8] {
            let mut other = segment.clone();
            other[bit / 8] ^= 1 << (bit % 8);
            assert_ne!(prints.of(&other), print, "bit {bit}");
        }
        assert_ne!(prints.of(&segment[..4096]), print);
        assert_ne!(Fingerprinter::new(&Key::from_bytes([8; 32])).of(&segment), print);
    }
}
