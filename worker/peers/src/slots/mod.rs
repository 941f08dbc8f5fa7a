//! The shared chunk index. It has 4096 slots, and one worker answers for each, so that all workers find each other's chunks.
//!
//! ```text
//! a session ▸ router ▸ batch ▸ peers ─┬─▸ owner (this process) ▸ a database for each vault
//!                                     └─▸ remote ▸ (gRPC, mutual TLS) ▸ service ▸ owner (another worker)
//! coordinators ▸ watch ▸ view ▸ keeper: takes grants ▸ drops ▸ holds ▸ rebuilds from the store
//! ```
//! The log assigns each slot's owner, and numbers each grant (`slot_map`). An answer is valid only while its grant is.
//! A commit names the slots on which it relies, and the log refuses it if one of them was granted again.
//! So a dead, partitioned, paused or wrong owner costs duplicates or a retry, but never data. Read `slot_map`, `owner`, `keeper`, then `router`.

mod batch;
mod checkpoints;
mod keeper;
mod last_incarnation;
mod lists;
#[doc(hidden)]
pub mod measured;
mod numbers;
mod owner;
mod peer;
pub(crate) mod peers;
mod rebuild;
mod remote;
mod reservations;
mod router;
mod serve;
mod service;
pub(crate) mod view;
pub mod watch;
pub mod wire;

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;

pub(crate) use tresor_worker_lease::revoked;
pub(crate) use tresor_worker_lease::slot_map as map;

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch::Sender;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::service::Routes;
use tresor_proto::tls::SharedIdentity;
use tresor_proto::v1::objects_server::ObjectsServer;
use tresor_proto::v1::parts_server::PartsServer;
use tresor_storage::ids::ClusterId;
use tresor_vocabulary::ids::{VaultId, WorkerId};
use tresor_worker_host::blocking::lock;
use tresor_worker_lease::job_error::NoMap;
use tresor_worker_lease::port::{Coordinator, Life};
use tresor_worker_pipeline::backup::Effort;

pub use map::IndexUse;
pub use numbers::{IndexNumbers, Numbers};
pub use router::{Routed, SlotReliance};
pub use serve::ServeError;
pub use serve::{Listen, PORT, own_host};

use crate::helpers::{PermitPool, RangeService};
use crate::relay::RelayService;
use crate::vaults::Vaults;
use keeper::{Keeper, KeeperContext};
use last_incarnation::LastIncarnation;
use lists::Lists;
use owner::Owner;
use peers::{Peers, TlsDial};
use revoked::Revoked;
use view::{SlotMapView, SlotMapWatch};

/// How long a job waits for the first slot map, which comes with a coordinator's first answer.
const FIRST_MAP: Duration = Duration::from_secs(20);

#[derive(Debug, Clone)]
pub struct SlotsConfig {
    pub identity: SharedIdentity,
    /// Where the worker serves slots. None: it owns no slots, and only queries others.
    pub listen: Option<Listen>,
}

/// The resources that slots share with jobs.
#[derive(Clone)]
pub struct SharedResources {
    pub coordinator: Arc<dyn Coordinator>,
    pub vaults: Arc<Vaults>,
    pub desk: PermitPool,
    /// How much of the host the reading of a range uses.
    pub effort: Effort,
}

/// A worker's part in the sharded index.
pub struct Slots {
    views: Sender<SlotMapView>,
    peers: Arc<Peers>,
    kept: Arc<LastIncarnation>,
    pub dial: TlsDial,
    revoked: Revoked,
    serves: Option<String>,
    owner: Owner,
    works: SharedResources,
    /// The task that follows the map for the current incarnation.
    watching: Mutex<Option<AbortOnDropHandle<()>>>,
}

impl Slots {
    /// Starts serving slots, if configured, and receiving the map and the limits. The listener also offers `services`. The `tasks` end with `stop`.
    pub async fn start(
        config: &SlotsConfig,
        folder: &Path,
        works: SharedResources,
        services: Routes,
        tasks: &mut JoinSet<()>,
        stop: &CancellationToken,
    ) -> Result<Self, ServeError> {
        let me = WorkerId(config.identity.current().name().id);
        let folder = keeper::folder(folder);
        let revoked = Revoked::default();
        let lists = Arc::new(Lists::default());
        let owner = Owner::new(Arc::clone(&lists));
        let dial = TlsDial {
            identity: config.identity.clone(),
            revoked: revoked.clone(),
        };
        // A process starts its slots once.
        let _ = works.vaults.cluster.set((dial.clone(), Arc::clone(&works.coordinator)));
        let peers = Arc::new(Peers::new(me, owner.clone(), Box::new(dial.clone())));
        let (sender, receiver) = tokio::sync::watch::channel(SlotMapView::default());
        let kept = Arc::new(LastIncarnation::open(&folder));
        let mut serves = None;
        if let Some(listen) = &config.listen {
            tresor_worker_pipeline::files::make_folder(&folder).map_err(ServeError::Folder)?;
            let ranges = RangeService {
                works: works.clone(),
                peers: Arc::clone(&peers),
                views: SlotMapWatch::new(receiver.clone()),
                callers: revoked.clone(),
            };
            let relay = RelayService::new(works.clone(), SlotMapWatch::new(receiver.clone()), revoked.clone());
            let served = serve::start(
                listen,
                &config.identity,
                owner.clone(),
                services
                    .add_service(PartsServer::new(ranges))
                    .add_service(ObjectsServer::new(relay)),
                revoked.clone(),
                tasks,
                stop,
            )
            .await?;
            serves = Some(served);
            let keeper = Keeper::new(KeeperContext {
                me,
                folder,
                owner: owner.clone(),
                peers: Arc::clone(&peers),
                lists,
                kept: Arc::clone(&kept),
                vaults: Arc::new(works.clone()),
            });
            tasks.spawn(keeper.run(SlotMapWatch::new(receiver), stop.clone()));
        }
        Ok(Self {
            views: sender,
            peers,
            kept,
            dial,
            revoked,
            serves,
            owner,
            works,
            watching: Mutex::default(),
        })
    }

    /// The address at which this worker serves slots.
    pub fn serves(&self) -> Option<&str> {
        self.serves.as_deref()
    }

    /// Workers that the cluster has removed, as far as this one has heard.
    pub fn removed(&self) -> Vec<u64> {
        self.revoked.all()
    }

    /// The removed and the limited workers, which may read no export of this one.
    #[doc(hidden)]
    pub fn untrusted(&self) -> Vec<u64> {
        let me = self.dial.identity.current().name().id;
        let limited = self.revoked.limited().into_iter().filter(|worker| *worker != me);
        self.removed().into_iter().chain(limited).collect()
    }

    /// How long the peer that fell silent last has been silent. `None` if all peers answer.
    pub fn shortest_silence(&self) -> Option<Duration> {
        self.peers.shortest_silence()
    }

    /// Probes the owners that have failed to answer a call, and returns those that are still silent.
    pub async fn probe_silent_peers(&self) -> Vec<tresor_proto::v1::SilentPeer> {
        self.peers.probe_silent().await
    }

    /// Probes any worker, over a new connection.
    #[doc(hidden)]
    pub async fn reaches(&self, worker: WorkerId, serves: &str) -> bool {
        match self.dial.channel(worker, serves) {
            Some(channel) => peers::answers(&remote::Remote::new(channel)).await,
            None => false,
        }
    }

    /// Stops probing a silent peer, until another call to it fails.
    pub fn stop_probing(&self, worker: WorkerId) {
        self.peers.stop_probing(worker);
    }

    /// The vaults that this worker could not open for its slots.
    pub fn unopened_vaults(&self) -> Vec<VaultId> {
        self.owner.unopened()
    }

    /// Whether backups wait for this worker's index databases now.
    pub fn has_running_calls(&self) -> bool {
        self.owner.has_running_calls()
    }

    /// This worker's answers as an owner, and its entries. None if it answers for no slots.
    pub fn numbers(&self) -> Option<Numbers> {
        self.serves.as_ref().map(|_| self.owner.numbers())
    }

    /// The previous incarnation, which a new one names when it registers.
    pub fn kept_life(&self) -> Option<Life> {
        self.serves.as_ref().and_then(|_| self.kept.life())
    }

    /// Starts following the map and the limits for a newly registered incarnation.
    pub fn begin(&self, life: Life) {
        let (views, revoked) = (self.views.clone(), self.revoked.clone());
        let heard = move |update| watch::take(&views, &revoked, life, update);
        let (coordinator, limits) = (
            Arc::clone(&self.works.coordinator),
            Arc::clone(&self.works.vaults.limits),
        );
        let following = watch::follow(coordinator, life, limits, heard);
        *lock(&self.watching) = Some(AbortOnDropHandle::new(tokio::spawn(following)));
    }

    /// Stops following, because the incarnation has ended.
    pub fn end(&self) {
        *lock(&self.watching) = None;
        self.views.send_modify(|view| view.life = None);
    }

    /// The sharded index of a vault. None while no worker owns slots, and each uses its own index. Fails with [`NoMap`] if no map arrives in time.
    pub async fn routed(&self, vault: VaultId, cluster: ClusterId) -> Result<Option<Routed>, NoMap> {
        let mut receiver = self.views.subscribe();
        let heard = receiver.wait_for(|view| view.life.is_some());
        match tokio::time::timeout(FIRST_MAP, heard).await {
            Ok(Ok(_)) => {}
            _ => return Err(NoMap),
        }
        let routed = self.routed_later(vault, cluster);
        Ok(Some(routed).filter(|_| !receiver.borrow().map.is_empty()))
    }

    /// The sharded index of a vault, without waiting for the map. Until the map arrives, the index finds nothing and says so.
    pub fn routed_later(&self, vault: VaultId, cluster: ClusterId) -> Routed {
        let views = SlotMapWatch::new(self.views.subscribe());
        Routed::new(vault, cluster, Arc::clone(&self.peers), views)
    }
}
