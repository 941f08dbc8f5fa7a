//! `[machines]`: how workers back up the VMs on their host.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use tresor_worker::detached::DetachedLauncher;
use tresor_worker::drill::{DrillConfig, host};
use tresor_worker::live::hypervisor::Hypervisor;
use tresor_worker::live::secrets::{self, SecretFolders};
use tresor_worker::live::virsh::Virsh;
use tresor_worker::live::{Bitmaps, FOLDERS, LiveConfig, hooks};
use tresor_worker::provider::config::{OFFERS, PROVIDERS};

use super::{Picker, Setting, SettingRow};

/// The socket at which the guard service of a host starts a guard for each connection.
const GUARD_SOCKET: &str = "/run/tresor-guard/socket";
/// The corresponding socket for processes that serve recovery points.
const SERVE_SOCKET: &str = "/run/tresor-serve/socket";
/// The corresponding socket for the labs of drills.
const LAB_SOCKET: &str = "/run/tresor-lab/socket";
/// QEMU cannot enter a home, so the overlays of drills are beside it.
const DRILLS: &str = "/var/lib/tresor-drills";
const DRILL_MEMORY: u64 = 25;
/// The URI of the system libvirt, and the sockets of its monolithic and modular daemons.
const SYSTEM: &str = "qemu:///system";
const SYSTEM_SOCKETS: [&str; 2] = ["/run/libvirt/libvirt-sock", "/run/libvirt/virtqemud-sock"];
/// The upper bound of `freeze_max`.
const FREEZE_MAX_MAX: Duration = Duration::from_secs(600);
const SCRATCH_FREE: u64 = 10;
const JOB_MAX: Duration = Duration::from_secs(12 * 3600);
/// The upper bound of `job_max`. A migration of the VM has to wait for the job.
const JOB_MAX_MAX: Duration = Duration::from_secs(7 * 24 * 3600);

#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct MachinesTable {
    /// The libvirt URI. By default a home uses its host's libvirt, and a worker of a cluster uses none.
    uri: Option<String>,
    /// The directory for scratch files. Default: the directory that libvirt creates for each VM.
    scratch: Option<PathBuf>,
    /// The required free scratch space, in percent of the disks' total size.
    scratch_free: Option<String>,
    /// The time limit of a backup job.
    job_max: Option<String>,
    /// The time limit of a freeze.
    freeze_max: Option<String>,
    /// Where dirty bitmaps are kept.
    bitmaps: Option<String>,
    /// The hook directory.
    hooks: Option<PathBuf>,
    /// The directory with the settings of providers.
    providers: Option<PathBuf>,
    /// The directory in which platforms place their offers.
    offers: Option<PathBuf>,
    /// The directory with the values of private libvirt secrets.
    secrets: Option<PathBuf>,
    /// The directory for the overlays of drills.
    drills: Option<PathBuf>,
    /// The memory that the VMs of drills may use together, in percent of the host's.
    drill_memory: Option<String>,
}

#[derive(Debug, Clone)]
pub struct Machines {
    uri: Setting<Option<String>>,
    scratch: Setting<Option<PathBuf>>,
    scratch_free: Setting<u64>,
    job_max: Setting<Duration>,
    freeze_max: Setting<Option<Duration>>,
    bitmaps: Setting<Bitmaps>,
    hooks: Setting<PathBuf>,
    providers: Setting<PathBuf>,
    offers: Setting<PathBuf>,
    secrets: Setting<PathBuf>,
    drills: Setting<PathBuf>,
    drill_memory: Setting<u64>,
}

fn parse_percent(text: &str) -> Result<u64, String> {
    let percent = text
        .strip_suffix('%')
        .and_then(|number| number.trim().parse::<u64>().ok());
    percent
        .filter(|percent| *percent <= 100)
        .ok_or_else(|| format!("{text:?}: use 0% to 100%"))
}

fn parse_job_max(text: &str) -> Result<Duration, String> {
    let parsed: jiff::SignedDuration = text
        .parse()
        .map_err(|_| format!("{text:?} is not a duration; write for instance \"12h\""))?;
    match Duration::try_from(parsed) {
        Ok(longest) if !longest.is_zero() && longest <= JOB_MAX_MAX => Ok(longest),
        _ => Err(format!("{text:?}: use up to 168h")),
    }
}

fn parse_freeze_max(text: &str) -> Result<Option<Duration>, String> {
    let longest = parse_job_max(text).ok().filter(|longest| *longest <= FREEZE_MAX_MAX);
    longest
        .map(Some)
        .ok_or_else(|| format!("{text:?}: use a duration up to 10m, for instance \"30s\""))
}

fn parse_bitmaps(text: &str) -> Result<Bitmaps, String> {
    let known = Bitmaps::WORDS.iter().find(|(_, word)| *word == text);
    known
        .map(|(bitmaps, _)| *bitmaps)
        .ok_or_else(|| format!("{text:?}: use auto, memory, images or off"))
}

/// Whether this user can connect to libvirt without a password prompt.
fn may_use_libvirt() -> bool {
    let groups = std::fs::read_to_string("/etc/group").unwrap_or_default();
    let libvirt = groups
        .lines()
        .find_map(|line| line.strip_prefix("libvirt:")?.split(':').nth(1)?.parse().ok());
    let own = rustix::process::getgroups().unwrap_or_default();
    rustix::process::geteuid().is_root() || own.iter().any(|group| Some(group.as_raw()) == libvirt)
}

impl MachinesTable {
    pub(super) fn problems(&self) -> impl Iterator<Item = (&'static str, String)> {
        let free = self.scratch_free.as_deref().map(parse_percent);
        let longest = self.job_max.as_deref().map(parse_job_max);
        let free = free.and_then(Result::err).map(|why| ("machines.scratch_free", why));
        let longest = longest.and_then(Result::err).map(|why| ("machines.job_max", why));
        let freeze = self.freeze_max.as_deref().and_then(|text| parse_freeze_max(text).err());
        let bitmaps = self.bitmaps.as_deref().and_then(|text| parse_bitmaps(text).err());
        let (freeze, bitmaps) = (
            freeze.map(|why| ("machines.freeze_max", why)),
            bitmaps.map(|why| ("machines.bitmaps", why)),
        );
        let memory = self.drill_memory.as_deref().and_then(|text| parse_percent(text).err());
        let memory = memory.map(|why| ("machines.drill_memory", why));
        [free, longest, freeze, bitmaps, memory].into_iter().flatten()
    }
}

impl Machines {
    pub(super) fn pick(picker: &mut Picker<'_>, file: MachinesTable, home: &Path) -> Self {
        let given = |text: &str| Ok(Some(text.to_owned()));
        // `problems` has already reported invalid values in the file.
        let free = file.scratch_free.as_deref().and_then(|text| parse_percent(text).ok());
        let longest = file.job_max.as_deref().and_then(|text| parse_job_max(text).ok());
        let freeze = file.freeze_max.as_deref().and_then(|text| parse_freeze_max(text).ok());
        let bitmaps = file.bitmaps.as_deref().and_then(|text| parse_bitmaps(text).ok());
        let mut directory = |variable, given: Option<PathBuf>, default: &str| {
            let picked = picker.pick_path(None, variable, given.map(|path| home.join(path)));
            Setting::new(picked.value.unwrap_or_else(|| default.into()), picked.origin)
        };
        let memory = file.drill_memory.as_deref().and_then(|text| parse_percent(text).ok());
        Self {
            hooks: directory("TRESOR_MACHINES_HOOKS", file.hooks, hooks::FOLDER),
            secrets: directory("TRESOR_MACHINES_SECRETS", file.secrets, secrets::FOLDER),
            drills: directory("TRESOR_MACHINES_DRILLS", file.drills, DRILLS),
            providers: directory("TRESOR_MACHINES_PROVIDERS", file.providers, PROVIDERS),
            offers: directory("TRESOR_MACHINES_OFFERS", file.offers, OFFERS),
            uri: picker.pick(None, "TRESOR_MACHINES_URI", given, file.uri.map(Some), || None),
            scratch: picker.pick_path(
                None,
                "TRESOR_MACHINES_SCRATCH",
                file.scratch.map(|path| home.join(path)),
            ),
            scratch_free: picker.pick(None, "TRESOR_MACHINES_SCRATCH_FREE", parse_percent, free, || {
                SCRATCH_FREE
            }),
            job_max: picker.pick(None, "TRESOR_MACHINES_JOB_MAX", parse_job_max, longest, || JOB_MAX),
            freeze_max: picker.pick(None, "TRESOR_MACHINES_FREEZE_MAX", parse_freeze_max, freeze, || None),
            bitmaps: picker.pick(None, "TRESOR_MACHINES_BITMAPS", parse_bitmaps, bitmaps, || {
                Bitmaps::Auto
            }),
            drill_memory: picker.pick(None, "TRESOR_MACHINES_DRILL_MEMORY", parse_percent, memory, || {
                DRILL_MEMORY
            }),
        }
    }

    pub(super) fn shown(&self) -> [SettingRow; 12] {
        let path = |path: &PathBuf| path.display().to_string();
        [
            self.uri.shown("machines.uri", Clone::clone),
            self.scratch
                .shown("machines.scratch", |scratch| scratch.as_ref().map(path)),
            self.scratch_free
                .shown("machines.scratch_free", |percent| Some(format!("{percent}%"))),
            self.job_max
                .shown("machines.job_max", |longest| Some(format!("{} s", longest.as_secs()))),
            self.freeze_max.shown("machines.freeze_max", |longest| {
                longest.map(|longest| format!("{} s", longest.as_secs()))
            }),
            self.bitmaps.shown("machines.bitmaps", |bitmaps| {
                let known = Bitmaps::WORDS.iter().find(|(known, _)| known == bitmaps);
                known.map(|(_, word)| (*word).to_owned())
            }),
            self.hooks.shown("machines.hooks", |hooks| Some(path(hooks))),
            self.providers
                .shown("machines.providers", |providers| Some(path(providers))),
            self.offers.shown("machines.offers", |offers| Some(path(offers))),
            self.secrets.shown("machines.secrets", |secrets| Some(path(secrets))),
            self.drills.shown("machines.drills", |drills| Some(path(drills))),
            self.drill_memory
                .shown("machines.drill_memory", |percent| Some(format!("{percent}%"))),
        ]
    }

    /// These settings for a home, which detects its host's libvirt. Every command of a home calls libvirt, so libvirt must not prompt for a password.
    pub fn of_home(&self) -> Self {
        match SYSTEM_SOCKETS.iter().any(|socket| Path::new(socket).exists()) && may_use_libvirt() {
            true => self.or_system(),
            false => self.clone(),
        }
    }

    /// These settings with the system libvirt as the default URI.
    pub fn or_system(&self) -> Self {
        let mut machines = self.clone();
        machines.uri.value.get_or_insert_with(|| SYSTEM.to_owned());
        machines
    }

    pub fn bitmaps(&self) -> Bitmaps {
        self.bitmaps.value
    }

    /// The libvirt connection. `None` if the URI is unset or `off`.
    pub fn hypervisor(&self) -> Option<Virsh> {
        let uri = self.uri.value.as_ref().filter(|uri| *uri != "off");
        uri.map(Virsh::new)
    }

    pub fn hooks(&self) -> &Path {
        &self.hooks.value
    }

    /// The worker's configuration for drills. `None` without libvirt.
    pub fn drills(&self, home: &Path) -> Option<DrillConfig> {
        Some(DrillConfig {
            host: Arc::new(self.hypervisor()?),
            labs: apart(LAB_SOCKET, "lab", home),
            folder: std::path::absolute(&self.drills.value).ok()?,
            libvirt: FOLDERS.into(),
            hooks: self.hooks.value.clone(),
            memory: host::memory("MemTotal").unwrap_or(0) / 100 * self.drill_memory.value,
        })
    }

    /// The worker's configuration for the VMs on its host.
    pub fn live(&self, home: &Path) -> LiveConfig {
        LiveConfig {
            hypervisor: self.hypervisor().map(|virsh| Arc::new(virsh) as Arc<dyn Hypervisor>),
            guards: Arc::new(apart(GUARD_SOCKET, "guard", home)),
            folders: FOLDERS.into(),
            scratch: self.scratch.value.clone(),
            scratch_free: self.scratch_free.value,
            job_max: self.job_max.value,
            freeze_max: self.freeze_max.value,
            bitmaps: self.bitmaps.value,
            secrets: SecretFolders {
                given: self.secrets.value.clone(),
                own: home.join("machine-secrets"),
            },
            providers: self.providers.value.clone(),
            offers: std::path::absolute(&self.offers.value).unwrap_or_default(),
            shared: std::path::absolute(&self.drills.value).unwrap_or_default(),
        }
    }
}

/// The launcher of detached processes that serve recovery points.
pub fn servers(home: &Path) -> DetachedLauncher {
    apart(SERVE_SOCKET, "serve", home)
}

/// A launcher of detached processes. It uses the host's service at `socket`, or else runs this subcommand of `tresor worker`.
fn apart(socket: &str, verb: &str, home: &Path) -> DetachedLauncher {
    let words = ["worker", verb, "--home"].map(Into::into);
    let command = std::env::current_exe().ok().map(|program| {
        let program = std::iter::once(program.into_os_string());
        program.chain(words).chain([home.as_os_str().to_owned()]).collect()
    });
    DetachedLauncher {
        socket: socket.into(),
        command: command.unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_a_part_of_the_disks_and_a_job_ends_within_a_week() {
        for (text, percent) in [("10%", Some(10)), ("0 %", Some(0)), ("10", None), ("101%", None)] {
            assert_eq!(parse_percent(text).ok(), percent, "{text}");
        }
        for (text, hours) in [("12h", Some(12)), ("168h", Some(168)), ("0s", None), ("169h", None)] {
            let longest = hours.map(|hours| Duration::from_secs(hours * 3600));
            assert_eq!(parse_job_max(text).ok(), longest, "{text}");
        }
    }
}
