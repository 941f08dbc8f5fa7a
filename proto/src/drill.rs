//! What workers and coordinators share about drills: checks, results, and the mark of their VMs.

use std::fmt;
use std::net::Ipv4Addr;
use std::num::NonZeroU16;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use tresor_vocabulary::ids::MachineId;

/// The name of the check that every drill makes: the point's recipes, and the chunks that the boot reads.
pub const DATA_CHECK: &str = "data";
const HOOK_NAME_MAX: usize = 64;

/// A sign that a guest works.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Check {
    /// The guest agent answers.
    Agent,
    /// A TCP port accepts a connection, at this address or at any address of the guest.
    Port(Option<Ipv4Addr>, NonZeroU16),
    /// A program of the hook directory succeeds inside the lab.
    Hook(String),
}

impl FromStr for Check {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_name = |name: &str| {
            let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
            is_plain && (1..=HOOK_NAME_MAX).contains(&name.len()) && !name.starts_with('.')
        };
        let parse = || match *text.trim().split([':', ' ']).collect::<Vec<_>>() {
            ["agent"] => Some(Self::Agent),
            ["port", port] => Some(Self::Port(None, port.parse().ok()?)),
            ["port", ip, port] => Some(Self::Port(Some(ip.parse().ok()?), port.parse().ok()?)),
            ["hook", name] if is_name(name) => Some(Self::Hook(name.to_owned())),
            _ => None,
        };
        parse().ok_or_else(|| {
            let text: String = text.chars().take(80).collect();
            format!("{text:?} is not a check; write agent, port:5432, port:10.0.0.5:5432 or hook:NAME")
        })
    }
}

impl fmt::Display for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Agent => f.write_str("agent"),
            Self::Port(None, port) => write!(f, "port:{port}"),
            Self::Port(Some(ip), port) => write!(f, "port:{ip}:{port}"),
            Self::Hook(name) => write!(f, "hook:{name}"),
        }
    }
}

/// The result of a drill or a check, from best to worst. The coordinators' log stores its position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DrillResult {
    /// The guest works.
    Passed,
    /// The drill could not tell.
    Unproven,
    /// The point does not give a working guest.
    Failed,
}

impl DrillResult {
    /// Its name in messages and JSON.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Passed => "passed",
            Self::Unproven => "unproven",
            Self::Failed => "failed",
        }
    }

    /// Parses a name. An unknown name proves nothing.
    pub fn of(word: &str) -> Self {
        let known = [Self::Passed, Self::Failed]
            .into_iter()
            .find(|result| result.word() == word);
        known.unwrap_or(Self::Unproven)
    }
}

/// The first bytes of the UUID of a drill's VM. With the mark in the UUID, a list of VMs is enough to skip it.
const DRILL_MARK: &[u8] = b"tresor";

/// Turns a random UUID into that of a drill's VM.
pub fn mark_as_drill(mut machine: MachineId) -> MachineId {
    machine.0[..DRILL_MARK.len()].copy_from_slice(DRILL_MARK);
    machine
}

/// ◆ Workers and coordinators both skip such a VM, so its disks never become a point.
pub fn is_drill(machine: MachineId) -> bool {
    machine.0.starts_with(DRILL_MARK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_is_a_name_and_never_a_command() {
        for text in ["agent", "port:22", "port:10.0.0.5:5432", "hook:db-query.sh"] {
            assert_eq!(text.parse().map(|check: Check| check.to_string()).as_deref(), Ok(text));
        }
        assert_eq!("port 22".parse::<Check>(), "port:22".parse());
        for text in [
            "",
            "ping",
            "port:0",
            "port:65536",
            "port:web:80",
            "hook:",
            "hook:../sh",
            "hook:/bin/sh",
            "hook:a b",
        ] {
            assert!(text.parse::<Check>().is_err(), "{text}");
        }
    }
}
