//! What coordinators, gateways and source workers must agree on.

use tresor_vocabulary::ids::{ItemId, PointId, SessionId};
use tresor_vocabulary::values::TrustLevel;

use crate::v1;

/// How far the time in a source worker's manifest may be outside of its attempt, in milliseconds.
pub const CLOCK_SKEW_MAX_MS: i64 = 5 * 60 * 1000;

/// The id of the point that a source worker makes of an item. `cluster` is the id in the vault's claim.
///
/// A gateway accepts no other id. So a session has one manifest for each item, although no gateway remembers what the others have stored.
pub fn point_id(cluster: u64, session: SessionId, item: ItemId) -> PointId {
    let mut hasher = blake3::Hasher::new_derive_key("tresor 2027 point of a source worker");
    hasher.update(&cluster.to_le_bytes());
    hasher.update(&session.0.to_le_bytes());
    hasher.update(&item.0);
    PointId(*hasher.finalize().as_bytes().first_chunk().expect("a hash has 32 bytes"))
}

impl v1::Trust {
    #[doc(hidden)]
    pub fn is_limited(&self) -> bool {
        self.level() != Some(TrustLevel::Full) || !self.vaults.is_empty()
    }

    /// The limits in words; `None` for full trust in all vaults.
    #[doc(hidden)]
    pub fn limits(&self) -> Option<String> {
        let vaults = self.vaults.join(", ");
        match (self.level() == Some(TrustLevel::Source), vaults.is_empty()) {
            (false, true) => None,
            (false, false) => Some(format!("full trust, only vault {vaults}")),
            (true, true) => Some(String::from("source worker")),
            (true, false) => Some(format!("source worker, only vault {vaults}")),
        }
    }
}
