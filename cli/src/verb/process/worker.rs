//! `tresor worker start`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use serde_json::json;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tresor_cli_base::app::App;
use tresor_cli_base::args::{METRICS_PORT, WorkerStartArgs};
use tresor_cli_base::config::{StoreTables, servers};
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Answer;
use tresor_coordinator::rpc::http::{self, Monitored};
use tresor_vocabulary::ids::{hex, random_bytes};
use tresor_worker::agent::{self, AgentConfig, Membership};
use tresor_worker::home::host_name;
use tresor_worker::limits::permits_within;
use tresor_worker::metrics::Metrics;
use tresor_worker::slots::{Listen, SlotsConfig, own_host};

use super::{check_joining, failed, read_token};

/// Exposes the worker's metrics and health checks.
struct WorkerHealthSource(Arc<Metrics>);

impl Monitored for WorkerHealthSource {
    fn is_alive(&self) -> Result<(), String> {
        self.0.is_alive()
    }

    fn is_ready(&self) -> BoxFuture<'_, Result<(), String>> {
        std::future::ready(self.0.is_ready()).boxed()
    }

    fn metrics(&self) -> BoxFuture<'_, Result<String, String>> {
        std::future::ready(Ok(self.0.text())).boxed()
    }
}

/// Binds the metrics listener: to the given address, or to the default local port, or to a free port if that one is taken.
async fn listen_for_metrics(address: Option<&str>) -> Result<TcpListener, CliError> {
    let cannot = |at: &str| {
        let doing = format!("could not listen on {at}");
        move |error: std::io::Error| failed(&doing, error)
    };
    if let Some(address) = address {
        return TcpListener::bind(address).await.map_err(cannot(address));
    }
    match TcpListener::bind((Ipv4Addr::LOCALHOST, METRICS_PORT)).await {
        Err(error) if error.kind() == std::io::ErrorKind::AddrInUse => TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
            .await
            .map_err(cannot("a free port of this host")),
        bound => bound.map_err(cannot(&format!("port {METRICS_PORT} of this host"))),
    }
}

/// Serves metrics and health checks until `stop`, if there is a listener.
async fn watched(listener: Option<TcpListener>, metrics: Arc<Metrics>, stop: CancellationToken) {
    let Some(listener) = listener else { return };
    // A scraper's open connection must not delay shutdown.
    let served = http::serve(listener, Arc::new(WorkerHealthSource(metrics)), stop.clone(), stop);
    if let Err(error) = served.await {
        tracing::error!(%error, "the metrics page has stopped");
    }
}

fn labels(pairs: &[String]) -> Result<BTreeMap<String, String>, CliError> {
    let pair = |text: &String| match text.split_once('=') {
        Some(("tresor.maintenance", value)) if !matches!(value, "on" | "off") => {
            Err(CliError::usage(format!("--label {text}: the value must be on or off")))
        }
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(CliError::usage(format!("--label {text}: must be KEY=VALUE"))),
    };
    pairs.iter().map(pair).collect()
}

/// The address at which this worker serves its peers: the given one, or the one that the coordinators see.
fn listen(address: Option<&str>, membership: &Membership) -> Result<Listen, CliError> {
    if let Some(address) = address {
        let wrong = || CliError::usage(format!("--serve-address {address}: must be HOST:PORT"));
        let (host, port) = address.rsplit_once(':').ok_or_else(wrong)?;
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let port = port.parse().ok().filter(|port| *port != 0).ok_or_else(wrong)?;
        if host.is_empty() {
            return Err(wrong());
        }
        return Ok(Listen {
            port: Some(port),
            host: host.to_owned(),
        });
    }
    Ok(Listen {
        port: None,
        host: own_host(&membership.connector.addresses()).unwrap_or_else(host_name),
    })
}

/// Loads the worker's membership, or joins with the token.
async fn load_or_join(args: &WorkerStartArgs, data: &Path) -> Result<Membership, CliError> {
    let unusable = |error| failed("could not open the worker", error);
    Ok(match (Membership::load(data).map_err(unusable)?, &args.token_file) {
        (Some(membership), token) => {
            // Repeating the first start's options, even without the token, does not join again. But a token from another CA means a new cluster.
            let token = token.as_ref().and_then(|path| read_token(path).ok());
            match token.filter(|token| !membership.is_of(token)) {
                None => membership,
                Some(token) => {
                    let name = args.name.clone().unwrap_or_else(host_name);
                    let joining = Membership::join_another(data, args.join.clone(), &token, &name);
                    Box::pin(joining)
                        .await
                        .map_err(|error| failed("could not join the other cluster", error))?
                }
            }
        }
        (None, Some(token)) => {
            let name = args.name.clone().unwrap_or_else(host_name);
            let token = read_token(token)?;
            let joining = Membership::join(data, args.join.clone(), &token, &name);
            Box::pin(joining)
                .await
                .map_err(|error| failed("could not join the cluster", error))?
        }
        (None, None) => {
            return Err(CliError::usage_hint(
                format!("there is no worker in {}", data.display()),
                "tresor worker start --join HOST:PORT --token-file FILE",
            ));
        }
    })
}

async fn join_ephemeral(args: &WorkerStartArgs, data: &Path, token: &Path) -> Result<(Membership, PathBuf), CliError> {
    // After a crash, the cluster still knows the earlier worker of this host for some minutes.
    let unique = || format!("{}-{}", host_name(), hex(&random_bytes::<3>()));
    let (name, token) = (args.name.clone().unwrap_or_else(unique), read_token(token)?);
    Box::pin(Membership::join_ephemeral(data, args.join.clone(), &token, &name))
        .await
        .map_err(|error| failed("could not join the cluster", error))
}

pub(crate) async fn run(app: &App, args: WorkerStartArgs) -> Result<Answer, CliError> {
    let joining = "tresor worker start --join HOST:PORT --token-file FILE";
    check_joining(&args.join, &args.for_joining(), joining)?;
    let data = args
        .data
        .clone()
        .unwrap_or_else(|| app.settings.home.value.join("worker"));
    let labels = labels(&args.labels)?;
    let (signals, cancel) = app.signals()?;
    let (membership, membership_folder) = match &args.token_file {
        Some(token) if args.ephemeral => join_ephemeral(&args, &data, token).await?,
        _ => (load_or_join(&args, &data).await?, data.clone()),
    };
    let client = membership
        .client(&membership_folder, args.coordinators)
        .map_err(|error| failed("could not use the addresses of the coordinators", error))?;
    let name = membership.identity.current().name();
    app.screen.note(&format!(
        "worker {} of cluster {} runs",
        name.id, membership.cluster_name
    ));
    let pages = match args.no_metrics {
        true => None,
        false => Some(listen_for_metrics(args.metrics_address.as_deref()).await?),
    };
    if let Some(address) = pages.as_ref().and_then(|pages| pages.local_addr().ok()) {
        app.screen.note(&format!("metrics are on {address}"));
    }
    let metrics = Arc::new(Metrics::default());
    let listen = match args.no_slots {
        true => None,
        false => Some(listen(args.serve_address.as_deref(), &membership)?),
    };
    let jobs_max = args.memory.map_or(u32::MAX, |memory| {
        permits_within(memory, u32::MAX, app.settings.cores.value)
    });
    if jobs_max <= args.permits && !args.no_jobs {
        app.screen
            .note("--memory leaves no room for a job beside maintenance, so restores may wait for a verify");
    }
    let config = AgentConfig {
        jobs: !args.no_jobs,
        region: args.region,
        slots: Some(SlotsConfig {
            identity: membership.identity.clone(),
            listen,
        }),
        labels,
        permits: args.permits.min(jobs_max),
        jobs_max,
        hand_over: signals.terminated.clone(),
        doctor_socket: tresor_worker::doctor::socket_of_service(),
        is_ephemeral: args.ephemeral,
        reaches: args.reaches,
        effort: app.settings.effort(),
        metadata_cache_bytes: app.settings.metadata_cache.value,
        metrics: Arc::clone(&metrics),
        machines: Some(app.host()),
        drills: app.settings.machines.drills(&app.settings.home.value),
        apart: Some(servers(&app.settings.home.value)),
        ..AgentConfig::new(&data)
    };
    let stores = StoreTables::new(app.settings.stores.clone(), &app.settings.home.value);
    let running = agent::run(config, client, Arc::new(stores), cancel.clone());
    let renewing = membership.keep_renewed(&membership_folder, cancel.clone());
    let (result, (), ()) = tokio::join!(
        async {
            let result = Box::pin(running).await;
            cancel.cancel();
            result
        },
        renewing,
        watched(pages, metrics, cancel.clone())
    );
    result.map_err(|error| failed("the worker has failed", error))?;
    Ok(app
        .screen
        .answer(&json!({"stopped": true}), || String::from("the worker has stopped")))
}
