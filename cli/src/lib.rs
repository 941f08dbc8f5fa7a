//! What the program `tresor` is made of: arguments, settings, output. The other crates do the work.
//!
//! # The node of a home (`embedded`)
//!
//! A single coordinator leads at once, without an election. A backup adds six log entries: the term, the worker's start, the job, its
//! lease, its end, and the attempt's log. Each is synced once, and none waits for a timer. Opening the database writes nothing.
//!
//! Only the web console hands the node over to a `tresor node start`. Before a command's node exits, it waits up to a minute for catalogues.
//!
//! `tresor vault sweep` asks its own node for each step, so garbage collection ends with the command. If the disk is full, the node first
//! deletes its reserve file (`embedded/reserve_file`) to make room for its log.
//!
//! # Keys of a home (`verb/bootstrap`)
//!
//! The command makes a vault's next keys, and the node writes them. The log contains none of these keys, not even encrypted. It has only
//! the secret of the home's key file, encrypted with the node's key.
//!
//! The home replaces its key file when the vault trusts the new one. After an interruption the next command does so, or `tresor node start`
//! within 15 minutes. A take-over keeps an old key file that no longer opens the vault, under another name.

mod app;
mod args;
mod cluster;
mod config;
mod confirm;
mod embedded;
mod error;
mod exit;
mod hint;
mod logging;
mod metrics;
mod otlp;
mod resolve;
mod run;
mod screen;
mod signals;
mod support;
mod unlock;
mod verb;

pub use run::run;

use tresor_vocabulary::human;
