//! The messages between a worker and its guard.
//!
//! The worker sends its orders first, and the guard accepts or refuses them. Then the worker sends requests, and the guard sends notifications.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::MachineId;

use super::lock::GuardLockTarget;
use super::steps::{Event, GuardParameters};
pub use tresor_worker_lease::detached::lines::{read, write};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GuardHook {
    pub name: String,
    /// Timeout of each run.
    pub limit: Duration,
}

/// The first message to a guard, with its whole configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuardConfig {
    pub machine: MachineId,
    pub order: GuardParameters,
    /// The mount points to freeze; none: all.
    pub mounts: Vec<String>,
    pub(crate) hook: Option<GuardHook>,
    /// Freeze timeout. `None` chooses it by the guest's operating system.
    pub(crate) freeze_max: Option<Duration>,
    /// The backup XML that starts the job.
    pub backup: String,
    /// The NBD socket in that XML, which identifies the job.
    pub socket: String,
    /// The directory for scratch files.
    pub(crate) scratch: PathBuf,
    /// The QMP socket of a QEMU without libvirt.
    pub qmp: Option<PathBuf>,
}

impl GuardConfig {
    pub(super) fn place(&self) -> GuardLockTarget {
        GuardLockTarget::of(Path::new(&self.socket), self.qmp.as_deref())
    }
}

/// A request from the worker to the guard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum GuardRequest {
    Hold,
    Begin,
    Release,
    /// The worker has closed its connections to the job, as told.
    HungUp,
    /// The worker is done and has closed its connections.
    End,
}

impl From<GuardRequest> for Event {
    fn from(ask: GuardRequest) -> Self {
        match ask {
            GuardRequest::Hold => Self::Hold,
            GuardRequest::Begin => Self::Begin,
            GuardRequest::Release => Self::Release,
            GuardRequest::HungUp => Self::HungUp,
            GuardRequest::End => Self::End,
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::live::consistency::{QuiesceMethod, QuiesceOutcome};
    use crate::live::guard::steps::{GuardMessage, QuiescePolicy};
    use crate::live::hypervisor::{PauseReason, VmRunState};
    use crate::live::scratch_space::{BackupJobLimits, EarlyEndReason};

    #[tokio::test]
    async fn whatever_is_said_arrives_as_it_was() {
        let orders = GuardConfig {
            machine: MachineId([7; 16]),
            order: GuardParameters {
                hold: QuiescePolicy::Freeze,
                hook_may_fail: Some(true),
                at_begin: VmRunState::Paused(PauseReason::Other(String::from("user\nwanted it"))),
                bounds: BackupJobLimits {
                    free_min: u64::MAX,
                    job_max: Duration::from_millis(1500),
                },
            },
            mounts: vec![String::from("/srv")],
            hook: None,
            backup: String::from("<domainbackup>\n</domainbackup>"),
            freeze_max: None,
            socket: String::from("/d/tresor-01"),
            scratch: PathBuf::from("/d"),
            qmp: Some(PathBuf::from("/d/qmp")),
        };
        let told = [
            GuardMessage::Held(Err(String::from("no"))),
            GuardMessage::Released(QuiesceOutcome {
                how: QuiesceMethod::Frozen {
                    freeze: Ok(2),
                    thaw: Err(String::from("late")),
                },
                is_early: true,
                hooks: Some(Ok(())),
            }),
            GuardMessage::HangUp(EarlyEndReason::ScratchShort { free: 5 }),
            GuardMessage::Ended {
                why: None,
                resumed: Some(true),
            },
        ];
        let mut line = Vec::new();
        write(&mut line, &orders).await.unwrap();
        write(&mut line, &GuardRequest::HungUp).await.unwrap();
        for told in &told {
            write(&mut line, told).await.unwrap();
        }
        let mut from = line.as_slice();
        assert_eq!(read::<GuardConfig>(&mut from).await.unwrap().as_ref(), Some(&orders));
        assert_eq!(
            read::<GuardRequest>(&mut from).await.unwrap(),
            Some(GuardRequest::HungUp)
        );
        for told in &told {
            assert_eq!(read::<GuardMessage>(&mut from).await.unwrap().as_ref(), Some(told));
        }
        assert_eq!(read::<GuardMessage>(&mut from).await.unwrap(), None);
    }
}
