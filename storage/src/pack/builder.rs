//! Fills one pack in memory.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use tresor_vocabulary::ids::VaultId;

use super::batch::{Batch, Sealing};
use super::footer::{Footer, FooterFrame};
use super::pieces::PiecesBuilder;
use super::trailer::{TRAILER, Trailer};
use crate::bounds::{FRAME_CHUNKS_PLAIN_MAX, PACK_CHUNKS_MAX, PACK_FRAMES_MAX, PACK_TARGET};
use crate::error::Result;
use crate::ids::{ChunkId, Location, PackId};
use crate::keys::Keyring;
use crate::seal::{
    Compressed, FRAME_OVERHEAD, FrameKind, ObjectHeader, ObjectKind, ObjectSeal, PendingFrame, compress,
};
use crate::vault::names;

/// Buffer capacity for a pack: the target size, the frame that crosses it, and the footer.
pub const PACK_ROOM: usize = PACK_TARGET + FRAME_CHUNKS_PLAIN_MAX + (1 << 20);
/// Minimum bytes of a batch. That is worth a hand-over to another thread, and still fits into a CPU cache.
const BATCH_MIN: usize = 1 << 20;

/// The location of a frame that was added to a pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlacedFrame {
    /// The pack that holds the frame.
    pub pack: PackId,
    /// The frame's offset in the pack, bytes.
    pub offset: u32,
    /// The frame's stored length, bytes.
    pub length: u32,
}

impl PlacedFrame {
    /// The location of a piece of the frame.
    pub fn at(self, place: u32) -> Location {
        Location {
            pack: self.pack,
            frame_offset: self.offset,
            frame_length: self.length,
            place,
        }
    }
}

/// A complete pack, ready for upload.
#[derive(Debug)]
pub struct FinishedPack {
    /// The pack's writer and sequence number.
    pub id: PackId,
    /// Its object's name.
    pub name: String,
    /// The encrypted bytes to upload.
    pub object: BytesMut,
    /// The trailer, to compare with what the store gives back.
    pub trailer: [u8; TRAILER],
    /// The list of the pack's frames and pieces.
    pub footer: Footer,
    /// The footer's plaintext, for the index segment.
    pub footer_plain: Bytes,
}

/// A pack that is being filled. Frames are encrypted in place, so a pack needs only one buffer.
pub struct PackBuilder {
    id: PackId,
    name: String,
    sealing: Arc<Sealing>,
    /// How many bytes have gone into batches.
    offset: usize,
    /// The rest of the buffer, with the frames of the next batch.
    rest: BytesMut,
    laid: Vec<PendingFrame>,
    chunks: usize,
    footer: Footer,
}

impl PackBuilder {
    /// Begins a pack under the newest key generation.
    pub fn new(keyring: &Keyring, vault: VaultId, id: PackId) -> Result<Self> {
        Self::in_buffer(keyring, vault, id, BytesMut::new())
    }

    /// As [`new`](Self::new), into an empty buffer; one with [`PACK_ROOM`] never grows in practice.
    pub fn in_buffer(keyring: &Keyring, vault: VaultId, id: PackId, mut object: BytesMut) -> Result<Self> {
        assert!(object.is_empty(), "the object begins where the buffer does");
        let generation = keyring.newest();
        let meta = &keyring.generation(generation)?.meta;
        let header = ObjectHeader::new(ObjectKind::Pack, vault, id.writer, id.seq, generation, meta);
        let name = names::pack(id);
        let seal = ObjectSeal::new(keyring, &header, &name)?;
        object.extend_from_slice(&header.encode());
        Ok(Self {
            id,
            name,
            sealing: Sealing::new(seal),
            offset: 0,
            rest: object,
            laid: Vec::new(),
            chunks: 0,
            footer: Footer::default(),
        })
    }

    pub(crate) fn length(&self) -> usize {
        self.offset + self.rest.len()
    }

    /// Whether a frame of that many pieces must go to the next pack.
    pub fn is_full_for(&self, pieces: usize) -> bool {
        self.length() >= PACK_TARGET
            || self.chunks + pieces > PACK_CHUNKS_MAX
            || self.footer.frames.len() >= PACK_FRAMES_MAX
    }

    /// Whether the pack has no frames.
    pub fn is_empty(&self) -> bool {
        self.footer.frames.is_empty()
    }

    /// Appends a frame. A [`Batch`] or [`finish`](Self::finish) encrypts it later. Fails if the key ring has no key for this kind.
    ///
    /// # Panics
    /// If the pack is full, or `ids` and `table` differ in length.
    pub fn place(
        &mut self,
        kind: FrameKind,
        table: &PiecesBuilder,
        ids: &[ChunkId],
        coded: &Compressed,
    ) -> Result<PlacedFrame> {
        assert!(!self.is_full_for(ids.len()), "the caller asks first");
        assert_eq!(table.count(), ids.len(), "one id for each piece");
        assert!(
            coded.bytes.len() + FRAME_OVERHEAD <= FRAME_CHUNKS_PLAIN_MAX + FRAME_OVERHEAD,
            "frames are bounded"
        );
        let (offset, length) = self.lay(kind, coded)?;
        let placed = PlacedFrame {
            pack: self.id,
            offset,
            length,
        };
        self.footer.frames.push(FooterFrame {
            kind,
            offset: placed.offset,
            length: placed.length,
            plain_length: coded.plain_length,
            pieces: table.lengths().iter().copied().zip(ids.iter().copied()).collect(),
        });
        self.chunks += ids.len();
        Ok(placed)
    }

    /// Appends a frame, and returns its offset and length.
    fn lay(&mut self, kind: FrameKind, coded: &Compressed) -> Result<(u32, u32)> {
        let offset = self.length();
        let number = self.footer.frames.len() as u32;
        let laid = self.sealing.keys.lay(kind, number, coded, &mut self.rest)?;
        self.laid.push(laid);
        Ok((offset as u32, (self.length() - offset) as u32))
    }

    /// Takes the unencrypted frames, if they are large enough to hand to another thread.
    pub fn take_batch(&mut self) -> Option<Batch> {
        (self.rest.len() >= BATCH_MIN).then(|| self.batch())
    }

    fn batch(&mut self) -> Batch {
        let offset = self.offset;
        self.offset = self.length();
        Batch {
            offset,
            bytes: self.rest.split(),
            frames: std::mem::take(&mut self.laid),
            pack: Arc::clone(&self.sealing),
        }
    }

    /// Continues in another empty buffer, and returns the former one. Panics if a taken batch is not sealed yet.
    pub(crate) fn move_to(&mut self, mut buffer: BytesMut) -> BytesMut {
        let mut former = self.sealing.move_to(&mut buffer, self.offset);
        buffer.extend_from_slice(&self.rest);
        former.unsplit(std::mem::replace(&mut self.rest, buffer));
        former
    }

    /// Encrypts the frames that no batch has taken, and adds footer and trailer. Panics if a taken batch is not sealed yet.
    pub fn finish(mut self) -> Result<FinishedPack> {
        let footer_plain = Bytes::from(self.footer.encode());
        let (footer_offset, footer_length) = self.lay(FrameKind::Footer, &compress(&footer_plain, 3))?;
        self.batch().seal();
        let (mut object, hash) = self.sealing.take(self.offset);
        let trailer = Trailer {
            footer_offset: u64::from(footer_offset),
            footer_length,
            hash: *hash.as_bytes(),
        }
        .encode();
        self.rest.extend_from_slice(&trailer);
        object.unsplit(self.rest);
        Ok(FinishedPack {
            id: self.id,
            name: self.name,
            object,
            trailer,
            footer: self.footer,
            footer_plain,
        })
    }
}
