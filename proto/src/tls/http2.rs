//! HTTP/2 limits and keepalive settings for clients and servers.

use std::time::Duration;

use tonic::transport::{Endpoint, Server};

/// The flow control window of one call: enough for 100 MiB/s at 20 ms.
const STREAM_WINDOW_BYTES: u32 = 2 << 20;
/// The flow control window of a connection. A stalled reader buffers no more than this.
const CONNECTION_WINDOW_BYTES: u32 = 8 << 20;
/// Largest list of headers, bytes. Ours have a token and an error's text.
const HEADERS_BYTES_MAX: u32 = 16 << 10;
/// Most concurrent calls on one connection, such as a worker's long polls and batches, or a console's readers.
const CALLS_MAX: u32 = 256;
/// The client's keepalive interval and timeout. Together they are half a lease (30 s).
/// So if a coordinator stops responding, a worker renews its lease at another one in time.
const CLIENT_PING_INTERVAL: Duration = Duration::from_secs(10);
const CLIENT_PING_TIME: Duration = Duration::from_secs(5);
/// The server's keepalive. It only frees the resources of vanished clients.
const SERVER_PING_INTERVAL: Duration = Duration::from_secs(30);
const SERVER_PING_TIME: Duration = Duration::from_secs(15);
/// At this age a connection is replaced by one with the newest certificate. This is far less than the ten days between
/// a renewal and the old certificate's expiry. One handshake per worker every half day costs almost nothing.
const CONNECTION_AGE_MAX: Duration = Duration::from_secs(12 * 60 * 60);

/// A server builder with these limits.
pub fn server() -> Server {
    Server::builder()
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_max_header_list_size(HEADERS_BYTES_MAX)
        .max_concurrent_streams(CALLS_MAX)
        .http2_keepalive_interval(Some(SERVER_PING_INTERVAL))
        .http2_keepalive_timeout(Some(SERVER_PING_TIME))
        .max_connection_age(CONNECTION_AGE_MAX)
}

/// An endpoint with these limits. Its URI only appears in logs, because our connectors choose the real address.
pub(crate) fn endpoint(name: &'static str) -> Endpoint {
    Endpoint::from_static(name)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .http2_max_header_list_size(HEADERS_BYTES_MAX)
        .http2_keep_alive_interval(CLIENT_PING_INTERVAL)
        .keep_alive_timeout(CLIENT_PING_TIME)
        .keep_alive_while_idle(true)
}
