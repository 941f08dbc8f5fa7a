//! An index whose answers are checked in the stores: for sessions that write to several, or to one that was rolled back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use futures::future::try_join_all;
use tresor_storage::backend::{Backend, Copies};
use tresor_storage::ids::{ChunkId, Location, PackId};
use tresor_storage::index::{ChunkIndex, IndexError, IndexSession, LookupResult};
use tresor_storage::vault::names;
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::rule::{Rule, holds};
use tresor_worker_host::blocking::lock;

use crate::control::stores::is_there;

/// Answers only with packs that the session's anchor store has.
///
/// ◆ An indexed pack may come from a session that ended before all stores had it.
/// So each answer is checked in the stores, and the session remembers on which packs it relies.
pub struct Relying {
    index: Arc<dyn ChunkIndex>,
    stores: CheckedStores,
}

enum CheckedStores {
    Replicas(Arc<Copies>),
    /// With the packs that this session has looked for.
    RolledBack(Arc<dyn Backend>, Mutex<BTreeMap<PackId, bool>>),
}

impl CheckedStores {
    async fn present(&self, packs: &BTreeSet<PackId>) -> tresor_storage::Result<BTreeSet<PackId>> {
        let (store, known) = match self {
            Self::Replicas(copies) => return Ok(copies.rely_on(packs).await?),
            Self::RolledBack(store, known) => (store, known),
        };
        let unknown = Vec::from_iter(packs.iter().copied().filter(|pack| !lock(known).contains_key(pack)));
        let look = |pack: PackId| async move {
            is_there(store.as_ref(), &names::pack(pack))
                .await
                .map(|is_there| (pack, is_there))
        };
        let found = try_join_all(unknown.into_iter().map(look)).await?;
        let mut known = lock(known);
        known.extend(found);
        Ok(packs.iter().copied().filter(|pack| known[pack]).collect())
    }
}

impl Relying {
    pub fn new(index: Arc<dyn ChunkIndex>, copies: Arc<Copies>) -> Self {
        Self {
            index,
            stores: CheckedStores::Replicas(copies),
        }
    }

    /// ◆ Looks for each pack anew, because a rollback also outdates what other sessions have seen.
    #[doc(hidden)]
    pub fn after_rollback(index: Arc<dyn ChunkIndex>, store: Arc<dyn Backend>) -> Self {
        Self {
            index,
            stores: CheckedStores::RolledBack(store, Mutex::default()),
        }
    }

    /// Marks these entries as lost, so that the next stored copy replaces them.
    async fn forget(&self, entries: Vec<(ChunkId, Location)>) {
        if entries.is_empty() {
            return;
        }
        if let Err(error) = self.index.mark_lost(&entries).await {
            // They are stored again in any case, perhaps by the next session, too.
            tracing::debug!(%error, "could not tell the index which chunks a store lacks");
        }
    }
}

#[async_trait]
impl ChunkIndex for Relying {
    async fn lookup(&self, session: IndexSession, ids: &[ChunkId]) -> Result<Vec<LookupResult>, IndexError> {
        let mut answers = self.index.lookup(session, ids).await?;
        let packs = answers.iter().filter_map(|answer| match answer {
            LookupResult::Known(at) => Some(at.pack),
            LookupResult::New | LookupResult::Reserved => None,
        });
        let packs: BTreeSet<PackId> = packs.collect();
        if packs.is_empty() || !holds(Rule::Rely) {
            return Ok(answers);
        }
        let there = self.stores.present(&packs).await.unwrap_or_else(|error| {
            tracing::warn!(
                error = chain(&error),
                "a store does not say which packs it has; storing their chunks again"
            );
            BTreeSet::new()
        });
        let mut lacking = Vec::new();
        for (id, answer) in ids.iter().zip(&mut answers) {
            if let LookupResult::Known(at) = *answer
                && !there.contains(&at.pack)
            {
                lacking.push((*id, at));
                *answer = LookupResult::New;
            }
        }
        self.forget(lacking).await;
        Ok(answers)
    }

    async fn insert(&self, session: IndexSession, entries: &[(ChunkId, Location)]) -> Result<(), IndexError> {
        self.index.insert(session, entries).await
    }

    async fn mark_lost(&self, entries: &[(ChunkId, Location)]) -> Result<(), IndexError> {
        self.index.mark_lost(entries).await
    }

    async fn locate(&self, ids: &[ChunkId]) -> Result<Vec<Option<Location>>, IndexError> {
        self.index.locate(ids).await
    }

    async fn add_damage(&self, pack: PackId, frame_offset: Option<u32>) -> Result<(), IndexError> {
        self.index.add_damage(pack, frame_offset).await
    }

    async fn damage(&self) -> Result<Vec<(PackId, Option<u32>)>, IndexError> {
        self.index.damage().await
    }

    async fn count(&self) -> Result<u64, IndexError> {
        self.index.count().await
    }
}
