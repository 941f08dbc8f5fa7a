//! Progress counters and stage timings of a job. Tasks count per segment and frame, not per chunk. Any task may read the numbers.

use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::blocking::lock;

#[doc(hidden)]
pub use crate::released::progress::*;

/// A timed pipeline stage. The times of concurrent segments add up, so a stage's seconds per second give its average concurrency.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// A segment of a disk is read.
    Read,
    /// A segment is compared by its fingerprint, or chunked and hashed. Includes the wait for a core.
    Cut,
    /// A segment's chunks are looked up in the index.
    Lookup,
    /// The packer waits for the next frame to be compressed.
    Compress,
    /// A frame is sealed into a pack. Includes the wait for a pack upload.
    Pack,
    /// Frames are fetched from the store (restore).
    Fetch,
    /// Ranges of a disk are written (restore).
    Write,
}

impl Stage {
    pub const ALL: [Self; 7] = [
        Self::Read,
        Self::Cut,
        Self::Lookup,
        Self::Compress,
        Self::Pack,
        Self::Fetch,
        Self::Write,
    ];

    pub fn word(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Cut => "cut",
            Self::Lookup => "lookup",
            Self::Compress => "compress",
            Self::Pack => "pack",
            Self::Fetch => "fetch",
            Self::Write => "write",
        }
    }
}

/// Counts of index lookups by result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Lookups {
    /// Stored already.
    pub known: u64,
    /// Not stored yet.
    pub new: u64,
    /// Another session is storing it.
    pub reserved: u64,
    /// The index did not answer, so the chunk is treated as new.
    pub unanswered: u64,
}

#[derive(Debug, Default)]
pub struct Progress(Mutex<ProgressSnapshot>);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ProgressSnapshot {
    /// Size of all disks including holes; 0 while unknown.
    pub bytes_total: u64,
    /// Bytes processed, including holes.
    pub bytes_done: u64,
    /// Bytes read (backup) or written (restore).
    pub bytes_read: u64,
    /// Plaintext of new chunks.
    pub bytes_new: u64,
    /// Bytes uploaded to the store (backup) or fetched from it (restore).
    pub bytes_stored: u64,
    /// Bytes of holes, including ranges that were read and found to be zero (backup).
    pub bytes_hole: u64,
    /// Bytes deduplicated against the parent or the index (backup).
    pub bytes_known: u64,
    pub lookups: Lookups,
    /// Chunk ids inserted into the index.
    pub ids_inserted: u64,
    /// Frames that are compressed, or wait for the packer.
    pub frames_waiting: u64,
    /// Microseconds of each stage, in the order of [`Stage::ALL`].
    pub stage_micros: [u64; Stage::ALL.len()],
}

impl ProgressSnapshot {
    pub fn add(&mut self, more: &Self) {
        self.bytes_total += more.bytes_total;
        self.bytes_done += more.bytes_done;
        self.bytes_read += more.bytes_read;
        self.bytes_new += more.bytes_new;
        self.bytes_stored += more.bytes_stored;
        self.bytes_hole += more.bytes_hole;
        self.bytes_known += more.bytes_known;
        self.lookups.known += more.lookups.known;
        self.lookups.new += more.lookups.new;
        self.lookups.reserved += more.lookups.reserved;
        self.lookups.unanswered += more.lookups.unanswered;
        self.ids_inserted += more.ids_inserted;
        self.frames_waiting += more.frames_waiting;
        for (sum, micros) in self.stage_micros.iter_mut().zip(more.stage_micros) {
            *sum += micros;
        }
    }
}

/// A guard that adds its lifetime to the time of a stage.
#[derive(Debug)]
pub struct StageTimer<'p> {
    progress: &'p Progress,
    stage: Stage,
    began: Instant,
}

impl Drop for StageTimer<'_> {
    fn drop(&mut self) {
        self.progress.add_time(self.stage, self.began.elapsed());
    }
}

impl Progress {
    pub fn set_total(&self, bytes: u64) {
        lock(&self.0).bytes_total = bytes;
    }

    pub fn add_done(&self, bytes: u64) {
        lock(&self.0).bytes_done += bytes;
    }

    /// Undoes `add_done` for these bytes.
    pub fn take_back(&self, bytes: u64) {
        lock(&self.0).bytes_done -= bytes;
    }

    pub fn add_read(&self, bytes: u64) {
        lock(&self.0).bytes_read += bytes;
    }

    pub fn add_new(&self, bytes: u64) {
        lock(&self.0).bytes_new += bytes;
    }

    pub fn add_stored(&self, bytes: u64) {
        lock(&self.0).bytes_stored += bytes;
    }

    /// Counts bytes that needed no upload: holes and deduplicated data.
    pub fn add_spared(&self, holes: u64, known: u64) {
        let mut now = lock(&self.0);
        now.bytes_hole += holes;
        now.bytes_known += known;
    }

    pub fn add_lookups(&self, lookups: Lookups) {
        lock(&self.0).add(&ProgressSnapshot {
            lookups,
            ..ProgressSnapshot::default()
        });
    }

    pub fn add_inserted(&self, ids: u64) {
        lock(&self.0).ids_inserted += ids;
    }

    /// Counts a frame as waiting for the packer, until `frame_ends`.
    pub fn frame_begins(&self) {
        lock(&self.0).frames_waiting += 1;
    }

    pub fn frame_ends(&self) {
        lock(&self.0).frames_waiting -= 1;
    }

    /// Times a stage until the returned guard is dropped.
    pub fn time(&self, stage: Stage) -> StageTimer<'_> {
        StageTimer {
            progress: self,
            stage,
            began: Instant::now(),
        }
    }

    fn add_time(&self, stage: Stage, time: Duration) {
        let micros = u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        lock(&self.0).stage_micros[stage as usize] += micros;
    }

    pub fn snapshot(&self) -> ProgressSnapshot {
        *lock(&self.0)
    }
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_is_counted_in_the_stage_that_it_is_spent_in() {
        let progress = Progress::default();
        progress.add_time(Stage::Write, Duration::from_millis(3));
        progress.add_time(Stage::Write, Duration::from_millis(4));
        for (stage, micros) in Stage::ALL.into_iter().zip(progress.snapshot().stage_micros) {
            assert_eq!(micros, if stage == Stage::Write { 7000 } else { 0 }, "{stage:?}");
        }
    }
}
