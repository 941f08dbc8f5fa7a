//! Small files that are stored with a point, such as its VM's definition. They are durable before the manifest that names them.

use std::sync::Arc;

use tresor_storage::bounds::{CHUNK_GRAINS_MAX, GRAIN};
use tresor_storage::ids::{ChunkId, Location};
use tresor_storage::manifest::{Attachment, Manifest};
use tresor_storage::pack::PiecesBuilder;
use tresor_storage::seal::{FrameKind, compress};
use tresor_storage::vault::{PackWriter, Uploads, VaultReader};
use tresor_storage::{FormatError, Result};
use tresor_vocabulary::counts::Counts;

use super::BackupRequest;
use super::pipeline::SlotMoveContext;
use super::write_pipeline::writer_of;

/// Marks the point that a rollback has made of the disks that it overwrites.
#[doc(hidden)]
pub const SAFETY_POINT: &str = "safety-point.txt";

/// Longest part of a file: as long as the longest chunk of a disk.
const PART: usize = (GRAIN * CHUNK_GRAINS_MAX) as usize;

/// Stores the files of a new point.
///
/// ◆ It reuses only chunks of the parent, which is pinned. It ignores the index, so no index answer has to stay valid until the commit.
pub(super) async fn put(
    with: &SlotMoveContext<'_>,
    request: &BackupRequest,
    uploads: &Arc<Uploads>,
    counts: &mut Counts,
) -> Result<Vec<Attachment>> {
    let vault = &with.engine.vault;
    let writer = writer_of(with.session);
    let packs = PackWriter::new(Arc::clone(vault), Arc::clone(&with.engine.index), with.session, writer);
    let mut packs = packs.with_uploads(Arc::clone(uploads));
    let mut attachments = Vec::new();
    for (name, file) in &request.files {
        for part in file.chunks(PART) {
            let mut plain = part.to_vec();
            // Pad the chunk to whole grains.
            plain.resize(part.len().next_multiple_of(GRAIN as usize), 0);
            let id = vault.ids.chunk(&plain);
            let known = known(request, id);
            let harmed = with.damage.harmed(known.as_slice(), &with.engine.reader).await;
            let hint = match known.filter(|known| !harmed.contains(known)) {
                Some(known) => known,
                None => {
                    let mut table = PiecesBuilder::new(FrameKind::Data);
                    let place = table.add(plain.len());
                    let mut frame = table.table();
                    frame.append(&mut plain);
                    let coded = compress(&frame, with.compression_level);
                    packs.place(FrameKind::Data, &table, &[id], &coded).await?.at(place)
                }
            };
            attachments.push(Attachment {
                name: name.clone(),
                id,
                hint,
                size: part.len() as u64,
            });
        }
    }
    let written = packs.finish().await?;
    counts.bytes_stored += written.bytes;
    counts.packs += written.packs;
    Ok(attachments)
}

/// The location of a part in the parent point.
fn known(request: &BackupRequest, id: ChunkId) -> Option<Location> {
    let parent = request.parent.as_ref()?;
    let known = parent.attachments.iter().find(|known| known.id == id)?;
    Some(known.hint)
}

/// Reads an attached file, or returns `None` if the point has no such file.
pub async fn read(reader: &VaultReader, point: &Manifest, name: &str) -> Result<Option<Vec<u8>>> {
    let mut file = None;
    for part in &point.attachments {
        if part.name != name {
            continue;
        }
        let chunk = reader.chunk(part.id, part.hint).await?;
        let plain = chunk.get(..part.size as usize);
        let plain = plain.ok_or(FormatError::Malformed("attachment", "is longer than its chunk"))?;
        file.get_or_insert_with(Vec::new).extend_from_slice(plain);
    }
    Ok(file)
}
