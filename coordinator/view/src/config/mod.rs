//! Configuration as code: the cluster's settings as TOML, and the requests that make a cluster match such a file. Pure.
//!
//! `file` and `parse` are the syntax, and `export` turns rows into entries. `changes` tries each entry on a copy of the state, and exports it again.
//! So the log's own rules check a file, and two spellings of one value are no difference.

mod changes;
mod export;
mod file;
mod parse;

pub use changes::{Channels, Planner};
pub use export::export;
#[doc(hidden)]
pub use parse::{FILE_BYTES_MAX, LARGE_FILE_BYTES_MAX, SecretFile, secret_files};
