//! The planned frames of all disks of a restore. Disks share frames, so whichever decodes one also extracts the chunks of the others.
//!
//! ◆ The wanted chunks of a frame leave this table once: to their own read, or to their disk's inbox. A full inbox gets none,
//! so a stalled disk stops no other. The entries hold the inbox's senders, so it closes only after all of them have left.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tokio::sync::mpsc::{OwnedPermit, Sender};
use tresor_storage::ids::{Location, PackId};
use tresor_worker_host::blocking::lock;

use super::plan::{FrameRead, PackRead};

/// Verified data with their disk offsets, or a frame whose chunks must be tried one by one.
pub(super) type Decoded = Result<Vec<(u64, Bytes)>, FrameRead>;

/// The receiver drops the sender after it has written the frame.
pub(super) type Delivery = (Decoded, Sender<()>);

/// A frame's pack and offset, and a ticket.
type Key = (PackId, u32, u64);

#[derive(Default)]
pub(super) struct PendingFrames {
    frames: Mutex<BTreeMap<Key, (FrameRead, Sender<Delivery>)>>,
    tickets: AtomicU64,
}

fn key(at: Location, ticket: u64) -> Key {
    (at.pack, at.frame_offset, ticket)
}

impl PendingFrames {
    /// Moves the wanted chunks of these reads into the table, and leaves a ticket for them.
    pub(super) fn add(&self, reads: &mut [PackRead], inbox: &Sender<Delivery>) {
        let mut frames = lock(&self.frames);
        for frame in reads.iter_mut().flat_map(|read| &mut read.frames) {
            let (at, ticket) = (frame.at, self.tickets.fetch_add(1, Ordering::Relaxed));
            let left = FrameRead {
                at,
                wants: Vec::new(),
                ticket: Some(ticket),
            };
            let mut frame = std::mem::replace(frame, left);
            frame.wants.shrink_to_fit();
            frames.insert(key(at, ticket), (frame, inbox.clone()));
        }
    }

    /// Narrows a read to the frames that no other read has decoded.
    pub(super) fn narrow(&self, mut read: PackRead) -> Option<PackRead> {
        let frames = lock(&self.frames);
        read.frames.retain(|frame| {
            frame
                .ticket
                .is_none_or(|ticket| frames.contains_key(&key(frame.at, ticket)))
        });
        let end = |frame: &FrameRead| u64::from(frame.at.frame_offset) + u64::from(frame.at.frame_length);
        read.range = read.frames.first()?.at.frame_offset.into()..read.frames.iter().map(end).max()?;
        Some(read)
    }

    /// Returns a frame with its wanted chunks, unless another read has taken them.
    pub(super) fn claim(&self, frame: FrameRead) -> Option<FrameRead> {
        match frame.ticket {
            Some(ticket) => Some(lock(&self.frames).remove(&key(frame.at, ticket))?.0),
            None => Some(frame),
        }
    }

    /// Takes what other reads want of a frame. The caller must use each permit.
    pub(super) fn claim_others(&self, at: Location) -> Vec<(FrameRead, OwnedPermit<Delivery>)> {
        let mut frames = lock(&self.frames);
        let others = frames.range(key(at, 0)..=key(at, u64::MAX));
        let permits = others.filter_map(|(key, (_, inbox))| Some((*key, inbox.clone().try_reserve_owned().ok()?)));
        let permits = Vec::from_iter(permits).into_iter();
        permits
            .filter_map(|(key, permit)| Some((frames.remove(&key)?.0, permit)))
            .collect()
    }
}
