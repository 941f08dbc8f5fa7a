//! Opens recovery points without a full restore: NBD exports ([`served`]) and file-level restore ([`guest_files`]).
//!
//! An export's process ends only when a worker tells it to, and nothing needs its point. In a cluster, a job opens the point for a
//! file-level restore. `guest_files/open_points` admits clients that show a coordinator's ticket.
#![allow(missing_docs, reason = "inner crate")]

pub mod guest_files;
#[doc(hidden)]
mod released;
pub mod served;
