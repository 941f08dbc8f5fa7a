//! The failure of an attempt as the coordinator stores it: a kind that decides what happens next, and a message and a hint for people.

use std::fmt;

use tresor_vocabulary::counts::Requests;
use tresor_vocabulary::failure::Kind;

/// Longest message and hint, bytes: chains of causes with names of objects in them have some hundred.
pub const TEXT_MAX: usize = 1000;

/// Why an attempt failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// What helps.
    pub kind: Kind,
    /// What failed and why, outermost first, without control characters.
    pub message: String,
    /// What to do; may be empty.
    pub hint: String,
    /// Whether it is a disk's or the index's on this machine, and not the vault's or its store's.
    pub of_machine: bool,
    /// What was asked of the store until then.
    pub requests: Requests,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Failure {
    /// A failure of that kind.
    pub fn new(kind: Kind, message: impl AsRef<str>, hint: impl AsRef<str>) -> Self {
        Self {
            kind,
            message: plain(message.as_ref()),
            hint: plain(hint.as_ref()),
            of_machine: false,
            requests: Requests::default(),
        }
    }

    /// The worker stops before the job is done.
    pub fn stopping() -> Self {
        Self::new(Kind::Lost, "the worker is stopping", "")
    }

    /// The next attempt has a newer lease.
    pub fn renewed() -> Self {
        Self::new(
            Kind::Lost,
            "the vault may have got other keys or stores; the next attempt knows them",
            "",
        )
    }

    /// It was cancelled.
    pub fn cancelled() -> Self {
        Self::new(Kind::Cancelled, "cancelled", "")
    }
}

/// Fit for logs and tables: paths and names of objects come from elsewhere.
fn plain(text: &str) -> String {
    let mut plain: String = text.chars().filter(|c| !c.is_control()).collect();
    plain.truncate(plain.floor_char_boundary(TEXT_MAX));
    plain
}
