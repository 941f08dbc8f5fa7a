//! The results of request handlers: a page, a redirect, a download or an error.

use askama::Template;
use axum::body::Body;
use tresor_vocabulary::failure::Kind;

pub(crate) enum Reply {
    /// An HTML document or fragment.
    Page(String),
    /// A page that shows a secret, and so must enter no cache.
    Secret(String),
    /// A redirect. It follows each change, so that a reload does not repeat the change.
    Go(String),
    File {
        name: String,
        /// The media type.
        kind: &'static str,
        body: Body,
    },
}

/// Why a request failed. Each variant has an error page.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PageError {
    /// The user is not signed in, or the session has ended.
    SignIn,
    /// The user's role does not allow the request.
    Denied(String),
    /// The two-person rule holds the change back. The same form passes after an approval.
    NeedsApproval(String),
    Missing(String),
    Refused {
        kind: Kind,
        /// The invalid field, if any.
        field: String,
        message: String,
        hint: String,
    },
    /// The client's address is throttled after too many wrong tokens.
    Guessing,
    /// The cluster is unreachable.
    Away(String),
    Bug(String),
}

impl PageError {
    pub(crate) fn invalid(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::refused(Kind::Invalid, message, hint)
    }

    /// Whether the request may still succeed by itself.
    pub(crate) fn is_pending(&self) -> bool {
        matches!(self, Self::Away(_) | Self::Refused { kind: Kind::Retry, .. })
    }

    /// Puts a sentence before a refusal, such as one about the steps that have succeeded.
    pub(crate) fn after(mut self, done: &str) -> Self {
        if let Self::Refused { message, .. } | Self::Missing(message) | Self::NeedsApproval(message) = &mut self {
            *message = format!("{done}: {message}");
        }
        self
    }

    pub(crate) fn refused(kind: Kind, message: impl Into<String>, hint: impl Into<String>) -> Self {
        Self::Refused {
            kind,
            field: String::new(),
            message: message.into(),
            hint: hint.into(),
        }
    }
}

pub(crate) fn page(template: &impl Template) -> Result<Reply, PageError> {
    let page = template.render().map_err(|error| PageError::Bug(error.to_string()))?;
    Ok(Reply::Page(page))
}

pub(crate) fn secret_page(template: &impl Template) -> Result<Reply, PageError> {
    let page = template.render().map_err(|error| PageError::Bug(error.to_string()))?;
    Ok(Reply::Secret(page))
}
