//! Passes messages and snapshots from other members to the node's task.

use tokio::sync::{mpsc, oneshot};
use tresor_coordinator_raft::store::{SnapshotEnd, SnapshotPiece};
use tresor_vocabulary::ids::MemberId;

use super::driver::SenderInfo;

/// Most messages queued for the node's task. Further ones are dropped, and Raft resends them.
pub const MESSAGES_MAX: usize = 4096;
/// Most queued snapshot steps. The queue is short, because a sender waits until each step is on disk.
pub(crate) const STEPS_MAX: usize = 4;

#[derive(Debug)]
pub struct Inbound {
    /// The sender, as its certificate names it.
    pub from: MemberId,
    /// The encoded Raft message.
    pub message: bytes::Bytes,
    pub sender: SenderInfo,
}

/// A step of an incoming snapshot. Only the call that sent the latest `Begin` may send further steps.
#[derive(Debug)]
pub enum SnapshotStep {
    /// The header: Raft's snapshot message.
    Begin {
        from: MemberId,
        message: bytes::Bytes,
    },
    Piece(SnapshotPiece),
    /// The counts and the digest. The rows are checked against them, and then handed to Raft.
    End(SnapshotEnd),
}

#[derive(Debug)]
pub struct SnapshotStepRequest {
    /// Identifies the gRPC call that delivers the steps, so that steps of two calls are not mixed.
    pub call: u64,
    pub step: SnapshotStep,
    pub answer: oneshot::Sender<Result<(), String>>,
}

#[derive(Debug, Clone)]
pub struct Inbox {
    messages: mpsc::Sender<Inbound>,
    steps: mpsc::Sender<SnapshotStepRequest>,
}

impl Inbox {
    pub fn new(messages: mpsc::Sender<Inbound>, steps: mpsc::Sender<SnapshotStepRequest>) -> Self {
        Self { messages, steps }
    }

    /// Queues a message, or drops it if the queue is full.
    pub fn message(&self, from: MemberId, message: bytes::Bytes, sender: SenderInfo) {
        let inbound = Inbound { from, message, sender };
        if self.messages.try_send(inbound).is_err() {
            tracing::debug!(%from, "dropped a message of another coordinator, because too many wait");
        }
    }

    /// Queues a snapshot step and waits until it is on disk. An error is a text for the sender's log.
    pub async fn step(&self, call: u64, step: SnapshotStep) -> Result<(), String> {
        let stopping = || String::from("the coordinator is stopping");
        let (answer, answered) = oneshot::channel();
        let asked = SnapshotStepRequest { call, step, answer };
        self.steps.send(asked).await.map_err(|_| stopping())?;
        answered.await.map_err(|_| stopping())?
    }
}
