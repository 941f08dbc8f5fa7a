//! What the core returns to its caller.

use std::collections::BTreeMap;

use tresor_vocabulary::ids::MemberId;

use super::members::NotAllowed;
use super::policy::Peer;
use crate::store;
use crate::store::{Membership, Position, StoreError};

/// Identifies a request until its outcome appears in an `Output`. A core never reuses one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// The messages and results since the last call. Everything that they rely on is already on disk.
pub struct Output<R, V> {
    /// Messages to send, to each member in this order. They may be lost, duplicated, delayed and reordered.
    pub messages: Vec<Outgoing>,
    /// Snapshots to send. Each must be reported with [`super::Core::report_snapshot`], however it ends.
    pub snapshots: Vec<SendSnapshot<V>>,
    /// Commands that were applied, in order, whoever proposed them.
    pub applied: Vec<AppliedEntry<R>>,
    /// Proposals not seen applied while this member led. They may still be applied; retry at the next leader with the same idempotency key.
    pub unclear: Vec<Ticket>,
    /// Membership changes proposed here, each with its entry's index or an error.
    pub changes: Vec<(Ticket, Result<u64, ChangeLost>)>,
    /// Finished reads, each with the applied index that may now be read, or an error.
    pub reads: Vec<(Ticket, Result<u64, ReadLost>)>,
    /// The members, if they have changed. A removed member takes no part any more. But it still votes until it is shut
    /// down, because the others may need that to learn of its removal.
    pub membership: Option<Membership>,
    /// A snapshot replaced the state machine at this index. Observers of single changes must reread the whole state.
    pub restored: Option<u64>,
    pub standing: Option<RoleState>,
}

impl<R, V> Default for Output<R, V> {
    fn default() -> Self {
        Self {
            messages: Vec::new(),
            snapshots: Vec::new(),
            applied: Vec::new(),
            unclear: Vec::new(),
            changes: Vec::new(),
            reads: Vec::new(),
            membership: None,
            restored: None,
            standing: None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outgoing {
    pub to: MemberId,
    /// The input for the receiver's [`super::Core::receive`].
    pub bytes: Vec<u8>,
}

/// A snapshot for another member: the header, then all pieces, then the end, on a stream of their own.
pub struct SendSnapshot<V> {
    pub to: MemberId,
    /// The input for the receiver's [`super::Core::begin_snapshot`].
    pub header: Vec<u8>,
    /// The pieces and the end. They may be read on another thread.
    pub snapshot: store::Outgoing<V>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedEntry<R> {
    pub index: u64,
    /// The proposal's ticket, if this member proposed it in its current term.
    pub ticket: Option<Ticket>,
    pub reply: R,
}

/// Why a membership change failed, or has an unknown outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ChangeLost {
    /// This member stopped leading before it saw the proposal committed. The entry may be applied yet, or never.
    #[error("this member stopped leading before it saw the proposal committed")]
    Unclear,
    /// The change was no longer valid when it was applied.
    #[error("the members changed in between, and do not allow it")]
    Refused,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReadLost {
    #[error("no leader answered in time")]
    Late,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    Follower,
    Candidate,
    Leader,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoleState {
    pub role: Role,
    pub term: u64,
    pub leader: Option<MemberId>,
    /// Whether this member leads and has applied all entries of earlier terms. Only then may decisions rely on its state machine.
    pub in_charge: bool,
}

/// A member's detailed status, for operators and metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub standing: RoleState,
    pub commit: u64,
    pub applied: Position,
    pub first_index: u64,
    pub last_index: u64,
    /// The members, as of the last entry applied.
    pub membership: Membership,
    /// The other members' progress. Only a leader knows it.
    pub peers: BTreeMap<MemberId, Peer>,
    pub proposals: usize,
    pub reads: usize,
}

/// Why a command was not proposed. It is not in the log, and will not be.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotProposed {
    #[error("this member does not lead")]
    NotLeader(Option<MemberId>),
    #[error("leadership is being handed to member {0}")]
    HandingOver(MemberId),
    #[error("too many proposals wait to be committed")]
    Full,
    /// It is empty, or larger than an entry may be.
    #[error("a command of {0} bytes cannot be proposed")]
    Size(usize),
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotChanged {
    #[error(transparent)]
    NotProposed(#[from] NotProposed),
    #[error(transparent)]
    NotAllowed(#[from] NotAllowed),
    /// The leader would remove itself. It transfers leadership first, so retry at the next leader.
    #[error("a leader does not remove itself; leadership is being handed to member {0}")]
    HandsOver(MemberId),
    /// The new voter has not caught up, and every commit might have to wait for it.
    #[error("member {0} has not caught up")]
    Behind(MemberId),
    /// No majority of the new voters was seen recently, so the cluster would lose its quorum.
    #[error("a majority of the voters after the change was not seen recently")]
    NoMajority,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotRead {
    #[error("too many reads wait for a leader")]
    Full,
    #[error(transparent)]
    Stopped(#[from] Stopped),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotTransferred {
    #[error("this member does not lead")]
    NotLeader,
    #[error("member {0} does not vote")]
    NoVoter(MemberId),
    #[error("no other voter was seen recently")]
    Nobody,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("this member stopped: {0}")]
pub struct Stopped(pub String);

/// Why a member stopped. Restart it when the cause is fixed.
#[derive(Debug, thiserror::Error)]
pub enum CoreError {
    #[error("the store of this member")]
    Store(#[from] StoreError),
    /// An entry cannot be decoded, for example after the other members were upgraded.
    #[error("could not decode entry {index}")]
    Entry {
        index: u64,
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    #[error("could not decode the rows of this member")]
    Rows(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("could not decode the change of the membership in entry {index}: {why}")]
    Change { index: u64, why: &'static str },
    #[error("this coordinator was removed from its cluster")]
    Removed,
    #[error("these settings cannot be: {0}")]
    Config(String),
    /// This member lost entries that it had acknowledged; see [`super::Refused::LogLost`].
    #[error("entry {commit} was acknowledged by this member, but its log ends at {last}: it lost data")]
    LogLost { commit: u64, last: u64 },
    /// raft-rs returned an unexpected error.
    #[error("raft-rs: {0}")]
    Raft(String),
    #[error(transparent)]
    Stopped(#[from] Stopped),
}
