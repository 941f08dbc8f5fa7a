//! Frames: a clear header of 28 bytes, then the encrypted data and a tag.
//!
//! ```text
//! 0 magic "TFRM" · 4 number u32 · 8 kind u8 · 9 codec u8 · 10 zero u16 · 12 plain length u32 · 16 sealed length u32 (ciphertext and tag)
//! 20 zero u32 · 24 crc32c u32 of bytes 0..24 and of the ciphertext and tag
//! ```
//! The cipher is AES-256-GCM. The key is derived from the object's whole header, with its random salt, and differs for each kind of frame. The
//! nonce is the frame's number, which its writer uses once in each object. So no nonce is stored, and no key is used with a nonce twice. If an
//! attempt is repeated with other bytes, the new object has another salt. The associated data are the object's header and name, and the
//! frame's header without its checksum. So nobody can move a frame to another position or object unnoticed. Checking the checksum needs no key.

use std::cell::RefCell;

use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use bytes::BytesMut;

use super::compress::{Codec, Compressed, decompress};
use super::header::{ObjectHeader, ObjectKind};
use super::object::frame_kind;
use crate::bounds::{FOOTER_PLAIN_MAX, FRAME_CHUNKS_PLAIN_MAX, FRAME_PLAIN_MAX, KEY_GENERATIONS_MAX};
use crate::error::{FormatError, Result};
use crate::keys::{Key, KeyError, Keyring};

/// Length of a frame's clear header, bytes.
pub const FRAME_HEADER: usize = 28;
const TAG: usize = 16;
/// Bytes that header and tag add to a frame's compressed contents.
pub const FRAME_OVERHEAD: usize = FRAME_HEADER + TAG;
const MAGIC: [u8; 4] = *b"TFRM";
/// Bytes of the header before the checksum.
const BEFORE_CRC: usize = 24;

/// Kinds of frames, numbered from 1.
const KINDS: usize = 10;

/// What a frame holds, by its number in the format; each kind has a key of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum FrameKind {
    /// Chunks of disks.
    Data = 1,
    /// Leaves and nodes of recipes.
    Recipe = 2,
    /// A pack's table of contents.
    Footer = 3,
    /// The description of a recovery point.
    Manifest = 4,
    /// An index segment.
    Segment = 5,
    /// A cluster's policies, items and holds.
    Catalogue = 6,
    /// A piece of a checkpoint of index slots.
    Checkpoint = 7,
    /// A pack list, or a part of it.
    List = 8,
    /// The new locations of the live pieces of a gone pack.
    Moved = 9,
    /// A step result of a garbage collection run.
    Paper = 10,
}

impl FrameKind {
    pub(crate) fn parse(code: u8) -> Result<Self, FormatError> {
        Ok(match code {
            1 => Self::Data,
            2 => Self::Recipe,
            3 => Self::Footer,
            4 => Self::Manifest,
            5 => Self::Segment,
            6 => Self::Catalogue,
            7 => Self::Checkpoint,
            8 => Self::List,
            9 => Self::Moved,
            10 => Self::Paper,
            other => return Err(FormatError::unsupported("frame kind", other)),
        })
    }

    fn context(self) -> &'static str {
        match self {
            Self::Data => "tresor v1 data frames",
            Self::Recipe => "tresor v1 recipe frames",
            Self::Footer => "tresor v1 footer",
            Self::Manifest => "tresor v1 manifest",
            Self::Segment => "tresor v1 index segment",
            Self::Catalogue => "tresor v1 catalogue",
            Self::Checkpoint => "tresor v1 slot checkpoint",
            Self::List => "tresor v1 list of packs",
            Self::Moved => "tresor v1 moved pieces",
            Self::Paper => "tresor v1 paper of a cycle",
        }
    }

    /// The largest plaintext of this kind.
    pub fn plain_max(self) -> usize {
        match self {
            Self::Data | Self::Recipe => FRAME_CHUNKS_PLAIN_MAX,
            Self::Footer => FOOTER_PLAIN_MAX,
            Self::Manifest
            | Self::Segment
            | Self::Catalogue
            | Self::Checkpoint
            | Self::List
            | Self::Moved
            | Self::Paper => FRAME_PLAIN_MAX,
        }
    }
}

/// A frame's clear header, checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FrameHeader {
    /// Its number in the object.
    pub number: u32,
    /// The kind of contents, which selects the key.
    pub kind: FrameKind,
    /// The compression of the plaintext.
    pub codec: Codec,
    /// Length of its plaintext, bytes.
    pub plain_length: u32,
    /// Length of ciphertext and tag, bytes.
    pub sealed_length: u32,
    crc: u32,
}

impl FrameHeader {
    fn before_crc(&self) -> [u8; BEFORE_CRC] {
        let mut bytes = [0; BEFORE_CRC];
        bytes[0..4].copy_from_slice(&MAGIC);
        bytes[4..8].copy_from_slice(&self.number.to_le_bytes());
        bytes[8] = self.kind as u8;
        bytes[9] = self.codec as u8;
        bytes[12..16].copy_from_slice(&self.plain_length.to_le_bytes());
        bytes[16..20].copy_from_slice(&self.sealed_length.to_le_bytes());
        bytes
    }

    /// Parses the header at the start of a frame, and checks its lengths against the bounds of its kind.
    ///
    /// An unknown kind or codec is unsupported only if the frame's checksum is right. Otherwise it is damage.
    pub fn parse(bytes: &[u8]) -> Result<Self, FormatError> {
        Self::parse_fields(bytes).map_err(|error| match error {
            FormatError::Unsupported(..) if !has_right_checksum(bytes) => FormatError::Checksum("frame"),
            other => other,
        })
    }

    /// As [`Self::parse`], but never computes a checksum. A search for frames needs that to bound its work.
    pub(crate) fn parse_fields(bytes: &[u8]) -> Result<Self, FormatError> {
        let what = "frame header";
        let Some(bytes) = bytes.first_chunk::<FRAME_HEADER>() else {
            return Err(FormatError::truncated(what, FRAME_HEADER, bytes.len()));
        };
        if bytes[0..4] != MAGIC {
            return Err(FormatError::Magic(what));
        }
        if bytes[10..12] != [0; 2] || bytes[20..24] != [0; 4] {
            return Err(FormatError::Malformed(what, "reserved bytes are not zero"));
        }
        let u32_at = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
        let header = Self {
            number: u32_at(4),
            kind: FrameKind::parse(bytes[8])?,
            codec: Codec::parse(bytes[9])?,
            plain_length: u32_at(12),
            sealed_length: u32_at(16),
            crc: u32_at(24),
        };
        let max = header.kind.plain_max() as u64;
        FormatError::check_bound("plain length", header.plain_length, max)?;
        // The stored bytes are never longer than the plaintext. Otherwise the frame would have been stored raw.
        let sealed_max = u64::from(header.plain_length) + TAG as u64;
        if u64::from(header.sealed_length) > sealed_max || (header.sealed_length as usize) < TAG {
            return Err(FormatError::Malformed(
                what,
                "sealed length does not fit the plain length",
            ));
        }
        Ok(header)
    }

    /// The frame's length in the object, with this header.
    pub fn length(&self) -> usize {
        FRAME_HEADER + self.sealed_length as usize
    }

    /// Verifies the checksum of a whole frame. Needs no key.
    pub fn check(&self, frame: &[u8]) -> Result<(), FormatError> {
        let Some(sealed) = frame.get(FRAME_HEADER..self.length()) else {
            return Err(FormatError::truncated("frame", self.length(), frame.len()));
        };
        #[cfg(test)]
        crate::checksummed::add(sealed.len());
        let crc = crc32c::crc32c_append(crc32c::crc32c(&self.before_crc()), sealed);
        if crc == self.crc {
            Ok(())
        } else {
            Err(FormatError::Checksum("frame"))
        }
    }
}

/// Whether a frame's checksum is right, whatever its kind and codec. The checksum has the same offset in all versions.
fn has_right_checksum(frame: &[u8]) -> bool {
    let Some((header, rest)) = frame.split_first_chunk::<FRAME_HEADER>() else {
        return false;
    };
    let u32_at = |at: usize| u32::from_le_bytes(header[at..at + 4].try_into().expect("four bytes"));
    let Some(sealed) = rest.get(..(u32_at(16) as usize).min(FRAME_PLAIN_MAX + FRAME_OVERHEAD)) else {
        return false;
    };
    #[cfg(test)]
    crate::checksummed::add(sealed.len());
    crc32c::crc32c_append(crc32c::crc32c(&header[..24]), sealed) == u32_at(24)
}

/// A frame that was copied into a buffer, and is not encrypted yet.
#[must_use]
pub(crate) struct PendingFrame {
    header: FrameHeader,
    start: usize,
}

/// The keys of one object.
pub struct ObjectSeal {
    keys: [Option<LessSafeKey>; KINDS],
    /// The object's header and name.
    prefix: Vec<u8>,
}

impl std::fmt::Debug for ObjectSeal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ObjectSeal(…)")
    }
}

/// Whether no vault can reach this generation, or the key check passes with another one's number. No newer key would open such an object.
fn has_corrupt_generation(keyring: &Keyring, header: &ObjectHeader) -> bool {
    let is_out_of_reach = header.generation.0.saturating_sub(keyring.newest().0) as usize > KEY_GENERATIONS_MAX;
    is_out_of_reach
        || keyring.generations.iter().any(|(generation, keys)| {
            let generation = *generation;
            ObjectHeader { generation, ..*header }.is_of_key(&keys.meta)
        })
}

impl ObjectSeal {
    /// Derives the keys of the object `name` that starts with `header`. Fails if the key ring lacks the generation, or the key check fails.
    pub fn new(keyring: &Keyring, header: &ObjectHeader, name: &str) -> Result<Self> {
        if !keyring.generations.contains_key(&header.generation) && has_corrupt_generation(keyring, header) {
            return Err(FormatError::Malformed("object header", "has a corrupt key generation").into());
        }
        let generation = keyring.generation(header.generation)?;
        if !header.is_of_key(&generation.meta) {
            return Err(FormatError::Authentication("object header").into());
        }
        let encoded = header.encode();
        let key = |kind: FrameKind, base: &Key| {
            let derived = base.derive(kind.context(), &encoded);
            Some(LessSafeKey::new(
                UnboundKey::new(&AES_256_GCM, derived.expose()).expect("32 bytes are an AES-256 key"),
            ))
        };
        let mut keys = [const { None }; KINDS];
        let mut add = |kind: FrameKind, base: &Key| keys[kind as usize - 1] = key(kind, base);
        match header.kind {
            ObjectKind::Pack => {
                if let Some(data) = &generation.data {
                    add(FrameKind::Data, data);
                }
                add(FrameKind::Recipe, &generation.meta);
                add(FrameKind::Footer, &generation.meta);
            }
            one_part => add(frame_kind(one_part), &generation.meta),
        }
        let prefix = [&encoded, name.as_bytes()].concat();
        Ok(Self { keys, prefix })
    }

    fn key(&self, kind: FrameKind) -> Result<&LessSafeKey, KeyError> {
        self.keys[kind as usize - 1]
            .as_ref()
            .ok_or(KeyError::NotAllowed("open this kind of frame"))
    }

    fn aad(&self, header: &FrameHeader) -> Aad<Vec<u8>> {
        Aad::from([self.prefix.as_slice(), &header.before_crc()].concat())
    }

    fn nonce(header: &FrameHeader) -> Nonce {
        let mut nonce = [0; 12];
        nonce[..4].copy_from_slice(&header.number.to_le_bytes());
        Nonce::assume_unique_for_key(nonce)
    }

    /// Encrypts compressed bytes as frame `number`. Use each number only once per object, because it is the nonce.
    /// Fails if the key ring has no key for this kind. Panics if the plaintext exceeds the kind's bound.
    pub fn seal(&self, kind: FrameKind, number: u32, coded: &Compressed) -> Result<Vec<u8>> {
        let mut frame = BytesMut::new();
        self.seal_onto(kind, number, coded, &mut frame)?;
        Ok(frame.to_vec())
    }

    /// As [`seal`](Self::seal), but appends to `object`. After an error, `object` is unchanged.
    pub fn seal_onto(&self, kind: FrameKind, number: u32, coded: &Compressed, object: &mut BytesMut) -> Result<()> {
        let laid = self.lay(kind, number, coded, object)?;
        self.encrypt(laid, object);
        Ok(())
    }

    /// The first half of [`seal_onto`](Self::seal_onto): appends the compressed bytes, with space for header and tag.
    pub(crate) fn lay(
        &self,
        kind: FrameKind,
        number: u32,
        coded: &Compressed,
        buffer: &mut BytesMut,
    ) -> Result<PendingFrame> {
        assert!(
            coded.plain_length as usize <= kind.plain_max(),
            "frames are bounded before they are sealed"
        );
        self.key(kind)?;
        let header = FrameHeader {
            number,
            kind,
            codec: coded.codec,
            plain_length: coded.plain_length,
            sealed_length: (coded.bytes.len() + TAG) as u32,
            crc: 0,
        };
        let start = buffer.len();
        buffer.extend_from_slice(&[0; FRAME_HEADER]);
        buffer.extend_from_slice(&coded.bytes);
        buffer.extend_from_slice(&[0; TAG]);
        Ok(PendingFrame { header, start })
    }

    /// The second half: encrypts the frame in place, in the buffer that `lay` appended it to.
    #[expect(clippy::needless_pass_by_value, reason = "encrypting twice would decrypt")]
    pub(crate) fn encrypt(&self, laid: PendingFrame, buffer: &mut [u8]) {
        let PendingFrame { header, start } = laid;
        let key = self.key(header.kind).expect("it was there when the frame was laid");
        let (head, sealed) = buffer[start..start + header.length()].split_at_mut(FRAME_HEADER);
        let (coded, room) = sealed.split_at_mut(sealed.len() - TAG);
        let tag = key
            .seal_in_place_separate_tag(Self::nonce(&header), self.aad(&header), coded)
            .expect("frames are shorter than what AES-GCM takes");
        room.copy_from_slice(tag.as_ref());
        let clear = header.before_crc();
        let crc = crc32c::crc32c_append(crc32c::crc32c(&clear), sealed);
        head[..BEFORE_CRC].copy_from_slice(&clear);
        head[BEFORE_CRC..].copy_from_slice(&crc.to_le_bytes());
    }

    /// Verifies a frame's checksum and tag, then decompresses it to exactly the authenticated length.
    /// A correct checksum with a wrong tag gives [`FormatError::Authentication`].
    pub fn open(&self, frame: &[u8]) -> Result<(FrameHeader, Vec<u8>)> {
        self.open_into(frame, Vec::new())
    }

    /// As [`open`](Self::open), with the plaintext in a buffer of the caller, which is lost on an error.
    pub fn open_into(&self, frame: &[u8], plain: Vec<u8>) -> Result<(FrameHeader, Vec<u8>)> {
        let header = FrameHeader::parse(frame)?;
        header.check(frame)?;
        let key = self.key(header.kind)?;
        SCRATCH.with_borrow_mut(|coded| {
            coded.clear();
            coded.extend_from_slice(&frame[FRAME_HEADER..header.length()]);
            let opened = key
                .open_in_place(Self::nonce(&header), self.aad(&header), coded)
                .map_err(|_| FormatError::Authentication("frame"))?;
            let plain = decompress(header.codec, opened, header.plain_length, plain)?;
            // Large objects are rare. They must not leave a large buffer with every thread.
            coded.shrink_to(SCRATCH_MAX);
            Ok((header, plain))
        })
    }
}

thread_local! {
    // A buffer for decrypted data that still have to be decompressed.
    static SCRATCH: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// The capacity of `SCRATCH` that a thread keeps.
const SCRATCH_MAX: usize = FRAME_CHUNKS_PLAIN_MAX;

#[cfg(test)]
mod tests {
    use super::super::compress;
    use super::*;
    use crate::ids::{ClusterId, PartId, Writer};
    use tresor_vocabulary::ids::{SessionId, VaultId};

    fn seal(name: &str) -> (ObjectSeal, ObjectHeader) {
        let keyring = Keyring::generate();
        let writer = Writer::new(ClusterId(1), SessionId(2), PartId(3));
        let generation = keyring.newest();
        let meta = &keyring.generation(generation).expect("it is the newest").meta;
        let header = ObjectHeader::new(ObjectKind::Pack, VaultId([9; 16]), writer, 0, generation, meta);
        (
            ObjectSeal::new(&keyring, &header, name).expect("made under this key"),
            header,
        )
    }

    #[test]
    fn a_flipped_bit_in_a_header_is_damage_and_a_newer_generation_is_none() {
        let (older, writer) = (Keyring::generate(), Writer::new(ClusterId(1), SessionId(2), PartId(3)));
        let header_under = |keyring: &Keyring| {
            let meta = &keyring.generation(keyring.newest()).expect("newest").meta;
            ObjectHeader::new(ObjectKind::Pack, VaultId([9; 16]), writer, 0, keyring.newest(), meta).encode()
        };
        let is_damage = |bytes: &[u8]| {
            let opened = ObjectHeader::parse(bytes).map(|header| ObjectSeal::new(&older, &header, "packs/x"));
            opened.map_or(true, |seal| seal.is_err_and(|error| error.is_lost()))
        };
        let intact = header_under(&older);
        for bit in 0..intact.len() * 8 {
            let mut damaged = intact;
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(is_damage(&damaged), "bit {bit}");
        }
        let mut overwritten = intact;
        overwritten[48..60].fill(0xa5);
        assert!(is_damage(&overwritten));
        let mut newer = older.clone();
        newer.add_generation();
        assert!(!is_damage(&header_under(&newer)));
    }

    #[test]
    fn every_flipped_bit_of_a_frame_is_noticed() {
        let (seal, _) = seal("packs/x");
        let frame = seal.seal(FrameKind::Data, 3, &compress(&[5; 300], 1)).expect("seals");
        assert_eq!(seal.open(&frame).expect("opens").1, [5; 300]);
        for bit in 0..frame.len() * 8 {
            let mut damaged = frame.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert!(seal.open(&damaged).is_err(), "bit {bit}");
        }
        for length in 0..frame.len() {
            assert!(seal.open(&frame[..length]).is_err(), "length {length}");
        }
    }

    #[test]
    fn a_frame_moved_to_another_object_or_kind_fails_authentication() {
        let keyring = Keyring::generate();
        let writer = Writer::new(ClusterId(1), SessionId(2), PartId(3));
        let meta = &keyring.generation(keyring.newest()).expect("newest").meta;
        let header = ObjectHeader::new(ObjectKind::Pack, VaultId([9; 16]), writer, 0, keyring.newest(), meta);
        let here = ObjectSeal::new(&keyring, &header, "packs/a").expect("keys");
        let there = ObjectSeal::new(&keyring, &header, "packs/b").expect("keys");
        let frame = here.seal(FrameKind::Data, 0, &compress(b"chunk", 1)).expect("seals");
        assert!(matches!(
            there.open(&frame),
            Err(crate::Error::Format(FormatError::Authentication(..)))
        ));
    }

    #[test]
    fn a_header_made_under_another_key_is_refused_before_any_frame() {
        let (_, header) = seal("packs/a");
        let refused = ObjectSeal::new(&Keyring::generate(), &header, "packs/a");
        assert!(matches!(
            refused,
            Err(crate::Error::Format(FormatError::Authentication(..)))
        ));
    }

    #[test]
    fn a_plain_length_beyond_the_bound_takes_no_memory() {
        let (seal, _) = seal("packs/x");
        let mut frame = seal.seal(FrameKind::Data, 0, &compress(b"chunk", 1)).expect("seals");
        frame[12..16].copy_from_slice(&u32::MAX.to_le_bytes());
        assert!(matches!(FrameHeader::parse(&frame), Err(FormatError::TooLarge(..))));
    }
}
