//! Writes raw files and block devices.

use std::fs::File;
use std::io::{self, IoSlice};
use std::num::NonZeroU64;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, RwLock};

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use rustix::fs::{Advice, FallocateFlags, FileType, OFlags, SeekFrom, fadvise};
use rustix::io::Errno;
use tresor_worker_host::blocking::{blocking, lock};

use super::direct::DirectWriter;
use super::new_file::NewFile;
use super::temporary::Tag;
use super::warnings::Warnings;
use super::writeback::Writeback;
use super::{DiskSink, Extent, PartialFile, SinkError, SinkSpec, check_range, clone, dependent_images, look_for_users};
use crate::device;
use crate::nfs;
use crate::source::{DiskFormat, data_extents, in_use};

/// Buffers per `pwritev` call; the kernel allows 1024.
const PIECES_MAX: usize = 512;
/// Bytes of zeros per write where no hole can be punched.
const ZEROS: usize = 1 << 20;
/// Devices zero only whole blocks, and no device has larger ones.
const DEVICE_BLOCK: u64 = 4096;

#[derive(Debug)]
pub(super) struct RawSink {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    size: u64,
    durable: bool,
    is_zeroed: bool,
    is_device: bool,
    writeback: Writeback,
    turn: Arc<tokio::sync::Mutex<()>>,
    warnings: Warnings,
    /// `None` after `finish`. Writers share the lock. `finish` and `abandon` lock exclusively, so neither overtakes a write whose future was dropped.
    target: RwLock<Option<Target>>,
    is_given_up: AtomicBool,
}

#[derive(Debug)]
enum Target {
    New(NewFile, Mutex<DirectWriter>),
    There(File),
}

impl Target {
    fn file(&self) -> &File {
        match self {
            Self::New(new, _) => &new.file,
            Self::There(file) => file,
        }
    }

    fn new(new: NewFile, is_direct: bool) -> Self {
        let direct = DirectWriter::new(&new.file, is_direct);
        Self::New(new, Mutex::new(direct))
    }

    fn write(&self, offset: u64, data: &[Bytes]) -> io::Result<()> {
        match self {
            Self::New(_, direct) if lock(direct).write(offset, data)? => Ok(()),
            _ => write_pieces(self.file(), offset, data),
        }
    }
}

impl RawSink {
    /// Creates a new file, or opens a block device that may be overwritten.
    pub(super) fn create(spec: &SinkSpec) -> Result<Self, SinkError> {
        if is_device(&spec.path) {
            if !spec.overwrite {
                return Err(SinkError::Exists(spec.path.clone()));
            }
            return Self::open_in_place(spec);
        }
        let new = NewFile::create(spec)?;
        new.file
            .set_len(spec.size)
            .map_err(|source| SinkError::from_io("make", &spec.path, source))?;
        let warnings = new.warnings.clone();
        Ok(Self::new(spec, Target::new(new, spec.durable), true, false, warnings))
    }

    /// See [`super::create_or_resume`].
    pub(super) fn resume(spec: &SinkSpec) -> Result<(Self, PartialFile), SinkError> {
        let failed = |source| SinkError::from_io("make", &spec.path, source);
        let tag = Tag::of(spec, "raw");
        let mut new = match NewFile::adopt(spec, tag)? {
            Some(new) => new,
            None => NewFile::create_tagged(spec, tag)?,
        };
        new.file.set_len(spec.size).map_err(failed)?;
        let adopted = match new.stays {
            true => data_extents(&new.file, Extent::new(0, spec.size)).map_err(|error| failed(error.into()))?,
            false => Vec::new(),
        };
        new.stays = true;
        let (path, warnings, is_empty) = (new.temporary.clone(), new.warnings.clone(), adopted.is_empty());
        // The restore reads an adopted file through the page cache, so it writes there, too.
        let target = Target::new(new, spec.durable && is_empty);
        let sink = Self::new(spec, target, is_empty, false, warnings);
        Ok((sink, PartialFile { path, adopted }))
    }

    /// Writes the file of an image. It grows with its writes.
    pub(super) fn growing(spec: &SinkSpec, new: NewFile, is_empty: bool) -> Self {
        let warnings = new.warnings.clone();
        let unbounded = SinkSpec {
            size: u64::MAX,
            ..spec.clone()
        };
        let target = Target::new(new, spec.durable && is_empty);
        Self::new(&unbounded, target, is_empty, false, warnings)
    }

    /// Uses the file while no write runs. So buffered I/O never overlaps a direct write.
    pub(super) async fn alone<T: Send + 'static>(
        &self,
        operation: &'static str,
        act: impl FnOnce(&File) -> io::Result<T> + Send + 'static,
    ) -> Result<T, SinkError> {
        let inner = Arc::clone(&self.inner);
        blocking(move || {
            let target = inner.target.write().unwrap_or_else(std::sync::PoisonError::into_inner);
            let target = target.as_ref().ok_or_else(|| SinkError::Finished(inner.path.clone()))?;
            act(target.file()).map_err(|source| SinkError::from_io(operation, &inner.path, source))
        })
        .await
    }

    /// Writes to a clone that later replaces the existing file.
    pub(super) fn open_clone(spec: &SinkSpec) -> Result<Option<Self>, SinkError> {
        let Some(new) = clone::of(spec)? else {
            return Ok(None);
        };
        let have = new.file.metadata().map(|found| found.len());
        let have = have.map_err(|source| SinkError::from_io("look at", &spec.path, source))?;
        if have != spec.size {
            return Err(SinkError::Size {
                path: spec.path.clone(),
                have,
                need: spec.size,
            });
        }
        let warnings = new.warnings.clone();
        // The restore reads a clone through the page cache, so it writes there, too.
        Ok(Some(Self::new(spec, Target::new(new, false), false, false, warnings)))
    }

    pub(super) fn open_in_place(spec: &SinkSpec) -> Result<Self, SinkError> {
        let path = &spec.path;
        let failed = |source| SinkError::from_io("open", path, source);
        let stat = rustix::fs::stat(path).map_err(|e| failed(e.into()))?;
        let (is_device, flags) = match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => (false, OFlags::empty()),
            // With `O_EXCL`, the kernel refuses a mounted device, and prevents mounts while it is open.
            FileType::BlockDevice => (true, OFlags::EXCL),
            _ => return Err(SinkError::NotADisk(path.clone())),
        };
        let mut options = File::options();
        options.read(true).write(true).custom_flags(flags.bits() as i32);
        let file = nfs::as_owner(path, || options.open(path)).map_err(failed)?;
        if let Some(why) = in_use::mark(&file, DiskFormat::Raw).map_err(failed)? {
            return Err(SinkError::InUse {
                path: path.clone(),
                why: why.into(),
            });
        }
        let have = rustix::fs::seek(&file, SeekFrom::End(0)).map_err(|e| failed(e.into()))?;
        if have < spec.size || (!is_device && have != spec.size) {
            return Err(SinkError::Size {
                path: path.clone(),
                have,
                need: spec.size,
            });
        }
        let warnings = Warnings::default();
        if is_device {
            look_for_users(spec, &file, &warnings)?;
            // ◆ A restore in place skips equal data. It must not compare with pages from before another host's writes.
            device::drop_cache(&file).map_err(failed)?;
        } else {
            dependent_images::refuse(spec)?;
        }
        Ok(Self::new(spec, Target::There(file), false, is_device, warnings))
    }

    fn new(spec: &SinkSpec, target: Target, is_zeroed: bool, is_device: bool, warnings: Warnings) -> Self {
        let inner = Inner {
            path: spec.path.clone(),
            size: spec.size,
            durable: spec.durable,
            is_zeroed,
            is_device,
            writeback: Writeback::default(),
            turn: Arc::default(),
            warnings,
            target: RwLock::new(Some(target)),
            is_given_up: AtomicBool::new(false),
        };
        Self { inner: Arc::new(inner) }
    }
}

pub fn is_device(path: &Path) -> bool {
    rustix::fs::stat(path).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode) == FileType::BlockDevice)
}

#[async_trait]
impl DiskSink for RawSink {
    fn size(&self) -> u64 {
        self.inner.size
    }

    fn is_zeroed(&self) -> bool {
        self.inner.is_zeroed
    }

    async fn write(&self, offset: u64, data: Vec<Bytes>) -> Result<(), SinkError> {
        self.write_runs(vec![(offset, data)]).await
    }

    async fn write_runs(&self, runs: Vec<(u64, Vec<Bytes>)>) -> Result<(), SinkError> {
        let mut total = 0;
        for (offset, data) in &runs {
            let length = data.iter().map(|piece| piece.len() as u64).sum();
            check_range(*offset, length, self.size())?;
            total += length;
        }
        // A file system allows one write to a file at a time, and others would spin at its lock. A device accepts many.
        let turn = match self.inner.is_device {
            true => None,
            false => Some(Arc::clone(&self.inner.turn).lock_owned().await),
        };
        let inner = Arc::clone(&self.inner);
        blocking(move || {
            inner.with_target("write", |target| {
                for (offset, data) in &runs {
                    target.write(*offset, data)?;
                }
                drop(turn);
                if inner.durable {
                    inner.writeback.wrote(target.file(), total);
                }
                Ok(())
            })
        })
        .await
    }

    async fn zero(&self, extent: Extent) -> Result<(), SinkError> {
        check_range(extent.offset, extent.length, self.size())?;
        let inner = Arc::clone(&self.inner);
        blocking(move || {
            inner.with_file("zero", |file| {
                if inner.is_device {
                    zero_device(file, extent)
                } else {
                    zero_file(file, extent)
                }
            })
        })
        .await
    }

    async fn read(&self, offset: u64, mut buffer: BytesMut) -> Result<BytesMut, SinkError> {
        check_range(offset, buffer.len() as u64, self.size())?;
        let inner = Arc::clone(&self.inner);
        blocking(move || {
            let read = |file: &File| {
                // Concurrent segment reads look like random access, so without this hint the kernel would read ahead little. Its failure is harmless.
                let _ = fadvise(file, offset, NonZeroU64::new(buffer.len() as u64), Advice::WillNeed);
                file.read_exact_at(&mut buffer, offset)
            };
            inner.with_file("read", read).map(|()| buffer)
        })
        .await
    }

    fn warnings(&self) -> Vec<String> {
        self.inner.warnings.all()
    }

    async fn sync(&self) -> Result<(), SinkError> {
        if !self.inner.durable {
            return Ok(());
        }
        let inner = Arc::clone(&self.inner);
        blocking(move || {
            // As in `finish`, this waits for running writes, and `abandon` waits for it.
            let target = inner.target.write().unwrap_or_else(std::sync::PoisonError::into_inner);
            let synced = target.as_ref().map_or(Ok(()), |target| target.file().sync_all());
            synced.map_err(|source| SinkError::from_io("sync", &inner.path, source))
        })
        .await
    }

    async fn settle(&self) -> Result<(), SinkError> {
        self.sync().await
    }

    async fn finish(&self) -> Result<(), SinkError> {
        let inner = Arc::clone(&self.inner);
        blocking(move || {
            // Wait for background writes, and hold the lock until everything is done. So `abandon` waits for that, too.
            let mut target = inner.target.write().unwrap_or_else(std::sync::PoisonError::into_inner);
            match target.take() {
                Some(Target::New(new, direct)) => {
                    drop(direct);
                    new.publish(inner.durable, &inner.is_given_up)
                }
                Some(Target::There(file)) if inner.durable => file
                    .sync_all()
                    .map_err(|source| SinkError::from_io("sync", &inner.path, source)),
                Some(Target::There(_)) => Ok(()),
                None => Err(SinkError::Finished(inner.path.clone())),
            }
        })
        .await
    }

    async fn abandon(&self) {
        let inner = Arc::clone(&self.inner);
        inner.is_given_up.store(true, Ordering::Release);
        // Wait for running writes. Those that have not begun find no target.
        let abandon = move || {
            let mut target = inner.target.write().unwrap_or_else(std::sync::PoisonError::into_inner);
            drop(target.take());
        };
        blocking(abandon).await;
    }
}

impl Inner {
    fn with_file(&self, operation: &'static str, act: impl FnOnce(&File) -> io::Result<()>) -> Result<(), SinkError> {
        self.with_target(operation, |target| act(target.file()))
    }

    fn with_target(
        &self,
        operation: &'static str,
        act: impl FnOnce(&Target) -> io::Result<()>,
    ) -> Result<(), SinkError> {
        let target = self.target.read().unwrap_or_else(std::sync::PoisonError::into_inner);
        let target = target.as_ref().ok_or_else(|| SinkError::Finished(self.path.clone()))?;
        act(target).map_err(|source| SinkError::from_io(operation, &self.path, source))
    }
}

fn write_pieces(file: &File, mut offset: u64, data: &[Bytes]) -> io::Result<()> {
    let mut slices: Vec<IoSlice<'_>> = data.iter().filter(|p| !p.is_empty()).map(|p| IoSlice::new(p)).collect();
    let mut rest = slices.as_mut_slice();
    while !rest.is_empty() {
        let some = rest.len().min(PIECES_MAX);
        match rustix::io::pwritev(file, &rest[..some], offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(count) => {
                offset += count as u64;
                IoSlice::advance_slices(&mut rest, count);
            }
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

fn zero_file(file: &File, extent: Extent) -> io::Result<()> {
    if extent.is_empty() {
        return Ok(());
    }
    match allocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, extent)? {
        true => Ok(()),
        false => write_zeros(file, extent),
    }
}

fn zero_device(file: &File, extent: Extent) -> io::Result<()> {
    let start = extent.offset.next_multiple_of(DEVICE_BLOCK).min(extent.end());
    let end = (extent.end() / DEVICE_BLOCK * DEVICE_BLOCK).max(start);
    write_zeros(file, Extent::between(extent.offset, start))?;
    write_zeros(file, Extent::between(end, extent.end()))?;
    let middle = Extent::between(start, end);
    if middle.is_empty()
        || allocate(file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, middle)?
        || allocate(file, FallocateFlags::ZERO_RANGE | FallocateFlags::KEEP_SIZE, middle)?
    {
        return Ok(());
    }
    write_zeros(file, middle)
}

/// Calls `fallocate`; false if the operation is not supported.
fn allocate(file: &File, flags: FallocateFlags, extent: Extent) -> io::Result<bool> {
    loop {
        match rustix::fs::fallocate(file, flags, extent.offset, extent.length) {
            Ok(()) => return Ok(true),
            Err(Errno::OPNOTSUPP | Errno::NOSYS | Errno::NODEV | Errno::INVAL) => return Ok(false),
            Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

fn write_zeros(file: &File, extent: Extent) -> io::Result<()> {
    if extent.is_empty() {
        return Ok(());
    }
    let zeros = vec![0; ZEROS.min(extent.length as usize)];
    let mut at = extent.offset;
    while at < extent.end() {
        let length = (extent.end() - at).min(zeros.len() as u64) as usize;
        file.write_all_at(&zeros[..length], at)?;
        at += length as u64;
    }
    Ok(())
}
