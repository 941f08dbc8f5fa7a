//! Jobs: what each is to do.
//!
//! New variants are added at the end, as in [`super::command`].

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::{ItemId, PointId, VaultId};

use super::entry::Time;
use super::stores::StoreTask;
use super::sweeps::SweepPart;

/// Which stores of a vault with several a job needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reach {
    /// One of those to which backups write. Only backups do.
    Written,
    /// The main one.
    Main,
    /// Any, because the job only reads.
    Any,
    /// This one, for what the job does there.
    One(u16, StoreTask),
}

impl Reach {
    /// Whether the job has to open the vault. Whoever reads a store and compares checksums needs no key.
    pub fn needs_key(self) -> bool {
        match self {
            Self::One(_, StoreTask::Verify(level)) => level.needs_keys(),
            _ => true,
        }
    }
}

/// Which of two waiting jobs goes first: the greater one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Urgency {
    /// [`Work::is_awaited`].
    pub is_awaited: bool,
    /// [`JobSpec::priority`].
    pub priority: i32,
}

/// Work to be done.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JobSpec {
    /// The vault.
    pub vault: VaultId,
    /// What.
    pub work: Work,
    /// Greater goes first, after those that somebody waits for ([`Urgency`]). 0 is normal.
    pub priority: i32,
    /// Not before.
    pub not_before: Time,
    /// The occurrence of the item's schedule, if that is why.
    pub occurrence: Option<Time>,
}

impl JobSpec {
    /// Work that may begin now.
    pub fn at_once(vault: VaultId, work: Work, now: Time) -> Self {
        Self {
            vault,
            work,
            priority: 0,
            not_before: now,
            occurrence: None,
        }
    }

    /// How soon the job gets a worker, compared with others.
    pub fn urgency(&self) -> Urgency {
        Urgency {
            is_awaited: self.work.is_awaited(),
            priority: self.priority,
        }
    }
}

/// What a job does.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Work {
    /// Makes a point.
    Backup {
        /// Of which item.
        item: ItemId,
        /// Until when it is to be kept, if longer than by retention.
        keep_until: Option<Time>,
    },
    /// Writes a point's disks.
    Restore {
        /// Which point.
        point: PointId,
        /// On which worker (its name).
        host: String,
        /// How.
        target: RestoreTarget,
    },
    /// Proves what is stored.
    Verify {
        /// Which point; none: the vault as a whole.
        point: Option<PointId>,
        /// `names`, `checks`, `contents`, `recipes`.
        level: String,
    },
    /// Makes the vault, or claims it.
    Claim,
    /// Puts a checkpoint of what the coordinator knows of the vault.
    Catalogue,
    /// Writes the next revision of the vault's keys. The log never has the revision: whoever has a removed secret and an old revision has the keys.
    Keys {
        /// The revision's name in the store.
        revision: String,
        /// What changes, for people.
        what: String,
        /// The key of the home's new key file, wrapped by the cluster key: [`VaultSpec::key`](super::command::VaultSpec::key) from then on. Empty: that stays.
        key: Vec<u8>,
    },
    /// Deletes the data of the vault.
    Delete,
    /// Makes points of several machines on one host.
    Together {
        /// Of which items.
        items: Vec<ItemId>,
        /// The moment that all jobs of the group share.
        moment: u64,
        /// How many jobs they are.
        jobs: u32,
        /// Machines that have their points. After an attempt that made only some, the others alone are in `items`.
        made: Vec<Made>,
    },
    /// As [`Self::Restore`], and defines a machine with the disks.
    RestoreMachine {
        /// Which point.
        point: PointId,
        /// On which worker (its name).
        host: String,
        /// How.
        target: RestoreTarget,
        /// The machine.
        machine: MachineTarget,
    },
    /// Does a part of a cycle that frees space.
    Sweep {
        /// The cycle: the entry that began it.
        begin: u64,
        /// Which part.
        part: SweepPart,
    },
    /// Sees to one of several stores of the vault.
    Store {
        /// Which.
        store: u16,
        /// What is done there.
        task: StoreTask,
    },
    /// Serves disks of a point over NBD, until somebody cancels it.
    Serve {
        /// Which point.
        point: PointId,
        /// On which worker (its name).
        host: String,
        /// The disks' names; none: all.
        disks: Vec<String>,
        /// Where clients connect: `tls` for a port of that host, or nothing for a socket there.
        listen: String,
    },
    /// Opens a point for whoever looks for files in it.
    Files {
        /// Which point.
        point: PointId,
        /// On which worker (its name).
        host: String,
    },
    /// As [`Self::RestoreMachine`]. The machine starts at once, and its disks are written while it runs.
    StartMachine {
        /// Which point.
        point: PointId,
        /// On which worker (its name).
        host: String,
        /// How.
        target: RestoreTarget,
        /// The machine.
        machine: MachineTarget,
    },
}

impl Work {
    /// The form of entries that knows it.
    pub(super) fn form(&self) -> u16 {
        match self {
            Self::Backup { .. } | Self::Restore { .. } | Self::Verify { .. } | Self::Claim | Self::Catalogue => 1,
            Self::Keys { .. } | Self::Delete => 4,
            Self::Together { .. } | Self::RestoreMachine { .. } => 5,
            Self::Sweep { .. } => 6,
            Self::Store {
                task: StoreTask::Check, ..
            } => super::conditions::CONDITIONS_FORM,
            Self::Store { .. } => 7,
            Self::Serve { .. } | Self::Files { .. } | Self::StartMachine { .. } => 8,
        }
    }

    /// Whether it is done beside the worker's other jobs, by a process that outlives the worker's. Somebody waits for it, or a machine runs on it. So it needs no
    /// permit, and ends only when it is done or a person cancels it.
    ///
    /// ◆ Its point stays for as long as the job is open, and not only during an attempt: the process reads on while no worker and no coordinator is there.
    pub fn is_apart(&self) -> bool {
        matches!(
            self,
            Self::Serve { .. } | Self::Files { .. } | Self::StartMachine { .. }
        )
    }

    /// Whether somebody waits for the data. After the loss of a host, hundreds of backups may wait, and none of them is as urgent as one restore.
    pub fn is_awaited(&self) -> bool {
        self.restore().is_some() || self.is_apart()
    }

    /// Whether in a home the command that asked for it does it, and not the home's worker. The job only keeps the point then.
    pub fn is_done_by_command(&self) -> bool {
        matches!(self, Self::Serve { .. } | Self::Files { .. })
    }

    /// Whether its session puts packs: a struck pack waits for such sessions.
    pub fn writes_packs(&self) -> bool {
        match self {
            Self::Backup { .. } | Self::Together { .. } => true,
            Self::Sweep { part, .. } => part.writes_packs(),
            _ => false,
        }
    }

    /// ◆ Gives several machines a moment of their own, by a log index that nothing else has as its number. Others of their group may have had theirs by now,
    /// and no point may claim to be of the same moment.
    pub(super) fn part(&mut self, index: u64) {
        if let Self::Together { moment, jobs, .. } = self {
            (*moment, *jobs) = (index, 1);
        }
    }

    /// The items that it backs up; none, if it does something else.
    pub fn items(&self) -> &[ItemId] {
        match self {
            Self::Backup { item, .. } => std::slice::from_ref(item),
            Self::Together { items, .. } => items,
            _ => &[],
        }
    }

    /// The items that it backs up, and those that it has backed up in earlier attempts.
    pub fn all_items(&self) -> Vec<ItemId> {
        let mut all: Vec<ItemId> = self.made().iter().map(|made| made.item).collect();
        let others = self.items().iter().filter(|item| !all.contains(item));
        let others: Vec<ItemId> = others.copied().collect();
        all.extend(others);
        all
    }

    /// Machines that have their points, of a job of several.
    pub fn made(&self) -> &[Made] {
        match self {
            Self::Together { made, .. } => made,
            _ => &[],
        }
    }

    /// The point that it restores, on which worker, and how.
    pub fn restore(&self) -> Option<(PointId, &str, &RestoreTarget)> {
        match self {
            Self::Restore { point, host, target }
            | Self::RestoreMachine {
                point, host, target, ..
            }
            | Self::StartMachine {
                point, host, target, ..
            } => Some((*point, host, target)),
            _ => None,
        }
    }

    /// The point that it reads; none, if it reads none or all.
    pub fn point(&self) -> Option<PointId> {
        match self {
            Self::Verify { point, .. } => *point,
            Self::Serve { point, .. } | Self::Files { point, .. } => Some(*point),
            work => work.restore().map(|(point, ..)| point),
        }
    }

    /// Which stores its worker has to reach, if the vault has several.
    pub fn reach(&self) -> Reach {
        match self {
            Self::Store { store, task } => Reach::One(*store, *task),
            Self::Verify { .. } => Reach::Any,
            work if work.point().is_some() => Reach::Any,
            work if !work.items().is_empty() => Reach::Written,
            _ => Reach::Main,
        }
    }

    /// The one worker that can do it, by its name; none: any.
    pub fn host(&self) -> Option<&str> {
        match self {
            Self::Serve { host, .. } | Self::Files { host, .. } => Some(host),
            work => work.restore().map(|(_, host, _)| host),
        }
    }
}

/// What the point of a machine took, of a job that makes several.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Made {
    /// The machine's item.
    pub item: ItemId,
    /// The size of its disks.
    pub bytes_logical: u64,
    /// What was read of them, holes left out.
    pub bytes_read: u64,
    /// What the vault did not have.
    pub bytes_new: u64,
    /// What was put into the store.
    pub bytes_stored: u64,
}

/// A machine that is made of a point.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineTarget {
    /// Its name.
    pub name: String,
    /// It keeps the UUID and the MAC addresses of the point.
    pub same_identity: bool,
    /// The host's network for each network of the point; cards of others come up disconnected.
    pub networks: BTreeMap<String, String>,
    /// It is started at the end.
    pub start: bool,
}

/// Where and how a restore writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreTarget {
    /// The disk's name; empty: all disks.
    pub disk: String,
    /// A file for one disk, a folder for several.
    pub path: String,
    /// `raw`, `qcow2`, …; empty: by the extension.
    pub format: String,
    /// An existing target is replaced.
    pub overwrite: bool,
    /// An existing target is compared, and only what differs is written.
    pub in_place: bool,
}
