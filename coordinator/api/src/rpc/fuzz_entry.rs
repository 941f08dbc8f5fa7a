//! The entry of the fuzz target for the parsers that only this crate reaches.

use http::{HeaderMap, HeaderValue};
use tresor_coordinator_notify::mail;

use super::forward;
use super::page::Page;

/// Parses a text as a page token, a mail server, a mail address and a forwarded caller. For fuzzing only.
#[doc(hidden)]
pub fn parse_foreign(text: &str) {
    _ = Page::<String>::read("policies", &(), 0, text);
    _ = mail::Server::read(text);
    _ = mail::is_address(text);
    if let Ok(value) = HeaderValue::from_str(text) {
        _ = forward::read(&HeaderMap::from_iter([(forward::CALLER, value)]));
    }
}
