//! The Raft core and its inputs. [`Core::process`] returns the resulting output.

use std::collections::{BTreeMap, VecDeque};

use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use raft::{ProgressState, RawNode, SnapshotStatus, StateRole};
use tresor_vocabulary::causes::chain;
use tresor_vocabulary::ids::MemberId;

use super::bounds::ASIDE_MAX;
use super::check::{self, MessageContext, Refused};
use super::members::{self, Change};
use super::output::{
    CoreError, NotChanged, NotProposed, NotRead, NotTransferred, Output, Role, RoleState, Status, Stopped, Ticket,
};
use super::policy::{self, Peer};
use super::proposals::{ProposalKind, Proposals};
use super::reads::Reads;
use super::snapshots::IncomingSnapshot;
use super::storage::RaftStorage;
use super::{ChangeLost, Config, Machine, bridge};
use crate::store::tables::Tables;
use crate::store::{ENTRY_BYTES_MAX, Membership, Position, Store};

pub struct Core<M: Machine, T: Tables> {
    pub(super) node: RawNode<RaftStorage<T>>,
    pub(super) machine: M,
    pub(super) me: MemberId,
    pub(super) config: Config,
    /// The members after the last entry that raft-rs received. While entries are being applied, this is slightly ahead of the store.
    pub(super) membership: Membership,
    pub(super) proposals: Proposals,
    pub(super) reads: Reads,
    pub(super) receiving: Option<IncomingSnapshot<M>>,
    /// Ticks since it was opened.
    pub(super) now: u64,
    /// Ticks that `process` has yet to run.
    pub(super) ticks_due: u32,
    /// Messages deferred until all earlier writes are durable.
    pub(super) aside: VecDeque<Message>,
    /// The tick of the last message from each member.
    heard: BTreeMap<MemberId, u64>,
    pub(super) output: Output<M::Reply, T::View>,
    pub(super) reported: RoleState,
    pub(super) stopped: Option<Stopped>,
    last_ticket: u64,
}

impl<M: Machine, T: Tables> Core<M, T> {
    /// Starts a member with the data in its store. A single member leads at once.
    pub fn open(config: Config, store: Store<T>) -> Result<Self, CoreError> {
        let me = store.stamp().node;
        let machine = store
            .read_rows(M::load)?
            .map_err(|source| CoreError::Rows(Box::new(source)))?;
        let membership = store.membership().clone();
        let settings = config.for_raft(me.0, store.applied().index);
        settings
            .validate()
            .map_err(|error| CoreError::Config(error.to_string()))?;
        let is_alone = membership.voters.iter().eq([&me]) && !membership.is_joint();
        let mut node = RawNode::new(&settings, RaftStorage::new(store), &bridge::logger()).map_err(failed)?;
        if is_alone {
            // Nobody else can lead, so do not wait for anybody.
            node.campaign().map_err(failed)?;
        }
        let mut core = Self {
            reads: Reads::new(me, config.life),
            node,
            machine,
            me,
            config,
            membership,
            proposals: Proposals::default(),
            receiving: None,
            now: 0,
            ticks_due: 0,
            aside: VecDeque::new(),
            heard: BTreeMap::new(),
            output: Output::default(),
            reported: RoleState {
                role: Role::Follower,
                term: 0,
                leader: None,
                in_charge: false,
            },
            stopped: None,
            last_ticket: 0,
        };
        core.reported = core.standing();
        Ok(core)
    }

    /// Advances one tick. Do not catch up on missed ticks, as after loading a snapshot: many at once look like a lost leader.
    pub fn tick(&mut self) {
        // A single member would win an election before its entries are on disk. So `process` stores them first.
        self.ticks_due = self.ticks_due.saturating_add(1);
    }

    /// Accepts a message from another member, whose certificate has authenticated `from`.
    /// A refusal has no effect, except that `Refused::LogLost` stops this member.
    pub fn receive(&mut self, from: MemberId, bytes: &[u8]) -> Result<(), Refused> {
        self.check_running()?;
        let situation = self.situation();
        let message = check::read(from, bytes, &situation)?;
        if let Err(refused) = check::check(&message, &situation) {
            self.stop_if_lost(&refused);
            return Err(refused);
        }
        self.heard.insert(from, self.now);
        // Vote responses and `MsgTimeoutNow` need all entries on disk, and raft-rs checks that. So they wait for `process`.
        let relies_on_disk = matches!(
            message.msg_type,
            MessageType::MsgTimeoutNow | MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse
        );
        if relies_on_disk || !self.aside.is_empty() {
            if self.aside.len() < ASIDE_MAX {
                self.aside.push_back(message);
            }
        } else {
            self.step(message);
        }
        Ok(())
    }

    /// Gives raft-rs a deferred message, if it still passes the checks.
    pub(super) fn step_aside(&mut self, message: Message) {
        match check::check(&message, &self.situation()) {
            Ok(()) => self.step(message),
            Err(refused) => self.stop_if_lost(&refused),
        }
    }

    fn stop_if_lost(&mut self, refused: &Refused) {
        if let Refused::LogLost { commit, last } = *refused {
            self.stop(&CoreError::LogLost { commit, last });
        }
    }

    pub(super) fn step(&mut self, message: Message) {
        if message.msg_type == MessageType::MsgReadIndex && self.node.raft.state != StateRole::Leader {
            // A follower would forward it, and two members that take each other for the leader would loop for ever. The sender retries.
            return;
        }
        if let Err(error) = self.node.step(message) {
            // These are responses from members that have since been removed.
            tracing::debug!(%error, "a message was not taken");
        }
    }

    pub(super) fn situation(&self) -> MessageContext<'_> {
        let raft = &self.node.raft;
        MessageContext {
            me: self.me,
            term: raft.term,
            last_index: raft.raft_log.last_index(),
            leader: MemberId(raft.leader_id),
            membership: &self.membership,
        }
    }

    /// Proposes a command. Its outcome comes in `Output::applied` or `Output::unclear`.
    pub fn propose(&mut self, command: Vec<u8>) -> Result<Ticket, NotProposed> {
        let bytes = command.len();
        // Empty entries are reserved for a new leader's no-op.
        if bytes == 0 || bytes > ENTRY_BYTES_MAX {
            return Err(NotProposed::Size(bytes));
        }
        self.may_propose(bytes)?;
        let result = self.node.propose(Vec::new(), command);
        self.proposed(result, ProposalKind::Command, bytes)
    }

    /// Proposes a change of the membership. Its outcome comes in `Output::changes`.
    pub fn propose_membership(&mut self, change: &Change) -> Result<Ticket, NotChanged> {
        self.may_propose(0)?;
        let planned = members::plan(change, &self.membership)?;
        if self.node.raft.has_pending_conf() {
            return Err(members::NotAllowed::Busy.into());
        }
        if let Some(voters) = members::voters_after(change, &self.membership) {
            if !voters.contains(&self.me) {
                // A leader that removes itself tells the others and leaves. With two members, losing that message leaves the other one unelectable.
                // So transfer leadership first.
                let to = self.heir().ok_or(NotChanged::NoMajority)?;
                self.node.transfer_leader(to.0);
                return Err(NotChanged::HandsOver(to));
            }
            let (peers, ticks) = (self.peers(), self.config.election_ticks);
            if !policy::majority_is_heard(&voters, self.me, &peers, ticks) {
                return Err(NotChanged::NoMajority);
            }
            let last = self.node.raft.raft_log.last_index();
            let is_behind = |id: &&MemberId| {
                !peers
                    .get(id)
                    .is_some_and(|peer| policy::has_caught_up(peer, last, ticks))
            };
            if let Some(id) = voters.difference(&self.membership.voters).find(is_behind) {
                return Err(NotChanged::Behind(*id));
            }
        }
        Ok(self.propose_change(planned)?)
    }

    pub(super) fn propose_change(&mut self, change: raft::eraftpb::ConfChangeV2) -> Result<Ticket, NotProposed> {
        let bytes = change.compute_size() as usize;
        let result = self.node.propose_conf_change(Vec::new(), change);
        self.proposed(result, ProposalKind::Change, bytes)
    }

    fn may_propose(&self, bytes: usize) -> Result<(), NotProposed> {
        self.check_running()?;
        let raft = &self.node.raft;
        if raft.state != StateRole::Leader {
            // raft-rs would forward the proposal to the leader, and nobody would learn the result.
            let leader = self.leader();
            return Err(NotProposed::NotLeader(leader));
        }
        if let Some(to) = raft.lead_transferee.map(MemberId) {
            return Err(NotProposed::HandingOver(to));
        }
        if !self.proposals.has_room(bytes) {
            return Err(NotProposed::Full);
        }
        Ok(())
    }

    /// Registers a ticket for the entry that was just appended.
    fn proposed(&mut self, result: raft::Result<()>, asked: ProposalKind, bytes: usize) -> Result<Ticket, NotProposed> {
        // The code above has checked everything else that raft-rs refuses. Only its limit of uncommitted bytes remains.
        result.map_err(|_| NotProposed::Full)?;
        let ticket = self.ticket();
        let raft = &self.node.raft;
        let at = Position::new(raft.raft_log.last_index(), raft.term);
        if let Some((before, asked)) = self.proposals.add(at, ticket, asked, bytes) {
            self.lose(before, asked);
        }
        Ok(ticket)
    }

    pub(super) fn lose(&mut self, ticket: Ticket, asked: ProposalKind) {
        match asked {
            ProposalKind::Command => self.output.unclear.push(ticket),
            ProposalKind::Change => self.output.changes.push((ticket, Err(ChangeLost::Unclear))),
        }
    }

    fn ticket(&mut self) -> Ticket {
        self.last_ticket += 1;
        Ticket(self.last_ticket)
    }

    /// Requests a linearizable read, on any member. The outcome comes in `Output::reads` within `ticks`. On success, the state machine may be read.
    pub fn read_index(&mut self, ticks: u32) -> Result<Ticket, NotRead> {
        self.check_running()?;
        if !self.reads.has_room() {
            return Err(NotRead::Full);
        }
        let ticket = self.ticket();
        self.reads.add(ticket, self.now + u64::from(ticks.max(1)));
        Ok(ticket)
    }

    /// Starts a leadership transfer to a voter. Proposals are refused until it completes or an election timeout passes.
    pub fn transfer_leader(&mut self, to: MemberId) -> Result<(), NotTransferred> {
        if self.node.raft.state != StateRole::Leader {
            return Err(NotTransferred::NotLeader);
        }
        if !self.membership.voters.contains(&to) {
            return Err(NotTransferred::NoVoter(to));
        }
        self.node.transfer_leader(to.0);
        Ok(())
    }

    /// Starts a leadership transfer to the most up-to-date voter, for example before a shutdown.
    pub fn hand_over(&mut self) -> Result<MemberId, NotTransferred> {
        if self.node.raft.state != StateRole::Leader {
            return Err(NotTransferred::NotLeader);
        }
        let to = self.heir().ok_or(NotTransferred::Nobody)?;
        self.node.transfer_leader(to.0);
        Ok(to)
    }

    pub(super) fn heir(&self) -> Option<MemberId> {
        let others = self.membership.voters.iter().copied().filter(|id| *id != self.me);
        policy::heir(&others.collect(), &self.peers(), self.config.election_ticks)
    }

    /// Reports that a message could not be sent. The leader sends fewer until it hears from that member again.
    pub fn report_unreachable(&mut self, to: MemberId) {
        self.node.report_unreachable(to.0);
    }

    /// Reports the result of sending a snapshot: whether the receiver's [`Self::finish_snapshot`] found it complete.
    pub fn report_snapshot(&mut self, to: MemberId, is_whole: bool) {
        if self.node.mut_store().sending.remove(&to).is_some() {
            let status = match is_whole {
                true => SnapshotStatus::Finish,
                false => SnapshotStatus::Failure,
            };
            self.node.report_snapshot(to.0, status);
        }
    }

    /// Stops this member, and discards any output not yet returned.
    pub(super) fn stop(&mut self, error: &CoreError) -> Stopped {
        let stopped = Stopped(chain(error));
        self.output = Output::default();
        self.stopped = Some(stopped.clone());
        stopped
    }

    pub(super) fn check_running(&self) -> Result<(), Stopped> {
        self.stopped.clone().map_or(Ok(()), Err)
    }

    pub fn id(&self) -> MemberId {
        self.me
    }

    /// The state machine after the last applied entry. On followers it may be stale; see [`Self::read_index`].
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// The members, as of the last entry applied.
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    pub fn store(&self) -> &Store<T> {
        &self.node.store().store
    }

    pub(super) fn store_mut(&mut self) -> &mut Store<T> {
        &mut self.node.mut_store().store
    }

    fn leader(&self) -> Option<MemberId> {
        Some(MemberId(self.node.raft.leader_id)).filter(|id| id.0 != 0)
    }

    pub fn standing(&self) -> RoleState {
        let raft = &self.node.raft;
        let role = match raft.state {
            StateRole::Follower => Role::Follower,
            StateRole::PreCandidate | StateRole::Candidate => Role::Candidate,
            StateRole::Leader => Role::Leader,
        };
        RoleState {
            role,
            term: raft.term,
            leader: self.leader(),
            in_charge: role == Role::Leader && raft.apply_to_current_term(),
        }
    }

    /// The detailed status, for operators and metrics.
    pub fn status(&self) -> Status {
        let store = self.store();
        Status {
            standing: self.standing(),
            commit: self.node.raft.raft_log.committed,
            applied: store.applied(),
            first_index: store.first_index(),
            last_index: store.last_index(),
            membership: self.membership.clone(),
            peers: self.peers(),
            proposals: self.proposals.len(),
            reads: self.reads.len(),
        }
    }

    /// The replication progress of the other members. Empty unless this member leads.
    pub(super) fn peers(&self) -> BTreeMap<MemberId, Peer> {
        if self.node.raft.state != StateRole::Leader {
            return BTreeMap::new();
        }
        let progress = self.node.raft.prs().iter().map(|(id, progress)| {
            let id = MemberId(*id);
            let heard = self.heard.get(&id);
            let peer = Peer {
                matched: progress.matched,
                silent_ticks: heard.map_or(u64::MAX, |at| self.now - at),
                in_snapshot: progress.state == ProgressState::Snapshot,
            };
            (id, peer)
        });
        progress.filter(|(id, _)| *id != self.me).collect()
    }

    /// Drops the last-seen times of removed members.
    pub(super) fn forget_strangers(&mut self) {
        let membership = &self.membership;
        self.heard.retain(|id, _| !membership.was_removed(*id));
    }
}

/// Wraps an unexpected error of raft-rs.
#[expect(clippy::needless_pass_by_value, reason = "for map_err")]
pub(super) fn failed(error: raft::Error) -> CoreError {
    CoreError::Raft(error.to_string())
}
