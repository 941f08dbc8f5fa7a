//! Types for VMs in leases, reports and requests.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::exclusion::{DiskNames, DiskPattern};
use tresor_vocabulary::ids::{ItemId, MachineId};

use super::PointMade;
use crate::failure::Failure;
use crate::port::guest::{FullReadReason, QuiescePolicy, VmRunState};

#[doc(hidden)]
pub use crate::released::port_machine::*;

/// How the worker finds a VM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VmLookupKey {
    /// By its UUID, in libvirt.
    Libvirt(MachineId),
    /// By the QMP socket of its QEMU.
    Qmp(PathBuf),
    /// As `PROVIDER:MACHINE`.
    Provider(String),
    /// By the name of an offer; empty if the job has none.
    Offer(String),
}

/// A program on the worker's host that notifies applications before the guest is quiesced and after it is released.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Hook {
    pub name: String,
    /// The backup continues if the hook fails.
    pub may_fail: bool,
    /// Timeout for each run.
    pub limit: Duration,
}

/// How a VM is backed up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineWork {
    pub at: VmLookupKey,
    pub hold: QuiescePolicy,
    /// The mount points to freeze; empty means all.
    pub mounts: Vec<String>,
    pub hook: Option<Hook>,
    /// Forces a full read of all disks, with the reason: [`FullReadReason::Due`] or [`FullReadReason::Distrusted`].
    pub read_all: Option<FullReadReason>,
    /// The instant that the VM's consistency group shares; `None` if the VM is backed up alone.
    pub moment: Option<u64>,
    /// How long the VM may keep the other VMs of its host waiting.
    #[doc(hidden)]
    pub time_slice: Option<Duration>,
    /// The VM has exceeded that before. Other jobs may start on this one's permit.
    #[doc(hidden)]
    pub is_slow: bool,
    #[doc(hidden)]
    pub excluded_disks: Vec<DiskPattern>,
}

/// The results for the VMs of a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VmBackupResults {
    /// The VMs that have a point; at least one.
    pub made: Vec<VmBackupResult>,
    /// The job retries these VMs later, unless all their failures are permanent.
    pub failed: Vec<(ItemId, Failure)>,
}

/// The result for a VM whose backup succeeded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VmBackupResult {
    pub item: ItemId,
    pub made: PointMade,
    /// Why the point has a lower consistency level; empty if nothing is missing.
    pub less: String,
    /// All disks were read in full.
    pub read_all: bool,
    /// The dirty bitmap missed a change.
    pub bitmap_lied: bool,
    /// The instant shared with the consistency group, if the coordinator answered `BarrierAction::Together`.
    pub moment: Option<u64>,
    /// Further notes on the point, one sentence each.
    pub notes: Vec<String>,
    pub counts: Counts,
}

/// A VM that a worker's hypervisor lists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiscoveredVm {
    pub machine: MachineId,
    /// The VM's name on this host.
    pub name: String,
    pub state: VmRunState,
    /// Total size of the disks.
    pub bytes: u64,
    pub disks: u32,
    /// Metadata from the VM's definition, for rules.
    pub metadata: BTreeMap<String, String>,
    /// Items that have dirty bitmaps on this VM.
    pub marked_by: BTreeSet<ItemId>,
    /// Set for a VM with secrets: the owner and cause of the first that the worker cannot read, or else empty.
    pub missing_secret: Option<String>,
    pub copy: tresor_proto::v1::VmCopy,
    /// The item from whose point a restore created this VM.
    pub restored_from: Option<ItemId>,
    #[doc(hidden)]
    pub disk_names: Vec<DiskNames>,
    /// The networks of its cards.
    #[doc(hidden)]
    pub networks: Vec<tresor_proto::v1::HostNetwork>,
}

/// A VM to create from a point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineTarget {
    pub name: String,
    /// Keep the UUID and the MAC addresses from the point.
    pub same_identity: bool,
    /// Maps the point's networks to the host's. A NIC whose network is not mapped comes up disconnected.
    pub networks: BTreeMap<String, String>,
    /// Start the VM after the restore.
    pub start: bool,
}
