//! Compresses frames with zstd, or leaves them raw if that saves too little.

use std::cell::RefCell;

use zstd::bulk::{Compressor, Decompressor};
use zstd::zstd_safe::CParameter;

use crate::error::FormatError;

/// The compression of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Codec {
    /// Uncompressed.
    Raw = 0,
    /// One zstd frame (RFC 8878).
    Zstd = 1,
}

impl Codec {
    pub(crate) fn parse(code: u8) -> Result<Self, FormatError> {
        match code {
            0 => Ok(Self::Raw),
            1 => Ok(Self::Zstd),
            other => Err(FormatError::unsupported("codec", other)),
        }
    }
}

/// A frame's contents after compression and before encryption.
#[derive(Debug)]
pub struct Compressed {
    /// The codec of `bytes`.
    pub codec: Codec,
    /// Length of the plaintext, bytes.
    pub plain_length: u32,
    /// The compressed bytes, or the plaintext for a raw frame.
    pub bytes: Vec<u8>,
}

thread_local! {
    // A context has some hundred KiB, which would be allocated and cleared for each frame.
    static COMPRESSOR: RefCell<Option<(i32, Compressor<'static>)>> = const { RefCell::new(None) };
    static DECOMPRESSOR: RefCell<Option<Decompressor<'static>>> = const { RefCell::new(None) };
}

/// The buffer capacity that [`compress_into`] needs for a plaintext of that length.
pub fn compressed_room(plain: usize) -> usize {
    zstd::zstd_safe::compress_bound(plain)
}

/// Compresses a frame's plaintext at a zstd level; stores it raw when that saves less than 3 %.
///
/// # Panics
/// When zstd fails on valid input, or the plaintext is over 4 GiB.
pub fn compress(plain: &[u8], level: i32) -> Compressed {
    let mut compressed = compress_into(plain, level, Vec::with_capacity(compressed_room(plain.len())));
    compressed.bytes.shrink_to_fit();
    compressed
}

/// As [`compress`], into a buffer of the caller, which is cleared, and grows only if it has less than [`compressed_room`].
pub fn compress_into(plain: &[u8], level: i32, mut bytes: Vec<u8>) -> Compressed {
    let plain_length = u32::try_from(plain.len()).expect("frames are bounded");
    bytes.clear();
    bytes.reserve_exact(compressed_room(plain.len()));
    COMPRESSOR.with_borrow_mut(|kept| {
        if !matches!(kept, Some((at, _)) if *at == level) {
            let mut compressor = Compressor::new(level).expect("zstd makes a context");
            if level == 1 {
                // For VM disks, this compresses 1.9 % better than zstd's default for our frame size (7), at the same speed.
                compressor.set_parameter(CParameter::MinMatch(6)).expect("6 is allowed");
            }
            *kept = Some((level, compressor));
        }
        let (_, compressor) = kept.as_mut().expect("just set");
        compressor
            .compress_to_buffer(plain, &mut bytes)
            .expect("the buffer has zstd's bound");
    });
    let codec = if bytes.len() + plain.len() * 3 / 100 < plain.len() {
        Codec::Zstd
    } else {
        bytes.clear();
        bytes.extend_from_slice(plain);
        Codec::Raw
    };
    Compressed {
        codec,
        plain_length,
        bytes,
    }
}

/// Reverses [`compress`] into an empty buffer. The result has exactly `plain_length` bytes, and the buffer never grows beyond that.
#[doc(hidden)]
pub fn decompress(codec: Codec, coded: &[u8], plain_length: u32, mut plain: Vec<u8>) -> Result<Vec<u8>, FormatError> {
    plain.clear();
    match codec {
        Codec::Raw => plain.extend_from_slice(coded),
        Codec::Zstd => {
            plain.reserve_exact(plain_length as usize);
            DECOMPRESSOR.with_borrow_mut(|kept| {
                let decompressor = kept.get_or_insert_with(|| Decompressor::new().expect("zstd makes a context"));
                decompressor
                    .decompress_to_buffer(coded, &mut plain)
                    .map_err(|_| FormatError::Malformed("frame", "does not decompress"))
            })?;
        }
    }
    if plain.len() == plain_length as usize {
        Ok(plain)
    } else {
        Err(FormatError::Malformed("frame", "decompresses to another length"))
    }
}
