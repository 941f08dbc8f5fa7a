//! Errors of QEMU's tools.

use std::io;
use std::time::Duration;

use tresor_vocabulary::failure::Kind;
use tresor_worker_nbd::NbdError;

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
        /// The end of its error output, without line breaks.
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

    pub fn hint(&self) -> Option<&'static str> {
        match self {
            Self::NotInstalled { program: "virsh" } => Some("install libvirt-clients"),
            Self::NotInstalled {
                program: "qemu-system-x86_64",
            } => Some("install qemu-system-x86"),
            Self::NotInstalled { .. } => Some("install qemu-utils"),
            Self::Failed {
                cause: Cause::Locked, ..
            } => Some("stop the VM or the program that uses the image"),
            Self::Name => Some("rename the file, or use a symbolic link to it"),
            _ => None,
        }
    }
}

/// Why a program failed, as far as known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// Another process has locked the image.
    Locked,
    /// The disk is full, or the quota is exceeded.
    Full,
    Denied,
    Missing,
    /// An I/O error of the disk or its server, possibly transient.
    Failing,
    Other,
}

impl Cause {
    /// Classifies an error message. QEMU gives causes only as text: the system's error string, or its own lock message, follows the last colon.
    /// The text before it may contain any path.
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
            // The same error on a raw disk has this kind, too.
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
