//! The state's answers: a result, or a refusal with its reason.

use serde::{Deserialize, Serialize};
use tresor_vocabulary::failure;
use tresor_vocabulary::ids::{Epoch, ItemId, SessionId};

/// The reply to a command. It is cached under the idempotency key, so it is plain data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Done,
    /// The number of the created object.
    Made(u64),
    /// A new item, or the one that the VM had in this vault before.
    Item(ItemId),
    /// The number of objects changed. The others needed no change, or could not be changed.
    Changed(u64),
    Leased {
        /// The fencing token.
        epoch: Epoch,
        session: SessionId,
    },
    /// Nothing was changed.
    Refused(Refusal),
}

impl Reply {
    /// Converts a refusal into an error.
    pub fn accepted(self) -> Result<Self, Refusal> {
        match self {
            Self::Refused(refusal) => Err(refusal),
            other => Ok(other),
        }
    }
}

/// Why nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refusal {
    #[error("there is no {what} {name}")]
    Missing {
        /// `job`, `item`, …
        what: String,
        name: String,
    },
    #[error("{what} {name} exists already{beside}")]
    Exists {
        what: String,
        name: String,
        /// A suffix for the message, such as ` in vault archive`; may be empty.
        beside: String,
    },
    /// The current state does not allow the change.
    #[error("{0}")]
    Held(String),
    /// The lease, session or version is stale.
    #[error("{0}")]
    Fenced(String),
    #[error("{field}: {rule}")]
    Invalid { field: String, rule: String },
    #[error("{0}")]
    Denied(String),
    #[error("there are already {max} {what}, which is the most")]
    Full { what: String, max: u64 },
    /// A slot that a commit relies on was reassigned, or has no owner. The session repeats its lookups with the
    /// new owner, and commits under the same lease.
    #[error("slot {slot} of the index has moved, so its ids must be looked up again")]
    Moved {
        /// The first such slot.
        slot: u16,
        /// The session that commits.
        session: SessionId,
    },
    /// The two-person rule has recorded a request. Released clients recognise this message by its words.
    #[error("request {request} needs an approval. Repeat the command within a day after {ways}")]
    NeedsApproval { request: u64, ways: String },
    /// The caller may not approve this request.
    #[error("{0}")]
    NotApprover(String),
}

impl Refusal {
    pub fn kind(&self) -> failure::Kind {
        match self {
            Self::Missing { .. } => failure::Kind::Missing,
            Self::Exists { .. } | Self::Held(_) | Self::Fenced(_) => failure::Kind::Fenced,
            Self::Moved { .. } => failure::Kind::Retry,
            Self::Invalid { .. } => failure::Kind::Invalid,
            Self::Denied(_) | Self::NeedsApproval { .. } | Self::NotApprover(_) => failure::Kind::Denied,
            Self::Full { .. } => failure::Kind::Full,
        }
    }

    /// A stable code for the audit trail, so members of two versions must write the same text.
    /// The message for users may change with every version, and is never stored.
    pub fn code(&self) -> String {
        match self {
            Self::Missing { what, name } => format!("missing {what} {name}"),
            Self::Exists { what, name, .. } => format!("exists {what} {name}"),
            Self::Held(_) => String::from("held"),
            Self::Fenced(_) => String::from("fenced"),
            Self::Invalid { field, .. } => format!("invalid {field}"),
            Self::Denied(_) | Self::NeedsApproval { .. } | Self::NotApprover(_) => String::from("denied"),
            Self::Full { what, .. } => format!("full {what}"),
            Self::Moved { slot, .. } => format!("moved slot {slot}"),
        }
    }

    pub fn missing(what: &str, name: impl std::fmt::Display) -> Self {
        Self::Missing {
            what: what.to_owned(),
            name: name.to_string(),
        }
    }

    pub fn exists(what: &str, name: impl std::fmt::Display) -> Self {
        Self::exists_beside(what, name, String::new())
    }

    pub fn exists_beside(what: &str, name: impl std::fmt::Display, beside: String) -> Self {
        Self::Exists {
            what: what.to_owned(),
            name: name.to_string(),
            beside,
        }
    }

    /// Refuses an addition if `count` has reached `max`.
    pub fn check_room(what: impl Into<String>, count: usize, max: u64) -> Result<(), Self> {
        if (count as u64) < max {
            return Ok(());
        }
        Err(Self::Full { what: what.into(), max })
    }

    pub fn held(why: impl Into<String>) -> Self {
        Self::Held(why.into())
    }

    pub fn fenced(why: impl Into<String>) -> Self {
        Self::Fenced(why.into())
    }

    pub fn invalid(field: &str, rule: impl Into<String>) -> Self {
        Self::Invalid {
            field: field.to_owned(),
            rule: rule.into(),
        }
    }

    pub fn denied(why: impl Into<String>) -> Self {
        Self::Denied(why.into())
    }
}
