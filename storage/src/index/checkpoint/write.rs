//! Writes a checkpoint from an index, piece by piece.

use std::sync::Arc;

use super::piece::{CheckpointPiece, Entries, Head, PackSet};
use crate::bounds::{CHECKPOINT_ENTRIES_MAX, CHECKPOINT_PIECES_MAX};
use crate::error::{ErrorContext, FormatError, Result};
use crate::ids::{CheckpointId, Writer};
use crate::index::rocks::GroupMessage;
use crate::index::slot::SlotSet;
use crate::index::{IndexError, RocksIndex};
use crate::seal::{ObjectKind, seal_object};
use crate::tasks::finished;
use crate::vault::{Vault, names};
use tracing::Instrument as _;

/// A checkpoint that was written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CheckpointWritten {
    /// The id of the new checkpoint.
    pub id: CheckpointId,
    /// The checkpoint's head.
    pub head: Head,
    /// Objects written, including the head.
    pub objects: u64,
    /// Bytes written.
    pub bytes: u64,
}

/// Writes a checkpoint of those `slots` in a group that are complete. Returns `None` if none is. Needs memory for two pieces.
///
/// The writer's session is the newest grant among these slots, and its part is the process's.
/// `number` is this process's next unused one for the group. A used number fails with [`crate::backend::BackendError::Exists`].
/// An interruption leaves pieces without a head, and [`super::prune`] removes them when newer checkpoints exist.
pub async fn write(
    vault: &Arc<Vault>,
    index: &RocksIndex,
    group: u8,
    slots: &SlotSet,
    writer: Writer,
    number: u32,
) -> Result<Option<CheckpointWritten>> {
    let (to, mut messages) = tresor_runtime::blocking_channel(1);
    let reading = {
        let (index, slots) = (index.clone(), slots.clone());
        tokio::spawn(async move { index.read_group(group, slots, CHECKPOINT_ENTRIES_MAX, to).await }.in_current_span())
    };
    let Some(GroupMessage::Slots(complete)) = messages.recv().await else {
        return Err(ended(reading.await)
            .err()
            .unwrap_or_else(|| IndexError::given_up("read a group").into()));
    };
    if complete == 0 {
        return Ok(None);
    }
    let id = CheckpointId {
        group,
        writer,
        number,
        slots: complete,
    };
    let mut writing = CheckpointWriter {
        vault,
        id,
        next: 1,
        bytes: 0,
    };
    let mut head = Head {
        slots: complete,
        ..Head::default()
    };
    let mut set = PackSet::default();
    let mut is_of_packs = true;
    while let Some(message) = messages.recv().await {
        match message {
            GroupMessage::Packs(packs) => {
                for pack in packs {
                    if set.is_full() {
                        writing.put_packs(&mut head, std::mem::take(&mut set)).await?;
                    }
                    assert!(set.push(pack), "an index tells packs in their order");
                }
            }
            GroupMessage::Entries(entries) => {
                if std::mem::take(&mut is_of_packs) {
                    writing.put_packs(&mut head, std::mem::take(&mut set)).await?;
                }
                let entries = Entries(entries);
                head.entries += entries.0.len() as u64;
                head.spans.extend(entries.span());
                writing.put(CheckpointPiece::Entries(entries)).await?;
            }
            GroupMessage::Slots(_) => unreachable!("an index tells slots once, at first"),
        }
    }
    // Check this before writing the head: the index may not have returned everything.
    ended(reading.await)?;
    if is_of_packs {
        writing.put_packs(&mut head, set).await?;
    }
    writing.next = 0;
    let objects = 1 + u64::from(head.pack_pieces) + head.spans.len() as u64;
    writing.put(CheckpointPiece::Head(head.clone())).await?;
    Ok(Some(CheckpointWritten {
        id,
        head,
        objects,
        bytes: writing.bytes,
    }))
}

struct CheckpointWriter<'a> {
    vault: &'a Arc<Vault>,
    id: CheckpointId,
    next: u32,
    bytes: u64,
}

impl CheckpointWriter<'_> {
    async fn put_packs(&mut self, head: &mut Head, set: PackSet) -> Result<()> {
        if set.is_empty() {
            return Ok(());
        }
        head.packs += set.packs();
        head.pack_pieces += 1;
        self.put(CheckpointPiece::Packs(set)).await
    }

    async fn put(&mut self, piece: CheckpointPiece) -> Result<()> {
        let Self { id, next, .. } = *self;
        let name = names::checkpoint(id, next);
        if next as usize >= CHECKPOINT_PIECES_MAX {
            let pieces = u64::from(next) + 1;
            return Err(FormatError::too_large(
                "number of pieces of a checkpoint",
                pieces,
                CHECKPOINT_PIECES_MAX,
            ))
            .doing(|| format!("write checkpoint {name}"));
        }
        let sealed = {
            let (vault, name) = (Arc::clone(self.vault), name.clone());
            let seal = move || {
                let (keyring, plain) = (&vault.keyring, piece.encode());
                seal_object(
                    keyring,
                    ObjectKind::Checkpoint,
                    vault.id,
                    id.writer,
                    next,
                    &name,
                    &plain,
                )
            };
            let sealed = finished(tresor_runtime::spawn_blocking(seal).await);
            sealed.ok_or_else(|| IndexError::given_up("seal a checkpoint"))??
        };
        self.bytes += sealed.len() as u64;
        let put = self.vault.backend.create(&name, &[sealed]).await;
        put.doing(|| format!("put checkpoint {name}"))?;
        self.next += 1;
        Ok(())
    }
}

fn ended(reading: std::result::Result<Result<(), IndexError>, tokio::task::JoinError>) -> Result<()> {
    Ok(finished(reading).ok_or_else(|| IndexError::given_up("read a group"))??)
}
