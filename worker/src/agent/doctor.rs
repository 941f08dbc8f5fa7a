//! Answers `tresor doctor` for a running worker. Peers and stores get the same probes as for the worker's conditions.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join, join_all, join3};
use futures::{StreamExt as _, stream};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tresor_proto::v1;
use tresor_storage::ids::ClusterId;
use tresor_storage::vault::claim::ListedClaim;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::human;
use tresor_vocabulary::ids::{VaultId, WorkerId};
use tresor_vocabulary::values::ClaimState;
use tresor_worker_peers::slots::Slots;

use super::config::AgentConfig;
use super::port::{CallError, Coordinator};
use super::store_reports::read_claim;
use super::vaults::Vaults;
use crate::doctor::{Check, Expectations, Finding, Outcome, host};

/// How long the worker looks for a leader. An election takes seconds.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);
const LEADER_PAUSE: Duration = Duration::from_millis(500);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const STORES_AT_ONCE: usize = 32;
const IF_REMOVED: &str = "if this worker was removed, see \"Joining again\" in docs/operations/setup.md";

#[derive(Clone)]
pub(super) struct WorkerChecks {
    pub config: AgentConfig,
    pub coordinator: Arc<dyn Coordinator>,
    pub vaults: Arc<Vaults>,
    /// A standalone node has none.
    pub slots: Option<Arc<Slots>>,
}

impl WorkerChecks {
    pub(super) fn run(self, expected: Expectations) -> BoxFuture<'static, Vec<Finding>> {
        Box::pin(async move {
            let of_cluster = Check::Stores.in_time(Box::pin(self.of_cluster()));
            let (of_cluster, of_host) = join(of_cluster, host::of_worker(&self.config, &expected)).await;
            [of_cluster, of_host].concat()
        })
    }

    async fn of_cluster(&self) -> Vec<Finding> {
        let targets = match self.targets().await {
            Ok(targets) => targets,
            Err(error) => {
                let message = format!("peers and stores are not checked: {error}");
                return vec![match error.kind() {
                    Kind::Unsupported => Check::Coordinators.warning(message, "upgrade the coordinators"),
                    Kind::Denied => Check::Coordinators.failed(message, IF_REMOVED),
                    _ => Check::Coordinators.failed(
                        message,
                        format!("start most coordinators and open their port; {IF_REMOVED}"),
                    ),
                }];
            }
        };
        let (coordinators, peers, stores) = join3(
            self.coordinators(&targets.coordinators),
            self.peers(&targets.peers),
            self.stores(targets.stores),
        )
        .await;
        let stores = match (targets.is_source, targets.peers.is_empty()) {
            (false, _) => stores,
            (true, false) if !targets.vaults_without_gateway.is_empty() => vec![Check::Stores.failed(
                format!(
                    "it is a source worker, and no online gateway reaches these vaults: {}",
                    targets.vaults_without_gateway.join(", ")
                ),
                "start a worker with full trust that reaches their stores",
            )],
            (true, false) => vec![Check::Stores.ok("it is a source worker, and reaches its stores through gateways")],
            (true, true) => vec![Check::Stores.failed(
                "it is a source worker, and no gateway is online",
                "start a worker with full trust that reaches the stores",
            )],
        };
        let faults = targets.faults.iter().map(|fault| {
            Check::Conditions.failed(
                format!(
                    "the leader counts a fault of this worker ({}): {}",
                    fault.kind, fault.why
                ),
                "remove its cause, and the fault ends by itself (docs/runbooks/TresorWorkerFaulty.md)",
            )
        });
        [coordinators]
            .into_iter()
            .chain(peers)
            .chain(stores)
            .chain(faults)
            .collect()
    }

    async fn targets(&self) -> Result<v1::CheckTargetsResponse, CallError> {
        let mut last = CallError::Unanswered(format!("nothing within {} s", LEADER_TIMEOUT.as_secs()));
        let asking = async {
            loop {
                match self.coordinator.check_targets().await {
                    Err(error @ CallError::Unanswered(_)) => last = error,
                    answer => return answer,
                }
                sleep(LEADER_PAUSE).await;
            }
        };
        timeout(LEADER_TIMEOUT, asking).await.unwrap_or(Err(last))
    }

    /// The leader has answered. The worker must reach the others, too, because any of them may lead next.
    async fn coordinators(&self, addresses: &[String]) -> Finding {
        if let Err(why) = self.config.metrics.is_ready() {
            return Check::Coordinators.failed(why, "the service's journal says why it cannot register");
        }
        if self.slots.is_none() {
            return Check::Coordinators.ok("the node's coordinator answers");
        }
        let probes = addresses.iter().map(|address| async move {
            let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
            (!matches!(connected, Ok(Ok(_)))).then_some(address.as_str())
        });
        let silent: Vec<&str> = join_all(probes).await.into_iter().flatten().collect();
        match silent[..] {
            [] => Check::Coordinators.ok(format!(
                "it is registered, and reaches {}",
                human::many(addresses.len(), "coordinator")
            )),
            _ => Check::Coordinators.warning(
                format!("it is registered, but does not reach {}", silent.join(", ")),
                "start these coordinators, or open their port",
            ),
        }
    }

    async fn peers(&self, peers: &[v1::CheckedPeer]) -> Option<Finding> {
        let slots = self.slots.as_ref().filter(|_| !peers.is_empty())?;
        let probes = peers.iter().map(|peer| async move {
            let answers = slots.reaches(WorkerId(peer.worker), &peer.serves).await;
            (!answers).then(|| format!("{} at {}", peer.name, peer.serves))
        });
        let silent: Vec<String> = join_all(probes).await.into_iter().flatten().collect();
        let message = format!("it does not reach {}", silent.join(", "));
        let cure = "restart the other worker if its address has changed; else open that port, or give it a --serve-address that this host reaches";
        Some(match silent.len() {
            0 => Check::Peers.ok(format!("it reaches {}", human::many(peers.len(), "other worker"))),
            // If some peers answer, the fault is probably not on this host.
            count if count < peers.len() => Check::Peers.warning(message, cure),
            _ => Check::Peers.failed(message, cure),
        })
    }

    async fn stores(&self, stores: Vec<v1::ClaimCheck>) -> Vec<Finding> {
        let count = stores.len();
        let probes = stream::iter(stores).map(|store| self.store_fault(store));
        let faults: Vec<Option<Finding>> = probes.buffered(STORES_AT_ONCE).collect().await;
        let faults: Vec<Finding> = faults.into_iter().flatten().collect();
        match (count, faults.is_empty()) {
            (0, _) => vec![Check::Stores.warning(
                "no store is checked, because this worker writes to no vault yet",
                "run `tresor doctor` again after `tresor vault create`",
            )],
            (_, true) => vec![Check::Stores.ok(format!("it reads {}", human::many(count, "store")))],
            (_, false) => faults,
        }
    }

    async fn store_fault(&self, store: v1::ClaimCheck) -> Option<Finding> {
        if store.number == 0 {
            let message = format!(
                "{} is not checked, because its vault is not created yet",
                human::url(&store.url)
            );
            return Some(Check::Stores.warning(
                message,
                "`tresor job list` shows the job that creates it, and its failures",
            ));
        }
        let ours = ListedClaim {
            number: store.number,
            cluster: ClusterId(store.cluster),
        };
        let vault = VaultId::from_slice(&store.vault).ok()?;
        let directory = url::Url::parse(&store.url).ok().filter(|url| url.scheme() == "file");
        let directory = directory.and_then(|url| url.to_file_path().ok());
        let (state, why) = read_claim(&self.vaults, vault, &store.url, ours).await;
        let cure = match (state, directory) {
            // A bucket gets no test object, because its locks could keep that for years.
            (ClaimState::Ours, None) => return None,
            (ClaimState::Ours, Some(directory)) => {
                let written = host::writable(Check::Stores, &directory, Some("--store-dir")).await;
                return Some(written).filter(|finding| finding.outcome != Outcome::Ok);
            }
            (ClaimState::TakenOver, _) => "another cluster has taken it over (docs/runbooks/TresorStoreTakenOver.md)",
            (_, Some(_)) => "mount that directory on this host, or limit this worker's stores with --reaches",
            (_, None) => "check the network, and the store's credentials in /etc/tresor/config.toml",
        };
        Some(Check::Stores.failed(format!("it cannot use {}: {why}", human::url(&store.url)), cure))
    }
}
