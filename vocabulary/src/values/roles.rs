//! The roles of users and API clients.

use std::str::FromStr;

closed_set! {
    /// The role of a user or an API client.
    #[derive(serde::Serialize, serde::Deserialize)]
    #[serde(rename_all = "kebab-case")]
    Role {
        Admin = "admin",
        /// Does the daily work: items, policies, jobs, backups, restores, holds.
        Operator = "operator",
        /// Reads the state, and restores.
        Restorer = "restorer",
        /// Reads the state and the audit trail.
        Auditor = "auditor",
        ReadOnly = "read-only",
    }
}

impl Role {
    /// The role name of callers on a standalone node's local socket.
    pub const LOCAL: &'static str = "local";

    /// The role of an authenticated user. A caller on the local socket owns the files, so it is an admin.
    pub fn of_caller(word: &str) -> Option<Self> {
        match word {
            Self::LOCAL => Some(Self::Admin),
            word => Self::of(word),
        }
    }

    /// Whether the role may read backed-up data.
    pub const fn may_restore(self) -> bool {
        match self {
            Self::Admin | Self::Operator | Self::Restorer => true,
            Self::Auditor | Self::ReadOnly => false,
        }
    }

    /// The same as `word`.
    pub fn as_str(self) -> &'static str {
        self.word()
    }
}

/// A text that names no role.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a role: admin, operator, restorer, auditor or read-only")]
pub struct RoleError {
    /// The input, truncated.
    pub text: String,
}

impl FromStr for Role {
    type Err = RoleError;

    fn from_str(text: &str) -> Result<Self, RoleError> {
        Self::of(text).ok_or_else(|| RoleError {
            text: text.chars().take(40).collect(),
        })
    }
}
