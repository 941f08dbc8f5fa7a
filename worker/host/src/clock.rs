//! The wall clock.

/// The wall clock, RFC 3339 in UTC to the second: for people, and for the order of points.
pub fn now() -> String {
    let now = jiff::Timestamp::now();
    jiff::Timestamp::from_second(now.as_second()).unwrap_or(now).to_string()
}
