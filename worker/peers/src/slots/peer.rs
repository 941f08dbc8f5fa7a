//! The interface of a slot owner: this process, or another worker.

use async_trait::async_trait;
use bytes::Bytes;
use tresor_storage::ids::{ClusterId, Location, PackId};
use tresor_storage::index::{Answer, IndexSession};
use tresor_vocabulary::ids::VaultId;

use super::wire::{Asked, Changed};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// Nobody answered in time. Whether a change was made is not known; it may be sent again.
    #[error("no answer: {0}")]
    Unreachable(String),
    /// The session is over, or the vault is another cluster's.
    #[error("{0}")]
    Fenced(String),
    /// What was asked is not done for anybody.
    #[error("{0}")]
    Refused(String),
    /// It could not be done now.
    #[error("{0}")]
    Failed(String),
}

/// Ids with the places of their chunks or nodes.
pub(crate) type Entries = Vec<(Asked, Location)>;
/// What is known about each id. None if its slot is not held under the named grant.
pub(crate) type Answers = Result<Vec<Option<Answer>>, PeerError>;
/// For each id how its change went.
pub(crate) type Changes = Result<Vec<Changed>, PeerError>;
/// Damaged packs, and frames of packs.
pub(crate) type Damaged = Vec<(PackId, Option<u32>)>;

/// The port of an owner of slots: one try of each call.
#[async_trait]
pub trait SlotPeer: Send + Sync + 'static {
    async fn lookup(&self, vault: VaultId, session: IndexSession, asked: Vec<Asked>, holder: u64) -> Answers;
    async fn insert(&self, vault: VaultId, session: IndexSession, entries: Entries, whole_at: u64) -> Changes;
    async fn locate(&self, vault: VaultId, cluster: ClusterId, asked: Vec<Asked>) -> Answers;
    async fn mark_lost(&self, vault: VaultId, cluster: ClusterId, entries: Entries) -> Changes;
    async fn add_damage(&self, vault: VaultId, cluster: ClusterId, damage: Damaged) -> Result<(), PeerError>;
    async fn damage(&self, vault: VaultId, cluster: ClusterId) -> Result<Damaged, PeerError>;
    async fn count(&self, vault: VaultId, cluster: ClusterId) -> Result<u64, PeerError>;
    /// The encoded list of a vault's packs that it made after the grant `wave`.
    async fn packs(&self, vault: VaultId, wave: u64) -> Result<Bytes, PeerError>;
}
