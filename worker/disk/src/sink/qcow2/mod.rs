//! Writes a new, unencrypted qcow2 image without QEMU. Its data take the same path as those of a raw file, and its tables follow at the end.
//!
//! The order of writes does not matter. The file gets its name only after data and tables are synced, so a crash leaves no image.

mod allocation;

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use tokio::sync::{RwLock, RwLockReadGuard};
use tresor_worker_host::blocking::lock;

use self::allocation::{Allocation, block_map, blocks};
use super::new_file::NewFile;
use super::raw::RawSink;
use super::temporary::Tag;
use super::{DiskSink, Extent, PartialFile, SinkError, SinkSpec, check_range, is_device};

/// QEMU writes larger disks, because it keeps their tables in the file and not in memory.
const SIZE_MAX: u64 = 4 << 40;
const SECTOR: u64 = 512;
/// The block map is saved after so many new blocks. A kill loses them, and each has 1 MiB.
const UNSAVED_BLOCKS_MAX: usize = 8;
/// Elsewhere the unused clusters might take space. The numbers are from statfs(2): ext2 to ext4, XFS, Btrfs, ZFS, tmpfs, overlayfs and NFS.
const SPARSE_FILE_SYSTEMS: [u32; 7] = [
    0xef53,
    0x5846_5342,
    0x9123_683e,
    0x2fc1_2fc1,
    0x0102_1994,
    0x794c_7630,
    0x6969,
];

#[derive(Debug)]
pub(super) struct Qcow2Sink {
    path: PathBuf,
    size: u64,
    file: RawSink,
    allocation: Arc<Mutex<Allocation>>,
    is_zeroed: bool,
    /// The number of blocks in the saved block map. Its lock keeps an older page from overwriting a newer one.
    saved_blocks: tokio::sync::Mutex<usize>,
    /// Writers share this lock, so the tables include every write that has succeeded.
    phase: RwLock<Phase>,
}

#[derive(Debug, PartialEq, Eq)]
enum Phase {
    Open,
    /// The tables are partly written, at the place where new data would go.
    Closing,
    Closed,
}

impl Qcow2Sink {
    fn suits(spec: &SinkSpec) -> bool {
        let path = std::path::absolute(&spec.path).unwrap_or_default();
        let file_system = path
            .ancestors()
            .skip(1)
            .find_map(|folder| rustix::fs::statfs(folder).ok());
        let has_holes = file_system.is_some_and(|found| SPARSE_FILE_SYSTEMS.contains(&(found.f_type as u32)));
        has_holes && spec.secret.is_none() && (1..=SIZE_MAX).contains(&spec.size) && !is_device(&spec.path)
    }

    /// `None` if QEMU must write this image. This call blocks.
    pub(super) fn create(spec: &SinkSpec) -> Result<Option<Self>, SinkError> {
        if !Self::suits(spec) {
            return Ok(None);
        }
        let new = NewFile::create(spec)?;
        Ok(Some(Self::new(spec, new, Allocation::new(spec.size))))
    }

    /// See [`super::create_or_resume`]. `None` if QEMU must write this image. This call blocks.
    pub(super) fn resume(spec: &SinkSpec) -> Result<Option<(Self, PartialFile)>, SinkError> {
        if !Self::suits(spec) {
            return Ok(None);
        }
        let tag = Tag::of(spec, "qcow2");
        let (mut new, (allocation, adopted)) = match NewFile::adopt(spec, tag)? {
            Some(new) => {
                let read = reopen(&new.file, spec.size);
                (
                    new,
                    read.map_err(|source| SinkError::from_io("resume", &spec.path, source))?,
                )
            }
            None => (
                NewFile::create_tagged(spec, tag)?,
                (Allocation::new(spec.size), Vec::new()),
            ),
        };
        new.stays = true;
        let path = new.temporary.clone();
        Ok(Some((Self::new(spec, new, allocation), PartialFile { path, adopted })))
    }

    fn new(spec: &SinkSpec, new: NewFile, allocation: Allocation) -> Self {
        let is_zeroed = allocation.block_count() == 0;
        Self {
            path: spec.path.clone(),
            size: spec.size,
            file: RawSink::growing(spec, new, is_zeroed),
            is_zeroed,
            saved_blocks: allocation.block_count().into(),
            allocation: Arc::new(Mutex::new(allocation)),
            phase: RwLock::new(Phase::Open),
        }
    }

    /// Writes the block map, if it lacks at least `unsaved_min` blocks.
    async fn save_block_map(&self, unsaved_min: usize) -> Result<(), SinkError> {
        let mut saved = self.saved_blocks.lock().await;
        let (count, (offset, pages)) = {
            let allocation = lock(&self.allocation);
            if allocation.block_count() < *saved + unsaved_min {
                return Ok(());
            }
            (allocation.block_count(), allocation.block_map_from(*saved))
        };
        self.file.write(offset, vec![pages.into()]).await?;
        *saved = count;
        Ok(())
    }

    async fn keep_open(&self) -> Result<RwLockReadGuard<'_, Phase>, SinkError> {
        let phase = self.phase.read().await;
        match *phase {
            Phase::Open => Ok(phase),
            Phase::Closing | Phase::Closed => Err(SinkError::Finished(self.path.clone())),
        }
    }

    /// Writes the tables and the header, once.
    async fn close(&self) -> Result<(), SinkError> {
        let mut phase = self.phase.write().await;
        if *phase != Phase::Closed {
            *phase = Phase::Closing;
            self.save_block_map(1).await?;
            let (allocation, size) = (Arc::clone(&self.allocation), self.size.next_multiple_of(SECTOR));
            let written = self.file.alone("write", move |file| {
                lock(&allocation).write_metadata(size, |bytes, offset| file.write_all_at(bytes, offset))
            });
            written.await?;
            *phase = Phase::Closed;
        }
        Ok(())
    }

    /// Turns runs of the disk into runs of the file, and joins those that are adjacent there.
    fn allocate(&self, runs: Vec<(u64, Vec<Bytes>)>) -> Result<Vec<(u64, Vec<Bytes>)>, SinkError> {
        let mut allocation = lock(&self.allocation);
        let mut in_file: Vec<(u64, Vec<Bytes>)> = Vec::new();
        let mut end = 0;
        for (offset, data) in runs {
            let length = data.iter().map(|piece| piece.len() as u64).sum();
            check_range(offset, length, self.size)?;
            let mut data = VecDeque::from(data);
            for part in blocks(Extent::new(offset, length)) {
                let (start, pieces) = (allocation.allocate(part), take(&mut data, part.length as usize));
                match in_file.last_mut() {
                    Some((_, run)) if start == end => run.extend(pieces),
                    _ => in_file.push((start, pieces)),
                }
                end = start + part.length;
            }
        }
        Ok(in_file)
    }

    /// The parts of a range whose blocks exist, each with its offset in the file.
    fn find(&self, range: Extent) -> Vec<(Extent, u64)> {
        let allocation = lock(&self.allocation);
        blocks(range)
            .filter_map(|part| Some((part, allocation.find(part.offset)?)))
            .collect()
    }
}

/// Reads the block map of an adopted file.
///
/// ◆ The file is cut after the mapped blocks, because a new block must read as zeros.
fn reopen(file: &File, size: u64) -> io::Result<(Allocation, Vec<Extent>)> {
    let place = block_map(size);
    let length = file.metadata()?.len().saturating_sub(place.offset).min(place.length);
    let mut map = vec![0; length as usize];
    file.read_exact_at(&mut map, place.offset)?;
    let (allocation, adopted) = Allocation::of_block_map(size, &map);
    file.set_len(allocation.data_end())?;
    Ok((allocation, adopted))
}

/// Takes the first `length` bytes, without copying them.
fn take(data: &mut VecDeque<Bytes>, mut length: usize) -> Vec<Bytes> {
    let mut taken = Vec::new();
    while length > 0
        && let Some(mut piece) = data.pop_front()
    {
        if piece.len() > length {
            data.push_front(piece.split_off(length));
        }
        length -= piece.len();
        taken.push(piece);
    }
    taken
}

#[async_trait]
impl DiskSink for Qcow2Sink {
    fn size(&self) -> u64 {
        self.size
    }

    fn is_zeroed(&self) -> bool {
        self.is_zeroed
    }

    async fn write(&self, offset: u64, data: Vec<Bytes>) -> Result<(), SinkError> {
        self.write_runs(vec![(offset, data)]).await
    }

    async fn write_runs(&self, runs: Vec<(u64, Vec<Bytes>)>) -> Result<(), SinkError> {
        let _open = self.keep_open().await?;
        self.file.write_runs(self.allocate(runs)?).await?;
        self.save_block_map(UNSAVED_BLOCKS_MAX).await
    }

    async fn zero(&self, extent: Extent) -> Result<(), SinkError> {
        check_range(extent.offset, extent.length, self.size)?;
        let _open = self.keep_open().await?;
        for (part, start) in self.find(extent) {
            self.file.zero(Extent::new(start, part.length)).await?;
        }
        Ok(())
    }

    async fn read(&self, offset: u64, mut buffer: BytesMut) -> Result<BytesMut, SinkError> {
        check_range(offset, buffer.len() as u64, self.size)?;
        let _open = self.keep_open().await?;
        let parts = self.find(Extent::new(offset, buffer.len() as u64));
        let read = self.file.alone("read", move |file| {
            buffer.fill(0);
            let file_length = file.metadata()?.len();
            for (part, start) in parts {
                // The file may end within its last block.
                let length = part.length.min(file_length.saturating_sub(start));
                file.read_exact_at(&mut buffer[(part.offset - offset) as usize..][..length as usize], start)?;
            }
            Ok(buffer)
        });
        read.await
    }

    fn warnings(&self) -> Vec<String> {
        self.file.warnings()
    }

    /// Nobody can open the image before it is finished, so its tables can wait.
    async fn sync(&self) -> Result<(), SinkError> {
        self.file.sync().await
    }

    async fn settle(&self) -> Result<(), SinkError> {
        self.close().await?;
        self.file.settle().await
    }

    async fn finish(&self) -> Result<(), SinkError> {
        self.close().await?;
        self.file.finish().await
    }

    async fn abandon(&self) {
        // If this fails, the next restore fetches these blocks again.
        let _ = self.save_block_map(1).await;
        self.file.abandon().await;
    }
}
