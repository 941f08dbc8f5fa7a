//! The 96-byte clear header of every encrypted object. It has the object's kind, vault, writer and key generation.
//!
//! ```text
//!  0 magic "TRES" · 4 version u16 · 6 kind u16 · 8 vault id 16 · 24 cluster u64 · 32 session u64 · 40 part u64
//! 48 seq u32 · 52 key generation u32 · 56 salt 16 · 72 key check 16 · 88 zero 8
//! ```
//! The object's keys and the associated data of its frames depend on the whole header. So any change is detected.

use tresor_vocabulary::ids::{SessionId, VaultId, random_bytes};

use crate::error::FormatError;
use crate::ids::{ClusterId, PartId, Writer};
use crate::keys::{Generation, Key};

/// Length of the header, bytes.
pub const OBJECT_HEADER: usize = 96;
const MAGIC: [u8; 4] = *b"TRES";
const VERSION: u16 = 1;
/// Length of the header prefix that the key check covers.
const CHECKED: usize = 72;

/// What an object is, by its number in the format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ObjectKind {
    /// Frames of chunks and recipes.
    Pack = 1,
    /// A recovery point.
    Manifest = 2,
    /// Footers of packs.
    Segment = 3,
    /// A cluster's policies, items and holds.
    Catalogue = 4,
    /// A piece of a checkpoint of index slots.
    Checkpoint = 5,
    /// A pack list: which packs are good, condemned or gone.
    List = 6,
    /// The new locations of the live pieces of a gone pack.
    Moved = 7,
    /// A step result of a garbage collection run.
    Paper = 8,
}

impl ObjectKind {
    fn parse(code: u16) -> Result<Self, FormatError> {
        Ok(match code {
            1 => Self::Pack,
            2 => Self::Manifest,
            3 => Self::Segment,
            4 => Self::Catalogue,
            5 => Self::Checkpoint,
            6 => Self::List,
            7 => Self::Moved,
            8 => Self::Paper,
            // An object's name decides its kind, so a newer program gives a new kind new names.
            _ => return Err(FormatError::Malformed("object header", "has an unknown kind")),
        })
    }
}

/// The decoded clear header of an encrypted object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ObjectHeader {
    /// The kind of contents.
    pub kind: ObjectKind,
    /// The vault that the object belongs to.
    pub vault: VaultId,
    /// The writer that sealed the object.
    pub writer: Writer,
    /// The pack's, segment's or piece's number; 0 for others.
    pub seq: u32,
    /// The generation of keys that it is sealed under.
    pub generation: Generation,
    /// Random for each object, so that its keys are unique.
    pub salt: [u8; 16],
    /// The key check value, which distinguishes a wrong key from damage.
    pub check: [u8; 16],
}

impl ObjectHeader {
    /// Makes the header of a new object, with a fresh salt.
    pub fn new(kind: ObjectKind, vault: VaultId, writer: Writer, seq: u32, generation: Generation, meta: &Key) -> Self {
        let mut header = Self {
            kind,
            vault,
            writer,
            seq,
            generation,
            salt: random_bytes(),
            check: [0; 16],
        };
        header.check = header.check_under(meta);
        header
    }

    fn check_under(&self, meta: &Key) -> [u8; 16] {
        let derived = meta.derive("tresor v1 object key check", &self.encode()[..CHECKED]);
        let mut check = [0; 16];
        check.copy_from_slice(&derived.expose()[..16]);
        check
    }

    /// Whether `meta` is the key that the object was sealed under.
    pub fn is_of_key(&self, meta: &Key) -> bool {
        self.check == self.check_under(meta)
    }

    /// Encodes the header.
    pub fn encode(&self) -> [u8; OBJECT_HEADER] {
        let mut bytes = [0; OBJECT_HEADER];
        bytes[0..4].copy_from_slice(&MAGIC);
        bytes[4..6].copy_from_slice(&VERSION.to_le_bytes());
        bytes[6..8].copy_from_slice(&(self.kind as u16).to_le_bytes());
        bytes[8..24].copy_from_slice(&self.vault.0);
        bytes[24..32].copy_from_slice(&self.writer.cluster.0.to_le_bytes());
        bytes[32..40].copy_from_slice(&self.writer.session.0.to_le_bytes());
        bytes[40..48].copy_from_slice(&self.writer.part.0.to_le_bytes());
        bytes[48..52].copy_from_slice(&self.seq.to_le_bytes());
        bytes[52..56].copy_from_slice(&self.generation.0.to_le_bytes());
        bytes[56..72].copy_from_slice(&self.salt);
        bytes[72..88].copy_from_slice(&self.check);
        bytes
    }

    /// Parses the header at the start of an object.
    pub fn parse(bytes: &[u8]) -> Result<Self, FormatError> {
        let what = "object header";
        let Some(bytes) = bytes.first_chunk::<OBJECT_HEADER>() else {
            return Err(FormatError::truncated(what, OBJECT_HEADER, bytes.len()));
        };
        if bytes[0..4] != MAGIC {
            return Err(FormatError::Magic(what));
        }
        let version = u16::from_le_bytes([bytes[4], bytes[5]]);
        // Each later version repeats its number at byte 88. So a flipped bit is damage that gets repaired, and no newer version.
        if version != VERSION && (version == 0 || bytes[88..90] != bytes[4..6]) {
            return Err(FormatError::Malformed(what, "has a corrupt version"));
        }
        FormatError::check_version("object version", version, VERSION)?;
        if bytes[88..] != [0; 8] {
            return Err(FormatError::Malformed(what, "reserved bytes are not zero"));
        }
        let u64_at = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
        let u32_at = |at: usize| u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"));
        Ok(Self {
            kind: ObjectKind::parse(u16::from_le_bytes([bytes[6], bytes[7]]))?,
            vault: VaultId(bytes[8..24].try_into().expect("sixteen bytes")),
            writer: Writer::new(ClusterId(u64_at(24)), SessionId(u64_at(32)), PartId(u64_at(40))),
            seq: u32_at(48),
            generation: Generation(u32_at(52)),
            salt: bytes[56..72].try_into().expect("sixteen bytes"),
            check: bytes[72..88].try_into().expect("sixteen bytes"),
        })
    }

    /// Checks that this is the header of the requested object. Otherwise fails with [`FormatError::Mismatch`].
    pub fn expect(&self, kind: ObjectKind, vault: VaultId, writer: Option<(Writer, u32)>) -> Result<(), FormatError> {
        let differs = |what, expected: String, found: String| Err(FormatError::Mismatch(what, expected, found));
        if self.vault != vault {
            return differs("vault id in object header", vault.to_string(), self.vault.to_string());
        }
        if self.kind != kind {
            return differs("object kind", format!("{kind:?}"), format!("{:?}", self.kind));
        }
        match writer {
            Some((writer, seq)) if (writer, seq) != (self.writer, self.seq) => differs(
                "writer in object header",
                format!("{writer}/{seq:08x}"),
                format!("{}/{:08x}", self.writer, self.seq),
            ),
            _ => Ok(()),
        }
    }
}
