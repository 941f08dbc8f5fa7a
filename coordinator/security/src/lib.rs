//! Authentication, authorisation, and the encryption of secrets in the log.
//!
//! - `authority` is the CA, which issues node certificates. Its own key is in the log, encrypted.
//! - `wrapping` has the cluster key, a file on each coordinator. It encrypts the log's secrets, which only coordinators may read.
//! - `token` hashes tokens for storage, so that nobody who reads the log can use one.
//! - `oidc` checks the ID tokens of single sign-on.
//! - `role` is the RBAC table.
//!
//! Everything here takes the time as a value (Unix seconds), and the log keeps all state. Random numbers are drawn
//! when a command is proposed, never when it is applied.
//!
//! A cluster derives a vault's platform key from `cluster.key` and the vault's id.
#![allow(missing_docs, reason = "inner crate")]

pub mod authority;
pub mod oidc;
#[doc(hidden)]
mod released;
pub mod role;
pub mod token;
pub mod wrapping;

pub use authority::Authority;
pub use authority::AuthorityError;
pub use role::{CallerRole, Permission, Role, allows};
pub use token::TokenHash;
pub use wrapping::ClusterKey;
pub use wrapping::{Purpose, WrapError};

#[doc(hidden)]
pub use crate::released::root::*;
