//! Finds the contents of a pack from its frames, if its footer is unreadable.
//!
//! The scan decrypts every frame and hashes every piece, so everything that it finds is intact. After damage it looks for the next
//! frame with a correct checksum. The work depends only on the pack's length, whatever the bytes are.

use bytes::Bytes;
use tresor_vocabulary::failure::Kind;

use crate::error::{Error, FormatError, Result};
use crate::ids::{ChunkId, Location, PackId};
use crate::keys::KeyError;
use crate::pack::{PackKeys, Pieces, TRAILER};
use crate::recipe;
use crate::seal::{FrameHeader, FrameKind, OBJECT_HEADER};
use crate::vault::Vault;

const FRAME_MAGIC: &[u8] = b"TFRM";
const TRAILER_MAGIC: &[u8] = b"TEND";
/// Checksum budget of the search for frames, in multiples of the pack's length. Ciphertext rarely looks like a frame, unless it is crafted.
const SEARCH: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Scan {
    /// Every piece of every intact frame.
    pub(super) entries: Vec<(ChunkId, Location)>,
    pub(super) frames: u32,
    /// Offsets where an intact frame was expected but not found. `first_damage` is the error at the first one.
    pub(super) damaged: Vec<u32>,
    pub(super) first_damage: Option<Error>,
}

impl Scan {
    fn damage(&mut self, at: usize, error: Error) {
        self.damaged.push(at as u32);
        self.first_damage.get_or_insert(error);
    }
}

/// Scans a whole pack. Fails if the header belongs to another object, if its keys are missing, or if a frame has an unknown kind or codec.
pub(super) fn scan(vault: &Vault, id: PackId, pack: &Bytes) -> Result<Scan> {
    let keys = PackKeys::from_header(&vault.keyring, vault.id, id, pack)?;
    let mut found = Scan::default();
    let mut at = OBJECT_HEADER;
    let mut number = 0;
    let mut budget = pack.len() * SEARCH;
    while at < pack.len() && !is_trailer(&pack[at..]) {
        let header = match frame_at(&pack[at..], number) {
            Ok(header) => header,
            Err(error) => {
                if error.kind() == Kind::Unsupported {
                    return Err(error.into());
                }
                found.damage(at, error.into());
                match next_frame(pack, at + 1, number, &mut budget) {
                    Some((next, header)) => {
                        at = next;
                        header
                    }
                    None => break,
                }
            }
        };
        let frame = &pack[at..at + header.length()];
        match pieces(vault, &keys, header, frame) {
            Ok(pieces) => {
                let location = |place| Location {
                    pack: id,
                    frame_offset: at as u32,
                    frame_length: frame.len() as u32,
                    place,
                };
                found
                    .entries
                    .extend(pieces.into_iter().map(|(id, place)| (id, location(place))));
                found.frames += 1;
            }
            // Without K_data no other data frame opens either. An index of recipes alone would look complete.
            Err(error @ Error::Key(KeyError::NotAllowed(..))) => return Err(error),
            Err(error) if error.kind() == Kind::Unsupported => return Err(error),
            Err(error) => found.damage(at, error),
        }
        number = header.number.saturating_add(1);
        at += header.length();
    }
    Ok(found)
}

/// Returns the ids and offsets of a frame's pieces. A footer has none.
fn pieces(vault: &Vault, keys: &PackKeys, header: FrameHeader, frame: &[u8]) -> Result<Vec<(ChunkId, u32)>> {
    let (_, plain) = keys.seal.open(frame)?;
    if !matches!(header.kind, FrameKind::Data | FrameKind::Recipe) {
        return Ok(Vec::new());
    }
    let pieces = Pieces::parse(header.kind, plain.into())?;
    let name = |(place, piece): (u32, Bytes)| {
        let id = if header.kind == FrameKind::Data {
            vault.ids.chunk(&piece)
        } else {
            recipe::name_of(&piece, &vault.ids)?
        };
        Ok((id, place))
    };
    pieces.iter().map(name).collect()
}

fn is_trailer(rest: &[u8]) -> bool {
    rest.len() == TRAILER && rest.starts_with(TRAILER_MAGIC)
}

/// Parses and checks the frame at the start of `rest`. Its number must be at least `number`.
fn frame_at(rest: &[u8], number: u32) -> Result<FrameHeader, FormatError> {
    let header = FrameHeader::parse(rest)?;
    header.check(rest)?;
    if header.number < number {
        return Err(FormatError::Malformed("frame", "is out of order"));
    }
    Ok(header)
}

fn next_frame(pack: &[u8], from: usize, number: u32, budget: &mut usize) -> Option<(usize, FrameHeader)> {
    let starts = pack.windows(FRAME_MAGIC.len()).enumerate().skip(from);
    for (at, _) in starts.filter(|(_, window)| *window == FRAME_MAGIC) {
        let rest = &pack[at..];
        let Ok(header) = FrameHeader::parse_fields(rest) else {
            continue;
        };
        *budget = budget.checked_sub(header.length().min(rest.len()))?;
        if let Ok(header) = frame_at(rest, number) {
            return Some((at, header));
        }
    }
    None
}
