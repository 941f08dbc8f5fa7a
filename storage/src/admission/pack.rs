//! Checks a pack by its own bytes. Pure.

use crate::bounds::{FRAME_CHUNKS_PLAIN_MAX, GRAIN};
use crate::buffers::Pool;
use crate::error::{FormatError, Result};
use crate::ids::PackId;
use crate::pack::{Footer, FooterFrame, PackKeys, PackShape};
use crate::recipe::{Reference, references_of};
use crate::seal::{FRAME_OVERHEAD, FrameHeader, FrameKind};
use crate::vault::{Vault, check_chunk, open_pieces_in};

/// A pack that only has leaves needs about a million hints. Leaves that repeat one chunk compress so well that memory needs a bound.
const REFERENCES_MAX: usize = 1 << 22;

pub(super) struct CheckedPack {
    pub(super) footer: Footer,
    pub(super) footer_plain: Vec<u8>,
    /// The hints in its leaves and nodes, which are not checked yet.
    pub(super) references: Vec<Reference>,
}

/// Opens every frame, and checks that the footer lists exactly the pieces that are there.
pub(super) fn check(vault: &Vault, id: PackId, object: &[u8]) -> Result<CheckedPack> {
    let shape = PackShape::check(vault.id, id, object)?;
    let keys = PackKeys::from_header(&vault.keyring, vault.id, id, object)?;
    let sealed = |(offset, header): &(u32, FrameHeader)| &object[*offset as usize..][..header.length()];
    let (last, frames) = shape.frames.split_last().expect("a shape ends with its footer");
    let (_, footer_plain) = keys.seal.open(sealed(last))?;
    let footer = Footer::decode(&footer_plain)?;
    FormatError::check_same("number of frames", &footer.frames.len(), &frames.len())?;
    let mut references = Vec::new();
    // All frames share one buffer, which stays in the processor's cache.
    let plaintext = Pool::new(FRAME_CHUNKS_PLAIN_MAX, 1);
    for (listed, frame) in footer.frames.iter().zip(frames) {
        check_listed(listed, frame)?;
        let pieces = open_pieces_in(&keys, listed.kind, sealed(frame), &plaintext)?;
        FormatError::check_same("number of pieces", &listed.pieces.len(), &pieces.len())?;
        for ((length, id), (_, piece)) in listed.pieces.iter().zip(pieces.iter()) {
            let unit = match listed.kind {
                FrameKind::Data => {
                    check_chunk(vault, *id, &piece)?;
                    GRAIN as usize
                }
                _ => {
                    references.extend(references_of(&piece, &vault.ids, *id)?);
                    FormatError::check_bound("hints of a pack", references.len(), REFERENCES_MAX)?;
                    1
                }
            };
            FormatError::check_same("length of piece", &(*length as usize * unit), &piece.len())?;
        }
    }
    Ok(CheckedPack {
        footer,
        footer_plain,
        references,
    })
}

fn check_listed(listed: &FooterFrame, (offset, header): &(u32, FrameHeader)) -> Result<(), FormatError> {
    // Readers refuse a longer frame.
    FormatError::check_bound("frame", header.length(), FRAME_CHUNKS_PLAIN_MAX + FRAME_OVERHEAD)?;
    let found = (*offset, header.length(), header.plain_length);
    match (listed.offset, listed.length as usize, listed.plain_length) == found {
        true => Ok(()),
        false => Err(FormatError::Malformed("frame", "differs from what the footer lists")),
    }
}
