//! Types and conventions that mean the same in every part of Tresor.
//!
//! `proto` and `storage` are independent, and the coordinator does not know `storage`. All depend on this crate, which defines these once:
//!
//! - [`ids`]: ids of vaults, items, points, jobs and nodes, and their text form;
//! - [`address`]: network addresses;
//! - [`failure`]: kinds of failure, named for their remedy;
//! - [`level`]: verify levels;
//! - `values`: the states, kinds, roles and actions that messages carry as words;
//! - [`consistency`]: how consistent a recovery point is;
//! - [`counts`]: statistics of a job attempt;
//! - [`causes`]: an error and its causes as one line;
//! - [`key_file`]: the format of a key file;
//! - [`durable`]: small files that survive a power loss;
//! - [`pauses`]: exponential backoff with jitter;
//! - [`shell`]: shell quoting;
//! - [`targets`]: names of restored files;
//! - [`escaped`]: escaping of file names for display;
//! - [`human`]: formatting of numbers, times and tables;
//! - [`zone`]: time zones by their names;
//! - [`seeded`]: random values that a test run can repeat;
//! - [`row`]: a changed row of a replicated state machine;
//! - [`rule`]: safety rules that tests disable, one at a time, to show that data is lost without them.
//!
//! **What belongs here:** a type or convention that two independent crates need, and that must mean the same in both.
//!
//! **What does not:** wire messages and their conversions (`proto`), the vault format (`storage`), decisions,
//! settings, and helpers that only save typing. This crate knows no runtime, network, store or database.
//!
//! # Example
#![doc = "```"]
#![doc = include_str!("example.rs")]
#![doc = "```"]

pub mod address;
// Only the program needs it.
#[doc(hidden)]
pub mod build_info;
pub mod causes;
pub mod consistency;
#[doc(hidden)]
pub mod costs;
pub mod counts;
#[doc(hidden)]
pub mod disk_record;
pub mod durable;
pub mod escaped;
#[doc(hidden)]
pub mod exclusion;
pub mod failure;
#[doc(hidden)]
pub mod glob;
pub mod human;
pub mod ids;
pub mod key_file;
pub mod key_manager;
pub mod level;
pub mod lineage;
pub mod lock;
pub mod login_throttle;
#[doc(hidden)]
pub mod manager;
pub mod pauses;
pub mod provider;
#[doc(hidden)]
pub mod quantity;
#[doc(hidden)]
pub mod recovery_kit;
#[doc(hidden)]
mod released;
pub mod row;
pub mod rule;
pub mod seeded;
pub mod shell;
pub mod splitmix;
#[doc(hidden)]
pub mod storage_class;
pub mod targets;
pub mod trusted_program;
#[doc(hidden)]
pub mod values;
pub mod zone;
