//! Errors that stop a member: unreadable bytes in its own log or rows.

/// An entry of the log that this program cannot decode. The member stops: to skip it would make its state another than the others'.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// Written by a later program.
    #[error("entry has form {form}, and this program knows up to {known}: update tresor on this coordinator")]
    Form { form: u16, known: u16 },
    #[error("entry cannot be read: {0}")]
    Damaged(String),
}

/// Rows that this program cannot load.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LoadError {
    /// Written by a later program.
    #[error("a row of table {table} has form {form}: update tresor on this coordinator")]
    Form { table: u8, form: u8 },
    /// Of a table that this program does not have.
    #[error("there is a table {0}: update tresor on this coordinator")]
    Table(u8),
    #[error("a row of table {table} cannot be read: {why}")]
    Row { table: u8, why: String },
}
