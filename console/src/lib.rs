//! The web console and the reports, for a cluster or standalone mode.
//!
//! The console is a client of the `Admin` service, like the command line. It is stateless, and has no rights of its own: each call carries
//! the user's token. The server renders whole pages, and scripts are only progressive enhancement.
//!
//! # Where to start
//!
//! `routes.rs` lists all routes and the permission that each needs. `server.rs` checks a request's origin (`guard.rs`), and authenticates it
//! (`session.rs`). Then a handler in `pages/` calls the cluster (`api.rs`), and renders a template from `templates/`. `json.rs` is the HTTP API.
//!
//! A form has two handlers at one path. The GET handler draws it from the request's fields, and changes nothing. So it also draws the live
//! preview, and the form again after a refusal. `pickers/` has the controls that several forms share.
//!
//! [`report`] aggregates a time window, and renders it as HTML, text or CSV.
//!
//! # Example
#![doc = "```"]
#![doc = include_str!("example.rs")]
#![doc = "```"]

mod api;
mod ask;
mod clock;
mod command_line;
mod cures;
mod draw;
mod escape;
mod file_reader;
mod frame;
mod fuzz_entry;
mod guard;
mod json;
mod labels;
mod login_throttle;
mod openapi;
mod pages;
mod pickers;
mod reply;
pub mod report;
mod routes;
mod server;
mod session;
mod single_sign_on;
#[cfg(test)]
mod testing;
mod tls;

pub use api::Upstream;
pub use frame::Home;
#[doc(hidden)]
pub use fuzz_entry::parse_foreign;
pub use server::{Console, serve};
pub use session::Door;
pub use tls::Certificate;
