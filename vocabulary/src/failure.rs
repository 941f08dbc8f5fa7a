//! Kinds of failure, each named for its remedy.
//!
//! Retries, hints, exit codes, status codes and metrics depend on a failure's kind, never on its text.

use std::io::{self, ErrorKind};

use serde::{Deserialize, Serialize};

/// The kind of a failure, by remedy.
///
/// The log stores a kind by its position in this list, so append new ones. [`Self::Lost`] and [`Self::Cancelled`] only ever end job attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Kind {
    /// A transient failure, such as a timeout, throttling or a lost answer. Retry later.
    Retry,
    /// The request cannot work as it is. Change it.
    Invalid,
    /// The requested thing does not exist.
    Missing,
    /// The bytes differ from those written, and need repair.
    Corrupt,
    /// Another owner holds the resource. Wait for it.
    Fenced,
    /// Space is exhausted. Free some.
    Full,
    /// A permission or the right key is missing.
    Denied,
    /// A defect in Tresor.
    Bug,
    /// The job's worker stopped or became unreachable. Another worker can run the job.
    Lost,
    /// The job was cancelled; no remedy is needed.
    Cancelled,
    /// A newer version wrote the data, so upgrade. This is never damage.
    Unsupported,
}

impl Kind {
    /// All variants, in declaration order.
    pub const ALL: [Self; 11] = [
        Self::Retry,
        Self::Invalid,
        Self::Missing,
        Self::Corrupt,
        Self::Fenced,
        Self::Full,
        Self::Denied,
        Self::Bug,
        Self::Lost,
        Self::Cancelled,
        Self::Unsupported,
    ];

    /// Its name in messages, metrics and JSON.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Retry => "retry",
            Self::Invalid => "invalid",
            Self::Missing => "missing",
            Self::Corrupt => "corrupt",
            Self::Fenced => "fenced",
            Self::Full => "full",
            Self::Denied => "denied",
            Self::Bug => "bug",
            Self::Lost => "lost",
            Self::Cancelled => "cancelled",
            Self::Unsupported => "unsupported",
        }
    }

    /// Parses a name. `None` for an unknown one, such as that of a later version.
    pub fn of(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.word() == word)
    }

    /// The kind of an error of the operating system. None if only the caller can tell.
    pub fn of_system(error: &io::Error) -> Option<Self> {
        match error.kind() {
            ErrorKind::NotFound => Some(Self::Missing),
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => Some(Self::Denied),
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Some(Self::Full),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_kind_keeps_its_place_in_the_log_and_has_a_word_of_its_own() {
        for (place, kind) in Kind::ALL.into_iter().enumerate() {
            assert_eq!(kind as usize, place, "{kind:?}");
            assert_eq!(Kind::of(kind.word()), Some(kind));
        }
        assert_eq!(
            (Kind::Retry as u8, Kind::Bug as u8, Kind::Unsupported as u8),
            (0, 7, 10)
        );
        for word in ["", "Retry", "later"] {
            assert_eq!(Kind::of(word), None);
        }
    }

    #[test]
    fn an_error_of_the_system_says_what_helps_where_that_is_certain() {
        // ENOENT, EACCES, EROFS, ENOSPC, EIO.
        let kinds = [2, 13, 30, 28, 5].map(|number| Kind::of_system(&io::Error::from_raw_os_error(number)));
        let denied = Some(Kind::Denied);
        assert_eq!(kinds, [Some(Kind::Missing), denied, denied, Some(Kind::Full), None]);
    }
}
