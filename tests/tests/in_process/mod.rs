//! A cluster of one coordinator and workers that joined it, over TLS, in this process.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::Request;
use tonic::transport::Channel;
use tresor_coordinator::lead::timing::Timing;
use tresor_coordinator::process::{self, Folder, Founding, ServeSettings};
use tresor_proto::tls::{Connector, Fingerprint, first_contact};
use tresor_proto::token::{ApiToken, JoinToken};
use tresor_proto::v1;
use tresor_proto::v1::admin_client::AdminClient;
use tresor_storage::bounds::SEGMENT;
use tresor_testkit::wait::Wait;
use tresor_testkit::wait::limit;
use tresor_tests::random::Random;
use tresor_vocabulary::ids::random_bytes;
use tresor_vocabulary::key_manager::KeyManagers;
use tresor_worker::agent::{self, AgentConfig, Membership};
use tresor_worker::backup::Effort;
use tresor_worker::detached::DetachedLauncher;
use tresor_worker::home::StoreConfigs;
use tresor_worker::live::LiveConfig;

/// Longest that anything may take before a test fails.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);
/// How many times shorter the leader's times are than in production: nobody has to wait for what only time brings.
/// A test may change it before it founds a cluster, because it has its own process.
pub(crate) static FASTER: AtomicU32 = AtomicU32::new(4);

pub(crate) struct Cluster {
    pub(crate) folder: Arc<tempfile::TempDir>,
    pub(crate) address: String,
    pub(crate) token: ApiToken,
    pub(crate) admin: AdminClient<Channel>,
    pub(crate) stop: CancellationToken,
    pub(crate) serving: JoinHandle<()>,
}

pub(crate) struct Worker {
    pub(crate) stop: CancellationToken,
    pub(crate) running: JoinHandle<()>,
}

impl Worker {
    pub(crate) async fn stop(self) {
        self.stop.cancel();
        tokio::time::timeout(limit(PATIENCE), self.running)
            .await
            .unwrap()
            .unwrap();
    }
}

impl Cluster {
    pub(crate) async fn found() -> Self {
        let folder = Arc::new(tempfile::tempdir().unwrap());
        let coordinator = Folder::new(folder.path().join("coordinator"));
        let address = free_address();
        let founding = Founding {
            cluster: String::from("test"),
            name: String::from("c1"),
            address: address.clone(),
            wants_admin: true,
        };
        let founded = Box::pin(process::found(&coordinator, founding)).await.unwrap();
        Self::serve(
            folder,
            coordinator,
            address,
            founded.fingerprint,
            founded.admin.unwrap(),
        )
        .await
    }

    /// Serves the coordinator of a folder below `folder`, and speaks to it as an administrator.
    pub(crate) async fn serve(
        folder: Arc<tempfile::TempDir>,
        coordinator: Folder,
        address: String,
        fingerprint: Fingerprint,
        token: ApiToken,
    ) -> Self {
        let (stop, serving) = serve(coordinator, &address).await;
        let trust = first_contact(std::slice::from_ref(&address), fingerprint)
            .await
            .unwrap()
            .trust();
        let channel = Connector::new(vec![address.clone()], trust).unwrap().channel();
        Self {
            folder,
            address,
            token,
            admin: AdminClient::new(channel),
            stop,
            serving,
        }
    }

    /// A request of the administrator.
    pub(crate) fn ask<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        self.token.attach(request.metadata_mut());
        request
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) async fn join_token(&self) -> JoinToken {
        let request = v1::CreateJoinTokenRequest {
            idempotency_key: key(),
            role: String::from("worker"),
            ..Default::default()
        };
        let answer = self.admin.clone().create_join_token(self.ask(request)).await.unwrap();
        answer.into_inner().token.parse().unwrap()
    }

    pub(crate) async fn join(&self, name: &str) -> Membership {
        let token = self.join_token().await;
        Membership::join(&self.path(name), vec![self.address.clone()], &token, name)
            .await
            .unwrap()
    }

    pub(crate) fn start(&self, name: &str, membership: &Membership) -> Worker {
        self.start_beside(name, membership, None)
    }

    /// Starts a worker on a host with machines.
    pub(crate) fn start_beside(&self, name: &str, membership: &Membership, machines: Option<LiveConfig>) -> Worker {
        self.start_in(&self.path(name), name, membership, machines)
    }

    /// Starts a worker with its files in another folder than it joined with.
    pub(crate) fn start_in(
        &self,
        folder: &Path,
        name: &str,
        membership: &Membership,
        machines: Option<LiveConfig>,
    ) -> Worker {
        self.start_with(folder, name, membership, (machines, None))
    }

    /// Starts a worker that serves recovery points, too.
    pub(crate) fn start_with(
        &self,
        folder: &Path,
        name: &str,
        membership: &Membership,
        (machines, apart): (Option<LiveConfig>, Option<DetachedLauncher>),
    ) -> Worker {
        let config = AgentConfig {
            machines,
            apart,
            host: name.to_owned(),
            permits: 2,
            effort: Effort {
                cores: 2,
                compression_level: Some(1),
            },
            ..AgentConfig::new(folder)
        };
        let stop = CancellationToken::new();
        let running = agent::run(
            config,
            membership.client(&self.path(name), Vec::new()).unwrap(),
            Arc::new(StoreConfigs::default()),
            stop.clone(),
        );
        Worker {
            stop,
            running: tokio::spawn(async move { running.await.unwrap() }),
        }
    }

    /// Waits until an attempt of a job has ended badly.
    pub(crate) async fn failing(&self, id: u64) -> v1::Job {
        let wait = Wait::begin().every(Duration::from_millis(50));
        loop {
            let request = self.ask(v1::GetJobRequest { id });
            let now = self.admin.clone().get_job(request).await.unwrap().into_inner();
            if now.attempts.iter().any(|attempt| !attempt.kind.is_empty()) {
                return now;
            }
            assert_ne!(now.state, "done", "{now:?}");
            wait.tick(format!("{now:?}")).await;
        }
    }

    /// Waits for the good end of a job.
    pub(crate) async fn done(&self, job: v1::Job) -> v1::Job {
        let wait = Wait::begin().every(Duration::from_millis(50));
        loop {
            let request = self.ask(v1::GetJobRequest { id: job.id });
            let now = self.admin.clone().get_job(request).await.unwrap().into_inner();
            match now.state.as_str() {
                "done" => return now,
                "failed" | "cancelled" => panic!("{:?}", now.attempts),
                _ => {}
            }
            wait.tick(format!("{now:?}")).await;
        }
    }

    pub(crate) async fn make_vault(&self) -> v1::Job {
        let request = v1::CreateVaultRequest {
            idempotency_key: key(),
            name: String::from("main"),
            url: format!("file://{}", self.path("store").display()),
            ..Default::default()
        };
        let job = self.admin.clone().create_vault(self.ask(request)).await.unwrap();
        self.done(job.into_inner()).await
    }

    pub(crate) async fn back_up(&self, host: &str, disk: &Path) -> v1::Job {
        let spec = v1::ItemSpec {
            name: String::from("web"),
            vault: String::from("main"),
            host: host.to_owned(),
            disks: vec![v1::AdminDisk {
                name: String::from("vda"),
                path: disk.display().to_string(),
                format: String::new(),
            }],
            ..Default::default()
        };
        let request = v1::StartBackupRequest {
            idempotency_key: key(),
            item: String::from("web"),
            vault: String::from("main"),
            spec: Some(spec),
            ..Default::default()
        };
        let job = self.admin.clone().start_backup(self.ask(request)).await.unwrap();
        self.done(job.into_inner()).await
    }

    pub(crate) async fn restore(&self, host: &str, to: &Path) -> v1::Job {
        let request = v1::StartRestoreRequest {
            idempotency_key: key(),
            point: String::from("web"),
            host: host.to_owned(),
            path: to.display().to_string(),
            ..Default::default()
        };
        let job = self.admin.clone().start_restore(self.ask(request)).await.unwrap();
        self.done(job.into_inner()).await
    }

    pub(crate) async fn stop(self) {
        self.stop.cancel();
        tokio::time::timeout(limit(PATIENCE), self.serving)
            .await
            .unwrap()
            .unwrap();
    }
}

pub(crate) async fn serve(folder: Folder, address: &str) -> (CancellationToken, JoinHandle<()>) {
    let settings = ServeSettings {
        key_managers: KeyManagers {
            directory: folder.path().with_file_name("key-managers"),
            timeout: limit(PATIENCE),
        },
        listen: Some(address.to_owned()),
        http: None,
        zone: String::from("UTC"),
        item_metrics: false,
        // Leases last as long as in production, so that a stall of a busy machine ends none.
        timing: Timing {
            lease_ms: Timing::default().lease_ms,
            silent_ms: Timing::default().silent_ms,
            ..Timing::faster(FASTER.load(Ordering::Relaxed))
        },
    };
    let stop = CancellationToken::new();
    let (ready_in, ready) = tokio::sync::oneshot::channel();
    let until = stop.clone();
    let serving = tokio::spawn(async move {
        let ready = move |_: &process::BoundAddresses, _: &_| {
            let _ = ready_in.send(());
        };
        Box::pin(process::serve(&folder, settings, None, ready, until))
            .await
            .unwrap();
    });
    tokio::time::timeout(limit(PATIENCE), ready).await.unwrap().unwrap();
    (stop, serving)
}

/// A free port on a loopback address that no other test uses, so the port stays free.
pub(crate) fn free_address() -> String {
    let ip = crate::processes::cluster::Place::loopback(200).ip;
    let listener = std::net::TcpListener::bind((ip, 0)).unwrap();
    listener.local_addr().unwrap().to_string()
}

pub(crate) fn key() -> bytes::Bytes {
    random_bytes::<16>().to_vec().into()
}

pub(crate) fn disk(path: &Path) -> Vec<u8> {
    let bytes = Random::seeded(7).bytes(3 * SEGMENT as usize + 5000);
    std::fs::write(path, &bytes).unwrap();
    bytes
}
