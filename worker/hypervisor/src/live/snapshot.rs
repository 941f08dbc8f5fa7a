//! The ports through which other platforms and storage systems supply a VM's disks.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use tresor_vocabulary::consistency::Consistency;

use super::LiveError;
use super::attached::VmAttachments;
use super::job::{JobSupervision, LiveDisk, LiveJob};
use super::xml::Element;

/// A point-in-time view of disks that a platform holds.
#[async_trait]
pub trait Snapshot: Send + Sync {
    /// Closes the disks after the last read, and returns more files for the point. ◆ No point is made unless this succeeds.
    async fn confirm(&self) -> Result<Vec<(String, Bytes)>, LiveError>;

    /// Removes the parent's mark if the point was committed, and the new mark if it was not. ◆ If that is unknown, only drop the snapshot.
    async fn release(&self, is_committed: bool);
}

/// Reads the network disks of a stopped VM.
#[async_trait]
pub trait NetworkDisks: Send + Sync {
    /// Takes a snapshot of the image of a `<disk>`. `None` if no provider serves that image.
    async fn open(&self, disk: &Element) -> Result<Option<LiveJob>, LiveError>;

    /// Whether a provider serves the image of a `<disk>`.
    #[doc(hidden)]
    fn serves(&self, _disk: &Element) -> bool {
        false
    }
}

impl LiveJob {
    /// A backup for which no job of QEMU runs.
    pub fn without_job(disks: Vec<LiveDisk>, attached: VmAttachments, less: &str) -> Self {
        let attended = JobSupervision::by_nobody();
        Self {
            about: None,
            snapshots: Vec::new(),
            is_live: false,
            is_off: false,
            disks,
            attached,
            time: tresor_worker_pipeline::home::now(),
            consistency: Consistency::Crash,
            less: less.to_owned(),
            is_still: true,
            hold: "",
            held_for: Duration::ZERO,
            left_out: Vec::new(),
            warnings: Vec::new(),
            _end: attended.guard(),
            attended: Arc::new(attended),
        }
    }
}
