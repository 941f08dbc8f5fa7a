//! The units of the package.

use std::fmt;
use std::path::{Path, PathBuf};

use tresor_cli_base::args::HostRole;
use tresor_worker::doctor;

use super::HOME;

/// In the order in which they start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Unit {
    Coordinator,
    Guard,
    Serve,
    Lab,
    Worker,
    Node,
    Console,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct UnitState {
    pub is_enabled: bool,
    pub is_active: bool,
    /// Its process has ended, whether or not systemd will start it again.
    pub has_failed: bool,
    /// Its settings or drop-ins have changed since its process started.
    pub has_old_settings: bool,
    /// An upgrade has replaced the program that it runs.
    pub has_old_program: bool,
}

impl Unit {
    pub(super) const ALL: [Self; 7] = [
        Self::Coordinator,
        Self::Guard,
        Self::Serve,
        Self::Lab,
        Self::Worker,
        Self::Node,
        Self::Console,
    ];

    /// The units that a role may use.
    pub(super) fn of_role(role: HostRole) -> &'static [Self] {
        match role {
            HostRole::Coordinator => &[Self::Coordinator],
            HostRole::Console => &[Self::Console],
            HostRole::Standalone | HostRole::Worker | HostRole::Hypervisor => {
                &[Self::Guard, Self::Serve, Self::Lab, Self::Worker, Self::Node]
            }
        }
    }

    /// The operator's file with its options.
    pub(super) fn environment_file(self) -> PathBuf {
        format!("/etc/tresor/{}.env", self.word()).into()
    }

    pub(super) fn word(self) -> &'static str {
        match self {
            Self::Coordinator => "coordinator",
            Self::Guard => "guard",
            Self::Serve => "serve",
            Self::Lab => "lab",
            Self::Worker => "worker",
            Self::Node => "node",
            Self::Console => "console",
        }
    }

    /// Whether it is a socket that starts a service for each connection.
    pub(super) fn is_socket(self) -> bool {
        matches!(self, Self::Guard | Self::Serve | Self::Lab)
    }

    pub(super) fn drop_in_directory(self) -> PathBuf {
        let template = if self.is_socket() { "@" } else { "" };
        format!("/etc/systemd/system/tresor-{}{template}.service.d", self.word()).into()
    }

    /// The number sorts it before the operator's own drop-ins, so those win.
    pub(super) fn drop_in(self) -> PathBuf {
        self.drop_in_directory().join("10-setup.conf")
    }

    /// Where it answers requests for checks.
    pub(super) fn check_socket(self) -> PathBuf {
        let name = if self.is_socket() { "socket" } else { doctor::SOCKET };
        format!("/run/tresor-{}/{name}", self.word()).into()
    }

    /// The directory of a coordinator's or worker's identity.
    pub(super) fn identity(self) -> PathBuf {
        Path::new(HOME).join(self.word()).join("identity")
    }
}

impl fmt::Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_socket() { "socket" } else { "service" };
        write!(f, "tresor-{}.{kind}", self.word())
    }
}
