//! Starts the real coordinators and workers on simulated hosts, and calls their admin API.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};
use tresor_coordinator::lead::timing::Timing;
use tresor_coordinator::process::{self, Folder, Founding, Joining, RecoverySettings, SalvagedState, ServeSettings};
use tresor_proto::tls::{Connector, Fingerprint, first_contact};
use tresor_proto::token::{ApiToken, JoinToken};
use tresor_proto::v1;
use tresor_proto::v1::admin_client::AdminClient;
use tresor_storage::backend::{BackendError, OpenStore};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::key_manager::KeyManagers;
use tresor_vocabulary::values::TrustLevel;
use tresor_worker::agent::{self, AgentConfig, Membership};
use tresor_worker::backup::Effort;
use tresor_worker::home::Stores;
use tresor_worker::slots::{Listen, SlotsConfig};

use crate::story::Story;
use crate::world::World;

pub(crate) const WORKERS: [&str; 2] = ["w1", "w2"];
/// A source worker. In the stories that have it, it backs all items up through the other workers.
pub(crate) const SOURCE: &str = "hv1";
const COORDINATORS: [&str; 3] = ["c1", "c2", "c3"];
/// The operator's host, which has no faults.
const OPERATOR: &str = "operator";
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long a call is repeated while no coordinator answers it.
const RETRY_TIME: Duration = Duration::from_secs(20);
/// The same while a coordinator says that it is still checking.
const CHECK_TIME: Duration = Duration::from_secs(300);

/// The second worker's metadata cache holds eight entries, so it is mostly full.
const SMALL_CACHE_BYTES: u64 = 32 << 10;

pub(crate) struct Cluster {
    pub(crate) coordinators: &'static [&'static str],
    pub(crate) has_source: bool,
    /// Each host has a directory in it.
    folder: PathBuf,
    token: Arc<ApiToken>,
    connector: Connector,
    admin: AdminClient<Channel>,
}

/// Calls a method of the admin API with retries. The request's other fields have their defaults.
macro_rules! call {
    ($cluster:expr, $world:expr, $method:ident, $request:ident { $($field:ident $(: $value:expr)?),* $(,)? }) => {{
        #[allow(clippy::needless_update, reason = "some calls name all fields")]
        let message = tresor_proto::v1::$request { $($field $(: $value)?,)* ..Default::default() };
        $cluster.call($world, message, |mut admin, request| async move { admin.$method(request).await })
    }};
}
pub(crate) use call;

pub(crate) fn idempotency_key() -> bytes::Bytes {
    tresor_vocabulary::ids::random_bytes::<16>().to_vec().into()
}

fn address(host: &str) -> String {
    format!("{host}:7420")
}

impl Cluster {
    /// Bootstraps a cluster in a new directory.
    pub(crate) fn found(world: &mut World, folder: PathBuf, story: &Story) -> Self {
        let first = Folder::new(folder.join(COORDINATORS[0]));
        let founding = Founding {
            cluster: String::from("simulated"),
            name: COORDINATORS[0].into(),
            address: address(COORDINATORS[0]),
            wants_admin: true,
        };
        let founding = async move { process::found(&first, founding).await.unwrap() };
        let founded = world.finish(OPERATOR, Box::pin(founding));
        Self::assemble(
            world,
            folder,
            (story.coordinators, story.has_source),
            founded.fingerprint,
            founded.admin.unwrap(),
        )
    }

    /// Recovers this cluster in a new directory, from a file of `tresor cluster backup`.
    pub(crate) fn recover(&self, world: &mut World, folder: PathBuf, backup: &Path) -> Self {
        let key = self.folder.join(COORDINATORS[0]).join("cluster.key");
        let settings = RecoverySettings {
            cluster: None,
            name: COORDINATORS[0].into(),
            address: address(COORDINATORS[0]),
        };
        let first = Folder::new(folder.join(COORDINATORS[0]));
        let salvaged = SalvagedState::of_backup(backup, &key).unwrap();
        let recovered = process::refound(&first, salvaged, settings).unwrap();
        Self::assemble(
            world,
            folder,
            (self.coordinators.len(), self.has_source),
            recovered.fingerprint,
            recovered.admin,
        )
    }

    /// Starts the first coordinator, and has all other hosts join it.
    fn assemble(
        world: &mut World,
        folder: PathBuf,
        (size, has_source): (usize, bool),
        authority: Fingerprint,
        token: ApiToken,
    ) -> Self {
        let coordinators = &COORDINATORS[..size];
        start_coordinator(world, &folder, coordinators[0]);
        world.run_for(100);
        let addresses = Vec::from_iter(coordinators.iter().copied().map(address));
        let known = addresses.clone();
        let (connector, channel) = world.finish(OPERATOR, async move {
            let trust = first_contact(&known, authority).await.unwrap().trust();
            let connector = Connector::new(known, trust).unwrap();
            (connector.clone(), connector.channel())
        });
        let mut cluster = Self {
            coordinators,
            has_source,
            folder,
            token: Arc::new(token),
            connector,
            admin: AdminClient::new(channel),
        };
        for name in &coordinators[1..] {
            let folder = Folder::new(cluster.folder.join(name));
            let joining = Joining {
                addresses: addresses[..1].to_vec(),
                token: cluster.join_token(world, "coordinator", None),
                name: (*name).into(),
                address: address(name),
            };
            world.finish(
                name,
                Box::pin(async move { process::join(&folder, joining).await.unwrap() }),
            );
            cluster.start(world, name);
        }
        for name in cluster.workers() {
            let (folder, addresses) = (cluster.folder.join(name), addresses.clone());
            let trust = (name == SOURCE).then(|| v1::Trust {
                level: TrustLevel::Source.into(),
                vaults: Vec::new(),
            });
            if trust.is_some() {
                // The leader must first hear that all coordinators and workers know limited trust.
                world.run_for(30_000);
            }
            let token = cluster.join_token(world, "worker", trust);
            let joining = async move { drop(Membership::join(&folder, addresses, &token, name).await.unwrap()) };
            world.finish(name, Box::pin(joining));
            cluster.start(world, name);
        }
        cluster
    }

    fn join_token(&mut self, world: &mut World, role: &str, trust: Option<v1::Trust>) -> JoinToken {
        let (idempotency_key, role) = (idempotency_key(), role.to_owned());
        let made = call!(
            self,
            world,
            create_join_token,
            CreateJoinTokenRequest {
                idempotency_key,
                role,
                trust
            }
        );
        made.unwrap().token.parse().unwrap()
    }

    pub(crate) fn hosts(&self) -> Vec<&'static str> {
        self.coordinators.iter().copied().chain(self.workers()).collect()
    }

    pub(crate) fn workers(&self) -> Vec<&'static str> {
        WORKERS.into_iter().chain(self.has_source.then_some(SOURCE)).collect()
    }

    pub(crate) fn start(&self, world: &mut World, name: &'static str) {
        match self.workers().contains(&name) {
            true => start_worker(world, &self.folder, name),
            false => start_coordinator(world, &self.folder, name),
        }
    }

    /// Repeats a call while its error says so, as the command line does.
    pub(crate) fn call<M, T, F>(
        &mut self,
        world: &mut World,
        message: M,
        method: impl Fn(AdminClient<Channel>, Request<M>) -> F + Send + 'static,
    ) -> Result<T, Box<Status>>
    where
        M: Clone + Send + 'static,
        T: Send + 'static,
        F: Future<Output = Result<Response<T>, Status>> + Send,
    {
        let (mut admin, connector, token) = (self.admin.clone(), self.connector.clone(), Arc::clone(&self.token));
        let calling = async move {
            let begun = tokio::time::Instant::now();
            loop {
                let mut request = Request::new(message.clone());
                token.attach(request.metadata_mut());
                let answer = tokio::time::timeout(CALL_TIMEOUT, method(admin.clone(), request)).await;
                let status = match answer.unwrap_or_else(|_| Err(Status::unavailable("no answer"))) {
                    Ok(response) => return (admin, Ok(response.into_inner())),
                    Err(status) => status,
                };
                let info = v1::ErrorInfo::of(&status);
                let is_checking = info.as_ref().is_some_and(|info| info.field == "checks");
                let is_transient = info.map_or(status.code() != Code::Unauthenticated, |info| {
                    info.kind() == Kind::Retry
                });
                if !is_transient || begun.elapsed() > if is_checking { CHECK_TIME } else { RETRY_TIME } {
                    return (admin, Err(Box::new(status)));
                }
                if !is_checking {
                    connector.skip();
                    admin = AdminClient::new(connector.channel());
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        let answer;
        (self.admin, answer) = world.finish(OPERATOR, Box::pin(calling));
        answer
    }

    /// The contents of a file of `tresor cluster backup`.
    pub(crate) fn back_up(&mut self, world: &mut World) -> Result<Vec<u8>, Box<Status>> {
        self.call(world, v1::BackupClusterRequest {}, |mut admin, request| async move {
            let (mut pieces, mut file) = (admin.backup_cluster(request).await?.into_inner(), Vec::new());
            while let Some(piece) = pieces.message().await? {
                file.extend_from_slice(&piece.bytes);
            }
            Ok(Response::new(file))
        })
    }
}

fn start_coordinator(world: &mut World, cluster: &Path, name: &str) {
    let folder = Folder::new(cluster.join(name));
    let settings = ServeSettings {
        listen: Some(address(name)),
        http: None,
        zone: String::from("UTC"),
        item_metrics: false,
        timing: Timing::default(),
        key_managers: KeyManagers {
            directory: cluster.join("key-managers"),
            timeout: CALL_TIMEOUT,
        },
    };
    let serving = async move {
        let ended = process::serve(&folder, settings, None, |_, _| {}, CancellationToken::new()).await;
        panic!("a coordinator has ended: {ended:?}");
    };
    world.spawn(name, Box::pin(serving));
}

/// The metadata cache has no fsync, so a crash may cut its entries short. This does so for every second length.
fn tear_cache(path: &Path) {
    for entry in std::fs::read_dir(path).into_iter().flatten() {
        let path = entry.unwrap().path();
        let metadata = path.metadata().unwrap();
        if metadata.is_dir() {
            tear_cache(&path);
        } else if metadata.len() % 2 == 0 {
            let file = std::fs::File::options().write(true).open(path).unwrap();
            file.set_len(metadata.len() / 2).unwrap();
            // The kernel's clock is not simulated.
            file.set_modified(metadata.modified().unwrap()).unwrap();
        }
    }
}

/// The stores of a source worker.
struct NoStores;

impl Stores for NoStores {
    fn open(&self, url: &str, _: bool) -> Result<OpenStore, BackendError> {
        panic!("a source worker has opened {url}");
    }
}

fn start_worker(world: &mut World, cluster: &Path, name: &'static str) {
    let folder = cluster.join(name);
    let stores: Arc<dyn Stores> = match name {
        SOURCE => Arc::new(NoStores),
        _ => Arc::new(world.stores.clone()),
    };
    let working = async move {
        let membership = Membership::load(&folder).unwrap().expect("the worker has joined");
        let config = AgentConfig {
            host: name.into(),
            permits: 2,
            effort: Effort {
                cores: 2,
                compression_level: Some(1),
            },
            slots: Some(SlotsConfig {
                identity: membership.identity.clone(),
                listen: Some(Listen {
                    port: None,
                    host: name.into(),
                }),
            }),
            metadata_cache_bytes: if name == WORKERS[0] { 1 << 20 } else { SMALL_CACHE_BYTES },
            ..AgentConfig::new(&folder)
        };
        tear_cache(&folder.join("metadata.cache"));
        let client = membership.client(&folder, Vec::new()).unwrap();
        tokio::select! {
            () = membership.keep_renewed(&folder, CancellationToken::new()) => {}
            ended = agent::run(config, client, stores, CancellationToken::new()) => panic!("a worker has ended: {ended:?}"),
        }
    };
    world.spawn(name, Box::pin(working));
}
