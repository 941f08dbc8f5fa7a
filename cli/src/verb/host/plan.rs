//! Compares a host with the operator's choices, and lists the steps that are still due. Pure.

use std::path::Path;

use tresor_cli_base::args::{HostRole, PORT};
use tresor_cli_base::error::CliError;

use super::choices::{self, Choices};
use super::drop_ins;
use super::step::{BOOTSTRAP_OUTPUT, HOOK, HOOK_PATH, Purpose, Step};
use super::unit::{Unit, UnitState};

/// What a plan needs to know of a host.
pub(super) trait Host {
    /// The text of a file, if it exists.
    fn read(&self, path: &Path) -> Option<String>;
    fn directory(&self, path: &Path) -> DirectoryState;
    /// The group under which libvirt runs QEMU. `None` without libvirt.
    fn qemu_group(&self) -> Option<String>;
    fn is_in_libvirt_group(&self) -> bool;
    fn unit(&self, unit: Unit) -> UnitState;
    /// The fingerprint of the CA of the cluster that a coordinator or worker has joined.
    fn joined(&self, unit: Unit) -> Option<String>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DirectoryState {
    Missing,
    /// It is below a mount point with nothing mounted, so nothing may be created there.
    Unmounted,
    /// It is empty and belongs to root, like a new file system.
    Unused,
    /// Its owner is never changed, because another host or program may rely on it.
    InUse,
}

/// Whether a missing coordinator starts a new cluster.
///
/// ◆ Only `--init` on the command line does that. A repair must never put an empty cluster in the place of a lost one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Bootstrap {
    Asked,
    Never,
}

pub(super) fn recorded(host: &dyn Host) -> Result<Option<Choices>, CliError> {
    host.read(choices::FILE.as_ref())
        .as_deref()
        .map(Choices::parse)
        .transpose()
}

/// The fingerprint of the CA of this host's cluster.
pub(super) fn fingerprint(choices: &Choices, host: &dyn Host) -> Option<String> {
    let joined = host.joined(Unit::Coordinator).or_else(|| host.joined(Unit::Worker));
    joined.or_else(|| choices.ca_fingerprint.clone())
}

/// Refuses choices that this host cannot take, before anything changes.
pub(super) fn check(choices: &Choices, host: &dyn Host, bootstrap: Bootstrap) -> Result<(), CliError> {
    let is_used = |unit| host.unit(unit).is_active || host.unit(unit).is_enabled;
    let is_member = host.joined(Unit::Coordinator).is_some() || host.joined(Unit::Worker).is_some();
    let earlier = recorded(host)?.unwrap_or_default();
    let is_repeated = host.joined(Unit::Coordinator).is_some()
        && (&earlier.cluster, &earlier.coordinators) == (&choices.cluster, &choices.coordinators);
    let members = [Unit::Coordinator, Unit::Worker];
    let joining = members
        .iter()
        .filter(|unit| choices.needs(**unit) && host.joined(**unit).is_none())
        .count();
    let (problem, hint) = if choices.has(HostRole::Hypervisor) && host.qemu_group().is_none() {
        (
            "this host has no libvirt with QEMU",
            "install libvirt, or choose the role worker",
        )
    } else if members
        .into_iter()
        .any(|unit| choices.needs(unit) && host.joined(unit).is_none() && option(host, unit, "--data").is_some())
    {
        (
            "a service keeps its data outside /var/lib/tresor",
            "mount that directory at its usual place, or keep this host as it is; `tresor doctor` works in both cases",
        )
    } else if bootstrap == Bootstrap::Asked && is_member && !is_repeated {
        (
            "this host already belongs to a cluster",
            "leave out --init; `tresor cluster restore` recovers a lost cluster",
        )
    } else if choices.has(HostRole::Standalone) && members.into_iter().any(is_used) {
        ("this host runs services of a cluster", "disable and stop them first")
    } else if joining > 0 && is_used(Unit::Node) {
        ("this host runs a standalone node", "disable and stop tresor-node first")
    } else if (joining > 0 || choices.has(HostRole::Console)) && choices.coordinators.is_none() {
        (
            "no cluster is named",
            "use --join HOST:PORT, or --init NAME on the first coordinator, or the role standalone",
        )
    } else if joining > 1 && bootstrap == Bootstrap::Never {
        (
            "a coordinator and a worker join with different tokens",
            "set up the coordinator first, and add the other role in a second run",
        )
    } else if choices.has(HostRole::Console) && joining == 0 && fingerprint(choices, host).is_none() {
        ("the console does not know the cluster's CA", "use --ca-fingerprint")
    } else {
        return Ok(());
    };
    Err(CliError::usage_hint(problem, hint))
}

/// The cluster keeps the address of a new coordinator, even if nothing listens there.
pub(super) fn check_port(host: &dyn Host, steps: &[Step], address: &str) -> Result<(), CliError> {
    let listen = option(host, Unit::Coordinator, "--listen").unwrap_or_else(|| format!("0.0.0.0:{PORT}"));
    let is_new = steps.contains(&Step::Bootstrap) || steps.contains(&Step::Join(Unit::Coordinator));
    match is_new && listen.rsplit(':').next() != address.rsplit(':').next() {
        true => Err(CliError::usage_hint(
            format!("the coordinator would listen at {listen}, but its address is {address}"),
            "give --address the port of --listen in /etc/tresor/coordinator.env, or change that file",
        )),
        false => Ok(()),
    }
}

/// The value of an option in a unit's environment file.
pub(super) fn option(host: &dyn Host, unit: Unit, name: &str) -> Option<String> {
    option_in(&host.read(&unit.environment_file())?, name)
}

pub(super) fn option_in(text: &str, name: &str) -> Option<String> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let words = lines
        .flat_map(|line| line.split([' ', '=', '"', '\'']))
        .filter(|word| !word.is_empty());
    words.skip_while(|word| *word != name).nth(1).map(str::to_owned)
}

pub(super) fn steps(choices: &Choices, host: &dyn Host, bootstrap: Bootstrap) -> Vec<Step> {
    let mut steps = Vec::new();
    if recorded(host).ok().flatten().as_ref() != Some(choices) {
        steps.push(Step::Record);
    }
    steps.extend(directories(choices, host));
    if choices.has(HostRole::Hypervisor) && !host.is_in_libvirt_group() {
        steps.push(Step::JoinLibvirtGroup);
    }
    if choices.libvirt_hook && host.read(HOOK_PATH.as_ref()).as_deref() != Some(HOOK) {
        steps.push(Step::InstallHook);
    }
    let qemu_group = host.qemu_group();
    for unit in [Unit::Worker, Unit::Node, Unit::Guard, Unit::Serve] {
        let wanted = drop_ins::for_jobs(choices, unit, qemu_group.as_deref());
        if wanted != host.read(&unit.drop_in()) {
            steps.push(wanted.map_or(Step::RemoveDropIn(unit), |text| Step::WriteDropIn(unit, text)));
        }
    }
    for unit in Unit::ALL.into_iter().filter(|unit| choices.needs(*unit)) {
        add_unit(&mut steps, choices, host, unit, bootstrap);
    }
    steps
}

fn directories(choices: &Choices, host: &dyn Host) -> Vec<Step> {
    let stores = choices.store_dirs.iter().map(|path| (path.clone(), Purpose::Stores));
    let scratch = choices.scratch_dir.iter().map(|path| (path.clone(), Purpose::Scratch));
    let restores = choices
        .restore_targets()
        .into_iter()
        .map(|path| (path, Purpose::Restores));
    let due = stores
        .chain(scratch)
        .chain(restores)
        .filter(|(path, purpose)| match host.directory(path) {
            DirectoryState::Missing => true,
            DirectoryState::Unused => *purpose != Purpose::Restores,
            DirectoryState::InUse | DirectoryState::Unmounted => false,
        });
    due.map(|(path, purpose)| Step::Directory(path, purpose)).collect()
}

fn add_unit(steps: &mut Vec<Step>, choices: &Choices, host: &dyn Host, unit: Unit, bootstrap: Bootstrap) {
    let state = host.unit(unit);
    let is_outside = matches!(unit, Unit::Coordinator | Unit::Worker) && host.joined(unit).is_none();
    let bootstraps = is_outside && unit == Unit::Coordinator && bootstrap == Bootstrap::Asked;
    if bootstraps {
        steps.push(Step::Bootstrap);
    }
    if unit == Unit::Console {
        let wanted = fingerprint(choices, host).map(|fingerprint| drop_ins::for_console(choices, &fingerprint));
        if wanted.is_none() || wanted != host.read(&unit.drop_in()) {
            steps.push(Step::WriteConsoleDropIn);
        }
    }
    if is_outside && !bootstraps {
        steps.push(Step::Join(unit));
    } else if !state.is_active {
        steps.push(Step::Start(unit));
    } else if !unit.is_socket() && (state.has_old_settings || steps.iter().any(|step| needs_restart(step, unit))) {
        steps.push(Step::Restart(unit));
    }
    if !state.is_enabled {
        steps.push(Step::Enable(unit));
    }
    if bootstraps || unit == Unit::Coordinator && !is_outside && host.read(BOOTSTRAP_OUTPUT.as_ref()).is_some() {
        steps.push(Step::LogIn);
    }
}

/// A process gets its mounts, groups and environment only when it starts.
fn needs_restart(step: &Step, unit: Unit) -> bool {
    match step {
        Step::Directory(..) | Step::JoinLibvirtGroup => matches!(unit, Unit::Worker | Unit::Node),
        Step::WriteDropIn(changed, _) | Step::RemoveDropIn(changed) => *changed == unit,
        Step::WriteConsoleDropIn => unit == Unit::Console,
        _ => false,
    }
}
