//! When a backup is not begun, or ended early, so that the guest never suffers from it. Pure.
//!
//! While libvirt's job runs, QEMU copies what the guest overwrites into scratch files before the write goes on. If a scratch file cannot grow, the guest's write
//! fails, and the machine is paused. So the job ends before that can happen: a failed backup is tried again, and a paused machine is an outage.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::hypervisor::{Pause, State};

/// While a job runs, this part of what was required before has to stay free.
const KEPT_PART: u64 = 4;
/// Bytes that stay free at least: a guest writes some hundred megabytes a second, and until the job has ended some seconds pass.
const KEPT_MIN: u64 = 1 << 30;
/// How long the scratch space may take to say how much is free. The guest's writes wait for the same storage.
const SILENT_MAX: Duration = Duration::from_secs(10);

/// Too little room for scratch files.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{} has {free} bytes free, but the backup needs {need} for what the machine writes meanwhile",
    folder.display()
)]
pub struct TooLittleRoom {
    /// Where scratch files go.
    pub folder: PathBuf,
    /// What is free there.
    pub free: u64,
    /// What has to be.
    pub need: u64,
}

/// What a running job is held to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    /// Bytes that stay free beside the scratch files.
    pub free_min: u64,
    /// How long the job may run.
    pub job_max: Duration,
}

/// Checks the room before a job; answers what holds while it runs. Scratch files grow with what the guest overwrites, at most to the size of the disks. So of small disks
/// no more is asked than what they can need. With no percent at all nothing is asked, and nothing stays free.
pub fn check_before(
    folder: &Path,
    free: u64,
    disks: &[u64],
    percent: u64,
    job_max: Duration,
) -> Result<Bounds, TooLittleRoom> {
    let all = disks.iter().fold(0_u64, |sum, size| sum.saturating_add(*size));
    let kept_min = if percent == 0 { 0 } else { all.min(KEPT_MIN) };
    let need = (all / 100 * percent.min(100)).max(2 * kept_min);
    if free < need {
        return Err(TooLittleRoom {
            folder: folder.to_owned(),
            free,
            need,
        });
    }
    Ok(Bounds {
        free_min: (need / KEPT_PART).max(kept_min),
        job_max,
    })
}

/// What is seen of a running job, every second.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Look {
    /// Bytes free beside the scratch files, as said last.
    pub free: u64,
    /// How long ago that was said.
    pub silent: Duration,
    /// How long the job runs.
    pub running: Duration,
    /// The machine's state.
    pub state: State,
}

/// Why a job is ended before it is read to its end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum End {
    /// The scratch files have nearly used up their room.
    ScratchShort {
        /// Bytes that are left.
        free: u64,
    },
    /// The storage of the scratch files does not answer.
    ScratchSilent,
    /// The machine has paused because a write failed.
    Paused,
    /// It runs for longer than it may.
    TooLong,
    /// The machine has ended, and its job with it.
    Off,
    /// Somebody has ended the job, perhaps to move the machine.
    Aborted,
}

impl End {
    /// The words of all of them.
    pub const WORDS: [&str; 6] = [
        "scratch_short",
        "scratch_silent",
        "paused",
        "too_long",
        "off",
        "aborted",
    ];

    /// Whether the job was gone before anybody here knew. ◆ QEMU goes on showing a disk for a moment after its job has ended, and then as the disk is now. In all other
    /// cases the connections are closed before the job ends, so whatever was read is of its moment.
    pub fn is_sudden(&self) -> bool {
        matches!(self, Self::Off | Self::Aborted)
    }

    /// Its word in metrics.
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

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ScratchShort { free } => write!(f, "the scratch space is nearly full: {free} bytes are free"),
            Self::ScratchSilent => f.write_str("the storage of the scratch files does not answer"),
            Self::Paused => f.write_str("the machine has paused because of an I/O error"),
            Self::TooLong => f.write_str("the backup took too long"),
            Self::Off => f.write_str("the machine has stopped"),
            Self::Aborted => f.write_str("somebody has ended the backup job of the machine"),
        }
    }
}

/// Whether a running job has to end now. What hurts the guest most comes first.
pub fn watch(look: &Look, bounds: &Bounds) -> Option<End> {
    match &look.state {
        State::Paused(Pause::IoError) => return Some(End::Paused),
        State::Off => return Some(End::Off),
        State::Running | State::Paused(Pause::Other(_)) | State::Other(_) => {}
    }
    if look.silent > SILENT_MAX {
        return Some(End::ScratchSilent);
    }
    if look.free < bounds.free_min {
        return Some(End::ScratchShort { free: look.free });
    }
    (look.running > bounds.job_max).then_some(End::TooLong)
}

/// Whether a machine is to be resumed after its job has ended.
///
/// ◆ Only after: while the scratch file is in use, the same write fails again at once. And only a machine that paused by itself since the job began: whoever paused
/// one for another reason has that reason still.
pub fn resumes(at_begin: &State, now: &State) -> bool {
    *now == State::Paused(Pause::IoError) && !matches!(at_begin, State::Paused(_))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
    use super::*;

    const GIB: u64 = 1 << 30;
    const HOUR: Duration = Duration::from_secs(3600);

    fn look() -> Look {
        Look {
            free: 50 * GIB,
            silent: Duration::from_secs(1),
            running: Duration::from_secs(60),
            state: State::Running,
        }
    }

    fn bounds() -> Bounds {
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
        let short = Look { free: GIB, ..look() };
        assert_eq!(watch(&short, &bounds()), Some(End::ScratchShort { free: GIB }));
    }

    #[test]
    fn a_scratch_space_that_does_not_answer_ends_the_job() {
        let silent = Look {
            silent: Duration::from_secs(11),
            ..look()
        };
        assert_eq!(watch(&silent, &bounds()), Some(End::ScratchSilent));
    }

    #[test]
    fn what_was_read_counts_unless_the_job_was_gone_before_anybody_knew() {
        let known = [
            End::ScratchShort { free: 0 },
            End::ScratchSilent,
            End::Paused,
            End::TooLong,
        ];
        assert!(!known.iter().any(End::is_sudden));
        assert!(End::Aborted.is_sudden() && End::Off.is_sudden());
    }

    #[test]
    fn a_job_that_runs_too_long_ends() {
        let long = Look {
            running: 2 * HOUR,
            ..look()
        };
        assert_eq!(watch(&long, &bounds()), Some(End::TooLong));
    }

    #[test]
    fn a_machine_that_paused_with_an_io_error_since_we_began_is_resumed_after_the_abort() {
        let failed = State::Paused(Pause::IoError);
        let by_somebody = State::Paused(Pause::Other(String::from("user")));
        let look = Look {
            state: failed.clone(),
            ..look()
        };
        assert_eq!(watch(&look, &bounds()), Some(End::Paused));
        assert!(resumes(&State::Running, &failed));
        assert!(!resumes(&failed, &failed), "it was so before");
        assert!(!resumes(&State::Running, &by_somebody), "somebody wants it paused");
        assert!(!resumes(&State::Running, &State::Running));
    }
}
