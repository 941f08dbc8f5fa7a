//! The running coordinator. One task owns Raft and the state, and everything else talks to it through a [`Handle`].
//!
//! [`driver`] has everything except sockets and threads, and [`task`] runs it. Read `handle` for the requests, and `clock` for entry timestamps.

pub mod clock;
pub mod disk_space;
pub mod driver;
pub mod error;
pub mod handle;
pub mod inbox;
pub mod log_versions;
pub mod machine;
mod stall;
pub mod task;
#[cfg(any(test, feature = "testing"))]
pub mod testing;

pub use driver::{ClockReading, Driver};
pub use error::NodeError;
pub use handle::Leadership;
pub use handle::{Handle, Membership};

#[doc(hidden)]
pub use crate::released::node::*;
