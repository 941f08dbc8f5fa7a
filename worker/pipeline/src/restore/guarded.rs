//! Guards a disk during an in-place restore. While it mixes old and new data, it cannot boot, and backups refuse it.
//!
//! ◆ Each step is durable before the next one begins:
//! 1. Add the disk to the list of unfinished disks, with its original edges.
//! 2. Write the mark ([`tresor_worker_disk::unfinished`]) to the first sector, and zero the rest of the edges.
//! 3. Write everything else.
//! 4. Write the edges, except the first sector.
//! 5. Write the first sector, and remove the disk from the list.
//!
//! Sector writes are atomic. So between any two writes the disk is unchanged, marked, or complete. A disk that does not differ is never marked.
//!
//! A crash in step 2 or 4 leaves a marked disk with partial edges. So the next restore zeroes them again before any other write.
//! Only a disk with zeroed edges ever mixes old and new data.

use std::sync::{Arc, Mutex, PoisonError};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use tokio::sync::RwLock;
use tresor_worker_disk::sink::{DiskSink, SinkError};
use tresor_worker_disk::source::buffer;
use tresor_worker_disk::unfinished::{Entry, Mark, SECTOR, UnfinishedDisks};
use tresor_worker_host::blocking::{blocking, lock};
use tresor_worker_host::extent::Extent;

use super::edges::Edges;

/// The disk's entry for the list of unfinished disks.
#[derive(Debug, Clone)]
pub(super) struct Note {
    pub(super) entry: Entry,
    pub(super) list: UnfinishedDisks,
}

enum State {
    /// Nothing was written yet.
    Untouched,
    /// An earlier restore marked the disk, and nothing was written since. Holds the edges.
    Found(Mutex<Edges>),
    /// The disk is marked, and its edges are zeroed and buffered here.
    Marked(Mutex<Edges>),
    /// Marking or zeroing the edges failed. All further writes are refused.
    Failed,
}

impl State {
    fn edges(&self) -> Option<&Mutex<Edges>> {
        match self {
            Self::Untouched | Self::Failed => None,
            Self::Found(edges) | Self::Marked(edges) => Some(edges),
        }
    }
}

struct Guarded {
    inner: Arc<dyn DiskSink>,
    note: Note,
    /// Reads hold this lock, so they wait while the edges are being zeroed.
    state: RwLock<State>,
}

/// Guards an existing disk, and returns whether it is already marked.
/// A clone needs no mark, because it replaces the disk only when complete. But it may inherit one from its original.
pub(super) async fn guarded(
    inner: Arc<dyn DiskSink>,
    note: Note,
    is_clone: bool,
) -> Result<(Arc<dyn DiskSink>, bool), SinkError> {
    let Some(mut edges) = Edges::blank(inner.size()) else {
        return Ok((inner, false));
    };
    let mark = Mark::of(&inner.read(0, buffer(SECTOR)).await?);
    let state = match mark {
        None if is_clone => return Ok((inner, false)),
        None => State::Untouched,
        Some(mark) => {
            let list = note.list.clone();
            // If another home began the restore, the saved edges are missing. They are then fetched like any other difference.
            if let Some(kept) = blocking(move || list.edges(&mark)).await {
                edges.fill(&kept);
            }
            match is_clone {
                // The clone is invisible until it is complete.
                true => State::Marked(Mutex::new(edges)),
                false => State::Found(Mutex::new(edges)),
            }
        }
    };
    let is_marked = state.edges().is_some();
    let guarded = Guarded {
        inner,
        note,
        state: RwLock::new(state),
    };
    Ok((Arc::new(guarded), is_marked))
}

impl Guarded {
    /// Marks the disk and zeroes its edges, unless that is done.
    async fn begin(&self) -> Result<(), SinkError> {
        if let State::Marked(_) = &*self.state.read().await {
            return Ok(());
        }
        let mut state = self.state.write().await;
        let edges = match std::mem::replace(&mut *state, State::Failed) {
            done @ State::Marked(_) => {
                *state = done;
                return Ok(());
            }
            State::Failed => return Err(self.has_failed()),
            State::Found(edges) => edges.into_inner().unwrap_or_else(PoisonError::into_inner),
            State::Untouched => self.mark().await?,
        };
        let [head, tail] = edges.extents();
        self.inner.zero(Extent::between(SECTOR as u64, head.end())).await?;
        self.inner.zero(tail).await?;
        self.inner.sync().await?;
        *state = State::Marked(Mutex::new(edges));
        Ok(())
    }

    fn has_failed(&self) -> SinkError {
        SinkError::Finished(self.note.entry.path.clone().into())
    }

    /// Writes the mark. Returns the original edges.
    async fn mark(&self) -> Result<Edges, SinkError> {
        let mut edges = Edges::blank(self.size()).expect("a smaller disk is not guarded");
        let [head, tail] = edges.extents();
        let mut kept = self.inner.read(0, buffer(head.length as usize)).await?;
        kept.extend_from_slice(&self.inner.read(tail.offset, buffer(tail.length as usize)).await?);
        edges.fill(&kept);
        let note = self.note.clone();
        let noted = blocking(move || note.list.enter(&note.entry, &kept)).await;
        if let Err(error) = noted {
            // The mark on the disk is authoritative, so continue.
            tracing::warn!(%error, "could not note the disk as unfinished");
        }
        self.inner.write(0, vec![self.note.entry.mark.sector()]).await?;
        self.inner.sync().await?;
        Ok(edges)
    }

    /// Calls `act` on the buffered edges, if the disk is marked.
    async fn with_edges<T>(&self, act: impl FnOnce(&mut Edges) -> T) -> Option<T> {
        self.state.read().await.edges().map(|edges| act(&mut lock(edges)))
    }
}

/// Buffers the parts of `runs` that overlap the edges, and returns the rest.
fn take(edges: &mut Edges, runs: Vec<(u64, Vec<Bytes>)>) -> Vec<(u64, Vec<Bytes>)> {
    let mut rest: Vec<(u64, Vec<Bytes>)> = Vec::with_capacity(runs.len());
    for (mut offset, data) in runs {
        let mut run: Option<(u64, Vec<Bytes>)> = None;
        for piece in data {
            // Both edges are at ends of the disk, so what is left of a run has no gap.
            if let Some((at, piece)) = edges.write(offset, &piece) {
                run.get_or_insert_with(|| (at, Vec::new())).1.push(piece);
            }
            offset += piece.len() as u64;
        }
        rest.extend(run);
    }
    rest
}

#[async_trait]
impl DiskSink for Guarded {
    fn size(&self) -> u64 {
        self.inner.size()
    }

    fn is_zeroed(&self) -> bool {
        self.inner.is_zeroed()
    }

    async fn write(&self, offset: u64, data: Vec<Bytes>) -> Result<(), SinkError> {
        self.write_runs(vec![(offset, data)]).await
    }

    async fn write_runs(&self, runs: Vec<(u64, Vec<Bytes>)>) -> Result<(), SinkError> {
        self.begin().await?;
        let rest = self.with_edges(|edges| take(edges, runs)).await.unwrap_or_default();
        match rest.is_empty() {
            true => Ok(()),
            false => self.inner.write_runs(rest).await,
        }
    }

    async fn zero(&self, extent: Extent) -> Result<(), SinkError> {
        self.begin().await?;
        let rest = self.with_edges(|edges| edges.zero(extent)).await;
        match rest.filter(|rest| !rest.is_empty()) {
            Some(rest) => self.inner.zero(rest).await,
            None => Ok(()),
        }
    }

    async fn read(&self, offset: u64, buffer: BytesMut) -> Result<BytesMut, SinkError> {
        let state = self.state.read().await;
        let mut buffer = self.inner.read(offset, buffer).await?;
        if let Some(edges) = state.edges() {
            lock(edges).show(offset, &mut buffer);
        }
        Ok(buffer)
    }

    async fn sync(&self) -> Result<(), SinkError> {
        self.inner.sync().await
    }

    async fn settle(&self) -> Result<(), SinkError> {
        // The edges are still to be written.
        self.inner.sync().await
    }

    async fn finish(&self) -> Result<(), SinkError> {
        if let State::Failed = &*self.state.read().await {
            return Err(self.has_failed());
        }
        if let Some((first, last)) = self.with_edges(|edges| edges.last_writes()).await {
            for (offset, data) in first {
                self.inner.write(offset, vec![data]).await?;
            }
            self.inner.sync().await?;
            self.inner.write(last.0, vec![last.1]).await?;
        }
        self.inner.finish().await
    }

    fn warnings(&self) -> Vec<String> {
        self.inner.warnings()
    }

    async fn abandon(&self) {
        let beginning = self.inner.read(0, buffer(SECTOR)).await;
        self.inner.abandon().await;
        if beginning.is_ok_and(|beginning| Mark::of(&beginning).is_some()) {
            let path = &self.note.entry.path;
            tracing::warn!(
                path,
                "the disk is unfinished: it cannot boot until it is restored again"
            );
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tresor_storage::chunk::{IdKeys, is_zero};
    use tresor_storage::keys::Keyring;
    use tresor_vocabulary::ids::PointId;

    use super::*;
    use tresor_worker_disk::unfinished::{HEAD, TAIL};

    const SIZE: usize = 512 << 10;
    const MIDDLE: std::ops::Range<usize> = HEAD as usize..SIZE - TAIL as usize;

    /// A disk whose writes reach it only when it is synced. Its power fails at a given write.
    struct Disk {
        durable: Mutex<Vec<u8>>,
        cached: Mutex<Vec<u8>>,
        left: AtomicUsize,
    }

    impl Disk {
        fn with(bytes: &[u8], writes: usize) -> Arc<Self> {
            Arc::new(Self {
                durable: Mutex::new(bytes.to_vec()),
                cached: Mutex::new(bytes.to_vec()),
                left: AtomicUsize::new(writes),
            })
        }

        fn count(&self) -> Result<(), SinkError> {
            let left = self.left.load(Ordering::Relaxed);
            self.left.store(left.saturating_sub(1), Ordering::Relaxed);
            match left {
                0 => Err(SinkError::Finished("power".into())),
                _ => Ok(()),
            }
        }
    }

    #[async_trait]
    impl DiskSink for Disk {
        fn size(&self) -> u64 {
            SIZE as u64
        }

        fn is_zeroed(&self) -> bool {
            false
        }

        async fn write(&self, offset: u64, data: Vec<Bytes>) -> Result<(), SinkError> {
            self.count()?;
            let data: Vec<u8> = data.concat();
            lock(&self.cached)[offset as usize..][..data.len()].copy_from_slice(&data);
            Ok(())
        }

        async fn zero(&self, extent: Extent) -> Result<(), SinkError> {
            self.count()?;
            lock(&self.cached)[extent.offset as usize..extent.end() as usize].fill(0);
            Ok(())
        }

        async fn read(&self, offset: u64, mut buffer: BytesMut) -> Result<BytesMut, SinkError> {
            let length = buffer.len();
            buffer.copy_from_slice(&lock(&self.cached)[offset as usize..][..length]);
            Ok(buffer)
        }

        async fn sync(&self) -> Result<(), SinkError> {
            self.count()?;
            lock(&self.durable).clone_from(&lock(&self.cached));
            Ok(())
        }

        async fn finish(&self) -> Result<(), SinkError> {
            self.sync().await
        }

        async fn abandon(&self) {}
    }

    fn note(home: &std::path::Path) -> Note {
        Note {
            entry: Entry {
                mark: Mark::new(PointId([1; 16]), &IdKeys::new(&Keyring::generate())),
                path: String::from("/dev/vg/web"),
                format: String::from("raw"),
                disk: String::from("vda"),
                item: String::from("web"),
            },
            list: UnfinishedDisks::of(home),
        }
    }

    /// Writes all of `new` where it differs, as a restore does.
    async fn restore(disk: &Arc<Disk>, new: &[u8], home: &std::path::Path) -> Result<(), SinkError> {
        let (sink, _) = guarded(Arc::clone(disk) as _, note(home), false).await?;
        for (at, wanted) in (0..).step_by(4096).zip(new.chunks(4096)) {
            let there = sink.read(at, buffer(4096)).await?;
            if there == *wanted {
                continue;
            }
            match wanted.iter().all(|byte| *byte == 0) {
                true => sink.zero(Extent::new(at, 4096)).await?,
                false => sink.write(at, vec![Bytes::copy_from_slice(wanted)]).await?,
            }
        }
        sink.settle().await?;
        sink.finish().await
    }

    /// Cuts the power at each possible write of a restore. Unsynced writes either reach the disk or are lost.
    async fn whenever_the_power_fails(old: &[u8], new: &[u8], home: &std::path::Path) -> Vec<Vec<u8>> {
        let mut found: Vec<Vec<u8>> = Vec::new();
        for writes in 0.. {
            let disk = Disk::with(old, writes);
            let is_done = restore(&disk, new, home).await.is_ok();
            for left in [&disk.durable, &disk.cached].map(|left| lock(left).clone()) {
                assert!(!is_done || left == new, "after {writes} writes");
                if !found.contains(&left) {
                    found.push(left);
                }
            }
            if is_done {
                return found;
            }
        }
        unreachable!("a restore has an end")
    }

    #[tokio::test]
    async fn whenever_the_power_fails_the_disk_is_old_or_marked_or_new_and_the_next_restore_completes_it() {
        let old: Vec<u8> = (0..SIZE).map(|at| (at / 4096 % 7) as u8 + 1).collect();
        let mut new = old.clone();
        // At both ends and between them, data and holes.
        for at in [0, 8192, 200 << 10, 300 << 10, SIZE - 4096] {
            new[at..at + 4096].fill(99);
        }
        new[16_384..20_480].fill(0);
        new[380 << 10..400 << 10].fill(0);
        let check = |left: &[u8]| {
            if left == old || left == new {
                return;
            }
            assert!(Mark::of(left).is_some(), "it is neither old nor marked nor new");
            let is_mixture = [&old, &new].iter().all(|whole| left[MIDDLE] != whole[MIDDLE]);
            let is_blank = is_zero(&left[SECTOR..MIDDLE.start]) && is_zero(&left[MIDDLE.end..]);
            assert!(!is_mixture || is_blank, "a mixture has something that can be mounted");
        };
        let home = tempfile::tempdir().unwrap();
        let found = whenever_the_power_fails(&old, &new, home.path()).await;
        assert!(found.contains(&old) && found.contains(&new) && found.len() > 5);
        for left in &found {
            check(left);
            // The next restore may be killed as well, and its home may know nothing of the first.
            for home in [home.path(), tempfile::tempdir().unwrap().path()] {
                for left in whenever_the_power_fails(left, &new, home).await {
                    check(&left);
                    let disk = Disk::with(&left, usize::MAX);
                    restore(&disk, &new, home).await.unwrap();
                    assert!(*lock(&disk.durable) == new);
                }
            }
        }
    }

    #[tokio::test]
    async fn a_disk_that_does_not_differ_is_never_marked() {
        let home = tempfile::tempdir().unwrap();
        let old = vec![7; SIZE];
        // Only the final sync is needed.
        let disk = Disk::with(&old, 2);
        restore(&disk, &old, home.path()).await.unwrap();
        assert!(*lock(&disk.durable) == old && UnfinishedDisks::of(home.path()).all().is_empty());
    }
}
