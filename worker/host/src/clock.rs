//! The wall clock.

/// The current time, RFC 3339 in UTC to the second. Used for display and to order points.
pub fn now() -> String {
    let now = jiff::Timestamp::now();
    jiff::Timestamp::from_second(now.as_second()).unwrap_or(now).to_string()
}

/// The current time, as files have it.
pub fn system_time() -> std::time::SystemTime {
    jiff::Timestamp::now().into()
}
