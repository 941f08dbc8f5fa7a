//! The NBD protocol (newstyle), after `doc/proto.md` of the NBD project: a client, and a [`server`] for recovery points.
//!
//! `wire` has the encoding, `handshake` negotiates an export, and `connection` manages the requests on one socket.
//! `client` spreads requests over several sockets, and splits those that are too large for the server.
//! Servers are untrusted: any invalid reply gives a named error, within bounded memory and time.
#![allow(missing_docs, reason = "inner crate")]

mod client;
mod connection;
mod error;
mod handshake;
pub mod server;
#[cfg(test)]
mod test_server;
mod wire;

pub use client::CONNECTIONS;
pub use client::{NbdClient, NbdOptions};
pub use connection::NbdStream;
pub use error::{NbdErrno, NbdError};

/// Feeds bytes to every parser of server messages. For fuzzing only.
#[doc(hidden)]
pub fn parse_foreign(bytes: &[u8]) {
    let _ = wire::greeting(bytes);
    let _ = wire::option_reply(bytes);
    let _ = wire::info(bytes);
    let _ = wire::export_name_reply(bytes);
    let _ = wire::meta_context(bytes);
    let _ = wire::simple_reply(bytes);
    let _ = wire::chunk(bytes);
    let _ = wire::hole(bytes);
    let _ = wire::error(bytes);
    let _ = wire::status(bytes);
}
