//! Whose job a machine has. Pure.

use super::hypervisor::Job;
use super::name;

/// Whether a backup may begin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Standing {
    /// Nothing is in its way.
    Free,
    /// A job of ours runs, and nobody looks after it any more: it is to be ended.
    Leftover,
    /// Somebody else's job runs, or one of ours that is looked after. It is waited for, and never ended.
    Busy {
        /// What it is, such as `an outgoing migration`.
        by: String,
    },
}

/// Judges the job that a machine has. `is_guarded`: the guard of this machine's backups lives. Every job of ours has one until it has ended, so the process that
/// began it need not be known.
pub fn standing(job: &Job, is_guarded: bool) -> Standing {
    match job {
        Job::None => Standing::Free,
        Job::Backup { socket: Some(socket) } if name::is_ours(socket) => match is_guarded {
            true => Standing::Busy {
                by: String::from("another backup of Tresor"),
            },
            false => Standing::Leftover,
        },
        Job::Backup { .. } => Standing::Busy {
            by: String::from("a backup by another program"),
        },
        Job::Other { name } => Standing::Busy { by: name.clone() },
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
        assert_eq!(standing(&Job::None, false), Standing::Free);
        assert_eq!(standing(&backup("/d/tresor-01"), false), Standing::Leftover);
        assert!(matches!(standing(&backup("/d/tresor-01"), true), Standing::Busy { .. }));
    }

    #[test]
    fn a_job_of_somebody_else_is_waited_for_and_never_ended() {
        let migration = Job::Other {
            name: String::from("an outgoing migration"),
        };
        for job in [backup("/tmp/virtnbdbackup.77"), Job::Backup { socket: None }, migration] {
            for is_guarded in [false, true] {
                let standing = standing(&job, is_guarded);
                assert!(matches!(&standing, Standing::Busy { by } if !by.is_empty()), "{job:?}");
            }
        }
    }
}
