//! What a member stores: the log, its vote, the rows of the state machine, and the list of members. It is durable, and is checked when it is opened.
//!
//! ```text
//! Store      the rules: what may follow what, what stands in one batch, what must be synced
//!   Tables   the port: four ordered tables, atomic batches, a sync that is asked for   (tables)
//!     Rocks    on a disk                                                               (rocks)
//!     Memory   in memory, losing what was not synced when it is told to crash          (memory)
//!     Faulty   around another, failing on purpose                                      (faulty)
//! ```
//! All rules are above the interface to the disk. So simulations on `memory::Memory` run the same code as real disks.
//!
//! These invariants hold at any moment and after any crash, in memory and on disk:
//! 1. `compacted ≤ applied ≤ commit ≤ last`, and the log has every entry after `compacted` up to `last`.
//! 2. Rows are exactly the result of the entries up to `applied`. Rows, `applied`, members and `commit` change in one batch. It
//!    is not synced, because the entries are. A crash loses the newest batches first, so nothing survives that relies on a lost one.
//! 3. Entries and the vote that belongs to them are one batch.
//! 4. A snapshot never overwrites the current rows. It is loaded beside them and checked. One batch then installs it and empties the log.
//! 5. After a failed write nothing more is written. The disk's contents are unknown until the store is reopened.
//!
//! Read `types` and `tables`, then `open`, `log`, `rows`, and `incoming` and `outgoing` for snapshots.

#[cfg(test)]
pub(crate) mod conformance;
mod encode;
mod error;
#[cfg(any(test, feature = "testing"))]
pub mod faulty;
mod incoming;
mod log;
#[cfg(any(test, feature = "testing"))]
pub mod memory;
mod open;
mod outgoing;
pub mod rocks;
mod rows;
pub mod tables;
#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
mod types;

use self::incoming::Incoming;
use self::log::Directory;
use self::tables::{Batch, Durability, Family, Tables};

pub use encode::plain;
pub use encode::{ENTRY_BYTES_MAX, FORMAT_VERSION, ROW_BYTES_MAX, ROW_KEY_BYTES_MAX, ROW_TABLES};
pub use error::StoreError;
pub use incoming::PIECE_BYTES_MAX;
pub use log::RECENT_BYTES_MAX;
pub use outgoing::Outgoing;
pub use outgoing::{PIECE_BYTES, SnapshotEnd, SnapshotPiece};
pub use tresor_vocabulary::row::RowChange;
pub use types::{ADDRESS_BYTES_MAX, MEMBERS_MAX, Membership, Row, Stamp};
pub use types::{Entry, EntryKind, HardState, Member, Position};

#[doc(hidden)]
pub use crate::released::store::*;

pub struct Store<T: Tables> {
    tables: T,
    stamp: Stamp,
    hard: HardState,
    applied: Position,
    compacted: Position,
    membership: Membership,
    side: Side,
    log: Directory,
    incoming: Option<Incoming>,
    /// A write failed.
    failed: bool,
}

/// Which row family is active.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
enum Side {
    A,
    B,
}

impl Side {
    fn family(self) -> Family {
        match self {
            Self::A => Family::RowsA,
            Self::B => Family::RowsB,
        }
    }

    fn other(self) -> Self {
        match self {
            Self::A => Self::B,
            Self::B => Self::A,
        }
    }
}

impl<T: Tables> Store<T> {
    pub fn stamp(&self) -> Stamp {
        self.stamp
    }

    pub fn hard(&self) -> HardState {
        self.hard
    }

    pub fn applied(&self) -> Position {
        self.applied
    }

    pub fn compacted(&self) -> Position {
        self.compacted
    }

    /// The members as of the last entry applied.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// The index of the log's first entry, or of the next entry if the log is empty.
    pub fn first_index(&self) -> u64 {
        self.compacted.index + 1
    }

    /// The index of the log's last entry, or of the last compacted one if the log is empty.
    pub fn last_index(&self) -> u64 {
        self.log.last()
    }

    pub fn log_bytes(&self) -> u64 {
        self.log.bytes()
    }

    fn write(&mut self, batch: Batch, durability: Durability) -> Result<(), StoreError> {
        if self.failed {
            return Err(StoreError::Failed);
        }
        self.tables.write(batch, durability).inspect_err(|_| self.failed = true)
    }
}

fn order<T>(what: &'static str) -> Result<T, StoreError> {
    Err(StoreError::Order(what))
}
