//! The ways in which a call to the coordinator fails.

use tresor_vocabulary::failure::Kind;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No coordinator answered in time, or it was not ready. The call may be retried. Whether a change was applied is unknown.
    #[error("no answer from a coordinator: {0}")]
    Unanswered(String),
    /// A final refusal. This try changed nothing, but an earlier try of the same change may have.
    #[error("{why}")]
    Refused {
        /// [`Kind::Fenced`] means that the lease, or the worker's incarnation, has ended.
        kind: Kind,
        why: String,
        /// What to do; may be empty.
        hint: String,
    },
    /// Index slots were granted again since they answered. Nothing changed. The worker may repeat its lookups and report again under the same lease.
    #[error("{0}")]
    Moved(String),
    #[error("the coordinator gave an invalid answer: {0}")]
    Unreadable(String),
}

impl CallError {
    pub(crate) fn no_sources() -> Self {
        Self::Refused {
            kind: Kind::Unsupported,
            why: String::from("this coordinator has no source workers"),
            hint: String::new(),
        }
    }

    pub fn kind(&self) -> Kind {
        match self {
            Self::Unanswered(_) | Self::Moved(_) => Kind::Retry,
            Self::Refused { kind, .. } => *kind,
            Self::Unreadable(_) => Kind::Unsupported,
        }
    }
}
