//! The interface of a slot owner: this process, or another worker.

use async_trait::async_trait;
use bytes::Bytes;
use tresor_storage::ids::{ClusterId, Location, PackId};
use tresor_storage::index::{IndexSession, LookupResult};
use tresor_vocabulary::ids::VaultId;

use super::wire::{ChangeOutcome, GrantedChunkId};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The call timed out. A change may or may not have been applied, and may be retried.
    #[error("no answer: {0}")]
    Unreachable(String),
    /// The session has ended, or the vault belongs to another cluster.
    #[error("{0}")]
    Fenced(String),
    /// The request is invalid.
    #[error("{0}")]
    Refused(String),
    /// A temporary failure.
    #[error("{0}")]
    Failed(String),
}

pub(crate) type Entries = Vec<(GrantedChunkId, Location)>;
/// One answer per id: `None` if the owner does not hold its slot under the named grant.
pub(crate) type Answers = Result<Vec<Option<LookupResult>>, PeerError>;
/// One result per id.
pub(crate) type Changes = Result<Vec<ChangeOutcome>, PeerError>;
/// Damaged packs, each with the offset of the frame if only one frame is damaged.
pub(crate) type Damaged = Vec<(PackId, Option<u32>)>;

/// The calls to a slot owner. Implementations do not retry.
#[async_trait]
pub trait SlotPeer: Send + Sync + 'static {
    async fn lookup(&self, vault: VaultId, session: IndexSession, asked: Vec<GrantedChunkId>, holder: u64) -> Answers;
    async fn insert(&self, vault: VaultId, session: IndexSession, entries: Entries, whole_at: u64) -> Changes;
    async fn locate(&self, vault: VaultId, cluster: ClusterId, asked: Vec<GrantedChunkId>) -> Answers;
    async fn mark_lost(&self, vault: VaultId, cluster: ClusterId, entries: Entries) -> Changes;
    async fn add_damage(&self, vault: VaultId, cluster: ClusterId, damage: Damaged) -> Result<(), PeerError>;
    async fn damage(&self, vault: VaultId, cluster: ClusterId) -> Result<Damaged, PeerError>;
    async fn count(&self, vault: VaultId, cluster: ClusterId) -> Result<u64, PeerError>;
    /// The encoded listing of a vault's packs, taken after the grant `wave`.
    async fn packs(&self, vault: VaultId, wave: u64) -> Result<Bytes, PeerError>;
}
