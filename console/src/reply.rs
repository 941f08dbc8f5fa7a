//! The results of request handlers: a page, a redirect, a download or an error.

use askama::Template;
use axum::body::Body;
use tresor_vocabulary::failure::Kind;

pub(crate) enum Reply {
    /// An HTML document or fragment.
    Page(String),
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
