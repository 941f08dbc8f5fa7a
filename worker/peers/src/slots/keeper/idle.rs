//! Closes the database and the store of an idle vault, so that an owner can hold a thousand vaults.
//!
//! The next call reopens the database by itself. The keeper then reopens the store, which only rebuilds, pack lists and checkpoints need.

use std::sync::Arc;

use tresor_vocabulary::ids::VaultId;

use super::{Keeper, OpenSlotDatabase};
use crate::slots::view::SlotMapView;

impl OpenSlotDatabase {
    /// Whether the database was used again after its store was closed.
    pub(super) fn lacks_store(&self) -> bool {
        self.vault.is_none() && self.owned.index().rocks().is_open()
    }

    /// Whether nothing has used the database since the last call.
    async fn has_rested(&mut self) -> bool {
        let index = self.owned.index();
        let uses = index.rocks().uses();
        let is_unused = std::mem::replace(&mut self.uses_seen, uses) == uses;
        let is_working = self.rebuild.as_ref().is_some_and(|rebuild| !rebuild.task.is_finished())
            || self.writing.as_ref().is_some_and(|writing| !writing.is_finished());
        // A failed database may not open again.
        is_unused && !is_working && !self.is_shut && !self.owned.is_damaged() && !index.lacks().await
    }
}

impl Keeper {
    /// Closes the vaults that nothing has used since the last call. One with new entries first gets its checkpoints.
    pub(super) async fn close_idle(&mut self, view: &SlotMapView) {
        let mut unsaved: Vec<VaultId> = Vec::new();
        for (id, open) in &mut self.open {
            let owned = Arc::clone(&open.owned);
            let rocks = owned.index().rocks();
            let is_closed = open.vault.is_none() && !rocks.is_open();
            if is_closed || !open.has_rested().await {
                continue;
            }
            if open.vault.is_some() && open.rows_at_checkpoint != rocks.counters().rows_written {
                unsaved.push(*id);
                continue;
            }
            match rocks.close_until_needed().await {
                Ok(true) => (open.vault, open.rebuild) = (None, None),
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(vault = %id, %error, "could not close the idle index of slots");
                    owned.note(&error);
                }
            }
        }
        self.write_checkpoints(view, |id| unsaved.contains(&id));
    }
}
