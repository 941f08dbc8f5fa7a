//! The interface to a disk: four ordered tables. Each batch is written completely or not at all.
//!
//! Every implementation guarantees this, and the tests in `conformance` check it:
//! 1. A batch is atomic, in memory and on disk.
//! 2. When a write with [`Durability::Synced`] has returned, it and every earlier write survive a crash.
//! 3. After a crash, the tables contain the first writes up to some point. A later write never survives without the earlier ones.
//! 4. Reads see all writes that have returned, synced or not. A [`View`] sees exactly those that returned before it was made.
//! 5. After a failed write nobody knows whether it happened. The caller stops using the tables, and opens them again.

use super::StoreError;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// Entries of the log, by index.
    Log,
    /// Metadata by name, such as the stamp, the hard state and the applied index.
    Meta,
    /// Rows of the state machine, one side.
    RowsA,
    /// The other side of the rows. One side is active, and snapshots are loaded into the other.
    RowsB,
}

impl Family {
    pub const ALL: [Self; 4] = [Self::Log, Self::Meta, Self::RowsA, Self::RowsB];
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Op {
    Put {
        family: Family,
        key: Vec<u8>,
        value: Vec<u8>,
    },
    Delete {
        family: Family,
        key: Vec<u8>,
    },
    /// Removes all keys from `from` (included) to `to` (excluded).
    DeleteRange {
        family: Family,
        from: Vec<u8>,
        to: Vec<u8>,
    },
}

/// Operations that are applied atomically, in this order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Batch {
    ops: Vec<Op>,
}

impl Batch {
    pub fn put(&mut self, family: Family, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        self.ops.push(Op::Put {
            family,
            key: key.into(),
            value: value.into(),
        });
    }

    pub fn delete(&mut self, family: Family, key: impl Into<Vec<u8>>) {
        self.ops.push(Op::Delete {
            family,
            key: key.into(),
        });
    }

    /// Adds a range deletion. `to` is exclusive.
    pub fn delete_range(&mut self, family: Family, from: impl Into<Vec<u8>>, to: impl Into<Vec<u8>>) {
        self.ops.push(Op::DeleteRange {
            family,
            from: from.into(),
            to: to.into(),
        });
    }

    pub fn ops(&self) -> &[Op] {
        &self.ops
    }

    pub fn into_ops(self) -> Vec<Op> {
        self.ops
    }

    pub fn is_empty(&self) -> bool {
        self.ops.is_empty()
    }
}

/// When a write becomes durable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// Before the write returns.
    Synced,
    /// When a later write is synced.
    Later,
}

pub type Pair = (Vec<u8>, Vec<u8>);

/// The four tables of a store. They have a single writer.
pub trait Tables: Send + 'static {
    type View: View;

    /// Writes a batch. After [`StoreError::Full`] or [`StoreError::Disk`], it is unknown whether the batch was written.
    fn write(&mut self, batch: Batch, durability: Durability) -> Result<(), StoreError>;

    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError>;

    /// Reads pairs in the order of their keys, starting at `from`. Stops before keys and values exceed `bytes_max`, but
    /// returns at least one pair if there is any.
    fn scan(&self, family: Family, from: &[u8], bytes_max: usize) -> Result<Vec<Pair>, StoreError>;

    /// Takes a point-in-time view of a table, to read it in order while it changes. The cost does not depend on the table's size.
    fn view(&self, family: Family) -> Result<Self::View, StoreError>;
}

/// A point-in-time view of a table, read once from its first key to its last. It may move to another thread.
pub trait View: Send + 'static {
    /// The next pairs, limited as in [`Tables::scan`]. An empty result means that all were read.
    fn next(&mut self, bytes_max: usize) -> Result<Vec<Pair>, StoreError>;
}
