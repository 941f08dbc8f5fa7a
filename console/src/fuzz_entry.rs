//! The entry of the fuzz target for the console's parsers.

use axum::http::{HeaderMap, HeaderValue, header};
use jiff::Timestamp;

use crate::ask::Fields;
use crate::guard::{self, RequestOrigin};
use crate::pages::{protect, sign_in};
use crate::report::window::Window;
use crate::{json, session};

/// Parses `METHOD BODY` as a JSON call, and the same bytes as a form and a cookie. For fuzzing only.
#[doc(hidden)]
pub fn parse_foreign(bytes: &[u8]) {
    let mut parts = bytes.splitn(2, |byte| *byte == b' ');
    if let Some(method) = json::method_named(&String::from_utf8_lossy(parts.next().unwrap_or_default())) {
        _ = json::read(&method.input(), parts.next().unwrap_or_default());
    }
    if let Ok(value) = HeaderValue::from_bytes(bytes) {
        _ = session::cookie(&HeaderMap::from_iter([(header::COOKIE, value)]), "zone");
    }
    let fields = Fields::parse(bytes);
    let given = |name| fields.all(name).next();
    _ = protect::lines::read(fields.get("lines"), false);
    _ = sign_in::inside(fields.get("to"));
    let now = Timestamp::constant(1_800_000_000, 0);
    _ = Window::new(given("since"), given("until"), fields.get("days").parse().ok(), now);
    let origin = RequestOrigin {
        is_change: true,
        host: fields.get("host"),
        origin: given("origin"),
        site: given("site"),
        has_token: false,
    };
    _ = guard::check(origin, true);
}
