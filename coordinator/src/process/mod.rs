//! A coordinator as a process: its directory, bootstrapping, joining or recovering a cluster, and serving until it is stopped.
//!
//! ```text
//! identity/       who it is: certificate, key, the cluster's authority. Written last: a folder without it is not a coordinator's yet
//! cluster.key     wraps what is secret in the log (0600)
//! raft/           log, vote, rows
//! ```

pub mod clock;
pub mod embedded;
mod folder;
mod found;
mod join;
mod refound;
mod removed;
mod salvage;
mod serve;

pub use folder::Folder;
pub use found::{Founding, found};
pub use join::{Joining, join};
pub use refound::{Refounding, refound};
pub use salvage::{Inventory, Remains, RemainsError, key_of_vault, load_cluster_key};
pub use serve::{Bound, Embedding, ServeSettings, StartError, serve};
