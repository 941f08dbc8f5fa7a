//! The web console, and reports: what people see of a cluster or a home in a browser.
//!
//! The console is a client of the `Admin` service, as the command line is. It keeps nothing, and has no rights of its own: each call carries the token of whoever looks.
//! Pages are whole documents that the server writes. Scripts only make them nicer.
//!
//! # Where to start
//!
//! `routes.rs` has all addresses, with what their callers may have to do. `server.rs` takes a request, and finds out who asks (`session.rs`) and whether the
//! request may come from where it comes (`guard.rs`). Then one function of `pages/` asks the cluster (`api.rs`), and fills a template of `templates/`.
//! `json.rs` gives programs the same calls as JSON.
//!
//! [`report`] adds up what happened in some weeks, and draws it for browsers, terminals and spreadsheets.
//!
//! # Example
#![doc = "```"]
#![doc = include_str!("example.rs")]
#![doc = "```"]

mod api;
mod ask;
mod clock;
mod draw;
mod escape;
mod frame;
mod guard;
mod json;
mod login_throttle;
mod pages;
mod reply;
pub mod report;
mod routes;
mod server;
mod session;
mod shelf;
#[cfg(test)]
mod testing;
mod tls;
mod words;

pub use api::Upstream;
pub use frame::Home;
pub use server::{Console, serve};
pub use session::Door;
pub use tls::Certificate;
