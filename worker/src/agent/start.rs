//! Sets up what a worker's jobs share, runs the agent, and closes it all in order.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tresor_proto::v1::files_server::FilesServer;
use tresor_proto::v1::labs_server::LabsServer;
use tresor_worker_drill::Drills;
use tresor_worker_hypervisor::processes::Processes;
use tresor_worker_mount::guest_files::{self, FilesService};
use tresor_worker_peers::helpers::PermitPool;
use tresor_worker_peers::slots::{SharedResources, Slots};
use tresor_worker_pipeline::files;
use tresor_worker_pipeline::home::Stores;
use tresor_worker_pipeline::home::lock::{Holder, Lock};
use tresor_worker_pipeline::limits::Limits;

use super::config::{AgentConfig, PERMITS_MAX};
use super::connections::ConnectedStores;
use super::doctor::WorkerChecks;
use super::error::AgentError;
use super::gateway::GatewayService;
use super::port::Coordinator;
use super::runner::Agent;
use super::vaults::Vaults;
use crate::metrics::{Metrics, Sources};

/// Works for a cluster until `shutdown`. Then it starts no new job, and stops the running ones after [`AgentConfig::finish_time`].
/// It reports them, so that other workers get them at once. It fails only at startup, or if the cluster has forgotten an ephemeral worker.
pub async fn run(
    config: AgentConfig,
    coordinator: impl Coordinator,
    stores: Arc<dyn Stores>,
    shutdown: CancellationToken,
) -> Result<(), AgentError> {
    run_boxed(config, Arc::new(coordinator), stores, shutdown).await
}

/// Compiles the agent here, and not again in each crate that awaits it.
#[inline(never)]
fn run_boxed(
    config: AgentConfig,
    coordinator: Arc<dyn Coordinator>,
    stores: Arc<dyn Stores>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), AgentError>> {
    Box::pin(run_agent(config, coordinator, stores, shutdown))
}

async fn run_agent(
    config: AgentConfig,
    coordinator: Arc<dyn Coordinator>,
    stores: Arc<dyn Stores>,
    shutdown: CancellationToken,
) -> Result<(), AgentError> {
    if !(1..=PERMITS_MAX).contains(&config.permits) {
        return Err(AgentError::Permits {
            permits: config.permits,
            max: PERMITS_MAX,
        });
    }
    let unusable = |source| AgentError::Folder {
        path: config.folder.clone(),
        source,
    };
    files::make_folder(&config.folder).map_err(unusable)?;
    let lock = Lock::take(
        &config.folder.join("lock"),
        &Holder::this("worker start"),
        Duration::ZERO,
    );
    let _lock = lock.map_err(unusable)?;
    let limits = Arc::new(Limits::new(Instant::now()));
    let processes = Arc::new(Processes::open(&config.folder).map_err(unusable)?);
    let metrics = Arc::clone(&config.metrics);
    let stores = ConnectedStores {
        own: stores,
        connections: coordinator.connections(),
    };
    let stores = (Arc::new(stores) as Arc<dyn Stores>, config.reach());
    let vaults = Vaults::new(
        (&config.folder, config.metadata_cache_bytes),
        stores,
        Arc::clone(&limits),
        Arc::<Metrics>::clone(&metrics),
    );
    let vaults = Arc::new(vaults.map_err(unusable)?);
    let desk = PermitPool::new(if config.jobs { config.permits } else { 0 });
    let (mut beside, stop) = (JoinSet::new(), CancellationToken::new());
    let open_points = guest_files::PointRegistry::default();
    let drills = config
        .drills
        .clone()
        .map(|drills| Arc::new(Drills::new(drills, &config.folder)));
    if let Some(drills) = &drills {
        beside.spawn(Arc::clone(drills).remove_orphans(stop.clone()));
    }
    let slots = match &config.slots {
        None => None,
        Some(slots) => {
            let works = SharedResources {
                coordinator: Arc::clone(&coordinator),
                vaults: Arc::clone(&vaults),
                desk: desk.clone(),
                effort: config.effort,
            };
            let services = Routes::new(FilesServer::new(FilesService {
                desk: open_points.clone(),
            }));
            let labs = drills.as_ref().map(|drills| drills.labs.clone());
            let services = services.add_service(LabsServer::new(labs.unwrap_or_default()));
            let gateway = GatewayService::new(Arc::clone(&coordinator), Arc::clone(&vaults), stop.clone());
            let services = services.add_service(gateway.server());
            let started = Slots::start(slots, &config.folder, works, services, &mut beside, &stop).await;
            let started = Arc::new(started.map_err(AgentError::Slots)?);
            beside.spawn(gateway.run(Arc::downgrade(&started)));
            Some(started)
        }
    };
    let attached = metrics.attached(Sources {
        vaults: Arc::clone(&vaults),
        slots: slots.clone(),
        identity: config.slots.as_ref().map(|slots| slots.identity.clone()),
        permits: config.permits,
        region: config.region.clone(),
        version: config.version.clone(),
    });
    beside.spawn(Arc::clone(&metrics).look_at_disks(config.folder.clone(), stop.clone()));
    let checking = config.doctor_socket.as_ref().and_then(|socket| {
        let checks = WorkerChecks {
            config: config.clone(),
            coordinator: Arc::clone(&coordinator),
            vaults: Arc::clone(&vaults),
            slots: slots.clone(),
        };
        crate::doctor::listen(socket, |expected| checks.run(expected))
    });
    let agent = Agent::new(
        config,
        coordinator,
        vaults,
        limits,
        slots,
        (desk, open_points, drills),
        processes,
    );
    let result = Box::pin(agent.run(shutdown)).await;
    // Detach the metrics and the checks from the vaults and slots, which they would keep open.
    drop((attached, checking));
    // Serve other workers until the last job has ended. Then close the databases, and release the lock last.
    stop.cancel();
    while beside.join_next().await.is_some() {}
    result
}
