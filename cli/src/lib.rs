//! The program `tresor`: its start, and the verbs that start a node or that create and change vaults.
//!
//! `cli/base` has what all verbs share, and `cli/commands` has the other verbs.
//!
//! # Keys of a home (`verb/bootstrap`)
//!
//! The command generates a vault's next keys, and the node writes them. The log contains none of these keys, not even encrypted. It has only
//! the secret of the home's key file, encrypted with the node's key.
//!
//! The home replaces its key file once the vault accepts the new one. After an interruption the next command does so, or `tresor node start`
//! within 15 minutes. A take-over renames and keeps an old key file that no longer opens the vault.
#![allow(clippy::result_large_err, reason = "a command fails only once")]

mod logging;
mod run;
mod support;
mod verb;

pub use run::run;
