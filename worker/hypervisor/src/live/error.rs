//! Errors of VM backups and restores.

use std::io;
use std::path::PathBuf;

use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::ids::PointId;
use tresor_worker_disk::sink::SinkError;
use tresor_worker_disk::source::SourceError;
use tresor_worker_lease::job_error::JobError;
use tresor_worker_pipeline::error::WorkerError;

use super::domain::DomainError;
use super::hypervisor::HypervisorError;
use super::scratch_space::{EarlyEndReason, ScratchSpaceError};

#[derive(Debug, thiserror::Error)]
pub enum LiveError {
    #[error("this worker does not use libvirt")]
    Off,
    #[error(transparent)]
    Hypervisor(#[from] HypervisorError),
    #[error(transparent)]
    Domain(#[from] DomainError),
    /// libvirt or QEMU is too old.
    #[error("libvirt on this host cannot back up VMs while they run")]
    Unable,
    #[error("the VM is busy with {0}")]
    Busy(String),
    #[error(transparent)]
    Room(#[from] ScratchSpaceError),
    #[error("could not look at {}, where scratch files go", folder.display())]
    Scratch { folder: PathBuf, source: io::Error },
    #[error("the path of {} is too long for a socket in it", .0.display())]
    LongPath(PathBuf),
    /// The guard did not start, refused its orders, or exited.
    #[error("{0}")]
    Guard(String),
    /// An error of a provider or an offer, or a refusal to disturb the manager of a VM or host.
    #[error("{message}")]
    Provider { kind: Kind, message: String, hint: String },
    /// The hook failed, and the item requires it.
    #[error("the hook failed: {0}")]
    Hook(String),
    #[error("the backup did not begin: {0}")]
    NotBegun(String),
    #[error("disk {disk} has an I/O thread, and a backup of such a disk can crash QEMU {version}")]
    IoThread { disk: String, version: String },
    #[error("could not read disk {disk} of the VM")]
    Export { disk: String, source: SourceError },
    #[error("the backup ended early: {0}")]
    Ended(EarlyEndReason),
    /// Only QEMU can show a disk as the guest sees it.
    #[error("disk {disk} can be read only while the VM runs: {why}")]
    OnlyRunning { disk: String, why: String },
    #[error("disk {disk} was encrypted, and cannot be restored with encryption: {why}")]
    Unencryptable { disk: String, why: &'static str },
    #[error("could not use a secret of the VM")]
    Secret(#[source] std::io::Error),
    /// A stopped VM was started during its backup, so the data read are inconsistent.
    #[error("the VM was started while its disks were read")]
    Started,
    #[error("VM {0} has no disk that can be backed up")]
    NoDisks(String),
    #[error(transparent)]
    AllExcluded(#[from] tresor_vocabulary::exclusion::AllExcluded),
    #[error(
        "disk {restored} of the point would replace the VM's excluded disk {excluded}; restore to another place or as a new VM"
    )]
    ReplacesExcluded { restored: String, excluded: String },
    /// The disk has `error_policy='ignore'`, so its guest would never learn of a dropped write.
    #[error("the guest would lose writes to disk {0} if the scratch space of the backup were full")]
    Lossy(String),
    /// The point has only disks.
    #[error("point {0} does not have a VM's definition")]
    NoDefinition(PointId),
    /// An existing VM has the name or UUID of the new one.
    #[error("this host already has VM {0}")]
    Taken(String),
    #[error("VM {0} has saved memory, which would corrupt the restored disks at its next start")]
    Saved(String),
    /// A file of a restored VM cannot be written.
    #[error(transparent)]
    File(#[from] SinkError),
    #[error("the disks are restored, but libvirt did not define the VM: {why}")]
    Undefined {
        /// The file with the rejected definition.
        file: PathBuf,
        why: String,
    },
    /// Instant recovery: the VM does not start.
    #[error("VM {name} does not start: {why}")]
    Unstarted { name: String, why: String },
    #[error("a VM that starts at once has qcow2 disks")]
    NotQcow2,
    #[error("{} exists already, and a VM that starts at once gets new disks", .0.display())]
    HasDisks(PathBuf),
    /// Instant recovery: the VM stays paused on an I/O error.
    #[error("VM {0} is paused because it cannot read or write a disk")]
    Halted(String),
    /// Instant recovery: the VM was undefined, but its disks remain.
    #[error("VM {0} was removed, but its disks still need the recovery point")]
    Removed(String),
    /// Instant recovery: the VM was killed and restarted before QEMU had flushed its images.
    #[error(
        "VM {0} reads zeros where its disks should have data: it was killed before QEMU had written them, and started again at once"
    )]
    Torn(String),
    /// Instant recovery: all data were streamed, but QEMU does not flush the images.
    #[error("QEMU does not write all that it has in memory of the disks of VM {0}")]
    Unwritten(String),
    #[error("VM {name} is restored, but it did not start: {why}")]
    NotStarted { name: String, why: String },
    #[error("this host's copy of the VM may be outdated: {why}")]
    NotSource { why: String, hint: String },
    #[error("VM {name} is restored, and may still be starting: {why}")]
    StillStarting { name: String, why: String },
    #[error("the worker may not connect to QEMU's socket {}, which belongs to group {group}", socket.display())]
    SocketDenied { socket: PathBuf, group: u32 },
}

impl From<LiveError> for WorkerError {
    fn from(error: LiveError) -> Self {
        Self::of_component(error.kind(), error)
    }
}

tresor_worker_pipeline::error::from_through!(JobError, WorkerError: LiveError);

impl LiveError {
    pub fn kind(&self) -> Kind {
        match self {
            Self::Hypervisor(error) => error.kind(),
            Self::Off
            | Self::Unable
            | Self::Domain(_)
            | Self::LongPath(_)
            | Self::OnlyRunning { .. }
            | Self::Unencryptable { .. }
            | Self::IoThread { .. }
            | Self::Saved(_)
            | Self::NoDisks(_) | Self::AllExcluded(_) | Self::ReplacesExcluded { .. }
            | Self::Lossy(_)
            | Self::NoDefinition(_)
            | Self::Taken(_)
            | Self::NotQcow2
            | Self::HasDisks(_)
            // Only a restart gives the worker another group.
            | Self::SocketDenied { .. }
            // A retry would fail on the disks that are already restored.
            | Self::Undefined { .. }
            | Self::StillStarting { .. }
            | Self::NotStarted { .. } => Kind::Invalid,
            Self::File(error) => error.kind(),
            Self::Provider { kind, .. } => *kind,
            // The next attempt runs where the VM is.
            Self::NotSource { .. } => Kind::Missing,
            Self::Room(_) => Kind::Full,
            Self::Scratch { source, .. } | Self::Secret(source) => tresor_worker_disk::source::io_kind(source),
            // The machine was started a moment ago.
            Self::Export {
                source: SourceError::InUse { .. },
                ..
            } => Kind::Retry,
            Self::Export { source, .. } => source.kind(),
            Self::Busy(_)
            | Self::Guard(_)
            | Self::Hook(_)
            | Self::NotBegun(_)
            | Self::Ended(_)
            | Self::Started
            | Self::Unstarted { .. }
            | Self::Halted(_)
            | Self::Removed(_)
            | Self::Torn(_)
            | Self::Unwritten(_) => Kind::Retry,
        }
    }

    pub fn hint(&self) -> Option<String> {
        let hint = match self {
            Self::Undefined { file, .. } => {
                return Some(format!("correct {0}, then run `virsh define {0}`", file.display()));
            }
            Self::Saved(name) => {
                return Some(format!(
                    "drop the memory with `virsh managedsave-remove {name}`, or start the VM and shut it down"
                ));
            }
            Self::Provider { hint, .. } | Self::NotSource { hint, .. } => {
                Some(hint.as_str()).filter(|hint| !hint.is_empty())
            }
            Self::Off => Some("set `uri` in [machines] of this worker's configuration"),
            Self::Hypervisor(error) => error.hint(),
            Self::File(error) => error.hint(),
            Self::NoDefinition(_) => Some("restore its disks without --machine"),
            Self::Taken(_) => Some(
                "choose another name without --same-identity; or replace that VM while it is off: its name, --same-identity and --overwrite",
            ),
            Self::Unstarted { .. } => Some(
                "correct its definition with `virsh edit`; where AppArmor refuses the socket, docs/guides/serve.md has the rule for it",
            ),
            Self::Halted(_) => Some(
                "look whether its directory is full, and at the vault with `tresor vault verify`; then run `virsh resume`",
            ),
            Self::Removed(_) => {
                Some("delete its disks, too, or define it again with the file `domain.xml` beside them")
            }
            Self::Torn(_) => Some(
                "if its directory is full, make room there; else restore it again, and delete this one with its disks: it may have written where it missed data",
            ),
            Self::Unwritten(_) => Some("look whether its directory is full"),
            Self::NotStarted { .. } => Some("correct its definition with `virsh edit`, then run `virsh start`"),
            Self::StillStarting { .. } => Some("start no second copy before `virsh domstate` shows the result"),
            Self::SocketDenied { .. } => {
                Some("run `tresor setup hypervisor` on that host, or give the worker that group")
            }
            Self::Unable => Some("update libvirt and QEMU, or stop the VM during its backups"),
            Self::Busy(_) => Some("`virsh domjobinfo` shows the job; the next try begins when it has ended"),
            Self::Room(_) => Some("free space there, or set `scratch` in [machines] to another directory"),
            Self::Scratch { .. } => Some("let the worker's user enter the directory"),
            Self::Lossy(_) => Some("remove `error_policy='ignore'` from the VM's definition, and start it anew"),
            Self::LongPath(_) => Some("choose a directory with a shorter path"),
            Self::NotQcow2 => Some("leave --format out; `qemu-img convert` makes other disks of them later"),
            Self::HasDisks(_) => Some("choose another name or directory, or delete the old VM with its disks"),
            Self::Unencryptable { .. } => {
                Some("restore with --machine to new qcow2 or raw files, or write plain text with --decrypt")
            }
            Self::OnlyRunning { .. } => Some(
                "start the VM; `virsh start --paused` is enough, unless a manager such as Nova owns it. A stopped VM on Ceph needs a provider with a [libvirt] table (docs/guides/ceph.md)",
            ),
            Self::IoThread { .. } => Some(
                "use QEMU 10.0 or later, or no I/O threads; QEMU 8 and 9 must pass a trial (docs/guides/machines.md), whose result is in the job log",
            ),
            Self::Export {
                source: SourceError::InUse { .. },
                ..
            } => None,
            Self::Export { source, .. } => source.hint(),
            Self::Ended(EarlyEndReason::ScratchShort { .. }) => {
                Some("give scratch files a larger file system of their own")
            }
            _ => None,
        };
        hint.map(String::from)
    }
}
