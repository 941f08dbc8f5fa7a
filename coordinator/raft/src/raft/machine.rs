//! The interface to the state machine.

use crate::store::{Row, RowChange};

/// What an entry did.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied<R> {
    /// The answer for who proposed it.
    pub reply: R,
    /// The rows that are different now: together with all rows before, exactly what [`Machine::load`] needs to make the same machine.
    pub rows: Vec<RowChange>,
}

/// A state machine: a value that entries change, the same way on every member.
///
/// It has no clock, no randomness and no order that differs between two runs.
pub trait Machine: Sized + Send + 'static {
    /// What an entry is answered with.
    type Reply: Send;
    /// Why an entry or rows cannot be understood.
    type Error: std::error::Error + Send + Sync + 'static;

    /// Applies a committed entry. What the machine does not allow is a reply, not an error.
    ///
    /// # Errors
    /// If the entry cannot be decoded, for instance after an upgrade of other members. This member stops, because the
    /// others go on with a state that it would not have.
    fn apply(&mut self, index: u64, entry: &[u8]) -> Result<Applied<Self::Reply>, Self::Error>;

    /// Makes the machine that all changed rows together describe. They come in order of table and key.
    fn load(rows: &mut dyn Iterator<Item = Row>) -> Result<Self, Self::Error>;
}
