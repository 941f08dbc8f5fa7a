//! The list of packs that an index goes by.
//!
//! ◆ Newer lists replace older ones, and never the other way round. An index whose list is older than the newest one when a session opened answers that session
//! `new`. So whoever cannot read a list only costs duplicates.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use tracing::Instrument as _;
use tresor_storage::Result;
use tresor_storage::ids::ListId;
use tresor_storage::index::ByList;
use tresor_storage::vault::Vault;
use tresor_vocabulary::causes::chain;

use super::LocalIndex;
use crate::blocking::lock;
use crate::control::lists::KnownList;

#[derive(Default)]
pub(super) struct GoesBy {
    list: Mutex<Option<Arc<ByList>>>,
    /// The newest list whose gone packs were forgotten.
    forgotten: AtomicU64,
}

/// Whether a list of the log takes the place of the one that an index goes by.
///
/// ◆ Newer ones have higher numbers. But a log that fell back into a cycle gives numbers again, and makes another list of that cycle. Then the first one never counted.
fn replaces(id: ListId, number: u64, now: Option<&ByList>) -> bool {
    now.is_none_or(|now| {
        let of = now.list.id;
        number > now.number || (of != id && (of.cluster, of.begin) == (id.cluster, id.begin))
    })
}

impl LocalIndex {
    /// The list that it goes by; none: every pack is good.
    pub fn list(&self) -> Option<Arc<ByList>> {
        lock(&self.by.list).clone()
    }

    /// Goes by this list from now on, unless it has a newer one.
    pub(crate) fn go_by(&self, list: Arc<ByList>) {
        // Hold this until the database has the list, so that a newer one stays.
        let mut by = lock(&self.by.list);
        if replaces(list.list.id, list.number, by.as_deref()) {
            self.index.go_by(Some(Arc::clone(&list)));
            *by = Some(list);
        }
    }

    /// One that goes by a list from its first question on.
    pub(super) fn going_by(self, list: Option<Arc<ByList>>) -> Self {
        if let Some(list) = list {
            self.go_by(list);
        }
        self
    }

    /// Reads the newest list of the log, if it does not go by it already.
    ///
    /// # Errors
    /// Those of the store; damage. It keeps its older list then.
    pub async fn follow(&self, vault: &Vault, newest: Option<KnownList>) -> Result<()> {
        let Some(newest) = newest else { return Ok(()) };
        if replaces(newest.id, newest.number, self.list().as_deref()) {
            self.go_by(newest.read(vault).await?);
        }
        // ◆ It may go by a newer list that never came to count. What that lets go stays, and may have the only copy of something.
        if newest.counted != 0 && self.list().is_some_and(|by| by.number == newest.number) {
            self.forget_gone(newest.number);
        }
        Ok(())
    }

    /// Forgets packs that a list lets go, once for each list. Otherwise the index would grow for ever. Nobody waits for this.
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

    /// As [`Self::follow`], for jobs, which go on with an older list.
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
        let now = ByList { number: 60, list };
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
