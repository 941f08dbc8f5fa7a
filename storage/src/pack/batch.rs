//! Encrypts the frames of one pack on several threads. One thread alone would keep up with about eleven cores that compress.
//!
//! A pack's buffer is split into batches. Bytes join the object only through [`Batch::seal`], and only in order. So no plaintext can reach a store,
//! and the pack's hash does not depend on which thread finishes first.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::BytesMut;

use crate::seal::{ObjectSeal, PendingFrame};

/// Consecutive frames of a pack that are not encrypted yet. The pack cannot be finished without them.
#[must_use]
pub struct Batch {
    /// The batch's offset in the pack.
    pub(super) offset: usize,
    pub(super) bytes: BytesMut,
    pub(super) frames: Vec<PendingFrame>,
    pub(super) pack: Arc<Sealing>,
}

impl Batch {
    /// Encrypts the frames and gives them back to their pack. Any thread may do that, in any order.
    pub fn seal(mut self) {
        for frame in self.frames {
            self.pack.keys.encrypt(frame, &mut self.bytes);
        }
        let sealed = &mut *self.pack.sealed();
        sealed.early.insert(self.offset, self.bytes);
        while let Some(next) = sealed.early.remove(&sealed.object.len()) {
            sealed.hash.update(&next);
            // Neighbours in one buffer are joined without a copy.
            sealed.object.unsplit(next);
        }
    }
}

/// State shared by the batches of one pack.
pub(super) struct Sealing {
    pub(super) keys: ObjectSeal,
    sealed: Mutex<Sealed>,
}

#[derive(Default)]
struct Sealed {
    /// The encrypted prefix of the pack.
    object: BytesMut,
    /// The hash of `object`.
    hash: blake3::Hasher,
    /// Batches that were encrypted before an earlier one, by their offsets.
    early: BTreeMap<usize, BytesMut>,
}

impl Sealing {
    pub(super) fn new(keys: ObjectSeal) -> Arc<Self> {
        let sealed = Mutex::default();
        Arc::new(Self { keys, sealed })
    }

    fn sealed(&self) -> MutexGuard<'_, Sealed> {
        self.sealed.lock().expect("no panic while held")
    }

    /// Copies the encrypted bytes into `buffer`, and returns their former memory. Panics if a batch is missing, so that the length differs.
    pub(super) fn move_to(&self, buffer: &mut BytesMut, length: usize) -> BytesMut {
        let object = &mut self.sealed().object;
        assert_eq!(object.len(), length, "all batches are sealed before their pack moves");
        buffer.extend_from_slice(object);
        std::mem::replace(object, buffer.split())
    }

    /// Takes the pack's bytes and their hash. Panics if a batch is missing, so that the length differs.
    pub(super) fn take(&self, length: usize) -> (BytesMut, blake3::Hash) {
        let Sealed { object, hash, .. } = std::mem::take(&mut *self.sealed());
        assert_eq!(object.len(), length, "all batches are sealed before their pack ends");
        (object, hash.finalize())
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use proptest::prelude::*;
    use tresor_vocabulary::ids::{SessionId, VaultId};

    use super::*;
    use crate::buffers::Pool;
    use crate::ids::{ChunkId, ClusterId, PackId, PartId, Writer};
    use crate::keys::Keyring;
    use crate::pack::{PACK_ROOM, PackBuilder, PackKeys, PackShape, PiecesBuilder, PlacedFrame};
    use crate::seal::{Codec, Compressed, FrameKind};
    use crate::vault::open_pieces;

    const VAULT: VaultId = VaultId([7; 16]);
    const CHUNK: usize = 128 << 10;
    /// Eight frames fill a batch, and three are left for the pack's end.
    const FRAMES: u8 = 5 * 8 + 3;

    fn pack() -> PackId {
        PackId::new(Writer::new(ClusterId(1), SessionId(1), PartId(1)), 0)
    }

    /// Frame `n` has one chunk, which repeats that byte and is not compressed.
    fn fill(keyring: &Keyring, buffer: BytesMut) -> (PackBuilder, Vec<PlacedFrame>, Vec<Batch>) {
        let mut builder = PackBuilder::in_buffer(keyring, VAULT, pack(), buffer).unwrap();
        let (mut places, mut batches) = (Vec::new(), Vec::new());
        for n in 0..FRAMES {
            let mut table = PiecesBuilder::new(FrameKind::Data);
            table.add(CHUNK);
            let bytes = [table.table(), vec![n; CHUNK]].concat();
            let coded = Compressed {
                codec: Codec::Raw,
                plain_length: bytes.len() as u32,
                bytes,
            };
            let placed = builder.place(FrameKind::Data, &table, &[ChunkId([n; 32])], &coded);
            places.push(placed.unwrap());
            batches.extend(builder.take_batch());
        }
        assert_eq!(batches.len(), 5);
        (builder, places, batches)
    }

    fn assert_whole(keyring: &Keyring, object: &[u8], places: &[PlacedFrame]) {
        PackShape::check(VAULT, pack(), object).unwrap();
        let keys = PackKeys::from_header(keyring, VAULT, pack(), object).unwrap();
        for (n, placed) in (0..).zip(places) {
            let frame = &object[placed.offset as usize..][..placed.length as usize];
            let chunk = open_pieces(&keys, FrameKind::Data, frame).unwrap().at(0).unwrap();
            assert!(chunk == vec![n; CHUNK], "frame {n}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn a_pack_is_whole_in_whatever_order_its_batches_end(
            order in Just(vec![0, 1, 2, 3, 4]).prop_shuffle(),
            room in prop_oneof![Just(0), Just(3 << 20), Just(PACK_ROOM)],
        ) {
            let keyring = Keyring::generate();
            let (builder, places, batches) = fill(&keyring, BytesMut::with_capacity(room));
            let mut batches: Vec<(u8, Batch)> = order.into_iter().zip(batches).collect();
            batches.sort_by_key(|(turn, _)| *turn);
            batches.into_iter().for_each(|(_, batch)| batch.seal());
            let object = builder.finish().unwrap().object;
            assert_whole(&keyring, &object, &places);
        }
    }

    #[test]
    fn a_pack_that_threads_sealed_lies_in_its_buffer_and_the_pool_takes_that_back() {
        let pool = Pool::<BytesMut>::new(PACK_ROOM, 1);
        let buffer = pool.take();
        let start = buffer.as_ptr();
        assert_eq!(start.align_offset(4096), 0);
        let (builder, _, batches) = fill(&Keyring::generate(), buffer);
        std::thread::scope(|threads| {
            for batch in batches {
                threads.spawn(|| batch.seal());
            }
        });
        let object = builder.finish().unwrap().object;
        PackShape::check(VAULT, pack(), &object).unwrap();
        assert_eq!((object.as_ptr(), object.capacity()), (start, PACK_ROOM));
        pool.give(object);
        assert_eq!(pool.take().as_ptr(), start);
    }

    #[test]
    fn a_pack_that_moves_ends_in_its_new_buffer_and_gives_the_old_one_back() {
        let (pool, keyring) = (Pool::<BytesMut>::new(PACK_ROOM, 2), Keyring::generate());
        let (old, new) = (pool.take(), pool.take());
        let starts = (old.as_ptr(), new.as_ptr());
        let (mut builder, places, batches) = fill(&keyring, old);
        batches.into_iter().for_each(Batch::seal);
        let old = builder.move_to(new);
        let object = builder.finish().unwrap().object;
        assert_eq!((old.as_ptr(), object.as_ptr()), starts);
        assert_eq!((old.capacity(), object.capacity()), (PACK_ROOM, PACK_ROOM));
        assert_whole(&keyring, &object, &places);
    }

    #[test]
    #[should_panic(expected = "all batches are sealed")]
    fn a_pack_that_lacks_a_batch_is_never_finished() {
        let (builder, _, mut batches) = fill(&Keyring::generate(), BytesMut::new());
        drop(batches.remove(2));
        batches.into_iter().for_each(Batch::seal);
        let _ = builder.finish();
    }
}
