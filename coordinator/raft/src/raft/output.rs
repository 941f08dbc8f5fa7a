//! What the core returns to its caller.

use std::collections::BTreeMap;

use tresor_vocabulary::ids::MemberId;

use super::members::NotAllowed;
use super::policy::Peer;
use crate::store;
use crate::store::{Membership, Position, StoreError};

/// Something asked of a core, until its outcome is in an `Output`. Never used twice by one core.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ticket(pub u64);

/// What to do, and what has happened since the last time. Everything on which it relies is on disk already.
pub struct Output<R, V> {
    /// Messages to send, to each member in this order. They may be lost, doubled, late and reordered.
    pub messages: Vec<Outgoing>,
    /// Snapshots to send. Each must be reported with [`super::Core::report_snapshot`], however it ends.
    pub snapshots: Vec<SendSnapshot<V>>,
    /// Commands that were applied, in order, whoever proposed them.
    pub applied: Vec<AppliedEntry<R>>,
    /// Proposals that were not seen applied while this member led. They may be applied yet, or never; ask the next leader again under the same idempotency
    /// key.
    pub unclear: Vec<Ticket>,
    /// Changes of the membership that were asked for here: the entry that made them, or why there is none.
    pub changes: Vec<(Ticket, Result<u64, ChangeLost>)>,
    /// Reads: everything up to this entry is applied and may be read now, or why not.
    pub reads: Vec<(Ticket, Result<u64, ReadLost>)>,
    /// The members, if they have changed. A removed member takes no part any more. But it still votes until it is shut
    /// down, because the others may need that to learn of its removal.
    pub membership: Option<Membership>,
    /// A snapshot took the place of the machine, at this entry: whoever follows single changes must look at everything anew.
    pub restored: Option<u64>,
    pub standing: Option<Standing>,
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
    /// For its [`super::Core::receive`].
    pub bytes: Vec<u8>,
}

/// A snapshot for another member: the header, then all pieces, then the end, on a stream of their own.
pub struct SendSnapshot<V> {
    pub to: MemberId,
    /// For its [`super::Core::begin_snapshot`].
    pub header: Vec<u8>,
    /// The pieces and the end. It may go to another thread.
    pub snapshot: store::Outgoing<V>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppliedEntry<R> {
    pub index: u64,
    /// Who proposed it, if that was here and in this leader's term.
    pub ticket: Option<Ticket>,
    pub reply: R,
}

/// Why a change of the membership did not happen, or not as far as known.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ChangeLost {
    /// This member stopped leading before it saw the proposal committed. The entry may be applied yet, or never.
    #[error("this member stopped leading before it saw the proposal committed")]
    Unclear,
    /// When its turn came, the members did not allow it any more.
    #[error("the members changed in between, and do not allow it")]
    Refused,
}

/// Why a read may not see the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ReadLost {
    #[error("no leader answered in time")]
    Late,
}

/// What a member is in its term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Role {
    /// Follows a leader, or waits for one.
    Follower,
    Candidate,
    Leader,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Standing {
    pub role: Role,
    pub term: u64,
    pub leader: Option<MemberId>,
    /// Whether this member leads and has applied everything of earlier leaders, so that its machine is the state to decide upon.
    pub in_charge: bool,
}

/// Where a member stands, for people and metrics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    pub standing: Standing,
    /// The last entry known to be committed.
    pub commit: u64,
    pub applied: Position,
    pub first_index: u64,
    pub last_index: u64,
    /// The members, as of the last entry applied.
    pub membership: Membership,
    /// The others; known to a leader alone.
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
    /// The leader would remove itself. It hands over first: ask the next one.
    #[error("a leader does not remove itself; leadership is being handed to member {0}")]
    HandsOver(MemberId),
    /// Who would vote has not caught up, and every commit might have to wait for it.
    #[error("member {0} has not caught up")]
    Behind(MemberId),
    /// Fewer than a majority of those who would vote were heard of lately: after the change nothing could be decided.
    #[error("a majority of the voters after the change was not heard of lately")]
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
    #[error("no other voter was heard of lately")]
    Nobody,
}

/// A member that takes no part any more.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("this member stopped: {0}")]
pub struct Stopped(pub String);

/// Why a member stopped. It takes no part any more; start it again when the cause is mended.
#[derive(Debug, thiserror::Error)]
pub enum CoreError {
    #[error("the store of this member")]
    Store(#[from] StoreError),
    /// An entry is not understood, as after the others were upgraded.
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
    /// It lost what it had acknowledged; see [`super::Refused::LogLost`].
    #[error("entry {commit} was acknowledged by this member, but its log ends at {last}: it lost data")]
    LogLost { commit: u64, last: u64 },
    /// raft-rs refused what it must not refuse.
    #[error("raft-rs: {0}")]
    Raft(String),
    #[error(transparent)]
    Stopped(#[from] Stopped),
}
