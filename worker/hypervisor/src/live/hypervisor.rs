//! The port to the hypervisor.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use serde_json::Value;
use tresor_proto::v1::LabAddress;
use tresor_proto::v1::vm_copy::Activity;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::MachineId;
use tresor_worker_disk::qemu::{QemuError, Secret};

use super::domain::DomainError;
use super::host_resources::{Network, Pool};
use super::xml::Element;
pub use tresor_worker_lease::port::guest::{PauseReason, VmRunState};

#[doc(hidden)]
pub use crate::released::live_hypervisor::*;

/// A VM's current hypervisor job. A VM has at most one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Job {
    None,
    Backup {
        /// The Unix socket of its NBD export, if it has one.
        socket: Option<String>,
    },
    Other {
        /// A description for messages.
        name: String,
    },
}

/// The guest's status, as its agent reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Guest {
    pub is_frozen: bool,
    pub is_windows: bool,
}

/// Progress of streaming backing data into an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamProgress {
    /// Bytes streamed so far.
    Bytes(u64),
    /// Streaming is complete, and the hypervisor waits for [`Hypervisor::let_go`].
    All,
}

#[derive(Debug, thiserror::Error)]
pub enum HypervisorError {
    /// The VM was migrated or removed.
    #[error("VM {machine} is not on this host")]
    Gone { machine: MachineId },
    #[error("could not {doing}: {why}")]
    Refused {
        /// The operation, such as `freeze the file systems`.
        doing: &'static str,
        why: String,
    },
    #[error("could not {doing}: there was no answer within {} s", after.as_secs())]
    Silent { doing: &'static str, after: Duration },
    /// The client program, such as `virsh`, could not run.
    #[error("could not {doing}")]
    Program {
        doing: &'static str,
        #[source]
        source: QemuError,
    },
    /// The file for a request could not be written.
    #[error("could not write {}", path.display())]
    File {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("could not {doing}: the answer cannot be read")]
    Unreadable {
        doing: &'static str,
        #[source]
        source: DomainError,
    },
}

impl HypervisorError {
    pub fn kind(&self) -> Kind {
        match self {
            Self::Gone { .. } => Kind::Missing,
            Self::Refused { .. } | Self::Silent { .. } => Kind::Retry,
            Self::Program { source, .. } => source.kind(),
            Self::File { source, .. } => tresor_worker_disk::source::io_kind(source),
            Self::Unreadable { .. } => Kind::Unsupported,
        }
    }

    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Self::Gone { .. } => Some("`tresor item discover` shows where each VM is"),
            Self::Silent { .. } => Some("another job may hold the VM; `virsh domjobinfo` shows it"),
            Self::Program { source, .. } => source.hint(),
            Self::Refused { .. } | Self::File { .. } | Self::Unreadable { .. } => None,
        }
    }
}

/// Controls the VMs of a host. Every call has its own timeout, and dropping its future leaves at most that call running.
///
/// ◆ A mutating call may take effect despite an error. So callers query the state again instead of interpreting the error.
#[async_trait]
pub trait Hypervisor: fmt::Debug + Send + Sync + 'static {
    /// The QMP socket of a VM that may share its directory with others. `None` if each VM has its own directory.
    fn qmp(&self) -> Option<&Path> {
        None
    }

    /// Whether machines can be backed up while they run.
    async fn can_back_up(&self) -> Result<bool, HypervisorError>;

    /// All machines, also those that are off. ◆ The VMs of drills are left out: their disks must never become a point.
    async fn machines(&self) -> Result<Vec<MachineId>, HypervisorError>;

    /// When a VM was last defined or undefined, if that is cheap to learn.
    #[doc(hidden)]
    fn definitions_changed_at(&self) -> Option<std::time::SystemTime> {
        None
    }

    /// The live definition, or the persistent one if the VM is off.
    async fn domain(&self, machine: MachineId) -> Result<Element, HypervisorError>;

    /// The persistent definition, used to recreate the VM.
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

    /// A VM that does not exist is [`VmRunState::Off`].
    async fn state(&self, machine: MachineId) -> Result<VmRunState, HypervisorError>;

    /// Whether a VM that is off has stopped here, has migrated away, or is only defined.
    async fn last_activity(&self, _machine: MachineId) -> Result<Activity, HypervisorError> {
        Ok(Activity::Defined)
    }

    /// The job that a machine has. One that is off has none.
    async fn job(&self, machine: MachineId) -> Result<Job, HypervisorError>;

    /// Begins a backup job for all disks at one point in time. The job may exist even after an error.
    async fn begin(&self, machine: MachineId, backup: &Element) -> Result<(), HypervisorError>;

    /// Asks the job to end. It has ended when [`Self::job`] says so.
    async fn abort(&self, machine: MachineId) -> Result<(), HypervisorError>;

    async fn resume(&self, machine: MachineId) -> Result<(), HypervisorError>;

    async fn suspend(&self, machine: MachineId) -> Result<(), HypervisorError>;

    /// Queries the guest agent. Any flag that it does not report is false.
    async fn guest(&self, _machine: MachineId) -> Guest {
        Guest::default()
    }

    /// The guest's IPv4 addresses; `None` if its agent does not answer.
    async fn addresses(&self, _machine: MachineId) -> Option<Vec<LabAddress>> {
        None
    }

    /// Freezes the file systems at `mounts`, or all if that is empty, and returns their number.
    /// A freeze may take effect late even after an error, so a thaw must always follow.
    async fn freeze(&self, machine: MachineId, mounts: &[String], limit: Duration) -> Result<u32, HypervisorError>;

    /// Thaws the guest's file systems. Returns how many were frozen.
    async fn thaw(&self, machine: MachineId) -> Result<u32, HypervisorError>;

    /// Sends a QMP command to the QEMU of a machine, and returns its answer. libvirt marks the machine as tainted until its next start.
    async fn monitor(&self, machine: MachineId, command: &str, arguments: Value) -> Result<Value, HypervisorError>;

    /// Whether the VM is already tainted, so that [`Self::monitor`] would not change its status.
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

    /// Defines a VM, or redefines a stopped one.
    async fn define(&self, definition: &Element) -> Result<(), HypervisorError>;

    async fn start(&self, machine: MachineId) -> Result<(), HypervisorError>;

    /// Powers a VM off without a guest shutdown.
    async fn destroy(&self, machine: MachineId) -> Result<(), HypervisorError>;

    /// Whether a machine is paused because a file system of its host is full.
    async fn lacks_room(&self, machine: MachineId) -> Result<bool, HypervisorError>;

    /// Makes QEMU flush a running VM's images, with a brief pause of the guest. ◆ QEMU does not report whether everything was written.
    async fn flush(&self, machine: MachineId) -> Result<(), HypervisorError>;

    /// Starts streaming the backing data into an image of a running VM. The image keeps its backing file until [`Self::let_go`].
    async fn pull(&self, machine: MachineId, image: &str) -> Result<(), HypervisorError>;

    /// The progress of the streaming; `None` if no job runs.
    async fn pulled(&self, machine: MachineId, image: &str) -> Result<Option<StreamProgress>, HypervisorError>;

    /// Detaches the backing file of a fully streamed image.
    ///
    /// ◆ Call this only when the file itself holds all data. A crash loses what QEMU has in memory, and nothing would name the backing file any more.
    async fn let_go(&self, machine: MachineId, image: &str) -> Result<(), HypervisorError>;

    async fn manage(&self, _machine: MachineId, _action: VmAction<'_>) -> Result<(), HypervisorError> {
        Err(HypervisorError::Refused {
            doing: "manage the VM",
            why: String::from("site recovery needs libvirt"),
        })
    }

    /// Finds a secret by its UUID or usage. Returns its UUID, and its value unless it is private.
    async fn secret(&self, name: &str) -> Result<(String, Option<Vec<u8>>), HypervisorError> {
        Ok((name.to_owned(), None))
    }

    async fn define_secret(&self, _definition: &Element, _value: &Secret) -> Result<(), HypervisorError> {
        Err(HypervisorError::Refused {
            doing: "define a secret",
            why: String::from("only libvirt has secrets"),
        })
    }

    async fn undefine_secret(&self, _uuid: MachineId) {}

    /// The VMs that the hypervisor starts at boot.
    async fn autostarts(&self) -> Result<Vec<MachineId>, HypervisorError> {
        Ok(Vec::new())
    }

    /// The running VMs that have no stored definition.
    #[doc(hidden)]
    async fn transients(&self) -> Result<Vec<MachineId>, HypervisorError> {
        Ok(Vec::new())
    }

    /// The hypervisor's networks, and the host's interfaces. Empty if they are unknown.
    #[doc(hidden)]
    async fn networks(&self) -> Vec<Network> {
        Vec::new()
    }

    #[doc(hidden)]
    async fn pools(&self) -> Result<Vec<Pool>, HypervisorError> {
        Ok(Vec::new())
    }

    /// Creates a raw volume, unless the pool has one of that name.
    #[doc(hidden)]
    async fn create_volume(&self, pool: &str, _name: &str, _size: u64) -> Result<(), HypervisorError> {
        Err(HypervisorError::Refused {
            doing: "create a volume",
            why: format!("it has no storage pool {pool}"),
        })
    }

    #[doc(hidden)]
    async fn delete_volume(&self, _pool: &str, _name: &str) -> Result<(), HypervisorError> {
        Ok(())
    }

    /// Starts a transient VM paused, and ends it at once. It also ends if the future is dropped.
    #[doc(hidden)]
    async fn rehearse(&self, _machine: MachineId, _definition: &Element) -> Result<(), HypervisorError> {
        Ok(())
    }

    /// The definitions of a VM's snapshots, parents first, and whether each is the current one.
    #[doc(hidden)]
    async fn snapshot_definitions(&self, _machine: MachineId) -> Result<Vec<(Element, bool)>, HypervisorError> {
        Ok(Vec::new())
    }

    /// Lists a snapshot again that the VM's images still have.
    #[doc(hidden)]
    async fn redefine_snapshot(
        &self,
        _machine: MachineId,
        _snapshot: &Element,
        _is_current: bool,
    ) -> Result<(), HypervisorError> {
        Ok(())
    }

    /// Why this host cannot run a VM: its machine type, processor, firmware, TPM or networks.
    async fn incompatibilities(&self, _domain: &Element) -> Vec<String> {
        Vec::new()
    }
}

/// What site recovery does to a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VmAction<'a> {
    StartPaused,
    /// Asks the guest to shut down, and does not wait.
    Shutdown,
    /// Keeps disks and firmware variables. A running VM goes on until it stops.
    Undefine,
    /// Disconnects the card with this MAC address.
    LinkDown(&'a str),
    Autostart(bool),
}
