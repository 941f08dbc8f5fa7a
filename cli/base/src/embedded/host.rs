//! Runs the node of a home in this process.

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tonic::transport::Channel;
use tresor_coordinator::lead::timing::Timing;
use tresor_coordinator::node::Handle;
use tresor_coordinator::node::driver::Upkeep;
use tresor_coordinator::process::embedded::JobsInProgress;
use tresor_coordinator::process::{self, Embedding, Founding, ServeSettings, StartError, clock, embedded};
use tresor_coordinator::rpc::agent::LocalVaultKeys;
use tresor_proto::tls::inside::{InProcessConnector, doorway};
use tresor_proto::tls::local::{self, LocalError};
use tresor_storage::keys::{KeyFile, Unlock};
use tresor_vocabulary::human;
use tresor_vocabulary::ids::{JobId, VaultId};
use tresor_worker::agent::{self, AgentConfig, AgentError, Channels, Client};
use tresor_worker::home::host_name;
use tresor_worker::home::lock::Lock;
use tresor_worker::metrics::Metrics;

use zeroize::Zeroizing;

use super::node_directory::NodeDirectory;
use super::node_handle::Access;
use super::{failed, reserve_file};
use crate::config::{Settings, StoreTables, servers};
use crate::error::CliError;
use crate::screen::Screen;
use crate::signals::Interrupts;

/// The address of the node's coordinator. Nothing listens there.
const NOWHERE: &str = "localhost:1";
/// The poll interval while waiting for jobs of other commands.
const LOOK: Duration = Duration::from_millis(50);
/// How long a job that is ready may wait for the node's worker.
const TURN: Duration = Duration::from_secs(2);
/// How long to wait for catalogue uploads without a notice. Uploads to a nearby store finish by then.
const SILENT: Duration = Duration::from_secs(3);
/// The timeout for catalogue uploads. The user did not ask for them, and the store may be offline. The next command uploads them.
const CATALOGUES_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub struct NodeOptions {
    /// The maintenance that the node starts automatically.
    pub upkeep: Upkeep,
    pub works: bool,
    /// The address for metrics and health checks.
    pub http: Option<String>,
    pub item_metrics: bool,
}

impl NodeOptions {
    /// Settings of a node that runs for one command.
    pub const fn once(works: bool) -> Self {
        Self {
            upkeep: Upkeep::Own,
            works,
            http: None,
            item_metrics: false,
        }
    }
}

/// The node, while this process runs it.
pub struct Host {
    doorway: InProcessConnector,
    began: u64,
    upkeep: Upkeep,
    handle: Handle,
    serving: JoinHandle<Result<(), StartError>>,
    stop_serving: CancellationToken,
    working: Option<JoinHandle<Result<(), AgentError>>>,
    metrics: Arc<Metrics>,
    stop_working: CancellationToken,
    ballast: PathBuf,
    /// The node's lock. It is the last field, so it is released last.
    _lock: Lock,
}

struct KeyFiles(PathBuf);

impl LocalVaultKeys for KeyFiles {
    fn vault_key(&self, vault: VaultId) -> Option<Zeroizing<[u8; 32]>> {
        let path = self.0.join(vault.to_string());
        if !path.exists() {
            return None;
        }
        match KeyFile::load(&path, Some(vault)).map(|file| file.unlock()) {
            Ok(Unlock::File(key)) => Some(Zeroizing::new(*key.expose())),
            Ok(_) => None,
            Err(error) => {
                tracing::warn!(%vault, %error, "cannot read the home's key file; using the key that the node has");
                None
            }
        }
    }
}

struct InProcessChannels {
    doorway: InProcessConnector,
    worker: u64,
}

impl Channels for InProcessChannels {
    fn channel(&self) -> Channel {
        self.doorway.worker(self.worker)
    }

    // There is no other coordinator.
    fn skip(&self) {}
}

/// Bootstraps the node's coordinator, if there is none. Returns whether it did.
pub async fn found(place: &NodeDirectory) -> Result<bool, CliError> {
    let folder = place.coordinator();
    let wrong = |error| failed("could not open the node of this home", error);
    if folder.is_made().map_err(wrong)? {
        return Ok(false);
    }
    // Usually a command was interrupted before it wrote the identity. Then no other process knows of this node.
    if let Some(aside) = folder.set_half_made_aside().map_err(wrong)? {
        tracing::warn!(folder = %aside.display(), "moved the parts of an unfinished node aside");
    }
    place.settle_in()?;
    let name = host_name();
    let founding = Founding {
        cluster: String::from("node"),
        name,
        address: String::from(NOWHERE),
        wants_admin: false,
    };
    Box::pin(process::found(&folder, founding))
        .await
        .map_err(|error| failed("could not make the node of this home", error))?;
    Ok(true)
}

impl Host {
    /// Starts the coordinator and the worker. A node for one command ends the restores and verifies of earlier processes.
    /// It spares the jobs in `awaited`, and those that a detached process still serves.
    pub async fn start(
        settings: &Settings,
        place: &NodeDirectory,
        lock: Lock,
        how: NodeOptions,
        awaited: &BTreeSet<JobId>,
    ) -> Result<Self, CliError> {
        let home = &settings.home.value;
        // The Raft log may be on a full disk.
        reserve_file::settle(&place.ballast());
        let (doorway, inside) = doorway();
        let local = match local::listen(&place.socket()) {
            // Without a worker, other commands would wait in vain for their jobs. Without a socket, they wait until this command ends.
            Ok(_) if !how.works => None,
            Ok(local) => Some(local),
            // A single command can do without the socket, but `tresor node start` cannot.
            Err(error @ LocalError::TooLong { .. }) if how.upkeep == Upkeep::Own => {
                tracing::warn!(%error, "other commands have to wait until this one has ended");
                None
            }
            Err(error) => return Err(failed("could not serve the node of this home", error)),
        };
        let serve = ServeSettings {
            listen: None,
            http: how.http.clone(),
            zone: jiff::tz::TimeZone::system().iana_name().unwrap_or("UTC").to_owned(),
            item_metrics: how.item_metrics,
            timing: Timing::default(),
            key_managers: settings.key_managers.value.clone(),
        };
        let metrics = Arc::new(Metrics::default());
        let numbers = Arc::clone(&metrics);
        let embedding = Embedding {
            local,
            inside,
            upkeep: how.upkeep,
            keys: Arc::new(KeyFiles(home.join("keys"))),
            numbers: how
                .works
                .then(|| Arc::new(move || numbers.text()) as Arc<dyn Fn() -> String + Send + Sync>),
        };
        let (stop_serving, stop_working) = (CancellationToken::new(), CancellationToken::new());
        let (tell, told) = oneshot::channel();
        let (folder, stop) = (place.coordinator(), stop_serving.clone());
        let mut serving = tokio::spawn(async move {
            let ready = move |_: &process::BoundAddresses, handle: &Handle| {
                // The receiver is gone if the start was cancelled.
                let _ = tell.send(handle.clone());
            };
            Box::pin(process::serve(&folder, serve, Some(embedding), ready, stop)).await
        });
        let handle = tokio::select! {
            Ok(handle) = told => handle,
            ended = &mut serving => return Err(ended_early(ended)),
        };
        // Use the last log index, not the applied one: a killed process may have logged a job that is not applied yet.
        let began = handle.logged();
        let mut host = Self {
            doorway,
            began,
            upkeep: how.upkeep,
            handle,
            serving,
            stop_serving,
            working: None,
            metrics,
            stop_working,
            ballast: place.ballast(),
            _lock: lock,
        };
        let user = rustix::process::geteuid().as_raw();
        let wrong = |error| failed("could not check the clock of the node", error);
        let wall = jiff::Timestamp::now().into();
        let doubts = clock::look(&host.handle, wall).await.map_err(wrong)?;
        if how.works || doubts.needs_worker() {
            host.work(settings, place, awaited).await?;
        }
        clock::settle(&host.handle, doubts, wall, user).await.map_err(wrong)?;
        if how.upkeep == Upkeep::All {
            let (handle, stop) = (host.handle.clone(), host.stop_serving.clone());
            tokio::spawn(async move {
                tokio::select! {
                    () = clock::keep(&handle, user) => {}
                    () = stop.cancelled() => {}
                }
            });
        }
        Ok(host)
    }

    pub(super) async fn work(
        &mut self,
        settings: &Settings,
        place: &NodeDirectory,
        awaited: &BTreeSet<JobId>,
    ) -> Result<(), CliError> {
        if self.working.is_some() {
            return Ok(());
        }
        let name = host_name();
        let worker = embedded::enlist(&self.handle, &name)
            .await
            .map_err(|error| failed("could not start the node of this home", error))?;
        if self.upkeep == Upkeep::Own {
            // A VM may still run from a point, although the command that started it has exited.
            let served = tresor_worker::processes::left(&place.worker()).await;
            let served = served.map_err(|error| failed("could not start the node of this home", error))?;
            let ending = embedded::end_leftovers(&self.handle, &(awaited | &served)).await;
            ending.map_err(|error| failed("could not start the node of this home", error))?;
        }
        let config = AgentConfig {
            effort: settings.effort(),
            metadata_cache_bytes: settings.metadata_cache.value,
            metrics: Arc::clone(&self.metrics),
            machines: Some(settings.machines.of_home().live(&settings.home.value)),
            drills: settings.machines.of_home().drills(&settings.home.value),
            apart: Some(servers(&settings.home.value)),
            doctor_socket: tresor_worker::doctor::socket_of_service().filter(|_| self.upkeep == Upkeep::All),
            ..AgentConfig::new(place.worker())
        };
        let channels = InProcessChannels {
            doorway: self.doorway.clone(),
            worker: worker.0,
        };
        let stores = Arc::new(StoreTables::new(settings.stores.clone(), &settings.home.value));
        let running = agent::run(config, Client::new(channels), stores, self.stop_working.clone());
        self.working = Some(tokio::spawn(running));
        Ok(())
    }

    /// The URLs of a vault's stores in the node's state, the main store first.
    pub fn urls_of(&self, vault: VaultId) -> Vec<String> {
        self.handle
            .read(|state| state.urls_of(vault).map(str::to_owned).collect())
    }

    /// The number of the node's claim on a vault, if it has one.
    pub fn claim_of(&self, vault: VaultId) -> Option<u64> {
        embedded::claim_of(&self.handle, vault)
    }

    /// The queued or running job that claims a vault, if any.
    pub fn claiming(&self, vault: VaultId) -> Option<JobId> {
        self.handle.read(|state| state.open_upkeep(vault, true))
    }

    /// Makes the worker claim a vault again, at its present `url`. Returns the job.
    pub async fn claim_anew(&self, vault: VaultId, url: &str) -> Result<JobId, CliError> {
        let user = rustix::process::geteuid().as_raw();
        embedded::claim_anew(&self.handle, vault, url, user)
            .await
            .map_err(|error| failed("the node did not start to claim it", error))
    }

    pub fn access(&self) -> Access {
        Access::Host {
            doorway: self.doorway.clone(),
            began: self.began,
        }
    }

    pub async fn ended(&mut self) -> CliError {
        ended_early((&mut self.serving).await)
    }

    /// Stops the coordinator and the worker. Unless `at_once`, first waits for other commands' jobs. `lent` lists the vaults with lent keys.
    pub async fn leave(mut self, screen: &Screen, at_once: bool, lent: &BTreeSet<VaultId>) -> Result<(), CliError> {
        if let Some(working) = self.working.take() {
            if !at_once {
                let mut signals = Interrupts::listen()?;
                tokio::select! {
                    () = self.wait_for_guests(screen, lent) => {}
                    _ = signals.next() => screen.note("stopping; the next command continues the jobs of other commands"),
                }
            }
            self.stop_working.cancel();
            match working.await {
                Ok(result) => result.map_err(|error| failed("the worker of the node has failed", error))?,
                Err(panic) => std::panic::resume_unwind(panic.into_panic()),
            }
        }
        self.stop_serving.cancel();
        match self.serving.await {
            Ok(result) => result.map_err(|error| failed("the node has failed", error))?,
            Err(panic) => std::panic::resume_unwind(panic.into_panic()),
        }
        // This command may have freed enough space for the reserve file.
        reserve_file::settle(&self.ballast);
        Ok(())
    }

    /// Waits for the jobs of other commands, and prints a notice. Catalogue uploads get a timeout, because the user did not ask for them.
    async fn wait_for_guests(&self, screen: &Screen, lent: &BTreeSet<VaultId>) {
        if let Err(error) = embedded::begin_catalogues(&self.handle, lent).await {
            tracing::warn!(%error, "could not write the newest catalogues yet");
        }
        let began = Instant::now();
        let (mut told, mut since) = (None, began);
        let mut applied = self.handle.applied();
        loop {
            let under_way = embedded::jobs_under_way(&self.handle, lent);
            if under_way.running > 0 {
                since = Instant::now();
            }
            match waits_for(under_way, began.elapsed(), since.elapsed()) {
                _ if self.serving.is_finished() => return,
                ShutdownWait::Nothing => return,
                ShutdownWait::Catalogues(count) if began.elapsed() >= CATALOGUES_MAX => {
                    let what = human::many(count, "catalogue");
                    screen.note(&format!(
                        "could not write {what} yet; the next command that writes will try again"
                    ));
                    return;
                }
                what => {
                    if let Some(text) = what.text()
                        && told.replace(discriminant(&what)) != Some(discriminant(&what))
                    {
                        screen.note(&text);
                    }
                }
            }
            // The end of a job adds a log entry, but a timeout does not, so poll as well.
            tokio::select! {
                _ = applied.changed() => {}
                () = tokio::time::sleep(LOOK) => {}
            }
        }
    }
}

/// What the node still waits for after the command of its process has finished.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ShutdownWait {
    Nothing,
    /// Jobs that may end at any moment.
    Moment,
    Guests(usize),
    /// This number of catalogues, and no other job.
    Catalogues(usize),
}

/// `waited` is the total wait so far. `idle` is the time since a job last ran.
fn waits_for(under_way: JobsInProgress, waited: Duration, idle: Duration) -> ShutdownWait {
    let JobsInProgress {
        running,
        due,
        catalogues,
    } = under_way;
    let asked = (running + due).saturating_sub(catalogues);
    // The local worker leases a job within moments if it can run it. So a job that is still queued is one that it cannot run.
    if running == 0 && (due == 0 || idle > TURN) {
        ShutdownWait::Nothing
    } else if asked > 0 {
        ShutdownWait::Guests(asked)
    } else if waited < SILENT {
        ShutdownWait::Moment
    } else {
        ShutdownWait::Catalogues(catalogues)
    }
}

impl ShutdownWait {
    fn text(self) -> Option<String> {
        let (what, of) = match self {
            Self::Nothing | Self::Moment => return None,
            Self::Guests(count) => (human::many(count, "job"), "of other commands on this home"),
            Self::Catalogues(count) => (human::many(count, "catalogue"), "to be written"),
        };
        Some(format!(
            "waiting for {what} {of}; with Ctrl-C the next command continues them"
        ))
    }
}

fn ended_early(ended: Result<Result<(), StartError>, tokio::task::JoinError>) -> CliError {
    match ended {
        Ok(Ok(())) => failed(
            "the node has failed",
            std::io::Error::other("its coordinator has ended"),
        ),
        Ok(Err(error)) => failed("the node has failed", error),
        Err(panic) => std::panic::resume_unwind(panic.into_panic()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn guests_are_waited_for_with_a_word_and_catalogues_alone_not_for_ever() {
        let jobs = |running, due, catalogues| JobsInProgress {
            running,
            due,
            catalogues,
        };
        let (moment, long) = (Duration::from_millis(10), Duration::from_secs(600));
        assert_eq!(waits_for(jobs(0, 0, 0), moment, moment), ShutdownWait::Nothing);
        assert_eq!(waits_for(jobs(1, 1, 1), moment, moment), ShutdownWait::Guests(1));
        assert_eq!(waits_for(jobs(1, 0, 0), long, moment), ShutdownWait::Guests(1));
        // A job that stays queued is one that the local worker cannot run.
        assert_eq!(waits_for(jobs(0, 1, 0), moment, moment), ShutdownWait::Guests(1));
        assert_eq!(waits_for(jobs(0, 1, 0), long, long), ShutdownWait::Nothing);
        assert_eq!(waits_for(jobs(1, 0, 1), moment, moment), ShutdownWait::Moment);
        assert_eq!(waits_for(jobs(1, 0, 1), long, moment), ShutdownWait::Catalogues(1));
        for told in [ShutdownWait::Guests(2), ShutdownWait::Catalogues(1)] {
            assert!(told.text().is_some_and(|text| text.contains("Ctrl-C")));
        }
        assert!(ShutdownWait::Moment.text().is_none());
    }
}
