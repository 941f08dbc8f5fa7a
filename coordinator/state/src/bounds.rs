//! The bounds of points and workers, which depend on the log version.
//!
//! ◆ All members must refuse the same entries. So the released bounds hold until every member knows the larger ones.

use tresor_coordinator_base::reply::Refusal;
use tresor_vocabulary::ids::VaultId;

use super::{NODES_MAX, POINTS_MAX, State, VAULT_POINTS_MAX, WORKERS_MAX};

/// The first log version with [`POINTS_MAX`] and [`WORKERS_MAX`].
pub const BOUNDS_FORM: u16 = 15;

impl State {
    /// The most points of this cluster.
    pub fn points_max(&self) -> u64 {
        match self.clock.form {
            BOUNDS_FORM.. => POINTS_MAX,
            _ => VAULT_POINTS_MAX,
        }
    }

    /// The most workers of this cluster, including removed ones.
    pub fn workers_max(&self) -> u64 {
        match self.clock.form {
            BOUNDS_FORM.. => WORKERS_MAX,
            _ => NODES_MAX,
        }
    }

    pub(super) fn check_room_for_points(&self, vault: VaultId, count: usize) -> Result<(), Refusal> {
        let Some(others) = count.checked_sub(1) else {
            return Ok(());
        };
        Refusal::check_room("points", self.points.len() + others, self.points_max())?;
        let in_vault = self.points_in(vault).all as usize;
        Refusal::check_room("points in one vault", in_vault + others, VAULT_POINTS_MAX)
    }
}
