//! For measurements: asks one slot owner as other workers do, over mutual TLS on the loopback interface.

use std::path::Path;
use std::sync::Arc;

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tresor_proto::tls::SharedIdentity;
use tresor_proto::v1;
use tresor_storage::ids::ChunkId;
use tresor_storage::index::slot::{SLOTS, SlotSet};
use tresor_storage::index::{IndexSession, LookupResult, RocksIndex};
use tresor_vocabulary::ids::{SessionId, VaultId};
use tresor_worker_pipeline::index::LocalIndex;

use super::lists::Lists;
use super::map::{SlotMap, SlotOwner};
use super::owner::{OwnedVault, Owner};
use super::peers::{Dial as _, TlsDial};
use super::revoked::Revoked;
use super::serve::{self, Listen};
use super::wire::GrantedChunkId;
use crate::slots::peer::SlotPeer;

/// The grant of all slots.
const EPOCH: u64 = 1;
const SESSION: u64 = 1;

/// A slot owner that answers other workers.
pub struct BenchOwner {
    owner: SlotOwner,
    vault: VaultId,
    session: IndexSession,
    stop: CancellationToken,
    tasks: JoinSet<()>,
}

impl BenchOwner {
    /// Serves an index under an identity, on the caller's runtime.
    pub async fn start(
        index: RocksIndex,
        folder: &Path,
        slots: &SlotSet,
        identity: &SharedIdentity,
    ) -> Result<Self, String> {
        let stamp = index.stamp();
        let owner = Owner::new(Arc::new(Lists::default()));
        let runs = slots.ranges().map(|run| v1::SlotRun {
            first: u32::from(run.start),
            count: u32::from(run.end - run.start),
            owner: 0,
            owner_epoch: EPOCH,
            since: EPOCH,
            ..Default::default()
        });
        let map = SlotMap::read(v1::SlotMap {
            version: EPOCH,
            applied: SESSION,
            open_sessions: vec![SESSION],
            owners: vec![v1::SlotOwner {
                worker: identity.current().name().id,
                name: String::from("measured"),
                serves: String::from("localhost:1"),
                life: vec![1; 16].into(),
            }],
            runs: runs.collect(),
            ..Default::default()
        })
        .map_err(|error| error.to_string())?;
        let mine: Vec<_> = (0..SLOTS).filter_map(|slot| Some((slot, map.grant(slot)?))).collect();
        let index = LocalIndex::new(index, folder.join("doubtful"));
        owner.open(stamp.vault, Arc::new(OwnedVault::new(index, stamp.cluster)));
        owner.install(&map, &mine).await;
        let (stop, mut tasks) = (CancellationToken::new(), JoinSet::new());
        let listen = Listen {
            port: Some(0),
            host: String::from("127.0.0.1"),
        };
        let serves = serve::start(
            &listen,
            identity,
            owner,
            Routes::default(),
            Revoked::default(),
            &mut tasks,
            &stop,
        )
        .await
        .map_err(|error| error.to_string())?;
        Ok(Self {
            owner: SlotOwner {
                serves,
                ..map.owners[0].clone()
            },
            vault: stamp.vault,
            session: IndexSession {
                cluster: stamp.cluster,
                session: SessionId(SESSION),
                start_epoch: 0,
            },
            stop,
            tasks,
        })
    }

    /// A client that acts as another worker of the cluster. Its connection runs on the caller's runtime.
    pub fn asked_by(&self, identity: &SharedIdentity) -> Result<BenchClient, String> {
        let dial = TlsDial {
            identity: identity.clone(),
            revoked: Revoked::default(),
        };
        Ok(BenchClient {
            peer: dial.dial(&self.owner).ok_or("its address is none")?,
            vault: self.vault,
            session: self.session,
        })
    }

    pub async fn stop(mut self) {
        self.stop.cancel();
        while self.tasks.join_next().await.is_some() {}
    }
}

/// A worker that asks the owner.
pub struct BenchClient {
    peer: Arc<dyn SlotPeer>,
    vault: VaultId,
    session: IndexSession,
}

impl BenchClient {
    /// Looks up at most 512 ids of the owner's slots. Returns how many are known.
    pub async fn known(&self, ids: &[ChunkId]) -> Result<usize, String> {
        let asked = ids.iter().map(|id| GrantedChunkId { id: *id, epoch: EPOCH }).collect();
        let answers = self.peer.lookup(self.vault, self.session, asked, 1).await;
        let answers = answers.map_err(|error| error.to_string())?;
        if answers.contains(&None) {
            return Err(String::from("an id is of no slot that is held"));
        }
        let known = |answer: &&Option<LookupResult>| matches!(answer, Some(LookupResult::Known(_)));
        Ok(answers.iter().filter(known).count())
    }
}
