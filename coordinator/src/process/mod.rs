//! A coordinator as a process: its directory, bootstrapping, joining or recovering a cluster, and serving until it is stopped.
//!
//! ```text
//! identity/       who it is: certificate, key, the cluster's authority. Written last: a folder without it is not a coordinator's yet
//! cluster.key     wraps what is secret in the log (0600)
//! raft/           log, vote, rows
//! ```

mod bootstrap_cluster;
pub mod clock;
pub mod embedded;
mod folder;
mod join;
mod recover_cluster;
mod removed;
mod salvage;
mod serve;

pub use bootstrap_cluster::{Founding, found};
pub use folder::Folder;
pub use join::{Joining, join};
pub use recover_cluster::{RecoverySettings, refound};
pub use salvage::{SalvageError, SalvageSummary, SalvagedState, key_of_vault, load_cluster_key};
pub use serve::{BoundAddresses, Embedding, ServeSettings, StartError, serve};

#[doc(hidden)]
pub use crate::released::process::*;
