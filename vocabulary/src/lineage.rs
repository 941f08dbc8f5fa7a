//! Where a recovery point stands in the history of a VM that moves between sites.

use serde::{Deserialize, Serialize};

/// A manifest carries this, so that another site can order points without the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// Rises with each failover. ◆ The newest point has the highest term, and then the latest time.
    pub term: u64,
    /// The instant that the point shares with its consistency group; 0: none.
    pub moment: u64,
    /// Replication made the point, and only its plan's `keep` retains it.
    pub is_short: bool,
}
