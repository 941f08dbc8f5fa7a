//! Lets the rest of a coordinator talk to the task that owns Raft and the state.

use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::Command;
use tresor_coordinator_state::entry::{Actor, IdempotencyKey};
use tresor_coordinator_state::reply::Reply;
use tresor_vocabulary::ids::MemberId;

use super::disk_space::DiskSpaces;
use super::driver::{DriverRequest, DriverResponse};
use super::error::NodeError;
use super::stall::StallDetector;

#[doc(hidden)]
pub use crate::released::node_handle::*;

/// Most requests queued for the node's task. Further callers get `NodeError::Busy`.
pub(crate) const REQUESTS_MAX: usize = 4096;
/// How long a change or a read waits for a majority. An election takes less.
const PATIENCE: Duration = Duration::from_secs(10);

/// Who leads, as far as this member knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    pub leader: Option<MemberId>,
    pub is_me: bool,
    pub term: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The index of the log entry. For a retried change, this is the retry's entry.
    pub index: u64,
    pub reply: Reply,
}

/// A membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Membership {
    /// Adds a learner, which becomes a voter as soon as it has caught up.
    Add { member: MemberId, address: String },
    /// Removes a member permanently.
    Remove { member: MemberId },
}

/// One member's status, as the local member sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RaftMemberStatus {
    pub member: MemberId,
    /// Whether it is a voter, and not a learner.
    pub votes: bool,
    /// Raft's match index. Only the leader knows it for other members.
    pub matched: u64,
    /// Whether a message from it arrived recently.
    pub reachable: bool,
    /// Its wall clock minus ours, milliseconds.
    pub clock_ms: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct NodeStatus {
    pub term: u64,
    pub commit: u64,
    pub applied: u64,
    pub first: u64,
    pub members: Vec<RaftMemberStatus>,
    pub snapshots: SnapshotCounts,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SnapshotCounts {
    /// Snapshots delivered to other members.
    pub sent: u64,
    /// Snapshots that could not be delivered.
    pub failed: u64,
    /// Snapshots received completely.
    pub received: u64,
}

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "most are changes, and each is moved once")]
pub enum Request {
    Ask {
        ask: DriverRequest,
        answer: oneshot::Sender<Result<DriverResponse, NodeError>>,
    },
    Standing {
        answer: oneshot::Sender<NodeStatus>,
    },
    /// Reads rows from disk, by table and key.
    Rows {
        places: Vec<(u8, Vec<u8>)>,
        answer: oneshot::Sender<Result<Vec<Option<Vec<u8>>>, NodeError>>,
    },
}

/// Sends requests to the node's task. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Handle {
    me: MemberId,
    requests: mpsc::Sender<Request>,
    /// The current state. A snapshot replaces the inner object.
    state: Arc<Mutex<Arc<RwLock<State>>>>,
    leadership: watch::Receiver<Leadership>,
    applied: watch::Receiver<u64>,
    logged: u64,
    pub(super) stall: StallDetector,
    disks: DiskSpaces,
}

impl Handle {
    pub fn new(
        me: MemberId,
        requests: mpsc::Sender<Request>,
        state: Arc<Mutex<Arc<RwLock<State>>>>,
        leadership: watch::Receiver<Leadership>,
        applied: watch::Receiver<u64>,
        logged: u64,
    ) -> Self {
        Self {
            me,
            requests,
            state,
            leadership,
            applied,
            logged,
            stall: StallDetector::default(),
            disks: DiskSpaces::default(),
        }
    }

    pub fn me(&self) -> MemberId {
        self.me
    }

    pub fn disks(&self) -> &DiskSpaces {
        &self.disks
    }

    /// How long the node's thread has been stuck in one step, if that is longer than any caller waits. A hung disk does that.
    ///
    /// Such a member sends no Raft heartbeats, so the others elect another leader. Its state and its [`Leadership`] are stale.
    pub fn stalled_for(&self) -> Option<Duration> {
        Some(self.stall.stalled_for()).filter(|stalled| *stalled >= PATIENCE)
    }

    async fn ask<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<T, NodeError>>) -> Request,
    ) -> Result<T, NodeError> {
        // The request would time out with this error. Failing at once sends the caller to another coordinator sooner.
        if self.stalled_for().is_some() {
            return Err(NodeError::NoMajority);
        }
        let (answer, answered) = oneshot::channel();
        match self.requests.try_send(request(answer)) {
            Ok(()) => {}
            Err(mpsc::error::TrySendError::Full(_)) => return Err(NodeError::Busy),
            Err(mpsc::error::TrySendError::Closed(_)) => return Err(NodeError::Stopping),
        }
        match tokio::time::timeout(PATIENCE, answered).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) => Err(NodeError::Stopping),
            Err(_) => Err(NodeError::NoMajority),
        }
    }

    async fn ask_driver(&self, ask: DriverRequest) -> Result<DriverResponse, NodeError> {
        self.ask(|answer| Request::Ask { ask, answer }).await
    }

    /// Proposes a change, and returns when it is committed and applied locally.
    ///
    /// # Errors
    /// After `NodeError::Unclear` or `NodeError::NoMajority`, the change may still commit: retry with the same key. Other errors change nothing.
    pub async fn change(
        &self,
        actor: Actor,
        key: Option<IdempotencyKey>,
        command: Command,
    ) -> Result<Applied, NodeError> {
        match self.ask_driver(DriverRequest::Change { actor, key, command }).await? {
            DriverResponse::Applied(Applied { index, reply }) => {
                let reply = reply.accepted()?;
                Ok(Applied { index, reply })
            }
            DriverResponse::Done => Err(NodeError::Unclear),
        }
    }

    /// Proposes a change that may be redundant or obsolete by now. A refusal counts as success.
    pub async fn change_if_due(&self, actor: Actor, command: Command) -> Result<(), NodeError> {
        match self.change(actor, None, command).await {
            Ok(_) | Err(NodeError::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Waits until [`Self::read`] shows every change that was acknowledged to any client before this call.
    ///
    /// # Errors
    /// After an error, such as `NodeError::NotLeader` or `NodeError::NoMajority`, reads may be stale.
    pub async fn barrier(&self) -> Result<(), NodeError> {
        self.ask_driver(DriverRequest::Barrier).await.map(drop)
    }

    /// Reads the state as far as this member has applied the log. Keep `look` short: it blocks the node's task.
    pub fn read<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        let (mut look, mut result) = (Some(look), None);
        self.with_state(&mut |state| result = look.take().map(|look| look(state)));
        result.expect("the closure has run once")
    }

    /// Not generic, so that hundreds of callers share the code of the locks.
    #[inline(never)]
    fn with_state(&self, look: &mut dyn FnMut(&State)) {
        // Only a broken invariant causes a panic while the lock is held for writing, and then the process must end.
        let state = Arc::clone(&self.state.lock().unwrap_or_else(PoisonError::into_inner));
        look(&state.read().unwrap_or_else(PoisonError::into_inner));
    }

    /// Reads rows that are only on disk, by table and key. Each has some kilobytes, and the node's task waits for the disk meanwhile.
    pub async fn rows(&self, places: Vec<(u8, Vec<u8>)>) -> Result<Vec<Option<Vec<u8>>>, NodeError> {
        self.ask(|answer| Request::Rows { places, answer }).await
    }

    pub async fn membership(&self, change: Membership) -> Result<(), NodeError> {
        self.ask_driver(DriverRequest::Membership(change)).await.map(drop)
    }

    /// Transfers leadership to the named member, or to any other if none is named.
    pub async fn transfer(&self, to: Option<MemberId>) -> Result<(), NodeError> {
        self.ask_driver(DriverRequest::Transfer(to)).await.map(drop)
    }

    /// The Raft status, as this member sees it.
    pub async fn standing(&self) -> Result<NodeStatus, NodeError> {
        let (answer, answered) = oneshot::channel();
        self.requests
            .send(Request::Standing { answer })
            .await
            .map_err(|_| NodeError::Stopping)?;
        answered.await.map_err(|_| NodeError::Stopping)
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    /// The last log index at startup. A killed process may have left entries that are applied only later.
    pub fn logged(&self) -> u64 {
        self.logged
    }

    /// Watches the last applied index.
    pub fn applied(&self) -> watch::Receiver<u64> {
        self.applied.clone()
    }
}
