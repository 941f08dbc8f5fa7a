//! Errors of a store.

use tresor_vocabulary::ids::{MemberId, hex};

/// Why a store cannot be opened, read or written. After a failed write, the store refuses further writes until it is reopened.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The disk is full. Nothing that was acknowledged is lost.
    #[error("no space left to {what}")]
    Full {
        /// `write to the log`, …
        what: &'static str,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("could not {what}")]
    Disk {
        /// `write to the log`, …
        what: &'static str,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("the store is in use by another process")]
    Locked,
    #[error("there is no store here")]
    Missing,
    #[error("there is a store of member {0} here already")]
    Exists(MemberId),
    #[error("the store has format {found}, this program reads {known}")]
    Version { found: u32, known: u32 },
    #[error("the store belongs to member {found}, not {expected}")]
    ForeignMember { found: MemberId, expected: MemberId },
    #[error("the store belongs to cluster {}, not {}", hex(.found), hex(.expected))]
    ForeignCluster { found: [u8; 16], expected: [u8; 16] },
    #[error("{what} is damaged: {why}")]
    Corrupt {
        /// `entry 17 of the log`, `the vote`, …
        what: String,
        why: &'static str,
    },
    #[error("the database is damaged")]
    Damaged(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("the log lacks entry {missing}; the next one is {next}")]
    Gap { missing: u64, next: u64 },
    #[error("rows are applied up to entry {applied}, but only {commit} is committed")]
    AppliedPastCommit { applied: u64, commit: u64 },
    #[error("entry {commit} is committed, but the log ends at {last}")]
    CommitPastLog { commit: u64, last: u64 },
    #[error("{what} has {bytes} bytes, {max} are allowed")]
    TooLarge {
        /// `a row's key`, …
        what: &'static str,
        bytes: usize,
        max: usize,
    },
    /// A bug in the caller's order of calls, caught before anything was written.
    #[error("refused to write: {0}")]
    Order(&'static str),
    #[error("an earlier write failed; the store must be opened again")]
    Failed,
    /// The received snapshot differs from what its sender read.
    #[error("the snapshot is not whole: {0}")]
    Snapshot(&'static str),
}

impl StoreError {
    pub fn corrupt(what: impl Into<String>, why: &'static str) -> Self {
        Self::Corrupt { what: what.into(), why }
    }

    pub(super) fn check_size(what: &'static str, bytes: usize, max: usize) -> Result<(), Self> {
        match bytes > max {
            true => Err(Self::TooLarge { what, bytes, max }),
            false => Ok(()),
        }
    }
}
