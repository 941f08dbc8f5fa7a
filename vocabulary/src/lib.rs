//! The product's vocabulary: words and habits that mean the same in every part of Tresor.
//!
//! `proto` and `storage` know nothing of each other, and the coordinator knows nothing of `storage`. All of them stand
//! on this crate, so each of these things is defined once:
//!
//! - [`ids`]: names of vaults, items, points, jobs and nodes, and their text;
//! - [`address`]: where a process listens;
//! - [`failure`]: kinds of failure, named for what helps;
//! - [`level`]: how closely a verify looks;
//! - [`consistency`]: how consistent a recovery point is;
//! - [`counts`]: what an attempt of a job took;
//! - [`causes`]: an error and its causes as one line;
//! - [`key_file`]: the text of a key file;
//! - [`durable`]: small files that survive a loss of power;
//! - [`pauses`]: how long to wait before the next try;
//! - [`shell`]: how a name is typed in a command;
//! - [`targets`]: names of restored files;
//! - [`escaped`]: names of files that are no text;
//! - [`human`]: numbers, times and tables as people read them;
//! - [`zone`]: time zones by their names;
//! - [`seeded`]: random values that a test run can repeat;
//! - [`row`]: a changed row of a replicated state machine;
//! - [`rule`]: rules that tests take out, one at a time, to show that data are lost without them.
//!
//! **What belongs here:** a word or a habit that two crates need of which neither may know the other, and that must not
//! come to mean two things.
//!
//! **What does not:** messages of the wire and their conversions (`proto`), the vault format (`storage`), decisions,
//! settings, and helpers that only save typing. This crate knows no runtime, network, store or database.
//!
//! # Example
#![doc = "```"]
#![doc = include_str!("example.rs")]
#![doc = "```"]

pub mod address;
pub mod causes;
pub mod consistency;
pub mod counts;
pub mod durable;
pub mod escaped;
pub mod failure;
pub mod human;
pub mod ids;
pub mod key_file;
pub mod level;
pub mod pauses;
pub mod row;
pub mod rule;
pub mod seeded;
pub mod shell;
pub mod targets;
pub mod zone;
