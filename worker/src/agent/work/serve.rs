//! Exports a point's disks for a lease, in a process ([`tresor_worker_mount::served::process`]) that outlives this worker. The next attempt reconnects to it.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use tresor_proto::v1;
use tresor_storage::ids::ChunkId;
use tresor_vocabulary::causes::chain;
use tresor_worker_hypervisor::processes::{Process, ProcessCommand};
use tresor_worker_lease::gateway::{GatewayDiscovery as _, LeaderDiscovery};
use tresor_worker_mount::served::client::Client;
use tresor_worker_mount::served::orders::{Access, Listen, Orders, Route, WireGateway};
use tresor_worker_mount::served::process::{LOAN_END, REMOVED};
use tresor_worker_mount::served::worker_requests::{ExportRequest, WireLocation, WorkerReply};
use tresor_worker_pipeline::control::manifests::read_logged;
use tresor_worker_pipeline::error::WorkerError;
use tresor_worker_pipeline::files;
use tresor_worker_pipeline::restore::choose_disks;

use super::{AttemptSuccess, JobProfile, Mode};
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::join::IDENTITY;
use crate::agent::port::detached::{PointRead, ServeWork};
use crate::agent::progress::{Stage, StopCause};
use crate::agent::vaults::JobVault;

/// The attempt fails after this many processes in a row exit within `LIFE_MIN`. The next attempt starts after a delay.
const SHORT_MAX: u32 = 5;
const LIFE_MIN: Duration = Duration::from_secs(60);
/// How often the process is told which workers were removed.
const LOOK: Duration = Duration::from_secs(30);

pub(super) const PROFILE: JobProfile = JobProfile::new("serve", Mode::Detached);

pub(super) async fn run(job: &Job, work: &ServeWork) -> Result<AttemptSuccess, JobError> {
    let words = job.processes.socket(&(job.lease.id.job, work.of.point));
    let listen = match work.over_tls {
        true => Listen::Tls {
            host: own_host(job),
            identity: job.vaults.worker().join(IDENTITY),
        },
        false => Listen::Socket {
            path: words.with_file_name("nbd"),
            group: None,
        },
    };
    let server = PointServer {
        is_told: true,
        ..PointServer::new(job, work.of, work.disks.clone(), listen)
    };
    let served = Box::pin(server.keep(None)).await;
    match job.stop.cause() {
        // ◆ Only cancellation and a revoked key end the process. It may have clients when the worker stops or the lease is not renewed.
        Some(StopCause::Cancelled | StopCause::Locked) => {
            job.processes.end(server.process(), ProcessCommand::End).await;
        }
        _ => served?,
    }
    Err(WorkerError::Interrupted.into())
}

/// The host name under which other workers reach this one.
fn own_host(job: &Job) -> String {
    let serves = job.slots.as_ref().and_then(|slots| slots.serves());
    let host = serves.and_then(|serves| serves.rsplit_once(':')).map(|(host, _)| host);
    host.unwrap_or(&job.host).trim_matches(['[', ']']).to_owned()
}

/// The data with which a detached process opens the lease's vault by itself. The nearest store comes first.
fn access_of(job: &Job, vault: &JobVault) -> Access {
    let (lease, worker, connections) = (&job.lease.vault, job.vaults.worker(), job.coordinator.connections());
    let (stores, main) = match vault.vault.copies() {
        None => (vec![(0, lease.url.clone())], 0),
        Some(copies) => {
            let members = copies.members().iter();
            let stores = members.filter_map(|member| {
                let store = lease.stores.iter().find(|store| store.number == member.number)?;
                Some((store.number, store.url.clone()))
            });
            (stores.collect(), copies.main().number)
        }
    };
    Access {
        connections: stores.iter().filter_map(|(_, url)| connections.of(url)).collect(),
        stores,
        main,
        secret: *vault.keys.secret().expose(),
        route: lease
            .gateways
            .as_deref()
            .map(|route| Route::of(route, worker.join(IDENTITY))),
    }
}

/// The process that serves a point for a job.
pub(super) struct PointServer<'a> {
    job: &'a Job,
    of: PointRead,
    /// Disk names; empty means all.
    disks: Vec<String>,
    listen: Listen,
    /// Whether the job's progress publishes the disks' addresses.
    is_told: bool,
    /// How many processes this attempt has started.
    pub(super) begun: AtomicU32,
}

impl<'a> PointServer<'a> {
    pub(super) fn new(job: &'a Job, of: PointRead, disks: Vec<String>, listen: Listen) -> Self {
        Self {
            job,
            of,
            disks,
            listen,
            is_told: false,
            begun: AtomicU32::new(0),
        }
    }

    pub(super) fn process(&self) -> Process {
        (self.job.lease.id.job, self.of.point)
    }

    /// Keeps the point exported until the job is stopped, and restarts the process if it dies. `found` is an existing connection to it.
    pub(super) async fn keep(&self, mut found: Option<Client>) -> Result<(), JobError> {
        let stop = self.job.stop.token();
        let (mut short, connections) = (0, self.connection_versions());
        loop {
            let mut client = match found.take() {
                Some(client) => client,
                None => self.reach().await?,
            };
            let begun = Instant::now();
            let disks = client.disks.iter().cloned();
            let disks = disks.map(|disk| v1::ServedDisk {
                name: disk.name,
                size: disk.size,
                address: disk.address,
            });
            if self.is_told {
                self.job.activity.serve(disks.collect());
            }
            self.job.enter(Stage::Serving);
            let mut ended = pin!(self.answer(&mut client));
            loop {
                tokio::select! {
                    () = &mut ended => break,
                    () = stop.cancelled() => return Ok(()),
                    () = tokio::time::sleep(LOOK) => self.note_loan().and_then(|()| self.note_removed())?,
                }
                // The next attempt gives the process the new credentials, before the old ones are revoked.
                if self.connection_versions() != connections {
                    self.job.stop.stop(StopCause::Renewed);
                }
            }
            // The process may also be alive, but of another version that this worker does not understand.
            short = if begun.elapsed() < LIFE_MIN { short + 1 } else { 0 };
            if short >= SHORT_MAX {
                return Err(JobError::Server(String::from("ends soon after it begins")));
            }
            tracing::warn!("the process that serves the point has died; beginning another one");
        }
    }

    fn connection_versions(&self) -> Vec<Option<u64>> {
        let (vault, connections) = (&self.job.lease.vault, self.job.coordinator.connections());
        let urls = vault.stores.iter().map(|store| &store.url).chain([&vault.url]);
        urls.map(|url| Some(connections.of(url)?.version)).collect()
    }

    /// Answers the process's requests until it exits.
    async fn answer(&self, client: &mut Client) {
        while let Some(question) = client.asked().await {
            match question {
                ExportRequest::Access => self.job.stop.stop(StopCause::Renewed),
                ExportRequest::Gateways => {
                    let discovery = LeaderDiscovery {
                        coordinator: Arc::clone(&self.job.coordinator),
                        lease: self.job.lease.id,
                    };
                    let gateways = discovery.current_gateways().await.into_iter().map(WireGateway::from);
                    client.say(&WorkerReply::Gateways(gateways.collect())).await;
                }
                ExportRequest::Where(ids) => {
                    let ids: Vec<ChunkId> = ids.into_iter().map(ChunkId).collect();
                    match self.find(&ids).await {
                        Ok(places) => {
                            let places = ids.iter().map(|id| id.0).zip(places).collect();
                            client.say(&WorkerReply::Places(places)).await;
                        }
                        // The process asks again as long as a client wants these chunks.
                        Err(error) => {
                            tracing::warn!(error = chain(&error), "could not look for data that the point needs");
                        }
                    }
                }
            }
        }
    }

    /// Looks up the locations of pieces in the index.
    async fn find(&self, ids: &[ChunkId]) -> Result<Vec<Option<WireLocation>>, JobError> {
        let vault = self.job.open_vault().await?;
        self.job.enter(Stage::Serving);
        let Some(index) = Box::pin(self.job.index_for_reading(&vault, Duration::ZERO)).await else {
            return Ok(vec![None; ids.len()]);
        };
        let found = self.job.unless_stopped(index.locate(ids)).await?;
        Box::pin(self.report_losses(&vault, &found)).await;
        Ok(found.into_iter().map(|at| at.map(WireLocation::from)).collect())
    }

    /// The process asks only for pieces that it could not read. It has no coordinator, so this reads their frames again and reports them.
    async fn report_losses(&self, vault: &JobVault, places: &[Option<tresor_storage::ids::Location>]) {
        let (job, reader) = (self.job, vault.reader(None));
        let mut frames = Vec::from_iter(places.iter().flatten().copied());
        frames.retain(|at| !vault.damage.has(tresor_worker_pipeline::damage::frame_of(at)));
        frames.dedup_by_key(|at| (at.pack, at.frame_offset));
        for at in frames {
            if let Err(error) = reader.check_frame(at).await {
                vault.vault.note_loss("an export", &error);
            }
        }
        job.reports().flush(Some(&vault.vault)).await;
        crate::agent::damage_reports::send_of(job, &job.lease.vault, &vault.vault).await;
    }

    /// Connects to the process of an earlier attempt, or starts one.
    pub(super) async fn reach(&self) -> Result<Client, JobError> {
        let job = self.job;
        let words = job.processes.socket(&self.process());
        let failed = |error: io::Error| JobError::Server(format!("does not answer: {error}"));
        let found = async { Client::find(&words).await.map_err(failed) };
        if let Some(mut client) = job.unless_stopped(found).await? {
            // The process may be older than the vault's keys and stores.
            match self.check().await {
                Ok(access) => client.say(&WorkerReply::Access(access)).await,
                Err(error) => tracing::warn!(error = chain(&error), "the process goes on as it has begun"),
            }
            return Ok(client);
        }
        let word = JobProfile::of(&job.lease.work).word;
        let apart = job.apart.as_ref().ok_or(JobError::Unable(word))?;
        let access = self.check().await?;
        let process = self.process();
        job.processes.begin(process)?;
        self.note_loan()?;
        self.note_removed()?;
        let orders = Orders {
            words,
            vault: job.lease.vault.id,
            access,
            item: self.of.item,
            point: self.of.point,
            manifest: self.of.manifest,
            disks: self.disks.clone(),
            traces: job.vaults.worker().join("traces"),
            listen: self.listen.clone(),
        };
        let begins = async {
            Client::begin(apart, &orders).await.map_err(|error| {
                if job.processes.need_of(&process).is_none() {
                    job.processes.forget(&process);
                }
                JobError::Server(format!("could not begin: {error}"))
            })
        };
        let client = job.unless_stopped(begins).await?;
        self.begun.fetch_add(1, Ordering::Relaxed);
        Ok(client)
    }

    /// Checks that the point can be served. A process reports only that it could not start, but the job must know whether a retry helps.
    async fn check(&self) -> Result<Access, JobError> {
        let vault = self.job.open_vault().await?;
        let PointRead { item, point, manifest } = &self.of;
        let read = read_logged(&vault.vault, *item, *point, manifest);
        let manifest = self.job.unless_stopped(read).await?;
        choose_disks(&manifest, &self.disks)?;
        Ok(access_of(self.job, &vault))
    }

    /// Writes when the loan of the key ends, so that the process stops even without a worker.
    fn note_loan(&self) -> Result<(), JobError> {
        let path = self.job.processes.socket(&self.process()).with_file_name(LOAN_END);
        let left = self.job.vaults.loans.left(self.job.lease.vault.id, Instant::now());
        // The margin covers the time until the next write.
        match left.map(|left| jiff::Timestamp::now() + left + 2 * LOOK) {
            Some(end) => files::replace(&path, end.to_string().as_bytes())?,
            None if path.exists() => files::remove(&path)?,
            None => {}
        }
        Ok(())
    }

    /// Writes the workers that the process must refuse. Their certificates are valid, so it cannot tell itself.
    fn note_removed(&self) -> Result<(), JobError> {
        let Some(slots) = self.job.slots.as_ref().filter(|_| self.listen.is_tls()) else {
            return Ok(());
        };
        let path = self.job.processes.socket(&self.process()).with_file_name(REMOVED);
        let removed = serde_json::to_string(&slots.untrusted()).expect("numbers");
        if files::read(&path)?.as_ref() != Some(&removed) {
            files::replace(&path, removed.as_bytes())?;
        }
        Ok(())
    }
}
