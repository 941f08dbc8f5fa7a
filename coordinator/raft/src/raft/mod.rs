//! Raft consensus, as a wrapper around raft-rs. The caller drives it, and it has no clock, network, thread or disk.
//!
//! ```text
//!   tick, receive, propose, read_index, …  ──►  Core  ──►  process: messages to send, outcomes, snapshots to send, role
//!                                               │  ▲
//!                                   Machine ◄───┘  └──── Store (crate::store)
//! ```
//! The caller calls [`Core::process`] after every input, or after several, whose entries then share one sync. Then it
//! does what the `Output` says. Nothing in the output relies on data that are not on disk yet.
//!
//! These rules hold, each in its module:
//! 1. Entries, and then the vote, are synced before any message mentions them (`process`).
//! 2. Rows, the applied index and the commit index are one batch. On disk, commit ≥ applied (`process`, [`crate::store`]).
//! 3. Every ticket has exactly one outcome (`proposals`, `reads`). An unknown outcome is reported as unclear.
//! 4. A snapshot is installed only after it was received completely and a state machine was built from it (`snapshots`).
//! 5. raft-rs gets no unchecked bytes from other members (`check`).
//! 6. A member stops with a reason (`CoreError`) if it cannot store or decode an entry, or has lost what it acknowledged.
//!
//! Read `core` for the inputs, `process` for the order of steps, then the decisions in `policy`, `members` and `check`.
//! In tests, `simulation` runs clusters with lost messages, crashes and changing members, by seed.

pub mod bounds;
mod bridge;
mod check;
mod config;
mod core;
mod machine;
mod members;
mod output;
mod policy;
mod process;
mod proposals;
mod reads;
#[cfg(test)]
pub(crate) mod simulation;
mod snapshots;
mod storage;
#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;

pub use self::core::Core;
pub use check::Refused;
pub use config::Config;
pub use machine::{Applied, Machine};
pub use members::Change;
#[cfg(test)]
pub(crate) use members::NotAllowed;
#[cfg(any(test, feature = "testing"))]
pub use output::{AppliedEntry, Output, Role};
pub use output::{
    ChangeLost, CoreError, NotChanged, NotProposed, NotRead, NotTransferred, Outgoing, ReadLost, SendSnapshot, Stopped,
    Ticket,
};
pub use policy::LogRetention;
#[cfg(any(test, feature = "testing"))]
pub use snapshots::SnapshotError;
pub use snapshots::SnapshotId;

#[doc(hidden)]
pub use crate::released::raft::*;
