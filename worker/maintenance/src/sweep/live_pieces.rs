//! Finds the pieces that the marks of a condemned pack mean. Marks have only locations, and a move needs ids and lengths.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::try_join_all;
use tresor_storage::bounds::GRAIN;
use tresor_storage::ids::{ChunkId, Location};
use tresor_storage::pack::{Footer, FooterFrame, read_footer};
use tresor_storage::recipe::name_of;
use tresor_storage::seal::FrameKind;
use tresor_storage::sweep::PackNeeds;
use tresor_storage::vault::{Vault, VaultReader};
use tresor_vocabulary::causes::chain;
use tresor_worker_pipeline::error::WorkerError;

use super::{SweepEngine, in_place};

/// Concurrent footer reads.
const FOOTERS: usize = 8;

/// The marks of packs, in order. Each step may read the spill file.
pub(super) type NeedsOfPacks<'a> = dyn Iterator<Item = tresor_storage::Result<PackNeeds>> + Send + 'a;

#[derive(Debug, Clone, Copy)]
pub(super) struct Piece {
    pub(super) at: Location,
    pub(super) id: ChunkId,
    pub(super) is_recipe: bool,
    /// Bytes of plaintext.
    pub(super) length: usize,
}

/// Pieces to move, by old location: pack, frame, and position in the frame.
pub(super) type PiecesToMove = BTreeMap<Location, Piece>;

/// Reads the next pieces to move from pack footers. Empty at the end.
pub(super) async fn next_batch(engine: &SweepEngine, rest: &mut NeedsOfPacks<'_>) -> Result<PiecesToMove, WorkerError> {
    let pieces_max = engine.port.move_sizes().batch_pieces;
    let mut wanted = PiecesToMove::new();
    while wanted.len() < pieces_max {
        let packs: Vec<PackNeeds> = in_place(|| (&mut *rest).take(FOOTERS.min(pieces_max)).collect::<Result<_, _>>())?;
        if packs.is_empty() {
            break;
        }
        let pieces = try_join_all(packs.into_iter().map(|needs| live_pieces(&engine.vault, needs))).await?;
        wanted.extend(pieces.into_iter().flatten().map(|piece| (piece.at, piece)));
    }
    Ok(wanted)
}

/// Empty if the pack must stay, because its live pieces are unknown.
async fn live_pieces(vault: &Arc<Vault>, needs: PackNeeds) -> tresor_storage::Result<Vec<Piece>> {
    let footer = match read_footer(vault.backend.as_ref(), &vault.keyring, vault.id, needs.pack, None).await {
        Err(error) if error.is_lost() => Box::pin(footer_from_frames(vault, &needs)).await,
        read => read.map(|(_, footer, _)| footer),
    };
    match footer {
        Ok(footer) => Ok(pieces_of(&needs, &footer).unwrap_or_default()),
        Err(error) if error.is_lost() => {
            tracing::warn!(pack = %needs.pack, error = chain(&error), "cannot move what is needed of a pack");
            Ok(Vec::new())
        }
        Err(error) => Err(error),
    }
}

/// Replaces a damaged footer, as far as the marked frames go. They are authenticated, so their contents give the ids.
async fn footer_from_frames(vault: &Arc<Vault>, needs: &PackNeeds) -> tresor_storage::Result<Footer> {
    let reader = VaultReader::new(Arc::clone(vault), None);
    let mut footer = Footer::default();
    for (offset, needed) in &needs.frames {
        let kind = match needed.is_recipe {
            true => FrameKind::Recipe,
            false => FrameKind::Data,
        };
        let at = Location {
            pack: needs.pack,
            frame_offset: *offset,
            frame_length: needed.length,
            place: 0,
        };
        let frame = reader.frame(kind, at).await?;
        let describe = |(_, piece): (u32, Bytes)| match needed.is_recipe {
            true => name_of(&piece, &vault.ids).map(|id| (piece.len() as u32, id)),
            false => Ok((piece.len() as u32 / GRAIN, vault.ids.chunk(&piece))),
        };
        footer.frames.push(FooterFrame {
            kind,
            offset: *offset,
            length: needed.length,
            plain_length: frame.bytes() as u32,
            pieces: frame.iter().map(describe).collect::<Result<_, _>>()?,
        });
    }
    Ok(footer)
}

/// The live pieces of a pack. None if its footer does not cover all marks.
fn pieces_of(needs: &PackNeeds, footer: &Footer) -> Option<Vec<Piece>> {
    let mut pieces = Vec::new();
    for (offset, needed) in &needs.frames {
        let frame = footer.frames.binary_search_by_key(offset, |frame| frame.offset).ok()?;
        let frame = &footer.frames[frame];
        let is_recipe = frame.kind == FrameKind::Recipe;
        if (frame.length, is_recipe) != (needed.length, needed.is_recipe) {
            return None;
        }
        let unit = if is_recipe { 1 } else { GRAIN as usize };
        let (mut place, mut covered) = (0, 0);
        for (length, id) in &frame.pieces {
            let end = place + length;
            let marks = needed.places.ranges();
            let marks = marks.map(|(first, last)| last.min(end).saturating_sub(first.max(place)));
            let marked: u32 = marks.sum();
            if marked > 0 {
                covered += u64::from(marked);
                pieces.push(Piece {
                    at: Location {
                        pack: needs.pack,
                        frame_offset: *offset,
                        frame_length: frame.length,
                        place,
                    },
                    id: *id,
                    is_recipe,
                    length: *length as usize * unit,
                });
            }
            place = end;
        }
        if covered != needed.places.count() {
            return None;
        }
    }
    Some(pieces)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use tresor_storage::ids::{ClusterId, PackId, PartId, Writer};
    use tresor_vocabulary::ids::SessionId;

    use super::*;

    const PACK: PackId = PackId::new(Writer::new(ClusterId(7), SessionId(50), PartId(1)), 3);

    fn at(frame_length: u32, place: u32) -> Location {
        Location {
            pack: PACK,
            frame_offset: 96,
            frame_length,
            place,
        }
    }

    fn footer(pieces: &[u32]) -> Footer {
        let pieces = pieces.iter().zip(0..).map(|(length, id)| (*length, ChunkId([id; 32])));
        Footer {
            frames: vec![FooterFrame {
                kind: FrameKind::Data,
                offset: 96,
                length: 500,
                plain_length: 900,
                pieces: pieces.collect(),
            }],
        }
    }

    fn needs(length: u32, marks: &[(u32, u32)]) -> PackNeeds {
        let mut needs = PackNeeds::new(PACK);
        for (place, places) in marks {
            needs.add(at(length, *place), false, *places).unwrap();
        }
        needs
    }

    #[test]
    fn the_footer_tells_which_pieces_the_marks_mean() {
        let footer = footer(&[4, 2, 8]);
        let pieces = pieces_of(&needs(500, &[(0, 4), (6, 8)]), &footer).unwrap();
        let pieces: Vec<_> = pieces.iter().map(|piece| (piece.at.place, piece.length)).collect();
        assert_eq!(pieces, [(0, 4 * 4096), (6, 8 * 4096)]);
        assert!(pieces_of(&needs(499, &[(0, 4)]), &footer).is_none(), "another frame");
        assert!(
            pieces_of(&needs(500, &[(6, 9)]), &footer).is_none(),
            "nothing is known of the end"
        );
    }
}
