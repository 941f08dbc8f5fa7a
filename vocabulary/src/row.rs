//! The changes that a state machine hands to the store of its Raft log.

/// A row of the state machine, changed or removed by an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowChange {
    /// The state machine's own table number, below 255.
    pub table: u8,
    /// The row's key.
    pub key: Vec<u8>,
    /// The row's new content; `None` removes the row.
    pub value: Option<Vec<u8>>,
}
