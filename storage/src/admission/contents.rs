//! Which piece is where in one pack.

use std::collections::HashMap;

use crate::bounds::GRAIN;
use crate::error::{FormatError, Result};
use crate::ids::{ChunkId, PackId};
use crate::index::segment::IndexSegmentEntry;
use crate::pack::Footer;
use crate::recipe::{Reference, name_of};
use crate::seal::FrameKind;
use crate::vault::VaultReader;

struct ListedPiece {
    id: ChunkId,
    kind: FrameKind,
    frame_length: u32,
    /// In grains for a chunk.
    length: u32,
}

pub(super) struct PackContents {
    /// The pack's length in bytes.
    pub(super) length: u64,
    footer_hash: blake3::Hash,
    /// By frame offset and place.
    pieces: HashMap<(u32, u32), ListedPiece>,
}

impl PackContents {
    pub(super) fn new(pack: PackId, length: u64, footer: &Footer, footer_plain: &[u8]) -> Self {
        let frames = footer.frames.iter();
        let shapes = frames.flat_map(|frame| frame.pieces.iter().map(|(length, _)| (frame.kind, *length)));
        let pieces = footer.entries(pack).zip(shapes).map(|((id, at), (kind, length))| {
            let piece = ListedPiece {
                id,
                kind,
                frame_length: at.frame_length,
                length,
            };
            ((at.frame_offset, at.place), piece)
        });
        Self {
            length,
            footer_hash: blake3::hash(footer_plain),
            pieces: pieces.collect(),
        }
    }

    pub(super) fn pieces(&self) -> usize {
        self.pieces.len()
    }

    /// Whether a hint into this pack leads to the piece that its referrer expects.
    pub(super) fn has(&self, reference: &Reference) -> bool {
        let at = reference.hint;
        self.pieces.get(&(at.frame_offset, at.place)).is_some_and(|piece| {
            (piece.id, piece.kind, piece.frame_length) == (reference.id, reference.kind, at.frame_length)
                && reference.grains.is_none_or(|grains| u32::from(grains) == piece.length)
        })
    }

    pub(super) fn is_listed_as(&self, entry: &IndexSegmentEntry) -> bool {
        entry.length == self.length && blake3::hash(&entry.footer) == self.footer_hash
    }
}

/// As [`PackContents::has`], by reading the piece itself.
pub(super) async fn read_referenced(reader: &VaultReader, reference: Reference) -> Result<()> {
    // This checks the id of a chunk.
    let piece = reader.piece_at(reference.kind, reference.id, reference.hint).await?;
    if reference.kind == FrameKind::Recipe {
        FormatError::check_same(
            "name of recipe piece",
            &reference.id,
            &name_of(&piece, &reader.vault().ids)?,
        )?;
    }
    if let Some(grains) = reference.grains {
        FormatError::check_same("length of chunk", &(usize::from(grains) * GRAIN as usize), &piece.len())?;
    }
    Ok(())
}
