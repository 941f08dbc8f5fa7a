//! Request errors that can be detected from the request and the state.

use tresor_vocabulary::failure;

/// Longest caller-supplied text that an error quotes, characters.
const SHOWN_MAX: usize = 300;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    #[error("{field}: {rule}")]
    Invalid { field: String, rule: String },
    #[error("there is no {what} {name}")]
    Missing {
        /// `item`, `point`, …
        what: &'static str,
        /// The requested name, shortened.
        name: String,
    },
    #[error("{name} can mean more than one {what}: {found}")]
    Ambiguous {
        what: &'static str,
        name: String,
        found: String,
    },
    #[error("{why}")]
    Held {
        why: String,
        /// What to do first; may be empty.
        hint: String,
    },
    /// The caller's scope does not allow the request.
    #[error("{why}")]
    Denied { why: String, hint: String },
}

impl RequestError {
    pub fn invalid(field: impl Into<String>, rule: impl Into<String>) -> Self {
        Self::Invalid {
            field: field.into(),
            rule: rule.into(),
        }
    }

    pub fn denied(why: impl Into<String>) -> Self {
        Self::Denied {
            why: why.into(),
            hint: String::new(),
        }
    }

    pub fn missing(what: &'static str, name: impl std::fmt::Display) -> Self {
        Self::Missing {
            what,
            name: shown(&name.to_string()),
        }
    }

    pub fn kind(&self) -> failure::Kind {
        match self {
            Self::Invalid { .. } | Self::Ambiguous { .. } => failure::Kind::Invalid,
            Self::Missing { .. } => failure::Kind::Missing,
            Self::Held { .. } => failure::Kind::Fenced,
            Self::Denied { .. } => failure::Kind::Denied,
        }
    }

    /// The field that is wrong; may be empty.
    pub fn field(&self) -> &str {
        match self {
            Self::Invalid { field, .. } => field,
            _ => "",
        }
    }

    /// What to do; may be empty.
    pub fn hint(&self) -> &str {
        match self {
            Self::Held { hint, .. } | Self::Denied { hint, .. } => hint,
            Self::Ambiguous { what: "item", .. } => "name the vault, or the item by its id",
            Self::Ambiguous { what: "VM", .. } => "name it by its id",
            Self::Ambiguous { what: "machine", .. } => "name the host, too: HOST:NAME",
            Self::Ambiguous { .. } => "use more digits of its id",
            Self::Missing { what, .. } => list_hint(what),
            Self::Invalid { .. } => "",
        }
    }
}

/// Turns a failed lookup into `Missing`.
pub fn found<T>(it: Option<T>, what: &'static str, name: impl std::fmt::Display) -> Result<T, RequestError> {
    it.ok_or_else(|| RequestError::missing(what, name))
}

/// The command that lists all things of a kind; empty where there is none.
pub fn list_hint(what: &str) -> &'static str {
    match what {
        "vault" => "`tresor vault list` shows the vaults",
        "policy" => "`tresor policy list` shows the policies",
        "item" => "`tresor item list` shows the items",
        "point" => "`tresor point list` shows the points",
        "job" => "`tresor job list` shows the jobs",
        "worker" => "`tresor worker list` shows the workers",
        "provider" => "`tresor provider list` shows the providers of the workers",
        "machine" => "`tresor item discover` shows the VMs that workers see",
        "rule" => "`tresor item rule list` shows the rules",
        "coordinator" => "`tresor coordinator list` shows the coordinators",
        _ => "",
    }
}

/// Shortens an untrusted text for display.
pub fn shown(text: &str) -> String {
    text.chars().take(SHOWN_MAX).collect()
}
