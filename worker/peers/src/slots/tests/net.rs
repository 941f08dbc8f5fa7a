//! Connections between owners of slots in this process, which can be cut.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use bytes::Bytes;
use tresor_storage::ids::{ClusterId, Location, PackId};
use tresor_storage::index::{IndexSession, LookupResult};
use tresor_vocabulary::ids::VaultId;
use tresor_worker_lease::slot_map::SlotOwner;

use crate::slots::owner::Owner;
use crate::slots::peer::{PeerError, SlotPeer};
use crate::slots::peers::Dial;
use crate::slots::wire::{ChangeOutcome, GrantedChunkId};

/// Another worker as seen over a network that can be cut.
struct Via {
    net: Net,
    worker: u64,
}

impl Via {
    /// The process that is that worker now.
    fn reach(&self) -> Result<Owner, PeerError> {
        self.net.calls.fetch_add(1, Ordering::Relaxed);
        match self.net.members.lock().unwrap().get(&self.worker) {
            Some((owner, is_up)) if is_up.load(Ordering::Relaxed) => Ok(owner.clone()),
            _ => Err(PeerError::Unreachable(String::from("cut off"))),
        }
    }
}

#[async_trait]
impl SlotPeer for Via {
    async fn lookup(
        &self,
        vault: VaultId,
        session: IndexSession,
        asked: Vec<GrantedChunkId>,
        holder: u64,
    ) -> Result<Vec<Option<LookupResult>>, PeerError> {
        self.reach()?.lookup(vault, session, asked, holder).await
    }

    async fn insert(
        &self,
        vault: VaultId,
        session: IndexSession,
        entries: Vec<(GrantedChunkId, Location)>,
        whole_at: u64,
    ) -> Result<Vec<ChangeOutcome>, PeerError> {
        self.reach()?.insert(vault, session, entries, whole_at).await
    }

    async fn locate(
        &self,
        vault: VaultId,
        cluster: ClusterId,
        asked: Vec<GrantedChunkId>,
    ) -> Result<Vec<Option<LookupResult>>, PeerError> {
        self.reach()?.locate(vault, cluster, asked).await
    }

    async fn mark_lost(
        &self,
        vault: VaultId,
        cluster: ClusterId,
        entries: Vec<(GrantedChunkId, Location)>,
    ) -> Result<Vec<ChangeOutcome>, PeerError> {
        self.reach()?.mark_lost(vault, cluster, entries).await
    }

    async fn add_damage(
        &self,
        vault: VaultId,
        cluster: ClusterId,
        damage: Vec<(PackId, Option<u32>)>,
    ) -> Result<(), PeerError> {
        self.reach()?.add_damage(vault, cluster, damage).await
    }

    async fn damage(&self, vault: VaultId, cluster: ClusterId) -> Result<Vec<(PackId, Option<u32>)>, PeerError> {
        self.reach()?.damage(vault, cluster).await
    }

    async fn count(&self, vault: VaultId, cluster: ClusterId) -> Result<u64, PeerError> {
        self.reach()?.count(vault, cluster).await
    }

    async fn packs(&self, vault: VaultId, wave: u64) -> Result<Bytes, PeerError> {
        self.reach()?.packs(vault, wave).await
    }
}

/// The owner that each worker is, and whether others reach it.
pub(super) type Reached = HashMap<u64, (Owner, Arc<AtomicBool>)>;

/// Who can be reached, and how often somebody was.
#[derive(Clone, Default)]
pub(super) struct Net {
    pub(super) members: Arc<Mutex<Reached>>,
    pub(super) calls: Arc<AtomicU64>,
}

impl Dial for Net {
    fn dial(&self, owner: &SlotOwner) -> Option<Arc<dyn SlotPeer>> {
        Some(Arc::new(Via {
            net: self.clone(),
            worker: owner.worker.0,
        }))
    }
}
