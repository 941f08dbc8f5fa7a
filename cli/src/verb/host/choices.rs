//! What the operator has chosen for this host, over all runs of `tresor setup`. Pure.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Component, Path, PathBuf};

use serde::{Deserialize, Serialize};
use tresor_cli_base::args::{HostRole, SetupArgs};
use tresor_cli_base::config::address::{check_cluster_name, parse_addresses};
use tresor_cli_base::error::CliError;
use tresor_cli_commands::login::parse_fingerprint;

use super::unit::Unit;

pub(super) const FILE: &str = "/etc/tresor/setup.toml";
const HEADER: &str =
    "# The choices of `tresor setup`. To withdraw a right, remove it here and run that command again.\n";
const IMAGES: &str = "/var/lib/libvirt/images";
/// libvirt creates this directory only for its first VM with a TPM, and a unit cannot write to one that appears later.
const TPM_STATES: &str = "/var/lib/libvirt/swtpm";
/// A service that may write in or above these directories could take over the host.
const SYSTEM_DIRECTORIES: [&str; 15] = [
    "/bin",
    "/boot",
    "/dev",
    "/etc",
    "/lib",
    "/lib32",
    "/lib64",
    "/libx32",
    "/proc",
    "/run",
    "/sbin",
    "/sys",
    "/usr",
    "/var/lock",
    "/var/run",
];
const CONSOLE_PORT: u16 = 7424;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Choices {
    pub roles: BTreeSet<HostRole>,
    /// The name of the cluster that this host has bootstrapped, and of the login to it.
    pub cluster: Option<String>,
    /// Addresses, separated by commas.
    pub coordinators: Option<String>,
    pub ca_fingerprint: Option<String>,
    pub store_dirs: BTreeSet<PathBuf>,
    pub restore_dirs: BTreeSet<PathBuf>,
    pub restore_devices: bool,
    /// Earlier versions refuse an unknown key, so it is written only if set.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub nfs: bool,
    pub scratch_dir: Option<PathBuf>,
    pub libvirt_hook: bool,
    pub console_listen: Option<SocketAddr>,
    pub console_tls: Option<ConsoleTls>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum ConsoleTls {
    SelfSigned,
    BehindProxy,
    Files { certificate: PathBuf, key: PathBuf },
}

impl Choices {
    pub(super) fn parse(text: &str) -> Result<Self, CliError> {
        toml::from_str(text).map_err(|error| {
            let before = error.span().and_then(|span| text.get(..span.start));
            let line = before.map(|before| format!(", line {}", before.matches('\n').count() + 1));
            CliError::usage(format!("{FILE}{}: {}", line.unwrap_or_default(), error.message()))
        })
    }

    pub(super) fn text(&self) -> String {
        HEADER.to_owned() + &toml::to_string(self).expect("checked paths are UTF-8")
    }

    /// Adds the arguments of one run. `address` is that of this host's coordinator.
    pub(super) fn with(mut self, args: &SetupArgs, address: &str) -> Result<Self, CliError> {
        if args.roles.contains(&HostRole::Hypervisor) && !self.has(HostRole::Hypervisor) {
            self.restore_dirs.insert(IMAGES.into());
        }
        self.roles.extend(&args.roles);
        if let Some(name) = &args.init {
            if !self.has(HostRole::Coordinator) {
                return Err(CliError::usage("--init needs the role coordinator"));
            }
            (self.cluster, self.coordinators) = (Some(name.clone()), Some(address.to_owned()));
        }
        let without_spaces = |list: &str| Vec::from_iter(list.split(',').map(str::trim)).join(",");
        self.coordinators = args.join.as_deref().map(without_spaces).or(self.coordinators);
        args.store_dirs
            .iter()
            .chain(&args.restore_dirs)
            .try_for_each(|path| check_single(path))?;
        self.ca_fingerprint = args.ca_fingerprint.clone().or(self.ca_fingerprint);
        self.store_dirs.extend(args.store_dirs.iter().cloned());
        self.restore_dirs.extend(args.restore_dirs.iter().cloned());
        self.restore_devices |= args.restore_devices;
        if args.no_restores {
            (self.restore_dirs, self.restore_devices) = (BTreeSet::new(), false);
        }
        self.scratch_dir = args.scratch_dir.clone().or(self.scratch_dir);
        self.nfs |= args.nfs;
        self.libvirt_hook |= args.libvirt_hook;
        self.console_listen = args.listen.or(self.console_listen);
        if let Some((certificate, key)) = args.certificate.clone().zip(args.key.clone()) {
            self.console_tls = Some(ConsoleTls::Files { certificate, key });
        } else if args.behind_proxy {
            self.console_tls = Some(ConsoleTls::BehindProxy);
        } else if args.self_signed || self.has(HostRole::Console) && self.console_tls.is_none() {
            self.console_tls = Some(ConsoleTls::SelfSigned);
        }
        self.check_roles()?;
        self.check_values()?;
        Ok(self)
    }

    fn check_roles(&self) -> Result<(), CliError> {
        let of_cluster = [HostRole::Coordinator, HostRole::Worker, HostRole::Console];
        let is_in_cluster = of_cluster.iter().any(|role| self.has(*role)) || self.coordinators.is_some();
        let has_console_options = self.console_tls.is_some() || self.console_listen.is_some();
        let problem = if self.roles.is_empty() {
            "name this host's roles: standalone, coordinator, worker, hypervisor or console"
        } else if self.has(HostRole::Standalone) && is_in_cluster {
            "a standalone host belongs to no cluster, so its only other role can be hypervisor"
        } else if self.job_unit().is_none() && (self.restores() || !self.store_dirs.is_empty()) {
            "directories for stores and restores need the role worker, hypervisor or standalone"
        } else if self.job_unit().is_none() && self.nfs {
            "--nfs needs the role worker, hypervisor or standalone"
        } else if !self.has(HostRole::Hypervisor) && (self.libvirt_hook || self.scratch_dir.is_some()) {
            "--libvirt-hook and --scratch-dir need the role hypervisor"
        } else if !self.has(HostRole::Console) && has_console_options {
            "--listen, --self-signed, --certificate and --behind-proxy need the role console"
        } else {
            return Ok(());
        };
        Err(CliError::usage_hint(
            problem,
            format!("`tresor setup --help` has examples; {FILE} has the choices of earlier runs"),
        ))
    }

    fn check_values(&self) -> Result<(), CliError> {
        self.cluster
            .as_deref()
            .map(check_cluster_name)
            .transpose()
            .map_err(CliError::usage)?;
        self.coordinators
            .as_deref()
            .map(parse_addresses)
            .transpose()
            .map_err(CliError::usage)?;
        self.coordinators.as_deref().map(check_word).transpose()?;
        self.ca_fingerprint.as_deref().map(parse_fingerprint).transpose()?;
        if let Some(ConsoleTls::Files { certificate, key }) = &self.console_tls {
            check_path(certificate)?;
            check_path(key)?;
        }
        for directory in self
            .store_dirs
            .iter()
            .chain(&self.restore_dirs)
            .chain(&self.scratch_dir)
        {
            check_path(directory)?;
            if directory.parent().is_none() || SYSTEM_DIRECTORIES.iter().any(|system| directory.starts_with(system)) {
                return Err(CliError::usage(format!(
                    "{} is a directory of the system",
                    directory.display()
                )));
            }
        }
        Ok(())
    }

    pub(super) fn has(&self, role: HostRole) -> bool {
        self.roles.contains(&role)
    }

    /// The unit that runs this host's jobs.
    pub(super) fn job_unit(&self) -> Option<Unit> {
        match self.has(HostRole::Standalone) {
            true => Some(Unit::Node),
            false => (self.has(HostRole::Worker) || self.has(HostRole::Hypervisor)).then_some(Unit::Worker),
        }
    }

    pub(super) fn needs(&self, unit: Unit) -> bool {
        match unit {
            Unit::Coordinator => self.has(HostRole::Coordinator),
            Unit::Console => self.has(HostRole::Console),
            Unit::Guard | Unit::Lab => self.has(HostRole::Hypervisor),
            Unit::Serve => self.job_unit().is_some(),
            Unit::Worker | Unit::Node => self.job_unit() == Some(unit),
        }
    }

    pub(super) fn restores(&self) -> bool {
        self.restore_devices || !self.restore_dirs.is_empty()
    }

    /// All directories that restores write.
    pub(super) fn restore_targets(&self) -> Vec<PathBuf> {
        let tpm = (self.restores() && self.has(HostRole::Hypervisor)).then(|| TPM_STATES.into());
        self.restore_dirs.iter().cloned().chain(tpm).collect()
    }

    pub(super) fn console_address(&self) -> SocketAddr {
        self.console_listen.unwrap_or(match self.console_tls {
            Some(ConsoleTls::BehindProxy) => (Ipv4Addr::LOCALHOST, CONSOLE_PORT).into(),
            _ => (Ipv4Addr::UNSPECIFIED, CONSOLE_PORT).into(),
        })
    }

    /// What the services may do on this host, as sentences for the operator.
    pub(super) fn rights(&self) -> Vec<String> {
        let mut rights = Vec::new();
        if self.job_unit().is_some() {
            rights.push(String::from("read every file and block device"));
        }
        if self.has(HostRole::Hypervisor) {
            rights.push(String::from(
                "control all VMs through libvirt, which equals root on this host",
            ));
        }
        let targets = self.restore_targets();
        rights.extend(
            targets
                .iter()
                .map(|path| format!("write in {} like root, for restores", path.display())),
        );
        if self.restore_devices {
            rights.push(String::from(
                "write to all device-mapper devices, and inspect every process",
            ));
        }
        if self.nfs {
            rights.push(String::from(
                "take the id of any user, for images on NFS, which equals root on this host",
            ));
        }
        let own = self.store_dirs.iter().chain(&self.scratch_dir);
        rights.extend(own.map(|path| format!("write in {}", path.display())));
        for (unit, port) in [(Unit::Coordinator, 7420), (Unit::Worker, 7422)] {
            if self.needs(unit) {
                rights.push(format!(
                    "listen on the network as a {}, by default at port {port}",
                    unit.word()
                ));
            }
        }
        if self.has(HostRole::Console) {
            rights.push(format!("serve the console at {}", self.console_address()));
        }
        rights
    }
}

/// Refuses the characters that have a meaning in a unit file.
pub(super) fn check_word(text: &str) -> Result<(), CliError> {
    match text.is_empty()
        || text.contains(|c: char| c.is_whitespace() || c.is_control() || "\"'\\%$`\u{fffd}".contains(c))
    {
        true => Err(CliError::usage(format!(
            "{text:?} cannot stand in a unit file: leave out spaces, quotes, \\, % and $"
        ))),
        false => Ok(()),
    }
}

/// A list would otherwise become one directory with a comma in its name.
fn check_single(path: &Path) -> Result<(), CliError> {
    match path.to_string_lossy().contains(",/") {
        true => Err(CliError::usage_hint(
            format!("{} looks like a list of directories", path.display()),
            "repeat the option for each directory",
        )),
        false => Ok(()),
    }
}

fn check_path(path: &Path) -> Result<(), CliError> {
    check_word(&path.to_string_lossy())?;
    match path.is_absolute() && path.components().all(|part| part != Component::ParentDir) {
        true => Ok(()),
        false => Err(CliError::usage(format!(
            "{} must be an absolute path without ..",
            path.display()
        ))),
    }
}
