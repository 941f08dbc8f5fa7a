//! Decides when to refuse or abort a backup to protect the guest. Pure.
//!
//! During libvirt's job, QEMU copies old data to scratch files before each guest write. If a scratch file cannot grow, the write fails and
//! the VM pauses. So the job ends before that: a failed backup is retried, but a paused VM is an outage.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::hypervisor::{PauseReason, VmRunState};

#[doc(hidden)]
pub use crate::released::live_scratch_space::*;

/// During a job, the initially required space divided by this must stay free.
const KEPT_PART: u64 = 4;
/// Minimum free bytes. A guest writes a few hundred megabytes per second, and ending the job takes a few seconds.
const KEPT_MIN: u64 = 1 << 30;
/// Maximum age of the free space measurement. The guest's writes wait for the same storage.
const SILENT_MAX: Duration = Duration::from_secs(10);

/// Too little free space for scratch files.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{} has {free} bytes free, but the backup needs {need} for what the VM writes meanwhile",
    folder.display()
)]
pub struct ScratchSpaceError {
    pub folder: PathBuf,
    pub free: u64,
    pub need: u64,
}

/// The limits of a running job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupJobLimits {
    /// Bytes of scratch space that must stay free.
    pub free_min: u64,
    pub job_max: Duration,
}

/// Checks the scratch space before a job, and returns the job's limits. Scratch files never outgrow their disks, so small disks have a lower minimum.
/// A `percent` of 0 turns off both the check and the reserve.
pub fn check_before(
    folder: &Path,
    free: u64,
    disks: &[u64],
    percent: u64,
    job_max: Duration,
) -> Result<BackupJobLimits, ScratchSpaceError> {
    let all = disks.iter().fold(0_u64, |sum, size| sum.saturating_add(*size));
    let kept_min = if percent == 0 { 0 } else { all.min(KEPT_MIN) };
    let need = (all / 100 * percent.min(100)).max(2 * kept_min);
    if free < need {
        return Err(ScratchSpaceError {
            folder: folder.to_owned(),
            free,
            need,
        });
    }
    Ok(BackupJobLimits {
        free_min: (need / KEPT_PART).max(kept_min),
        job_max,
    })
}

/// A sample of a running job, taken every second.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupJobSample {
    /// Free scratch space in bytes, as last measured.
    pub free: u64,
    /// Age of that measurement.
    pub silent: Duration,
    /// The job's run time so far.
    pub running: Duration,
    pub state: VmRunState,
}

/// Why a job ends before its disks are fully read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EarlyEndReason {
    /// The scratch space is nearly full.
    ScratchShort {
        free: u64,
    },
    /// The storage of the scratch files does not answer.
    ScratchSilent,
    /// The machine has paused because a write failed.
    Paused,
    TooLong,
    /// The VM stopped, which ended its job.
    Off,
    /// Another program aborted the job, perhaps to migrate the VM.
    Aborted,
}

impl EarlyEndReason {
    /// All metric labels.
    pub const WORDS: [&str; 6] = [
        "scratch_short",
        "scratch_silent",
        "paused",
        "too_long",
        "off",
        "aborted",
    ];

    /// Whether the job ended without notice. ◆ QEMU keeps exporting a disk briefly after its job ends, but then with its current content.
    /// In all other cases the connections close first, so all data read belong to the job's point in time.
    pub fn is_sudden(&self) -> bool {
        matches!(self, Self::Off | Self::Aborted)
    }

    /// The metric label.
    pub fn word(&self) -> &'static str {
        let [short, silent, paused, long, off, aborted] = Self::WORDS;
        match self {
            Self::ScratchShort { .. } => short,
            Self::ScratchSilent => silent,
            Self::Paused => paused,
            Self::TooLong => long,
            Self::Off => off,
            Self::Aborted => aborted,
        }
    }
}

impl fmt::Display for EarlyEndReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ScratchShort { free } => write!(f, "the scratch space is nearly full: {free} bytes are free"),
            Self::ScratchSilent => f.write_str("the storage of the scratch files does not answer"),
            Self::Paused => f.write_str("the VM has paused because of an I/O error"),
            Self::TooLong => f.write_str("the backup took too long"),
            Self::Off => f.write_str("the VM has stopped"),
            Self::Aborted => f.write_str("somebody has ended the backup job of the VM"),
        }
    }
}

/// Whether a running job must end now. The checks are ordered by harm to the guest.
pub fn watch(look: &BackupJobSample, bounds: &BackupJobLimits) -> Option<EarlyEndReason> {
    match &look.state {
        VmRunState::Paused(PauseReason::IoError) => return Some(EarlyEndReason::Paused),
        VmRunState::Off => return Some(EarlyEndReason::Off),
        VmRunState::Running | VmRunState::Paused(PauseReason::Other(_)) | VmRunState::Other(_) => {}
    }
    if look.silent > SILENT_MAX {
        return Some(EarlyEndReason::ScratchSilent);
    }
    if look.free < bounds.free_min {
        return Some(EarlyEndReason::ScratchShort { free: look.free });
    }
    (look.running > bounds.job_max).then_some(EarlyEndReason::TooLong)
}

/// Whether to resume a VM after its job has ended.
///
/// ◆ Resume only afterwards, because the same write fails again while the scratch file is in use.
/// Resume only a VM that paused by itself during the job, because any other pause is intentional.
pub fn resumes(at_begin: &VmRunState, now: &VmRunState) -> bool {
    *now == VmRunState::Paused(PauseReason::IoError) && !matches!(at_begin, VmRunState::Paused(_))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;

    const GIB: u64 = 1 << 30;
    const HOUR: Duration = Duration::from_secs(3600);

    fn look() -> BackupJobSample {
        BackupJobSample {
            free: 50 * GIB,
            silent: Duration::from_secs(1),
            running: Duration::from_secs(60),
            state: VmRunState::Running,
        }
    }

    fn bounds() -> BackupJobLimits {
        check_before(Path::new("/scratch"), 50 * GIB, &[100 * GIB, 100 * GIB], 10, HOUR).unwrap()
    }

    #[test]
    fn too_little_room_names_the_folder_and_the_need() {
        let error = check_before(Path::new("/scratch"), 5 * GIB, &[100 * GIB], 10, HOUR).unwrap_err();
        assert!(error.need > 9 * GIB && error.need <= 10 * GIB, "{error}");
        assert!(error.to_string().starts_with("/scratch has "), "{error}");
        assert!(
            check_before(Path::new("/scratch"), 0, &[100 * GIB], 0, HOUR).is_ok(),
            "somebody wants it so"
        );
    }

    #[test]
    fn small_disks_leave_time_to_end_the_job_and_ask_for_no_more_than_they_can_need() {
        let check = |disks: &[u64], free, percent| check_before(Path::new("/scratch"), free, disks, percent, HOUR);
        assert_eq!(check(&[GIB], 2 * GIB, 10).unwrap().free_min, GIB);
        assert_eq!(check(&[5 * GIB], 2 * GIB, 10).unwrap().free_min, GIB);
        assert_eq!(check(&[5 * GIB], GIB, 10).unwrap_err().need, 2 * GIB);
        // Once it is as long as the disk, its scratch file grows no more.
        let small = GIB / 4;
        assert_eq!(check(&[small], 2 * small, 10).unwrap().free_min, small);
        assert_eq!(check(&[GIB], 0, 0).unwrap().free_min, 0);
    }

    #[test]
    fn a_job_ends_before_the_scratch_space_is_full() {
        assert_eq!(watch(&look(), &bounds()), None);
        let short = BackupJobSample { free: GIB, ..look() };
        assert_eq!(
            watch(&short, &bounds()),
            Some(EarlyEndReason::ScratchShort { free: GIB })
        );
    }

    #[test]
    fn a_scratch_space_that_does_not_answer_ends_the_job() {
        let silent = BackupJobSample {
            silent: Duration::from_secs(11),
            ..look()
        };
        assert_eq!(watch(&silent, &bounds()), Some(EarlyEndReason::ScratchSilent));
    }

    #[test]
    fn what_was_read_counts_unless_the_job_was_gone_before_anybody_knew() {
        let known = [
            EarlyEndReason::ScratchShort { free: 0 },
            EarlyEndReason::ScratchSilent,
            EarlyEndReason::Paused,
            EarlyEndReason::TooLong,
        ];
        assert!(!known.iter().any(EarlyEndReason::is_sudden));
        assert!(EarlyEndReason::Aborted.is_sudden() && EarlyEndReason::Off.is_sudden());
    }

    #[test]
    fn a_job_that_runs_too_long_ends() {
        let long = BackupJobSample {
            running: 2 * HOUR,
            ..look()
        };
        assert_eq!(watch(&long, &bounds()), Some(EarlyEndReason::TooLong));
    }

    #[test]
    fn a_machine_that_paused_with_an_io_error_since_we_began_is_resumed_after_the_abort() {
        let failed = VmRunState::Paused(PauseReason::IoError);
        let by_somebody = VmRunState::Paused(PauseReason::Other(String::from("user")));
        let look = BackupJobSample {
            state: failed.clone(),
            ..look()
        };
        assert_eq!(watch(&look, &bounds()), Some(EarlyEndReason::Paused));
        assert!(resumes(&VmRunState::Running, &failed));
        assert!(!resumes(&failed, &failed), "it was so before");
        assert!(!resumes(&VmRunState::Running, &by_somebody), "somebody wants it paused");
        assert!(!resumes(&VmRunState::Running, &VmRunState::Running));
    }
}
