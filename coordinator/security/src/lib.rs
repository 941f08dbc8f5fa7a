//! Decides who is who and who may do what, and protects secrets in the log.
//!
//! - `authority` makes the certificates of nodes. Its own key is in the log, encrypted.
//! - `wrapping` has the cluster key, a file on each coordinator. It encrypts what only coordinators may read in the log.
//! - `token` is the stored form of tokens. Nobody who reads the log can use one.
//! - `role` is the table of who may do what.
//!
//! Everything here takes the time as a value (Unix seconds), and the log keeps all state. Whoever proposes a command
//! draws the random numbers, and never whoever applies it.
//!
//! A cluster derives a vault's platform key from `cluster.key` and the vault's id.
#![allow(missing_docs, reason = "inner crate")]

pub mod authority;
pub mod role;
pub mod token;
pub mod wrapping;

use tresor_coordinator_state as state;

pub use authority::Authority;
pub use authority::AuthorityError;
pub use role::{Permission, Role, Standing, allows};
pub use token::TokenHash;
pub use wrapping::ClusterKey;
pub use wrapping::{Purpose, WrapError};
