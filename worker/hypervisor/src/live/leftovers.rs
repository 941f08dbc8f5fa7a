//! Classifies a VM's job as orphaned, busy or absent. Pure.

use super::hypervisor::Job;
use super::name;

#[doc(hidden)]
pub use crate::released::live_leftovers::*;

/// Whether a backup may begin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobSlotState {
    Free,
    /// A job of ours has lost its guard and must be ended.
    Leftover,
    /// A foreign job, or one of ours with a guard. A backup waits for it and never ends it.
    Busy {
        /// A description such as `an outgoing migration`.
        by: String,
    },
}

/// Classifies a VM's job. `is_guarded` says whether the VM's guard is alive. Each of our jobs has a guard until it ends, so its worker is irrelevant.
pub fn standing(job: &Job, is_guarded: bool) -> JobSlotState {
    match job {
        Job::None => JobSlotState::Free,
        Job::Backup { socket: Some(socket) } if name::is_ours(socket) => match is_guarded {
            true => JobSlotState::Busy {
                by: String::from("another backup of Tresor"),
            },
            false => JobSlotState::Leftover,
        },
        Job::Backup { .. } => JobSlotState::Busy {
            by: String::from("a backup by another program"),
        },
        Job::Other { name } => JobSlotState::Busy { by: name.clone() },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(socket: &str) -> Job {
        Job::Backup {
            socket: Some(socket.to_owned()),
        }
    }

    #[test]
    fn a_job_of_ours_without_a_guard_is_a_leftover() {
        assert_eq!(standing(&Job::None, false), JobSlotState::Free);
        assert_eq!(standing(&backup("/d/tresor-01"), false), JobSlotState::Leftover);
        assert!(matches!(
            standing(&backup("/d/tresor-01"), true),
            JobSlotState::Busy { .. }
        ));
    }

    #[test]
    fn a_job_of_somebody_else_is_waited_for_and_never_ended() {
        let migration = Job::Other {
            name: String::from("an outgoing migration"),
        };
        for job in [backup("/tmp/virtnbdbackup.77"), Job::Backup { socket: None }, migration] {
            for is_guarded in [false, true] {
                let standing = standing(&job, is_guarded);
                assert!(
                    matches!(&standing, JobSlotState::Busy { by } if !by.is_empty()),
                    "{job:?}"
                );
            }
        }
    }
}
