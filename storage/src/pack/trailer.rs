//! The last 64 bytes of a pack. They are not encrypted.
//!
//! ```text
//! 0 magic "TEND" · 4 version u32 · 8 footer offset u64 · 16 footer length u32 · 20 zero u32 · 24 BLAKE3 of everything before the trailer 32 B · 56 zero 8
//! ```

use crate::bounds::PACK_MAX;
use crate::error::FormatError;
use crate::seal::OBJECT_HEADER;

/// Length of a trailer, bytes.
pub const TRAILER: usize = 64;
const MAGIC: [u8; 4] = *b"TEND";
const VERSION: u32 = 1;

/// Locates a pack's footer, and holds the pack's hash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trailer {
    /// Where the footer's frame starts.
    pub footer_offset: u64,
    /// The length of the footer's frame, including its clear header.
    pub footer_length: u32,
    /// BLAKE3 of everything before the trailer.
    pub hash: [u8; 32],
}

impl Trailer {
    /// Encodes the trailer.
    pub fn encode(&self) -> [u8; TRAILER] {
        let mut bytes = [0; TRAILER];
        bytes[0..4].copy_from_slice(&MAGIC);
        bytes[4..8].copy_from_slice(&VERSION.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.footer_offset.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.footer_length.to_le_bytes());
        bytes[24..56].copy_from_slice(&self.hash);
        bytes
    }

    /// Parses a trailer, and checks that it fits a pack of `pack_length` bytes.
    pub fn parse(bytes: &[u8], pack_length: u64) -> Result<Self, FormatError> {
        let what = "pack trailer";
        let Ok(bytes) = <&[u8; TRAILER]>::try_from(bytes) else {
            return Err(FormatError::truncated(what, TRAILER, bytes.len()));
        };
        if bytes[0..4] != MAGIC {
            return Err(FormatError::Magic(what));
        }
        let version = u32::from_le_bytes(bytes[4..8].try_into().expect("four bytes"));
        // Each later version repeats its number at byte 20, as in the object header.
        if version != VERSION && (version == 0 || bytes[20..24] != bytes[4..8]) {
            return Err(FormatError::Malformed(what, "has a corrupt version"));
        }
        FormatError::check_version("pack version", version, VERSION)?;
        let trailer = Self {
            footer_offset: u64::from_le_bytes(bytes[8..16].try_into().expect("eight bytes")),
            footer_length: u32::from_le_bytes(bytes[16..20].try_into().expect("four bytes")),
            hash: bytes[24..56].try_into().expect("32 bytes"),
        };
        if bytes[20..24] != [0; 4] || bytes[56..] != [0; 8] {
            return Err(FormatError::Malformed(what, "reserved bytes are not zero"));
        }
        FormatError::check_bound("pack", pack_length, PACK_MAX)?;
        let end = trailer
            .footer_offset
            .checked_add(u64::from(trailer.footer_length) + TRAILER as u64);
        if trailer.footer_offset < OBJECT_HEADER as u64 || end != Some(pack_length) {
            return Err(FormatError::Malformed(
                what,
                "the footer does not end where the trailer starts",
            ));
        }
        Ok(trailer)
    }
}
