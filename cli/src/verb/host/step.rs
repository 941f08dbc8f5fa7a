//! One change to a host, with its words for a plan and for a report.

use std::path::PathBuf;

use super::unit::Unit;
use super::{USER, choices};

pub(super) const HOOK_PATH: &str = "/etc/libvirt/hooks/qemu.d/tresor";
pub(super) const HOOK: &str = include_str!("../../../../deploy/libvirt/tresor");
/// The output of `cluster init` stays here until its token is in a login.
pub(super) const BOOTSTRAP_OUTPUT: &str = "/etc/credstore/tresor.bootstrap";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    Stores,
    Restores,
    Scratch,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    Record,
    Directory(PathBuf, Purpose),
    /// polkit ignores the extra groups of a service.
    JoinLibvirtGroup,
    InstallHook,
    WriteDropIn(Unit, String),
    RemoveDropIn(Unit),
    /// Its text has the CA's fingerprint, which an earlier step may have to create.
    WriteConsoleDropIn,
    Bootstrap,
    LogIn,
    Join(Unit),
    Enable(Unit),
    Start(Unit),
    Restart(Unit),
}

impl Step {
    /// Whether one of these units needs the step.
    pub(super) fn serves(&self, units: &[Unit]) -> bool {
        match self {
            Self::Record => true,
            Self::Directory(..) | Self::JoinLibvirtGroup | Self::InstallHook => {
                units.contains(&Unit::Worker) || units.contains(&Unit::Node)
            }
            Self::Bootstrap | Self::LogIn => units.contains(&Unit::Coordinator),
            Self::WriteConsoleDropIn => units.contains(&Unit::Console),
            Self::WriteDropIn(unit, _)
            | Self::RemoveDropIn(unit)
            | Self::Join(unit)
            | Self::Enable(unit)
            | Self::Start(unit)
            | Self::Restart(unit) => units.contains(unit),
        }
    }

    /// What `tresor setup` will do.
    pub(super) fn action(&self) -> String {
        match self {
            Self::Record => format!("record these choices in {}", choices::FILE),
            Self::Directory(path, Purpose::Restores) => format!("create {}", path.display()),
            Self::Directory(path, _) => format!(
                "create {} if it is missing, and give it to the user {USER}",
                path.display()
            ),
            Self::JoinLibvirtGroup => format!("add the user {USER} to the group libvirt"),
            Self::InstallHook => format!("install {HOOK_PATH} and reload libvirt; VMs keep running"),
            Self::WriteDropIn(unit, _) => format!("write {}", unit.drop_in().display()),
            Self::RemoveDropIn(unit) => format!("remove {}", unit.drop_in().display()),
            Self::WriteConsoleDropIn => format!("write {}", Unit::Console.drop_in().display()),
            Self::Bootstrap => String::from("bootstrap a new cluster"),
            Self::LogIn => String::from("log you in as its first administrator"),
            Self::Join(unit) => format!("start {unit}, and join the cluster as a {}", unit.word()),
            Self::Enable(unit) => format!("enable {unit}"),
            Self::Start(unit) => format!("start {unit}"),
            Self::Restart(unit @ (Unit::Worker | Unit::Node)) => format!("restart {unit}, which interrupts its jobs"),
            Self::Restart(unit) => format!("restart {unit}"),
        }
    }

    /// What `tresor doctor` reports while the step is due.
    pub(super) fn fault(&self) -> String {
        match self {
            Self::Record => format!("{} is missing", choices::FILE),
            Self::Directory(path, Purpose::Restores) => format!("{} is missing", path.display()),
            Self::Directory(path, _) => format!("{} is missing, is not mounted, or belongs to root", path.display()),
            Self::JoinLibvirtGroup => format!("the user {USER} is not in the group libvirt"),
            Self::InstallHook => format!("{HOOK_PATH} is missing or changed"),
            Self::WriteDropIn(unit, _) => format!("{} is missing or changed", unit.drop_in().display()),
            Self::RemoveDropIn(unit) => format!("{} grants rights that you have withdrawn", unit.drop_in().display()),
            Self::WriteConsoleDropIn => format!("{} is missing or changed", Unit::Console.drop_in().display()),
            Self::Bootstrap => String::from("the cluster does not exist"),
            Self::LogIn => format!("the first administrator's token is still in {BOOTSTRAP_OUTPUT}"),
            Self::Join(unit) => format!("the {} has joined no cluster", unit.word()),
            Self::Enable(unit) => format!("{unit} is not enabled"),
            Self::Start(unit) => format!("{unit} is not running"),
            Self::Restart(unit) => format!("{unit} needs a restart for changed settings"),
        }
    }
}
