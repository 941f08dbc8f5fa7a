//! What leases, reports and questions say of machines that may run.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::ids::{ItemId, MachineId};

use super::PointMade;
use crate::failure::Failure;
use crate::port::guest::{Hold, State, Why};

/// By what a machine is found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MachineAt {
    /// By its UUID, in libvirt.
    Libvirt(MachineId),
    /// By the QMP socket of its QEMU.
    Qmp(PathBuf),
}

/// A program on the worker's host that speaks to applications before the guest is held, and after it was let go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hook {
    /// Its name.
    pub name: String,
    /// The backup goes on if it fails.
    pub may_fail: bool,
    /// How long it may take, each time.
    pub limit: Duration,
}

/// How a machine is backed up.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineWork {
    /// Which.
    pub at: MachineAt,
    /// How the guest is held while the backup begins.
    pub hold: Hold,
    /// The mount points to freeze; none: all.
    pub mounts: Vec<String>,
    /// The hook, if there is one.
    pub hook: Option<Hook>,
    /// Why all disks are to be read in full, if they are: [`Why::Due`] or [`Why::Distrusted`].
    pub read_all: Option<Why>,
    /// The moment that its group shares; none: it is backed up alone.
    pub moment: Option<u64>,
}

/// What became of the machines of a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachinesMade {
    /// Those with a point: at least one.
    pub made: Vec<MachineMade>,
    /// The others. The job goes on with them later, unless none of their failures may pass by itself.
    pub failed: Vec<(ItemId, Failure)>,
}

/// A machine that has a point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineMade {
    /// Its item.
    pub item: ItemId,
    /// The point.
    pub made: PointMade,
    /// Why the point is not more consistent; empty: nothing is missing.
    pub less: String,
    /// All disks were read in full.
    pub read_all: bool,
    /// The record of changes had called something unchanged that was not.
    pub bitmap_lied: bool,
    /// The moment that it shares with its group, if [`Next::Together`] came.
    pub moment: Option<u64>,
    /// What else there is to say about the point, a sentence each.
    pub notes: Vec<String>,
    /// What this machine took.
    pub counts: Counts,
}

/// A machine that the hypervisor of a worker has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SeenMachine {
    /// Which.
    pub machine: MachineId,
    /// Its name on this host.
    pub name: String,
    /// What it does.
    pub state: State,
    /// The size of its disks.
    pub bytes: u64,
    /// How many there are.
    pub disks: u32,
    /// What its definition says about it, for rules.
    pub metadata: BTreeMap<String, String>,
    /// Items whose bitmaps it has.
    pub marked_by: BTreeSet<ItemId>,
}

/// A step that all machines of a lease have reached, on the way of their group to one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reached {
    /// The backup can begin.
    Ready,
    /// No guest writes.
    Held,
    /// Each backup has begun.
    Begun,
    /// The guests go on.
    Released,
    /// A guest was not held, or not long enough.
    Loose,
}

/// What a group does next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Next {
    /// All hold their guests.
    Hold,
    /// All begin their backups.
    Begin,
    /// All let their guests go.
    Release,
    /// The points are those of one moment.
    Together,
    /// They are not. The worker goes on without waiting for others.
    Alone,
}

/// A machine that is made of a point.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MachineTarget {
    /// Its name.
    pub name: String,
    /// It keeps the UUID and the MAC addresses of the point.
    pub same_identity: bool,
    /// The host's network for each network of the point. A card whose network is not in it comes up disconnected.
    pub networks: BTreeMap<String, String>,
    /// It is started at the end.
    pub start: bool,
}
