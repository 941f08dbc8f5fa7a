//! This process's handle to the node of its home. The process either runs the node, or is a client of the process that does.
//!
//! If that process exits, its clients compete for the lock. The winner runs the node, and the others use its socket.
//! Requests have idempotency keys, and the log has the jobs, so every client resumes where it was.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tonic::transport::Channel;
use tresor_proto::tls::inside::InProcessConnector;
use tresor_proto::tls::local;
use tresor_proto::v1::admin_client::AdminClient;
use tresor_proto::v1::{LendKeyRequest, PassphraseSlot};
use tresor_storage::keys::Key;
use tresor_vocabulary::ids::{JobId, VaultId};
use tresor_worker::control::ControlError;

use super::host::{Host, NodeOptions};
use super::node_directory::{NodeDirectory, serves_on};
use crate::cluster::{Cluster, HomeNode};
use crate::config::Settings;
use crate::error::{CliError, ResultContext as _};
use crate::screen::Screen;

/// How this process reaches the node of its home.
#[derive(Debug, Clone)]
pub enum Access {
    /// Through the socket of the process that runs the node.
    Guest {
        socket: PathBuf,
        /// That process runs the node for one command only, so failed jobs are not retried.
        is_brief: bool,
    },
    /// This process runs the node.
    Host {
        doorway: InProcessConnector,
        /// The last log index when this process started the node. Jobs up to this number belong to earlier processes.
        began: u64,
    },
}

/// This process's handle to the node of its home.
pub struct NodeHandle {
    place: NodeDirectory,
    settings: Settings,
    screen: Screen,
    verb: &'static str,
    /// Whether the worker must run if this process runs the node.
    works: bool,
    access: Mutex<Access>,
    /// The node, while this process runs it for one command.
    host: tokio::sync::Mutex<Option<Host>>,
    /// Jobs that this process waits for.
    awaited: Mutex<BTreeSet<JobId>>,
    /// Vaults whose keys this process lends the node.
    lent: Mutex<BTreeMap<VaultId, KeyLoanTask>>,
}

/// How long to wait before lending a key again, after the process that ran the node has ended.
const PAUSE: Duration = Duration::from_millis(30);

/// Lends the node a key until this value is dropped.
struct KeyLoanTask(JoinHandle<()>);

impl Drop for KeyLoanTask {
    fn drop(&mut self) {
        self.0.abort();
    }
}

pub struct KeyLoan {
    pub vault: VaultId,
    pub key: Key,
    /// The key derivation parameters, for a passphrase vault that the node is about to create.
    pub passphrase: Option<PassphraseSlot>,
    /// The previous secret of the same key slot. This key replaces it in existing loans.
    pub replaces: Option<Key>,
}

impl KeyLoan {
    /// The key of an existing vault.
    pub fn new(vault: VaultId, key: Key) -> Self {
        Self {
            vault,
            key,
            passphrase: None,
            replaces: None,
        }
    }

    fn request(&self) -> LendKeyRequest {
        let bytes = |key: &Key| key.expose().to_vec();
        LendKeyRequest {
            vault: self.vault.0.to_vec().into(),
            key: bytes(&self.key).into(),
            passphrase: self.passphrase.clone(),
            replaces: self.replaces.as_ref().map(bytes).unwrap_or_default().into(),
        }
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // No code panics while it holds one of these locks.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl NodeHandle {
    /// `works` says whether the command needs the worker.
    pub fn new(
        settings: &Settings,
        screen: &Screen,
        place: &NodeDirectory,
        verb: &'static str,
        works: bool,
        access: Access,
    ) -> Self {
        Self {
            place: place.clone(),
            settings: settings.clone(),
            screen: screen.clone(),
            verb,
            works,
            access: Mutex::new(access),
            host: tokio::sync::Mutex::default(),
            awaited: Mutex::default(),
            lent: Mutex::default(),
        }
    }

    /// Attaches the node that this process runs.
    pub fn with(self, host: Host) -> Self {
        Self {
            host: tokio::sync::Mutex::new(Some(host)),
            ..self
        }
    }

    pub fn access(&self) -> Access {
        locked(&self.access).clone()
    }

    /// Records that this process waits for a job. If this process takes over the node, it does not end that job.
    pub fn awaits(&self, job: u64) {
        locked(&self.awaited).insert(JobId(job));
    }

    /// Lends the node a vault key while this handle lives. If another process takes over the node, that process gets the key, too.
    pub async fn lend(self: &Arc<Self>, node: &Cluster, key: KeyLoan) -> Result<(), CliError> {
        let vault = key.vault;
        let mut lent = node.lend_key(key.request()).await?;
        let seat = Arc::downgrade(self);
        let lending = tokio::spawn(async move {
            loop {
                // The node acknowledges the key with one message. After that, the stream ends only when the node's process exits.
                while let Ok(Some(_)) = lent.message().await {}
                lent = loop {
                    sleep(PAUSE).await;
                    let Some(channel) = seat.upgrade().map(|seat| seat.channel()) else {
                        return;
                    };
                    if let Ok(again) = AdminClient::new(channel).lend_key(key.request()).await {
                        break again.into_inner();
                    }
                };
            }
        });
        locked(&self.lent).insert(vault, KeyLoanTask(lending));
        Ok(())
    }

    /// Ends the loan of a key that is no longer needed.
    pub fn take_back(&self, vault: VaultId) {
        locked(&self.lent).remove(&vault);
    }

    pub fn lent(&self) -> BTreeSet<VaultId> {
        locked(&self.lent).keys().copied().collect()
    }

    /// Starts the worker if this process runs the node and its verb did not need the worker before.
    pub async fn work(&self) -> Result<(), CliError> {
        match &mut *self.host.lock().await {
            Some(host) => host.work(&self.settings, &self.place, &BTreeSet::new()).await,
            None => Ok(()),
        }
    }

    /// Hands the node over to a waiting `tresor node start`, where the jobs continue. Returns whether it did.
    pub async fn hand_over(&self) -> Result<bool, CliError> {
        let mut host = self.host.lock().await;
        if host.is_none() || !self.place.take_wish() {
            return Ok(false);
        }
        *locked(&self.access) = Access::Guest {
            socket: self.place.socket(),
            is_brief: false,
        };
        match host.take() {
            Some(host) => host.leave(&self.screen, true, &self.lent()).await.map(|()| true),
            None => Ok(false),
        }
    }

    /// Stops the node, if this process runs it. First waits for running jobs of other commands, unless `at_once`.
    pub async fn leave(&self, at_once: bool) -> Result<(), CliError> {
        let host = self.host.lock().await.take();
        match host {
            Some(host) => host.leave(&self.screen, at_once, &self.lent()).await,
            None => Ok(()),
        }
    }
}

#[async_trait(?Send)]
impl HomeNode for NodeHandle {
    fn channel(&self) -> Channel {
        match &*locked(&self.access) {
            Access::Guest { socket, .. } => local::channel(socket),
            Access::Host { doorway, .. } => doorway.user(rustix::process::geteuid().as_raw()),
        }
    }

    async fn look_again(&self) -> Result<bool, CliError> {
        let mut host = self.host.lock().await;
        if matches!(self.access(), Access::Host { .. }) {
            return Ok(false);
        }
        let lock = match self.place.take(self.verb) {
            Ok(lock) => lock,
            // The next process is about to open its socket or has done so, or the previous process is still exiting.
            Err(ControlError::Busy { holder }) => {
                *locked(&self.access) = Access::Guest {
                    socket: self.place.socket(),
                    is_brief: !serves_on(&holder),
                };
                return Ok(false);
            }
            Err(error) => return Err(error).doing(|| String::from("could not reach the node of this home")),
        };
        self.place.check()?;
        let awaited = locked(&self.awaited).clone();
        let serving = NodeOptions::once(self.works);
        let made = Box::pin(Host::start(&self.settings, &self.place, lock, serving, &awaited)).await?;
        tracing::info!("the process that ran the node has ended; this one runs it now");
        *locked(&self.access) = made.access();
        *host = Some(made);
        Ok(true)
    }
}
