//! The pack list that an index uses.
//!
//! ◆ Only newer lists replace older ones. If the index's list is older than the newest one at a session's start, it answers that session `new`.
//! So an unreadable list only costs duplicates.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tracing::Instrument as _;
use tresor_storage::Result;
use tresor_storage::ids::ListId;
use tresor_storage::index::ActivePackList;
use tresor_storage::vault::Vault;
use tresor_vocabulary::causes::chain;
use tresor_worker_host::blocking::lock;

use super::LocalIndex;
use crate::control::lists::KnownList;

#[derive(Default)]
pub(super) struct CurrentPackList {
    list: Mutex<Option<Arc<ActivePackList>>>,
    /// The newest list whose deletable packs were purged from the index.
    forgotten: AtomicU64,
}

/// Whether a list from the log replaces the index's current one.
///
/// ◆ Newer lists have higher numbers. But a log that was rolled back into a garbage collection run reissues numbers, and writes another list
/// for that run. Then the first list never took effect.
fn replaces(id: ListId, number: u64, now: Option<&ActivePackList>) -> bool {
    now.is_none_or(|now| {
        let of = now.list.id;
        number > now.number || (of != id && (of.cluster, of.begin) == (id.cluster, id.begin))
    })
}

impl LocalIndex {
    /// The current list. `None` means that every pack is good.
    pub fn list(&self) -> Option<Arc<ActivePackList>> {
        lock(&self.by.list).clone()
    }

    /// Switches to this list, unless the current one is newer.
    pub(crate) fn go_by(&self, list: Arc<ActivePackList>) {
        // Hold the lock until the database has the list, so that an older list cannot overwrite a newer one.
        let mut by = lock(&self.by.list);
        if replaces(list.list.id, list.number, by.as_deref()) {
            self.index.go_by(Some(Arc::clone(&list)));
            *by = Some(list);
        }
    }

    /// Sets the list before the first lookup.
    pub(super) fn going_by(self, list: Option<Arc<ActivePackList>>) -> Self {
        if let Some(list) = list {
            self.go_by(list);
        }
        self
    }

    /// Whether [`Self::follow`] would read this list from the store.
    #[doc(hidden)]
    pub fn lacks_list(&self, newest: Option<KnownList>) -> bool {
        newest.is_some_and(|newest| replaces(newest.id, newest.number, self.list().as_deref()))
    }

    /// Switches to the log's newest list, unless it is in use already. On error the older list stays.
    pub async fn follow(&self, vault: &Vault, newest: Option<KnownList>) -> Result<()> {
        let Some(newest) = newest else { return Ok(()) };
        if replaces(newest.id, newest.number, self.list().as_deref()) {
            self.go_by(newest.read(vault).await?);
        }
        self.forget_if_counted(newest);
        Ok(())
    }

    /// The part of [`Self::follow`] that needs no store.
    #[doc(hidden)]
    pub fn forget_if_counted(&self, newest: KnownList) {
        // ◆ The index may use a newer list that never took effect. Packs that this list would delete stay, and may hold the only copy of a chunk.
        if newest.counted != 0 && self.list().is_some_and(|by| by.number == newest.number) {
            self.forget_gone(newest.number);
        }
    }

    /// Purges the entries of deletable packs in the background, once per list. Otherwise the index would grow without bound.
    fn forget_gone(&self, number: u64) {
        if self.by.forgotten.fetch_max(number, Ordering::Relaxed) >= number {
            return;
        }
        let index = self.index.clone();
        let forgetting = async move {
            match index.forget_deleted().await {
                Ok(0) => {}
                Ok(entries) => tracing::debug!(entries, "the index forgot what is in deleted packs"),
                Err(error) => tracing::warn!(%error, "the index could not forget what is in deleted packs"),
            }
        };
        drop(tokio::spawn(forgetting.in_current_span()));
    }

    /// As [`Self::follow`], but only logs errors, because jobs can continue with an older list.
    pub async fn follow_if_readable(&self, vault: &Vault, newest: Option<KnownList>) {
        if let Err(error) = self.follow(vault, newest).await {
            let error = chain(&error);
            tracing::warn!(vault = %vault.id, error, "cannot read the newest list of packs, so known chunks are stored again");
        }
    }
}

#[cfg(test)]
mod tests {
    use tresor_storage::ids::ClusterId;
    use tresor_storage::sweep::List;
    use tresor_vocabulary::ids::SessionId;

    use super::*;

    #[test]
    fn newer_lists_replace_older_ones_and_a_repeated_cycle_its_first_list() {
        let id = |begin, session| ListId {
            cluster: ClusterId(7),
            begin,
            session: SessionId(session),
        };
        let list = Arc::new(List::new(id(50, 51)));
        let now = ActivePackList { number: 60, list };
        assert!(replaces(id(50, 51), 60, None));
        for (list, number, is_next) in [
            (id(70, 71), 80, true),
            (id(50, 51), 60, false),
            (id(30, 31), 40, false),
            (id(50, 53), 58, true),
        ] {
            assert_eq!(replaces(list, number, Some(&now)), is_next, "{list}");
        }
    }
}
