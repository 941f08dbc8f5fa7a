//! Items that are VMs, which may be running: how each is found, how it is backed up, and whether its dirty bitmap is trusted.
//!
//! VM settings have their own table, so the format of item rows is unchanged. A VM is found by its UUID, wherever it runs.

use serde::{Deserialize, Serialize};
use tresor_coordinator_base::reply::{Refusal, Reply};
use tresor_coordinator_base::texts::{check_count, check_label, check_path};
use tresor_vocabulary::exclusion::DiskPattern;
use tresor_vocabulary::ids::{ItemId, MachineId, PointId, VaultId};
use tresor_vocabulary::provider;

use super::command::{ItemSpec, Work};
use super::entry::{Actor, Time};
use super::indexes::Change;
use super::rows::JobState;
use super::work::GroupBackupJob;
use super::{ITEMS_MAX, State, is_outside};

/// The first log version with providers and offers.
pub const PROVIDERS_FORM: u16 = 15;
const MOUNTS_MAX: usize = 64;
/// The longest hook timeout, milliseconds. Applications wait meanwhile.
const HOOK_MS_MAX: u32 = 10 * 60 * 1000;
/// The longest series of incremental backups between full reads.
const READ_ALL_MAX: u32 = 10_000;

/// By default, one in this many backups reads all disks in full.
pub const READ_ALL_EVERY: u32 = 30;

/// How a VM is located.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VmLocator {
    /// By its UUID, which survives migration.
    Libvirt(MachineId),
    /// By the QMP socket of its QEMU, on the item's host.
    Qmp(String),
    /// As `PROVIDER:MACHINE`, by any worker that has the provider.
    Provider(String),
    /// Its platform starts each backup with an offer.
    Offered,
}

impl VmLocator {
    pub fn id(&self) -> Option<MachineId> {
        match self {
            Self::Libvirt(id) => Some(*id),
            Self::Provider(text) => Some(provider::machine_id(text)),
            Self::Qmp(_) | Self::Offered => None,
        }
    }

    /// The provider, and its id of the machine.
    pub fn provider(&self) -> Option<(&str, &str)> {
        match self {
            Self::Provider(text) => text.split_once(':'),
            _ => None,
        }
    }

    /// Whether the worker controls the VM's QEMU. Only such VMs form consistency groups.
    pub fn is_qemu(&self) -> bool {
        matches!(self, Self::Libvirt(_) | Self::Qmp(_))
    }
}

/// How a guest is quiesced while its backup starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuiesceMode {
    /// Its file systems are frozen.
    Freeze,
    /// The VM is paused.
    Suspend,
    Nothing,
}

impl QuiesceMode {
    pub const ALL: [Self; 3] = [Self::Freeze, Self::Suspend, Self::Nothing];

    pub fn word(self) -> &'static str {
        match self {
            Self::Freeze => "agent",
            Self::Suspend => "suspend",
            Self::Nothing => "none",
        }
    }
}

/// A program on the worker's host that quiesces applications. The log stores only its name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hook {
    pub name: String,
    /// The backup continues if the hook fails.
    pub may_fail: bool,
    /// The timeout.
    pub limit_ms: u32,
}

/// How a VM is backed up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MachineSpec {
    pub at: VmLocator,
    pub hold: QuiesceMode,
    /// The mount points to freeze; none: all.
    pub mounts: Vec<String>,
    pub hook: Option<Hook>,
    /// One in this many backups reads all disks in full.
    pub read_all_every: u32,
}

impl MachineSpec {
    /// The default settings, which freeze all file systems.
    pub fn new(at: VmLocator) -> Self {
        Self {
            at,
            hold: QuiesceMode::Freeze,
            mounts: Vec::new(),
            hook: None,
            read_all_every: READ_ALL_EVERY,
        }
    }
}

pub fn check_machine_spec(spec: &MachineSpec) -> Result<(), Refusal> {
    if let VmLocator::Qmp(socket) = &spec.at {
        check_path("machine.qmp", socket)?;
    }
    if let VmLocator::Provider(text) = &spec.at {
        provider::split(text).map_err(|rule| Refusal::invalid("machine.provider", rule))?;
    }
    if spec.at == VmLocator::Offered && spec.hook.is_some() {
        return Err(Refusal::invalid(
            "machine.hook",
            "cannot run, because the platform takes the snapshot of an offer",
        ));
    }
    check_count("machine.mounts", spec.mounts.len(), MOUNTS_MAX)?;
    for mount in &spec.mounts {
        check_path("machine.mounts", mount)?;
    }
    if let Some(hook) = &spec.hook {
        check_label("machine.hook", &hook.name)?;
        // ◆ The name selects a file in one directory on the worker's host. It must not allow path traversal.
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

/// The row of an item that is a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    pub spec: MachineSpec,
    /// Points since all disks were read in full. `u32::MAX`: unknown, so the next backup reads in full.
    pub since_full: u32,
    /// When the dirty bitmap was found to have missed a change. It is untrusted since then.
    pub distrusted: Option<Time>,
}

impl Machine {
    /// A row whose dirty bitmap is not verified yet.
    pub(super) fn new(spec: &MachineSpec) -> Self {
        Self {
            spec: spec.clone(),
            since_full: u32::MAX,
            distrusted: None,
        }
    }

    /// Whether the next backup reads all disks in full to verify the dirty bitmap.
    pub fn is_check_due(&self) -> bool {
        self.since_full.saturating_add(1) >= self.spec.read_all_every
    }
}

/// A VM that a user has unprotected. No rule protects it again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExcludedVm {
    pub at: Time,
    /// The VM's former item, which may no longer exist.
    pub item: ItemId,
    pub vault: VaultId,
}

impl State {
    /// This VM's items in all vaults, including unprotected ones that still have points.
    pub fn items_of_machine(&self, machine: MachineId) -> impl Iterator<Item = ItemId> + '_ {
        self.views.machine_items.get(&machine).into_iter().flatten().copied()
    }

    /// The patterns of the disks that an item's backups leave out.
    #[doc(hidden)]
    pub fn excluded_disks(&self, item: ItemId) -> &[DiskPattern] {
        // Scans of all items ask for this, and most clusters exclude nothing.
        (!self.exclusions.is_empty())
            .then(|| self.exclusions.get(&item))
            .flatten()
            .map_or(&[], Vec::as_slice)
    }

    pub(super) fn set_excluded_disks(&mut self, item: ItemId, patterns: &[DiskPattern]) {
        match patterns {
            [] => self.exclusions.remove(&item),
            _ => self.exclusions.insert(item, patterns.to_vec()),
        };
    }

    /// This VM's protected item; the first one if several vaults protect it.
    pub fn protected_machine(&self, machine: MachineId) -> Option<ItemId> {
        let is_protected = |id: &ItemId| self.items.get(id).is_some_and(|item| item.protected);
        self.items_of_machine(machine).find(is_protected)
    }

    /// Whether an item's dirty bitmaps on a VM are obsolete. ◆ False for an item that this cluster never had: another cluster may back up the VM.
    pub fn may_forget_marks(&self, machine: MachineId, item: ItemId) -> bool {
        match self.items.get(&item) {
            Some(row) => {
                let is_here = |row: &Machine| row.spec.at == VmLocator::Libvirt(machine);
                !row.protected || !self.machines.get(&item).is_some_and(is_here)
            }
            None => self.declined.get(&machine).is_some_and(|row| row.item == item),
        }
    }

    /// The parent of a VM's next backup, unless that backup reads all disks in full.
    pub fn changes_since(&self, item: ItemId) -> Option<PointId> {
        self.machines
            .get(&item)
            .filter(|row| row.distrusted.is_none() && !row.is_check_due())?;
        let parent = self.parents_of(self.items.get(&item)?.spec.vault, &[item]).pop();
        parent.filter(|point| self.points.get(point).is_some_and(|row| !row.harmed))
    }

    /// Checks that no other item protects the VM in the same vault, or, without `also`, in any.
    pub(super) fn check_machine(
        &self,
        id: ItemId,
        vault: VaultId,
        spec: &MachineSpec,
        also: bool,
    ) -> Result<(), Refusal> {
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
            // ◆ A VM that a user has unprotected stays so until a user protects it again, whatever the rules say.
            if self.declined.contains(&uuid) {
                return Err(Refusal::held(format!("somebody has unprotected machine {uuid}")));
            }
            // A user may have protected the VM in another vault since the leader proposed this.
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

    /// Replaces an item's spec, and binds the item to a VM. An untrusted dirty bitmap is trusted again after a full read has verified it.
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
        self.note_source(id, spec, Some(machine));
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

    /// Excludes a VM from automatic protection; `item` covers its disk files.
    pub(super) fn decline_files(&mut self, machine: MachineId, item: ItemId) -> Result<Reply, Refusal> {
        let vault = self.items.known("item", &item)?.spec.vault;
        self.decline(machine, item, vault);
        self.catalogue_falls_behind(vault);
        Ok(Reply::Done)
    }

    /// Excludes a VM from automatic protection.
    pub(super) fn decline(&mut self, machine: MachineId, item: ItemId, vault: VaultId) {
        let at = self.clock.now;
        self.declined.insert(machine, ExcludedVm { at, item, vault });
        // Bound the table by evicting the oldest row, whose VM is probably long gone.
        if self.declined.len() as u64 > ITEMS_MAX {
            let oldest = self.declined.iter().map(|(uuid, row)| (row.at, *uuid)).min();
            if let Some((_, oldest)) = oldest {
                self.declined.remove(&oldest);
            }
        }
    }

    /// Sets or removes an item's VM row, and updates the indexes.
    pub(super) fn put_machine(&mut self, id: ItemId, row: Option<Machine>) {
        if self.machines.get(&id).map(|known| &known.spec.at) != row.as_ref().map(|row| &row.spec.at) {
            self.locations.remove(&id);
            self.vm_moves.remove(&id);
            // ◆ In another VM, the same target is another disk.
            self.exclusions.remove(&id);
            self.disk_records.remove(&id);
            self.managed.remove(&id);
        }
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

    /// Removes an unprotected item from a queued group job. A running group job keeps it, and a job for this item alone is cancelled.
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

    pub(super) fn check_machines(&self) -> Result<(), String> {
        match self.machines.iter().find(|(id, _)| !self.items.contains(id)) {
            Some((id, _)) => Err(format!("item {id} is a machine, and gone")),
            None => Ok(()),
        }
    }
}
