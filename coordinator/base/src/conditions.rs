//! What workers report of a store.

use serde::{Deserialize, Serialize};
use tresor_proto::damage::Damage;
use tresor_vocabulary::ids::PointId;

use crate::Time;

/// Why the cluster cannot use a store, as its claims show.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fault {
    /// It has a higher claim.
    TakenOver,
    /// The store responds, but our claim is gone.
    Lost,
    /// The store is unreachable.
    Away,
}

impl Fault {
    pub const ALL: [Self; 3] = [Self::TakenOver, Self::Lost, Self::Away];

    pub fn word(self) -> &'static str {
        match self {
            Self::TakenOver => "taken over",
            Self::Lost => "lost",
            Self::Away => "away",
        }
    }
}

/// What a worker reports of a store.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum StoreFinding {
    /// The result of a claim check, with its reason. `None`: our claim ranks first.
    Access(Option<(Fault, String)>),
    Lifecycle(Lifecycle),
    /// A job hit a data loss, in this point if it read one. A verify has to find the extent.
    Suspicion(String, Option<PointId>),
    /// Nobody can read these packs.
    Unreadable(Damage),
    /// Garbage collection is about to delete these packs without a pack list.
    Evicting(Damage),
    /// The eviction freed this many bytes.
    Evicted(u64),
}

/// A bucket's versioning and lifecycle rules.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Lifecycle {
    /// A deletion leaves the old version, and frees no space.
    pub has_versions: bool,
    /// The expiry rule as the store describes it; empty if there is none.
    pub expiry: String,
}

/// A suspected data loss that no verify has checked yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspicion {
    /// The log index that recorded it.
    pub at: u64,
    pub since: Time,
    pub why: String,
    pub point: Option<PointId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Condition {
    pub fault: Option<(Fault, Time, String)>,
    pub lifecycle: Lifecycle,
    /// Oldest first, at most one per point.
    pub suspicions: Vec<Suspicion>,
}

impl Condition {
    /// Whether another suspicion for `point` would add nothing.
    pub fn suspects(&self, point: Option<PointId>) -> bool {
        // After so many corrupt points the verdict is "damaged" in any case.
        const SUSPICIONS_MAX: usize = 32;
        self.suspicions.len() >= SUSPICIONS_MAX || self.suspicions.iter().any(|known| known.point == point)
    }
}
