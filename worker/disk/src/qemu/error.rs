//! Errors of QEMU's tools.

use std::io;
use std::time::Duration;

use tresor_vocabulary::failure::Kind;

use crate::nbd::NbdError;

/// Why a QEMU tool did not do what was asked.
#[derive(Debug, thiserror::Error)]
pub enum QemuError {
    #[error("{program} is not installed")]
    NotInstalled {
        /// `qemu-nbd`, `qemu-img` or `virsh`.
        program: &'static str,
    },
    #[error("could not start {program}")]
    Start { program: &'static str, source: io::Error },
    #[error("{program} failed: {message}")]
    Failed {
        program: &'static str,
        /// The end of what it said, without line breaks.
        message: String,
        cause: Cause,
    },
    #[error("{program} did not {what} within {} s", after.as_secs())]
    TimedOut {
        program: &'static str,
        what: &'static str,
        after: Duration,
    },
    #[error("the path is not UTF-8, which QEMU needs")]
    Name,
    #[error("the image's server failed")]
    Nbd { source: NbdError },
}

impl QemuError {
    /// What helps.
    pub fn kind(&self) -> Kind {
        match self {
            Self::NotInstalled { .. } => Kind::Missing,
            Self::Start { source, .. } => crate::source::io_kind(source),
            Self::Failed { cause, .. } => cause.kind(),
            Self::TimedOut { .. } => Kind::Retry,
            Self::Name => Kind::Invalid,
            Self::Nbd { source } => source.kind(),
        }
    }

    /// What a person can do.
    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Self::NotInstalled { program: "virsh" } => Some("install libvirt-clients"),
            Self::NotInstalled {
                program: "qemu-system-x86_64",
            } => Some("install qemu-system-x86"),
            Self::NotInstalled { .. } => Some("install qemu-utils"),
            Self::Failed {
                cause: Cause::Locked, ..
            } => Some("stop the machine or the program that uses the image"),
            Self::Name => Some("rename the file, or use a symbolic link to it"),
            _ => None,
        }
    }
}

/// Why a program ended, as far as it is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// Somebody else uses the image.
    Locked,
    /// No space, or no more for this user.
    Full,
    Denied,
    Missing,
    /// The disk or its server does not work, which may pass.
    Failing,
    /// Something else, which the message tells.
    Other,
}

impl Cause {
    /// Of a complaint. QEMU tells causes as text only: the system's words for an error stand at the end, behind a colon, and what it says of its own locks
    /// is all that stands there. What is before may hold any path.
    pub(super) fn of(complaint: &str) -> Self {
        let end = complaint.rsplit(": ").next().unwrap_or_default();
        match end.trim_end_matches('.') {
            "No space left on device" | "Disk quota exceeded" | "File too large" => Self::Full,
            "Permission denied" | "Operation not permitted" | "Read-only file system" => Self::Denied,
            "No such file or directory" => Self::Missing,
            "Input/output error"
            | "Remote I/O error"
            | "Stale file handle"
            | "Connection timed out"
            | "Host is down" => Self::Failing,
            "Resource temporarily unavailable" => Self::Locked,
            lock if lock.starts_with("Failed to get ") && lock.ends_with(" lock") => Self::Locked,
            lock if lock.starts_with("Failed to lock byte ") => Self::Locked,
            _ => Self::Other,
        }
    }

    fn kind(self) -> Kind {
        match self {
            Self::Locked => Kind::Fenced,
            Self::Full => Kind::Full,
            Self::Denied => Kind::Denied,
            Self::Missing => Kind::Missing,
            // A raw disk has the same kind.
            Self::Failing => Kind::Retry,
            Self::Other => Kind::Invalid,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_what_stands_at_the_end_and_no_word_of_a_path() {
        for (complaint, cause) in [
            ("Failed to get shared \"write\" lock", Cause::Locked),
            ("Failed to lock byte 100", Cause::Locked),
            (
                "Failed to lock byte 100: Resource temporarily unavailable",
                Cause::Locked,
            ),
            ("Could not open '/vm/a.qcow2': Permission denied", Cause::Denied),
            (
                "/vm/a.qcow2: Could not create '/vm/a.qcow2': No such file or directory",
                Cause::Missing,
            ),
            ("Could not resize image: No space left on device", Cause::Full),
            ("Could not open '/vm/a.qcow2': Input/output error", Cause::Failing),
            ("Could not open '/blocks/lock: No space left on device'", Cause::Other),
            (
                "Could not open '/vm/Permission denied.qcow2': Invalid argument",
                Cause::Other,
            ),
            ("block-vpc: the image has been truncated.", Cause::Other),
        ] {
            assert_eq!(Cause::of(complaint), cause, "{complaint}");
        }
    }
}
