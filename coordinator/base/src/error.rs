//! Errors that stop a member: unreadable bytes in its own log or rows.

/// A log entry that this program cannot decode. The member stops, because skipping the entry would make its state diverge.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// Written by a newer version.
    #[error("entry has form {form}, and this program knows up to {known}: update tresor on this coordinator")]
    Form { form: u16, known: u16 },
    #[error("entry cannot be read: {0}")]
    Damaged(String),
}

/// Rows that this program cannot load.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// Written by a newer version.
    #[error("a row of table {table} has form {form}: update tresor on this coordinator")]
    Form { table: u8, form: u8 },
    /// The row belongs to an unknown table.
    #[error("there is a table {0}: update tresor on this coordinator")]
    Table(u8),
    #[error("a row of table {table} cannot be read: {why}")]
    Row { table: u8, why: String },
}
