//! The vault's index, as a source worker sees it. Only the gateway changes the index, when it has stored a pack.

use std::sync::Arc;

use async_trait::async_trait;
use tresor_proto::v1;
use tresor_storage::ids::{ChunkId, Location, PackId};
use tresor_storage::index::{ChunkIndex, IndexError, IndexSession, LookupResult};
use tresor_vocabulary::failure::Kind;

use super::client::{Client, Gateways, traced};
use super::wire::{self, LOOKUP_IDS_MAX};

pub(super) struct GatewayIndex(pub(super) Arc<Gateways>);

fn not_for_sources(what: &'static str) -> IndexError {
    IndexError::database(what, Kind::Denied, "a source worker may not do that")
}

#[async_trait]
impl ChunkIndex for GatewayIndex {
    async fn lookup(&self, _: IndexSession, ids: &[ChunkId]) -> Result<Vec<LookupResult>, IndexError> {
        let mut results = Vec::with_capacity(ids.len());
        for batch in ids.chunks(LOOKUP_IDS_MAX) {
            let lookup = |mut client: Client| {
                let message = v1::GatewayLookupRequest {
                    access: self.0.access(),
                    ids: batch.iter().flat_map(|id| id.0).collect(),
                };
                async move { client.lookup(traced(message)).await }
            };
            let answered = self.0.call(lookup).await;
            let answers = answered
                .map_err(|error| IndexError::database("look up", Kind::Retry, error))?
                .answers;
            if answers.len() != batch.len() {
                return Err(IndexError::database(
                    "look up",
                    Kind::Retry,
                    "a gateway has left ids out",
                ));
            }
            results.extend(answers.into_iter().map(wire::answer_of));
        }
        Ok(results)
    }

    /// The gateway has inserted a pack's entries before it acknowledged the pack.
    async fn insert(&self, _: IndexSession, _: &[(ChunkId, Location)]) -> Result<(), IndexError> {
        Ok(())
    }

    /// The gateway marks the known damage that its lookups meet.
    async fn mark_lost(&self, _: &[(ChunkId, Location)]) -> Result<(), IndexError> {
        Ok(())
    }

    async fn locate(&self, _: &[ChunkId]) -> Result<Vec<Option<Location>>, IndexError> {
        Err(not_for_sources("locate"))
    }

    async fn add_damage(&self, _: PackId, _: Option<u32>) -> Result<(), IndexError> {
        Err(not_for_sources("note damage"))
    }

    async fn damage(&self) -> Result<Vec<(PackId, Option<u32>)>, IndexError> {
        let listed = self
            .0
            .call(|mut client| async move { client.damage(self.0.plain_request()).await });
        let damage = listed
            .await
            .map_err(|error| IndexError::database("list damage", Kind::Retry, error))?;
        Ok(damage.frames.into_iter().map(wire::damaged_of).collect())
    }

    async fn count(&self) -> Result<u64, IndexError> {
        Err(not_for_sources("count"))
    }
}
