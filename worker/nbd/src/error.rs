//! Errors of the NBD client.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use tresor_vocabulary::failure::Kind;

#[derive(Debug, Clone, thiserror::Error)]
pub enum NbdError {
    #[error("could not connect to the NBD server at {}: {why}", socket.display())]
    Connect { socket: PathBuf, why: String },
    #[error("the NBD server closed the connection: {why}")]
    Disconnected { why: String },
    #[error("the NBD server did not answer {what} within {} s", after.as_secs())]
    TimedOut {
        /// `read`, `handshake`, …
        what: &'static str,
        after: Duration,
    },
    #[error("the NBD server broke the protocol: {why}")]
    Protocol { why: &'static str },
    #[error("the NBD server refused export {export:?}: {why}")]
    Refused { export: String, why: String },
    #[error("the NBD server could not {what}: {}", errno.phrase())]
    Failed {
        /// `read`, `write`, …
        what: &'static str,
        errno: NbdErrno,
    },
    #[error("the NBD export cannot {what}: {why}")]
    Unsupported {
        /// `write`, …
        what: &'static str,
        why: &'static str,
    },
}

/// The protocol's error numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NbdErrno {
    Permission,
    Io,
    Memory,
    Invalid,
    NoSpace,
    Overflow,
    NotSupported,
    ShuttingDown,
    Other(u32),
}

impl NbdErrno {
    pub const fn from_wire(number: u32) -> Self {
        match number {
            1 => Self::Permission,
            5 => Self::Io,
            12 => Self::Memory,
            22 => Self::Invalid,
            28 => Self::NoSpace,
            75 => Self::Overflow,
            95 => Self::NotSupported,
            108 => Self::ShuttingDown,
            other => Self::Other(other),
        }
    }

    pub const fn phrase(self) -> &'static str {
        match self {
            Self::Permission => "operation not permitted",
            Self::Io => "input/output error",
            Self::Memory => "out of memory",
            Self::Invalid => "invalid argument",
            Self::NoSpace => "no space left",
            Self::Overflow => "value too large",
            Self::NotSupported => "not supported",
            Self::ShuttingDown => "server is shutting down",
            Self::Other(_) => "unknown error",
        }
    }
}

impl NbdError {
    pub fn kind(&self) -> Kind {
        match self {
            Self::Connect { .. } | Self::Disconnected { .. } | Self::TimedOut { .. } => Kind::Retry,
            Self::Protocol { .. } => Kind::Corrupt,
            Self::Refused { .. } | Self::Unsupported { .. } => Kind::Invalid,
            Self::Failed { errno, .. } => match errno {
                NbdErrno::Permission => Kind::Denied,
                NbdErrno::NoSpace => Kind::Full,
                NbdErrno::Invalid | NbdErrno::Overflow | NbdErrno::NotSupported => Kind::Invalid,
                _ => Kind::Retry,
            },
        }
    }

    pub(super) fn unsupported(what: &'static str, why: &'static str) -> Self {
        Self::Unsupported { what, why }
    }
}

impl From<io::Error> for NbdError {
    fn from(error: io::Error) -> Self {
        Self::Disconnected { why: error.to_string() }
    }
}
