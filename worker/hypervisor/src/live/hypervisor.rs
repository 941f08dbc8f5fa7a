//! What is asked of whoever runs the machines.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use serde_json::Value;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::MachineId;

use super::domain::DomainError;
use super::xml::Element;
pub use crate::port::guest::{Pause, State};
use crate::qemu::QemuError;

/// The one job that a machine can have.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Job {
    /// None.
    None,
    /// A backup.
    Backup {
        /// The Unix socket of its export; none: it has no such socket.
        socket: Option<String>,
    },
    /// Another one.
    Other {
        /// What it is, for people.
        name: String,
    },
}

/// What a guest agent says of its guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Guest {
    /// Its file systems are frozen now.
    pub is_frozen: bool,
    /// It runs Windows.
    pub is_windows: bool,
}

/// How much of what is below an image was moved into it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pulled {
    /// So many bytes, and more will follow.
    Bytes(u64),
    /// All, and the hypervisor waits for [`Hypervisor::let_go`].
    All,
}

/// Why the hypervisor did not do what was asked.
#[derive(Debug, thiserror::Error)]
pub enum HypervisorError {
    /// There is no such machine here: it was moved or removed.
    #[error("machine {machine} is not on this host")]
    Gone {
        /// Which.
        machine: MachineId,
    },
    /// It refused.
    #[error("could not {doing}: {why}")]
    Refused {
        /// What was asked, such as `freeze the file systems`.
        doing: &'static str,
        /// What it said.
        why: String,
    },
    /// It did not answer.
    #[error("could not {doing}: there was no answer within {} s", after.as_secs())]
    Silent {
        /// What was asked.
        doing: &'static str,
        /// How long was waited.
        after: Duration,
    },
    /// The program that asks it could not do so.
    #[error("could not {doing}")]
    Program {
        /// What was to be asked.
        doing: &'static str,
        /// What went wrong.
        #[source]
        source: QemuError,
    },
    /// A file for an order could not be written.
    #[error("could not write {}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What the system said.
        #[source]
        source: std::io::Error,
    },
    /// Its answer makes no sense.
    #[error("could not {doing}: the answer cannot be read")]
    Unreadable {
        /// What was asked.
        doing: &'static str,
        /// What is wrong with the answer.
        #[source]
        source: DomainError,
    },
}

impl HypervisorError {
    /// What helps.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Gone { .. } => Kind::Missing,
            Self::Refused { .. } | Self::Silent { .. } => Kind::Retry,
            Self::Program { source, .. } => source.kind(),
            Self::File { source, .. } => crate::source::io_kind(source),
            Self::Unreadable { .. } => Kind::Unsupported,
        }
    }

    /// What a person can do.
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Self::Gone { .. } => Some("`tresor item discover` shows where each machine is"),
            Self::Silent { .. } => Some("another job may hold the machine; `virsh domjobinfo` shows it"),
            Self::Program { source, .. } => source.hint(),
            Self::Refused { .. } | Self::File { .. } | Self::Unreadable { .. } => None,
        }
    }
}

/// Who runs the machines of a host. Every call ends within a limit of its own, and dropping its future leaves at most the call itself running.
///
/// ◆ After an error of a call that changes something, it may have been done all the same: callers look again instead of reading the error.
#[async_trait]
pub trait Hypervisor: fmt::Debug + Send + Sync + 'static {
    /// The socket at which a machine takes orders that may share its folder with others. None: each machine has a folder of its own.
    fn qmp(&self) -> Option<&Path> {
        None
    }

    /// Whether machines can be backed up while they run.
    async fn can_back_up(&self) -> Result<bool, HypervisorError>;

    /// All machines, also those that are off.
    async fn machines(&self) -> Result<Vec<MachineId>, HypervisorError>;

    /// What a machine is now; of one that is off, what it will be.
    async fn domain(&self, machine: MachineId) -> Result<Element, HypervisorError>;

    /// What a machine will be at its next start, to define it anew.
    async fn definition(&self, machine: MachineId) -> Result<Element, HypervisorError>;

    /// The sizes of a machine's disks as the guest sees them, by target. Disks whose sizes are not known are left out.
    async fn sizes(&self, machine: MachineId) -> Result<BTreeMap<String, u64>, HypervisorError>;

    /// The file or device of a volume in a storage pool.
    async fn volume(&self, pool: &str, volume: &str) -> Result<PathBuf, HypervisorError> {
        Err(HypervisorError::Refused {
            doing: "find a volume",
            why: format!("it has no storage pool {pool} with volume {volume}"),
        })
    }

    /// What a machine does.
    ///
    /// # Errors
    /// When it cannot be asked. A machine that is not there is [`State::Off`].
    async fn state(&self, machine: MachineId) -> Result<State, HypervisorError>;

    /// The job that a machine has. One that is off has none.
    async fn job(&self, machine: MachineId) -> Result<Job, HypervisorError>;

    /// Begins a backup job of all disks at one moment.
    ///
    /// # Errors
    /// When it has not begun, as far as is known.
    async fn begin(&self, machine: MachineId, backup: &Element) -> Result<(), HypervisorError>;

    /// Asks the job to end. It has ended when [`Self::job`] says so.
    async fn abort(&self, machine: MachineId) -> Result<(), HypervisorError>;

    /// Has a paused machine go on.
    async fn resume(&self, machine: MachineId) -> Result<(), HypervisorError>;

    /// Has a machine stand still.
    async fn suspend(&self, machine: MachineId) -> Result<(), HypervisorError>;

    /// Asks the guest agent about its guest. Whatever the agent does not say is false.
    async fn guest(&self, _machine: MachineId) -> Guest {
        Guest::default()
    }

    /// Makes the guest's file systems quiet: all, or those at these mount points. Answers how many there are.
    ///
    /// # Errors
    /// When they are not, as far as is known: a late freeze can still come. So a thaw always follows.
    async fn freeze(&self, machine: MachineId, mounts: &[String], limit: Duration) -> Result<u32, HypervisorError>;

    /// Lets the guest's file systems go on. Answers how many were quiet until then.
    async fn thaw(&self, machine: MachineId) -> Result<u32, HypervisorError>;

    /// Sends a QMP command to the QEMU of a machine, and returns its answer. libvirt marks the machine as tainted until its next start.
    async fn monitor(&self, machine: MachineId, command: &str, arguments: Value) -> Result<Value, HypervisorError>;

    /// Whether [`Self::monitor`] would change nothing in how the hypervisor regards the machine.
    async fn is_tainted(&self, _machine: MachineId) -> Result<bool, HypervisorError> {
        Ok(true)
    }

    /// Names of all checkpoints that the hypervisor lists for a machine.
    async fn checkpoints(&self, _machine: MachineId) -> Result<Vec<String>, HypervisorError> {
        Ok(Vec::new())
    }

    /// Removes a checkpoint from that list. Its bitmaps stay.
    async fn forget(&self, _machine: MachineId, _checkpoint: &str) -> Result<(), HypervisorError> {
        Ok(())
    }

    /// Removes a persistent bitmap from all images of a running machine's disk, also from read-only backing images.
    async fn remove_bitmap(&self, _machine: MachineId, target: &str, _bitmap: &str) -> Result<(), HypervisorError> {
        Err(HypervisorError::Refused {
            doing: "remove a bitmap",
            why: format!("only libvirt writes to the backing images of {target}"),
        })
    }

    /// Machines that are off, and resume from saved memory at their next start.
    async fn saved(&self) -> Result<Vec<MachineId>, HypervisorError> {
        Ok(Vec::new())
    }

    /// The definition with which such a machine resumes.
    async fn saved_domain(&self, machine: MachineId) -> Result<Element, HypervisorError> {
        self.domain(machine).await
    }

    /// Names of the snapshots that the hypervisor lists for a machine.
    async fn snapshots(&self, _machine: MachineId) -> Result<Vec<String>, HypervisorError> {
        Ok(Vec::new())
    }

    /// Enters a machine, or gives one that is off another definition.
    async fn define(&self, definition: &Element) -> Result<(), HypervisorError>;

    /// Starts a machine that is off.
    async fn start(&self, machine: MachineId) -> Result<(), HypervisorError>;

    /// Takes a machine's power.
    async fn destroy(&self, machine: MachineId) -> Result<(), HypervisorError>;

    /// Whether a machine is paused because a file system of its host is full.
    async fn lacks_room(&self, machine: MachineId) -> Result<bool, HypervisorError>;

    /// Has QEMU write what it has in memory of a running machine's images. The guest stands still for a moment. ◆ Nobody says whether all of it was written.
    async fn flush(&self, machine: MachineId) -> Result<(), HypervisorError>;

    /// Begins to move what is below an image into that image, while its machine is on. The image stands on it until [`Self::let_go`].
    async fn pull(&self, machine: MachineId, image: &str) -> Result<(), HypervisorError>;

    /// How far that is. None: nothing is moved there now.
    async fn pulled(&self, machine: MachineId, image: &str) -> Result<Option<Pulled>, HypervisorError>;

    /// Has an image stand on nothing any more, when all data were moved into it.
    ///
    /// ◆ Only when the file has them by itself: what QEMU has in memory is lost with it, and nothing would tell then what the image stood on.
    async fn let_go(&self, machine: MachineId, image: &str) -> Result<(), HypervisorError>;
}
