//! The worker finishes the cleanup when a guard dies. So a guest stays frozen, paused or with a job only if both processes are killed.

use std::sync::Arc;
use std::time::Duration;

use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::MachineId;

use super::lock::GuardLockTarget;
use super::process::let_go;
use super::steps::{GuardMessage, QuiescePolicy};
use super::wire::{GuardConfig, GuardRequest};
use crate::live::hypervisor::{Hypervisor, VmRunState};
use crate::live::janitor;

/// Timeout of the whole rescue. The VM's next backup tries again.
const RESCUE_MAX: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_secs(1);
/// Number of release attempts. The guard's freeze or pause may take effect late.
const TRIES: u32 = 3;

/// Tracks the cleanup that a guard has not done yet.
#[derive(Debug)]
pub(super) struct Rescue {
    hypervisor: Arc<dyn Hypervisor>,
    machine: MachineId,
    place: GuardLockTarget,
    hold: QuiescePolicy,
    is_held: bool,
    has_job: bool,
    /// No connection to the job is open any more.
    has_hung_up: bool,
}

impl Rescue {
    pub(super) fn new(hypervisor: Arc<dyn Hypervisor>, orders: &GuardConfig) -> Self {
        Self {
            hypervisor,
            machine: orders.machine,
            place: orders.place(),
            hold: match orders.order.at_begin {
                // The VM was already paused, so leave it paused.
                VmRunState::Paused(_) => QuiescePolicy::Nothing,
                _ => orders.order.hold,
            },
            is_held: false,
            has_job: false,
            has_hung_up: false,
        }
    }

    pub(super) fn asked(&mut self, ask: GuardRequest) {
        match ask {
            GuardRequest::Hold => self.is_held = self.hold != QuiescePolicy::Nothing,
            GuardRequest::Begin => self.has_job = true,
            GuardRequest::Release => {}
            GuardRequest::HungUp | GuardRequest::End => self.has_hung_up = true,
        }
    }

    pub(super) fn told(&mut self, told: &GuardMessage) {
        match told {
            GuardMessage::GoesOn | GuardMessage::Released(_) => self.is_held = false,
            GuardMessage::Ended { .. } => self.has_job = false,
            _ => {}
        }
    }

    /// Finishes the guard's cleanup after its connection has closed. Idempotent, so the future can be dropped and called again.
    ///
    /// ◆ The job ends only when no connection to it is open: see `steps`.
    pub(super) async fn run(&mut self) {
        let ends_job = self.has_job && self.has_hung_up;
        if !self.is_held && !ends_job {
            return;
        }
        let machine = self.machine;
        let rescued = async {
            // A guard that was told to stop closes its connection first, and then cleans up itself.
            while matches!(self.place.is_locked(), Ok(true)) {
                tokio::time::sleep(PAUSE).await;
            }
            if self.is_held {
                tracing::warn!(%machine, "the guard of the VM has died; letting the guest go");
                self.is_held = !self.let_go().await;
            }
            if ends_job {
                match janitor::clear(self.hypervisor.as_ref(), machine).await {
                    Ok(()) => self.has_job = false,
                    Err(error) => tracing::error!(%machine, error = chain(&error), "could not end the backup job"),
                }
            }
        };
        if tokio::time::timeout(RESCUE_MAX, rescued).await.is_err() {
            tracing::error!(%machine, "could not end in time what the guard of the VM has left");
        }
    }

    async fn let_go(&self) -> bool {
        let mut is_free = false;
        for _ in 0..TRIES {
            match let_go(self.hypervisor.as_ref(), self.machine, self.hold).await {
                Ok(_) => is_free = true,
                Err(error) => {
                    is_free = false;
                    let error = chain(&error);
                    tracing::error!(machine = %self.machine, error, "could not let the guest go; run `virsh domfsthaw`");
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
        is_free
    }
}
