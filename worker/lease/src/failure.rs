//! An attempt's failure as the coordinator stores it: a kind that decides what happens next, and a message and a hint for users.

use std::fmt;

use tresor_vocabulary::counts::Requests;
use tresor_vocabulary::failure::Kind;

/// Longest message and hint, bytes. Error chains with object names have a few hundred.
pub const TEXT_MAX: usize = 1000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub kind: Kind,
    /// What failed and why, outermost first, without control characters.
    pub message: String,
    /// What to do; may be empty.
    pub hint: String,
    /// Whether a disk or the index on this host failed, and not the vault or its store.
    pub of_machine: bool,
    /// The stores in which this worker sees nothing of the vault. It may lack a mount or the credentials.
    pub missed_stores: Vec<u16>,
    /// The store requests made before the failure.
    pub requests: Requests,
    /// How far the attempt has come, as in its heartbeats.
    pub bytes_done: u64,
    pub bytes_total: u64,
    pub bytes_stored: u64,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Failure {
    pub fn new(kind: Kind, message: impl AsRef<str>, hint: impl AsRef<str>) -> Self {
        Self {
            kind,
            message: plain(message.as_ref()),
            hint: plain(hint.as_ref()),
            of_machine: false,
            missed_stores: Vec::new(),
            requests: Requests::default(),
            bytes_done: 0,
            bytes_total: 0,
            bytes_stored: 0,
        }
    }

    /// The worker stops before the job is done.
    pub fn stopping() -> Self {
        Self::new(Kind::Lost, "the worker is stopping", "")
    }

    /// The lease may be outdated, and the next attempt gets a newer one.
    pub fn renewed() -> Self {
        Self::new(
            Kind::Lost,
            "the vault may have got other keys or stores; the next attempt knows them",
            "",
        )
    }

    pub fn cancelled() -> Self {
        Self::new(Kind::Cancelled, "cancelled", "")
    }
}

/// Sanitises a text for logs and tables, because paths and object names are untrusted.
fn plain(text: &str) -> String {
    let mut plain: String = text.chars().filter(|c| !c.is_control()).collect();
    plain.truncate(plain.floor_char_boundary(TEXT_MAX));
    plain
}
