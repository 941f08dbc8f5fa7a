//! Reads and writes files in slices, within the job's bandwidth limits.
//!
//! Without a limit, a transfer runs to completion on one thread. A throttled transfer releases the thread while it waits.
//! Otherwise a few dozen waiting puts would exhaust the blocking pool, and no disk could be read.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use bytes::Bytes;
use rustix::io::Errno;

use super::put::{BufferCursor, PendingPut, PutFailure};
use super::threads::{BlockingDrop, Threads};
use super::{BackendError, FileBackend, Root, check_name, map_errno, page_cache, range_length};
use crate::bounds::{PACK_MAX, READ_REQUEST_MAX};
use crate::buffers::{Aligned, Pool};
use crate::throttle::{Direction, ThrottleChain};

/// Reads of at least this length use pooled buffers.
const LARGE: usize = 1 << 20;
/// Maximum length of a ranged read. Only reads of whole packs are longer.
const PART: usize = READ_REQUEST_MAX as usize;
/// Idle part buffers to keep while others are in use. The allocator holds freed ones for a second, so fewer would take more memory.
const IDLE_PARTS: usize = 12;
/// Idle part buffers to keep while none is in use.
const RESTING_PARTS: usize = 3;
/// Idle pack buffers to keep while others are in use.
const IDLE_PACKS: usize = 4;
/// Bytes per unthrottled write to a local disk: enough for direct I/O, and few enough to notice a new limit soon.
const WRITE_MAX: usize = 8 << 20;
/// Maximum tries of a put whose directory keeps being removed concurrently.
const FOLDER_TRIES: usize = 16;

/// Pools for large reads. Other threads free these buffers, so they would pile up in the allocator. Fresh memory is also five times slower to fill.
#[derive(Debug)]
pub(super) struct Buffers {
    parts: Arc<Pool<Aligned>>,
    packs: Arc<Pool<Aligned>>,
}

impl Buffers {
    pub(super) fn new() -> Arc<Self> {
        Arc::new(Self {
            parts: Pool::while_shared(PART, IDLE_PARTS, RESTING_PARTS),
            packs: Pool::while_shared(PACK_MAX, IDLE_PACKS, 0),
        })
    }

    /// Returns the pool for a read of this length, or `None` for a small read.
    fn of(&self, length: usize) -> Option<&Arc<Pool<Aligned>>> {
        match length {
            ..LARGE => None,
            LARGE..=PART => Some(&self.parts),
            _ => Some(&self.packs),
        }
    }
}

/// Bytes of the object already charged to the throttles, over all tries. A retry is not charged again.
#[derive(Debug, Clone, Copy, Default)]
struct ChargedBytes(usize);

enum PutStep {
    Done,
    /// The put must wait until the throttles admit this many bytes.
    Wait(Box<PendingPut>, BufferCursor, usize),
    Again,
}

impl FileBackend {
    pub(super) async fn put(&self, name: &str, buffers: &[Bytes], overwrites: bool) -> Result<(), BackendError> {
        check_name("put", name)?;
        let buffers: Arc<[Bytes]> = buffers.into();
        let pace = self.pace.of_request();
        let mut paid = ChargedBytes::default();
        for _ in 0..FOLDER_TRIES {
            let mut begun: Option<BlockingDrop<(Box<PendingPut>, BufferCursor)>> = None;
            let mut written = 0;
            loop {
                let (buffers, pace_there) = (Arc::clone(&buffers), pace.clone());
                let (put, now_written, now_paid) = self
                    .run("put", name, move |root, name| {
                        let mut count = (written, paid);
                        let begun = match begun.and_then(BlockingDrop::take) {
                            Some(begun) => Ok(begun),
                            None => begin(root, name, overwrites),
                        };
                        let put = match begun {
                            Ok(begun) => step(root, name, &buffers, begun, &pace_there, &mut count)?,
                            Err(why) => again(why)?,
                        };
                        Ok((put, count.0, count.1))
                    })
                    .await?;
                (written, paid) = (now_written, now_paid);
                match put {
                    PutStep::Done => return Ok(()),
                    PutStep::Again => break,
                    PutStep::Wait(writing, at, bytes) => {
                        begun = Some(self.root.threads.keep((writing, at)));
                        pace.take(Direction::Upload, bytes).await;
                        paid.0 += bytes;
                    }
                }
            }
        }
        Err(BackendError::unavailable(
            "put",
            name,
            "its directory vanished again and again",
        ))
    }

    /// Reads the file and range that `open` returns.
    pub(super) async fn fetch(
        &self,
        name: &str,
        open: impl FnOnce(&Root, &str) -> Result<(OwnedFd, Range<u64>), BackendError> + Send + 'static,
    ) -> Result<Bytes, BackendError> {
        let pace = self.pace.of_request();
        let (pace_there, buffers) = (pace.clone(), Arc::clone(&self.buffers));
        let bypasses_cache = page_cache::is_bypassed();
        let mut fetched = self
            .run("read", name, move |root, name| {
                let (fd, range) = open(root, name)?;
                let length = range_length(name, &range)?;
                if bypasses_cache {
                    page_cache::evict(&fd, &range);
                }
                let mut fetched = PendingRead {
                    file: fd.into(),
                    bytes: match buffers.of(length) {
                        Some(pool) => pool.take(),
                        None => Aligned::small(length),
                    },
                    range,
                    paid: 0,
                };
                fetched.step(name, &pace_there)?;
                Ok(fetched)
            })
            .await?;
        while let Some(bytes) = fetched.waits_for(&pace) {
            pace.take(Direction::Download, bytes).await;
            fetched.paid += bytes;
            let pace_there = pace.clone();
            fetched = self
                .run("read", name, move |_, name| {
                    fetched.step(name, &pace_there)?;
                    Ok(fetched)
                })
                .await?;
        }
        Ok(match self.buffers.of(fetched.length()) {
            Some(pool) => pool.share(fetched.bytes),
            None => fetched.bytes.into(),
        })
    }
}

fn begin(root: &Root, name: &str, overwrites: bool) -> Result<(Box<PendingPut>, BufferCursor), PutFailure> {
    let writing = root.begin(name, overwrites)?;
    Ok((Box::new(writing), BufferCursor::default()))
}

fn again(failed: PutFailure) -> Result<PutStep, BackendError> {
    match failed {
        PutFailure::Again => Ok(PutStep::Again),
        PutFailure::Error(error) => Err(error),
    }
}

/// Writes as much as the throttles allow, and finishes the put if everything is written.
fn step(
    root: &Root,
    name: &str,
    buffers: &[Bytes],
    (mut writing, mut at): (Box<PendingPut>, BufferCursor),
    pace: &ThrottleChain,
    (written, paid): &mut (usize, ChargedBytes),
) -> Result<PutStep, BackendError> {
    let slice = || match root.threads {
        Threads::Common if pace.is_open(Direction::Upload) => WRITE_MAX,
        // A share needs the page cache to keep the network busy.
        _ => pace.slice(Direction::Upload),
    };
    while let Some((bytes, next)) = at.next(buffers, slice()) {
        let unpaid = (*written + bytes.len()).saturating_sub(paid.0);
        if unpaid > 0 {
            if !pace.try_take(Direction::Upload, unpaid) {
                return Ok(PutStep::Wait(writing, at, unpaid));
            }
            paid.0 += unpaid;
        }
        if let Err(errno) = writing.write(bytes) {
            return again(root.failed(name, errno));
        }
        *written += bytes.len();
        at = next;
    }
    match root.end(name, &writing) {
        Ok(()) => Ok(PutStep::Done),
        Err(why) => again(why),
    }
}

struct PendingRead {
    file: File,
    range: Range<u64>,
    bytes: Aligned,
    /// Bytes already charged to the throttles.
    paid: usize,
}

impl PendingRead {
    fn length(&self) -> usize {
        // The caller validated the range.
        (self.range.end - self.range.start) as usize
    }

    /// Bytes to request from the throttles next. `None` at the end.
    fn waits_for(&self, pace: &ThrottleChain) -> Option<usize> {
        let left = self.length() - self.bytes.len();
        (left > 0).then(|| left.min(pace.slice(Direction::Download)))
    }

    /// Reads as much as the throttles allow, which is everything if there is no limit.
    fn step(&mut self, name: &str, pace: &ThrottleChain) -> Result<(), BackendError> {
        let length = self.length();
        let left = length - self.bytes.len();
        if left > 0 && self.paid == self.bytes.len() && pace.try_take(Direction::Download, left) {
            self.paid = length;
        }
        while self.bytes.len() < self.paid {
            let offset = self.range.start + self.bytes.len() as u64;
            let slice = (self.paid - self.bytes.len()) as u64;
            let read = self.file.seek(SeekFrom::Start(offset));
            let read = read.and_then(|_| self.bytes.read_to_end((&self.file).take(slice)));
            match read {
                // The file was truncated during the read.
                Ok(0) => {
                    return Err(BackendError::Range(name.into(), self.range.end));
                }
                Ok(_) => {}
                Err(error) => {
                    let errno = Errno::from_io_error(&error).unwrap_or(Errno::IO);
                    return Err(map_errno("read", name, errno));
                }
            }
        }
        Ok(())
    }
}
