//! A worker's cache of grain fingerprints. It tells which grains of a segment have changed, without reading old data from the store.
//!
//! It is one sparse file of records. A disk's segments have consecutive records from a hashed start, and may displace those of another disk.
//!
//! ◆ A record ends with a keyed hash of its fingerprints and their leaf's id. So a torn, stale or foreign record is a miss,
//! and the file needs neither a lock nor fsync. A miss only costs space in the store.

use std::fs::File;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use tresor_storage::bounds::SEGMENT_GRAINS;
use tresor_storage::chunk::IdKeys;
use tresor_storage::ids::ChunkId;
use tresor_vocabulary::ids::ItemId;
use tresor_worker_disk::sink::has_room;
use tresor_worker_host::blocking::blocking;

const RECORD: u64 = SEGMENT_GRAINS as u64 * 16 + 32;
/// 4 GiB of records cover 1 TiB of segments that change.
const RECORDS: u64 = 1 << 18;
/// The cache grows only while its file system keeps this much free, beyond the reserve.
const ROOM: u64 = 256 << 20;

pub(super) type GrainPrints = Vec<[u8; 16]>;

/// The records of one disk.
pub(super) struct GrainCache {
    path: PathBuf,
    keys: IdKeys,
    first: u64,
}

impl GrainCache {
    pub(super) fn new(path: &Path, keys: &IdKeys, item: ItemId, disk: &str) -> Self {
        let hash = keys.chunk(&[&item.0, disk.as_bytes()].concat());
        Self {
            path: path.to_owned(),
            keys: keys.clone(),
            first: u32::from_le_bytes(*hash.0.first_chunk().expect("an id has 32 bytes")).into(),
        }
    }

    fn place(&self, segment: u64) -> (PathBuf, u64) {
        (self.path.clone(), (self.first + segment) % RECORDS * RECORD)
    }

    fn record(&self, leaf: ChunkId, prints: &[u8]) -> Vec<u8> {
        [prints, &self.keys.chunk(&[&leaf.0, prints].concat()).0].concat()
    }

    /// The fingerprints of a leaf with so many grains.
    pub(super) async fn get(&self, segment: u64, leaf: ChunkId, grains: u32) -> Option<GrainPrints> {
        let ((path, at), length) = (self.place(segment), grains as usize * 16);
        let mut record = vec![0; length + 32];
        let read = move || File::open(path)?.read_exact_at(&mut record, at).map(|()| record);
        let record = blocking(read).await.ok()?;
        let prints = &record[..length];
        (self.record(leaf, prints) == record).then(|| prints.as_chunks().0.to_vec())
    }

    pub(super) async fn put(&self, segment: u64, leaf: ChunkId, prints: &GrainPrints) {
        let ((path, at), record) = (self.place(segment), self.record(leaf, prints.as_flattened()));
        let write = move || {
            let file = File::options()
                .write(true)
                .create(true)
                .truncate(false)
                .mode(0o600)
                .open(&path)?;
            match has_room(&path, ROOM) {
                true => file.write_all_at(&record, at),
                false => Err(std::io::ErrorKind::StorageFull.into()),
            }
        };
        if let Err(error) = blocking(write).await {
            tracing::debug!(segment, %error, "cannot cache the fingerprints of a segment's grains");
        }
    }
}
