//! Serves disks of a point, for a lease. A process of its own does it ([`crate::served::process`]). That goes on when this worker stops, and the next attempt finds it.

use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use tokio::time::Instant;
use tresor_proto::v1;
use tresor_storage::ids::ChunkId;
use tresor_vocabulary::causes::chain;

use super::{Done, JobProfile, Mode};
use crate::agent::job::Job;
use crate::agent::job_error::JobError;
use crate::agent::join::IDENTITY;
use crate::agent::port::LeaseVault;
use crate::agent::port::detached::{PointRead, ServeWork};
use crate::agent::progress::{Stage, StopCause};
use crate::agent::vaults::JobVault;
use crate::control::manifests::read_logged;
use crate::error::WorkerError;
use crate::files;
use crate::processes::{Process, Word};
use crate::restore::choose_disks;
use crate::served::asking::{Place, Question, Said};
use crate::served::client::Client;
use crate::served::orders::{Access, Listen, Orders};
use crate::served::process::REMOVED;

/// So many processes in a row may end sooner than this. Then the attempt ends, and the next one waits for a while.
const SHORT_MAX: u32 = 5;
const LIFE_MIN: Duration = Duration::from_secs(60);
/// How often the process is told which workers were removed.
const LOOK: Duration = Duration::from_secs(30);

pub(super) const PROFILE: JobProfile = JobProfile::new("serve", Mode::Detached);

pub(super) async fn run(job: &Job, work: &ServeWork) -> Result<Done, JobError> {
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
        // ◆ Only this ends the process. It may serve somebody when the worker stops, or when nobody hears of its lease.
        Some(StopCause::Cancelled) => job.processes.end(server.process(), Word::End).await,
        _ => served?,
    }
    Err(WorkerError::Interrupted.into())
}

/// This host, as other workers call it.
fn own_host(job: &Job) -> String {
    let serves = job.slots.as_ref().and_then(|slots| slots.serves());
    let host = serves.and_then(|serves| serves.rsplit_once(':')).map(|(host, _)| host);
    host.unwrap_or(&job.host).trim_matches(['[', ']']).to_owned()
}

/// How a process opens the vault of a lease by itself. It asks the nearest store first.
fn access_of(vault: &JobVault, lease: &LeaseVault) -> Access {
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
        stores,
        main,
        secret: *lease.key.expose(),
    }
}

/// The process that serves a point for a job.
pub(super) struct PointServer<'a> {
    job: &'a Job,
    of: PointRead,
    /// The names of the disks; none: all.
    disks: Vec<String>,
    listen: Listen,
    /// Whoever asks for the job is told where the disks are.
    is_told: bool,
    /// How many processes this attempt has begun.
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

    /// Has the point served until the job is stopped. A process that dies is followed by another one. `found`: it was reached already.
    pub(super) async fn keep(&self, mut found: Option<Client>) -> Result<(), JobError> {
        let stop = self.job.stop.token();
        let mut short = 0;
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
                    () = tokio::time::sleep(LOOK) => self.note_removed()?,
                }
            }
            // It may also go on, and be of another version, which this one does not understand.
            short = if begun.elapsed() < LIFE_MIN { short + 1 } else { 0 };
            if short >= SHORT_MAX {
                return Err(JobError::Server(String::from("ends soon after it begins")));
            }
            tracing::warn!("the process that serves the point has died; beginning another one");
        }
    }

    /// Answers what the process asks, until it has ended.
    async fn answer(&self, client: &mut Client) {
        while let Some(question) = client.asked().await {
            match question {
                Question::Access => self.job.stop.stop(StopCause::Renewed),
                Question::Where(ids) => {
                    let ids: Vec<ChunkId> = ids.into_iter().map(ChunkId).collect();
                    match self.find(&ids).await {
                        Ok(places) => {
                            let places = ids.iter().map(|id| id.0).zip(places).collect();
                            client.say(&Said::Places(places)).await;
                        }
                        // It asks again as long as somebody wants to read them.
                        Err(error) => {
                            tracing::warn!(error = chain(&error), "could not look for data that the point needs");
                        }
                    }
                }
            }
        }
    }

    /// Where the index has pieces.
    async fn find(&self, ids: &[ChunkId]) -> Result<Vec<Option<Place>>, JobError> {
        let vault = self.job.open_vault().await?;
        self.job.enter(Stage::Serving);
        let Some(index) = Box::pin(self.job.index_for_reading(&vault, Duration::ZERO)).await else {
            return Ok(vec![None; ids.len()]);
        };
        let found = self.job.unless_stopped(index.locate(ids)).await?;
        Ok(found.into_iter().map(|at| at.map(Place::from)).collect())
    }

    /// Finds the process of an earlier attempt, or begins one.
    pub(super) async fn reach(&self) -> Result<Client, JobError> {
        let job = self.job;
        let words = job.processes.socket(&self.process());
        let failed = |error: io::Error| JobError::Server(format!("does not answer: {error}"));
        let found = async { Client::find(&words).await.map_err(failed) };
        if let Some(mut client) = job.unless_stopped(found).await? {
            // The process may be older than the vault's keys and stores.
            match self.check().await {
                Ok(access) => client.say(&Said::Access(access)).await,
                Err(error) => tracing::warn!(error = chain(&error), "the process goes on as it has begun"),
            }
            return Ok(client);
        }
        let apart = job.apart.as_ref().ok_or(JobError::Unable(PROFILE.word))?;
        let access = self.check().await?;
        let process = self.process();
        job.processes.begin(process)?;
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

    /// Looks whether the point can be served. A process says only that it could not begin, and the job has to know whether another attempt helps.
    async fn check(&self) -> Result<Access, JobError> {
        let vault = self.job.open_vault().await?;
        let PointRead { item, point, manifest } = &self.of;
        let read = read_logged(&vault.vault, *item, *point, manifest);
        let manifest = self.job.unless_stopped(read).await?;
        choose_disks(&manifest, &self.disks)?;
        Ok(access_of(&vault, &self.job.lease.vault))
    }

    /// Notes for the process which workers the cluster has removed: their certificates are good for some time.
    fn note_removed(&self) -> Result<(), JobError> {
        let Some(slots) = self.job.slots.as_ref().filter(|_| self.listen.is_tls()) else {
            return Ok(());
        };
        let path = self.job.processes.socket(&self.process()).with_file_name(REMOVED);
        let removed = serde_json::to_string(&slots.removed()).expect("numbers");
        if files::read(&path)?.as_ref() != Some(&removed) {
            files::replace(&path, removed.as_bytes())?;
        }
        Ok(())
    }
}
