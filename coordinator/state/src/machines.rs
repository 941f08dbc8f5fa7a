//! Items that are machines, which may run: by what each is found, how it is backed up, and how far its record of changes is trusted.
//!
//! A machine's item has a row beside its own, so rows of items are as they always were. The machine is found by its UUID, wherever it runs.

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::{ItemId, MachineId, VaultId};

use super::command::{ItemSpec, Work};
use super::entry::{Actor, Time};
use super::indexes::Change;
use super::reply::{Refusal, Reply};
use super::rows::JobState;
use super::texts::{check_count, check_label, check_path};
use super::{ITEMS_MAX, State, is_outside};
use crate::work::GroupBackupJob;

/// Mount points of a machine that can be named.
const MOUNTS_MAX: usize = 64;
/// Longest time for a hook, milliseconds. Applications wait meanwhile.
const HOOK_MS_MAX: u32 = 10 * 60 * 1000;
/// Longest row of backups that read changes alone.
const READ_ALL_MAX: u32 = 10_000;

/// One of so many backups reads all disks in full, where nobody says otherwise.
pub const READ_ALL_EVERY: u32 = 30;

/// By what a machine is found.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MachineAt {
    /// By its UUID, which it keeps when it moves.
    Libvirt(MachineId),
    /// By the QMP socket of its QEMU, on the item's host.
    Qmp(String),
}

impl MachineAt {
    /// The UUID, if that is how it is found.
    pub fn id(&self) -> Option<MachineId> {
        match self {
            Self::Libvirt(id) => Some(*id),
            Self::Qmp(_) => None,
        }
    }
}

/// How a guest is held while its backup begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hold {
    /// Its file systems are frozen.
    Freeze,
    /// The machine stands still.
    Suspend,
    /// It is not.
    Nothing,
}

impl Hold {
    /// All ways.
    pub const ALL: [Self; 3] = [Self::Freeze, Self::Suspend, Self::Nothing];

    /// Its word in messages.
    pub fn word(self) -> &'static str {
        match self {
            Self::Freeze => "agent",
            Self::Suspend => "suspend",
            Self::Nothing => "none",
        }
    }
}

/// A program on the worker's host that speaks to applications. The log has its name alone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hook {
    /// Its name.
    pub name: String,
    /// The backup goes on if it fails.
    pub may_fail: bool,
    /// How long it may take, milliseconds.
    pub limit_ms: u32,
}

/// How a machine is backed up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineSpec {
    /// Which.
    pub at: MachineAt,
    /// How its guest is held.
    pub hold: Hold,
    /// The mount points to freeze; none: all.
    pub mounts: Vec<String>,
    /// The hook, if there is one.
    pub hook: Option<Hook>,
    /// One of so many backups reads all disks in full.
    pub read_all_every: u32,
}

impl MachineSpec {
    /// A machine of which nothing else is said: its file systems are frozen.
    pub fn new(at: MachineAt) -> Self {
        Self {
            at,
            hold: Hold::Freeze,
            mounts: Vec::new(),
            hook: None,
            read_all_every: READ_ALL_EVERY,
        }
    }
}

/// The row of an item that is a machine.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// How it is backed up.
    pub spec: MachineSpec,
    /// Points since all disks were read in full. `u32::MAX`: nobody knows, and the next backup does it.
    pub since_full: u32,
    /// Since when the record of changes is not trusted: it had called something unchanged that was not.
    pub distrusted: Option<Time>,
}

impl Machine {
    /// One whose record of changes nobody has checked yet.
    pub(super) fn new(spec: &MachineSpec) -> Self {
        Self {
            spec: spec.clone(),
            since_full: u32::MAX,
            distrusted: None,
        }
    }

    /// Whether the next backup reads all disks in full to check the record of changes.
    pub fn is_check_due(&self) -> bool {
        self.since_full.saturating_add(1) >= self.spec.read_all_every
    }
}

/// A machine that a person has unprotected: no rule protects it again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declined {
    /// When.
    pub at: Time,
    /// The item that it was, which may be forgotten by now.
    pub item: ItemId,
    /// The item's vault.
    pub vault: VaultId,
}

fn check_machine_spec(spec: &MachineSpec) -> Result<(), Refusal> {
    if let MachineAt::Qmp(socket) = &spec.at {
        check_path("machine.qmp", socket)?;
    }
    check_count("machine.mounts", spec.mounts.len(), MOUNTS_MAX)?;
    for mount in &spec.mounts {
        check_path("machine.mounts", mount)?;
    }
    if let Some(hook) = &spec.hook {
        check_label("machine.hook", &hook.name)?;
        // ◆ It names a file in one folder of the worker's host. It is no way to another one.
        if hook.name.contains('/') || hook.name.starts_with('.') {
            return Err(Refusal::invalid(
                "machine.hook",
                "is the name of a program, without a folder; it does not begin with a dot",
            ));
        }
        if hook.limit_ms == 0 || hook.limit_ms > HOOK_MS_MAX {
            let rule = format!("must be between 1 millisecond and {} minutes", HOOK_MS_MAX / 60_000);
            return Err(Refusal::invalid("machine.hook_limit", rule));
        }
    }
    if spec.read_all_every == 0 || spec.read_all_every > READ_ALL_MAX {
        let rule = format!("must be between 1 and {READ_ALL_MAX}");
        return Err(Refusal::invalid("machine.read_all_every", rule));
    }
    Ok(())
}

impl State {
    /// Items that are this machine, in any vault, those included of which only points are left.
    pub fn items_of_machine(&self, machine: MachineId) -> impl Iterator<Item = ItemId> + '_ {
        self.views.machine_items.get(&machine).into_iter().flatten().copied()
    }

    /// The protected item that is this machine: the first, where several vaults have it.
    pub fn protected_machine(&self, machine: MachineId) -> Option<ItemId> {
        let is_protected = |id: &ItemId| self.items.get(id).is_some_and(|item| item.protected);
        self.items_of_machine(machine).find(is_protected)
    }

    /// Whether bitmaps of an item are of no use on a machine any more. ◆ Of an item that this cluster never had nothing is said: another cluster may back
    /// up the same machine.
    pub fn may_forget_marks(&self, machine: MachineId, item: ItemId) -> bool {
        match self.items.get(&item) {
            Some(row) => {
                let is_here = |row: &Machine| row.spec.at == MachineAt::Libvirt(machine);
                !row.protected || !self.machines.get(&item).is_some_and(is_here)
            }
            None => self.declined.get(&machine).is_some_and(|row| row.item == item),
        }
    }

    /// Checks that no other item protects the machine in the same vault, or, without `also`, in any.
    fn check_machine(&self, id: ItemId, vault: VaultId, spec: &MachineSpec, also: bool) -> Result<(), Refusal> {
        check_machine_spec(spec)?;
        let others = spec
            .at
            .id()
            .into_iter()
            .flat_map(|machine| self.items_of_machine(machine));
        for other in others.filter(|other| *other != id) {
            let Some(other) = self.items.get(&other).filter(|other| other.protected) else {
                continue;
            };
            if other.spec.vault == vault || !also {
                let holder = self.vaults.get(&other.spec.vault);
                let holder = holder.map_or("?", |vault| &vault.spec.name);
                let beside = format!(" in vault {holder}, and it is the same machine");
                return Err(Refusal::exists_beside("item", &other.spec.name, beside));
            }
        }
        Ok(())
    }

    pub(super) fn protect_machine(
        &mut self,
        index: u64,
        actor: &Actor,
        id: ItemId,
        spec: &ItemSpec,
        machine: &MachineSpec,
        also: bool,
    ) -> Result<Reply, Refusal> {
        self.check_machine(id, spec.vault, machine, also)?;
        if let Some(uuid) = machine.at.id()
            && !is_outside(actor)
        {
            // ◆ What a person has unprotected stays so until a person says otherwise, whatever the rules say.
            if self.declined.contains(&uuid) {
                return Err(Refusal::held(format!("somebody has unprotected machine {uuid}")));
            }
            // A person may have protected it in another vault since the leader looked.
            if let Some(item) = self.protected_machine(uuid) {
                return Err(Refusal::exists("item", item));
            }
        }
        let reply = self.protect(index, id, spec, also, Some(machine))?;
        if let Some(uuid) = machine.at.id() {
            self.declined.remove(&uuid);
        }
        Ok(reply)
    }

    /// Changes an item as a whole, and has it be a machine from here on. Its record of changes is trusted again once it was checked.
    pub(super) fn set_machine(
        &mut self,
        index: u64,
        id: ItemId,
        version: u64,
        spec: &ItemSpec,
        machine: &MachineSpec,
    ) -> Result<Reply, Refusal> {
        self.check_machine(id, spec.vault, machine, true)?;
        if self.items.get(&id).is_some_and(|item| !item.protected) {
            return Err(Refusal::held(format!("item {} is not protected", spec.name)));
        }
        let reply = self.update_item(index, id, version, spec, true)?;
        let known = self.machines.get(&id);
        let goes_on = known.filter(|known| known.spec.at == machine.at && known.distrusted.is_none());
        let since_full = goes_on.map_or(u32::MAX, |known| known.since_full);
        let row = Machine {
            since_full,
            ..Machine::new(machine)
        };
        self.put_machine(id, Some(row));
        if let Some(uuid) = machine.at.id() {
            self.declined.remove(&uuid);
        }
        Ok(reply)
    }

    /// Remembers that somebody does not want a machine protected whose files an item has.
    pub(super) fn decline_files(&mut self, machine: MachineId, item: ItemId) -> Result<Reply, Refusal> {
        let vault = self.items.known("item", &item)?.spec.vault;
        self.decline(machine, item, vault);
        self.catalogue_falls_behind(vault);
        Ok(Reply::Done)
    }

    /// Remembers that somebody does not want a machine protected.
    pub(super) fn decline(&mut self, machine: MachineId, item: ItemId, vault: VaultId) {
        let at = self.clock.now;
        self.declined.insert(machine, Declined { at, item, vault });
        // Of machines that are long gone the oldest are forgotten.
        if self.declined.len() as u64 > ITEMS_MAX {
            let oldest = self.declined.iter().map(|(uuid, row)| (row.at, *uuid)).min();
            if let Some((_, oldest)) = oldest {
                self.declined.remove(&oldest);
            }
        }
    }

    /// Sets the row of an item that is a machine, or takes it away if there is one, and keeps the views in step.
    pub(super) fn put_machine(&mut self, id: ItemId, row: Option<Machine>) {
        self.place_anew(id, |state| {
            if let Some(before) = state.machines.remove(&id) {
                state.views.note_machine(Change::Goes, id, &before);
            }
            if let Some(row) = row {
                state.views.note_machine(Change::Comes, id, &row);
                state.machines.insert(id, row);
            }
        });
    }

    /// Takes an item that is no longer protected out of a job of several machines. A job that runs goes on with it; one that is for this item alone is cancelled.
    pub(super) fn leave_job(&mut self, item: ItemId) -> Result<(), Refusal> {
        let Some(id) = self.open_backup(item) else {
            return Ok(());
        };
        let job = self.job(id)?;
        match (&job.spec.work, job.state) {
            (Work::Together(GroupBackupJob { items, .. }), JobState::Queued { .. }) if items.len() > 1 => {
                self.change_job(id, |job| {
                    if let Work::Together(GroupBackupJob { items, .. }) = &mut job.spec.work {
                        items.retain(|other| *other != item);
                    }
                });
                Ok(())
            }
            (Work::Together(GroupBackupJob { items, .. }), JobState::Leased) if items.len() > 1 => Ok(()),
            _ => self.cancel(id).map(drop),
        }
    }

    /// Checks what must hold of machines.
    pub(super) fn check_machines(&self) -> Result<(), String> {
        match self.machines.iter().find(|(id, _)| !self.items.contains(id)) {
            Some((id, _)) => Err(format!("item {id} is a machine, and gone")),
            None => Ok(()),
        }
    }
}
