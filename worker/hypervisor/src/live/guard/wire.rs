//! The messages between a worker and its guard.
//!
//! The worker sends its orders first, and the guard accepts or refuses them. Then the worker sends requests, and the guard sends notifications.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::MachineId;

use super::lock::Place;
use super::steps::{Event, Order};
pub use crate::detached::lines::{read, write};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HookOrder {
    pub name: String,
    /// Timeout of each run.
    pub limit: Duration,
}

/// The first message to a guard, with its whole configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Orders {
    pub machine: MachineId,
    pub order: Order,
    /// The mount points to freeze; none: all.
    pub mounts: Vec<String>,
    pub(crate) hook: Option<HookOrder>,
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

impl Orders {
    pub(super) fn place(&self) -> Place {
        Place::of(Path::new(&self.socket), self.qmp.as_deref())
    }
}

/// A request from the worker to the guard.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    Hold,
    Begin,
    Release,
    /// The worker has closed its connections to the job, as told.
    HungUp,
    /// The worker is done and has closed its connections.
    End,
}

impl From<Ask> for Event {
    fn from(ask: Ask) -> Self {
        match ask {
            Ask::Hold => Self::Hold,
            Ask::Begin => Self::Begin,
            Ask::Release => Self::Release,
            Ask::HungUp => Self::HungUp,
            Ask::End => Self::End,
        }
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::live::consistency::{Held, How};
    use crate::live::guard::steps::{Hold, Told};
    use crate::live::hypervisor::{Pause, State};
    use crate::live::room::{Bounds, End};

    #[tokio::test]
    async fn whatever_is_said_arrives_as_it_was() {
        let orders = Orders {
            machine: MachineId([7; 16]),
            order: Order {
                hold: Hold::Freeze,
                hook_may_fail: Some(true),
                at_begin: State::Paused(Pause::Other(String::from("user\nwanted it"))),
                bounds: Bounds {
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
            Told::Held(Err(String::from("no"))),
            Told::Released(Held {
                how: How::Frozen {
                    freeze: Ok(2),
                    thaw: Err(String::from("late")),
                },
                is_early: true,
                hooks: Some(Ok(())),
            }),
            Told::HangUp(End::ScratchShort { free: 5 }),
            Told::Ended {
                why: None,
                resumed: Some(true),
            },
        ];
        let mut line = Vec::new();
        write(&mut line, &orders).await.unwrap();
        write(&mut line, &Ask::HungUp).await.unwrap();
        for told in &told {
            write(&mut line, told).await.unwrap();
        }
        let mut from = line.as_slice();
        assert_eq!(read::<Orders>(&mut from).await.unwrap().as_ref(), Some(&orders));
        assert_eq!(read::<Ask>(&mut from).await.unwrap(), Some(Ask::HungUp));
        for told in &told {
            assert_eq!(read::<Told>(&mut from).await.unwrap().as_ref(), Some(told));
        }
        assert_eq!(read::<Told>(&mut from).await.unwrap(), None);
    }
}
