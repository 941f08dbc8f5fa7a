//! Passes what other members send to the node's task.

use tokio::sync::{mpsc, oneshot};
use tresor_vocabulary::ids::MemberId;

use super::driver::Sender;
use crate::store::{SnapshotEnd, SnapshotPiece};

/// Messages that wait for the node's task; beyond, they are dropped: Raft sends again.
pub const MESSAGES_MAX: usize = 4096;
/// Steps of a snapshot that wait: each waits for the disk, and the sender for each.
pub(crate) const STEPS_MAX: usize = 4;

#[derive(Debug)]
pub struct Inbound {
    /// Whose certificate came with it.
    pub from: MemberId,
    /// As Raft encoded it.
    pub message: bytes::Bytes,
    pub sender: Sender,
}

/// A step of a snapshot being received. Whoever began the newest one owns the others.
#[derive(Debug)]
pub enum SnapshotStep {
    /// Raft's message about it.
    Begin { from: MemberId, message: bytes::Bytes },
    /// Rows.
    Piece(SnapshotPiece),
    /// What they must amount to: checked, and handed to Raft.
    End(SnapshotEnd),
}

#[derive(Debug)]
pub struct AskedStep {
    /// Drawn by the call that sends the steps, so that two calls are not mixed.
    pub call: u64,
    pub step: SnapshotStep,
    pub answer: oneshot::Sender<Result<(), String>>,
}

/// Takes what other members send.
#[derive(Debug, Clone)]
pub struct Inbox {
    messages: mpsc::Sender<Inbound>,
    steps: mpsc::Sender<AskedStep>,
}

impl Inbox {
    pub fn new(messages: mpsc::Sender<Inbound>, steps: mpsc::Sender<AskedStep>) -> Self {
        Self { messages, steps }
    }

    /// Hands a message over, or drops it when too many wait.
    pub fn message(&self, from: MemberId, message: bytes::Bytes, sender: Sender) {
        let inbound = Inbound { from, message, sender };
        if self.messages.try_send(inbound).is_err() {
            tracing::debug!(%from, "dropped a message of another coordinator, because too many wait");
        }
    }

    /// Hands a step of a snapshot over and waits until it is on the disk.
    ///
    /// # Errors
    /// Why it was not taken, in words for the sender's log.
    pub async fn step(&self, call: u64, step: SnapshotStep) -> Result<(), String> {
        let stopping = || String::from("the coordinator is stopping");
        let (answer, answered) = oneshot::channel();
        let asked = AskedStep { call, step, answer };
        self.steps.send(asked).await.map_err(|_| stopping())?;
        answered.await.map_err(|_| stopping())?
    }
}
