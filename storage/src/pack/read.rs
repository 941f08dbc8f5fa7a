//! Reads packs: their keys and footers, and their frames one by one if a footer is unreadable.

use bytes::Bytes;
use tresor_vocabulary::ids::VaultId;

use super::footer::Footer;
use super::trailer::{TRAILER, Trailer};
use crate::backend::Backend;
use crate::bounds::{FOOTER_PLAIN_MAX, PACK_MAX};
use crate::error::{ErrorContext, FormatError, Result};
use crate::ids::PackId;
use crate::keys::Keyring;
use crate::seal::{FRAME_OVERHEAD, FrameHeader, FrameKind, OBJECT_HEADER, ObjectHeader, ObjectKind, ObjectSeal};
use crate::vault::names;

/// The keys of one pack, from its header.
#[derive(Debug)]
pub struct PackKeys {
    /// Decrypts the pack's frames.
    pub seal: ObjectSeal,
}

impl PackKeys {
    /// Derives the keys from the pack's header, and checks that the header belongs to this pack.
    pub fn from_header(keyring: &Keyring, vault: VaultId, id: PackId, bytes: &[u8]) -> Result<Self> {
        let header = ObjectHeader::parse(bytes)?;
        header.expect(ObjectKind::Pack, vault, Some((id.writer, id.seq)))?;
        Ok(Self {
            seal: ObjectSeal::new(keyring, &header, &names::pack(id))?,
        })
    }

    /// Reads the pack's header from a store, and derives the keys.
    pub async fn read(backend: &dyn Backend, keyring: &Keyring, vault: VaultId, id: PackId) -> Result<Self> {
        let bytes = backend.read_range(&names::pack(id), 0..OBJECT_HEADER as u64).await?;
        Self::from_header(keyring, vault, id, &bytes)
    }
}

/// The structure of a pack, as far as it is readable without keys.
#[derive(Debug)]
pub struct PackShape {
    /// The clear header at the pack's start.
    pub header: ObjectHeader,
    /// The clear trailer at the pack's end.
    pub trailer: Trailer,
    /// Offset and clear header of every frame, the footer last.
    pub frames: Vec<(u32, FrameHeader)>,
}

impl PackShape {
    /// Checks everything that needs no key: the header, the trailer, the pack's hash, and every frame's checksum.
    pub fn check(vault: VaultId, id: PackId, pack: &[u8]) -> Result<Self, FormatError> {
        let header = ObjectHeader::parse(pack)?;
        header.expect(ObjectKind::Pack, vault, Some((id.writer, id.seq)))?;
        let Some(end) = pack.len().checked_sub(TRAILER) else {
            return Err(FormatError::truncated("pack", OBJECT_HEADER + TRAILER, pack.len()));
        };
        let trailer = Trailer::parse(&pack[end..], pack.len() as u64)?;
        if blake3::hash(&pack[..end]).as_bytes() != &trailer.hash {
            return Err(FormatError::Checksum("pack"));
        }
        let frames = scan_frames(&pack[..end]);
        match frames.last() {
            Some((offset, frame))
                if u64::from(*offset) == trailer.footer_offset
                    && frame.kind == FrameKind::Footer
                    && *offset as usize + frame.length() == end =>
            {
                Ok(Self {
                    header,
                    trailer,
                    frames,
                })
            }
            _ => Err(FormatError::Malformed("pack", "frames do not lead to the footer")),
        }
    }
}

/// The frames of a pack from its start, as long as their checksums are right. For packs without a footer or trailer.
pub fn scan_frames(pack: &[u8]) -> Vec<(u32, FrameHeader)> {
    let mut frames = Vec::new();
    let mut at = OBJECT_HEADER;
    while let Some(rest) = pack.get(at..) {
        let Ok(frame) = FrameHeader::parse(rest) else { break };
        if frame.number as usize != frames.len() || frame.check(rest).is_err() || at > PACK_MAX {
            break;
        }
        frames.push((at as u32, frame));
        at += frame.length();
    }
    frames
}

/// Reads a pack's footer with three small reads (trailer, header, footer). Returns the pack's length, the footer and its plaintext.
pub async fn read_footer(
    backend: &dyn Backend,
    keyring: &Keyring,
    vault: VaultId,
    id: PackId,
    length: Option<u64>,
) -> Result<(u64, Footer, Bytes)> {
    let name = names::pack(id);
    let read = async {
        let length = match length {
            Some(length) => length,
            None => backend.length(&name).await?,
        };
        let Some(end) = length.checked_sub(TRAILER as u64) else {
            return Err(FormatError::truncated("pack", TRAILER, length).into());
        };
        let trailer = Trailer::parse(&backend.read_range(&name, end..length).await?, length)?;
        if trailer.footer_length as usize > FOOTER_PLAIN_MAX + FRAME_OVERHEAD {
            return Err(FormatError::too_large("footer", trailer.footer_length, FOOTER_PLAIN_MAX).into());
        }
        let keys = PackKeys::read(backend, keyring, vault, id).await?;
        let frame = backend.read_range(&name, trailer.footer_offset..end).await?;
        let (header, plain) = keys.seal.open(&frame)?;
        if header.kind != FrameKind::Footer || header.length() != frame.len() {
            return Err(FormatError::Malformed("footer", "is another kind of frame").into());
        }
        let footer = Footer::decode(&plain)?;
        Ok::<_, crate::Error>((length, footer, Bytes::from(plain)))
    };
    read.await.doing(|| format!("read footer of pack {id}"))
}
