//! The rows and changes of mass restores.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::{ItemId, JobId, PointId};
use tresor_vocabulary::provider::TARGET;
use tresor_vocabulary::targets::folder_name;

use crate::command::{MachineTarget, RestoreTarget, Work};
use crate::entry::{Actor, Time};
use crate::limits::LimitRule;
use crate::tagged::Tagged;
use crate::work::{InstantRestoreJob, MachineRestoreJob, RestoreJob};

/// What all restores of a mass restore have in common.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MassOptions {
    /// Each item gets a directory in this one. It may also name a provider, as a restore's path does.
    pub folder: String,
    /// As in [`RestoreTarget`].
    pub format: String,
    pub overwrite: bool,
    pub in_place: bool,
    /// Set if each item becomes a VM, with its own name.
    pub machine: Option<MachineTarget>,
    pub start_now: bool,
    /// The limit of each job.
    pub limit: Option<LimitRule>,
}

impl MassOptions {
    /// Whether the restores write over existing disks, which only one host has.
    pub fn replaces(&self) -> bool {
        self.overwrite || self.in_place
    }

    /// The provider that creates each item, if one does.
    pub fn provider(&self) -> Option<&str> {
        self.folder.strip_prefix(TARGET)
    }

    pub fn starts_vms(&self) -> bool {
        self.machine.as_ref().is_some_and(|machine| machine.start)
    }

    /// The directory of an item with this name. It is a directory also for one disk. With a provider, it is the new machine.
    pub fn path(&self, name: &str) -> String {
        match self.provider() {
            None => format!("{}/{}/", self.folder.trim_end_matches('/'), folder_name(name)),
            Some(provider) => format!("{TARGET}{provider}:{name}"),
        }
    }

    /// The job of an item on a host. `None` if the item has no point.
    pub fn work(&self, item: &MassItem, host: &str) -> Option<Work> {
        let (point, name) = (item.point?, &item.name);
        let target = RestoreTarget {
            disk: String::new(),
            path: self.path(name),
            format: self.format.clone(),
            overwrite: self.overwrite,
            in_place: self.in_place,
        };
        // A machine without a name is the provider's own.
        let name = if self.provider().is_none() {
            name.clone()
        } else {
            String::new()
        };
        let host = host.to_owned();
        let machine = self.machine.clone().filter(|_| !item.is_disks_only);
        Some(match machine.map(|machine| MachineTarget { name, ..machine }) {
            None => Work::Restore(RestoreJob { point, host, target }),
            Some(machine) if self.start_now => Work::StartMachine(InstantRestoreJob {
                point,
                host,
                target,
                machine,
            }),
            Some(machine) => Work::RestoreMachine(MachineRestoreJob {
                point,
                host,
                target,
                machine,
            }),
        })
    }
}

/// The bytes that a host has for one mass restore. `None` is unknown, and limits nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostRoom {
    pub space: Option<u64>,
    pub memory: Option<u64>,
}

/// The estimated bytes of one item's restore.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Needs {
    pub download: u64,
    pub space: u64,
    pub memory: u64,
}

/// By the name of the host's worker.
pub type Hosts = BTreeMap<String, HostRoom>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MassRestore {
    pub by: Option<Actor>,
    pub created: Time,
    /// When the last job ended.
    pub changed: Time,
    pub options: MassOptions,
    pub hosts: Hosts,
}

/// One item, as a mass restore begins with it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlannedItem {
    pub item: ItemId,
    /// The name of its directory and of its VM.
    pub name: String,
    pub point: Option<PointId>,
    /// It becomes no VM, even if the others do.
    pub is_disks_only: bool,
    pub priority: i32,
    pub needs: Needs,
    /// The name of its worker, or why it gets no job.
    pub host: Result<String, String>,
    /// An earlier mass restore has put it on that host.
    pub is_bound: bool,
}

/// How an item's restore has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ItemEnd {
    Done,
    Failed(String),
    Cancelled,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MassItem {
    pub item: Option<ItemId>,
    pub name: String,
    pub point: Option<PointId>,
    /// It becomes no VM, even if the others do.
    pub is_disks_only: bool,
    pub priority: i32,
    pub needs: Needs,
    /// Empty if no host has had room.
    pub host: String,
    /// Its newest job, which the history may have forgotten.
    pub job: Option<JobId>,
    pub end: Option<ItemEnd>,
    pub is_pinned: bool,
    /// An earlier job has had an attempt.
    pub was_attempted: bool,
    /// ◆ An earlier job may have defined or started its VM on `host`.
    pub is_bound: bool,
}

impl MassItem {
    pub(super) fn awaits_job(&self) -> bool {
        self.job.is_none() && self.end.is_none()
    }
}

/// An item's number in its mass restore, and the name of its new worker.
pub type ItemMove = (u64, String);

/// A mass restore's number is the index of the entry that starts it. New variants come last.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum MassChange {
    /// The most important item comes first.
    Start(Tagged<MassOptions>, Tagged<Hosts>, Vec<PlannedItem>),
    /// Queues the job of the first item that has none. A job's number is the index of its entry, so each needs its own.
    QueueNext(u64),
    /// Gives waiting items other hosts.
    Move(u64, Vec<ItemMove>),
    /// Repeats items that have failed or were cancelled.
    Retry(u64, Tagged<Hosts>, Vec<ItemMove>),
    /// Cancels all open jobs, and unpins all points.
    Cancel(u64),
    /// Unpins the points of failed items, which nobody has retried.
    Unpin(u64),
}

impl MassChange {
    /// The number of the mass restore, unless this change starts it.
    pub fn of(&self) -> Option<u64> {
        match self {
            Self::Start(..) => None,
            Self::QueueNext(id) | Self::Move(id, _) | Self::Retry(id, ..) | Self::Cancel(id) | Self::Unpin(id) => {
                Some(*id)
            }
        }
    }
}
