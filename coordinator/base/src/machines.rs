//! How a VM is located and backed up.

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::MachineId;
use tresor_vocabulary::provider;

use crate::reply::Refusal;
use crate::texts::{check_count, check_label, check_path};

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
