//! The interface to the state machine.

use crate::store::{Row, RowChange};

/// The result of applying an entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied<R> {
    /// The reply to the proposer.
    pub reply: R,
    /// The changed rows. Together with all earlier rows, they are exactly what [`Machine::load`] needs to rebuild this machine.
    pub rows: Vec<RowChange>,
}

/// A replicated state machine. It must be deterministic: no clock, no randomness, and no order that differs between runs.
pub trait Machine: Sized + Send + 'static {
    type Reply: Send;
    /// Why an entry or rows cannot be decoded.
    type Error: std::error::Error + Send + Sync + 'static;

    /// Applies a committed entry. A rejected command yields a reply, not an error.
    ///
    /// # Errors
    /// If the entry cannot be decoded, for instance after an upgrade of other members. This member stops, because its state would diverge.
    fn apply(&mut self, index: u64, entry: &[u8]) -> Result<Applied<Self::Reply>, Self::Error>;

    /// Rebuilds the machine from its rows, which come sorted by table and key.
    fn load(rows: &mut dyn Iterator<Item = Row>) -> Result<Self, Self::Error>;
}
