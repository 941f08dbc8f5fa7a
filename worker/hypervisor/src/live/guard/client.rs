//! The worker's connection to a guard.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use tokio::io::BufReader;
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::mpsc;
use tresor_worker_lease::detached::DetachedLauncher;

use super::rescue::Rescue;
use super::steps::GuardMessage;
use super::wire::{self, GuardConfig, GuardRequest};
use crate::live::MachineConfig;
use crate::live::consistency::{QuiesceMethod, QuiesceOutcome};

/// Timeout for a guard to acknowledge its orders.
const BEGIN_MAX: Duration = Duration::from_secs(20);

/// Queue length for unread messages. A guard sends only a handful in total.
const TOLD_MAX: usize = 16;

/// Spawns guards.
#[async_trait]
pub trait Guards: fmt::Debug + Send + Sync + 'static {
    /// Returns a connection to a new guard, which waits for its orders.
    async fn start(&self) -> io::Result<UnixStream>;
}

#[async_trait]
impl Guards for DetachedLauncher {
    async fn start(&self) -> io::Result<UnixStream> {
        Self::start(self).await
    }
}

/// A handle to a VM's guard. Dropping it makes the guard clean up, as if the worker had died.
#[derive(Debug)]
pub(crate) struct Guard {
    writer: OwnedWriteHalf,
    told: mpsc::Receiver<GuardMessage>,
    rescue: Rescue,
}

impl Guard {
    /// Starts a guard and sends its orders. Fails with the reason if it refuses them.
    pub(crate) async fn begin(config: &MachineConfig, orders: &GuardConfig) -> Result<Self, String> {
        let begin = async {
            let (reader, mut writer) = config.host.guards.start().await?.into_split();
            let mut reader = BufReader::new(reader);
            wire::write(&mut writer, orders).await?;
            let answer = wire::read::<Result<(), String>>(&mut reader).await?;
            Ok::<_, io::Error>((reader, writer, answer))
        };
        let begun = tokio::time::timeout(BEGIN_MAX, begin).await;
        let begun = begun.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let (mut reader, writer, answer) = begun.map_err(|error| format!("could not start a guard: {error}"))?;
        answer.unwrap_or_else(|| Err(String::from("the guard ended at once")))?;
        let (send, told) = mpsc::channel(TOLD_MAX);
        tokio::spawn(async move {
            while let Ok(Some(told)) = wire::read::<GuardMessage>(&mut reader).await {
                if send.send(told).await.is_err() {
                    return;
                }
            }
        });
        Ok(Self {
            writer,
            told,
            rescue: Rescue::new(Arc::clone(&config.hypervisor), orders),
        })
    }

    /// Sends a request. A write error is ignored, because `told` detects a dead guard.
    pub(crate) async fn ask(&mut self, ask: GuardRequest) {
        self.rescue.asked(ask);
        let _ = wire::write(&mut self.writer, &ask).await;
    }

    /// Returns and logs the guard's next message. `None` means that the guard is gone and this process has tried its cleanup. Cancel safe.
    pub(crate) async fn told(&mut self) -> Option<GuardMessage> {
        let told = self.told.recv().await;
        match &told {
            Some(told) => {
                self.rescue.told(told);
                log(told);
            }
            None => self.rescue.run().await,
        }
        told
    }
}

pub fn log(told: &GuardMessage) {
    match told {
        GuardMessage::Held(Ok(())) => tracing::info!("the guest is held"),
        GuardMessage::Held(Err(why)) => tracing::warn!(why, "could not hold the guest"),
        GuardMessage::Hookless(why) => tracing::warn!(why, "the hook failed, and the item wants no backup without it"),
        GuardMessage::Begun(Ok(())) => tracing::info!("the backup job has begun"),
        GuardMessage::Begun(Err(why)) => tracing::warn!(why, "the backup job has not begun"),
        GuardMessage::GoesOn => tracing::info!("the guest goes on"),
        GuardMessage::Released(held) => log_release(held),
        GuardMessage::HangUp(end) => tracing::warn!(why = %end, "the backup job has to end early"),
        GuardMessage::Ended { why, resumed } => {
            let why = why.as_ref().map(ToString::to_string);
            match resumed {
                None => tracing::info!(why, "the backup job has ended"),
                Some(true) => tracing::warn!(why, "the backup job has ended, and the VM goes on after a pause"),
                Some(false) => tracing::error!(
                    why,
                    "the VM is paused because of an I/O error, and does not go on; run `virsh resume`"
                ),
            }
        }
    }
}

fn log_release(held: &QuiesceOutcome) {
    if let Some(Err(why)) = &held.hooks {
        tracing::warn!(why, "the hook failed");
    }
    match &held.how {
        QuiesceMethod::Frozen {
            freeze: Ok(frozen),
            thaw: Ok(thawed),
        } => tracing::info!(frozen, thawed, "the file systems of the guest were frozen and thawed"),
        QuiesceMethod::Frozen { thaw: Err(why), .. } => {
            tracing::warn!(why, "could not thaw the file systems of the guest");
        }
        // The earlier log line about the failed freeze gave the reason.
        QuiesceMethod::Frozen { freeze: Err(_), .. } => {}
        QuiesceMethod::Suspended => tracing::info!("the VM was paused, and runs again"),
        QuiesceMethod::Free => tracing::info!("the guest was not held, as the item says"),
    }
}
