//! Runs the node and its services, and renews the certificate.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tresor_coordinator_api::rpc::agent::LocalVaultKeys;
use tresor_coordinator_api::rpc::context::Services;
use tresor_coordinator_api::rpc::key_loans::KeyLoans;
use tresor_coordinator_api::rpc::metrics::Metrics;
use tresor_coordinator_api::rpc::peer::PeerService;
use tresor_coordinator_api::rpc::server::{self, AnyListeners, ServeError, ServerParts};
use tresor_coordinator_leader::timing::Timing;
use tresor_coordinator_node::clocks::{Clock, SystemClock};
use tresor_coordinator_node::node::driver::Upkeep;
use tresor_coordinator_node::node::{Driver, Handle, task};
use tresor_coordinator_notify::task::Notifier;
use tresor_coordinator_raft::raft::{Config, CoreError};
use tresor_coordinator_raft::store::rocks::Rocks;
use tresor_coordinator_raft::store::{Stamp, Store, StoreError};
use tresor_coordinator_security::{Authority, ClusterKey};
use tresor_proto::tls::SharedIdentity;
use tresor_proto::tls::inside::InProcessIncoming;
use tresor_proto::tls::local::LocalIncoming;
use tresor_runtime::net::Listener;
use tresor_vocabulary::ids::{MemberId, random_bytes};
use tresor_vocabulary::key_manager::KeyManagers;

use super::folder::{Folder, FolderError};
use super::removed::{connector, heard_of_removal};

/// How often to check the certificate. A host that was off for long may get the right time some seconds after this
/// process started, and only then does its certificate show as expired.
const RENEWAL: Duration = Duration::from_secs(60);
/// The delay after a failed renewal.
const RENEWAL_PAUSE: Duration = Duration::from_secs(600);

/// A coordinator's listen addresses and runtime settings.
#[derive(Debug, Clone)]
pub struct ServeSettings {
    /// The TLS `address:port` for other coordinators, workers and clients; `None` disables it.
    pub listen: Option<String>,
    /// The HTTP address for monitoring systems; `None` disables it.
    pub http: Option<String>,
    /// The time zone of policies that name none.
    pub zone: String,
    /// Whether to export per-item metric series. Their number is bounded.
    pub item_metrics: bool,
    /// How long the leader waits for workers.
    pub timing: Timing,
    /// The programs that unwrap customers' keys.
    pub key_managers: KeyManagers,
}

/// The extra inputs of a coordinator that runs in the same process as a worker.
pub struct Embedding {
    /// Connections from the user's other commands; `None` if this command runs alone.
    pub local: Option<LocalIncoming>,
    /// In-process connections from the worker and the command itself.
    pub inside: InProcessIncoming,
    /// The periodic maintenance that the leader runs.
    pub upkeep: Upkeep,
    /// The vault keys that are available in the home.
    pub keys: Arc<dyn LocalVaultKeys>,
    /// Renders the worker's metrics, if it has any, in Prometheus' text format.
    pub numbers: Option<Arc<dyn Fn() -> String + Send + Sync>>,
}

/// The addresses that the listeners are bound to.
#[derive(Debug, Clone)]
pub struct BoundAddresses {
    /// This coordinator's member id.
    pub member: MemberId,
    /// The TLS listener's address.
    pub listen: Option<std::net::SocketAddr>,
    /// The monitoring listener's address.
    pub http: Option<std::net::SocketAddr>,
}

/// Why a coordinator failed to start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The coordinator's directory cannot be used.
    #[error(transparent)]
    Folder(#[from] FolderError),
    /// The Raft store cannot be opened.
    #[error("open the coordinator's store")]
    Store(#[from] StoreError),
    /// The Raft node failed.
    #[error("run the coordinator")]
    Core(#[source] CoreError),
    /// The coordinator was removed from its cluster.
    #[error("{}", CoreError::Removed)]
    Removed,
    /// A listener cannot be bound.
    #[error("listen on {address}")]
    Listen {
        /// The configured `address:port`.
        address: String,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The server failed.
    #[error(transparent)]
    Serve(#[from] ServeError),
    /// A task of the coordinator panicked.
    #[error("a part of the coordinator panicked")]
    Panicked,
}

impl From<CoreError> for StartError {
    fn from(error: CoreError) -> Self {
        match error {
            CoreError::Removed => Self::Removed,
            error => Self::Core(error),
        }
    }
}

async fn bind<L, F: Future<Output = io::Result<L>>>(
    address: Option<&str>,
    bind: impl FnOnce(String) -> F,
) -> Result<Option<L>, StartError> {
    let Some(address) = address else {
        return Ok(None);
    };
    let listener = bind(address.to_owned()).await.map_err(|source| StartError::Listen {
        address: address.to_owned(),
        source,
    })?;
    Ok(Some(listener))
}

async fn bind_network(address: String) -> io::Result<Listener> {
    let port = address.rsplit(':').next().and_then(|port| port.parse().ok());
    Listener::bind(port.unwrap_or_default(), TcpListener::bind(&address)).await
}

/// The Raft settings of an incarnation.
fn raft_config(life: u64) -> Config {
    let mut config = Config::new(life >> 8);
    if tresor_runtime::is_simulated() {
        // No seed reaches the generator of raft-rs, so a simulated member keeps one election timeout.
        config.election_ticks_min += life as usize % (config.election_ticks_max - config.election_ticks_min);
        config.election_ticks_max = config.election_ticks_min + 1;
    }
    config
}

/// Runs the coordinator in `folder` until `stop` is cancelled. Calls `ready` once all listeners are bound.
pub async fn serve(
    folder: &Folder,
    settings: ServeSettings,
    embedding: Option<Embedding>,
    ready: impl FnOnce(&BoundAddresses, &Handle),
    stop: CancellationToken,
) -> Result<(), StartError> {
    let identity = SharedIdentity::new(folder.identity()?);
    let key = folder.key()?;
    let name = identity.current().name();
    let stamp = Stamp {
        node: MemberId(name.id),
        cluster: name.cluster,
    };
    let is_embedded = embedding.is_some();
    let (local, inside, upkeep, keys_here, beside) = match embedding {
        Some(own) => (own.local, Some(own.inside), own.upkeep, Some(own.keys), own.numbers),
        None => (None, None, Upkeep::All, None, None),
    };
    let listeners = AnyListeners {
        network: bind(settings.listen.as_deref(), bind_network).await?,
        local,
        inside,
        http: bind(settings.http.as_deref(), TcpListener::bind).await?,
    };
    let bound = BoundAddresses {
        member: stamp.node,
        listen: listeners
            .network
            .as_ref()
            .and_then(|listener| listener.local_addr().ok()),
        http: listeners.http.as_ref().and_then(|listener| listener.local_addr().ok()),
    };
    let path = folder.raft_path();
    let store = tresor_runtime::spawn_blocking(move || Store::open(Rocks::open(&path)?, stamp));
    let store = store.await.map_err(|_| StartError::Panicked)??;
    let joined = store.membership().members.iter().map(|(id, member)| {
        let address = String::from_utf8_lossy(&member.address).into_owned();
        (*id, address)
    });
    let joined: BTreeMap<MemberId, String> = joined.collect();
    // The incarnation is random, so it does not repeat. It separates responses to this process from those to an earlier one.
    let life = u64::from_le_bytes(random_bytes());
    // The node ends after its services, so it can still answer their last requests.
    let node_stop = CancellationToken::new();
    let timing = (!is_embedded).then_some(settings.timing);
    let running = start_node(raft_config(life), store, upkeep, timing, &identity, node_stop.clone())?;
    let clock: Arc<dyn Clock> = Arc::new(SystemClock {
        is_of_home: is_embedded,
    });
    let shared_key = Arc::new(key.clone());
    let mut services = Services::new(
        running.handle.clone(),
        Arc::clone(&running.presence),
        Arc::clone(&clock),
        Arc::clone(&shared_key),
        &settings.zone,
    );
    services.loans = Arc::new(KeyLoans::new(settings.key_managers.clone(), dial(&identity)));
    let serving_stop = stop.child_token();
    tokio::spawn(services.clone().lend_managed_keys(serving_stop.clone()));
    let served = ServerParts {
        services,
        key: key.clone(),
        identity: identity.clone(),
        keys_here,
        peer: PeerService::new(running.inbox, running.handle.clone()),
        metrics: Arc::new(Metrics::new().with_items(settings.item_metrics)),
        folder: Some(folder.raft_path()),
        beside,
    };
    let renewing = tokio::spawn(renew(
        folder.clone(),
        identity.clone(),
        key,
        running.handle.clone(),
        serving_stop.clone(),
    ));
    if upkeep == Upkeep::All {
        // A coordinator that runs for a single command exits before it could send a notification.
        let teller = Notifier::new(running.handle.clone(), clock, shared_key, Arc::clone(&running.presence));
        tokio::spawn(teller.run(serving_stop.clone()));
    }
    let removal = heard_of_removal(running.handle.clone(), identity, joined);
    tokio::pin!(removal);
    ready(&bound, &running.handle);
    let mut ended = running.ended;
    let serving = server::serve_boxed(listeners, served, serving_stop.clone());
    tokio::pin!(serving);
    let result = tokio::select! {
        result = &mut serving => result.map_err(StartError::from),
        () = &mut removal => {
            serving_stop.cancel();
            let _ = serving.await;
            Err(StartError::Removed)
        }
        // Without the node, its services cannot go on either.
        node = &mut ended => {
            serving_stop.cancel();
            let _ = serving.await;
            return match node {
                Ok(Err(error)) => Err(error.into()),
                Ok(Ok(())) => Ok(()),
                Err(_) => Err(StartError::Panicked),
            };
        }
    };
    serving_stop.cancel();
    node_stop.cancel();
    let node = ended.await;
    renewing.abort();
    result?;
    match node {
        Ok(ended) => Ok(ended?),
        Err(_) => Err(StartError::Panicked),
    }
}

/// An embedded node has no `timing`. This is not generic, so that this crate compiles the loading of the state, with full optimisation.
#[inline(never)]
fn start_node(
    config: Config,
    store: Store<Rocks>,
    upkeep: Upkeep,
    timing: Option<Timing>,
    identity: &SharedIdentity,
    stop: CancellationToken,
) -> Result<task::RunningNode, StartError> {
    let mut driver = Driver::open(config, store)?;
    driver.set_upkeep(upkeep);
    match timing {
        None => driver.set_embedded(),
        Some(timing) => driver.set_timing(timing),
    }
    Ok(task::start(driver, dial(identity), stop)?)
}

/// Returns a dialer that accepts only the expected member at an address.
fn dial(identity: &SharedIdentity) -> tresor_coordinator_node::peers::Dial {
    let identity = identity.clone();
    Arc::new(move |member: MemberId, address: &str| {
        connector(&identity, member, address).map(|connector| connector.channel())
    })
}

/// Renews the certificate before it expires, or afterwards if all hosts were off. The coordinator has the CA in the
/// rows on its own disk, so it needs no leader or peer. Thus coordinators with expired certificates can reconnect.
/// A removed coordinator does the same, but the others refuse its id.
async fn renew(folder: Folder, identity: SharedIdentity, key: ClusterKey, handle: Handle, stop: CancellationToken) {
    loop {
        let now = Timestamp::now().as_second();
        let mut wait = RENEWAL;
        if identity.current().validity().is_renewal_due(now) {
            match renewed(&folder, &identity, &key, &handle, now) {
                Ok(()) => tracing::info!("the coordinator's certificate was renewed"),
                Err(error) => {
                    let why = error.to_string();
                    tracing::error!(why, "could not renew the coordinator's certificate");
                    wait = RENEWAL_PAUSE;
                }
            }
        }
        tokio::select! {
            () = tokio::time::sleep(wait) => {}
            () = stop.cancelled() => return,
        }
    }
}

fn renewed(
    folder: &Folder,
    identity: &SharedIdentity,
    key: &ClusterKey,
    handle: &Handle,
    now: i64,
) -> Result<(), Box<dyn std::error::Error>> {
    let name = identity.current().name();
    let wrapped = handle.read(|state| {
        let removed = state.members().get(&MemberId(name.id)).is_none_or(|row| row.removed);
        let cluster = state.cluster().filter(|_| !removed);
        cluster.map(|cluster| cluster.ca_key.clone())
    });
    let wrapped = wrapped.ok_or(
        "this coordinator was removed, or has never reached its cluster; let it join again with an empty directory",
    )?;
    let issued = Authority::open(&wrapped, key)?.identity(name, now)?;
    issued.save(&folder.identity_path())?;
    Ok(identity.replace(issued)?)
}
