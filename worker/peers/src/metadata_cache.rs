//! A worker's metadata cache on its disk: one file for each entry, whose modification time says when it was last used.
//!
//! Garbage collection reads the same entries in the same order each day. If they do not all fit, evicting the least recently used one
//! would miss every time. So a full cache keeps the entries that were used lately, and refuses new ones.
//!
//! The reader authenticates each entry, so files need neither a lock nor fsync, and anybody may delete them.
//! A backup needs no disk of its worker, so a call that hangs counts as a miss.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::Semaphore;
use tresor_storage::bounds::SMALL_OBJECT_MAX;
use tresor_storage::vault::{MetadataCache, MetadataKey};
use tresor_vocabulary::ids::hex;
use tresor_worker_disk::sink::has_room;
use tresor_worker_host::blocking::{blocking, lock};
use tresor_worker_host::clock;

const HOUR: Duration = Duration::from_secs(3600);
/// A full cache keeps an entry for so long after its last use: more than the time between two daily runs.
const PROTECTED: Duration = Duration::from_secs(60 * 3600);
/// Any entry is deleted so long after its last use. A vault without deletions has a monthly run.
const EXPIRED: Duration = Duration::from_secs(35 * 24 * 3600);
/// The cache grows only while its file system keeps this much free, beyond the reserve.
const ROOM: u64 = 1 << 30;
/// A file takes whole blocks of this size.
const BLOCK: u64 = 4096;
/// After a call has taken this long, jobs go on without the cache until a call returns.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// Concurrent calls. A hung disk keeps this many threads of the blocking pool.
const CALLS_MAX: usize = 4;

/// The cache in a directory. It costs no I/O before its first use.
#[derive(Clone)]
pub(crate) struct DiskCache(Arc<Directory>);

struct Directory {
    path: PathBuf,
    bytes_max: u64,
    /// `None` before the first scan.
    usage: Mutex<Option<Usage>>,
    calls: Arc<Semaphore>,
    is_hung: AtomicBool,
}

#[derive(Clone, Copy)]
struct Usage {
    bytes: u64,
    scanned: SystemTime,
}

impl DiskCache {
    pub(crate) fn new(path: PathBuf, bytes_max: u64) -> Self {
        Self(Arc::new(Directory {
            path,
            bytes_max,
            usage: Mutex::default(),
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
            is_hung: AtomicBool::new(false),
        }))
    }

    /// Runs a blocking call, unless the disk hangs.
    async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&Directory) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let directory = Arc::clone(&self.0);
        // Without a call in progress, nothing would end this state.
        if directory.is_hung.load(Ordering::Relaxed) && directory.calls.available_permits() < CALLS_MAX {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let calling = async {
            let permit = Arc::clone(&directory.calls).acquire_owned().await;
            blocking(move || {
                let result = call(&directory);
                directory.is_hung.store(false, Ordering::Relaxed);
                drop(permit);
                result
            })
            .await
        };
        tokio::time::timeout(CALL_TIMEOUT, calling).await.unwrap_or_else(|_| {
            self.0.is_hung.store(true, Ordering::Relaxed);
            Err(io::ErrorKind::TimedOut.into())
        })
    }
}

#[async_trait]
impl MetadataCache for DiskCache {
    async fn get(&self, key: MetadataKey) -> Option<Bytes> {
        let read = self.call(move |directory| directory.read(key, clock::system_time()));
        read.await.ok()
    }

    async fn put(&self, key: MetadataKey, bytes: Bytes) {
        let written = self.call(move |directory| directory.write(key, &bytes, clock::system_time()));
        if let Err(error) = written.await {
            tracing::debug!(%error, "cannot write to the metadata cache");
        }
    }
}

impl Directory {
    fn folder(&self, key: MetadataKey) -> PathBuf {
        self.path.join(hex(&key.0[..1]))
    }

    fn read(&self, key: MetadataKey, now: SystemTime) -> io::Result<Bytes> {
        // Only a write evicts, so the entries of a disabled cache may still exist.
        if self.bytes_max == 0 {
            return Err(io::ErrorKind::NotFound.into());
        }
        let file = File::open(self.folder(key).join(hex(&key.0)))?;
        let mut bytes = Vec::new();
        (&file).take(SMALL_OBJECT_MAX as u64).read_to_end(&mut bytes)?;
        // A read-only file system still serves its entries.
        let _ = file.set_modified(now);
        Ok(bytes.into())
    }

    fn write(&self, key: MetadataKey, bytes: &[u8], now: SystemTime) -> io::Result<()> {
        let (folder, length) = (self.folder(key), (bytes.len() as u64).next_multiple_of(BLOCK));
        let path = folder.join(hex(&key.0));
        let replaced = fs::metadata(&path).map_or(0, |old| old.len().next_multiple_of(BLOCK));
        if !self.reserve(length.saturating_sub(replaced), now) || self.bytes_max == 0 {
            return Ok(());
        }
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;
        if !has_room(&folder, ROOM) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        let mut file = File::options()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(path)?;
        file.write_all(bytes)?;
        file.set_modified(now)
    }

    /// Returns whether there is room for more bytes. Scans the directory daily, and hourly while it is full.
    fn reserve(&self, bytes: u64, now: SystemTime) -> bool {
        let mut known = lock(&self.usage);
        let fits = |usage: &Usage| usage.bytes + bytes <= self.bytes_max;
        let is_recent = |usage: &Usage| {
            let interval = if fits(usage) { 24 * HOUR } else { HOUR };
            now.duration_since(usage.scanned).is_ok_and(|age| age < interval)
        };
        let usage = known.filter(is_recent).unwrap_or_else(|| self.evict(now));
        let usage = known.insert(usage);
        let fits = fits(usage);
        if fits {
            usage.bytes += bytes;
        }
        fits
    }

    /// Deletes expired entries. Then deletes the oldest, until half of the cache is free, or only protected entries remain within the bound.
    fn evict(&self, now: SystemTime) -> Usage {
        let mut entries = Vec::from_iter(files_in(&self.path).flat_map(|folder| files_in(&folder)).filter_map(
            |path| {
                let metadata = fs::metadata(&path).ok()?;
                // An entry from a clock that was ahead would never age.
                let age = now
                    .duration_since(metadata.modified().ok()?)
                    .unwrap_or_else(|ahead| ahead.duration());
                Some((age, metadata.len().next_multiple_of(BLOCK), path))
            },
        ));
        entries.sort_unstable();
        let mut bytes: u64 = entries.iter().map(|(_, length, _)| length).sum();
        for (age, length, path) in entries.into_iter().rev() {
            let is_in_the_way = bytes > self.bytes_max || age > PROTECTED && bytes > self.bytes_max / 2;
            if (age > EXPIRED || is_in_the_way) && fs::remove_file(path).is_ok() {
                bytes -= length;
            }
        }
        Usage { bytes, scanned: now }
    }
}

fn files_in(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(folder)
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path())
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn day(number: u32) -> SystemTime {
        SystemTime::UNIX_EPOCH + 24 * HOUR * (20_000 + number)
    }

    /// Reads these entries as a run does, and returns its hits.
    fn run(folder: &Path, entries_max: u64, keys: std::ops::Range<u8>, now: SystemTime) -> usize {
        let DiskCache(cache) = DiskCache::new(folder.to_owned(), entries_max * BLOCK);
        let is_hit = |key: &MetadataKey| match cache.read(*key, now) {
            Ok(bytes) => bytes == key.0[..],
            Err(_) => cache.write(*key, &key.0, now).map(|()| false).unwrap(),
        };
        keys.map(|key| MetadataKey([key; 16])).filter(is_hit).count()
    }

    fn entries(folder: &Path) -> usize {
        files_in(folder).flat_map(|folder| files_in(&folder)).count()
    }

    #[test]
    fn a_cache_for_a_tenth_serves_a_tenth_of_each_daily_run() {
        let folder = tempfile::tempdir().unwrap();
        let hits = Vec::from_iter((0..5).map(|number| run(folder.path(), 10, 0..100, day(number))));
        assert_eq!((hits, entries(folder.path())), (vec![0, 10, 10, 10, 10], 10));
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_disk_delays_one_call_and_the_cache_returns_with_it() {
        let folder = tempfile::tempdir().unwrap();
        let cache = DiskCache::new(folder.path().to_owned(), 10 * BLOCK);
        let key = MetadataKey([1; 16]);
        cache.put(key, Bytes::from_static(b"recipe")).await;

        let (resume, hang) = std::sync::mpsc::sync_channel::<()>(0);
        let hung = cache.call(move |_| Ok(hang.recv().is_ok()));
        let (hung, ()) = tokio::join!(hung, tokio::time::advance(CALL_TIMEOUT));
        assert_eq!(hung.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(futures::FutureExt::now_or_never(cache.get(key)), Some(None));

        drop(resume);
        drop(cache.0.calls.acquire_many(CALLS_MAX as u32).await);
        assert_eq!(cache.get(key).await.unwrap(), b"recipe"[..]);
    }

    #[test]
    fn a_disabled_cache_serves_none_of_its_former_entries() {
        let folder = tempfile::tempdir().unwrap();
        run(folder.path(), 10, 0..10, day(0));
        assert_eq!(run(folder.path(), 0, 0..10, day(1)), 0);
        assert_eq!(entries(folder.path()), 0);
    }

    #[test]
    fn unused_entries_make_room_and_expire() {
        let folder = tempfile::tempdir().unwrap();
        run(folder.path(), 10, 0..10, day(0));
        run(folder.path(), 10, 10..15, day(3));
        assert_eq!(run(folder.path(), 10, 10..15, day(4)), 5);
        run(folder.path(), 3, 20..21, day(4));
        assert_eq!(entries(folder.path()), 3, "a lower bound applies at once");
        run(folder.path(), 1000, 30..31, day(40));
        assert_eq!(entries(folder.path()), 1);
    }
}
