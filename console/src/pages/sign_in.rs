//! The sign-in page.

use askama::Template;

use crate::frame::{Frame, Section};

/// Shown when a form arrives after its session has expired.
pub(crate) const UNDONE: &str = "Your session had ended, so nothing was changed. Sign in, and do it again.";

#[derive(Template)]
#[template(path = "sign_in.html")]
struct Page {
    frame: Frame,
    /// The URL to return to.
    to: String,
    why: String,
    has_provider: bool,
}

/// Renders the page. `why` says why the token was refused or the session ended, and may be empty.
pub(crate) fn show(frame: Frame, to: &str, why: &str, has_provider: bool) -> String {
    let page = Page {
        frame: frame.titled("Sign in", Section::default()),
        to: inside(to).to_owned(),
        why: why.to_owned(),
        has_provider,
    };
    page.render().unwrap_or_else(|error| error.to_string())
}

#[derive(Template)]
#[template(path = "sign_in_link.html")]
struct LinkPage<'a> {
    frame: Frame,
    link: &'a str,
}

/// Renders the page to which a sign-in link leads.
pub(crate) fn show_link(frame: Frame, link: &str) -> String {
    let frame = frame.titled("Sign in", Section::default());
    LinkPage { frame, link }
        .render()
        .unwrap_or_else(|error| error.to_string())
}

/// Prevents open redirects: returns `/` for any URL outside this console. `//host` is external, and browsers treat `/\` the same way.
pub(crate) fn inside(to: &str) -> &str {
    let is_inside = to.starts_with('/') && !to[1..].starts_with(['/', '\\']) && !to.contains(char::is_control);
    if is_inside { to } else { "/" }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn nobody_is_led_elsewhere_after_signing_in() {
        assert_eq!(inside("/item?name=web"), "/item?name=web");
        for to in [
            "",
            "https://evil.example",
            "//evil.example",
            "/\\evil.example",
            "/\t/evil.example",
            "javascript:alert(1)",
        ] {
            assert_eq!(inside(to), "/", "{to}");
        }
        testing::assert_harmless(|name| show(testing::frame(), &format!("/{name}"), name, true));
    }
}
