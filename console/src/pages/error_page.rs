//! The error page.

use askama::Template;
use axum::http::StatusCode;
use tresor_vocabulary::failure::Kind;

use crate::frame::{Frame, Section};
use crate::reply::PageError;

#[derive(Template)]
#[template(path = "trouble.html")]
struct Page {
    frame: Frame,
    message: String,
    hint: String,
    /// The error is transient, so the page retries.
    looks_again: bool,
    /// A form was submitted, and its outcome is unknown.
    is_unclear: bool,
}

/// Prefixes the message with the invalid field, if any.
pub(super) fn worded(field: &str, message: String) -> String {
    match field {
        "" => message,
        field if message.starts_with(field) => message,
        field => format!("{field}: {message}"),
    }
}

/// Returns the status and the page. `is_change`: the request submitted a form.
pub(crate) fn show(frame: Frame, trouble: PageError, is_change: bool) -> (StatusCode, String) {
    let is_away = matches!(trouble, PageError::Away(_));
    let (status, title, message, hint) = match trouble {
        PageError::SignIn => (
            StatusCode::UNAUTHORIZED,
            "Not signed in",
            String::from("You have not signed in, or your session has ended."),
            String::from("Open the link that `tresor console` has printed."),
        ),
        PageError::Denied(message) => (StatusCode::FORBIDDEN, "Permission denied", message, String::new()),
        PageError::NeedsApproval(message) => (
            StatusCode::FORBIDDEN,
            "Approval needed",
            message,
            String::from(
                "Another administrator decides under Cluster, Approvals. Then go back, and send the form again.",
            ),
        ),
        PageError::Missing(message) => (StatusCode::NOT_FOUND, "Not found", message, String::new()),
        PageError::Refused {
            kind,
            field,
            message,
            hint,
        } => {
            let status = match kind {
                Kind::Fenced => StatusCode::CONFLICT,
                Kind::Full => StatusCode::INSUFFICIENT_STORAGE,
                Kind::Bug => StatusCode::INTERNAL_SERVER_ERROR,
                _ => StatusCode::BAD_REQUEST,
            };
            (status, "Request refused", worded(&field, message), hint)
        }
        PageError::Guessing => (
            StatusCode::TOO_MANY_REQUESTS,
            "Too many attempts",
            String::from("Too many wrong tokens came from your address."),
            String::from("Try again in a minute."),
        ),
        PageError::Away(message) => (
            StatusCode::SERVICE_UNAVAILABLE,
            "Cluster unreachable",
            format!("The cluster does not answer: {message}"),
            String::from(match is_change {
                // The change may have happened with its response lost. The form's idempotency key makes resubmitting safe.
                true => "The outcome is unknown. Go back, and send the form again: the change is applied only once.",
                false => "This page retries automatically. Running backups continue.",
            }),
        ),
        PageError::Bug(message) => (
            StatusCode::INTERNAL_SERVER_ERROR,
            "Internal error",
            message,
            String::from("Please report this message as a bug."),
        ),
    };
    let page = Page {
        frame: frame.titled(title, Section::default()),
        message,
        hint,
        looks_again: is_away && !is_change,
        is_unclear: is_away && is_change,
    };
    (status, page.render().unwrap_or_else(|error| error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn an_error_is_told_whole_and_as_text() {
        testing::assert_harmless(|name| {
            let trouble = PageError::Refused {
                kind: Kind::Invalid,
                field: name.to_owned(),
                message: name.to_owned(),
                hint: name.to_owned(),
            };
            show(testing::frame(), trouble, true).1
        });
    }

    #[test]
    fn a_page_tries_again_by_itself_and_a_form_does_not() {
        let away = |is_change| {
            show(
                testing::frame(),
                PageError::Away(String::from("connection refused")),
                is_change,
            )
        };
        let (status, page) = away(false);
        assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
        assert!(
            page.contains("connection refused") && page.contains(" data-away"),
            "{page}"
        );
        let (_, form) = away(true);
        assert!(
            form.contains("send the form again") && !form.contains(" data-away"),
            "{form}"
        );
    }
}
